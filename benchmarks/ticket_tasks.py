"""Django's tasks with their rows in PostgreSQL: with tickets, without them, and with Celery and Procrastinate.

A ratio is the median of the ratios of all rounds, so that a slow minute of the machine affects both of its sides.
"""

import asyncio
import contextlib
import statistics
import sys
import time
from collections.abc import Callable
from pathlib import Path

from benchmarks.distance import start_cluster
from benchmarks.tasks import _Project, start_postgres
from quorate.kernel import NodeId
from quorate.services.tickets.statements import GRACE_S

_TICKETS = "with tickets"
_PLAIN = "without"
_PEERS = ("Celery", "Procrastinate")
_TASK_COUNT = 600
_RATES = {
    "empty tasks per s, 1 in each commit": ("empty", _TASK_COUNT, 1, 0),
    "atomic tasks with a row per s, 50 in each commit": ("row", _TASK_COUNT, 50, 0),
}
_COSTS = {
    "ms of processor time for a row, an atomic task and its row": ("row", _TASK_COUNT, 1, 0),
    "the same with 40 ms between commits": ("row", 200, 1, 0.04),
}
# After this time, the sweep has removed the last ticket.
_SWEPT_S = GRACE_S + 1.5


async def _rate(project: _Project, case: tuple[str, int, int, float], *, has_tickets: bool) -> float:
    rate = await project.measure(case)
    if has_tickets:  # the sweep must not slow down the next system
        await asyncio.sleep(_SWEPT_S)
    return rate


async def _cost_ms(
    project: _Project, case: tuple[str, int, int, float], servers_cpu_s: Callable[[], float], idle_share: float
) -> float:
    """Return the processor time of a task in all processes, with its sweep, but without that of idle servers."""
    began = time.monotonic()
    before_s = project.cpu_s() + servers_cpu_s()
    await project.measure(case)
    await asyncio.sleep(_SWEPT_S)
    spent_s = project.cpu_s() + servers_cpu_s() - before_s
    return 1000 * (spent_s - idle_share * (time.monotonic() - began)) / case[1]


def _row(title: str, rounds: list[dict[str, float]], digit_count: int) -> str:
    """Return the medians, and the ratio of tickets to the largest of the others."""
    medians = {name: statistics.median(one[name] for one in rounds) for name in rounds[0]}
    cells = {name: f"{value:,.{digit_count}f}" for name, value in medians.items()}
    if others := medians.keys() - {_TICKETS}:
        other = max(others, key=medians.__getitem__)
        cells["ratio"] = f"{statistics.median(one[_TICKETS] / one[other] for one in rounds):.2f}"
    return f"| {title} | {' | '.join(cells.get(name, '') for name in (_TICKETS, _PLAIN, *_PEERS, 'ratio'))} |"


async def compare_tickets(
    peers: Path | None, show: Callable[[str], None], *, node_count: int, round_count: int
) -> None:
    """Show the medians of alternating rounds."""
    async with contextlib.AsyncExitStack() as stack:
        cluster = await start_cluster("quorate", stack, node_count=node_count)
        url = f"quorate://{cluster.door((await cluster.leader()).node or NodeId(1))}"
        postgres, database = await start_postgres(stack, node_count)
        plain = _Project(stack)
        await plain.start(sys.executable, "quorate without tickets", database, f"{url}/plain")

        def servers_cpu_s() -> float:
            return cluster.cpu_s() + postgres.cpu_s()

        before_s = servers_cpu_s()
        await asyncio.sleep(_SWEPT_S)
        idle_share = (servers_cpu_s() - before_s) / _SWEPT_S
        projects = {_TICKETS: _Project(stack)}
        await projects[_TICKETS].start(sys.executable, "quorate", database, f"{url}/tickets")
        show(f"| rows in PostgreSQL | {' | '.join((_TICKETS, _PLAIN, *_PEERS))} | ratio |\n|---|{'--:|' * 5}")
        pair = {**projects, _PLAIN: plain}
        for title, case in _COSTS.items():
            costs = [
                {name: await _cost_ms(one, case, servers_cpu_s, idle_share) for name, one in pair.items()}
                for _ in range(round_count)
            ]
            show(_row(title, costs, 2))
        if peers is not None:
            broker = f"redis://{(await start_cluster('redis', stack, node_count=1)).door(NodeId(1))}"
            for name in _PEERS:
                projects[name] = _Project(stack)
                await projects[name].start(peers, name.lower(), database, broker)
        for title, case in _RATES.items():
            rates = [
                {name: await _rate(one, case, has_tickets=name == _TICKETS) for name, one in projects.items()}
                for _ in range(round_count)
            ]
            show(_row(title, rates, 0))
