"""Clusters that run from different source trees, in alternating measurements: before and after a change.

The speed of a shared machine changes within a second, so the clusters take turns of a tenth of that. Two clusters of
one build differ too, so each round starts new ones.
"""

import asyncio
import contextlib
import gc
import os
import statistics
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple
from unittest import mock

from quorate.client import encode_request
from quorate.kernel.errors import Refused
from quorate.lab.bench.comparison import BenchOptions, measure, start_cluster
from quorate.lab.bench.connections import RedisRequester, Sink
from quorate.lab.bench.generator import Keys
from quorate.lab.load import percentile
from quorate.lab.systems import QuorateSystem
from quorate.lab.systems.process_system import StartedSystem

_TURN_S: Final = 0.1
_WARM_UP_S: Final = 0.02


class _Result(NamedTuple):
    rate: float
    cpu_per_request: float
    p99: float


class _Load(Sink):
    """Clients of one cluster, which send only during its turns."""

    def __init__(self, cluster: StartedSystem) -> None:
        super().__init__()
        self._cluster = cluster
        self._clients: list[RedisRequester] = []
        self._busy_count = self._answered_count = 0
        self._length_s = self._cpu_s = 0.0
        self._idle = asyncio.Event()

    async def connect(self, kind: str, count: int, value: bytes, stack: contextlib.ExitStack) -> None:
        leader, keys = (await self._cluster.leader()).node, Keys()
        if leader is None:
            raise Refused("a cluster has lost its leader")
        door, loop = self._cluster.door(leader), asyncio.get_running_loop()
        name, rest = (b"SET", [value]) if kind == "write" else (b"GET", [])
        reply = b"+OK\r\n" if kind == "write" else b"$%d\r\n%b\r\n" % (len(value), value)

        def new_client() -> RedisRequester:
            return RedisRequester(self, lambda: encode_request([name, keys(), *rest]), answer_bytes=len(reply))

        for _ in range(count):
            _, client = await loop.create_connection(new_client, door.host, door.port)
            stack.callback(client.close)
            self._clients.append(client)
        self._cpu_s = self._cluster.cpu_s()

    def answered(self, begin_ns: int, now_ns: int) -> None:
        super().answered(begin_ns, now_ns)
        self._answered_count += 1
        self._busy_count -= self.is_over
        if not self._busy_count:
            self._idle.set()

    def failed(self, words: str) -> None:
        super().failed(words)
        self._idle.set()

    async def take_turn(self) -> None:
        self.is_over, self._busy_count = False, len(self._clients)
        self._idle.clear()
        for client in self._clients:
            client.send()
        await asyncio.sleep(_WARM_UP_S)
        self.is_measuring, began_at = True, time.perf_counter()
        await asyncio.sleep(_TURN_S)
        self.is_over = True
        await self._idle.wait()  # the requests that are still open count, because they are often the slow ones
        self.is_measuring = False
        self._length_s += time.perf_counter() - began_at
        if self.error_count:
            raise Refused(f"a request has failed: {self.first_error}")

    def result(self) -> _Result:
        cpu_per_request = (self._cluster.cpu_s() - self._cpu_s) / self._answered_count
        p99_ns = percentile(sorted(self.latencies_ns), 0.99)
        return _Result(len(self.latencies_ns) / self._length_s, cpu_per_request, p99_ns)


async def _in_turns(clusters: list[StartedSystem], kind: str, count: int, options: BenchOptions) -> list[_Result]:
    loads = [_Load(cluster) for cluster in clusters]
    with contextlib.ExitStack() as stack:
        for load in loads:
            await load.connect(kind, count, b"v" * options.value_bytes, stack)
        gc.disable()  # a pause of this process would count as latency
        stack.callback(gc.enable)
        for number in range(max(1, round(options.measure_s / _TURN_S))):
            for load in loads[:: -1 if number % 2 else 1]:
                await load.take_turn()
        return [load.result() for load in loads]


async def compare_builds(trees: Sequence[Path], options: BenchOptions) -> list[str]:
    """Return a line for each tree after the first and each load, with the medians of its ratios to the first tree."""
    found = {(kind, count): list[list[_Result]]() for kind in options.kinds for count in options.client_counts}
    for _ in range(options.round_count):
        async with contextlib.AsyncExitStack() as stack:
            clusters = []
            for tree in trees:
                with mock.patch.dict(os.environ, PYTHONPATH=str(tree / "src")):
                    clusters.append(await start_cluster("quorate", stack, QuorateSystem(has_admin=False)))
                await measure(clusters[-1], "quorate", "fill", 64, 0, options)
            for (kind, count), rounds in found.items():
                rounds.append(await _in_turns(clusters, kind, count, options))
    lines = []
    for (kind, count), rounds in found.items():
        for place, tree in enumerate(trees[1:], 1):
            rates, costs, p99s = ([one[place][field] / one[0][field] for one in rounds] for field in range(3))
            rate, cost, p99 = map(statistics.median, (rates, costs, p99s))
            ratios = f"rate × {rate:.2f}, CPU per request × {cost:.2f}, p99 × {p99:.2f}"
            lines.append(f"{kind}s, {count} clients, {tree}: {ratios} ({min(p99s):.2f} to {max(p99s):.2f})")
    return lines
