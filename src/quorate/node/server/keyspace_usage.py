"""How much each bucket and user stores in the keyspaces of which no node has all keys.

Each node counts its copies, divides the bytes of each by the number of its holders that report, and sends the result to
its peers. So the sum of all reports has each key once, also while some of its holders are down.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from quorate.kernel import Codec, Instant, NodeId, seconds
from quorate.node.replication import Kind
from quorate.node.server.part import PartContext
from quorate.node.server.tenant_meters import CellsMeter, RangesMeter

_LOOK_COST_MAX: Final = 2_000
_REPEAT_INTERVAL: Final = seconds(1)
# Bytes by tenant, and whether the sender has counted all its keys.
_Report = tuple[dict[str, int], bool]
_REPORTS: Final[Codec[_Report]] = Codec(_Report)


class KeyspaceUsage:
    """The sums as one node knows them. They are about 400 ms old."""

    def __init__(self, context: PartContext) -> None:
        self.used_bytes = Counter[str]()
        self._context = context
        self._meters: Sequence[RangesMeter | CellsMeter] = ()
        self._own: _Report = ({}, False)
        self._sent_at = context.env.clock.now()
        self._reports: dict[NodeId, tuple[_Report, Instant]] = {}
        context.links.on_frame(Kind.USAGE, self._on_frame)

    def use(self, meters: Sequence[RangesMeter | CellsMeter]) -> None:
        """Replace the meters."""
        for meter in self._meters:
            meter.close()
        self._meters = meters
        if not meters:
            self.used_bytes, self._own = Counter(), ({}, False)

    def is_complete(self, tenant: str, peers: Sequence[NodeId]) -> bool:
        """Return whether this node and these peers have counted all keys of a tenant."""
        reports = [self._own, *(self._reports[one][0] if one in self._reports else ({}, False) for one in peers)]
        return not self._meters or all(is_counted and tenant in sizes for sizes, is_counted in reports)

    def _on_frame(self, sender: NodeId, payload: bytes) -> None:
        self._reports[sender] = _REPORTS.decode(payload), self._context.env.clock.now()

    def look(self, tenants: Sequence[str]) -> None:
        """Count some keys, tell the peers, and update the sums."""
        if not self._meters:
            return
        links, node, now = self._context.links, self._context.env.node, self._context.env.clock.now()
        self._reports = {
            peer: one
            for peer, one in self._reports.items()
            if links.is_up(peer) and now < one[1] + 3 * _REPEAT_INTERVAL
        }
        is_reporting = not links.conditions[node].is_rejoining
        shared, whole, budget = Counter(dict.fromkeys(tenants, 0)), Counter[str](), _LOOK_COST_MAX
        for meter in self._meters if is_reporting else ():
            budget = meter.step(budget)
            sums = whole if meter.part.keyspace.is_multi_leader else shared
            for holders, sizes in () if meter.part.is_moving_in else meter.holdings():
                if sizes and node in holders:
                    count = 1 + sum(one in self._reports for one in holders)
                    sums.update({tenant: size_bytes // count for tenant, size_bytes in sizes.items()})
        if budget <= 0:  # a range that is counted again has not lost its keys
            shared |= Counter(self._own[0])
        before, self._own = self._own, (dict(shared), is_reporting and budget > 0)
        if is_reporting and (before != self._own or now >= self._sent_at + _REPEAT_INTERVAL):
            self._sent_at, payload = now, _REPORTS.encode(self._own)
            for peer in links.peer_directories():
                links.send(peer, Kind.USAGE, payload)
        self.used_bytes = shared + whole
        for report, _at in self._reports.values():
            self.used_bytes.update(report[0])
