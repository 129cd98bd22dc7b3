"""Transfers: snapshots of single ranges between nodes, for moves and for replicas that are far behind.

Any replica may send its applied state, because that is committed. So a range can elect a leader even if some of its
voters never applied the split that created it.

One piece is in flight at a time. The receiver delays its answer while checkpoints are behind, and answers a repeated
piece again, so a transfer survives a broken link. The sender keeps the log after the snapshot; see `LogHolds`.
"""

import asyncio
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import count
from typing import Final

from quorate.kernel import Instant, NodeId, marks
from quorate.node.replication import PATIENCE, Hold, TransferCounts, TransferProgress
from quorate.node.server.ranges.copies import FIRST_INDEX
from quorate.node.server.ranges.exchange import Piece, Respond
from quorate.node.server.ranges.host import Shared
from quorate.node.server.ranges.replica import RangeReplica
from quorate.protocols.ordering import SnapshotSent
from quorate.protocols.transactions import DONE, STATES, Versions, Vote

_PIECE_BYTES: Final = 64 << 10
SENDING_COUNT_MAX: Final = 4
_RETRY_AFTER_S: Final = 0.2
_REFUSED: Final = Vote("conflict")
_NEEDLESS: Final = Vote("conflict", key=b"")
"""The receiver already has this state, so Raft can continue after it."""


@dataclass(slots=True)
class _Arrival:
    sender: NodeId
    transfer: bytes
    versions: Versions
    progress: TransferProgress
    piece_count: int = 0
    heard_at: int = 0
    # Receives the answer to the last piece when the table has room for the next one.
    waiting: Respond | None = None


def take_rows(rows: Iterator[tuple[bytes, bytes]], size_bytes: int) -> list[tuple[bytes, bytes]]:
    """Return the next rows, until they exceed a size."""
    taken = []
    while size_bytes >= 0 and (row := next(rows, None)):
        taken.append(row)
        size_bytes -= len(row[0]) + len(row[1])
    return taken


class Transfers:
    """Sends and receives snapshots. `on_installed` is called with the id of a new copy, which needs a checkpoint."""

    def __init__(self, shared: Shared, on_installed: Callable[[int], None]) -> None:
        self._shared = shared
        self._on_installed = on_installed
        self._sending: dict[tuple[int, NodeId], None] = {}
        self._arriving: dict[int, _Arrival] = {}
        self._counts = TransferCounts()

    def counters(self) -> dict[str, int]:
        """Return metrics by name."""
        return self._counts.counters(sending_count=len(self._sending), receiving_count=len(self._arriving))

    def is_splitting(self, replica: RangeReplica) -> bool:
        """Return whether the right half of a split may not be on a majority yet.

        Until it is, the copies that have not applied the split hold its data, and must not be replaced or removed.
        """
        right = self._shared.copies.held.get(replica.state.right)
        return right is not None and right.applied.index == FIRST_INDEX < replica.copy.applied.index

    def send(self, replica: RangeReplica, to: NodeId) -> None:
        """Start to send a snapshot, if possible. Raft asks again if the peer still needs one."""
        if (replica.id, to) in self._sending:
            return
        is_up = self._shared.exchange.is_up
        active_count = sum(is_up(peer) for _range_id, peer in self._sending)
        is_too_old = replica.state.admission < self._shared.context.admission_of(to)
        if is_too_old or active_count >= SENDING_COUNT_MAX or self.is_splitting(replica) or not is_up(to):
            replica.host.call(SnapshotSent(to, ok=False))
        else:
            self._sending[replica.id, to] = None
            self._shared.spawn(self._send(replica, to))

    async def _send(self, replica: RangeReplica, to: NodeId) -> None:
        is_sent = replica.host.is_running and await self._stream(replica, to)
        del self._sending[replica.id, to]
        replica.host.call(SnapshotSent(to, is_sent))

    async def _stream(self, replica: RangeReplica, to: NodeId) -> bool:
        env = self._shared.context.env
        transfer, marker, state = env.rng.randbytes(8), replica.copy.applied, STATES.encode(replica.state)
        rows = replica.machine.versions.export(replica.state.start, replica.state.end)
        hold = replica.holds.add(to, marker.index)
        progress = TransferProgress(env.clock, f"{replica.holds.name}: sending a snapshot to node {to}")
        for ordinal in count():
            taken = take_rows(rows, _PIECE_BYTES)
            piece = Piece(transfer, ordinal, marker, taken, None if taken else state)
            answer = await self._deliver(replica, hold, piece)
            if answer == _NEEDLESS:
                return True
            if answer == _REFUSED:
                hold.release()
                return False
            if not taken:
                break
            self._counts.sent_bytes += _bytes_of(taken)
            progress.add(_bytes_of(taken))
        self._counts.sent_count += 1
        return True

    async def _deliver(self, replica: RangeReplica, hold: Hold, piece: Piece) -> Vote:
        """Send a piece, again if it or its answer was lost; return `DONE`, `_NEEDLESS` or `_REFUSED`."""
        shared, is_repeated = self._shared, False
        is_linked = shared.context.links.is_up(hold.peer)
        timeout = shared.context.config.request_timeout * (1 + (_bytes_of(piece.rows) >> 20))
        while shared.now() < hold.until:
            result = await shared.exchange.ask(hold.peer, replica.id, 0, piece, timeout)
            if result == DONE and shared.now() < hold.until:
                hold.until = Instant(shared.now() + PATIENCE)
                if is_repeated:
                    marks.hit("ranges: resumed a snapshot")
                    self._counts.resumed_count += 1
                return DONE
            if result == _NEEDLESS:
                return _NEEDLESS
            if result is not None or not is_linked or not replica.host.is_running:
                break
            is_repeated = True
            await asyncio.sleep(_RETRY_AFTER_S)
        return _REFUSED

    def receive(self, sender: NodeId, range_id: int, piece: Piece, respond: Respond, *, is_installing: bool) -> None:
        """Store a piece, unless it is a repetition. `is_installing`: an earlier snapshot waits for its checkpoint."""
        copies = self._shared.copies
        if piece.marker.index <= copies.reached(range_id)[0]:
            if range_id in copies.held:
                respond(_NEEDLESS if piece.state is None else DONE)
            else:
                respond(_REFUSED)
            return
        arrival = None if is_installing or self._shared.context.wal.is_full else self._arrival(sender, range_id, piece)
        if arrival is None or self._predates_admission(piece):
            respond(_REFUSED)
            return
        arrival.heard_at = self._shared.now()
        if piece.ordinal == arrival.piece_count:
            arrival.piece_count += 1
            arrival.versions.load(piece.rows)
            self._counts.received_bytes += _bytes_of(piece.rows)
            arrival.progress.add(_bytes_of(piece.rows))
        if piece.state is not None:
            marks.hit("ranges: installed a snapshot")
            self._counts.received_count += 1
            del self._arriving[range_id]
            copies.install(STATES.decode(piece.state), piece.marker, arrival.versions)
            self._on_installed(range_id)
        elif self._shared.is_held():
            arrival.waiting = respond
            return
        respond(DONE)

    def _predates_admission(self, piece: Piece) -> bool:
        """Return whether a snapshot may lack entries that this node acknowledged with an earlier directory."""
        context = self._shared.context
        return piece.state is not None and STATES.decode(piece.state).admission < context.admission_of(context.env.node)

    def _arrival(self, sender: NodeId, range_id: int, piece: Piece) -> _Arrival | None:
        """Return the snapshot that a piece continues or begins; None if it does neither."""
        shared, arrival = self._shared, self._arriving.get(range_id)
        if arrival is not None and arrival.transfer == piece.transfer:
            return arrival if piece.ordinal <= arrival.piece_count else None
        if piece.ordinal:
            return None
        if arrival is not None:
            if arrival.sender != sender and shared.now() < arrival.heard_at + shared.context.config.request_timeout:
                return None
            shared.copies.abandon(arrival.versions)
        # Not the name of the transfer: a repeated first piece may find the rows of its first attempt among the garbage.
        versions = shared.copies.reserve(shared.context.env.rng.randbytes(8))
        what = f"range {range_id} of {shared.name}: receiving a snapshot from node {sender}"
        progress = TransferProgress(shared.context.env.clock, what)
        arrival = self._arriving[range_id] = _Arrival(sender, piece.transfer, versions, progress)
        return arrival

    def look(self) -> None:
        """Continue the snapshots that wait for room, and discard those whose senders have stopped."""
        for range_id, arrival in list(self._arriving.items()):
            if arrival.waiting is not None and not self._shared.is_held():
                respond, arrival.waiting, arrival.heard_at = arrival.waiting, None, self._shared.now()
                respond(DONE)
            elif self._shared.now() > arrival.heard_at + PATIENCE:
                self._shared.copies.abandon(self._arriving.pop(range_id).versions)


def _bytes_of(rows: list[tuple[bytes, bytes]]) -> int:
    return sum([len(name) + len(data) for name, data in rows])
