"""Run a plan on real processes: one `quorate serve` per node, with clients on the Redis port of every node.

Load, scenarios, link delays, measurements and checks are the same as in simulation. The differences:

- Links between nodes pass through TCP proxies. Order is kept, and data sent during a partition arrives after it heals.
- A power failure of a zone is simulated by killing its processes.
- The machine adds delays of its own, so latency and staleness are not predicted.
- Runs are not reproducible.
"""

import asyncio
import contextlib
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from pathlib import Path
from random import Random
from typing import Any

import uvloop

from quorate.kernel import SECOND, Duration, NodeId, Seeds, errors
from quorate.lab.compare.card import run_here
from quorate.lab.compare.deployment import Done, Target
from quorate.lab.compare.load import AUDIT_PAUSE, Clients
from quorate.lab.compare.measures import measure
from quorate.lab.compare.plan import RunPlan
from quorate.lab.compare.results import Observed, RunResult
from quorate.lab.compare.scenarios import SLOW_JITTER, SLOW_LATENCY, zone_of
from quorate.lab.compare.spec import Design, LeaderlessDesign, MultiLeaderDesign, OrderedDesign, check_fits
from quorate.lab.processes import Conditions, Links
from quorate.lab.systems import Client, QuorateSystem

READY_BOUND_S = 30.0
# Probes of a restarted node until it serves, and the pause between them.
RETURN_ATTEMPT_COUNT = 100
RETURN_PAUSE_S = 0.1
# Connections per node.
CLIENTS_MAX = 64


def run_real(plan: RunPlan) -> RunResult:
    """Run a plan on real processes on this machine and return the measurements.

    Raises:
        UsageError: the plan is invalid, or the redis package is not installed.
        Unreachable: the cluster did not become ready.

    Complexity: the plan's duration plus a few seconds.
    """
    check_fits(plan.design, plan.node_count)
    if plan.fault.skewed:
        raise errors.UsageError(
            "the fault skew is available only in simulation; for real processes use `quorate lab trial`"
        )
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        return runner.run(_Real(plan).run())


def run_really(
    plans: Sequence[RunPlan] = (),
    on_done: Callable[[int], None] = lambda _: None,
    *,
    run: Callable[[RunPlan], RunResult] = run_real,
) -> list[RunResult]:
    """Execute runs one after another on real processes. A `Runner`."""
    return run_here(plans, on_done, run=run)


def configuration_of(design: Design, node_count: int) -> str:
    """Return the part of a node's configuration that defines the design, as a keyspace in database 0."""
    if not isinstance(design, LeaderlessDesign):
        interval_ms = max(1, design.election_ms // 5)
        return f"[timing]\nelection_timeout_ms = {design.election_ms}\nheartbeat_interval_ms = {interval_ms}\n"
    if isinstance(design, MultiLeaderDesign):
        return f'[keyspaces.compared]\ndatabase = 0\nconflicts = "{design.rule}"\nreplication.by = "multi-leader"\n'
    lines = [
        *("[keyspaces.compared]", "database = 0", f'conflicts = "{design.rule}"'),
        *(["acknowledge = false"] if design.w == "NONE" else []),
        *("[keyspaces.compared.replication]", 'by = "leaderless"', f"replicas = {design.n}"),
        f"read = {_level(design.r)}",
        f"write = {_level(design.w)}" if design.w != "NONE" else 'write = "ONE"',
        f"sloppy = {str(design.sloppy).lower()}",
        f'read_repair = "{design.repair}"',
        f"anti_entropy = {str(design.anti_entropy).lower()}",
        *(["speculative_delay_ms = 0"] if design.eager else []),
        *([] if design.hints else ["hint_count_max = 0"]),
    ]
    for node in range(1, node_count + 1):
        lines += [f"[nodes.{node}]", f'zone = "zone {zone_of(node, node_count) + 1}"']
    return "\n".join(lines) + "\n"


def _level(level: str) -> str:
    return level if level.isdigit() else f'"{level}"'


class _Real(Target):
    """One run on real processes."""

    def __init__(self, plan: RunPlan) -> None:
        self.plan = plan
        self.nodes = tuple([NodeId(node) for node in range(1, plan.node_count + 1)])
        self.seeds = Seeds(plan.seed)
        self.links = Links(self.nodes, rng=self.seeds.stream("links"))
        # The same link delays as in simulation, in addition to the machine's own.
        network = plan.network
        self.usual = Conditions(delay_s=network.latency / SECOND, jitter_s=network.jitter / SECOND)
        has_leases = isinstance(plan.design, OrderedDesign) and plan.design.lease
        self.system = QuorateSystem(
            settings="lease_reads = true\n" if has_leases else "",
            design=plan.design.protocol if isinstance(plan.design, OrderedDesign) else "raft",
            extra=configuration_of(plan.design, plan.node_count),
            timeout_s=plan.load.timeout / SECOND,
        )
        self.down: list[NodeId] = []
        self._free: dict[int, list[Client]] = {node: [] for node in self.nodes}
        self._slots = {int(node): asyncio.Semaphore(CLIENTS_MAX) for node in self.nodes}
        self._tasks: dict[asyncio.Task[None], None] = {}

    async def run(self) -> RunResult:
        """Start the cluster, run all phases and return the measurements."""
        with tempfile.TemporaryDirectory(prefix="quorate-compare-") as directory:
            try:
                await self.system.setup(Path(directory), self.nodes, self.links)
                self.links.change_all(self.usual)
                for node in self.nodes:
                    await self.system.start(node)
                await self._wait_until_ready()
                return await self._measured()
            finally:
                for client in [client for clients in self._free.values() for client in clients]:
                    await client.close()
                await self.system.close()
                await self.links.close()

    async def _measured(self) -> RunResult:
        clients, before = Clients(self.plan, self), self._passed_bytes()
        began_at = self.now()
        clients.begin()
        nemesis = asyncio.get_running_loop().create_task(self._inject_fault(began_at))
        try:
            await self._until(began_at + self.plan.timeline.end)
            observed = Observed(bytes=self._passed_bytes() - before)
            await nemesis
        finally:
            nemesis.cancel()
        await asyncio.gather(*self._tasks)
        for _ in clients.search():
            await asyncio.gather(*self._tasks)
            await asyncio.sleep(AUDIT_PAUSE / SECOND)
        return measure(self.plan, clients.recorder, observed, clients.audit(), is_real=True)

    # Start.

    async def _wait_until_ready(self) -> None:
        """Wait until every node serves and, for designs with a leader, node 1 leads."""
        deadline = asyncio.get_running_loop().time() + READY_BOUND_S
        while asyncio.get_running_loop().time() < deadline:
            outcomes = await asyncio.gather(*[self._probe(node) for node in self.nodes], return_exceptions=True)
            seen = await self.system.leader()
            if not any(isinstance(outcome, BaseException) for outcome in outcomes):
                if isinstance(self.plan.design, LeaderlessDesign) or seen.node == 1:
                    return
                if seen.node is not None:
                    with contextlib.suppress(errors.OperationError):
                        await self.system.administer(seen.node, "QUORATE.TRANSFER", 1)
            if trouble := self.system.trouble():
                raise errors.Unreachable(trouble)
            await asyncio.sleep(0.2)
        raise errors.Unreachable(f"the cluster did not become ready within {READY_BOUND_S:.0f} s")

    async def _probe(self, node: NodeId) -> None:
        async with self._client(node) as client:
            await client.write(f"probe-{node}", 1)

    def _passed_bytes(self) -> int:
        pairs = [(a, b) for a in self.nodes for b in self.nodes if a != b]
        return sum([self.links.direction(a, b).passed_bytes for a, b in pairs])

    # Faults.

    async def _inject_fault(self, began_at: int) -> None:
        scenario, timeline = self.plan.fault, self.plan.timeline
        await self._until(began_at + timeline.calm)
        try:
            for source, target in scenario.cuts:
                self.links.change(Conditions(cut=True), source=NodeId(source), target=NodeId(target))
            slow = Conditions(delay_s=SLOW_LATENCY / SECOND, jitter_s=SLOW_JITTER / SECOND)
            for node in [NodeId(node) for node in scenario.slow]:
                for other in [other for other in self.nodes if other != node]:
                    self.links.change(slow, source=node, target=other)
                    self.links.change(slow, source=other, target=node)
            self.down = [NodeId(node) for node in (*scenario.killed, *scenario.unpowered)]
            for node in self.down:
                await self.system.stop(node, "crash")
            await self._until(began_at + timeline.heal_at)
        finally:
            self.links.change_all(self.usual)
            for node in list(self.down):
                await self.system.start(node)
                self._begin(self._wait_for_return(node))

    async def _wait_for_return(self, node: NodeId) -> None:
        """Send clients to a restarted node again as soon as it serves."""
        for _ in range(RETURN_ATTEMPT_COUNT):
            with contextlib.suppress(errors.QuorateError, OSError):
                await self._probe(node)
                break
            await asyncio.sleep(RETURN_PAUSE_S)
        self.down.remove(node)

    async def _until(self, at_ns: int) -> None:
        await asyncio.sleep(max(0.0, (at_ns - self.now()) / SECOND))

    # What the load generator needs.

    def now(self) -> int:
        """Return the monotonic time."""
        return round(asyncio.get_running_loop().time() * SECOND)

    def at(self, at_ns: int, call: Callable[[], None]) -> None:
        """Make a call at a time."""
        asyncio.get_running_loop().call_at(at_ns / SECOND, call)

    def random(self, *names: str | int) -> Random:
        """Return the random stream with a name."""
        return self.seeds.stream(*names)

    def is_running(self, node: int) -> bool:
        """Whether a node has returned from its last crash."""
        return node not in self.down

    def read(self, node: int, key: str, timeout: Duration, done: Done) -> None:
        """Read a key through a client of a node."""
        self._begin(self._ask(node, lambda client: client.read(key), timeout, done))

    def write(self, node: int, key: str, value: int, timeout: Duration, done: Done) -> None:
        """Write a key through a client of a node."""
        self._begin(self._ask(node, lambda client: client.write(key, value), timeout, done))

    def _begin(self, operation: Coroutine[Any, Any, None]) -> None:
        task = asyncio.get_running_loop().create_task(operation)
        self._tasks[task] = None
        task.add_done_callback(lambda done: self._tasks.pop(done, None))

    async def _ask(
        self, node: int, ask: Callable[[Client], Awaitable[int | None]], timeout: Duration, done: Done
    ) -> None:
        try:
            async with asyncio.timeout(timeout / SECOND), self._client(node) as client:
                result = await ask(client)
        except TimeoutError:
            done(None, errors.TimedOut(f"no answer within {timeout / SECOND:g} s"))
        except (errors.QuorateError, OSError, ValueError) as error:
            done(None, error)
        else:
            done(result, None)

    @contextlib.asynccontextmanager
    async def _client(self, node: int) -> AsyncIterator[Client]:
        """Lend a client of a node; wait if all are busy. After an error it is closed, because its answer may follow."""
        async with self._slots[node]:
            client = self._free[node].pop() if self._free[node] else self.system.client(node - 1)
            try:
                yield client
            except BaseException:
                await client.close()
                raise
            finally:
                self._free[node].append(client)
