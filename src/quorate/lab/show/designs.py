"""Replication designs side by side."""

from collections.abc import Iterator
from random import Random

from msgspec.structs import replace

from quorate.kernel import Instant, NodeId, seconds, spacetime
from quorate.lab.compare import CompareOptions, run_plan
from quorate.lab.compare.card import traffic_of
from quorate.lab.compare.pacelc import derive
from quorate.lab.compare.results import RunResult
from quorate.lab.show.stage import Stage, table
from quorate.protocols.ordering import Campaign, Configuration, Design, Propose, Replicator, Settings


def _runs(design: str, *faults: str, node_count: int = 3) -> list[RunResult]:
    options = CompareOptions(designs=(design,), scenarios=("none", *faults), node_count=node_count, rate=40, span_s=2)
    return [run_plan(plan) for plan in options.plans()]


def costs(designs: str = "raft multipaxos leaderless") -> Iterator[str]:
    """Count the traffic between three nodes without faults."""
    rows = []
    for design in designs.split():
        message_count, byte_count = traffic_of(*_runs(design))
        rows.append((design, f"{message_count:.1f}", f"{byte_count:.0f}", "█" * round(byte_count / 20)))
    yield table("per operation|messages|bytes|", rows)


def pacelc() -> Iterator[str]:
    """Derive the letters of four designs from runs with and without a partition."""
    rows = [
        (design, derive(_runs(design, "majority", node_count=node_count)).text, systems)
        for design, node_count, systems in (
            ("raft", 3, "MongoDB, MySQL"),
            ("primary-backup:reads=local", 3, "PNUTS"),
            ("leaderless:r=1,w=1", 3, "DynamoDB, Cassandra"),
            ("leaderless:sloppy", 5, "Hazelcast"),
        )
    ]
    yield table("design|measured|often classed likewise (not measured)", rows)


def write(designs: str = "raft multipaxos") -> Iterator[str]:
    """Draw the messages of one write to a stable leader."""
    for name in designs.split():
        yield f"{name}:"
        yield from _write(Design.parse(name))


def _write(design: Design) -> Iterator[str]:
    def make(node: NodeId, nodes: tuple[NodeId, ...], rng: Random) -> Replicator:
        return design.make(Settings(node=node, configuration=Configuration(voters=nodes)), [], rng)

    stage = Stage(design.machine.NODE_COUNTS[0], make)
    stage.now = Instant(seconds(1))  # a node does not vote directly after its start
    stage.call(1, Campaign())
    stage.settle()
    stage.run(seconds(2))
    leader = stage.machine(stage.machine(1).leader or 1)
    before, stage.rows = leader.commit_index, [spacetime.Row(str(leader.node), "a client writes")]
    stage.call(leader.node, Propose((b"x=1",), 1))
    while stage.wire and leader.commit_index == before:
        stage.deliver()
    names = [replace(row, text=row.text.removeprefix("Signed(statement=").partition("(")[0]) for row in stage.rows]
    end = spacetime.Row(str(leader.node), "committed" if leader.commit_index > before else "waits for a timer")
    yield spacetime.to_text([*names, end])
