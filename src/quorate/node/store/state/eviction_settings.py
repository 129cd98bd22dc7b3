"""The settings and command names of `maxmemory`, and the part of eviction that a checkpoint stores as metadata.

Settings are pairs of a name and a text, as in CONFIG SET. A name with the suffix `-db3` applies to database 3; without
a suffix it applies to each database that has no setting of its own. An empty text removes a setting.
"""

import re
from typing import Final

import msgspec

from quorate.base.common.reply import ReplyError

MAXMEMORY: Final = b"QUORATE.MAXMEMORY"
USED: Final = b"QUORATE.USED"
EVICT: Final = b"QUORATE.EVICT"
"""Also the `Change.command` of an evicted key."""
EVICTION_COMMANDS: Final = (MAXMEMORY, USED, EVICT)
OUT_OF_MEMORY: Final = ReplyError("OOM", "command not allowed when used memory > 'maxmemory'.")
POLICIES: Final = (
    "volatile-lru",
    "volatile-lfu",
    "volatile-random",
    "volatile-ttl",
    "allkeys-lru",
    "allkeys-lfu",
    "allkeys-random",
    "noeviction",
)
EVICTION_DEFAULTS: Final = {"maxmemory": "0", "maxmemory-policy": "noeviction"}
CACHE_LIMIT: Final = "maxmemory-cache"
"""The limit of Django's caches. If no user has set it, the store does so when it has counted their entries."""
CACHE_POLICY: Final = "cache-oldest"
"""The policy of the ledger for that limit. Users cannot choose it."""
KEY_BYTES: Final = 100
"""Counted for each key in addition to its name and value, and once for each database."""

_NAME: Final = re.compile(r"(maxmemory|maxmemory-policy)(?:-db(0|[1-9][0-9]{0,2}))?|maxmemory-cache")
_SIZE: Final = re.compile(r"([0-9]{1,19})([kmg]?)(b?)")
_LIMIT_BYTES_MAX: Final = (1 << 63) - 1


class Usage(msgspec.Struct, array_like=True):
    """The limit and the size of one database in one group."""

    policy: str
    limit_bytes: int
    # Part of the names of its rows. A new number discards all rows at once.
    generation: int
    # Log time at which the count began.
    since_ms: int
    # The next key to count; None when all are counted.
    next_key: bytes | None
    # The size that writes must not exceed: the limit, or more while the excess over a new limit is being evicted.
    ceiling_bytes: int
    used_bytes: int = KEY_BYTES
    # Rank of the last evicted key, for the random policies.
    floor: int = 0


class EvictionState(msgspec.Struct, array_like=True):
    """The replicated state of eviction, without the rows."""

    settings: dict[str, str] = {}
    # The settings of the configuration file, as they were last applied.
    filed: dict[str, str] = {}
    # By database; only those with a limit.
    usages: dict[int, Usage] = {}
    generation: int = 0
    # Generations whose rows are still to be deleted, and the next of these rows.
    discarded: list[int] = []
    next_row: bytes = b""
    evicted_count: int = 0


def is_eviction_setting(name: str) -> bool:
    """Return whether a parameter of CONFIG belongs to eviction."""
    return _NAME.fullmatch(name) is not None


def setting_database(name: str) -> int | None:
    """Return the database that a setting names; None if it is for all."""
    _, has_suffix, number = name.partition("-db")
    return int(number) if has_suffix else None


def checked_setting(name: str, text: str, database_count: int) -> str:
    """Return the text of a setting as CONFIG GET shows it.

    Raises:
        ValueError: the text or the database is invalid.

    Example:
        >>> checked_setting("maxmemory-db1", "2KB", 16), checked_setting("maxmemory", "2k", 16)
        ('2048', '2000')
    """
    db, text = setting_database(name), text.lower()
    if db is not None and db >= database_count:
        raise ValueError(f"the database must be from 0 to {database_count - 1}, got {db}")
    if (db is not None or name == CACHE_LIMIT) and not text:
        return ""
    if "policy" in name:
        if text not in POLICIES:
            raise ValueError(f"argument(s) must be one of the following: {', '.join(POLICIES)}")
        return text
    if size := _SIZE.fullmatch(text):
        size_bytes = int(size[1]) * (1024 if size[3] else 1000) ** ("", "k", "m", "g").index(size[2])
        if size_bytes <= _LIMIT_BYTES_MAX:
            return str(size_bytes)
    raise ValueError("argument must be a memory value, such as 1048576, 100mb or 2gb, without a fraction")


def setting_of(settings: dict[str, str], name: str, db: int) -> str:
    """Return the value of `maxmemory` or `maxmemory-policy` that applies to a database."""
    return settings.get(f"{name}-db{db}") or settings.get(name) or EVICTION_DEFAULTS[name]
