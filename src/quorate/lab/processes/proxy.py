"""Network faults between nodes: every connection between two nodes passes through a user-space TCP proxy.

It needs no root privileges and affects only traffic between nodes. Clients can reach every node at all times.

A *direction* is an ordered pair of nodes. Its conditions apply to all bytes from the first to the second, regardless of
which node opened the connection. TCP never loses or reorders bytes, so faults appear as they do to an application:

    cut        no data passes. Bytes wait, as in a kernel that retransmits, and arrive after `heal`. A connection opened
               during a cut is accepted (by the kernel) but receives no data.
    delay      every chunk is delayed, with jitter, in order.
    loss       a "lost" chunk waits for a retransmission (200 ms, doubled each time), and so do the chunks behind it.
    bandwidth  chunks are sent one after the other at a limited rate.
    reset      both ends receive a RST.

Limits: a chunk is the result of one read (up to 256 KiB). At most 256 KiB wait per connection and direction; then the
proxy stops reading, which causes back-pressure. If the target is down, a new connection is accepted and closed at once.
"""

import asyncio
import contextlib
import random
import socket
import struct
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import cast

from quorate.base.env import Address
from quorate.kernel import NodeId

WAITING_BYTES_MAX = 256 * 1024
RETRANSMIT_S = 0.2
RETRANSMIT_COUNT_MAX = 5
DIAL_TIMEOUT_S = 2.0


@dataclass(frozen=True, kw_only=True)
class Conditions:
    """Conditions for one direction between two nodes. By default there is no fault."""

    # No data passes until the conditions change.
    cut: bool = False
    # Minimum delay of each chunk, seconds.
    delay_s: float = 0.0
    # Maximum additional delay, uniformly distributed, seconds.
    jitter_s: float = 0.0
    # Share of chunks that must be retransmitted, from 0 to below 1.
    loss: float = 0.0
    # Bytes per second; 0 for no limit.
    bandwidth_bytes: int = 0
    # What one connection may have on its way. With the delay, this limits its rate, as the window of TCP does.
    window_bytes: int = WAITING_BYTES_MAX


CLEAR = Conditions()
CUT = Conditions(cut=True)

_END = b""  # marks the end of the stream in a queue of chunks


class Direction:
    """All bytes that flow from one node to another."""

    def __init__(self, rng: random.Random) -> None:
        self.conditions = CLEAR
        # Bytes delivered since the start.
        self.passed_bytes = 0
        self._rng = rng
        # Pipes that must be told of changed conditions.
        self.pipes: dict[Pipe, None] = {}
        self._waiters: list[asyncio.Future[None]] = []

    def change(self, conditions: Conditions) -> None:
        """Change the conditions, also for waiting bytes."""
        self.conditions = conditions
        for pipe in list(self.pipes):
            pipe.refresh()
        if not conditions.cut:
            for waiter in self._waiters:
                if not waiter.done():
                    waiter.set_result(None)
            self._waiters.clear()

    async def passable(self) -> None:
        """Wait until the direction is not cut."""
        while self.conditions.cut:
            waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._waiters.append(waiter)
            await waiter

    def wait_s(self) -> float:
        """Return a random delay for the next chunk, without the effect of bandwidth, seconds."""
        conditions = self.conditions
        wait = conditions.delay_s + conditions.jitter_s * self._rng.random()
        again = RETRANSMIT_S
        for _ in range(RETRANSMIT_COUNT_MAX):
            if self._rng.random() >= conditions.loss:
                break
            wait += again
            again *= 2
        return wait


class Pipe:
    """One direction of one connection: passes bytes in order from a source to a sink, subject to the conditions."""

    def __init__(self, direction: Direction) -> None:
        self._direction = direction
        self._loop = asyncio.get_running_loop()
        self._source: asyncio.Transport | None = None
        self._sink: asyncio.Transport | None = None
        self._chunks: deque[tuple[float, bytes]] = deque()
        self._waiting_bytes = 0
        self._busy_until = 0.0
        self._last_release = 0.0
        self._timer: asyncio.TimerHandle | None = None
        self._sink_is_full = False
        self._is_reading = True
        self._source_broke = False
        self._has_ended = False
        # The other direction of the connection.
        self.opposite: Pipe | None = None
        direction.pipes[self] = None

    def attach(self, *, source: asyncio.Transport | None = None, sink: asyncio.Transport | None = None) -> None:
        """Set one end or both. Bytes that waited for the sink are sent."""
        self._source = source or self._source
        self._sink = sink or self._sink
        self.refresh()

    def feed(self, data: bytes) -> None:
        """Accept data from the source. Empty data is the end of the stream."""
        sink = self._sink
        if sink is not None and data and not self._chunks and self._direction.conditions == CLEAR:
            self._direction.passed_bytes += len(data)
            sink.write(data)
            return
        self._chunks.append((self._release_time(len(data)), data))
        self._waiting_bytes += len(data)
        self.refresh()

    def break_off(self, *, broke: bool) -> None:
        """Handle the loss of the source: close the sink after the waiting bytes, with a reset if `broke`."""
        self._source = None
        self._source_broke = broke
        self.feed(_END)

    def sink_is_gone(self) -> None:
        """Handle the loss of the sink: discard the waiting bytes."""
        self._sink = None
        self._chunks.clear()
        self._stop()

    def pause(self, *, sink_is_full: bool) -> None:
        """Apply the sink's flow control to the source."""
        self._sink_is_full = sink_is_full
        self._read_or_not()

    def refresh(self) -> None:
        """Apply the current conditions."""
        self._pump()
        self._read_or_not()

    def _release_time(self, byte_count: int) -> float:
        now = self._loop.time()
        conditions = self._direction.conditions
        if conditions.bandwidth_bytes:
            self._busy_until = max(now, self._busy_until) + byte_count / conditions.bandwidth_bytes
        release = max(now, self._busy_until) + self._direction.wait_s()
        self._last_release = max(self._last_release, release)  # TCP preserves the order
        return self._last_release

    def _pump(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._sink is None or self._direction.conditions.cut:
            return
        now = self._loop.time()
        while self._chunks and self._chunks[0][0] <= now:
            data = self._chunks.popleft()[1]
            self._waiting_bytes -= len(data)
            self._pass_on(self._sink, data)
        if self._chunks:
            self._timer = self._loop.call_at(self._chunks[0][0], self.refresh)

    def _pass_on(self, sink: asyncio.Transport, data: bytes) -> None:
        if data:
            self._direction.passed_bytes += len(data)
            sink.write(data)
        elif self._source is None:
            _close(sink, reset=self._source_broke)
            self._stop()
        else:
            with contextlib.suppress(OSError, RuntimeError):  # the sink may already be closing
                sink.write_eof()
            self._has_ended = True
            # asyncio keeps a socket open after the ends of both its streams.
            if self.opposite is not None and self.opposite._has_ended:
                self._source.close()
                sink.close()

    def _read_or_not(self) -> None:
        # Read even before the sink exists, to detect clients that disconnect before the target is connected.
        is_cut = self._sink is not None and self._direction.conditions.cut
        wanted = not is_cut and not self._sink_is_full and self._waiting_bytes < self._direction.conditions.window_bytes
        if self._source is None or wanted == self._is_reading or self._source.is_closing():
            return
        self._is_reading = wanted
        if wanted:
            self._source.resume_reading()
        else:
            self._source.pause_reading()

    def _stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._direction.pipes.pop(self, None)


class _End(asyncio.Protocol):
    """One end of a proxied connection: the source of one pipe and the sink of the other."""

    def __init__(self, *, outgoing: Pipe, incoming: Pipe, on_made: "Callable[[_End], None] | None" = None) -> None:
        self._outgoing = outgoing
        self._incoming = incoming
        self._on_made = on_made
        self.transport: asyncio.Transport | None = None
        self.is_lost = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports are not subclasses of asyncio's, so isinstance does not work here.
        self.transport = cast("asyncio.Transport", transport)
        self._outgoing.attach(source=self.transport)
        if self._on_made is not None:
            self._on_made(self)

    def data_received(self, data: bytes) -> None:
        self._outgoing.feed(data)

    def eof_received(self) -> bool:
        self._outgoing.feed(_END)
        return True  # the other direction may still carry data

    def pause_writing(self) -> None:
        self._incoming.pause(sink_is_full=True)

    def resume_writing(self) -> None:
        self._incoming.pause(sink_is_full=False)

    def abandon(self) -> None:
        """Handle a failed connection attempt: discard the bytes for this end."""
        self.is_lost = True
        self._incoming.sink_is_gone()

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_lost = True
        self._incoming.sink_is_gone()
        self._outgoing.break_off(broke=exc is not None)


class Links:
    """All links of a cluster: a proxy for each ordered pair of nodes, and the conditions of each direction.

    Complexity: `cut`, `heal` and `reset` touch every pair, O(nodes² + connections).
    """

    def __init__(self, nodes: Sequence[NodeId], *, rng: random.Random) -> None:
        self.nodes = tuple(sorted(nodes))
        self._directions = {(a, b): Direction(rng) for a in self.nodes for b in self.nodes if a != b}
        self._servers: list[asyncio.Server] = []
        self._ends: dict[_End, None] = {}
        self._tasks: dict[asyncio.Task[None], None] = {}
        self.dial_failure_count = 0

    def direction(self, source: NodeId, target: NodeId) -> Direction:
        """Return the direction from one node to another."""
        return self._directions[source, target]

    async def route(
        self, source: NodeId, target: NodeId, address: Address, *, listen: Address | None = None
    ) -> Address:
        """Open a proxy from `source` to `target`, which listens on `address`; return the proxy's address.

        `listen` sets the proxy's address, for systems that need the same port on several hosts.
        """
        return await self.route_shared(target, address, source_of=lambda _: source, listen=listen)

    async def route_shared(
        self,
        target: NodeId,
        address: Address,
        *,
        source_of: Callable[[Address], NodeId | None],
        listen: Address | None = None,
    ) -> Address:
        """Open one proxy for all connections to `target`, for systems with a single address per node.

        Args:
            target: the node behind the proxy.
            address: the node's listening address.
            source_of: returns the node that owns a connecting socket. None: the connection has no faults.
            listen: the proxy's address; None: a free one.
        """

        def accept() -> asyncio.Protocol:
            # The source node is known only after the connection is made, so the pipes are created then.
            return _Accepting(lambda transport: self._accepted(transport, address, source_of, target))

        server = await asyncio.get_running_loop().create_server(
            accept, listen.host if listen else "127.0.0.1", listen.port if listen else 0, backlog=256
        )
        self._servers.append(server)
        host, port = server.sockets[0].getsockname()[:2]
        return Address(host, port)

    def _accepted(
        self,
        transport: asyncio.Transport,
        address: Address,
        source_of: Callable[[Address], NodeId | None],
        target: NodeId,
    ) -> asyncio.Protocol:
        source = source_of(Address(*transport.get_extra_info("peername")[:2]))
        free = Direction(random.Random(0))
        forward = self._directions.get((source, target), free) if source is not None else free
        backward = self._directions.get((target, source), free) if source is not None else free
        there, back = Pipe(forward), Pipe(backward)
        there.opposite, back.opposite = back, there
        near = _End(outgoing=there, incoming=back)
        near.connection_made(transport)
        back.attach(sink=transport)
        far = _End(outgoing=back, incoming=there, on_made=lambda end: there.attach(sink=end.transport))
        task = asyncio.get_running_loop().create_task(self._dial(address, (forward, backward), near, far))
        self._tasks[task] = None
        task.add_done_callback(lambda done: self._tasks.pop(done, None))
        self._ends = {end: None for end in self._ends if not end.is_lost}
        self._ends[near] = self._ends[far] = None
        return near

    async def _dial(self, address: Address, directions: tuple[Direction, Direction], near: _End, far: _End) -> None:
        for direction in directions:  # a handshake needs both directions
            await direction.passable()
        delay_s = sum(direction.wait_s() for direction in directions)
        if delay_s:
            await asyncio.sleep(delay_s)
        if near.is_lost:
            far.abandon()
            return
        try:
            async with asyncio.timeout(DIAL_TIMEOUT_S):
                await asyncio.get_running_loop().create_connection(lambda: far, address.host, address.port)
        except OSError:  # includes TimeoutError
            self.dial_failure_count += 1
            far.abandon()
            if near.transport is not None:
                _close(near.transport, reset=True)

    def change(self, conditions: Conditions, *, source: NodeId, target: NodeId) -> None:
        """Set the conditions of one direction between two nodes."""
        self._directions[source, target].change(conditions)

    def change_all(self, conditions: Conditions) -> None:
        """Set the conditions of all links, in both directions."""
        for direction in self._directions.values():
            direction.change(conditions)

    def partition(self, side: Sequence[NodeId], other: Sequence[NodeId], *, is_one_way: bool = False) -> None:
        """Cut all links from one side to the other, and back unless `is_one_way`."""
        for a in side:
            for b in other:
                self._directions[a, b].change(CUT)
                if not is_one_way:
                    self._directions[b, a].change(CUT)

    def heal(self) -> None:
        """Remove all faults. Waiting bytes are delivered first."""
        self.change_all(CLEAR)

    def reset(self) -> None:
        """Reset all connections at both ends."""
        for end in list(self._ends):
            if end.transport is not None and not end.is_lost:
                _close(end.transport, reset=True)

    async def close(self) -> None:
        """Close every proxy and connection."""
        await self._stop_accepting()
        for server in self._servers:
            server.close()
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for end in list(self._ends):
            if end.transport is not None:
                end.transport.abort()
        await asyncio.sleep(0)
        for server in self._servers:
            await server.wait_closed()

    async def _stop_accepting(self) -> None:
        """Accept no further connection, and let those that asyncio has just accepted reach `_accepted`."""
        for server in self._servers:
            for listening in server.sockets:
                asyncio.get_running_loop().remove_reader(listening.fileno())
        await asyncio.sleep(0)  # asyncio creates their transports, which fails once the server is closed
        await asyncio.sleep(0)  # and calls `connection_made`


class _Accepting(asyncio.Protocol):
    """Accepts a connection and passes all further callbacks to the protocol created for it."""

    def __init__(self, accepted: Callable[[asyncio.Transport], asyncio.Protocol]) -> None:
        self._accepted = accepted

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        stream = cast("asyncio.Transport", transport)
        stream.set_protocol(self._accepted(stream))


def _close(transport: asyncio.Transport, *, reset: bool) -> None:
    if not reset:
        transport.close()
        return
    opened = transport.get_extra_info("socket")
    if opened is not None:
        with contextlib.suppress(OSError):
            opened.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    transport.abort()
