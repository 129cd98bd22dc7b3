"""Manual repair: compare all data of a keyspace on this node with all replicas now, and wait for the result.

Anti-entropy repairs replicas in the background. A manual repair confirms that they agree: after a disk was lost, before
a node is removed, or before the grace period of tombstones ends. It is done when, for every piece of every range, each
peer has held the same data as this node at some moment since the repair began. Concurrent writes make a piece differ
briefly; it is then compared again.

Source: Cassandra's `nodetool repair`, without building Merkle trees on demand.
"""

import asyncio
from bisect import bisect_right
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from quorate.kernel import Duration, NodeId, hash_key
from quorate.kernel.errors import Refused
from quorate.node.replication import Host
from quorate.node.server.part import PartContext
from quorate.node.store import Reply
from quorate.protocols.anti_entropy import AntiEntropy, CompareAll, Interval, SharedRange, pieces

TIMEOUT_MS: Final = 300_000
TIMEOUT_MS_MAX: Final = 24 * 3_600_000

_LOOK_S: Final = 0.1
"""Interval between comparisons of pieces that differed; their cells are in flight."""


class _Unit(msgspec.Struct):
    """A piece of a range, and the peers whose data has not matched yet."""

    start: int
    end: int
    left: dict[NodeId, None]


class Repair:
    """Progress of a repair.

    Memory: O(pieces of the ranges + keys that differed).
    """

    def __init__(self, ranges: Sequence[SharedRange]) -> None:
        """Begin with all pieces open."""
        self.peers = tuple(sorted({peer for shared in ranges for peer in shared.peers}))
        self._ranges: list[list[_Unit]] = []
        for shared in ranges:
            whole = Interval(shared.start, shared.end)
            runs = [whole] if whole.is_single else pieces(whole)
            self._ranges.append([_Unit(start, end, dict.fromkeys(shared.peers)) for start, end in runs])
        self._units = [unit for units in self._ranges for unit in units]
        self._starts = [unit.start for unit in self._units]
        self._heard: dict[NodeId, None] = {}
        self._differed: dict[bytes, None] = {}

    def agree(self, peer: NodeId, start: int, end: int) -> None:
        """Record that a peer held the same data in a run of hashes. Complexity: O(pieces of the run)."""
        self._heard[peer] = None
        place = max(0, bisect_right(self._starts, start) - 1)
        while place < len(self._units) and self._units[place].start < end:
            unit = self._units[place]
            place += 1
            if start <= unit.start and unit.end <= end:
                unit.left.pop(peer, None)

    def differ(self, peer: NodeId, keys: Iterable[bytes]) -> None:
        """Record that a peer held different data for these keys."""
        self._heard[peer] = None
        self._differed.update(dict.fromkeys(keys))

    def open_peers(self) -> dict[NodeId, None]:
        """Return the peers that still have an open piece."""
        return {peer: None for peer in self.peers if any(peer in unit.left for unit in self._units)}

    def report(self, node: NodeId, down: Iterable[NodeId]) -> dict[Reply, Reply]:
        """Return the report of the repair.

        Args:
            node: this node.
            down: peers that this node considers unreachable; a peer that never answered also counts as unreachable.
        """
        still_open = self.open_peers()
        away = sorted(peer for peer in still_open if peer in tuple(down) or peer not in self._heard)
        return {
            b"node": node,
            b"ranges": len(self._ranges),
            b"agreed": sum(not any(unit.left for unit in units) for units in self._ranges),
            b"differed": len(self._differed),
            b"repaired": sum(not self._unit_of(key).left for key in self._differed),
            b"unreachable": [int(peer) for peer in away],
            b"is_done": int(not still_open),
        }

    async def run(
        self, context: PartContext, host: Host, entropy: AntiEntropy, *, name: str, timeout: Duration
    ) -> Reply:
        """Compare until every reachable peer has agreed or the timeout ends; return the report.

        Raise Refused if ranges of the keyspace (`name`) begin to move.
        """
        version, clock = entropy.version, context.env.clock
        deadline = clock.now() + timeout
        host.call(CompareAll())
        context.turn.ask()
        while (still_open := self.open_peers()) and clock.now() < deadline:
            await asyncio.sleep(_LOOK_S)
            if entropy.version != version:
                raise Refused(f"ranges of keyspace {name} began to move; retry when the move has finished")
            if entropy.is_idle:
                if all(peer in entropy.down for peer in still_open):
                    break
                host.call(CompareAll())
                context.turn.ask()
        return self.report(context.env.node, entropy.down)

    def _unit_of(self, key: bytes) -> _Unit:
        return self._units[bisect_right(self._starts, hash_key(key)) - 1]
