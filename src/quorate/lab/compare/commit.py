"""`quorate lab compare commit`: the cost of one transaction with two participants, predicted and measured.

Links and disks have fixed delays. The numbers of round trips and forced writes that a commit waits for are measured by
making one of the two slower, so the same method works for a machine and for whole servers.
"""

import math
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple, cast

from rich.table import Table

from quorate.client import LocalExecutor, RangeKeyspace
from quorate.kernel import MICROSECOND, MILLISECOND, Duration, milliseconds, seconds
from quorate.lab.clusters import commit_cluster
from quorate.node.server import Keyspace, Placement, RangesPart
from quorate.protocols.commit import Begin, Decided
from quorate.races.cluster import SimCluster
from quorate.sim import DiskPolicy, LinkPolicy, World

LINK_MS: Final = 10
SYNC_MS: Final = 2
_WAIT_S: Final = 10


class Cost(NamedTuple):
    """What a coordinator waits for until it can report a commit, and what its crash does."""

    round_trip_count: float
    sync_count: float
    latency_ms: float
    # The participants keep their locks while the coordinator is down.
    is_blocking: bool


def _predict(round_trip_count: int, sync_count: int, *, is_blocking: bool = False) -> Cost:
    return Cost(round_trip_count, sync_count, 2 * round_trip_count * LINK_MS + sync_count * SYNC_MS, is_blocking)


PREDICTIONS: Final = {
    # Writes: the votes, the decision.
    "2pc": _predict(1, 2, is_blocking=True),
    # The votes, the coordinator's acceptor, a second acceptor.
    "2pc-replicated": _predict(2, 3),
    # The votes, the pre-commit at the coordinator and then at the participants, the decision.
    "3pc": _predict(2, 4),
    # To the leaders of the ranges, and from them to their followers. All copies write the votes at the same time.
    "ranges": _predict(2, 1),
}


class _Transaction(NamedTuple):
    """A transaction that has just begun to commit."""

    crash_coordinator: Callable[[], None]
    is_committed: Callable[[], bool]
    # The number of participants that hold locks.
    locked_count: Callable[[], int]


def _on_machines(design: str, world: World) -> _Transaction:
    cluster = commit_cluster(world, design, 3)
    outputs = []
    cluster.on_deliver = lambda _host, output: outputs.append(output)
    cluster.start()
    coordinator, *participants = cluster.hosts.values()
    coordinator.call(Begin())
    return _Transaction(
        coordinator.power_cut,
        lambda: Decided("committed") in outputs,
        lambda: sum(host.machine.phase in {"prepared", "precommitted"} for host in participants),
    )


def _on_ranges(world: World) -> _Transaction:
    """Write to two ranges through a server that leads neither."""
    cluster = SimCluster(world, node_count=3, keyspaces={"shop": Keyspace(Placement("range", split_at=("m",)))})
    cluster.start()
    world.run_for(seconds(5))
    parts = {node: cast("RangesPart", server.node.keyspaces["shop"]) for node, server in cluster.live().items()}
    led = {node: [one for one in part.replicas.values() if one.is_leader] for node, part in parts.items()}
    gateway = next(node for node in parts if not led[node])
    host, backend = cluster.host_of(gateway), cluster.servers[gateway].node

    async def write() -> None:
        async with RangeKeyspace(LocalExecutor(backend, backend.env), "shop").transaction() as transaction:
            transaction.put("a", 1)
            transaction.put("z", 1)

    assert host.incarnation is not None, "the server runs"
    task = host.incarnation.loop.create_task(write())
    return _Transaction(
        host.power_cut,
        lambda: task.done() and task.exception() is None,
        lambda: sum(bool(one.state.prepared) for replicas in led.values() for one in replicas),
    )


def _world(link_ms: int, sync_ms: int) -> World:
    link = LinkPolicy(latency=milliseconds(link_ms), jitter=Duration(0))
    return World(1, link=link, disk=DiskPolicy(sync_min=milliseconds(sync_ms), sync_max=milliseconds(sync_ms)))


def _wait_ms(world: World, is_done: Callable[[], bool]) -> float:
    """Return the time until a condition holds, to 0.1 ms or 0.2 %; infinity if it takes too long."""
    began = world.now
    while not is_done():
        if world.now - began > seconds(_WAIT_S):
            return math.inf
        world.run_for(Duration(max(100 * MICROSECOND, (world.now - began) // 500)))
    return (world.now - began) / MILLISECOND


def measure_commit(design: str) -> Cost:
    """Run a design three times without faults, and once with a coordinator that fails when both locks are taken."""
    begin = _on_ranges if design == "ranges" else partial(_on_machines, design)
    latencies_ms = []
    for link_ms, sync_ms in ((LINK_MS, SYNC_MS), (2 * LINK_MS, SYNC_MS), (LINK_MS, 2 * SYNC_MS)):
        with _world(link_ms, sync_ms) as world:
            latencies_ms.append(_wait_ms(world, begin(world).is_committed))
    with _world(LINK_MS, SYNC_MS) as world:
        transaction = begin(world)
        _wait_ms(world, lambda: transaction.locked_count() == 2)
        assert transaction.locked_count() == 2, "both participants have voted"
        transaction.crash_coordinator()
        is_blocking = _wait_ms(world, lambda: not transaction.locked_count()) == math.inf
    usual, far, slow = latencies_ms
    return Cost(round((far - usual) / (2 * LINK_MS), 1), round((slow - usual) / SYNC_MS, 1), round(usual), is_blocking)


def compare_commit() -> tuple[Table, bool]:
    """Return the table of all designs, and whether every measurement equals its prediction."""
    table = Table(
        *("design", "round trips", "forced writes", "latency, ms", "blocks"),
        title=f"Measured (predicted); links take {LINK_MS} ms, forced writes {SYNC_MS} ms",
        caption=f"Blocks: locks are still held {_WAIT_S} s after the coordinator has failed.",
    )
    measured = {design: measure_commit(design) for design in PREDICTIONS}
    for design, cost in measured.items():
        pairs = zip(cost, PREDICTIONS[design], strict=True)
        table.add_row(design, *(f"{_text(found)} ({_text(predicted)})" for found, predicted in pairs))
    return table, measured == PREDICTIONS


def _text(figure: float) -> str:
    return ("no", "yes")[figure] if isinstance(figure, bool) else f"{figure:g}"
