"""What a job costs when its transaction commits in ranges, next to the same job in the default keyspace."""

import asyncio
import contextlib
import importlib
import statistics
import time
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

import quorate
from quorate.kernel import NodeId
from quorate.lab.bench.comparison import start_cluster
from quorate.lab.systems.quorate import QuorateSystem
from quorate.services import Client, Job

Body = Callable[[Job[int], str], Awaitable[None]]

_KEYSPACE = '[keyspaces.shop]\nprefix = "shop:"\nplacement = { by = "range", split_at = ["3", "6"] }\n'
# Jobs at the same time → jobs per round.
_LOADS = {64: 2_000, 1: 200}


class _Cost(NamedTuple):
    nodes_us: float
    client_us: float
    rate: float


async def _put(job: Job[int], key: str) -> None:
    job.tx.put(key, "x" * 100)


async def _add(job: Job[int], key: str) -> None:
    job.tx.put(key + "n", int(await job.tx.get(key + "n") or 0) + 1)


async def _measure(db: Client, nodes: list[Any], body: Body, prefix: str, concurrency: int) -> _Cost:
    def nodes_s() -> float:
        return float(sum(info["used_cpu_user"] + info["used_cpu_sys"] for info in [one.info("cpu") for one in nodes]))

    queue, job_count, all_seen = db.queue("jobs"), _LOADS[concurrency], asyncio.Event()
    done_before, seen = (await queue.counts()).done, set()
    began = nodes_s(), time.process_time(), time.monotonic()
    for first in range(0, job_count, 100):
        await queue.put_many(list(range(first, first + 100)))

    @queue.worker(concurrency=concurrency)
    async def handle(job: Job[int]) -> None:
        await body(job, prefix + str(job.payload)[::-1])
        seen.add(job.payload)
        if len(seen) == job_count:
            all_seen.set()

    await all_seen.wait()
    await handle.stop()
    rate = job_count / (time.monotonic() - began[2])
    await asyncio.sleep(0.5)  # the nodes still remove the records of the commits
    cost = _Cost((nodes_s() - began[0]) * 1e6 / job_count, (time.process_time() - began[1]) * 1e6 / job_count, rate)
    assert (await queue.counts()).done == done_before + job_count, "every job has committed"
    return cost


def _summary(what: str, pairs: list[tuple[_Cost, _Cost]]) -> str:
    medians = [_Cost(*map(statistics.median, zip(*costs, strict=True))) for costs in zip(*pairs, strict=True)]
    sides = [f"{one.nodes_us:5,.0f} + {one.client_us:4,.0f} µs, {one.rate:5,.0f} jobs/s" for one in medians]
    processor = statistics.median(sum(ranges[:2]) / sum(default[:2]) for default, ranges in pairs)
    duration = statistics.median(default.rate / ranges.rate for default, ranges in pairs)
    return f"{what:24} default {sides[0]}   ranges {sides[1]}   processor × {processor:.2f}, duration × {duration:.2f}"


async def compare_keyspaces(round_count: int) -> list[str]:
    """Measure both in alternation on three nodes: processor time of the nodes and of the client per job, and rate."""
    async with contextlib.AsyncExitStack() as stack:
        system = await start_cluster("quorate", stack, QuorateSystem(extra=_KEYSPACE))
        address, redis = system.door((await system.leader()).node or NodeId(1)), importlib.import_module("redis")
        db = await stack.enter_async_context(quorate.connect(f"quorate://{address}"))
        nodes = [stack.enter_context(redis.from_url(f"redis://{system.door(NodeId(node))}")) for node in (1, 2, 3)]
        await db.ranges("shop").ranges()
        lines = []
        for concurrency in _LOADS:
            for name, body in {"put": _put, "get + put": _add}.items():
                pairs = [
                    (
                        await _measure(db, nodes, body, "plain:", concurrency),
                        await _measure(db, nodes, body, "shop:", concurrency),
                    )
                    for _ in range(round_count)
                ]
                lines.append(_summary(f"{name}, {concurrency} at once", pairs))
    return lines
