"""The options of the cache for copies in the process, and the copies that the threads of a process share."""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple, cast

from django.core.exceptions import ImproperlyConfigured

from quorate.api import SyncDatabase
from quorate.client import fork_count
from quorate.services import KeyCopies

OPTIONS: Final = ("COPIES", "COPY_STALENESS", "COPY_BYTES_MAX", "NO_COPY_PREFIXES")
# Both engines for sessions. After a logout, no process may find the session.
_SESSION_PREFIX: Final = "django.contrib.sessions."
_STALENESS_S_MIN: Final = 0.1
_STALENESS_S_MAX: Final = 3_600
_BYTES_MIN: Final = 64 << 10


class CopyOptions(NamedTuple):
    """The values from OPTIONS."""

    staleness_s: float
    bytes_max: int
    excluded_prefixes: tuple[str, ...]


def parse_options(options: Mapping[str, Any]) -> CopyOptions | None:
    """Return None for a cache without copies. Raise ImproperlyConfigured."""
    has_copies = options.get("COPIES", False)
    staleness_s, bytes_max = options.get("COPY_STALENESS", 1), options.get("COPY_BYTES_MAX", 32 << 20)
    prefixes = options.get("NO_COPY_PREFIXES", ())

    def require(name: str, wanted: str, *, is_so: bool) -> None:
        if not is_so:
            raise ImproperlyConfigured(f"the option {name} of QuorateCache must be {wanted}, got {options[name]!r}")

    require("COPIES", "True or False", is_so=has_copies in (True, False))
    require(
        "COPY_STALENESS",
        f"a number of seconds from {_STALENESS_S_MIN} to {_STALENESS_S_MAX}",
        is_so=type(staleness_s) in (int, float) and _STALENESS_S_MIN <= staleness_s <= _STALENESS_S_MAX,
    )
    require(
        "COPY_BYTES_MAX",
        f"a whole number of at least {_BYTES_MIN}",
        is_so=type(bytes_max) is int and bytes_max >= _BYTES_MIN,
    )
    require(
        "NO_COPY_PREFIXES",
        "a list of strings",
        is_so=isinstance(prefixes, list | tuple | set) and all(isinstance(prefix, str) for prefix in prefixes),
    )
    return CopyOptions(staleness_s, bytes_max, (_SESSION_PREFIX, *prefixes)) if has_copies else None


def _copies_of_process(db: SyncDatabase) -> dict[tuple[bytes, float, int], KeyCopies]:
    # A child of fork() begins without copies, because it has neither the watch nor the thread of its parent.
    found = db._inner.extensions.setdefault(f"cache copies {fork_count()}", {})
    return cast("dict[tuple[bytes, float, int], KeyCopies]", found)


def shared_copies(db: SyncDatabase, prefix: bytes, options: CopyOptions) -> KeyCopies:
    """Return the copies of a prefix. The first call starts their watch."""
    known, name = _copies_of_process(db), (prefix, options.staleness_s, options.bytes_max)
    if name not in known:
        copies = KeyCopies(db._inner, prefix, staleness_s=options.staleness_s, bytes_max=options.bytes_max)
        if known.setdefault(name, copies) is copies:  # another thread may have been first
            db._loop.call_soon(lambda: db._inner.spawn(copies.follow(), "watch the cache"))
    return known[name]


def copies_below(db: SyncDatabase, prefix: bytes) -> list[KeyCopies]:
    """Return all copies that a write can outdate. Two entries of CACHES may have the same keys and other options."""
    return [copies for (own, _, _), copies in list(_copies_of_process(db).items()) if own.startswith(prefix)]
