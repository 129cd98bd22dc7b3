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
from quorate.protocols.ordering import Campaign, Configuration, Design, Propose, Read, ReadReady, Replicator, Settings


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


def paxos_and_raft() -> Iterator[str]:
    """Draw one write of each protocol. Then the leader crashes, and a node that missed a write asks to lead."""
    yield from write()
    columns = []
    for name in ("raft", "multipaxos"):
        stage = _with_leader(Design.parse(name))
        stage.cut([1], [3])
        stage.rows = []
        stage.call(1, Propose((b"x=1",), 1))
        stage.settle()
        writing, index = stage.rows[0], stage.machine(1).commit_index
        stage.crash(1)
        stage.rows, stage.now = [], Instant(stage.now + seconds(1))
        while stage.machine(2).leader is not None:
            _fire_next(stage, 2)
        stage.wire.clear()
        while not stage.wire:
            _fire_next(stage, 3)
        stage.settle()
        election, is_leader = stage.rows[0], stage.machine(3).leader == 3
        stage.run(seconds(3))
        is_kept = any((entry.index, entry.payload) == (index, b"x=1") for entry in stage.machine(3).held_entries())
        answers = ["yes" if answer else "no" for answer in (is_leader, is_kept)]
        columns.append([_message_name(writing), _message_name(election), *answers])
    questions = ("a write begins with", "an election begins with", "an outdated node wins", "the write survives")
    yield table("|Raft|Multi-Paxos", zip(questions, *columns, strict=True))


def _fire_next(stage: Stage[Replicator], node: int) -> None:
    timers = stage.box(node).timers
    stage.fire(node, min(timers, key=timers.__getitem__))


def _message_name(row: spacetime.Row) -> str:
    return row.text.removeprefix("Signed(statement=").partition("(")[0]


def _with_leader(design: Design) -> Stage[Replicator]:
    def make(node: NodeId, nodes: tuple[NodeId, ...], rng: Random) -> Replicator:
        return design.make(Settings(node=node, configuration=Configuration(voters=nodes)), [], rng)

    stage = Stage(design.machine.NODE_COUNTS[0], make)
    stage.now = Instant(seconds(1))  # a node does not vote directly after its start
    stage.call(1, Campaign())
    stage.settle()
    stage.run(seconds(2))
    return stage


def _write(design: Design) -> Iterator[str]:
    stage = _with_leader(design)
    leader = stage.machine(stage.machine(1).leader or 1)
    before, stage.rows = leader.commit_index, [spacetime.Row(str(leader.node), "a client writes")]
    stage.call(leader.node, Propose((b"x=1",), 1))
    while stage.wire and leader.commit_index == before:
        stage.deliver()
    names = [replace(row, text=_message_name(row)) for row in stage.rows]
    end = spacetime.Row(str(leader.node), "committed" if leader.commit_index > before else "waits for a timer")
    names.append(end)
    if design.name == "chain":
        tail = stage.nodes[-1]
        stage.call(tail, Read(2))
        if isinstance(stage.box(tail).outputs[-1], ReadReady):
            names.append(spacetime.Row(str(tail), "a client reads, and the tail answers without a message"))
    yield spacetime.to_text(names)
