"""Locks and jobs beside one peer each, as numbers. `locks.py` and `queues.py` have the loads, and more peers."""

import contextlib
import statistics
import time

from benchmarks import locks, queues
from benchmarks.timing import Paired


def _row(work: str, peer: str, rounds: list[tuple[float, float]]) -> Paired:
    ours, theirs = map(statistics.median, zip(*rounds, strict=True))
    return Paired(work, peer, statistics.median(a / b for a, b in rounds), (ours, theirs))


def _timed(cycle: locks.Cycle, times_s: list[float]) -> locks.Cycle:
    async def timed(name: bytes) -> None:
        began = time.perf_counter()
        await cycle(name)
        times_s.append(time.perf_counter() - began)

    return timed


async def measure_locks(round_count: int = 7, length_s: float = 1.0) -> list[Paired]:
    """Compare `db.lock` with Redlock."""
    times_s: tuple[list[float], list[float]] = [], []
    async with contextlib.AsyncExitStack() as stack:
        cycles = (await locks._quorate(stack))["db.lock"], await locks._redlock(stack)
        for cycle in cycles:
            await locks._rate(cycle, length_s / 4)
        ours, theirs = map(_timed, cycles, times_s)
        rounds = [(await locks._rate(ours, length_s), await locks._rate(theirs, length_s)) for _ in range(round_count)]
    our_p99, their_p99 = (1000 * sorted(one)[len(one) * 99 // 100] for one in times_s)
    row = _row(f"lock and unlock, {locks.CLIENT_COUNT} clients", "Redlock", rounds)
    return [row._replace(p99_ms=(our_p99, their_p99))]


async def measure_jobs(round_count: int = 5) -> list[Paired]:
    """Compare queues with PostgreSQL, for each of `queues.LOADS`."""
    rows = []
    async with contextlib.AsyncExitStack() as stack:
        cases = await queues._quorate(stack) | await queues._postgres(stack)
        for load in queues.LOADS:
            ours, theirs = cases[f"Quorate, {load}"], cases[f"PostgreSQL, {load}"]
            _warm_up, *rounds = [(await ours(), await theirs()) for _ in range(1 + round_count)]
            rows.append(_row(f"jobs, {load}", "PostgreSQL, `SKIP LOCKED`", rounds))
    return rows
