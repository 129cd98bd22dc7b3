"""Rejoin: how an admitted node gets its data back without acting on what it has forgotten.

It ignores the messages of all groups until a peer has committed a new entry in each, without it. These entries are its
*floors* (`RaftState.floor`). It serves clients when it has applied them. Ranges return as snapshots
(`ranges/transfers.py`), and leaderless keyspaces by a refill.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from quorate.kernel import Codec, NodeId
from quorate.node.replication import Kind
from quorate.node.server.founding import Founding
from quorate.node.server.healing.tasks import Repairs
from quorate.node.server.leaderless.part import LeaderlessReplica
from quorate.node.server.leaderless.refill import refill, set_refilling
from quorate.node.server.part import Part, PartContext
from quorate.node.server.raft_part import Replica
from quorate.node.server.ranges.part import RangesPart
from quorate.node.store import ReplyError
from quorate.protocols.ordering import SnapshotMarker
from quorate.protocols.raft import Raft, Rejoined

log = logging.getLogger("quorate.healing")

# The number of the admission, and the floors; in a question there are none.
_FRAMES: Final[Codec[tuple[int, tuple[SnapshotMarker, ...]]]] = Codec(tuple[int, tuple[SnapshotMarker, ...]])
_UNKNOWN: Final = (1 << 63, 0)


class Rejoin:
    """Both sides of the exchange of floors, and the progress of this node if it rejoins."""

    def __init__(
        self, context: PartContext, founding: Founding, repairs: Repairs, parts: Callable[[], Iterable[Part]]
    ) -> None:
        # Called when the node may have begun or ceased to serve clients.
        self.on_changed: Callable[[], None] = lambda: None
        self._context = context
        self._founding = founding
        self._repairs = repairs
        self._parts = parts
        self._node = context.env.node
        self._groups = [part for part in parts() if isinstance(part, Replica)]
        self._is_rejoining = self._is_behind = False
        founding.on_changed, context.has_caught_up = self.follow_record, lambda: not self._is_behind
        context.links.on_frame(Kind.FLOORS, self._on_frame)
        self.follow_record()

    def _leaderless(self) -> list[LeaderlessReplica]:
        return [one for one in self._parts() if isinstance(one, LeaderlessReplica) and not one.keyspace.is_multi_leader]

    def follow_record(self) -> None:
        """Restrict the parts as the stored record requires, before they get another frame."""
        is_rejoining, floors = self._founding.is_rejoining, self._founding.floors
        if is_rejoining != self._is_rejoining:
            self._is_rejoining = self._is_behind = is_rejoining
            for part in self._leaderless():
                set_refilling(part, is_refilling=is_rejoining)
        for place, replica in enumerate(self._groups):
            if isinstance(replica.machine, Raft):
                default = _UNKNOWN if is_rejoining else (0, 0)
                replica.machine.floor = (floors[place].epoch, floors[place].index) if floors else default
                if floors and not replica.state.applied_index:
                    replica.group.configuration = floors[place].configuration
                    replica.host.call(Rejoined(floors[place].configuration))
        self._context.report(is_rejoining=is_rejoining)
        self.on_changed()

    def look(self) -> None:
        """Take the next step, if this node rejoins."""
        context, floors = self._context, self._founding.floors
        if not self._is_rejoining or not (admission := context.admission_of(self._node)):
            return
        if not floors:
            for peer in context.links.peer_directories():
                context.links.send(peer, Kind.FLOORS, _FRAMES.encode((admission, ())))
        elif self._is_behind:
            pairs = zip(self._groups, floors, strict=True)
            self._is_behind = any(replica.state.applied_index < floor.index for replica, floor in pairs)
            self.follow_record()
            if not self._is_behind:
                context.replaced()
        elif refilling := [part for part in self._leaderless() if part.is_refilling]:
            for part in refilling:
                self._repairs.begin(f"refill {part.name}", partial(refill, part))
        elif all(self._has_ranges(part) for part in self._parts() if isinstance(part, RangesPart)):
            log.info("node %d has all its data again", self._node)
            self._founding.note_progress(floors, has_rejoined=True)

    def _has_ranges(self, part: RangesPart) -> bool:
        reports = part.shared.directory.complete()
        return reports is not None and all(one.id in part.replicas for one in reports if self._node in one.voters)

    def _on_frame(self, sender: NodeId, payload: bytes) -> None:
        admission, floors = _FRAMES.decode(payload)
        if not admission or admission != self._context.admission_of(self._node if floors else sender):
            return
        if not floors and not self._is_behind:
            self._repairs.begin(f"find the floors of node {sender}", partial(self._send_floors, sender, admission))
        elif len(floors) == len(self._groups) and not self._founding.floors:
            log.warning(
                "node %d is rebuilt in %s, and its earlier directory is now outdated. If its volume is not mounted, "
                "stop the node, move this directory onto the volume, and set storage.mount. A mount over this "
                "directory hides the current data, so then mount it on one node at a time, and wait for each repair",
                self._node,
                self._context.config.data,
            )
            self._founding.note_progress(floors)

    async def _send_floors(self, to: NodeId, admission: int) -> None:
        writes = [self._context.ask_group(one.group_id, [b"EXISTS", b"-"], None) for one in self._groups]
        if not any(isinstance(reply, ReplyError) for reply in await asyncio.gather(*writes)):
            floors = [
                SnapshotMarker(one.state.applied_index, one.group.applied_epoch, one.group.configuration)
                for one in self._groups
            ]
            self._context.links.send(to, Kind.FLOORS, _FRAMES.encode((admission, floors)))

    def check_invariants(self) -> None:
        """Assert that a node which has lost its data serves no client before it has reached its floors."""
        assert self._is_rejoining == self._founding.is_rejoining, "the parts follow the stored record"
        if self._is_rejoining and not self._is_behind:
            for replica, floor in zip(self._groups, self._founding.floors, strict=True):
                assert replica.state.applied_index >= floor.index, "a node that serves has applied its floors"
