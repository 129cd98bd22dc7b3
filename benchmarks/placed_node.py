"""`quorate` with the placement of `quorate lab compare scaling`: range i is on nodes i to i + 2, and node i leads it.

With only one range per node, the balancer may stop while one node leads two ranges and another leads none. The result
would then depend on its first choices, and could not be compared with the simulation.
"""

import runpy
from collections.abc import Iterator, Sequence

from quorate.kernel import NodeId
from quorate.node.server import Move
from quorate.node.server.ranges import steward
from quorate.node.server.ranges.directory import Report


def plan(
    reports: Sequence[Report], members: Sequence[NodeId], usable: Sequence[NodeId], *_: object, **__: object
) -> Iterator[tuple[Report, Move]]:
    """Yield the next move of each range, once all nodes and ranges exist."""
    for report in reports if len(reports) == len(members) == len(usable) else ():
        place = int(report.start or 0)
        nodes = (sorted(members) * 2)[place : place + 3]
        if report.leader is not None and report.voters != (wanted := tuple(sorted(nodes))):
            yield report, Move(report.voters, wanted)
        elif report.leader not in (None, nodes[0]):
            yield report, Move(report.voters, report.voters, nodes[0])


if __name__ == "__main__":
    assert "plan" in vars(steward), "the steward calls the balancer by this name"
    vars(steward)["plan"] = plan
    runpy.run_module("quorate", run_name="__main__")
