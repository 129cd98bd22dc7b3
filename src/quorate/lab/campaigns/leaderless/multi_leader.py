"""One run of a multi-leader keyspace, with the clients, faults and checks of leaderless ones.

After the faults, only the links of node 1 heal, so changes must be relayed. Then the last node loses its disk and must
get everything back, including its own writes.
"""

from typing import Final

from quorate.kernel import NodeId, seconds
from quorate.lab.campaigns.leaderless.run import LeaderlessRun, run_leaderless
from quorate.lab.campaigns.options import Failed, Outcome, SimOptions
from quorate.node.replication import LeaderlessNodeConfig
from quorate.protocols.leaderless import LeaderlessConfig, Request, contains

_RULES: Final = ("lww", "siblings", "merge:lines")


class MultiLeaderRun(LeaderlessRun):
    """One run; see the module."""

    def _config(self, node: NodeId) -> LeaderlessNodeConfig:
        config = LeaderlessConfig(node=node, topology=self.topology)
        return LeaderlessNodeConfig(leaderless=config, swim=None, is_multi_leader=True)

    def _check_copies(self, coordinator: NodeId, request: Request, cell: bytes) -> None:
        if not contains(self.rule, self._on_disk(coordinator, request.key), cell):
            raise Failed("lost write", f"key {request.key!r}: n{coordinator} acknowledged a write that is not on disk")

    def _prove_progress(self) -> None:
        _hub, *edges = self.cluster.hosts.values()
        for edge in edges:
            self.world.partitions.isolate(edge.host, [other.host for other in edges if other is not edge])
        self.world.run_for(seconds(3))
        self._prove_convergence()
        edges[-1].wipe()
        edges[-1].restart()


def run_multi_leader(options: SimOptions, fixed: dict[str, object] | None = None, *, trace: bool = False) -> Outcome:
    """Make one run and return its outcome. The seed selects the conflict rule."""
    node_count = options.node_count or 2 + options.seed // len(_RULES) % 3
    always: dict[str, object] = {
        **dict.fromkeys(("has_membership", "has_movement", "has_outsider"), False),
        "node_count": node_count,
        "replica_count": node_count,
        "datacenter_count": 1,
        "conflicts": _RULES[options.seed % len(_RULES)],
        "read_level": "ONE",
        "write_level": "ONE",
        "read_repair": "none",
        "purge": "grace",
        "grace": seconds(86_400),
        "wipe_max": 0,
        "blind_share": 0.0,
        # A later write of a key hides that an earlier one was not sent, so some runs write each key rarely.
        "key_count": (1, 30)[options.seed % 2],
        "operations_per_second": 15,
    }
    return run_leaderless(options, always | (fixed or {}), trace=trace, kind=MultiLeaderRun)
