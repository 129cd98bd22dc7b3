"""The rows of `targets` beyond the Redis port, for several checkouts. Each one's client calls its own nodes."""

import asyncio
import contextlib
import json
import os
import statistics
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final
from unittest import mock

from benchmarks import etcd, hot_keys
from quorate.base.env import Address
from quorate.kernel import NodeId
from quorate.kernel.errors import Unreachable
from quorate.lab.bench.comparison import start_cluster
from quorate.lab.systems import QuorateSystem
from quorate.lab.systems.etcd import EtcdPortSystem

Side = Callable[[str, float], Awaitable[list[float]]]
"""Runs a case for some seconds, and returns the seconds that each call took."""


async def _start(stack: contextlib.AsyncExitStack, system: QuorateSystem) -> Address:
    await start_cluster("quorate", stack, system)
    return system.door((await system.leader()).node or NodeId(1))


async def _etcd_port(stack: contextlib.AsyncExitStack) -> Side:
    door = await _start(stack, EtcdPortSystem())
    return lambda method, length_s: etcd.call_times(door, method, 128, length_s)


async def _ranges(stack: contextlib.AsyncExitStack) -> Side:
    return partial(hot_keys.call_times, await _start(stack, QuorateSystem(extra=hot_keys.KEYSPACE)))


async def _python_client(stack: contextlib.AsyncExitStack) -> Side:
    url, pipe = f"quorate://{await _start(stack, QuorateSystem())}", asyncio.subprocess.PIPE
    program = Path(__file__).with_name("build_client.py")
    client = await asyncio.create_subprocess_exec(
        sys.executable, "-P", program, url, stdin=pipe, stdout=pipe, limit=1 << 24
    )
    assert client.stdin is not None, "it is a pipe"
    assert client.stdout is not None, "it is a pipe"
    requests, replies = client.stdin, client.stdout
    stack.push_async_callback(client.wait)
    stack.callback(requests.close)

    async def measure(case: str, length_s: float) -> list[float]:
        requests.write(f"{case} {length_s}\n".encode())
        if not (line := await replies.readline()):
            raise Unreachable(f"the client has ended during {case}")
        times: list[float] = json.loads(line)
        return times

    return measure


_CASES: Final = {
    _python_client: ("sync-put", "sync-get", "locks", "jobs-1", "jobs-100", "workflow"),
    _ranges: ("INCR",),
    _etcd_port: ("Put", "Range"),
}


def _p99(times: list[float]) -> float:
    return sorted(times)[len(times) * 99 // 100]


async def compare_calls(trees: Sequence[Path], round_count: int, length_s: float) -> AsyncIterator[str]:
    """Yield a line for each case and each tree after the first, with the medians of its ratios to the first tree."""
    for start, cases in _CASES.items():
        async with contextlib.AsyncExitStack() as stack:
            sides = []
            for tree in trees:
                with mock.patch.dict(os.environ, PYTHONPATH=str(tree / "src")):
                    sides.append(await start(stack))
            for case in cases:
                rounds = [[await side(case, length_s) for side in sides] for _ in range(round_count)]
                for place, tree in enumerate(trees[1:], 1):
                    rate = statistics.median(len(one[place]) / len(one[0]) for one in rounds)
                    p99 = statistics.median(_p99(one[place]) / _p99(one[0]) for one in rounds)
                    yield f"{case}, {tree}: rate × {rate:.2f}, p99 × {p99:.2f}"
