"""JointCommit: one request that changes ranges and a shared group atomically; see `store/decisions.py`.

The group also holds the sessions of clients. So each write that a client may repeat is a joint commit, even if all its
keys are in ranges, and each of its final replies passes through the session: an earlier attempt may have committed.
"""

import asyncio
import contextlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import combinations, count
from typing import TYPE_CHECKING, Any, Final

import msgspec

from quorate.kernel import RequestKey
from quorate.kernel.errors import (
    OUTAGE_CODES,
    DefiniteError,
    HistoryCollected,
    Overloaded,
    Refused,
    TooLarge,
    UsageError,
    from_code,
)
from quorate.protocols.transactions import COMMAND, DONE, Claim, Commit, Coordinator, Vote
from quorate.server.part import PartContext
from quorate.server.routing.shares import Share
from quorate.store import NIL_ARRAY, CommandError, Reply, ReplyError, decisions, named_keys, place_of, range_calls

if TYPE_CHECKING:
    from quorate.server.ranges.clients import Clients

_AGAIN: Final = object()
# In a note: the next reply of the group's own transaction belongs here.
_OWN: Final = None


@dataclass(slots=True)
class _Part:
    """A share in ranges, and its current attempt."""

    clients: "Clients"
    share: Share
    # The commands to run; None if the client has sent a complete commit.
    call: range_calls.Call | None
    commit: Commit | None = None
    owner: bytes = b""
    is_claimed: bool = False
    replies: list[Reply] = field(default_factory=list)
    # Set while it is prepared.
    coordinator: Coordinator | None = None


class JointCommit:
    """One request, from its first read to its reply."""

    def __init__(
        self, context: PartContext, keyspaces: Mapping[str, "Clients"], shares: Sequence[Share], key: RequestKey | None
    ) -> None:
        self._context = context
        self._keyspaces = keyspaces
        self._shares = shares
        self._key = key
        self._own = next((share for share in shares if not share.keyspace), None)
        self._parts: list[_Part] = []
        self._group = 1
        self._deadline = context.env.clock.now() + context.config.request_timeout

    async def run(self) -> Reply:
        """Return the reply, or raise the error."""
        self._group = self._find_group()
        try:
            self._parts = [await self._parse(share) for share in self._shares if share.keyspace]
            async with contextlib.AsyncExitStack() as turns:
                for part in sorted(self._parts, key=lambda part: part.share.keyspace):
                    if part.call is not None:
                        await turns.enter_async_context(part.clients.turns.take(part.call.keys, self._remaining_s))
                return await self._attempts()
        except (CommandError, HistoryCollected, Refused, TooLarge, UsageError) as cause:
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

    async def _parse(self, share: Share) -> _Part:
        clients, args = self._keyspaces[share.keyspace], share.command.args
        await clients.wait_for_clock()
        if args[0] == COMMAND:
            return _Part(clients, share, None, await clients.parse_commit(args[2]))
        if isinstance(call := clients.parse_call(args), ReplyError):
            raise CommandError(call.code, call.text)
        return _Part(clients, share, call, owner=clients.gateway.new_id())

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
                if part.is_claimed and part.call is not None:
                    part.clients.gateway.release(Claim(part.owner, sorted(set(part.call.keys))))
        raise Overloaded("other clients kept changing the keys of this request; it was not executed")

    async def _attempt(self, *, is_first: bool) -> Any:
        for part in self._parts:
            if part.call is not None:
                reply = await self._run_call(part, part.call, is_first=is_first)
                if reply is _AGAIN:
                    return reply
                if part.share.places is not None and type(reply) is not list:
                    return await self._refuse(reply)
                part.replies = [reply] if part.share.places is None else reply
        parts = [part for part in self._parts if part.commit is not None and part.commit.keys]
        if len(self._shares) == 1 and not any(part.call is None or part.commit.writes for part in parts if part.commit):
            parts = []  # it has only read one snapshot
        _require_apart(parts)
        try:
            for part in parts:
                if not (vote := await self._prepare(part)).time:
                    self._finish(parts, {})
                    return await self._after_objection(part, vote)
        except DefiniteError:
            self._finish(parts, {})
            raise
        return await self._decide(parts)

    async def _run_call(self, part: _Part, call: range_calls.Call, *, is_first: bool) -> Any:
        gateway, keys = part.clients.gateway, sorted(set(call.keys))
        if keys and not is_first:
            part.is_claimed = True
            if await gateway.claim(Claim(part.owner, keys)) != DONE:
                return _AGAIN
        read, compared = await part.clients.read_for([call])
        (reply,), writes = await part.clients.run_calls([call], read)
        part.commit = Commit(gateway.new_id(), read.at, compared, writes, part.owner)
        return reply

    async def _prepare(self, part: _Part) -> Vote:
        gateway = part.clients.gateway

        async def prepare(commit: Commit) -> Vote:
            vote, part.coordinator = await gateway.prepare(commit, self._group)
            return vote

        assert part.commit is not None, "only parts with keys are prepared"
        return await part.clients.indexer.commit(msgspec.structs.replace(part.commit, id=gateway.new_id()), prepare)

    async def _after_objection(self, part: _Part, vote: Vote) -> Any:
        if part.call is not None or vote.kind == "forgotten":
            return _AGAIN
        if vote.kind == "collected":
            raise HistoryCollected("the transaction did not commit, because it took longer than history_s")
        return await self._refuse(NIL_ARRAY)

    async def _decide(self, parts: list[_Part]) -> Any:
        prepared = [
            decisions.Prepared(part.share.keyspace, one.id, one.outcome.time)
            for part in parts
            if (one := part.coordinator) is not None and one.outcome is not None
        ]
        if self._context.env.buggify("ranges: the gateway is slow to decide"):
            await asyncio.sleep(
                self._context.env.rng.random() * 4 * self._context.config.timing.election_timeout_ms / 1e3
            )
        args = decisions.decide(prepared, self._note(parts), self._own.command if self._own else None)
        reply = await self._context.ask_group(self._group, args, self._key)
        if reply == decisions.TOO_LATE or (isinstance(reply, ReplyError) and _is_in_doubt(reply)):
            for part in parts:
                if part.coordinator is not None:
                    part.clients.gateway.finish_in_doubt(part.coordinator)
                    part.coordinator = None
            return _AGAIN if reply == decisions.TOO_LATE else reply
        times = dict(zip(reply[1], reply[2], strict=True)) if _is_decided(reply) else {}
        committed = [(part, times[one.id]) for part, one in zip(parts, prepared, strict=True) if one.id in times]
        self._finish(parts, times)
        for part, time in committed:
            part.is_claimed = False  # the ranges have released the keys
            await part.clients.gateway.wait_for_commit(time)
        return _final(reply)

    def _finish(self, parts: list[_Part], times: Mapping[bytes, int]) -> None:
        for part in parts:
            if (coordinator := part.coordinator) is not None:
                part.clients.gateway.finish(coordinator, times.get(coordinator.id, 0))
                part.coordinator = None

    async def _refuse(self, reply: Reply) -> Reply:
        """Return a reply without any effect, or that of an earlier attempt."""
        if self._key is None or (isinstance(reply, ReplyError) and reply.code in OUTAGE_CODES):
            return reply
        args = decisions.decide([], _encode([[reply, -1]], is_list=False), None)
        final: Reply = _final(await self._context.ask_group(self._group, args, self._key))
        return final

    def _note(self, prepared: list[_Part]) -> bytes:
        """Return what is needed to build the reply from a decision, on any node."""
        entries: dict[int, Reply] = dict.fromkeys(self._own.places or () if self._own else (), _OWN)
        numbers = {id(part): number for number, part in enumerate(prepared)}
        for part in self._parts:
            places, number = [0] if part.share.places is None else part.share.places, numbers.get(id(part), -1)
            if part.call is None:
                entries[places[0]] = [range_calls.UNCOMMITTED if number >= 0 else 0, number]
                continue
            for place, args, reply in zip(places, part.call.commands, part.replies, strict=True):
                entries[place] = [reply, number if args[0] in range_calls.WITH_VERSIONS else -1]
        return _encode([entries[place] for place in sorted(entries)], is_list=self._shares[0].places is not None)


def _require_apart(parts: list[_Part]) -> None:
    """Raise UsageError if two parts would wait for each other's locks."""
    for one, other in combinations([(part.share.keyspace, part.commit) for part in parts if part.commit], 2):
        for (_, writer), (_, user) in ((one, other), (other, one)) if one[0] == other[0] else ():
            if key := next((key for key in writer.writes if key in user.writes or key in user.compared), None):
                raise UsageError(
                    f"the transaction uses the key {key[:100]!r} of keyspace {one[0]} both with its prefix and through "
                    "tx_in() or SQL; use one of them. Nothing was applied"
                )


def _is_in_doubt(error: ReplyError) -> bool:
    return error.code == "SESSION" or not isinstance(from_code(error.code, error.text), DefiniteError)


def _is_decided(reply: Any) -> bool:
    return type(reply) is list and reply[:1] == [decisions.DECIDED]


def _encode(entries: list[Reply], *, is_list: bool) -> bytes:
    return msgspec.msgpack.encode([is_list, range_calls.pack_reply(entries)])


def _final(reply: Any) -> Any:
    """Return the reply for the client. A session may hold one from the time when the keys were not in ranges."""
    if not _is_decided(reply):
        return reply
    _, _ids, times, note, own = reply
    is_list, packed = msgspec.msgpack.decode(note)
    entries: Any = range_calls.unpack_reply(packed)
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
