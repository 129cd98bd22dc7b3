"""The marks and names that SQL formats 2 and 3 put into a file."""

from typing import Final

TYPED_MARK: Final = int.from_bytes(b"Quo2")
"""The application id of a file of format 2, whose schema may use the functions and collations of `values`.

SQLite changes it in a transaction, and keeps it in VACUUM and in copies. Each commit takes its format from there.
"""
EXTENDED_MARK: Final = int.from_bytes(b"Quo3")
"""That of format 3, whose schema may have definitions that clients of format 2 would skip or misread."""
MARKED_FORMATS: Final = {TYPED_MARK: 2, EXTENDED_MARK: 3}
GUARD_PREFIX: Final = "quorate_guard_"
"""Begins the names of triggers that read and change nothing, but may refuse a write."""
FUNCTION_PREFIX: Final = "quorate_function_"
"""Begins the names of the views whose notes are stored functions."""
