"""Teller: calls the webhook and the heartbeat address of [alerts].

Of the connected nodes that have an address, the lowest one whose last call has not failed calls it. That needs no
majority, and no agreement: at worst a problem is told once by each node. A node also ends what it has told.

A restored copy calls neither address. Its heartbeat would hide the death of production.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from typing import Final, NamedTuple, Protocol

import msgspec

from quorate.base.common.backend import NodeInfo, Problem
from quorate.kernel.errors import Refused
from quorate.node.doors.http import Overview, quorum_problem
from quorate.node.server.alerts.board import Board, Notice
from quorate.node.server.alerts.bodies import body_of
from quorate.node.server.alerts.ledger import Ledger, Message
from quorate.node.server.node import Node

log = logging.getLogger("quorate.alerts")

_LOOK_S: Final = 5.0
# A test waits this long for a sign that the cluster commits: for the next measurement of PostgreSQL, and the next look.
_NEWS_S: Final = 8
_RETRY_S: Final = 30.0
# After this time, a node whose call has failed may be the one to call again.
_FAILED_S: Final = 600.0
_TEST: Final = "node {}: this is a test by `quorate cluster test-alert`"


class Outside(Protocol):
    """What a teller needs of its machine. The methods raise OSError, whose text has no secret."""

    async def call(self, url: str, body: tuple[str, bytes] | None) -> None:
        """Send a POST with a content type and data, or else a GET. Return within a limited time."""

    async def load(self) -> bytes:
        """Return what was saved last."""

    async def save(self, data: bytes) -> None:
        """Keep data for the next process."""


class _Failure(NamedTuple):
    url: str
    cause: str
    time_s: float


class Teller:
    """The part of one node. `overview` returns the state of the node."""

    def __init__(self, node: Node, board: Board, overview: Callable[[], Overview], outside: Outside) -> None:
        self._node, self._board, self._overview, self._outside = node, board, overview, outside
        self._ledger = Ledger({}, self._now_s())
        self._own = Notice()
        # By the key of the address.
        self._failures: dict[str, _Failure] = {}
        self._calls: dict[str, asyncio.Task[None]] = {}
        self._beat_due_s = 0.0

    async def run(self) -> None:
        """Work until cancelled."""
        with suppress(OSError, msgspec.DecodeError):  # then only the end of a problem may stay untold
            told = msgspec.json.decode(await self._outside.load(), type=dict[str, list[Problem]])
            self._ledger = Ledger(told, self._now_s())
        self._node.on_info.append(self._describe)
        try:
            while True:
                self._look()
                await asyncio.sleep(_LOOK_S)
        finally:
            self._node.on_info.remove(self._describe)
            for task in self._calls.values():
                task.cancel()

    async def send_test(self) -> bytes:
        """Call each address now, and return the outcome in words. Raise Refused if one fails, or is not in use."""
        node, lines = self._node, []
        if not self._addresses():
            raise Refused("its file has no `webhook` and no `heartbeat` under [alerts]")
        if node.config.alerts.webhook:
            await self._maybe_send(Message("", [Problem(_TEST.format(node.env.node), effect="nothing is wrong")]))
            lines.append("the webhook has accepted a test message")
        lacks_heartbeat = node.config.alerts.heartbeat and not await self._becomes_alive()
        if node.config.alerts.heartbeat and not lacks_heartbeat and not self._is_copy():
            await self._maybe_call("heartbeat", None)
            lines.append("the heartbeat address has answered")
        if failures := list(self._failure_texts()):
            raise Refused("; ".join(failures))
        if self._is_copy():
            raise Refused("; ".join([*lines, "a restored copy tells no problem, and sends no heartbeat"]))
        if lacks_heartbeat:
            raise Refused("; ".join([*lines, "no heartbeat is sent, because the cluster does not commit"]))
        return "; ".join(lines).encode()

    def _now_s(self) -> float:
        return self._node.env.clock.now() / 1e9

    def _addresses(self) -> dict[str, str]:
        return {key: url for key in ("webhook", "heartbeat") if (url := getattr(self._node.config.alerts, key))}

    def _failure_texts(self) -> Iterator[str]:
        return (f"its call to alerts.{key} has failed: {failure.cause}" for key, failure in self._failures.items())

    def _describe(self, info: NodeInfo) -> None:
        info.alert_problems = list(self._failure_texts())

    def _look(self) -> None:
        now_s, addresses = self._now_s(), self._addresses()
        self._failures = {
            key: failure
            for key, failure in self._failures.items()
            if failure.url == addresses.get(key) and now_s - failure.time_s < _FAILED_S
        }
        overview = self._overview()
        info = overview.node
        has_failed = {key: key in self._failures for key in addresses}
        self._own = Notice(overview.problems, _commits(info), has_failed, self._ledger.told, bool(info.restored_copy))
        self._board.post(self._own)
        self._ledger.look(self._board.problems(info, overview.problems), now_s)
        if self._is_copy():
            return
        if "webhook" in addresses:
            messages = list(self._ledger.ends(now_s))
            if self._is_caller("webhook"):
                messages += self._ledger.beginnings(now_s, [one.told for one in self._board.notices().values()])
            if messages:
                self._begin("webhook", lambda: self._tell(messages))
        if "heartbeat" in addresses and now_s >= self._beat_due_s and self._is_caller("heartbeat") and self._is_alive():
            self._begin("heartbeat", self._beat)

    def _is_alive(self) -> bool:
        return any(notice.is_alive for notice in (self._own, *self._board.notices().values()))

    async def _becomes_alive(self) -> bool:
        """The notices may be from before a start or an election."""
        for _ in range(_NEWS_S):
            if self._is_alive():
                break
            await asyncio.sleep(1)
        return self._is_alive()

    def _is_copy(self) -> bool:
        return any(notice.is_of_copy for notice in (self._own, *self._board.notices().values()))

    def _is_caller(self, key: str) -> bool:
        notices = self._board.notices() | {self._node.env.node: self._own}
        ranks = [(notice.has_failed[key], node) for node, notice in notices.items() if key in notice.has_failed]
        return min(ranks)[1] == self._node.env.node

    def _begin(self, key: str, work: Callable[[], Awaitable[None]]) -> None:
        """Each address has a task of its own, so that a slow receiver delays nothing else."""

        async def run() -> None:
            await work()
            if key in self._failures:
                await asyncio.sleep(_RETRY_S)

        if key not in self._calls or self._calls[key].done():
            self._calls[key] = self._node.env.background.spawn(run(), f"call alerts.{key}")

    async def _tell(self, messages: list[Message]) -> None:
        for message in messages:
            if not await self._maybe_send(message):
                return
            self._ledger.note_delivery(message)
            with suppress(OSError):  # a full disk must be told too
                await self._outside.save(msgspec.json.encode(self._ledger.open))

    async def _beat(self) -> None:
        began_s = self._now_s()
        if await self._maybe_call("heartbeat", None):
            self._beat_due_s = began_s + self._node.config.alerts.heartbeat_s - _LOOK_S / 2

    async def _maybe_send(self, message: Message) -> bool:
        config, time_us = self._node.config, self._node.env.clock.wall_ns() // 1_000
        body = body_of(message, cluster=config.cluster, template=config.alerts.body, time_us=time_us)
        return await self._maybe_call("webhook", body)

    async def _maybe_call(self, key: str, body: tuple[str, bytes] | None) -> bool:
        if not (url := self._addresses().get(key)):  # a reload has removed it
            return False
        try:
            await self._outside.call(url, body)
        except OSError as cause:
            if key not in self._failures:
                log.warning("the call to alerts.%s has failed: %s", key, cause)
            self._failures[key] = _Failure(url, str(cause), self._now_s())
            return False
        self._failures.pop(key, None)
        return True


def _commits(info: NodeInfo) -> bool:
    if info.role == "edge" or quorum_problem(info):
        return False
    own = info.postgresql
    return own is None or (own.can_commit and not own.port_refusal and not own.is_read_only)
