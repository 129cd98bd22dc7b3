"""How cost grows with the data: three nodes with default settings, at several sizes.

The load comes from redis-benchmark. Another client writes to a second node every 10 ms and reports its longest wait.
The heap is the anonymous resident memory of a process; the mapped state file is the kernel's cache and does not count.
"""

import asyncio
import contextlib
import os
import re
import shutil
import statistics
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from quorate.kernel import NodeId, errors
from quorate.lab.bench.comparison import start_cluster
from quorate.lab.systems.quorate import QuorateSystem
from quorate.lab.systems.redis_client import RedisClient

VALUE_BYTES = 256
# `k:` and the twelve digits of redis-benchmark.
KEY_BYTES = 14
_NODES = [NodeId(node) for node in (1, 2, 3)]
_TIMEOUT_S = 120


@dataclass
class Row:
    """What was observed during one step."""

    length_s: float = 0
    cpu_s: float = 0
    wait_ms: float = 0
    # What other virtual machines took from all cores during that wait.
    wait_stolen_ms: float = 0
    heap_mb: float = 0
    error_count: int = 0
    election_count: int = 0


class Cluster(QuorateSystem):
    """Three nodes whose steps are measured and reported."""

    def __init__(self, report: Callable[[str], None]) -> None:
        super().__init__()
        self.report = report
        self.rows: list[Row] = []

    async def ask(self, *words: str | int) -> Any:
        """Return the reply to a command on a new connection."""
        async with self._connect(_NODES[0]) as client:
            return await client.command(*words)

    @contextlib.asynccontextmanager
    async def _connect(self, node: NodeId) -> AsyncIterator[RedisClient]:
        client = RedisClient(partial(self.door, node), timeout_s=_TIMEOUT_S)
        try:
            yield client
        finally:
            await client.close()

    def state_files(self) -> list[Path]:
        """Return the state files of all nodes."""
        return list(self._directory.glob("node-*/state/*/data.mdb"))

    def heap_mb(self) -> float:
        """Return the largest heap of a node."""
        texts = (Path(f"/proc/{pid}/status").read_text(encoding="utf-8") for pid in self._children.pids().values())
        return max(int(size) for text in texts for size in re.findall(r"RssAnon:\s+(\d+)", text)) * 1024 / 1e6

    def disk_mb(self) -> float:
        """Return the largest data directory of a node."""
        return max(sum(path.stat().st_blocks for path in self._home(node).rglob("*")) for node in _NODES) * 512 / 1e6

    async def load(self, count: int, *command: str) -> None:
        """Send a command many times; `__rand_int__` in it is a random number."""
        host, port = self.door(_NODES[0]).host, self.door(_NODES[0]).port
        options = f"-h {host} -p {port} -q -c 8 -P 32 -n {count} -r {2 * 10**9}".split()
        child = await asyncio.create_subprocess_exec(
            "redis-benchmark", *options, *command, stdout=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.PIPE
        )
        _, complaint = await child.communicate()
        if child.returncode:
            raise errors.Refused(complaint.decode().strip()[-120:])

    async def restart(self) -> float:
        """Return the seconds from a start of all nodes to the first write: a median, because elections are random."""
        return statistics.median([await self._restart_once() for _ in range(3)])

    async def _restart_once(self) -> float:
        for node in _NODES:
            await self.stop(node, "terminate")
        await _until(lambda: asyncio.sleep(0, not any(map(self._children.is_running, _NODES))))
        started_at = time.monotonic()
        for node in _NODES:
            await self.start(node)
        await _until(lambda: self.ask("SET", "up", 1))
        return time.monotonic() - started_at

    @contextlib.asynccontextmanager
    async def step(self, label: str) -> AsyncIterator[Row]:
        """Measure a block, and report it."""
        row, term, cpu_s, started_at = Row(), await self._term(), self.cpu_s(), time.monotonic()
        is_over, stolen_s = asyncio.Event(), _stolen_s()
        probes = asyncio.create_task(self._probe(row, is_over))
        try:
            yield row
        except errors.OperationError as error:
            label += f" FAILED ({error})"
        finally:
            row.length_s, row.cpu_s = time.monotonic() - started_at, self.cpu_s() - cpu_s
            is_over.set()
            await probes
        stolen_s = _stolen_s() - stolen_s
        row.election_count = await self._term() - term
        self.rows.append(row)
        theft = f"; other virtual machines took {stolen_s:.1f} s, {row.wait_stolen_ms:.0f} ms of it in that wait"
        self.report(
            f"{label}: {row.length_s:.1f} s, {row.cpu_s:.1f} s of CPU; heap at most {row.heap_mb:.0f} MB; another "
            f"client waited {row.wait_ms:.0f} ms, {row.error_count} errors, {row.election_count} elections"
            + (theft if stolen_s > 0.05 * max(1, row.length_s) or row.wait_stolen_ms > max(10, row.wait_ms / 4) else "")
        )

    async def _term(self) -> int:
        await self.leader()  # after a restart, the first request only finds that its connection is lost
        return (await self.leader()).term

    async def _probe(self, row: Row, is_over: asyncio.Event) -> None:
        async with self._connect(_NODES[1]) as client:
            while not is_over.is_set():
                started_at, stolen_s = time.monotonic(), _stolen_s()
                try:
                    await client.command("SET", "probe", 1)
                except errors.OperationError:
                    row.error_count += 1
                if (wait_ms := (time.monotonic() - started_at) * 1e3) > row.wait_ms:
                    row.wait_ms, row.wait_stolen_ms = wait_ms, (_stolen_s() - stolen_s) * 1e3
                row.heap_mb = max(row.heap_mb, self.heap_mb())
                await asyncio.sleep(0.01)


def _stolen_s() -> float:
    """Return how long the processors of this virtual machine have waited for its host."""
    return int(Path("/proc/stat").read_text(encoding="utf-8").split()[8]) / os.sysconf("SC_CLK_TCK")


async def _until(check: Callable[[], Awaitable[object]]) -> None:
    """Poll another process until a check neither fails nor is false."""
    async with asyncio.timeout(5 * _TIMEOUT_S):
        while True:
            with contextlib.suppress(errors.OperationError):
                if await check():
                    return
            await asyncio.sleep(0.02)


@contextlib.asynccontextmanager
async def _cluster(report: Callable[[str], None], rows: list[Row]) -> AsyncIterator[Cluster]:
    async with contextlib.AsyncExitStack() as stack:
        cluster = Cluster(report)
        await start_cluster("quorate", stack, cluster)
        yield cluster
        rows += cluster.rows


async def _load_keys(cluster: Cluster, key_count: int) -> Row:
    async with cluster.step(f"load {key_count:,} keys of {VALUE_BYTES} bytes with an expiry") as load:
        await cluster.load(key_count, "SET", "k:__rand_int__", "v" * VALUE_BYTES, "EX", "86400")
    return load


async def _measure_keys(cluster: Cluster, key_count: int) -> Row:
    """Load keys, restart and flush; return the row of the load."""
    empty_s = await cluster.restart()
    load = await _load_keys(cluster, key_count)
    disk_mb, data_mb = cluster.disk_mb(), await cluster.ask("DBSIZE") * (KEY_BYTES + VALUE_BYTES) / 1e6
    cluster.report(f"  disk of a node / bytes of data: {disk_mb / data_mb:.2f} ({disk_mb:.0f} MB)")
    full_s = await cluster.restart()
    cluster.report(f"  first write after a restart / with an empty store: {full_s / empty_s:.2f} ({full_s:.1f} s)")
    async with cluster.step("  first page of SCAN"):
        await cluster.ask("SCAN", 0)

    async def has_shrunk() -> bool:
        return all(path.stat().st_size < 32 << 20 for path in cluster.state_files())

    async with cluster.step("  FLUSHDB, until the state files have shrunk"):
        await cluster.ask("FLUSHDB")
        await _until(has_shrunk)
    return load


async def _measure_bulk(cluster: Cluster, key_count: int, element_count: int) -> None:
    async def is_empty() -> bool:
        return bool(await cluster.ask("DBSIZE") <= 1)

    async with cluster.step(f"load {key_count:,} keys of 2 s, until all are removed"):
        await cluster.load(key_count, "SET", "k:__rand_int__", "v", "EX", "2")
        await _until(is_empty)
    if element_count:
        async with cluster.step(f"{3 * element_count // 10:,} tasks of 700 bytes in one list"):
            await cluster.load(3 * element_count // 10, "LPUSH", "celery", "t" * 700)
        async with cluster.step(f"leaderboard of {element_count:,}"):
            await cluster.load(element_count, "ZADD", "board", "__rand_int__", "p:__rand_int__")


async def measure_growth(key_counts: Sequence[int], element_count: int, report: Callable[[str], None]) -> None:
    """Report each figure as soon as it is known. An `element_count` of 0 leaves the collections out."""
    if shutil.which("redis-benchmark") is None:
        raise errors.UsageError("redis-benchmark is not on the PATH; Debian has it in the package redis-tools")
    rows: list[Row] = []
    async with _cluster(report, rows) as cluster:
        small = [await _measure_keys(cluster, key_counts[0])]
    for key_count in key_counts[1:]:
        async with _cluster(report, rows) as cluster:
            large = await _measure_keys(cluster, key_count)
        # The first size takes only seconds, so one run of it would decide the ratio by chance.
        for _ in range(2):
            async with _cluster(report, rows) as cluster:
                small.append(await _load_keys(cluster, key_counts[0]))
        length_s, cpu_s = (statistics.median(getattr(row, name) for row in small) for name in ("length_s", "cpu_s"))
        report(
            f"time to load {key_count:,} keys / median of {key_counts[0]:,}: {large.length_s / length_s:.1f} "
            f"(CPU: {large.cpu_s / cpu_s:.1f})"
        )
    async with _cluster(report, rows) as cluster:
        await _measure_bulk(cluster, key_counts[0], element_count)
    wait_ms, election_count = max(row.wait_ms for row in rows), sum(row.election_count for row in rows)
    report(f"longest wait of another client: {wait_ms:.0f} ms; {election_count} elections")
