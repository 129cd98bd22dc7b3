"""One client in its relay. It does what the owner orders, one order at a time."""

import asyncio
import contextlib
import logging
import socket
import traceback
from collections.abc import Callable
from typing import NamedTuple, assert_never

from quorate.base.env import Address
from quorate.postgresql.port import messages
from quorate.postgresql.port.approach import greet
from quorate.postgresql.port.barrier_queue import BarrierQueue
from quorate.postgresql.port.called_connection import CalledConnection
from quorate.postgresql.port.clients import Clients
from quorate.postgresql.port.connection import Connection, Delivery, pass_gate
from quorate.postgresql.port.context import Context, expire
from quorate.postgresql.port.dialogue import Dialogue
from quorate.postgresql.port.link import Link
from quorate.postgresql.port.messages import CancelKey, Refusal
from quorate.postgresql.port.opening import open_server, read_request
from quorate.postgresql.port.reads.connection import ReaderConnection, ReadQueues
from quorate.postgresql.port.relay_messages import (
    Abort,
    Adopt,
    Answer,
    Cancelled,
    Close,
    CloseAfterGate,
    Forward,
    Greet,
    Greeted,
    Hold,
    Keyed,
    LoggedIn,
    LogIn,
    Order,
    ReadRequest,
    Refused,
    Requested,
    Result,
    ToOwner,
    Unreachable,
    Work,
)
from quorate.postgresql.port.roll_links import Caller
from quorate.postgresql.port.shared_gate import RelayGate
from quorate.postgresql.port.streams import StreamConnection


class Surroundings(NamedTuple):
    """What the clients of one relay share."""

    context: Context
    watch: Clients
    gate: RelayGate[Delivery]
    caller: Caller
    streams: BarrierQueue
    read_queues: ReadQueues
    # To the owner.
    send: Callable[[ToOwner], None]


class RelayClient:
    """`run` must be running."""

    def __init__(self, surroundings: Surroundings, number: int) -> None:
        self.number = number
        # None for a moment at the beginning.
        self.link: Link | None = None
        self.dialogue = Dialogue(self._note_exposure, self._note_cancelled)
        # Its session with the server of this node.
        self.connection: Connection | None = None
        self.is_key_known = asyncio.Event()
        self._context, self._watch, self._gate, self._caller, self._streams, self._read_queues, self._send = (
            surroundings
        )
        self._next_order: Order | None = None
        self._has_order = asyncio.Event()
        self._order_number = 0
        # It interrupts the order in progress.
        self._interruption: asyncio.Timeout | None = None
        self._is_aborted = False
        self._pid = 0
        # The connection that another port has accepted for it.
        self._remote: Link | None = None

    def obey(self, order: Order) -> None:
        """Replace the order in progress."""
        if self._is_aborted:
            return
        if isinstance(order.work, Abort):
            self._is_aborted = True
            if self.link is not None:
                self.link.abort()  # now, because the next message may release its held replies
        self._next_order = order
        self._has_order.set()
        if self._interruption is not None:
            expire(self._interruption)

    def abort(self) -> None:
        """Close the connection at once, so that the client gets no held reply."""
        self.obey(Order(self.number, self._order_number, Abort()))

    async def run(self, connection: socket.socket, adoption: Adopt) -> None:
        """Serve the client until its end."""
        try:
            link = self.link = await Link.adopt(connection, adoption.unread)
            with (
                contextlib.closing(link),
                self._watch.watching(link) if adoption.is_direct else contextlib.nullcontext(),
            ):
                while not await self._follow_next_order(link):
                    pass
        except OSError:
            pass  # the client has left, or has failed in the handshake of TLS
        except Exception:  # noqa: BLE001 - a bug that one client meets must not end the sessions of all
            self._context.log("bug", f"has failed with a connection: {traceback.format_exc()}", logging.ERROR)
        finally:
            self._drop_remote()
            self.connection = None  # without cycles, the buffers of TLS are freed at once

    async def _follow_next_order(self, link: Link) -> bool:
        """Return whether the client has ended."""
        await self._has_order.wait()
        self._has_order.clear()
        assert self._next_order is not None, "it was set with the event"
        self._order_number, work = self._next_order.number, self._next_order.work
        if not isinstance(work, Forward):
            self._drop_remote()
        interruption = self._interruption = asyncio.timeout(None)
        try:
            async with interruption:
                return await self._do(work, link)
        except Refusal as refusal:
            self._answer(Refused(refusal.state, str(refusal)))
        except TimeoutError:
            if not interruption.expired():
                raise
        finally:
            self._interruption = None
        return False

    async def _do(self, work: Work, link: Link) -> bool:
        match work:
            case ReadRequest():
                self._answer(Requested(messages.packet_of(await read_request(link, self._context.tls))))
                return False
            case Greet():
                self._answer(await self._greet(work, link))
                return False
            case Hold():
                return False
            case LogIn():
                return await self._run_session(work, link)
            case Forward():
                await self._forward(work, link)
            case CloseAfterGate():
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(work.timeout_s):
                        await pass_gate(self._gate, self._hold)
            case Close():
                if work.last_bytes:
                    link.write(work.last_bytes)
            case Abort():
                link.abort()
            case _:
                assert_never(work)
        return True

    def _answer(self, result: Result) -> None:
        self._send(Answer(self.number, self._order_number, result))

    # -- a session with the server of this node --------

    async def _run_session(self, work: LogIn, link: Link) -> bool:
        context = self._context
        try:
            server = await open_server(await context.hosts.connect(context.server_address), context.tls)
        except OSError as cause:
            self._answer(Unreachable(str(cause)))
            return False
        with contextlib.closing(self._connection_for(work, link, server)) as connection:
            self.connection = connection
            if await connection.log_in(work.packet):
                self._answer(LoggedIn())
                await connection.run(work.parameters, self._announce_key)
        return True

    def _connection_for(self, work: LogIn, link: Link, server: Link) -> Connection:
        context, dialogue = self._context, self.dialogue
        if work.is_reader:
            return ReaderConnection(
                link, server, dialogue, queues=self._read_queues, number=self.number, context=context
            )
        if work.is_replication:
            return StreamConnection(
                link,
                server,
                dialogue,
                gate=self._gate,
                hold=self._hold,
                held_bytes_max=context.limits.stream_held_bytes_max,
                queue=self._streams,
                number=self.number,
                lost_slots=lambda: context.setup.lost_slots,
            )
        bytes_max = context.limits.held_bytes_max
        return CalledConnection(
            link, server, dialogue, gate=self._gate, hold=self._hold, held_bytes_max=bytes_max, caller=self._caller
        )

    async def _announce_key(self, key: CancelKey) -> None:
        self._pid = key.pid
        self._answer(Keyed(key.pid, key.secret, self.dialogue.application))
        await self.is_key_known.wait()

    def _note_exposure(self) -> None:
        self._gate.note_exposure()
        self._hold(lambda: None)  # the owner must learn of it also if no client is left to get the reply

    def _note_cancelled(self) -> None:
        self._send(Cancelled(self._pid))

    def _hold(self, delivery: Delivery) -> None:
        if self._gate.hold(delivery, self.number):
            asyncio.get_running_loop().call_soon(lambda: self._send(self._gate.need()))

    # -- a connection to another port --------

    async def _greet(self, work: Greet, link: Link) -> Greeted | Unreachable:
        """The new connection has TLS if that of the client has."""
        context, tls = self._context, self._context.tls
        try:
            async with asyncio.timeout(context.limits.hold_s):
                remote, answer = await greet(context, Address(work.host, work.port), work.greeting)
                self._remote = remote
                if answer == messages.ACCEPTED and link.tls is not None:
                    await open_server(remote, tls)
        except (OSError, UnicodeError) as cause:  # the latter for a malformed name of a host
            return Unreachable(str(cause))
        return Greeted(answer, remote.tls is not None and not (tls and tls.is_certificate_of(remote.tls)))

    async def _forward(self, work: Forward, link: Link) -> None:
        remote = self._remote
        assert remote is not None, "the other port has accepted it"
        if work.packet:
            remote.write(work.packet)
        link.relay_to(remote, remote.write, remote.close)
        await remote.pump(link.write)

    def _drop_remote(self) -> None:
        if self._remote is not None:
            self._remote.abort()
            self._remote = None
