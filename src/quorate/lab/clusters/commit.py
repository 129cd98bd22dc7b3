"""One transaction of a commit protocol on simulated nodes."""

from random import Random

from quorate.kernel import NodeId, Record
from quorate.protocols.commit import CommitConfig, TwoPhase, protocols
from quorate.sim import CoreCluster, World


def commit_cluster(world: World, design: str, node_count: int) -> CoreCluster[TwoPhase]:
    """Return nodes that have not started yet. Node 1 is the coordinator."""
    nodes = tuple(map(NodeId, range(1, node_count + 1)))

    def make(node: NodeId, records: list[Record], rng: Random) -> TwoPhase:
        return protocols()[design](CommitConfig(node=node, nodes=nodes), records, rng)

    return CoreCluster(world, make, nodes)
