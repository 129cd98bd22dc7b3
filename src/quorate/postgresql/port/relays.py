"""The relays as their owner sees them: it starts them, chooses one for each client, and replaces those that fail.

The first ones are forked before the owner has threads, which takes milliseconds and shares most of the memory. Later a
fork is not safe, so a replacement is a new program.

A client is given only to a relay that has just answered, so a slow one gets no new clients. Safety never needs the end
of a relay (`shared_gate`). One is killed only for the sake of its own clients, and one that works gets far longer.
"""

import asyncio
import contextlib
import gc
import itertools
import logging
import os
import signal
import socket
import sys
from collections.abc import Callable
from typing import Final, NamedTuple, assert_never

from quorate.base.system.operating_system import processor_s
from quorate.postgresql.channel import KnownHosts, LogLine, RelayLoad, Roll
from quorate.postgresql.port import relay as relay_program
from quorate.postgresql.port.context import Context, now_s
from quorate.postgresql.port.leases import Leases
from quorate.postgresql.port.reads.needs import ReadNeeds
from quorate.postgresql.port.relay_messages import (
    TO_OWNER,
    Answer,
    Cancelled,
    Ended,
    IsShut,
    Need,
    Ping,
    Pong,
    ReadNeed,
    ShareReport,
    Start,
    StreamNeed,
    ToOwner,
    ToRelay,
)
from quorate.postgresql.port.wire import Wire
from quorate.version import __version__

_PING_INTERVAL_S: Final = 0.5
# After this time without an answer, a new client tries another relay.
_LATE_S: Final = 0.05
_RESTART_PAUSE_S: Final = 1.0


class Child(NamedTuple):
    """The process of a relay, and the owner's end of its socket."""

    pid: int
    connection: socket.socket


def fork_relays(count: int) -> list[Child]:
    """Start the first relays. The process must have no threads and no event loop."""
    gc.freeze()  # otherwise the first collection in a child copies every page with an object
    children: list[Child] = []
    for _ in range(count):
        own, other = socket.socketpair()
        if not (pid := os.fork()):
            for connection in (own, *(child.connection for child in children)):
                connection.close()
            relay_program.main(other)
        other.close()
        children.append(Child(pid, own))
    return children


def _spawn_relay() -> Child:
    """Start a replacement, or raise OSError."""
    own, other = socket.socketpair()
    with other, contextlib.ExitStack() as cleanup:
        cleanup.enter_context(own)
        other.set_inheritable(True)
        command = [sys.executable, "-P", "-m", "quorate.postgresql.port", str(other.fileno())]
        pid = os.posix_spawn(sys.executable, command, os.environ)
        cleanup.pop_all()
    return Child(pid, own)


class Relay:
    """One process."""

    def __init__(self, child: Child, context: Context, leases: Leases, read_needs: ReadNeeds) -> None:
        self.pid = child.pid
        # For each of its clients, the function that takes the messages about it.
        self.clients: dict[int, Callable[[Answer | Ended], None]] = {}
        # The latest report about each drain in which it takes part.
        self.shares: dict[int, ShareReport] = {}
        # The clients that wait for its answer, and the number of the last choice that fell on it.
        self.candidate_count = self.choice_number = 0
        self.answer_count = 0
        # As of its last answer.
        self.processor_s = 0.0
        self.has_ended = asyncio.Event()
        # The clients that it had at its end.
        self.lost_count = 0
        self._context, self._leases, self._read_needs = context, leases, read_needs
        # When the unanswered `Ping` was sent.
        self._asked_at: float | None = None
        self._has_answered = asyncio.Event()
        self._wire = Wire(child.connection, TO_OWNER, self._on_message, self._on_end)
        self.send(Start(__version__, context.limits, context.setup))
        self.ping()
        leases.add(self)

    @property
    def is_late(self) -> bool:
        """Whether it has not started yet, or is slow to answer."""
        return not self.answer_count or (self._asked_at is not None and now_s() >= self._asked_at + _LATE_S)

    def send(self, message: ToRelay, passed: socket.socket | None = None) -> None:
        """Send a message. After the end of the process, that does nothing."""
        self._wire.send(message, passed)

    def ping(self) -> None:
        """Ask for a sign of life, unless one is due already."""
        if self._asked_at is None:
            self._asked_at = now_s()
            self._has_answered.clear()
            self.send(Ping())

    async def wait_for_answer(self) -> None:
        """Ask for a sign of life, and return when it has come or is late."""
        self.ping()
        self.candidate_count += 1
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_LATE_S):
                    await self._has_answered.wait()
        finally:
            self.candidate_count -= 1

    async def catch_up(self) -> None:
        """Return when it has handled all earlier messages, or has ended."""
        answer_count = self.answer_count + 2  # the first answer may be to an earlier question
        while self.answer_count < answer_count and not self.has_ended.is_set():
            await self.wait_for_answer()

    def _on_message(self, message: ToOwner) -> None:
        match message:
            case Answer():
                self.clients[message.client](message)
            case Ended():
                self.clients.pop(message.client)(message)
            case Pong():
                self.processor_s, self._asked_at = message.processor_s, None
                self.answer_count += 1
                self._has_answered.set()
            case Need():
                self._leases.on_need(self, message)
            case StreamNeed():
                self._leases.on_stream_need(self, message)
            case ReadNeed():
                self._read_needs.on_need(self, message)
            case IsShut():
                self._leases.on_is_shut(self)
            case Cancelled():
                self._leases.gate.note_failed_statement(message.pid)
            case ShareReport():
                if message.drain in self.shares:
                    self.shares[message.drain] = message
            case LogLine():
                self._context.send(message)
            case _:
                assert_never(message)

    def _on_end(self) -> None:
        self.has_ended.set()
        self._leases.remove(self)
        clients, self.clients = self.clients, {}
        self.lost_count = len(clients)
        for number, tell in clients.items():
            tell(Ended(number))


class Relays:
    """The relays that run. There are always as many as at the start, except while one is replaced."""

    def __init__(self, context: Context, leases: Leases, children: list[Child]) -> None:
        self._context, self._leases = context, leases
        self.read_needs = ReadNeeds()
        self._hosts, self._roll = KnownHosts(), Roll()
        self._relays = [Relay(child, context, leases, self.read_needs) for child in children]
        self._choice_numbers = itertools.count(1)
        for relay in self._relays:
            context.start(self._keep(relay))

    def loads(self) -> tuple[RelayLoad, ...]:
        """Return what the supervisor is told."""
        return tuple(RelayLoad(relay.pid, len(relay.clients), relay.processor_s) for relay in self._relays)

    def broadcast(self, message: ToRelay) -> None:
        """Send a message to each relay."""
        for relay in self._relays:
            relay.send(message)

    def set_hosts(self, hosts: KnownHosts) -> None:
        """Give the addresses of the nodes to the present and the future relays."""
        self._hosts = hosts
        self.broadcast(hosts)

    def set_roll(self, roll: Roll) -> None:
        """Tell the present and the future relays whom they must ask."""
        self._roll = roll
        self.broadcast(roll)

    async def catch_up(self) -> None:
        """Return when each relay has handled all earlier messages, or has ended."""
        await asyncio.gather(*(relay.catch_up() for relay in self._relays))

    async def choose(self) -> Relay:
        """Return the relay with the fewest clients among those that answer. Equal ones take turns."""
        # A late answer counts too. Otherwise no client would be served while all relays are slow.
        asked: dict[Relay, int] = {}
        while True:
            if (relay := min(self._relays, key=_rank, default=None)) is None:
                await asyncio.sleep(_LATE_S)
                continue
            relay.choice_number = next(self._choice_numbers)
            asked.setdefault(relay, relay.answer_count)
            await relay.wait_for_answer()
            for candidate, answer_count in asked.items():
                if candidate.answer_count > answer_count and not candidate.has_ended.is_set():
                    return candidate

    async def _keep(self, relay: Relay) -> None:
        """Replace a relay whenever it ends."""
        while True:
            cause = await self._watch(relay)
            self._relays.remove(relay)
            status = os.waitstatus_to_exitcode((await asyncio.to_thread(os.waitpid, relay.pid, 0))[1])
            event = f"its relay {relay.pid} {cause or f'has ended with status {status}'}"
            self._context.log("relay", f"starts another relay, because {event}")
            if relay.lost_count:
                self._context.report_loss(event)
            if not relay.answer_count:
                if not self._relays:  # the supervisor starts a new port, and reports it if that fails too
                    raise RuntimeError("no relay can be started")
                await asyncio.sleep(_RESTART_PAUSE_S)
            relay = await self._start()

    async def _start(self) -> Relay:
        while True:
            try:
                relay = Relay(_spawn_relay(), self._context, self._leases, self.read_needs)
            except OSError as cause:
                self._context.log("spawn", f"cannot start a relay: {cause}", logging.ERROR)
                await asyncio.sleep(_RESTART_PAUSE_S)
            else:
                relay.send(self._hosts)
                relay.send(self._roll)
                self._relays.append(relay)
                return relay

    async def _watch(self, relay: Relay) -> str:
        """Return when a relay has ended, with the reason if it was killed.

        The times count rounds of this loop, so a pause of the whole machine is not held against a relay.
        """
        limits, cause = self._context.limits, ""
        silent_s = idle_s = used_s = 0.0
        while True:
            answer_count = relay.answer_count
            relay.ping()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_PING_INTERVAL_S):
                    await relay.has_ended.wait()
            if relay.has_ended.is_set():
                return cause
            if relay.answer_count > answer_count:
                silent_s = idle_s = 0.0
                continue
            earlier_s, used_s = used_s, processor_s(relay.pid)
            silent_s += _PING_INTERVAL_S
            idle_s = 0.0 if used_s > earlier_s else idle_s + _PING_INTERVAL_S
            if idle_s >= limits.relay_idle_s or silent_s >= limits.relay_busy_s:
                cause = f"was killed after {silent_s:g} s without an answer"
                os.kill(relay.pid, signal.SIGKILL)


def _rank(relay: Relay) -> tuple[bool, int, int]:
    return relay.is_late, len(relay.clients) + relay.candidate_count, relay.choice_number
