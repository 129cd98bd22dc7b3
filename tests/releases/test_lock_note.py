"""The note that LOCK TABLE stores for readers keeps its key and its format."""

from pathlib import Path

from quorate.sql.concurrent.pinned_sessions import LockNote
from quorate.sqlbase.core import Layout, decode


def test_a_note_of_format_1_is_read():
    stored = Path(__file__).with_name("sql-locks-1.bin").read_bytes()
    assert decode(stored, LockNote).times == {"accounts": 1_798_617_600_000}
    assert Layout("shop").lock_note == b"quorate:sql:{shop}:locks"
