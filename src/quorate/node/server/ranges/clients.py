"""Clients: validates the requests of Python and Redis clients, and runs them on the gateway.

The Redis commands of one connection run in order. Those that arrive together form one transaction, which
other connections may share; see `SharedCommits`.
"""

import asyncio
import hashlib
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Hashable, Iterable, Sequence
from functools import partial
from itertools import count, pairwise
from typing import Final

from quorate.base.common import limits as store_limits
from quorate.base.common.range_indexes import Indexer
from quorate.kernel import Malformed, marks
from quorate.kernel.errors import (
    OUTAGE_CODES,
    Conflict,
    DiskFull,
    HistoryCollected,
    OperationError,
    Overloaded,
    Refused,
    StorageError,
    TimedOut,
    TooLarge,
    Unreachable,
    WrongType,
)
from quorate.node.replication import TURN_TIME, Callers
from quorate.node.server.ranges.call_reads import read_for
from quorate.node.server.ranges.gateway import Gateway
from quorate.node.server.ranges.host import Shared
from quorate.node.server.ranges.key_listing import KeyListing
from quorate.node.server.ranges.key_turns import KeyTurns
from quorate.node.server.ranges.script_cache import cached_scripts
from quorate.node.server.ranges.shared_commits import SharedCommits
from quorate.node.store import (
    ARGUMENT_BYTES_MAX,
    DEFECT,
    OK,
    Caller,
    CommandError,
    Reply,
    ReplyError,
    decisions,
    known_name,
    log_time,
    needs_format,
    range_calls,
)
from quorate.node.store import commands as store_commands
from quorate.protocols.transactions import (
    CATALOG,
    COMMAND,
    DONE,
    END,
    KEY_BYTES_MAX,
    KEY_COUNT_MAX,
    REQUESTS,
    RESPONSES,
    SECOND_US,
    STRING,
    Check,
    Claim,
    Commit,
    Commits,
    Get,
    Keys,
    Request,
    Response,
    Row,
    Rows,
    Scan,
    Span,
    born_at,
    split_expiry,
)

log = logging.getLogger("quorate.ranges")
rows = range_calls.rows

_DRIFT_US_MAX: Final = 10 * SECOND_US
"""A client cannot advance the clock of a node further ahead of its wall clock."""
_BATCH_KEY_COUNT: Final = 256
_SQL_PREFIXES: Final = (b"quorate:", b"sql:")
"""The keys of SQL databases and of SQL tables, which FLUSHDB spares like those of services."""
_STOPPED: Final = ReplyError("STOPPED", "the node stopped while the request was in flight; it may have been executed")


class Clients:
    """The requests of clients to one keyspace on this node. Each has a caller of its own; see `Sequencer`."""

    def __init__(self, shared: Shared, gateway: Gateway, callers: Callers) -> None:
        self._shared = shared
        self.gateway = gateway
        self.indexer = Indexer(gateway.run, gateway.new_id)
        self.turns = KeyTurns()
        self._commits = SharedCommits(shared, gateway, self._transact_together)
        self._listing = KeyListing(gateway, shared.context.cluster)
        self._name = shared.name
        self._prefix = shared.keyspace.prefix.encode()
        self._pending: dict[Caller, None] = {}
        self._callers = callers
        self._queues: dict[Hashable, deque[tuple[range_calls.Call, Caller]]] = {}
        self._is_stopped = False
        self._reply_count = self._outage_count = 0

    def counters(self) -> dict[str, int]:
        """Return the numbers of answered, failed and pending requests."""
        pending_count = len(self._pending)
        return {"requests": self._reply_count, "requests_failed": self._outage_count, "requests_pending": pending_count}

    def execute(self, args: list[bytes], caller: Caller, connection: Hashable, *, is_local: bool = False) -> None:
        """Begin a request. A local read may be stale."""
        if not self._admit(caller):
            return
        if args[0] == COMMAND:
            self._shared.spawn(self._run_request(args[2], caller))
        elif isinstance(call := self.parse_call(args), ReplyError):
            self._answer(caller, call)
        elif is_local and call.keys and call.is_read:
            self._shared.spawn(self._run_local(call, caller))
        elif connection in self._queues:
            self._queues[connection].append((call, caller))
        else:
            self._queues[connection] = deque([(call, caller)])
            self._shared.spawn(self._run_queue(connection))

    def answer(self, caller: Caller, commit_jointly: Callable[[], Awaitable[Reply]]) -> None:
        """Begin a joint commit."""

        async def run() -> None:
            began_at = self._shared.now()
            try:
                reply = await commit_jointly()
            except Exception as cause:  # noqa: BLE001  (the caller must get a reply)
                reply = _to_reply(cause)
            self._answer(caller, reply)
            self._record(began_at, 1, [b"QUORATE.EXEC"])

        if not self._admit(caller):
            return
        if self._format < decisions.FORMAT:
            feature = f"using keyspace {self._name} (ranges) through its prefix in Python, or together with other keys,"
            self._answer(caller, needs_format(feature, decisions.FORMAT))
        else:
            self._shared.spawn(run())

    def _admit(self, caller: Caller) -> bool:
        self._pending[caller] = None
        if self._is_stopped:
            self._answer(caller, ReplyError("UNREACHABLE", "the node has stopped; the request was not executed"))
        elif len(self._pending) > self._shared.keyspace.replication.pending_count_max:
            self._answer(caller, ReplyError("OVERLOADED", "too many requests are pending; this one was not executed"))
        return caller in self._pending

    def parse_call(self, args: list[bytes]) -> range_calls.Call | ReplyError:
        """Return the call for a Redis command or transaction, or why it is refused."""
        return range_calls.parse_call(args, self._name, self._prefix, self._format)

    def _answer(self, caller: Caller, reply: Reply) -> None:
        del self._pending[caller]
        self._reply_count += 1
        self._outage_count += isinstance(reply, ReplyError) and reply.code in OUTAGE_CODES
        caller.complete(reply)
        self._callers.add(caller)

    def _record(self, began_at: int, request_count: int, names: Iterable[bytes]) -> None:
        timings, stages_ns = self._shared.context.timings, {"transaction": self._shared.now() - began_at}
        timings.record_batch("transaction", request_count, map(known_name, names), stages_ns, self._name)

    @property
    def _format(self) -> int:
        """The format that all nodes support."""
        return self._shared.context.links.versions().required

    @property
    def _missing_bytes(self) -> int:
        """By how much the limits of requests and rows are lower until the cluster has the format for long values."""
        return (
            0
            if self._format >= store_limits.LONG_VALUES_FORMAT
            else ARGUMENT_BYTES_MAX - store_limits.OLD_ARGUMENT_BYTES_MAX
        )

    def stop(self) -> None:
        """Fail all pending requests, whose tasks are cancelled."""
        self._is_stopped = True
        for caller in list(self._pending):
            self._answer(caller, _STOPPED)
        self._callers.flush()

    # -- Python clients --------

    async def _run_request(self, body: bytes, caller: Caller) -> None:
        clock, began_at = self.gateway.clock, self._shared.now()
        try:
            if len(body) > (limit := ARGUMENT_BYTES_MAX - self._missing_bytes):  # from a client in this process
                raise TooLarge(f"a transaction may have {limit:,} bytes, got {len(body):,}; split it into several")
            seen, request = REQUESTS.decode(body)
            await self.wait_for_clock()
            await self._reach(seen, _validate(request, range_calls.ROW_BYTES_MAX - self._missing_bytes))
            for one in request.commits if isinstance(request, Commits) else [request]:
                if isinstance(one, Commit):  # so that different commits cannot share an id, and with it their votes
                    self._check_format(one)
                    one.id = one.id[:8] + hashlib.blake2b(REQUESTS.encode(one), digest_size=8).digest()
            response = await self._respond(request)
        except Exception as cause:  # noqa: BLE001  (the caller must get a reply)
            self._answer(caller, _to_reply(cause))
        else:
            self._answer(caller, RESPONSES.encode((clock.now(), response)))
        self._record(began_at, 1, [COMMAND])

    async def parse_commit(self, body: bytes) -> Commit:
        """Return the commit in a request that is part of a joint commit. It may have only reads."""
        try:
            seen, commit = REQUESTS.decode(body)
        except Malformed as cause:
            raise Refused(str(cause)) from cause
        if not isinstance(commit, Commit):
            raise Refused("a transaction can contain only a commit of a keyspace in ranges")
        request = commit if commit.writes else Check(commit.compared, commit.since)
        await self._reach(seen, _validate(request, range_calls.ROW_BYTES_MAX))
        return commit

    def _check_format(self, commit: Commit) -> None:
        if self._format < rows.FORMAT and any(rows.needs_format(*write) for write in commit.writes.items()):
            raise Refused("large collections and streams can be written after `quorate rollout finalize`")

    async def _respond(self, request: Request) -> Response:
        if isinstance(request, Get) and (key := rows.key_for_pages(request.keys)) is not None:
            # The rights to that key have admitted the request.
            owner = request.keys[1][: rows.OWNER_BYTES]
            if not request.at or (await self.gateway.get(Get([owner], request.at))).rows[0][2] != STRING + key:
                raise Refused(f"the collection {key!r} is incomplete, or these are not its pages")
        response = await self.gateway.run(request)
        if isinstance(request, Scan) and not request.knows_pages and isinstance(response, Rows):
            for key, _time, stored in response.rows:
                if rows.is_paged(stored):
                    raise WrongType(f"{key!r} holds a large Redis collection, which needs a newer Python client")
        return response

    async def wait_for_clock(self) -> None:
        """Wait until a peer has checked the clock of this node after its start. Raise Unreachable."""
        context = self._shared.context
        if not context.clock.is_checked:
            try:
                await context.until(lambda: context.clock.is_checked, "no other node is reachable; nothing was done")
            except TimedOut as cause:
                raise Unreachable(str(cause)) from None

    async def _reach(self, seen: int, time: int) -> None:
        """Advance the clock to what a client has seen and to the time of its request, or wait for that."""
        clock = self.gateway.clock
        limit = clock.wall() + _DRIFT_US_MAX
        if seen < limit:
            clock.observe(seen)
        soon = clock.now() + SECOND_US
        if time > soon:
            raise Refused(
                f"the time of the request is {1 + (time - soon) / SECOND_US:,.1f} s in the future; nothing was done"
            )
        time = max(time, seen if seen <= soon else 0)
        while time > limit and (early_us := time - clock.now()) > 0:  # noqa: ASYNC110  (waits for the clock)
            await asyncio.sleep(max(early_us / SECOND_US, 0.001))
        clock.observe(time)

    # -- Redis clients --------

    async def _run_queue(self, connection: Hashable) -> None:
        queue = self._queues[connection]
        while queue:
            batch, began_at = [queue.popleft()], self._shared.now()
            first = batch[0][0]
            key_count, is_read, uses_versions = len(first.keys), first.is_listing or first.is_read, first.uses_versions
            while queue and (key_count := key_count + len(queue[0][0].keys)) <= _BATCH_KEY_COUNT:
                call = queue[0][0]
                is_read, uses_versions = is_read and call.is_read, uses_versions or call.uses_versions
                # These need the commit of the earlier commands.
                if (uses_versions and not is_read) or call.is_listing or batch[0][0].is_listing:
                    break
                batch.append(queue.popleft())
            calls = [call for call, _ in batch]
            only_reads = first.is_listing or all(call.is_read for call in calls)
            replies = await (self._replies(calls) if only_reads else self._replies_in_turn(calls))
            for (_call, caller), reply in zip(batch, replies, strict=True):
                self._answer(caller, reply)
            self._record(began_at, len(batch), (args[0] for call, _ in batch for args in call.commands))
        del self._queues[connection]

    async def _replies_in_turn(self, calls: list[range_calls.Call]) -> list[Reply]:
        """Run the writes of a connection together with others on the same keys, or else after them."""
        try:
            if all(call.can_share for call in calls):
                return await self._commits.run(calls, calls)
            keys = [key for call in calls for key in call.written_keys]
            async with self.turns.take(keys, self._shared.context.config.request_timeout / 1e9):
                return await self._replies(calls)
        except Exception as cause:  # noqa: BLE001  (the callers must get replies)
            return [_to_reply(cause)] * len(calls)

    async def _transact_together(self, pipelines: list[list[range_calls.Call]], owner: bytes) -> list[list[Reply]]:
        if len(pipelines) == 1:
            return [await self._replies(pipelines[0], owner)]
        await self.wait_for_clock()
        replies = iter(await self._transact([call for calls in pipelines for call in calls], owner, is_shared=True))
        return [[next(replies) for _ in calls] for calls in pipelines]

    async def _run_local(self, call: range_calls.Call, caller: Caller) -> None:
        try:
            (reply,), _expired = await self.run_calls([call], await self.gateway.get_local(sorted(set(call.keys))))
        except HistoryCollected:  # the copy is older than the history of its pages
            (reply,) = await self._replies([call])
        except Exception as cause:  # noqa: BLE001  (the caller must get a reply)
            reply = _to_reply(cause)
        self._answer(caller, reply)

    async def _flush(self, args: list[bytes]) -> Reply:
        """Delete all keys, in many transactions."""
        store_commands.spares_services(args)  # it checks the options; services are always spared
        spared = _SQL_PREFIXES
        try:
            async for page in self._listing.all_keys(_BATCH_KEY_COUNT):
                keys = [
                    key for key in page if not (key.startswith(spared) or (self._prefix + key).startswith(spared[:1]))
                ]
                calls = [range_calls.Call([[b"DEL", self._prefix + key]], [key], None) for key in keys]
                for reply in await self._replies(calls) if calls else ():
                    if isinstance(reply, ReplyError):
                        raise Unreachable(reply.text)
        except OperationError as cause:
            return ReplyError("UNKNOWN", f"only some keys may have been deleted, because one step failed: {cause}")
        return OK

    async def expire(self, keys: list[bytes]) -> None:
        """Try to delete those of the keys that have expired, as any command on them does."""
        if keys:
            await self._replies([range_calls.Call([[b"EXISTS", self._prefix + key]], [key], None) for key in keys])

    async def _replies(self, calls: Sequence[range_calls.Call], owner: bytes = b"") -> list[Reply]:
        try:
            await self.wait_for_clock()
            if calls[0].is_listing:
                (args,) = calls[0].commands
                return [await (self._flush if args[0] == b"FLUSHDB" else self._listing.run)(args)]
            return await self._transact(calls, owner)
        except Exception as cause:  # noqa: BLE001  (the callers must get replies)
            if isinstance(cause, (TooLarge, HistoryCollected, Refused, DiskFull)) and len(calls) > 1:
                return [reply for call in calls for reply in await self._replies([call], owner)]
            return [_to_reply(cause)] * len(calls)

    async def _transact(
        self, calls: Sequence[range_calls.Call], owner: bytes, *, is_shared: bool = False
    ) -> list[Reply]:
        """Run calls as one strictly serializable transaction, again after each conflict."""
        gateway, rng = self.gateway, self._shared.context.env.rng
        keys = sorted({key for call in calls for key in call.keys})
        claim = Claim(owner or gateway.new_id(), keys)
        deadline = self._shared.now() + self._shared.context.config.request_timeout
        attempt = time = 0
        try:
            for attempt in count():
                if not attempt or await gateway.claim(claim, is_queued=True) == DONE:
                    since, compared, (replies, writes) = await self.read_and_run(calls, is_shared=is_shared)
                    if not writes:
                        return replies
                    if time := await self._maybe_commit(
                        Commit(gateway.new_id(), since, compared, writes, claim.owner), calls
                    ):
                        return [call.dated(reply, time) for call, reply in zip(calls, replies, strict=True)]
                if self._shared.now() > deadline:
                    break
                await asyncio.sleep(rng.random() * min(1 + attempt, 16) / 1_000)
        finally:
            if attempt and not time:  # a commit releases the keys
                gateway.release(claim)
        raise Conflict("other clients kept changing the keys of this request; it was not executed")

    async def read_and_run(
        self, calls: Sequence[range_calls.Call], *, is_shared: bool = False
    ) -> tuple[int, Keys, range_calls.Outcome]:
        """Return the time of a read, the keys that a commit must compare, and the outcome of calls.

        Calls of several clients must not fail because of each other. They raise a definite error, to be divided.
        """
        try:
            return await self._read_and_run(calls, is_shared=is_shared)
        except HistoryCollected:
            # The time of an idle range stands still, and the range with the pages of a collection may no longer have
            # history that old. A read at the present time makes the idle range advance.
            await self.gateway.get(Get(sorted({key for call in calls for key in call.keys}), self.gateway.clock.now()))
            return await self._read_and_run(calls, is_shared=is_shared)

    async def _read_and_run(
        self, calls: Sequence[range_calls.Call], *, is_shared: bool
    ) -> tuple[int, Keys, range_calls.Outcome]:
        is_mixed = is_shared and any(call.keys != calls[0].keys for call in calls)
        try:
            async with asyncio.timeout(self._shared.election_timeout / 1e9 if is_mixed else None):
                read, compared = await read_for(self.gateway, calls, self._prefix)
        except TimeoutError:
            raise Unreachable("a range did not answer in time; nothing was done") from None
        replies, writes = await self.run_calls(calls, read)
        if is_shared and any(isinstance(reply, ReplyError) and reply.code == "OVERLOADED" for reply in replies):
            raise Overloaded("too many expensive commands at once; this one was not executed, try again")
        return read.at, compared, (replies, writes)

    async def run_calls(self, calls: Sequence[range_calls.Call], read: Rows) -> range_calls.Outcome:
        """Return the replies to calls and their writes. Raise Unreachable for an expiry that would come too early."""
        clock, context = self.gateway.clock, self._shared.context
        scripts = await cached_scripts(context.cluster, [args for call in calls for args in call.commands])
        seed, now_ms = 1 + context.env.rng.getrandbits(60), clock.now() // 1_000
        # The time of the ranges never goes back. If a wrong clock has moved it ahead, dates are converted.
        ahead_ms = now_ms - clock.wall() // 1_000
        ahead_ms = ahead_ms if ahead_ms > log_time.STEP_MS_MIN else 0
        setting = range_calls.Setting(
            self._prefix,
            seed,
            now_ms,
            ahead_ms,
            self._format,
            self._shared.page_limits,
            self._name,
            scripts,
            self._is_short,
        )

        paused_at = self._shared.now()

        async def fetch(keys: list[bytes]) -> list[Row]:
            nonlocal paused_at
            if self._shared.now() > paused_at + TURN_TIME:  # a read of this node's own ranges does not yield
                await asyncio.sleep(0)
                paused_at = self._shared.now()
            return (await self.gateway.get(Get(keys, read.at))).rows

        replies, writes = await range_calls.fetch_and_run(calls, read, setting, fetch)
        if context.clock.is_provisional:
            known = {0, *(split_expiry(value or b"")[0] for _key, _time, value in read.rows)}
            if any(split_expiry(value or b"")[0] not in known for value in writes.values()):
                raise Unreachable("the clocks have jumped, so no expiry can be set for some seconds; nothing was done")
        size_bytes = sum(len(value or b"") for value in writes.values())
        if size_bytes > (limit := ARGUMENT_BYTES_MAX - self._missing_bytes):
            raise TooLarge(f"the values that a request changes may have {limit:,} bytes, got {size_bytes:,}")
        # With an index, a restore sends the key twice.
        _check_rows(writes, range_calls.ROW_BYTES_MAX - self._missing_bytes - KEY_BYTES_MAX)
        return replies, writes

    @property
    def _is_short(self) -> bool:
        context = self._shared.context
        return context.space.is_any_short and context.cluster.query([b"EXISTS", store_limits.SHORTAGE_KEY]) == 1

    def is_cleanup(self, calls: Sequence[range_calls.Call]) -> bool:
        """Return whether calls may use the reserve of full disks, because they only rewrite what they keep."""
        is_short = self._is_short
        return not any(call.needs_space(is_short=is_short) for call in calls)

    async def _maybe_commit(self, commit: Commit, calls: Sequence[range_calls.Call]) -> int:
        """Return the commit time, or 0 after a conflict."""
        is_cleanup = self.is_cleanup(calls)
        outcome = await self.indexer.commit(commit, partial(self.gateway.commit, is_cleanup=is_cleanup))
        if outcome.kind == "forgotten":
            raise TimedOut("the outcome of the request is no longer known; it may have been executed")
        return outcome.time


def _to_reply(cause: Exception) -> Reply:
    if isinstance(cause, StorageError):
        raise cause  # it stops the node
    if isinstance(cause, CommandError):
        return cause.reply
    if isinstance(cause, (OperationError, Malformed)):
        return ReplyError(cause.code, str(cause))
    marks.hit(DEFECT)
    log.error("internal error in a request", exc_info=cause)
    return ReplyError("UNKNOWN", f"internal error: {type(cause).__name__}; the request may have been executed")


def _validate(request: Request, row_bytes_max: int) -> int:
    """Return the latest time that a request needs. Raise Refused if it could break an invariant of a range."""
    match request:
        case Commits(commits):
            if sum([len(one.writes) + len(one.compared.points) for one in commits]) > KEY_COUNT_MAX:
                raise Refused(f"a bundle may have {KEY_COUNT_MAX:,} keys")
            return max(_validate(one, row_bytes_max) for one in commits)
        case Get():
            keys, time = Keys(request.keys), request.at
        case Scan():
            if request.is_reverse and request.since is not None:
                raise Refused("changes cannot be read in reverse")
            keys, time = Keys(spans=[(request.start, request.end)]), request.at
        case Check(keys, time):
            pass
        case Claim():
            keys, time = Keys(request.keys), 0
        case Commit():
            keys, time = request.compared, max(request.since, born_at(request.id) - _DRIFT_US_MAX)
            _check_rows(request.writes, row_bytes_max)
            values = request.writes.values()
            if (
                not 0 < len(values) <= KEY_COUNT_MAX
                or CATALOG in request.writes
                or not all(map(range_calls.is_valid, values, request.writes))
            ):
                raise Refused(f"a transaction must write 1 to {KEY_COUNT_MAX:,} strings or valid collections")
        case _:
            return 0
    is_ordered = keys.points == sorted(keys.points) and (not keys.spans or _are_ordered(keys.spans))
    if not is_ordered or len(keys) > KEY_COUNT_MAX or not (keys or isinstance(request, Commit)):
        raise Refused(f"a request must have 1 to {KEY_COUNT_MAX:,} sorted keys or spans")
    return time


def _check_rows(writes: dict[bytes, bytes | None], bytes_max: int) -> None:
    for key, value in writes.items():
        if value and (size_bytes := len(key) + len(value)) > bytes_max:
            raise TooLarge(f"a key and its value may have {bytes_max:,} bytes, got {size_bytes:,}; nothing was written")


def _are_ordered(spans: list[Span]) -> bool:
    is_valid = all(start < end <= END and max(len(start), len(end)) <= len(END) for start, end in spans)
    return is_valid and all(one[1] <= other[0] for one, other in pairwise(spans))
