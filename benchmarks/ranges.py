"""The latency of writes during splits and moves, SQL next to plain SQLite, and the cost of compression."""

import asyncio
import contextlib
import json
import random
import statistics
import tempfile
import time
import tomllib
from typing import Any

import aiohttp
import apsw

import quorate.sql
import quorate.sync
from quorate.client import RangeKeyspace
from quorate.kernel import NodeId
from quorate.lab.bench.comparison import start_cluster
from quorate.lab.systems.quorate import QuorateSystem

_KEYSPACE = '[keyspaces.shop]\nplacement = { by = "range", split_mb = %d }\nreplication = { replicas = %d }\n'


async def _connect(stack: contextlib.AsyncExitStack, system: QuorateSystem, node: int) -> RangeKeyspace:
    return (await stack.enter_async_context(quorate.connect(f"quorate://{system.door(NodeId(node))}"))).ranges("shop")


async def _put_ms(shop: RangeKeyspace, key: bytes, size_bytes: int) -> float:
    started_at = time.perf_counter()
    await shop.put(key, bytes(size_bytes))
    return (time.perf_counter() - started_at) * 1e3


def _summary(what: str, samples: list[float]) -> str:
    median, p99 = statistics.median(samples), sorted(samples)[len(samples) * 99 // 100]
    return f"{what}: median {median:.1f} ms, p99 {p99:.1f} ms, {len(samples):,} samples"


async def measure_reshaping() -> list[str]:
    """Append to a range on two nodes, so that it splits. Then resume the third node, and write to moving ranges."""
    async with contextlib.AsyncExitStack() as stack, asyncio.timeout(150):
        await start_cluster("quorate", stack, system := QuorateSystem(extra=_KEYSPACE % (4, 2)))
        (first,) = await (await _connect(stack, system, 1)).ranges()
        shop, spare = await _connect(stack, system, first.nodes[0]), NodeId(6 - sum(first.nodes))
        await system.stop(spare, "pause")
        await asyncio.sleep(3)
        appends, splits = list[float](), list[int]()
        while len(splits) < 7 or len(appends) < splits[-1] + 5:
            appends.append(await _put_ms(shop, b"%08d" % len(appends), 16_000))
            splits += [len(appends)] * (len(await shop.ranges()) - 1 - len(splits))
        resting = [await _put_ms(shop, one.start, 100) for one in await shop.ranges() for _ in range(100)]
        await system.start(spare)
        moving = list[float]()
        while sum(spare in one.nodes for one in (await shop.ranges())) < 5:
            moving += [await _put_ms(shop, one.start, 100) for one in await shop.ranges() if one.moving_to]
    return [
        _summary("append", appends),
        _summary("slowest append around each split", [max(appends[at - 5 : at + 5]) for at in splits]),
        _summary("write at rest", resting),
        _summary("write to a moving range", moving),
    ]


def compare_sql(round_count: int, row_count: int) -> list[str]:
    """Measure a node in this process and an SQLite file in alternation."""

    def cost_us(connection: Any, text: str, run_count: int) -> float:
        started_at = time.perf_counter()
        for _ in range(run_count):
            assert connection.execute(text, [random.randrange(row_count)]).fetchall()
        return (time.perf_counter() - started_at) * 1e6 / run_count

    lines, keyspaces = [], {"shop": {"placement": {"by": "range"}}}
    with tempfile.TemporaryDirectory() as home, quorate.sync.open(f"{home}/node", keyspaces=keyspaces) as db:
        both: list[Any] = [quorate.sql.connect(db.ranges("shop"), autocommit=True), apsw.Connection(f"{home}/plain")]
        for connection in both:
            connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, n INT)")
            for first in range(0, row_count, 1_000):
                ids = json.dumps(list(range(row_count)[first : first + 1_000]))
                connection.execute("INSERT INTO t SELECT value, value FROM json_each(?)", [ids])
        for what, text, run_count, divisor in [
            ("scan, per row", "SELECT sum(n) + ? FROM t", 3, row_count),
            ("point select", "SELECT n FROM t WHERE id = ?", 200, 1),
        ]:
            rounds = [[cost_us(one, text, run_count) / divisor for one in both] for _ in range(round_count)]
            ours, theirs = map(statistics.median, zip(*rounds, strict=True))
            lines.append(f"{what}: {ours:,.2f} µs, SQLite {theirs:,.2f} µs")
    return lines


async def _totals(system: QuorateSystem, http: aiohttp.ClientSession) -> tuple[float, float, float]:
    """Return the bytes that the nodes have sent to each other, their CPU time, and the time."""
    sent_bytes = 0
    for file in system._directory.glob("node-*.toml"):
        async with http.get(f"http://{tomllib.loads(file.read_text())['listen']['http']}/status") as response:
            sent_bytes += (await response.json())["numbers"]["link_sent_bytes"]
    return sent_bytes, system.cpu_s(), time.perf_counter()


async def compare_compression(round_count: int) -> list[str]:
    """Write values of about 1 KB to clusters without and with `compress`, in alternation."""
    orders = [[{"item": random.randrange(10**5), "state": "shipped"} for _ in range(27)] for _ in range(2_048)]
    kinds = {"JSON": [json.dumps(one).encode() for one in orders], "random": [random.randbytes(1_000) for _ in orders]}
    costs: dict[str, list[list[float]]] = {}
    async with contextlib.AsyncExitStack() as stack:
        http, clusters = await stack.enter_async_context(aiohttp.ClientSession()), []
        for setting in ("compress = false", "compress = true"):
            await start_cluster(
                "quorate", stack, system := QuorateSystem(extra=_KEYSPACE % (64, 3), settings=setting + "\n")
            )
            await (shop := await _connect(stack, system, 1)).put("first", 1)
            clusters.append((setting, system, await _connect(stack, system, (await shop.ranges())[0].leader or 1)))
        for kind, values in list(kinds.items()) * round_count:
            for setting, system, shop in clusters:
                before = await _totals(system, http)
                for first in range(0, len(values), 64):
                    await asyncio.gather(*(shop.put(str(at), values[at]) for at in range(first, first + 64)))
                pairs = zip(before, await _totals(system, http), strict=True)
                costs.setdefault(f"{kind}, {setting}", []).append([(new - old) / len(values) for old, new in pairs])
    return [
        f"{name}: {1 / time_s:,.0f} writes/s, each {sent_bytes:,.0f} bytes between nodes and {cpu_s * 1e6:,.0f} µs CPU"
        for name, rounds in costs.items()
        for sent_bytes, cpu_s, time_s in [map(statistics.median, zip(*rounds, strict=True))]
    ]
