"""Checks that the cluster can do without the data of a node, before it gives that data up."""

from collections.abc import Collection, Iterable, Iterator

from quorate.kernel import NodeId
from quorate.kernel.errors import Refused
from quorate.node.server.leaderless.part import LeaderlessReplica
from quorate.node.server.leaderless.refill import uncovered_owners
from quorate.node.server.majorities import missing_majority
from quorate.node.server.part import Part
from quorate.node.server.raft_part import Replica
from quorate.node.server.ranges.part import RangesPart


def require_dispensable(parts: Iterable[Part], node: NodeId, working: Collection[NodeId]) -> None:
    """Raise Refused unless the `working` nodes have everything that a node has acknowledged, and can continue."""
    for part in parts:
        for risk in filter(None, _risks(part, node, working)):
            raise Refused(risk)


def _risks(part: Part, node: NodeId, working: Collection[NodeId]) -> Iterator[str | None]:
    configurations = {}
    if isinstance(part, Replica):
        configurations = {f"group {part.group_id}": part.configuration}
    elif isinstance(part, RangesPart):
        if not part.shared.directory.complete():
            yield f"not all ranges of {part.name} are known"
        configurations = {f"range {one.id} of {part.name}": one.applied.configuration for one in part.ranges()}
    elif isinstance(part, LeaderlessReplica) and not part.keyspace.is_multi_leader and node not in working:
        if part.machine is None:
            yield f"the owners of {part.name} are not known"
        elif owners := uncovered_owners(part.machine.leaderless, node, working):
            yield f"keyspace {part.name} could lose writes: too few of the copies on nodes {list(owners)} are available"
    for name, configuration in configurations.items():
        for voters in (configuration.voters, configuration.outgoing):
            if node in voters:
                yield missing_majority(name, voters, working)
