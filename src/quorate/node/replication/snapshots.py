"""Snapshot transfer between nodes: streams the last checkpoint in chunks, without blocking writes.

The Raft machine decides when a peer needs a snapshot and whether to use a received one; this module only transfers it.
The receiver keeps its old state until the last chunk is verified, and then replaces it in one atomic step, so a crash
during the transfer leaves the old state. The state is replaced before the marker is written. A node that crashes
between the two finds a checkpoint ahead of its log, and reports it to its machine when it starts.

The receiver answers chunks with receipts, and the sender is at most `_WINDOW_COUNT` chunks ahead of them. This bounds
the memory of both nodes, and the time that other messages wait on the link. A sender without receipts asks for one, and
repeats the chunks that were lost, so a transfer survives a broken link. It does not survive a restart of either node.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Final, Literal, Protocol, TypeAlias

import msgspec

from quorate.base.env import Env
from quorate.kernel import Codec, GroupId, Instant, LogIndex, NodeId, marks
from quorate.kernel.errors import QuorateError
from quorate.node.replication.frames import Kind
from quorate.node.replication.host import Host
from quorate.node.replication.links import Links
from quorate.node.replication.log_holds import PATIENCE, Hold, LogHolds
from quorate.node.replication.transfer_progress import TransferCounts, TransferProgress
from quorate.protocols.ordering import SnapshotMarker, SnapshotReceived, SnapshotSent

log = logging.getLogger("quorate.snapshots")

CHUNK_BYTES = 256 << 10
_WINDOW_COUNT: Final = 8
_ASK_AFTER_S: Final = 0.5

_Status: TypeAlias = Literal["stored", "missing", "installed", "refused"]


class Begin(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """Starts a transfer; the receiver aborts an unfinished one of the same group."""

    group: GroupId
    transfer: int
    marker: SnapshotMarker
    epoch: int


class Chunk(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """The next part of the snapshot."""

    group: GroupId
    transfer: int
    ordinal: int
    data: bytes


class End(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """Ends a transfer. It may be repeated, and is answered like `Inquiry`."""

    group: GroupId
    transfer: int
    chunk_count: int


class Inquiry(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """Asks for a receipt for the chunks that were sent so far."""

    group: GroupId
    transfer: int
    chunk_count: int


class Receipt(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """The receiver has this many chunks. With "missing", the later ones were lost."""

    group: GroupId
    transfer: int
    chunk_count: int
    status: _Status


Piece = Begin | Chunk | End | Inquiry | Receipt
PIECES: Codec[Piece] = Codec(Piece)


class Source(Protocol):
    """A consistent view of a checkpoint."""

    def chunks(self, chunk_bytes: int) -> Iterator[bytes]:
        """Return self-checking chunks."""

    def close(self) -> None:
        """Release the view."""


class Sink(Protocol):
    """Receives a snapshot while the old state stays in use."""

    def write(self, chunk: bytes) -> None:
        """Add the next chunk; raise Corrupt if it is damaged."""

    async def drain(self) -> None:
        """Wait until only a bounded amount of the chunks is in memory."""

    async def finish(self) -> None:
        """Replace the old state atomically and durably."""

    def abort(self) -> None:
        """Discard the chunks received so far."""


@dataclass(slots=True)
class _Departure:
    """A snapshot that is being sent."""

    begin: Begin
    hold: Hold
    progress: TransferProgress
    # The chunks without a receipt, and the number of all chunks that were sent.
    window: deque[Chunk] = field(default_factory=deque)
    chunk_count: int = 0
    status: _Status = "stored"
    answered: asyncio.Event = field(default_factory=asyncio.Event)


@dataclass(slots=True)
class _Arrival:
    """A snapshot that is being received."""

    sender: NodeId
    begin: Begin
    sink: Sink
    progress: TransferProgress
    heard_at: Instant
    # The chunks that were passed to the sink, and those of them that have a receipt.
    chunk_count: int = 0
    stored_count: int = 0
    draining: asyncio.Task[None] | None = None


class Snapshots:
    """Sends and receives the snapshots of one group."""

    def __init__(
        self,
        env: Env,
        links: Links,
        host: Host,
        holds: LogHolds,
        *,
        open_source: Callable[[], Awaitable[tuple[SnapshotMarker, Source]]],
        open_sink: Callable[[], Sink],
        replaced: Callable[[Sink, SnapshotMarker], Awaitable[None]],
        applied_index: Callable[[], LogIndex],
        epoch: Callable[[], int],
    ) -> None:
        self.env = env
        self._counts = TransferCounts()
        self._holds = holds
        self._links = links
        self._host = host
        self._open_source = open_source
        self._open_sink = open_sink
        self._replaced = replaced
        self._applied_index = applied_index
        self._epoch = epoch
        self._sending: dict[NodeId, asyncio.Task[None]] = {}
        self._finishing: asyncio.Task[None] | None = None
        self._is_stopped = False
        self._departures: dict[NodeId, _Departure] = {}
        self._arrival: _Arrival | None = None
        # The last transfer that was installed, in case its receipt is lost.
        self._installed: int | None = None

    @property
    def sent_count(self) -> int:
        """The number of snapshots that were sent completely."""
        return self._counts.sent_count

    @property
    def received_count(self) -> int:
        """The number of snapshots that were installed."""
        return self._counts.received_count

    @property
    def is_receiving(self) -> bool:
        """Whether a snapshot is arriving or being installed."""
        return self._arrival is not None or self._finishing is not None

    def counters(self) -> dict[str, int]:
        """Return metrics by name."""
        return self._counts.counters(sending_count=len(self._departures), receiving_count=int(self.is_receiving))

    def look(self) -> None:
        """Discard a snapshot whose sender has stopped. Call it regularly."""
        arrival = self._arrival
        if arrival and self._finishing is None and self.env.clock.now() > arrival.heard_at + PATIENCE:
            log.warning("%s: discarded the incomplete snapshot from node %d", self._holds.name, arrival.sender)
            self._abandon()

    def stop(self) -> None:
        """Abort all transfers; `close` waits for a snapshot that is being installed."""
        self._is_stopped = True
        for task in self._sending.values():
            task.cancel()
        if self._finishing is None:
            self._abandon()

    async def close(self) -> None:
        """Wait until all transfers have ended."""
        finishing = [] if self._finishing is None else [self._finishing]
        await asyncio.gather(*self._sending.values(), *finishing, return_exceptions=True)

    # -- sending --------

    def is_sending(self, to: NodeId) -> bool:
        """Return whether a transfer to a peer is in progress."""
        return to in self._sending

    def send(self, to: NodeId) -> None:
        """Stream the last checkpoint to a peer; at most one transfer per peer at a time."""
        if to not in self._sending and not self._is_stopped:
            # The epoch of the request, because this node may no longer be leader when the stream begins.
            task = self.env.background.spawn(self._send(to, self._epoch()), name=f"snapshot to {to}")
            self._sending[to] = task

    async def _send(self, to: NodeId, epoch: int) -> None:
        is_sent = False
        try:
            is_sent = self._links.is_up(to) and await self._transfer(to, epoch)
        except (QuorateError, OSError) as cause:
            log.warning("node %d cannot send a snapshot to node %d: %s", self.env.node, to, cause)
        finally:  # the machine waits for this call, even after an error
            self._sending.pop(to, None)
            if (departure := self._departures.pop(to, None)) and not is_sent:
                departure.hold.release()
            self._counts.sent_count += is_sent
            self._host.call(SnapshotSent(to, is_sent))

    async def _transfer(self, to: NodeId, epoch: int) -> bool:
        marker, source = await self._open_source()
        with closing(source):
            begin = Begin(self._host.group, self.env.rng.getrandbits(63), marker, epoch)
            progress = TransferProgress(self.env.clock, f"{self._holds.name}: sending a snapshot to node {to}")
            departure = self._departures[to] = _Departure(begin, self._holds.add(to, marker.index), progress)
            return self._send_piece(to, begin) and await self._stream(to, departure, source.chunks(CHUNK_BYTES))

    async def _stream(self, to: NodeId, departure: _Departure, chunks: Iterator[bytes]) -> bool:
        """Send the chunks, and wait until the peer has installed them."""
        begin, is_complete, is_silent = departure.begin, False, False
        while departure.status in ("stored", "missing") and self.env.clock.now() < departure.hold.until:
            if is_complete or len(departure.window) == _WINDOW_COUNT:
                if is_silent and self._links.is_up(to):
                    question = End if is_complete else Inquiry
                    self._send_piece(to, question(begin.group, begin.transfer, departure.chunk_count))
                departure.answered.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout(_ASK_AFTER_S):
                        await departure.answered.wait()
                is_silent = not departure.answered.is_set()
            elif self.env.buggify("snapshot: breaks off"):
                return False
            elif (data := next(chunks, None)) is None:
                is_complete = True
                self._send_piece(to, End(begin.group, begin.transfer, departure.chunk_count))
            else:
                departure.window.append(self._next_chunk(departure, data))
                self._send_piece(to, departure.window[-1])
                await asyncio.sleep(0)  # the chunk is sent at the end of the turn
        if departure.status == "refused":  # Raft would ask again at once, and send no heartbeats in between
            await asyncio.sleep(_ASK_AFTER_S)
        return departure.status == "installed"

    def _next_chunk(self, departure: _Departure, data: bytes) -> Chunk:
        self._counts.sent_bytes += len(data)
        departure.progress.add(len(data))
        departure.chunk_count += 1
        return Chunk(departure.begin.group, departure.begin.transfer, departure.chunk_count - 1, data)

    def _on_receipt(self, sender: NodeId, receipt: Receipt) -> None:
        departure, now = self._departures.get(sender), self.env.clock.now()
        if departure is None or departure.begin.transfer != receipt.transfer or now >= departure.hold.until:
            return
        if departure.status in ("stored", "missing"):
            departure.status = receipt.status
        departure.hold.until = Instant(now + PATIENCE)
        departure.hold.is_reached = departure.hold.is_reached or receipt.status == "installed"
        departure.answered.set()
        if receipt.status == "missing":
            marks.hit("snapshots: resumed")
            self._counts.resumed_count += 1
            log.info("%s: resuming the snapshot for node %d at chunk %d", self._holds.name, sender, receipt.chunk_count)
            for chunk in departure.window:
                if chunk.ordinal >= receipt.chunk_count:
                    self._send_piece(sender, chunk)
        else:
            while departure.window and departure.window[0].ordinal < receipt.chunk_count:
                departure.window.popleft()

    def _send_piece(self, to: NodeId, piece: Piece) -> bool:
        return self._links.send(to, Kind.SNAPSHOT, PIECES.encode(piece))

    # -- receiving --------

    def receive(self, sender: NodeId, piece: Piece) -> None:
        """Handle a message of a transfer; refuse it if it does not belong to the current one."""
        arrival = self._arrival
        if self._is_stopped:
            return
        try:
            if isinstance(piece, Receipt):
                self._on_receipt(sender, piece)
            elif isinstance(piece, Begin):
                self._on_begin(sender, piece)
            elif arrival is None or (arrival.sender, arrival.begin.transfer) != (sender, piece.transfer):
                self._answer(sender, piece, "installed" if piece.transfer == self._installed else "refused")
            else:
                arrival.heard_at = self.env.clock.now()
                if isinstance(piece, Chunk):
                    self._on_chunk(arrival, piece)
                else:
                    self._on_question(arrival, piece)
        except (QuorateError, OSError) as cause:
            self._give_up(sender, cause)

    def _answer(self, to: NodeId, piece: Piece, status: _Status, chunk_count: int = 0) -> None:
        self._send_piece(to, Receipt(piece.group, piece.transfer, chunk_count, status))

    def _on_begin(self, sender: NodeId, piece: Begin) -> None:
        if self._finishing is not None:
            self._answer(sender, piece, "refused")
            return
        self._abandon()
        if piece.marker.index > self._applied_index():
            progress = TransferProgress(self.env.clock, f"{self._holds.name}: receiving a snapshot from node {sender}")
            self._arrival = _Arrival(sender, piece, self._open_sink(), progress, self.env.clock.now())
        else:
            self._installed = piece.transfer
            self._answer(sender, piece, "installed")

    def _on_chunk(self, arrival: _Arrival, piece: Chunk) -> None:
        if piece.ordinal > arrival.chunk_count:  # the sender will ask, and repeat it
            marks.hit("snapshots: a piece is missing")
        if piece.ordinal != arrival.chunk_count or self._finishing is not None:
            return
        arrival.sink.write(piece.data)
        arrival.chunk_count += 1
        arrival.progress.add(len(piece.data))
        self._counts.received_bytes += len(piece.data)
        if arrival.draining is None:
            arrival.draining = self.env.background.spawn(self._drain(arrival), name="snapshot receipts")

    async def _drain(self, arrival: _Arrival) -> None:
        """Send receipts for the chunks when the sink has room for more."""
        try:
            while arrival.stored_count < arrival.chunk_count:
                chunk_count = arrival.chunk_count
                await arrival.sink.drain()
                arrival.stored_count = chunk_count
                self._answer(arrival.sender, arrival.begin, "stored", chunk_count)
        except (QuorateError, OSError) as cause:
            self._give_up(arrival.sender, cause)
        finally:
            arrival.draining = None

    def _on_question(self, arrival: _Arrival, piece: End | Inquiry) -> None:
        if piece.chunk_count > arrival.chunk_count:
            self._answer(arrival.sender, piece, "missing", arrival.chunk_count)
        elif isinstance(piece, End) and self._finishing is None:
            self._finishing = self.env.background.spawn(self._finish(arrival), name="snapshot install")
        else:
            self._answer(arrival.sender, piece, "stored", arrival.stored_count)

    async def _finish(self, arrival: _Arrival) -> None:
        begin, sender = arrival.begin, arrival.sender
        try:
            if arrival.draining is not None:
                await asyncio.wait([arrival.draining])
            if self._arrival is arrival and begin.marker.index > self._applied_index():
                await self._replaced(arrival.sink, begin.marker)
                self._counts.received_count += 1
                marks.hit("snapshots: installed")
                self._host.call(SnapshotReceived(sender, begin.marker, begin.epoch))
        except (QuorateError, OSError) as cause:
            log.warning("node %d cannot install a snapshot: %s", self.env.node, cause)
        finally:
            self._finishing = None
            self._abandon()
        if begin.marker.index <= self._applied_index():
            self._installed = begin.transfer
        self._answer(sender, begin, "installed" if self._installed == begin.transfer else "refused")

    def _give_up(self, sender: NodeId, cause: Exception) -> None:
        log.warning("node %d: cannot use the snapshot from node %d: %s", self.env.node, sender, cause)
        self._abandon()

    def _abandon(self) -> None:
        arrival, self._arrival = self._arrival, None
        if arrival is not None:
            if arrival.draining is not None:
                arrival.draining.cancel()
            arrival.sink.abort()
