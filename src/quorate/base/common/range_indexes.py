r"""Global indexes. Their entries are reserved keys, which every writer adds to its own commit.

    CATALOG                           the indexed fields
    RESERVED "i" field term "\0" key   the key

A commit names the version of the catalog that it used, and ranges refuse outdated ones. So writers cache the catalog,
and its range takes no part in their commits. Leases on the catalog, as in F1, would depend on clocks.

The builder of an index publishes a version, makes all ranges require it, and then indexes the older values. Every write
reads first, and a client's first commit is sent twice. Expiry is an ordinary deletion. Local indexes are not
replicated, so splits and moves ignore them.
"""

import enum
import hashlib
import math
from collections.abc import Awaitable, Callable
from datetime import date, datetime
from typing import Any, Final, NamedTuple, TypeAlias
from uuid import UUID

import msgspec
from msgspec.structs import replace

from quorate.base.common.range_messages import (
    CATALOG,
    KEY_BYTES_MAX,
    KEY_COUNT_MAX,
    RESERVED,
    STRING,
    Commit,
    Get,
    Keys,
    Request,
    Span,
    Vote,
)
from quorate.base.common.range_values import TERM_BYTES_MAX, encode_ordered, term_of
from quorate.kernel import Codec
from quorate.kernel.errors import TooLarge, UsageError

Term: TypeAlias = str | float | enum.Enum | UUID | date | None

_AFTER: Final = b"\xff"
_DIGEST_BYTES: Final = 16


class Catalog(NamedTuple):
    """The fields with a global index. At most one is being built or dropped."""

    version: int = 0
    ready: tuple[str, ...] = ()
    building: str = ""
    dropping: str = ""

    def to_stored(self) -> bytes:
        """Return the value of the key `CATALOG`."""
        return STRING + _CATALOGS.encode(self)

    @staticmethod
    def from_stored(stored: bytes | None) -> "Catalog":
        """Decode the value of the key `CATALOG`."""
        return _CATALOGS.decode(stored[1:]) if stored else Catalog()


_CATALOGS: Final[Codec[Catalog]] = Codec(Catalog)


def entry_span(field: str, low: bytes = b"", high: bytes = _AFTER) -> Span:
    """Return a span that includes the entries from one term up to and including another."""
    prefix = RESERVED + b"i" + encode_ordered([field])
    return prefix + low[:TERM_BYTES_MAX], prefix + high[:TERM_BYTES_MAX] + _AFTER


def entry_of(field: str, key: bytes, stored: bytes | None) -> bytes:
    """Return the key of the index entry for a value; b"" if it has none."""
    term = term_of(stored, field)
    entry = term and entry_span(field, term)[0] + b"\0" + key
    if len(entry) < KEY_BYTES_MAX:
        return entry
    return entry[: KEY_BYTES_MAX - _DIGEST_BYTES] + hashlib.blake2b(key, digest_size=_DIGEST_BYTES).digest()


def _as_stored(term: Term) -> Any:
    # The texts of times are not ordered as the times are, and one instant has several.
    is_converted = isinstance(term, enum.Enum | UUID | date) and not isinstance(term, datetime)
    return msgspec.to_builtins(term) if is_converted else term


def to_terms(value: Term, low: Term, high: Term) -> tuple[bytes, bytes]:
    """Return the first and last term of a search. With one bound, it covers only values of that type."""
    value, low, high = (_as_stored(one) for one in (value, low, high))
    for one in (value, low, high):
        if not isinstance(one, str | int | float | None) or (isinstance(one, float) and math.isnan(one)):
            raise UsageError(f"an index holds strings, numbers and None, also as enums, UUIDs and dates, got {one!r}")
    try:
        exact, first, last = (encode_ordered([one]) for one in (value, low, high))
    except (OverflowError, UnicodeError) as cause:
        raise UsageError(f"an index cannot hold this value: {cause}") from cause
    if low is None and high is None:
        return exact, exact
    if value is not None:
        raise UsageError("give a value, or low and high, not both")
    return last[:1] if low is None else first, first[:1] + 2 * _AFTER if high is None else last


class Indexer:
    """Commits writes together with their index entries, for a client or for the Redis port of a node."""

    def __init__(self, ask: Callable[[Request], Awaitable[Any]], new_id: Callable[[], bytes]) -> None:
        self.catalog = Catalog()
        self._ask = ask
        self._new_id = new_id

    async def refresh(self) -> None:
        """Fetch the latest catalog."""
        self.catalog = Catalog.from_stored((await self._ask(Get([CATALOG], is_latest=True))).rows[0][2])

    async def commit(self, commit: Commit, send: Callable[[Commit], Awaitable[Vote]] | None = None) -> Vote:
        """Return the vote on a commit, from `send` if given. If the catalog was outdated, repeat it under a new id."""
        while True:
            catalog = self.catalog
            vote: Vote = await (send or self._ask)(
                await self._with_entries(commit, catalog) if catalog.version else commit
            )
            if vote.key == CATALOG:
                await self.refresh()
            if vote.key != CATALOG or self.catalog.version == catalog.version:
                return vote
            commit = replace(commit, id=self._new_id())

    async def _with_entries(self, commit: Commit, catalog: Catalog) -> Commit:
        fields = [field for field in (*catalog.ready, catalog.building) if field]
        keys = sorted(key for key in commit.writes if key < RESERVED)  # pages have no entries
        if not (fields and keys):
            return replace(commit, catalog_version=catalog.version)
        old = await self._ask(Get(keys, commit.since))
        entries: dict[bytes, bytes | None] = {}
        for key, _time, stored in old.rows:
            for field in fields:
                before, after = entry_of(field, key, stored), entry_of(field, key, commit.writes[key])
                if before != after or field == catalog.building:  # the builder skips keys that were written since
                    entries |= {before: None, after: STRING + key}
        entries.pop(b"", None)
        # The written keys are compared at every isolation level, because the entries depend on their old values.
        compared = Keys(sorted({*commit.compared.points, *keys}), commit.compared.spans)
        writes = commit.writes | entries
        if (key_count := max(len(compared), len(writes))) > KEY_COUNT_MAX:
            raise TooLarge(
                f"a transaction may have {KEY_COUNT_MAX:,} keys and index entries, got {key_count:,}; "
                "nothing was written. Split it"
            )
        return Commit(commit.id, old.at, compared, writes, commit.owner, catalog.version)
