"""Compare local clusters on the same machine with the same load generator, in alternating measurements.

On a busy machine, only ratios between consecutive measurements are meaningful. So the systems are measured in turn, a
ratio is computed for each pair, and the result is the median of these ratios. Nodes connect directly, without proxies.
"""

import asyncio
import contextlib
import random
import shutil
import statistics
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import uvloop
from rich.console import Console
from rich.table import Table

from quorate.base.env import Address
from quorate.kernel import MILLISECOND, NodeId, errors
from quorate.lab.bench.generator import LoadOptions, LoadResult
from quorate.lab.processes import Links
from quorate.lab.systems import EtcdSystem, QuorateSystem, RedisSystem
from quorate.lab.systems.process_system import StartedSystem
from quorate.protocols.ordering import DESIGNS

_START_TIMEOUT_S = 90.0
# CPU usage from which the generator may be the bottleneck, in cores.
_BUSY = 0.9
_KINDS = ("write", "read")
# Name → adapter, program, and protocol of the load generator.
_SYSTEMS: Mapping[str, tuple[Callable[[], StartedSystem], str, str]] = {
    "quorate": (QuorateSystem, sys.executable, "redis"),
    **{name: (partial(QuorateSystem, design=name), sys.executable, "redis") for name in DESIGNS},
    "etcd": (EtcdSystem, "etcd", "grpc"),
    "redis": (RedisSystem, "redis-server", "redis-wait"),
}


@dataclass(frozen=True, kw_only=True)
class BenchOptions:
    """Settings of a benchmark."""

    # The first system is compared with each of the others. Systems that are not installed are skipped with a message.
    systems: tuple[str, ...] = ("quorate", "etcd", "redis")
    client_counts: tuple[int, ...] = (1, 16, 64, 256)
    kinds: tuple[str, ...] = ("write", "read")
    round_count: int = 3
    measure_s: float = 2.0
    value_bytes: int = 256


class Measurement(msgspec.Struct, frozen=True, kw_only=True):
    """One run of the generator against one cluster."""

    system: str
    kind: str
    client_count: int
    round: int
    load: LoadResult
    # CPU usage of all server processes, in cores.
    server_cpu: float
    node_cpu: dict[NodeId, float] = {}


@dataclass(kw_only=True)
class BenchResult:
    """All measurements in chronological order."""

    options: BenchOptions
    systems: tuple[str, ...]
    measurements: list[Measurement] = field(default_factory=list)

    def of(self, system: str, kind: str, client_count: int) -> list[Measurement]:
        """Return all rounds for one system, kind of load and number of clients."""
        wanted = (system, kind, client_count)
        return [m for m in self.measurements if (m.system, m.kind, m.client_count) == wanted]

    def ratios(self, system: str, kind: str, client_count: int) -> list[float]:
        """Return the rate of the first system divided by that of another, per round."""
        first, other = self.of(self.systems[0], kind, client_count), self.of(system, kind, client_count)
        return [a.load.per_second / max(b.load.per_second, 1e-9) for a, b in zip(first, other, strict=True)]


class DirectLinks(Links):
    """Links without proxies: nodes connect directly."""

    async def route_shared(self, target: NodeId, address: Address, **_options: Any) -> Address:
        """Return the address itself."""
        del target
        return address


def run_bench(options: BenchOptions, *, console: Console | None = None) -> BenchResult:
    """Start the clusters, measure them in turn, and print each round and the medians.

    Raises:
        UsageError: an option is invalid, or none of the systems is installed.
        Refused: a cluster answered all requests with errors.
        Unreachable: a cluster did not become ready.
    """
    console = console if console is not None else Console()
    _check(options)
    options = replace(options, client_counts=tuple(dict.fromkeys(options.client_counts)))
    present = tuple(name for name in dict.fromkeys(options.systems) if shutil.which(_SYSTEMS[name][1]) is not None)
    for name in options.systems:
        if name not in present:
            console.print(f"{name} is skipped: {_SYSTEMS[name][1]} is not on the PATH", highlight=False)
    if not present:
        raise errors.UsageError("nothing to measure: none of the systems is installed")
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        result = runner.run(_run(options, present, console))
    print_result(console, result)
    return result


def _check(options: BenchOptions) -> None:
    for what, names, known in (("kind of load", options.kinds, _KINDS), ("system", options.systems, _SYSTEMS)):
        if unknown := [name for name in names if name not in known]:
            raise errors.UsageError(f"unknown {what} {unknown[0]!r} (known: {', '.join(known)})")
    for name in ("client_counts", "round_count", "measure_s"):
        given = getattr(options, name)
        if not all(number > 0 for number in (given if name == "client_counts" else [given])):
            raise errors.UsageError(f"{name} must be above 0, got {given!r}")


async def _run(options: BenchOptions, names: Sequence[str], console: Console) -> BenchResult:
    result = BenchResult(options=options, systems=tuple(names))
    async with contextlib.AsyncExitStack() as stack:
        clusters = {name: await start_cluster(name, stack) for name in names}
        for name in names:  # so that reads find every key
            await measure(clusters[name], name, "fill", 64, 0, options)
        for kind in options.kinds:
            for client_count in options.client_counts:
                for number in range(1, options.round_count + 1):
                    for name in names:
                        found = await measure(clusters[name], name, kind, client_count, number, options)
                        if found.load.error_count and not found.load.per_second:
                            raise errors.Refused(f"every {kind} on {name} failed: {found.load.first_error}")
                        result.measurements.append(found)
                    _print_round(console, result, kind, client_count, number)
    return result


async def start_cluster(
    name: str,
    stack: contextlib.AsyncExitStack,
    system: StartedSystem | None = None,
    *,
    node_count: int = 0,
    links: Callable[..., Links] = DirectLinks,
) -> StartedSystem:
    """Start nodes, by default three or as many as the design needs, and wait for a leader. The stack stops them."""
    system = system or _SYSTEMS[name][0]()
    node_count = node_count or (system.design.machine.NODE_COUNTS[0] if isinstance(system, QuorateSystem) else 3)
    nodes = [NodeId(node) for node in range(1, node_count + 1)]
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix=f"quorate-bench-{name}-")))
    stack.push_async_callback(system.close)  # before the directory goes: nodes write until they stop
    await system.setup(directory, nodes, links(nodes, rng=random.Random(0)))
    for node in nodes:
        await system.start(node)
    try:
        async with asyncio.timeout(_START_TIMEOUT_S):
            # Polling is necessary, because the state is in other processes.
            while len((seen := await system.leader()).answered) < len(nodes) or seen.node is None:  # noqa: ASYNC110
                await asyncio.sleep(0.1)
    except TimeoutError as cause:
        raise errors.Unreachable(f"{name} had no leader within {_START_TIMEOUT_S:.0f} s") from cause
    return system


async def measure(
    system: StartedSystem,
    name: str,
    kind: str,
    client_count: int,
    number: int,
    options: BenchOptions,
    *,
    node: NodeId | None = None,
) -> Measurement:
    """Run the load generator once against a node of a cluster, by default its leader."""
    leader = node or (await system.leader()).node
    if leader is None:
        raise errors.Unreachable(f"{name} has no leader")
    door = system.door(leader)
    wanted = LoadOptions(
        protocol=_SYSTEMS[name][2],
        kind=kind,
        host=door.host,
        port=door.port,
        client_count=client_count,
        value_bytes=options.value_bytes,
        measure_s=options.measure_s,
    )
    generator = await asyncio.create_subprocess_exec(
        *(sys.executable, "-c", "from quorate.lab.bench.generator import main; main()"),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
    )
    loop = asyncio.get_running_loop()
    assert generator.stdin is not None, "standard input and output must be pipes"
    assert generator.stdout is not None, "standard input and output must be pipes"
    try:
        generator.stdin.write(msgspec.json.encode(wanted))
        generator.stdin.close()
        await generator.stdout.readline()
        cpu_s, by_node, begin = system.cpu_s(), system.cpu_s_by_node(), loop.time()
        answer = await generator.stdout.read()
        server_cpu = (system.cpu_s() - cpu_s) / (loop.time() - begin)
        node_cpu = {one: (used - by_node[one]) / options.measure_s for one, used in system.cpu_s_by_node().items()}
        await generator.wait()
    finally:
        if generator.returncode is None:
            generator.kill()
            await generator.wait()
    load = msgspec.json.decode(answer, type=LoadResult)
    return Measurement(
        system=name,
        kind=kind,
        client_count=client_count,
        round=number,
        load=load,
        server_cpu=server_cpu,
        node_cpu=node_cpu,
    )


def _print_round(console: Console, result: BenchResult, kind: str, client_count: int, number: int) -> None:
    last = [result.of(name, kind, client_count)[-1] for name in result.systems]
    words = ", ".join(f"{m.system} {m.load.per_second:,.0f}/s" for m in last)
    ratios = ", ".join(f"{m.system} × {last[0].load.per_second / max(m.load.per_second, 1e-9):.2f}" for m in last[1:])
    console.print(
        f"{kind}s, {client_count} clients, round {number}: {words}{'; ' if ratios else ''}{ratios}",
        highlight=False,
        soft_wrap=True,
    )
    for m in last:
        if m.load.error_count:
            console.print(f"  {m.system}: {m.load.error_count:,} errors, first: {m.load.first_error}", markup=False)


def print_result(console: Console, result: BenchResult) -> None:
    """Print the medians, and the ratios of the first system to each other system."""
    title = f"3 nodes (4 for Byzantine designs), {result.options.value_bytes}-byte values, medians of the rounds"
    table = Table(title=title, box=None, padding=(0, 2, 0, 0), header_style="dim", title_justify="left")
    ratio_heading = f"{result.systems[0]} / this, pair by pair"
    for name in ("", "clients", "system", "per s", "p50 ms", "p99 ms", "cpu", "load cpu", ratio_heading):
        is_text = name in {"", "system", ratio_heading}
        table.add_column(name, justify="left" if is_text else "right", no_wrap=name != ratio_heading)
    busy = False
    for kind in result.options.kinds:
        for client_count in result.options.client_counts:
            for name in result.systems:
                found = result.of(name, kind, client_count)
                loads = [m.load for m in found]
                generator = statistics.median(load.cpu for load in loads)
                busy = busy or generator > _BUSY
                ratios = [] if name == result.systems[0] else sorted(result.ratios(name, kind, client_count))
                table.add_row(
                    f"{kind}s",
                    str(client_count),
                    name,
                    f"{statistics.median(load.per_second for load in loads):,.0f}",
                    f"{statistics.median(load.p50_ns for load in loads) / MILLISECOND:.2f}",
                    f"{statistics.median(load.p99_ns for load in loads) / MILLISECOND:.2f}",
                    f"{statistics.median(m.server_cpu for m in found):.2f}",
                    f"{generator:.2f}{' !' if generator > _BUSY else ''}",
                    f"{statistics.median(ratios):.2f}  ({' '.join(f'{ratio:.2f}' for ratio in ratios)})"
                    if ratios
                    else "",
                )
    console.print(table)
    console.print(
        "cpu, load cpu: cores used by all servers and by the load generator. "
        "Clients use the leader, with one request in flight each. "
        "redis: a primary with two replicas, appendfsync always, WAIT 1 after each SET; reads are local. "
        "etcd: gRPC.",
        highlight=False,
    )
    if busy:
        console.print(
            f"!: the generator used more than {_BUSY:.0%} of a core, so the rate is a lower bound", highlight=False
        )
