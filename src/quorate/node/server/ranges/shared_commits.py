"""SharedCommits: requests that write the same key through one gateway share a commit, instead of repeating their own.

While a commit is in progress, later writes of one of its keys form a batch. The batch then runs as one transaction,
in the order of arrival, and each request gets its own reply. If its keys were shared recently, a batch first takes
their advisory locks, and goes on growing while it waits for them. So the batches of several gateways take turns too.

Invariants  A batch is closed before its first read, so that read includes everything that was acknowledged before any
            of its requests began. A connection has one request here at a time, so the requests of a batch are
            concurrent, and any order of them is correct. A request runs again only after a definite error.
"""

import asyncio
import contextlib
from collections import Counter
from collections.abc import Awaitable, Callable, Hashable, Sequence
from dataclasses import dataclass, field
from typing import Final, Generic, TypeVar

from quorate.kernel import marks, milliseconds
from quorate.kernel.errors import Conflict, DefiniteError, Overloaded, StorageError, Unreachable
from quorate.node.server.ranges.gateway import Gateway
from quorate.node.server.ranges.host import Shared
from quorate.node.server.ranges.key_turns import KEY_COUNT_MAX, KeyTurns
from quorate.node.store import CommandError, range_calls
from quorate.protocols.transactions import Claim, Keys

Request = TypeVar("Request")
Result = TypeVar("Result")

_HOT_FOR: Final = milliseconds(200)
_BATCH_KEY_COUNT: Final = 1_024
BATCH_BYTES: Final = 1 << 20
"""Limits the arguments of a batch, and the replies that it stores in sessions."""


@dataclass(slots=True)
class _Member(Generic[Request, Result]):
    request: Request
    # Sorted: all its keys, and those that it may write. Requests that only read a key do not wait for each other.
    keys: tuple[bytes, ...]
    written: list[bytes]
    result: asyncio.Future[Result]


@dataclass(slots=True)
class _Batch(Generic[Request, Result]):
    members: list[_Member[Request, Result]] = field(default_factory=list)
    key_count: int = 0
    size_bytes: int = 0


class SharedCommits(Generic[Request, Result]):
    """The batches of one kind of request.

    `commit` runs one or more requests as a transaction, with the owner of the advisory locks that they hold, or b"".
    """

    def __init__(
        self, shared: Shared, gateway: Gateway, commit: Callable[[list[Request], bytes], Awaitable[list[Result]]]
    ) -> None:
        self._shared = shared
        self._gateway = gateway
        self._commit = commit
        self._turns = KeyTurns()
        # The batches that have not begun, by the lane and the written keys of their first request.
        self._open: dict[Hashable, _Batch[Request, Result]] = {}
        # The keys that several requests of a batch wrote, and until when they count as hot; in that order.
        self._hot: dict[bytes, int] = {}

    def run(self, request: Request, calls: Sequence[range_calls.Call], group: int = 0) -> asyncio.Future[Result]:
        """Add a request to a batch, and return its result or error. `group` is the shared group that decides it."""
        keys = sorted({key for call in calls for key in call.keys})
        written = sorted({key for call in calls for key in call.written_keys})
        key_count = sum([len(call.keys) for call in calls])
        size_bytes = sum([len(arg) for call in calls for args in call.commands for arg in args])
        lane = group, self._without_leader(keys)  # only requests of one lane share a commit or wait for each other
        names = [(lane, key) for key in written[:KEY_COUNT_MAX]]
        for batch in filter(None, map(self._open.get, names)):
            if batch.key_count + key_count <= _BATCH_KEY_COUNT and batch.size_bytes + size_bytes <= BATCH_BYTES:
                break
        else:
            batch = _Batch()
            self._open |= dict.fromkeys(names, batch)
            self._shared.spawn(self._run_in_turn(batch, names))
        result: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
        batch.members.append(_Member(request, tuple(keys), written, result))
        batch.key_count += key_count
        batch.size_bytes += size_bytes
        return result

    def _without_leader(self, keys: list[bytes]) -> tuple[int, ...]:
        """Return the ranges of some keys that seem unavailable. Requests that do not need them must not wait."""
        reports = self._shared.directory.cover(Keys(keys)) if len(keys) > 1 else None
        return tuple(to.id for to in reports or () if to.leader is None or not self._shared.exchange.is_up(to.leader))

    async def _run_in_turn(self, batch: _Batch[Request, Result], names: Sequence[Hashable]) -> None:
        deadline = self._shared.now() + self._shared.context.config.request_timeout
        # The earlier batch may be waiting for a range that this one does not need.
        async with self._turns.take(names, self._shared.election_timeout / 1e9, is_optional=True):
            claim = await self._claim(batch.members[0].written)
            for name in names:
                if self._open.get(name) is batch:
                    del self._open[name]
            await self._run(batch.members, deadline, claim.owner if claim else b"")
            if claim is not None:
                self._gateway.release(claim)
            if len(batch.members) > 1:
                self._note_hot(batch.members)

    async def _claim(self, keys: Sequence[bytes]) -> Claim | None:
        """Try to take the advisory locks of the hot keys. Without them, a commit is only more likely to be repeated."""
        now = self._shared.now()
        if not (hot := [key for key in keys if self._hot.get(key, now) > now]):
            return None
        claim = Claim(self._gateway.new_id(), hot)
        with contextlib.suppress(Unreachable, TimeoutError):
            async with asyncio.timeout(self._shared.election_timeout / 1e9):
                await self._gateway.claim(claim, is_queued=True)
        return claim

    def _note_hot(self, members: list[_Member[Request, Result]]) -> None:
        now = self._shared.now()
        for key, count in Counter(key for member in members for key in member.written).items():
            if count > 1:
                self._hot.pop(key, None)
                self._hot[key] = now + _HOT_FOR
        while self._hot and self._hot[oldest := next(iter(self._hot))] <= now:
            del self._hot[oldest]

    async def _run(self, members: list[_Member[Request, Result]], deadline: int, owner: bytes = b"") -> None:
        if len(members) > 1:
            marks.hit("ranges: requests shared a commit")
        try:
            results = await self._commit([member.request for member in members], owner)
        except StorageError:
            raise  # it stops the node
        except Exception as cause:  # noqa: BLE001  (every member must get a result)
            is_late = isinstance(cause, (Conflict, Overloaded, Unreachable)) and self._shared.now() > deadline
            parts = _divided(members, is_late=is_late) if isinstance(cause, (DefiniteError, CommandError)) else []
            for part in parts:
                marks.hit("ranges: a refused batch was divided")
                self._shared.spawn(self._run(part, deadline))
            for member in () if parts else members:
                if not member.result.cancelled():
                    member.result.set_exception(cause)
        else:
            for member, result in zip(members, results, strict=True):
                if not member.result.cancelled():
                    member.result.set_result(result)


def _divided(members: list[_Member[Request, Result]], *, is_late: bool) -> list[list[_Member[Request, Result]]]:
    """Return smaller batches, so that a refusal reaches only the request that causes it.

    The list is empty for a single request, and for requests with the same keys whose time is over.
    """
    by_keys: dict[tuple[bytes, ...], list[_Member[Request, Result]]] = {}
    for member in members:
        by_keys.setdefault(member.keys, []).append(member)
    if len(by_keys) > 1:
        return list(by_keys.values())
    middle = len(members) // 2
    return [members[:middle], members[middle:]] if middle and not is_late else []
