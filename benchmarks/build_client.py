"""The client of `builds --calls`. It runs with the Quorate of another checkout, so it uses only released calls.

For each line `CASE SECONDS` on its input, it prints the seconds that each call took, as JSON.
"""

import asyncio
import itertools
import json
import sys
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import quorate
import quorate.sync
from quorate.base.runtime import run
from quorate.services import Job, step, workflow

Call = Callable[[int], Awaitable[object]]


@step
async def _echo(number: int) -> int:
    return number


@workflow
async def _ten_steps() -> None:
    for number in range(10):
        await _echo(number)


def _in_thread(url: str, case: str, length_s: float) -> list[float]:
    times: list[float] = []
    with quorate.sync.connect(url) as db:
        if case == "workflow":
            db.workflow_worker(_ten_steps)
        calls: dict[str, Callable[[], object]] = {
            "sync-put": lambda: db.put("key", "value"),
            "sync-get": lambda: db.get("key"),
            "workflow": lambda: db.start(_ten_steps).result(),
        }
        calls[case]()
        ends_at = time.perf_counter() + length_s
        while (began_at := time.perf_counter()) < ends_at:
            calls[case]()
            times.append(time.perf_counter() - began_at)
    return times


async def _lock(db: Any, number: int) -> None:
    async with db.lock(f"lock-{number}"):
        pass


def _jobs(db: Any, batch_count: int) -> Call:
    """Return a call that puts jobs, and waits until their handlers have run."""
    queue, handled = db.queue("jobs"), [asyncio.Event() for _ in range(32)]
    counters = [itertools.count(1) for _ in handled]

    @queue.worker(concurrency=500)
    async def handle(job: Job[int]) -> None:
        if next(counters[job.payload]) % batch_count == 0:
            handled[job.payload].set()

    async def call(number: int) -> None:
        handled[number].clear()
        await queue.put_many([number] * batch_count)
        await handled[number].wait()

    return call


async def _in_tasks(url: str, case: str, length_s: float) -> list[float]:
    async def repeat(number: int) -> None:
        while (began_at := time.perf_counter()) < ends_at:
            await call(number)
            times.append(time.perf_counter() - began_at)

    times: list[float] = []
    async with quorate.connect(url) as db:
        calls: dict[str, Callable[[], tuple[Call, int]]] = {
            "locks": lambda: (partial(_lock, db), 64),
            "jobs-1": lambda: (_jobs(db, 1), 32),
            "jobs-100": lambda: (_jobs(db, 100), 4),
        }
        call, task_count = calls[case]()
        await call(0)
        ends_at = time.perf_counter() + length_s
        await asyncio.gather(*map(repeat, range(task_count)))
    return times


if __name__ == "__main__":
    for line in sys.stdin:
        name, seconds = line.split()
        arguments = sys.argv[1], name, float(seconds)
        is_blocking = name.startswith(("sync", "workflow"))
        print(json.dumps(_in_thread(*arguments) if is_blocking else run(_in_tasks(*arguments))), flush=True)  # noqa: T201
