"""How SQL databases count towards the quota of a user.

Each commit writes whole pages, and those that it replaces stay for a minute. If they counted, the rate of commits would
use up the quota. So a database counts with the size that its head states. A client writes that head itself, so the
stored pages are measured too, against a limit that is higher by `REPLACED_BYTES_MAX`.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from quorate.kernel.errors import Refused
from quorate.node.store import access

REPLACED_BYTES_MAX: Final = 512 << 20
_PREFIX: Final = b"quorate:sql:"
_KEY: Final = re.compile(_PREFIX + rb"\{(?P<name>[^}]{1,200})\}:(?:(?P<head>head)|(?:page|record):[0-9a-f:]+)")
_DATABASE_COUNT_MAX: Final = 1_000


def page_prefixes(writable: Iterable[bytes], areas: Iterable[access.Area]) -> list[bytes]:
    """Narrow some prefixes to the keys of databases."""
    starts = [_PREFIX, *(area.prefix + _PREFIX for area in areas if area.prefix)]
    return sorted({max(one, start) for one in writable for start in starts if one.startswith(start[: len(one)])})


def is_page(key: bytes) -> bool:
    """Return whether a key, without the prefix of its keyspace, is a page or the record of a commit."""
    found = _KEY.fullmatch(key)
    return found is not None and not found["head"]


def stated_bytes(key: bytes, value: object) -> int:
    """Return the size of a database for its head, and 0 for any other key."""
    if not (key.endswith(b":head") and _KEY.fullmatch(key) and isinstance(value, bytes)):
        return 0
    from quorate.sqlbase.core import Head, decode  # it loads SQLite

    try:
        return min(max(decode(value, Head).size_bytes, 0), 1 << 40)
    except Refused:
        return 0


@dataclass(slots=True)
class _SeenDatabase:
    # In the last head that this node has admitted.
    size_bytes: int = 0
    # The pages since the last head. A large commit sends them in earlier requests.
    sent_bytes: int = 0


class DatabaseGrowth:
    """Estimates how much the commits of one user add to its databases, until that is measured."""

    def __init__(self) -> None:
        self._seen: dict[bytes, _SeenDatabase] = {}

    def split(self, additions: Iterable[access.Addition]) -> tuple[int, int]:
        """Return the bytes of a request that count towards the quota, and those that count as pages."""
        counted_bytes = 0
        page_bytes = 0
        if len(self._seen) > _DATABASE_COUNT_MAX:
            self._seen.clear()
        for one in sorted(additions, key=lambda one: one.key.endswith(b":head")):
            if (found := _KEY.fullmatch(one.key)) is None:
                counted_bytes += one.size_bytes
                continue
            seen = self._seen.setdefault(found["name"], _SeenDatabase())
            seen.sent_bytes += one.size_bytes
            page_bytes += one.size_bytes
            if found["head"]:
                # Other nodes may have admitted a part of the difference, but no commit adds more than it sends.
                counted_bytes += min(seen.sent_bytes, max(0, stated_bytes(one.key, one.value) - seen.size_bytes))
                seen.sent_bytes = 0
        return counted_bytes, page_bytes

    def admit(self, additions: Iterable[access.Addition]) -> None:
        """Note that the request of the last `split` was accepted."""
        for one in additions:
            if (found := _KEY.fullmatch(one.key)) and found["head"]:
                self._seen[found["name"]].size_bytes = stated_bytes(one.key, one.value)
