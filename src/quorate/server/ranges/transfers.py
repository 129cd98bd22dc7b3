"""Transfers: snapshots of single ranges between nodes, for moves and for replicas that are far behind.

Any replica may send its applied state, because that is committed. So a range can elect a leader even if some of its
voters never applied the split that created it.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import count
from typing import Final

from quorate.kernel import NodeId, marks
from quorate.protocols.ordering import SnapshotSent
from quorate.protocols.transactions import DONE, STATES, Versions, Vote
from quorate.server.ranges.copies import FIRST_INDEX
from quorate.server.ranges.exchange import Piece
from quorate.server.ranges.host import Shared
from quorate.server.ranges.replica import RangeReplica

_PIECE_BYTES: Final = 64 << 10
_SENDING_COUNT_MAX: Final = 4


@dataclass(slots=True)
class _Arrival:
    transfer: bytes
    versions: Versions
    piece_count: int = 0
    deadline: int = 0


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
        if (
            len(self._sending) >= _SENDING_COUNT_MAX
            or self.is_splitting(replica)
            or not self._shared.exchange.is_up(to)
        ):
            replica.host.call(SnapshotSent(to, ok=False))
        else:
            self._sending[replica.id, to] = None
            self._shared.spawn(self._send(replica, to))

    async def _send(self, replica: RangeReplica, to: NodeId) -> None:
        is_sent = replica.host.is_running and await self._stream(replica, to)
        del self._sending[replica.id, to]
        replica.host.call(SnapshotSent(to, is_sent))

    async def _stream(self, replica: RangeReplica, to: NodeId) -> bool:
        context = self._shared.context
        transfer, marker, state = context.env.rng.randbytes(8), replica.copy.applied, STATES.encode(replica.state)
        rows = replica.machine.versions.export(replica.state.start, replica.state.end)
        for ordinal in count():
            taken = take_rows(rows, _PIECE_BYTES)
            piece = Piece(transfer, ordinal, marker, taken, None if taken else state)
            if await self._shared.exchange.ask(to, replica.id, 0, piece, context.config.request_timeout) != DONE:
                return False
            replica.keeps_log_until = self._shared.now() + context.config.request_timeout
            if not taken:
                break
        return True

    def receive(self, range_id: int, piece: Piece) -> Vote | None:
        """Store a piece; return None if it is refused."""
        copies, context = self._shared.copies, self._shared.context
        if piece.marker.index <= copies.reached(range_id)[0] or context.wal.is_full:
            return None
        if piece.ordinal == 0 and range_id not in self._arriving:
            self._arriving[range_id] = _Arrival(piece.transfer, copies.reserve(piece.transfer))
        arrival = self._arriving.get(range_id)
        if arrival is None or (arrival.transfer, arrival.piece_count) != (piece.transfer, piece.ordinal):
            return None
        arrival.piece_count += 1
        arrival.deadline = self._shared.now() + context.config.request_timeout
        arrival.versions.load(piece.rows)
        if piece.state is not None:
            marks.hit("ranges: installed a snapshot")
            del self._arriving[range_id]
            copies.install(STATES.decode(piece.state), piece.marker, arrival.versions)
            self._on_installed(range_id)
        return DONE

    def look(self) -> None:
        """Discard the snapshots whose senders have stopped."""
        for range_id, arrival in list(self._arriving.items()):
            if self._shared.now() > arrival.deadline:
                self._shared.copies.abandon(self._arriving.pop(range_id).versions)
