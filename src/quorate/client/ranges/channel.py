"""Channel: sends the requests of one keyspace to any node, and repeats them. All of them are idempotent."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from typing import Any, Final

from msgspec.structs import replace

from quorate.base.common.keys import prefix_end
from quorate.base.common.limits import ARGUMENT_BYTES_MAX
from quorate.base.common.range_indexes import Indexer
from quorate.base.common.range_messages import (
    COMMAND,
    END,
    KEY_BYTES_MAX,
    REQUESTS,
    RESERVED,
    RESPONSES,
    STRING,
    Commit,
    Describe,
    Request,
    Rows,
    Scan,
    Span,
    make_id,
)
from quorate.base.common.range_values import EXPIRING, split_expiry
from quorate.client.executor import Executor
from quorate.client.keyspace import to_ttl_ms
from quorate.client.origins import Origins
from quorate.client.ranges.bundles import Bundler
from quorate.client.stored_keys import given_key, prefix_for, stored_key
from quorate.client.values import Key, check_limit, to_bytes, to_names
from quorate.kernel import TimeSpan, seconds
from quorate.kernel.errors import IndefiniteError, QuorateError, TimedOut, TooLarge, Unreachable, UsageError, WrongType

PAGE_ROW_COUNT: Final = 1_000
_RETRY_FOR: Final = seconds(10)
_RETRY_S: Final = 0.05
_TIME_VALID_FOR: Final = seconds(5)


class Channel:
    """The connection of one client to one keyspace."""

    def __init__(self, executor: Executor, name: str, db: object = None) -> None:
        self.executor = executor
        self._db = db
        self.name = name
        # The default level of the keyspace; empty before `prepare`.
        self.isolation = ""
        self.has_commit_wait = False
        self.indexes: dict[str, tuple[str, str]] = {}
        self.origins = Origins()
        self._bundler = Bundler(self._send)
        self.indexer = Indexer(self.ask, self.new_id)
        # The latest time in any response, so that later reads include it; and the last one, with its arrival.
        self.seen = self.time = self._heard_at = 0

    @property
    def _project(self) -> Any:
        return getattr(self._db, "_project", None)

    def to_key(self, key: Key) -> bytes:
        """Return the stored name of a key. Raise UsageError or TooLarge."""
        return _checked(stored_key(self._project, key))

    def to_keys(self, keys: Iterable[Key]) -> list[bytes]:
        """Return the stored names of several keys; see `to_key`."""
        return [self.to_key(key) for key in to_names(keys)]

    def to_span(self, prefix: Key, start: Key, end: Key | None) -> Span:
        """Return the stored span of the keys that have a prefix and are between two bounds. It may be empty."""
        first = _checked(prefix)
        last = min(prefix_end(first) or END, END if end is None else _to_bound(end), RESERVED)
        first = max(first, _to_bound(start))
        added = prefix_for(self._project, first)
        return added + first, added + last

    def from_key(self, stored: bytes) -> bytes:
        """Return the name that the program uses for a stored key."""
        return given_key(self._project, stored)

    async def ask(self, request: Request) -> Any:
        """Return the response to a request. Only a commit raises IndefiniteError."""
        outcome = await bundled if (bundled := self._bundler.add(request)) else False
        if not isinstance(outcome, bool):
            return outcome
        clock = self.executor.env.clock
        deadline, is_in_doubt = clock.now() + _RETRY_FOR, outcome
        while True:
            try:
                return await self._send(request)
            except QuorateError as cause:
                is_in_doubt = is_in_doubt or isinstance(cause, IndefiniteError)
                if isinstance(cause, IndefiniteError) and clock.now() < deadline:
                    await asyncio.sleep(_RETRY_S)
                elif is_in_doubt and isinstance(request, Commit):
                    raise TimedOut(
                        "no node reported the outcome in time; the transaction may have committed"
                    ) from cause
                elif isinstance(cause, IndefiniteError):
                    raise Unreachable("no node answered in time; nothing was changed") from cause
                else:
                    raise

    def to_command(self, request: Request) -> list[bytes]:
        """Return the command for a request. Raise TooLarge."""
        body = REQUESTS.encode((self.seen, request))
        if len(body) > ARGUMENT_BYTES_MAX:
            raise TooLarge(
                f"a transaction may have {ARGUMENT_BYTES_MAX:,} bytes, got {len(body):,}; split it into several"
            )
        return [COMMAND, self.name.encode(), body]

    async def _send(self, request: Request) -> Any:
        # Reads too are sent as writes, so that the node does not hold one kind back for the other.
        reply = await self.executor.send(self.to_command(request), is_write=True)
        self.time, response = RESPONSES.decode(reply)
        self.seen, self._heard_at = max(self.seen, self.time), self.executor.env.clock.now()
        return response

    def is_prepared(self) -> bool:
        """Return whether the settings and the time of the cluster are recent."""
        return bool(self.isolation) and self.executor.env.clock.now() - self._heard_at <= _TIME_VALID_FOR

    async def prepare(self) -> None:
        """Fetch the settings and the time of the cluster, unless they are recent."""
        if not self.is_prepared():
            description = await self.ask(Describe())
            self.isolation, self.has_commit_wait = description.isolation, description.has_commit_wait
            self.indexes = description.indexes

    async def find_index(self, name: str) -> tuple[str, bool]:
        """Return the field of an index, and whether it is global. Wait a limited time until it is built."""
        if name not in self.indexes:
            self.indexes = (await self.ask(Describe())).indexes
        if name not in self.indexes:
            raise UsageError(f"keyspace {self.name} has no index {name!r}; it declares {sorted(self.indexes)}")
        (field, kind), clock = self.indexes[name], self.executor.env.clock
        deadline = clock.now() + _RETRY_FOR
        while kind == "global" and field not in self.indexer.catalog.ready and clock.now() < deadline:
            await self.indexer.refresh()
            await asyncio.sleep(0 if field in self.indexer.catalog.ready else _RETRY_S)
        return field, kind == "global"

    def new_id(self) -> bytes:
        """Return an id, after `prepare`. It does not depend on the wall clock of this process."""
        return make_id(self.time, self.executor.rng.getrandbits(64))

    def to_stored(self, data: bytes, ttl: TimeSpan | None) -> bytes:
        """Return a string as it is stored, after `prepare`. The expiry uses the time of the keyspace."""
        if ttl is None:
            return STRING + data
        now_ms = self.time // 1_000 + (self.executor.env.clock.now() - self._heard_at) // 1_000_000
        return EXPIRING + (now_ms + to_ttl_ms(ttl)).to_bytes(8) + STRING + data

    async def pages(self, scan: Scan) -> AsyncIterator[Rows]:
        """Yield the pages of a scan, all at the time of the first one."""
        scan = replace(scan, knows_pages=True)
        while scan.start < scan.end:
            page = await self.ask(scan)
            yield page
            scan = replace(scan, at=page.at, start=page.resume[0], resume_after=page.resume[1])


def _checked(key: Key) -> bytes:
    data = _to_bound(key)
    if data >= RESERVED:
        raise UsageError(f"keys that begin with {len(RESERVED)} bytes 0xff are reserved for indexes")
    return data


def _to_bound(key: Key) -> bytes:
    data = to_bytes(key)
    if len(data) > KEY_BYTES_MAX:
        raise TooLarge(f"a key may have at most {KEY_BYTES_MAX} bytes, got {len(data):,}")
    return data


def page_size(limit: int | None) -> int:
    """Return the rows per page for a scan with a limit."""
    check_limit(limit)
    return min(limit or PAGE_ROW_COUNT, PAGE_ROW_COUNT)


def to_value(key: bytes, stored: bytes) -> bytes:
    """Return the string in a stored value."""
    if stored[:1] != STRING and (stored := split_expiry(stored)[1])[:1] != STRING:
        raise WrongType(f"{key!r} holds a Redis collection; read it with a Redis client")
    return stored[1:]
