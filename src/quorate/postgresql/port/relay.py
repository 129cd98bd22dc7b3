"""The process of a relay. It does TLS and moves the bytes of the clients that its owner gives it.

It ends with its owner. It also keeps the owner's standard input open, although it never uses it. So the supervisor sees
the end of that socket only when no relay is left that could pass a reply.
"""

import asyncio
import os
import signal
import socket
import time
from typing import NoReturn, assert_never

from quorate.base.system.operating_system import signal_at_parent_death
from quorate.postgresql.channel import KnownHosts, PortSetup, Roll
from quorate.postgresql.port import event_loop
from quorate.postgresql.port.clients import Clients
from quorate.postgresql.port.connection import Delivery
from quorate.postgresql.port.context import Context, now_s
from quorate.postgresql.port.reads.connection import ReadQueues
from quorate.postgresql.port.relay_client import RelayClient, Surroundings
from quorate.postgresql.port.relay_messages import (
    TO_RELAY,
    Adopt,
    BeginShare,
    Ended,
    EndReaders,
    FollowTcp,
    IsShut,
    KeyKnown,
    NewRoute,
    Order,
    Pass,
    Ping,
    Pong,
    ReadPass,
    Shut,
    Start,
    StreamPass,
    TakeStep,
    ToRelay,
)
from quorate.postgresql.port.roll_links import Caller
from quorate.postgresql.port.shared_gate import RelayGate
from quorate.postgresql.port.shares import RunningShare
from quorate.postgresql.port.streams import stream_queue
from quorate.postgresql.port.wire import Wire
from quorate.version import __version__


class _Relay:
    """Obeys the owner."""

    # Set by the first message.
    _context: Context
    _surroundings: Surroundings

    def __init__(self, connection: socket.socket) -> None:
        self._wire = Wire(connection, TO_RELAY, self._on_message, lambda: os._exit(0))
        self._gate: RelayGate[Delivery] = RelayGate()
        self._streams = stream_queue(self._wire.send)
        self._read_queues = ReadQueues(self._wire.send)
        self._clients: dict[int, RelayClient] = {}
        self._shares: dict[int, RunningShare] = {}
        self._has_started = asyncio.Event()

    async def run(self) -> None:
        """Raise the first exception of a background task."""
        await self._has_started.wait()
        await self._context.failure

    def _on_message(self, message: ToRelay) -> None:
        match message:
            case Order() | KeyKnown() | FollowTcp():
                if (client := self._clients.get(message.client)) is not None:
                    _tell(client, message)
            case Adopt():
                self._adopt(message)
            case Ping():
                self._wire.send(Pong(time.process_time()))
            case Pass() | StreamPass() | Shut() | NewRoute() | Roll():
                self._follow_gate(message)
            case ReadPass():
                self._read_queues.on_pass(message)
            case EndReaders():
                self._read_queues.drop_all()
            case BeginShare():
                self._shares[message.drain] = RunningShare(self._context, message, self._clients, self._wire.send)
                self._context.start(self._run_share(message.drain))
            case TakeStep():
                if (share := self._shares.get(message.drain)) is not None:
                    share.take(message)
            case Start():
                self._start(message)
            case PortSetup():
                self._configure(message)
            case KnownHosts():
                self._context.hosts.update(message.addresses)
            case _:
                assert_never(message)

    def _start(self, start: Start) -> None:
        if start.release != __version__:
            event_loop.fail(f"has the release {start.release}, and cannot start a relay of {__version__}")
        try:
            self._context = Context(start.setup, start.limits, self._wire.send)
        except OSError as cause:
            event_loop.fail(f"cannot load the certificate {start.setup.certificate} in a relay: {cause}")
        watch, caller = Clients(self._context), Caller(self._context, self._streams)
        self._surroundings = Surroundings(
            self._context, watch, self._gate, caller, self._streams, self._read_queues, self._wire.send
        )
        self._has_started.set()

    def _configure(self, setup: PortSetup) -> None:
        try:
            self._context.configure(setup)
        except OSError as cause:  # the files have changed since the owner has read them, so another setup follows
            self._context.log("certificate", f"keeps its old certificate in a relay: {cause}")

    def _follow_gate(self, message: Pass | StreamPass | Shut | NewRoute | Roll) -> None:
        if isinstance(message, Pass):
            for delivery in self._gate.on_pass(message, now_s()):
                delivery()
        elif isinstance(message, StreamPass):
            self._streams.release(message.count)
        elif isinstance(message, Shut):
            self._gate.on_shut()
            self._wire.send(IsShut())
        elif isinstance(message, Roll):
            self._surroundings.caller.change_roll(message)
        else:
            self._gate.on_new_route()
            self._surroundings.caller.calls.drop_replies()
            self._streams.gate.on_new_route()
            for client in self._clients.values():
                if client.connection is not None:
                    client.abort()

    def _adopt(self, adoption: Adopt) -> None:
        if (connection := self._wire.take_socket()) is None:
            self._context.log("files", "has lost a connection, because a relay has too many open files")
            self._wire.send(Ended(adoption.client))
            return
        client = self._clients[adoption.client] = RelayClient(self._surroundings, adoption.client)
        self._context.start(self._serve(client, connection, adoption))

    async def _serve(self, client: RelayClient, connection: socket.socket, adoption: Adopt) -> None:
        await client.run(connection, adoption)
        del self._clients[client.number]
        self._wire.send(Ended(client.number))

    async def _run_share(self, drain: int) -> None:
        await self._shares[drain].run()
        del self._shares[drain]


def _tell(client: RelayClient, message: Order | KeyKnown | FollowTcp) -> None:
    if isinstance(message, Order):
        client.obey(message)
    elif isinstance(message, KeyKnown):
        client.is_key_known.set()
    elif client.link is not None:
        client.link.session_tcp = message.settings


async def _run(connection: socket.socket) -> None:
    await _Relay(connection).run()


def main(connection: socket.socket) -> NoReturn:
    """Run a relay until its owner ends, given the socket to that owner."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal_at_parent_death()  # a relay that is stopped would not see the end of its socket
    event_loop.run(_run(connection))
