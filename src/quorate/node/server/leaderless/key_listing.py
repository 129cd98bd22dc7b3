"""Collects the pages of SCAN, KEYS and DBSIZE from the nodes of a leaderless keyspace.

A page needs answers from as many owners of every key as the read level says. A node sorts its keys into buckets when
the first scan arrives, and drops them when scans have stopped; so writes pay for scans only while there are any.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final

import msgspec

from quorate.kernel import Codec, GroupId, Instant, Malformed, NodeId, marks, seconds
from quorate.node.replication import Kind
from quorate.node.server.part import PartContext
from quorate.node.store import DEFECT, CommandError, Reply, ReplyError, leaderless
from quorate.protocols.leaderless import Leaderless, Need, Rule, needs_of

log = logging.getLogger("quorate.leaderless")

_FILL_KEY_COUNT: Final = 5_000
_IDLE_MAX: Final = seconds(600)
_STOPPED: Final = ReplyError("UNREACHABLE", "the node has stopped; nothing was done")


class _Question(msgspec.Struct, array_like=True, tag=0):
    token: int
    first: int
    key_count: int
    is_refill: bool = False


class _Answer(msgspec.Struct, array_like=True, tag=1):
    token: int
    # The topologies of the sender; see `Owners.serves`.
    phase: int
    plans: tuple[int, int]
    page: leaderless.Page


_MESSAGES: Final[Codec[_Question | _Answer]] = Codec(_Question | _Answer)


class KeyListing:
    """The scans of one keyspace on one node: those of its clients, and those of its peers."""

    def __init__(self, context: PartContext, group: GroupId, state: Leaderless, rule: Rule, level: str) -> None:
        self.buckets: leaderless.Buckets | None = None
        self._context, self._state, self._rule, self._level = context, state, rule, level
        self._head = group.to_bytes(4)
        self._used_at = Instant(0)
        self._filling = asyncio.Lock()
        self._tasks: dict[asyncio.Task[Any], None] = {}
        # Random, so that an answer to an earlier run of this node matches no question.
        self._token: int | None = None
        self._inboxes: dict[int, asyncio.Queue[tuple[NodeId, _Answer]]] = {}
        self._needs: dict[tuple[tuple[int, int], str], list[Need]] = {}

    def _spawn(self, work: Coroutine[Any, Any, Any]) -> "asyncio.Task[Any]":
        task = asyncio.get_running_loop().create_task(work, name="listing")
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task

    def stop(self) -> None:
        """End all work; its commands get an error."""
        for task in self._tasks:
            task.cancel()

    def look(self) -> None:
        """Drop the buckets if no scan has used them for some time."""
        if not self._tasks and self._context.env.clock.now() > self._used_at + _IDLE_MAX:
            self.buckets = None

    def begin(self, args: list[bytes], options: leaderless.Options, reply: Callable[[Reply], None]) -> None:
        """Begin a command of a client."""
        state, level = self._state, options.level or options.read_level or self._level
        if args[0] == b"DBSIZE" and all(state.owners.node in need.nodes for need in self._needs_of("ALL")):
            reply(len(state.cells) - len(state.tombstones))  # monitors ask often, so it must be cheap if possible
            return
        task = self._spawn(leaderless.run_listing(args, self._rule, partial(self._fetch, level)))
        task.add_done_callback(lambda _task: reply(_outcome(task)))

    def _needs_of(self, level: str) -> list[Need]:
        """Return what a level requires for all keys together. Complexity: O(tokens), once per topology."""
        owners = self._state.owners
        if (owners.plans, level) not in self._needs:
            here = owners.preferences[-1].datacenter_of.get(owners.node, "")
            groupings = dict.fromkeys(
                tuple((name, tuple(sorted(each.owners_of_hash(start, name)))) for name in each.datacenters)
                for each in owners.preferences
                for start, _end, _owners in each.runs()
            )
            if len(self._needs) > 16:
                self._needs.clear()
            self._needs[owners.plans, level] = [need for one in groupings for need in needs_of(level, one, here)]
        return self._needs[owners.plans, level]

    async def _own_page(self, first: int, key_count: int) -> leaderless.Page:
        await asyncio.sleep(0)  # one page per turn of the event loop
        async with self._filling:
            buckets = self.buckets = self.buckets or leaderless.Buckets(self._state.cells)
            while not buckets.fill(_FILL_KEY_COUNT):  # noqa: ASYNC110  (it works, and does not wait)
                await asyncio.sleep(0)
        self._used_at = self._context.env.clock.now()
        return buckets.page(first, key_count, self._state.holds)

    async def _fetch(self, level: str, first: int, key_count: int) -> list[leaderless.Page]:
        context, owners = self._context, self._state.owners
        pages = {owners.node: await self._own_page(first, key_count)}
        needs, phase = self._needs_of(level), owners.phase
        if _are_met(needs, pages):
            return list(pages.values())
        token = self._next_token()
        question = self._head + _MESSAGES.encode(_Question(token, first, key_count))
        asked = [peer for peer in owners.peers if context.links.send(peer, Kind.LISTING, question)]
        inbox = self._inboxes[token] = asyncio.Queue()
        try:
            async with asyncio.timeout(context.config.request_timeout / seconds(1)):
                while not _are_met(needs, pages) and _are_met(needs, dict.fromkeys([*pages, *asked])):
                    sender, answer = await inbox.get()
                    asked = [peer for peer in asked if peer != sender]
                    if owners.serves(answer.phase, answer.plans) and first < answer.page.end:
                        pages[sender] = answer.page
        except TimeoutError:
            pass
        finally:
            del self._inboxes[token]
        # A node that has settled on a new topology no longer lists the keys that it has given away. Their new owners
        # do, and they are among the needs, unless this node has changed its topology in the meantime.
        if owners.phase != phase:
            return await self._fetch(level, first, key_count)
        if not _are_met(needs, pages):
            raise CommandError("UNREACHABLE", f"too few owners of some keys answered for level {level}; try again")
        return list(pages.values())

    def _next_token(self) -> int:
        self._token = self._context.env.rng.getrandbits(62) if self._token is None else self._token + 1
        return self._token

    async def page_of(self, peer: NodeId, first: int) -> leaderless.Page | None:
        """Return cells of a peer for a refill; None if it does not answer, or uses other topologies."""
        token = self._next_token()
        question = _Question(token, first, _FILL_KEY_COUNT, is_refill=True)
        if not self._context.links.send(peer, Kind.LISTING, self._head + _MESSAGES.encode(question)):
            return None
        inbox = self._inboxes[token] = asyncio.Queue()
        try:
            async with asyncio.timeout(self._context.config.request_timeout / seconds(1)):
                _sender, answer = await inbox.get()
        except TimeoutError:
            return None
        finally:
            del self._inboxes[token]
        return answer.page if answer.plans == self._state.owners.plans else None

    def on_frame(self, sender: NodeId, payload: bytes) -> None:
        """Handle a question or an answer of a peer; ignore invalid data."""
        try:
            message = _MESSAGES.decode(payload[len(self._head) :])
        except Malformed:
            return
        if isinstance(message, _Answer):
            if message.token in self._inboxes:
                self._inboxes[message.token].put_nowait((sender, message))
        elif 0 <= message.first < leaderless.BUCKET_COUNT and (
            message.is_refill or not self._state.owners.is_refilling
        ):
            self._spawn(self._answer(sender, message)).add_done_callback(self._context.env.background.on_done)

    async def _answer(self, peer: NodeId, question: _Question) -> None:
        page, owners = await self._own_page(question.first, question.key_count), self._state.owners
        answer = _Answer(question.token, owners.phase, owners.plans, page)
        self._context.links.send(peer, Kind.LISTING, self._head + _MESSAGES.encode(answer))


def _are_met(needs: list[Need], nodes: dict[NodeId, Any]) -> bool:
    return all(need.is_met(nodes) for need in needs)


def _outcome(task: "asyncio.Task[Reply]") -> Reply:
    if task.cancelled():
        return _STOPPED
    if (cause := task.exception()) is None:
        return task.result()
    if isinstance(cause, CommandError):
        return cause.reply
    marks.hit(DEFECT)
    log.error("internal error in a scan", exc_info=cause)
    return ReplyError("ERR", f"internal error in a scan: {type(cause).__name__}")
