"""JointCommit: one request that changes ranges and a shared group atomically; see `node/store/decisions.py`.

The group also holds the sessions of clients. So each write that a client may repeat is a joint commit, even if all its
keys are in ranges, and each of its final replies passes through the session: an earlier attempt may have committed.
Such writes can share a commit, whose decision passes through all their sessions.
"""

import asyncio
from collections.abc import Mapping, Sequence
from itertools import count
from typing import Any, Final, TypeAlias

import msgspec
from msgspec.structs import replace

from quorate.kernel import RequestKey
from quorate.kernel.errors import (
    OUTAGE_CODES,
    Conflict,
    DefiniteError,
    HistoryCollected,
    Overloaded,
    TooLarge,
    UsageError,
    from_code,
)
from quorate.node.server.part import PartContext, Share
from quorate.node.server.ranges.clients import Clients
from quorate.node.server.ranges.joint_parts import NO_ID, Part, Unit, units_of
from quorate.node.server.ranges.shared_commits import BATCH_BYTES, SharedCommits
from quorate.node.store import NIL_ARRAY, CommandError, Reply, ReplyError, decisions, named_keys, place_of, range_calls
from quorate.protocols.transactions import COMMAND, DONE, Claim, Commit, Keys, Vote

_AGAIN: Final = object()
# In a note: the next reply of the group's own transaction belongs here.
_OWN: Final = None
_Note: TypeAlias = tuple[bool, list[Any]]
"""Whether the reply is a list; and for each command `_OWN`, or its reply and the unit that dates it, or -1."""


class JointCommit:
    """One request, from its first read to its reply."""

    def __init__(
        self, context: PartContext, keyspaces: Mapping[str, Clients], shares: Sequence[Share], key: RequestKey | None
    ) -> None:
        self._context = context
        self._keyspaces = keyspaces
        self._shares = shares
        self._key = key
        self._own = next((share for share in shares if not share.keyspace), None)
        self._parts: list[Part] = []
        self._group = 1
        self._deadline = context.env.clock.now() + context.config.request_timeout

    async def run(self, batches: SharedCommits["JointCommit", Reply]) -> Reply:
        """Return the reply, or raise the error. A request for one keyspace may join one of its batches."""
        self._group = self._find_group()
        try:
            self._parts = [await self._parse(share) for share in self._shares if share.keyspace]
            first = self._parts[0]
            if self._key is not None and len(self._shares) == 1 and first.call is not None and first.call.can_share:
                return await batches.run(self, [first.call], self._group)
            return await self._in_turn(sorted({part.share.keyspace for part in self._parts}))
        except (CommandError, DefiniteError, UsageError) as cause:
            reply = cause.reply if isinstance(cause, CommandError) else ReplyError(cause.code, str(cause))
            return await self._refuse(reply)

    @property
    def _remaining_s(self) -> float:
        return (self._deadline - self._context.env.clock.now()) / 1e9

    def _find_group(self) -> int:
        """Return the group of the keys in the default keyspace, or else that of the first key. It has the session."""
        if (group_count := self._context.config.group_count) == 1:
            return 1
        keys = named_keys(self._own.command) if self._own else []
        keys = keys or [key for share in self._shares for key in named_keys(share.command)][:1]
        places = {place_of(key, group_count) for key in keys}
        if len(places) > 1:
            raise CommandError("CROSSSLOT", "Keys in request don't hash to the same slot")
        return 1 + max(places, default=0)

    async def _parse(self, share: Share) -> Part:
        clients, args = self._keyspaces[share.keyspace], share.command.args
        await clients.wait_for_clock()
        if args[0] == COMMAND:
            return Part(clients, share, None, await clients.parse_commit(args[2]))
        if isinstance(call := clients.parse_call(args), ReplyError):
            raise CommandError(call.code, call.text)
        return Part(clients, share, call, Commit(NO_ID, 0, Keys(), {}))

    async def _in_turn(self, names: list[str]) -> Reply:
        """Make the attempts after the earlier requests of this node on the same keys."""
        if not names:
            return await self._attempts()
        keys = [key for part in self._parts if part.share.keyspace == names[0] for key in part.keys]
        async with self._keyspaces[names[0]].turns.take(keys, self._remaining_s):
            return await self._in_turn(names[1:])

    async def _attempts(self) -> Reply:
        try:
            for number in count():
                if (reply := await self._attempt(is_first=not number)) is not _AGAIN:
                    answered: Reply = reply
                    return answered
                if self._remaining_s < 0:
                    break
                await asyncio.sleep(self._context.env.rng.random() * min(1 + number, 16) / 1_000)
        finally:
            for part in self._parts:
                if part.is_claimed:
                    part.clients.gateway.release(Claim(part.commit.owner, sorted(set(part.keys))))
        raise Overloaded("other clients kept changing the keys of this request; it was not executed")

    async def _attempt(self, *, is_first: bool) -> Any:
        for part in self._parts:
            if part.call is not None and not (is_first and part.maybe_write_blindly(part.clients.gateway.read_copy)):
                if (replies := await self._run_calls(part, [part.call], is_first=is_first)) is None:
                    return _AGAIN
                (reply,) = replies
                if part.share.places is not None and type(reply) is not list:
                    return await self._refuse(reply)
                part.replies = [reply] if part.share.places is None else reply
        return await self._commit()

    async def _commit(self) -> Any:
        first = self._parts[0]
        is_one_read = len(self._shares) == 1 and first.call is not None and not first.commit.writes
        units = [] if is_one_read else units_of(self._parts)
        try:
            for unit in units:
                if not (vote := await self._prepare(unit)).time:
                    _finish(units, {})
                    return await self._after_objection(unit, vote)
            for unit in units:  # before the group shows its part to any client
                await unit.clients.gateway.outlast(_prepared(unit).time)
        except DefiniteError:
            _finish(units, {})
            raise
        return await self._decide(units)

    async def _run_calls(self, part: Part, calls: list[range_calls.Call], *, is_first: bool) -> list[Any] | None:
        """Make the commit of a part, and return the replies; None if another attempt is needed."""
        gateway = part.clients.gateway
        if part.keys and not is_first:
            # One owner for each keyspace, so that parts which are prepared as one hold their locks together.
            owners = [one.commit.owner for one in self._parts if one.clients is part.clients and one.commit.owner]
            part.commit.owner, part.is_claimed = part.commit.owner or (owners or [gateway.new_id()])[0], True
            if await gateway.claim(Claim(part.commit.owner, sorted(set(part.keys))), is_queued=True) != DONE:
                return None
        try:
            since, compared, (replies, writes) = await part.clients.read_and_run(calls, is_shared=len(calls) > 1)
        except Conflict:  # it has found no strict snapshot
            return None
        part.commit = Commit(NO_ID, since, compared, writes, part.commit.owner)
        part.is_cleanup = part.clients.is_cleanup(calls)
        return replies

    async def _prepare(self, unit: Unit) -> Vote:
        gateway, is_cleanup = unit.clients.gateway, all(part.is_cleanup for part in unit.parts)

        async def prepare(commit: Commit) -> Vote:
            unit.commit = commit
            vote, unit.coordinator = await gateway.prepare(commit, self._group, is_cleanup=is_cleanup)
            return vote

        try:
            return await unit.clients.indexer.commit(replace(unit.commit, id=gateway.new_id()), prepare)
        except HistoryCollected:  # while it read the old entries of an index
            return Vote("collected")

    async def _after_objection(self, unit: Unit, vote: Vote) -> Any:
        sent = [part.commit for part in unit.parts if part.call is None]
        if not any(commit.compared for commit in sent) or vote.kind == "forgotten":
            return _AGAIN
        if vote.kind == "collected":
            raise HistoryCollected("the transaction did not commit, because it took longer than history_s")
        if vote.key is None or vote.key not in unit.commit.compared:  # its reads may still be valid
            return _AGAIN
        return await self._refuse(NIL_ARRAY)

    async def _decide(self, units: list[Unit]) -> Any:
        prepared, note = [_prepared(unit) for unit in units], self._note(units)
        if self._context.env.buggify("ranges: the gateway is slow to decide"):
            await asyncio.sleep(
                self._context.env.rng.random() * 4 * self._context.config.timing.election_timeout_ms / 1e3
            )
        args = self._decision(prepared, note)
        reply = await self._context.ask_group(self._group, args, self._key)
        if isinstance(reply, ReplyError) and (reply == decisions.TOO_LATE or _is_in_doubt(reply)):
            for unit in units:  # the answer also tells the gateway which ids are too old
                if unit.coordinator is not None:
                    unit.clients.gateway.finish_in_doubt(unit.coordinator)
            return _AGAIN if reply == decisions.TOO_LATE else reply
        times = dict(zip(reply[1], reply[2], strict=True)) if _is_decided(reply) else {}
        _finish(units, times)
        is_own = bool(prepared) and prepared[0].id in times
        for unit, one in zip(units, prepared, strict=True) if is_own else ():
            for part in unit.parts:
                part.is_claimed &= part.commit.owner != unit.commit.owner  # the ranges have released the keys
            await unit.clients.gateway.outlast(times[one.id], is_commit=True)
        return _final(reply, note if is_own or self._key is None else None)

    def _decision(self, prepared: list[decisions.Prepared], note: _Note) -> list[bytes]:
        stored = b"" if self._key is None else _encode(note)  # only a session needs the replies in the log
        return decisions.decide(prepared, stored, self._own.command if self._own else None)

    async def _refuse(self, reply: Reply) -> Reply:
        """Return a reply without any effect, or that of an earlier attempt."""
        if self._key is None or (isinstance(reply, ReplyError) and reply.code in OUTAGE_CODES):
            return reply
        args = decisions.decide([], _encode((False, [[reply, -1]])), None)
        final: Reply = _final(await self._context.ask_group(self._group, args, self._key))
        return final

    def _note(self, units: list[Unit]) -> _Note:
        """Return what is needed to build the reply from a decision, on any node."""
        entries: dict[int, Reply] = dict.fromkeys(self._own.places or () if self._own else (), _OWN)
        numbers = {part: number for number, unit in enumerate(units) for part in unit.parts}
        for part in self._parts:
            places, number = [0] if part.share.places is None else part.share.places, numbers.get(part, -1)
            if part.call is None:
                entries[places[0]] = [range_calls.UNCOMMITTED if number >= 0 else 0, number]
                continue
            for place, args, reply in zip(places, part.call.commands, part.replies, strict=True):
                entries[place] = [reply, number if args[0] in range_calls.WITH_VERSIONS else -1]
        return self._shares[0].places is not None, [entries[place] for place in sorted(entries)]


class _SharedCommit(JointCommit):
    """The calls of several sessions in one keyspace, as one request whose reply is the list of their replies."""

    def __init__(self, members: list[JointCommit]) -> None:
        first, calls = members[0], [call for one in members if (call := one._parts[0].call)]
        super().__init__(first._context, first._keyspaces, first._shares, None)
        self._group, self._calls = first._group, calls
        self._keys = [one._key for one in members if one._key]
        written = range_calls.Call(
            [], [key for call in calls for key in call.written_keys], None
        )  # for turns and locks
        self._parts = [Part(first._parts[0].clients, first._shares[0], written, Commit(NO_ID, 0, Keys(), {}))]

    async def _attempt(self, *, is_first: bool) -> Any:
        if (replies := await self._run_calls(self._parts[0], self._calls, is_first=is_first)) is None:
            return _AGAIN
        if (size_bytes := range_calls.reply_bytes(replies)) > BATCH_BYTES:
            raise TooLarge(f"the replies of a shared commit may have {BATCH_BYTES:,} bytes, got {size_bytes:,}")
        self._parts[0].replies = replies
        if (reply := await self._commit()) == decisions.REPEATED:
            raise Overloaded(reply.text)
        return [reply] * len(replies) if isinstance(reply, ReplyError) else reply

    def _note(self, units: list[Unit]) -> _Note:
        del units  # no reply has a version
        return True, [[reply, -1] for reply in self._parts[0].replies]

    def _decision(self, prepared: list[decisions.Prepared], note: _Note) -> list[bytes]:
        notes = [_encode((False, [entry])) for entry in note[1]]
        return decisions.decide_for_all(prepared, list(zip(self._keys, notes, strict=True)))


async def commit_together(members: list[JointCommit], owner: bytes) -> list[Reply]:
    """Return the replies to requests that each have a session and one call, in the same keyspace and group."""
    commit = members[0] if len(members) == 1 else _SharedCommit(members)
    commit._parts[0].commit.owner = owner
    # With advisory locks it must not wait for a turn, because the request before it may be waiting for those locks.
    reply: Any = await commit._in_turn([] if owner else [commit._shares[0].keyspace])
    return [reply] if len(members) == 1 else list(reply)


def _prepared(unit: Unit) -> decisions.Prepared:
    coordinator = unit.coordinator
    assert coordinator is not None, "the unit is prepared"
    assert coordinator.outcome is not None, "its ranges have voted"
    return decisions.Prepared(unit.parts[0].share.keyspace, coordinator.id, coordinator.outcome.time)


def _finish(units: list[Unit], times: Mapping[bytes, int]) -> None:
    for unit in units:
        if (coordinator := unit.coordinator) is not None:
            unit.clients.gateway.finish(coordinator, times.get(coordinator.id, 0))
            unit.coordinator = None


def _is_in_doubt(error: ReplyError) -> bool:
    return error.code == "SESSION" or not isinstance(from_code(error.code, error.text), DefiniteError)


def _is_decided(reply: Any) -> bool:
    return type(reply) is list and reply[:1] == [decisions.DECIDED]


def _encode(note: _Note) -> bytes:
    return msgspec.msgpack.encode([note[0], range_calls.pack_reply(note[1])])


def _decode(data: bytes) -> _Note:
    is_list, packed = msgspec.msgpack.decode(data)
    entries: Any = range_calls.unpack_reply(packed)
    return is_list, entries


def _final(reply: Any, note: _Note | None = None) -> Any:
    """Return the reply for the client. A session may hold one from the time when the keys were not in ranges."""
    if not _is_decided(reply):
        return reply
    _, _ids, times, stored, own = reply
    is_list, entries = note or _decode(stored)
    own_replies = iter(own)
    replies = [
        next(own_replies)
        if entry is _OWN
        else entry[0]
        if entry[1] < 0
        else range_calls.dated(entry[0], times[entry[1]])
        for entry in entries
    ]
    return replies if is_list else replies[0]
