"""The tables of the comparisons that start real servers of other systems."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from typing import Any

from rich.table import Table

from quorate.cli.console import Console
from quorate.kernel.errors import Unreachable, UsageError
from quorate.lab import cap, real_locks

Rows = list[list[str]]


def print_locks(systems: str) -> int:
    """Compare the locks of some systems, or of all; return the exit status."""

    async def measure(name: str) -> Rows:
        rows = []
        for fault, result in (await real_locks.measure_lock(name)).items():
            takeover = "after release" if result.takeover_s is None else f"after {result.takeover_s:.1f} s"
            overlap = "YES" if result.has_overlap else "no"
            fenced = "has no token" if result.fenced_lost_count is None else str(result.fenced_lost_count)
            rows.append([name, fault, takeover, overlap, str(result.lost_count), fenced])
        return rows

    legend = (
        f"Two clients add 1 to an outside counter. Leases last {real_locks.LEASE_S} s; PostgreSQL has none. The first "
        f"client releases the lock {real_locks.WAIT_S} s after the fault."
    )
    header = ["lock", "fault", "next holder", "overlap", "lost\nupdates", "lost with\nfencing"]
    return _print_measured(header, legend, _choose(systems, list(real_locks.SERVERS)), measure)


def print_cap(systems: str) -> int:
    """Print the CAP table of some systems, or of all; return the exit status."""

    async def measure(name: str) -> Rows:
        result = await cap.measure_partition(name)
        linearizable = {"valid": "yes", "invalid": "NO", "unknown": "unknown"}[result.verdict]
        return [[name, result.letters, str(result.leader_side), str(result.other_side), linearizable]]

    legend = (
        "The leader is cut off. C: the history was linearizable. A: each side with a server answered reads and writes. "
        "P: both sides had servers. A trial can refute C, but cannot prove it, and other settings give other letters."
    )
    header = ["system", "class", "leader's side\nanswers", "other side\nanswers", "linearizable"]
    return _print_measured(header, legend, _choose(systems, [*cap.SETUPS, *cap.WITHOUT_ADAPTER]), measure)


def _choose(systems: str, known: list[str]) -> list[str]:
    if not systems:
        return known
    names = [name.strip() for name in systems.split(",")]
    for name in names:
        if name not in known:
            raise UsageError(f"--systems: unknown system {name!r}; choose from {', '.join(known)}")
    return names


def _print_measured(
    header: list[str], legend: str, names: Sequence[str], measure: Callable[[str], Coroutine[Any, Any, Rows]]
) -> int:
    """Return 1 if an installed system gave no result, or if nothing was measured; otherwise 0."""
    table = Table(*header, box=None, pad_edge=False)
    reasons = []
    has_failed = False
    for name in names:
        try:
            with Console(stderr=True).status(f"measuring {name}"):
                rows = asyncio.run(measure(name))
        except (UsageError, Unreachable) as cause:
            rows = [[name, "not measured"]]
            reasons.append(f"{name} was not measured: {cause}")
            has_failed = has_failed or isinstance(cause, Unreachable)
        for row in rows:
            table.add_row(*row)
    console = Console()
    console.print(table)
    console.print("", legend, *reasons, sep="\n", markup=False, highlight=False)
    return 1 if has_failed or len(reasons) == len(names) else 0
