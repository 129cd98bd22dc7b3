"""The overhead of a policy on a call that succeeds, compared with libraries that do one part of it."""

import asyncio
import statistics
import time
from collections.abc import Callable
from typing import Any, Final

import pybreaker
import stamina
import tenacity

from benchmarks.timing import BenchRow
from quorate.resilience import Breaker, Concurrency, Policy

ROUND_COUNT: Final = 100
CALLS_PER_ROUND: Final = 100


async def _answer() -> int:
    return 1


def _answer_sync() -> int:
    return 1


async def _suspend() -> None:
    await asyncio.sleep(0)


async def _bounded() -> None:
    async with asyncio.timeout(1):
        await _suspend()


async def _time(call: Callable[[], Any], *, is_async: bool) -> float:
    await asyncio.sleep(0)  # the loop removes cancelled timers
    begin = time.process_time_ns()
    for _ in range(CALLS_PER_ROUND):
        result = call()
        if is_async:
            await result
    return (time.process_time_ns() - begin) / CALLS_PER_ROUND


async def _compare(case: str, function: Callable[[], Any], others: dict[str, Callable[[], Any]]) -> list[BenchRow]:
    calls: dict[str, Callable[[], Any]] = {
        "ours": Policy(timeout=1.0, attempts=3, breaker=Breaker(), limit=Concurrency(10))(function),
        "bare": function,
        "stamina": stamina.retry(on=OSError)(function),
        "tenacity": tenacity.retry(function),
        **others,
    }
    rounds: dict[str, list[float]] = {name: [] for name in calls}
    for _ in range(ROUND_COUNT):
        for name, call in calls.items():
            rounds[name].append(await _time(call, is_async=function is not _answer_sync))
    bare = statistics.median(rounds.pop("bare"))
    costs = {name: statistics.median(times) - bare for name, times in rounds.items()}
    ours = costs.pop("ours")
    return [BenchRow(case, ours, name, cost, "median CPU time above the bare call") for name, cost in costs.items()]


def run() -> list[BenchRow]:
    """Time a policy with time-out, retries, breaker and limit, in turns with its rivals."""
    return [
        *asyncio.run(_compare("async policy", _answer, {})),
        *asyncio.run(_compare("async policy, call suspends", _suspend, {"asyncio.timeout": _bounded})),
        *asyncio.run(_compare("sync policy", _answer_sync, {"pybreaker": pybreaker.CircuitBreaker()(_answer_sync)})),
    ]
