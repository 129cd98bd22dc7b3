"""Keys with a special meaning, and spans of keys. `base/datatypes/rows.py` describes the reserved rows of ranges."""

from typing import Final

from quorate.base.common.range_messages import RESERVED, Span

SEMAPHORE_MARK: Final = b"s"
"""Begins the name of a holder that may change the number of places of a tenure."""
GRANTED_PREFIX: Final = b"quorate:tenure:"
"""A watch of this prefix and the name of a holder reports when that holder has got a tenure for which it waited."""

PAGE: Final = b"p"
GARBAGE: Final = b"g"
PAGES: Final[Span] = (RESERVED + PAGE, RESERVED + b"q")
GARBAGE_ROWS: Final[Span] = (RESERVED + GARBAGE, RESERVED + b"h")

CACHE_PREFIX: Final = b"django:{"
"""How the keys of Django's caches begin."""
SESSION_MARK: Final = b"django.contrib.sessions.cache"
"""What Django's session engines put into their keys of a cache."""


def is_page_row(key: bytes) -> bool:
    """Return whether a key is a reserved row of a paged collection."""
    return key.startswith((PAGES[0], GARBAGE_ROWS[0]))


def prefix_end(prefix: bytes) -> bytes | None:
    """Return the smallest key greater than all keys with a prefix; None if there is no such key."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes((kept[-1] + 1,)) if kept else None


CLEANUP_SUFFIX: Final = b"~cleanup"
CLEANUP_PREFIXES: Final = (b"quorate:", b"sql:")


def cleanup_marker(prefix: bytes) -> bytes:
    """Return the key that a cleanup deletes in order to write below a prefix; see `node/store/cleanups.py`."""
    assert prefix.startswith(CLEANUP_PREFIXES), "only services and SQL clean up"
    return prefix + CLEANUP_SUFFIX


ETCD_KEY_PREFIX: Final = b"etcd:k"
ETCD_STATE: Final = b"etcd:state"
"""A key of the system database. It exists if the etcd port was ever used, and changes with every revision."""
