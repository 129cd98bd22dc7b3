"""What a write to one hot key costs in ranges, next to the default keyspace: `python -m benchmarks.hot_keys`."""

import asyncio
import contextlib
import importlib
import statistics
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, NamedTuple

import typer

import quorate
from benchmarks.distance import start_cluster
from quorate.base.env import Address
from quorate.base.runtime import run
from quorate.kernel import NodeId
from quorate.lab.load import percentile
from quorate.lab.systems.quorate import QuorateSystem

Write = Callable[[str], Awaitable[object]]
"""Makes one write, given the prefix of its keyspace."""

KEYSPACE = '[keyspaces.shop]\nprefix = "shop:"\nplacement = { by = "range" }\n'
_CLIENT_COUNT = 64
_SCRIPT = "redis.call('HINCRBY',KEYS[1],ARGV[1],1);return(1)"
# Inline commands of which the last has an integer reply. {p} is the prefix, and {n} the number of the client.
_COMMANDS = {
    "INCR": "INCR {p}counter",
    "LPUSH": "LPUSH {p}list {n}",
    "ZADD": "ZADD {p}scores INCR 1 {n}\r\nZCARD {p}scores",
    "script": f'EVAL "{_SCRIPT}" 1 {{p}}hash {{n}}',
    "own keys": "INCR {p}{n}",
}
CASES = ("INCR", "INCR, all nodes", "db.increment", "db.increment, all nodes", "LPUSH", "ZADD", "script", "own keys")


class Cost(NamedTuple):
    """One side of a comparison."""

    # Processor time of all nodes for one write.
    processor_us: float
    per_second: float
    p99_ms: float


class Comparison(NamedTuple):
    """The medians of one case."""

    case: str
    # The median of the paired ratios of processor time, ranges to default keyspace.
    ratio: float
    default: Cost
    ranges: Cost

    def __str__(self) -> str:
        sides = [f"{us:6,.0f} µs, {rate:6,.0f}/s, p99 {p99:5,.1f} ms" for us, rate, p99 in (self.default, self.ranges)]
        return f"{self.case:24} default {sides[0]}   ranges {sides[1]}   processor × {self.ratio:.2f}"


async def _redis_client(stack: contextlib.AsyncExitStack, door: Address, command: str, number: int) -> Write:
    reader, writer = await asyncio.open_connection(door.host, door.port)
    stack.callback(writer.close)

    async def write(prefix: str) -> None:
        writer.write(command.format(p=prefix, n=number).encode() + b"\r\n")
        while not (line := await reader.readline()).startswith(b":"):
            assert line[:1] not in (b"", b"-"), f"the write has failed: {line!r}"

    return write


async def _clients(stack: contextlib.AsyncExitStack, case: str, doors: list[Address]) -> list[Write]:
    if command := _COMMANDS.get(case):
        return [await _redis_client(stack, doors[n % len(doors)], command, n) for n in range(_CLIENT_COUNT)]

    async def increment(db: Any, prefix: str) -> None:
        await db.increment(prefix + "sum")

    dbs = [await stack.enter_async_context(quorate.connect(f"quorate://{door}")) for door in doors]
    return [partial(increment, dbs[number % len(dbs)]) for number in range(_CLIENT_COUNT)]


async def _repeat(clients: list[Write], prefix: str, seconds: float) -> list[int]:
    async def repeat(write: Write) -> None:
        while (sent_ns := time.perf_counter_ns()) < ends_ns:
            await write(prefix)
            latencies_ns.append(time.perf_counter_ns() - sent_ns)

    latencies_ns: list[int] = []
    ends_ns = time.perf_counter_ns() + seconds * 1e9
    await asyncio.gather(*map(repeat, clients))
    return latencies_ns


async def call_times(door: Address, case: str, seconds: float) -> list[float]:
    """Return the seconds that each write of a case took in ranges."""
    async with contextlib.AsyncExitStack() as stack:
        return [one / 1e9 for one in await _repeat(await _clients(stack, case, [door]), "shop:", seconds)]


async def _measure(clients: list[Write], nodes: list[Any], prefix: str, seconds: float) -> Cost:
    def nodes_s() -> float:
        return float(sum(info["used_cpu_user"] + info["used_cpu_sys"] for info in [one.info("cpu") for one in nodes]))

    before_s, began_ns = nodes_s(), time.perf_counter_ns()
    latencies_ns = await _repeat(clients, prefix, seconds)
    count, passed_s = len(latencies_ns), (time.perf_counter_ns() - began_ns) / 1e9
    return Cost((nodes_s() - before_s) * 1e6 / count, count / passed_s, percentile(sorted(latencies_ns), 0.99) / 1e6)


async def compare_hot_keys(
    cases: tuple[str, ...] = CASES[:1], round_count: int = 7, seconds: float = 1.0
) -> list[Comparison]:
    """Measure both keyspaces in alternation, with 64 clients of the leader of three nodes, or of all nodes."""
    async with contextlib.AsyncExitStack() as stack:
        system = await start_cluster("quorate", stack, QuorateSystem(extra=KEYSPACE))
        doors, redis = [system.door(NodeId(node)) for node in (1, 2, 3)], importlib.import_module("redis")
        leader = system.door((await system.leader()).node or NodeId(1))
        nodes = [stack.enter_context(redis.from_url(f"redis://{door}")) for door in doors]
        found = []
        for case in cases:
            name, _, is_spread = case.partition(", ")
            async with contextlib.AsyncExitStack() as connections:
                measure = partial(_measure, await _clients(connections, name, doors if is_spread else [leader]), nodes)
                await measure("shop:", seconds / 4)  # opens sessions, and wakes the range
                pairs = [
                    (await measure("plain:", seconds), await measure("shop:", seconds)) for _ in range(round_count)
                ]
            ratio = statistics.median(ranges.processor_us / default.processor_us for default, ranges in pairs)
            sides = [Cost(*map(statistics.median, zip(*costs, strict=True))) for costs in zip(*pairs, strict=True)]
            found.append(Comparison(case, ratio, *sides))
    return found


def main(only: str = "", rounds: int = 5, seconds: float = 1.0) -> None:
    """Print the cases whose name contains a text."""
    cases = tuple(case for case in CASES if only in case)
    if not cases:
        raise typer.BadParameter(f"no case contains {only!r} (known: {'; '.join(CASES)})")
    typer.echo("\n".join(map(str, run(compare_hot_keys(cases, rounds, seconds)) or [])))


if __name__ == "__main__":
    typer.run(main)
