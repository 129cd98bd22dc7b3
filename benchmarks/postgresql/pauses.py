"""The longest time without an acknowledged commit, around each fault of the primary."""

import asyncio
import contextlib
import itertools
import statistics
import time
from collections.abc import AsyncIterator, Callable

from quorate.kernel import NodeId, errors
from quorate.lab.processes import Links
from quorate.lab.systems.quorate_postgresql import QuoratePostgresqlSystem
from quorate.lab.trials.servers import running

_FAULTS = ("kill", "freeze", "partition", "switchover")
_NODES = (NodeId(1), NodeId(2), NodeId(3))
_CLIENT_TIMEOUT_S = 5.0
_WRITE_INTERVAL_S = 0.01
_POLL_S = 0.1
_PATIENCE_S = 120


class _Experiment:
    """A started cluster, with a writer at the port of each node."""

    def __init__(self, system: QuoratePostgresqlSystem, links: Links) -> None:
        self._system, self._links = system, links
        # When each key was acknowledged, in that order.
        self._acknowledged_s: dict[str, float] = {}
        self._last_write_s = dict.fromkeys(_NODES, 0.0)

    async def write(self, node: NodeId) -> None:
        client = self._system.client(_NODES.index(node))
        try:
            for number in itertools.count():
                with contextlib.suppress(errors.OperationError):
                    await client.write(key := f"{node}-{number}", number)
                    self._acknowledged_s[key] = self._last_write_s[node] = time.monotonic()
                await asyncio.sleep(_WRITE_INTERVAL_S)
        finally:
            await client.close()

    async def pause_s(self, fault: str) -> float:
        """Cause a fault in a healthy cluster, and end it when the next primary has acknowledged a commit."""
        primary = await self._wait_until_healthy()
        first_index = len(self._acknowledged_s) - 1
        async with self._during(fault, primary):
            while (await self._system.leader()).node in (None, primary):  # noqa: ASYNC110  (other processes)
                await asyncio.sleep(_POLL_S)
            await self._wait_for_writes([node for node in _NODES if node != primary])
            times_s = list(self._acknowledged_s.values())[first_index:]
        return max(later_s - earlier_s for earlier_s, later_s in itertools.pairwise(times_s))

    @contextlib.asynccontextmanager
    async def _during(self, fault: str, primary: NodeId) -> AsyncIterator[None]:
        if fault == "switchover":
            await self._system.administer(primary, "QUORATE.POSTGRESQL", "SWITCHOVER", 0, timeout_s=_PATIENCE_S)
        elif fault == "partition":
            self._links.partition([primary], [node for node in _NODES if node != primary])
        else:
            await self._system.stop(primary, "crash" if fault == "kill" else "pause")
        yield
        self._links.heal()
        await self._system.start(primary)

    async def _wait_until_healthy(self) -> NodeId:
        while True:
            await self._wait_for_writes(list(_NODES))
            found = await self._system.leader()
            if found.node is not None and len(found.answered) == len(_NODES):
                return found.node

    async def _wait_for_writes(self, nodes: list[NodeId]) -> None:
        began_s = time.monotonic()
        while any(self._last_write_s[node] < began_s for node in nodes):  # noqa: ASYNC110
            await asyncio.sleep(_POLL_S)

    async def losses(self) -> str:
        """Return a sentence with the number of lost commits."""
        await self._wait_until_healthy()
        acknowledged, client = set(self._acknowledged_s), self._system.client(0)
        stored = {key for (key,) in await client.query("SELECT k FROM kv")}
        await client.close()
        return f"{len(acknowledged - stored)} of {len(acknowledged):,} acknowledged commits are lost."


async def measure_pauses(round_count: int, echo: Callable[[str], None]) -> None:
    """Print a table with a row for each fault."""
    system = QuoratePostgresqlSystem(timeout_s=_CLIENT_TIMEOUT_S)
    pauses_s: dict[str, list[float]] = {fault: [] for fault in _FAULTS}
    async with running(system, len(_NODES)) as links, asyncio.TaskGroup() as group:
        experiment = _Experiment(system, links)
        writers = [group.create_task(experiment.write(node)) for node in _NODES]
        for fault in _FAULTS * round_count:
            pauses_s[fault].append(await asyncio.wait_for(experiment.pause_s(fault), _PATIENCE_S))
        losses = await asyncio.wait_for(experiment.losses(), _PATIENCE_S)
        for writer in writers:
            writer.cancel()
    echo("| fault of the primary | median pause, s | longest pause, s |\n|---|--:|--:|")
    for fault, found_s in pauses_s.items():
        echo(f"| {fault} | {statistics.median(found_s):.2f} | {max(found_s):.2f} |")
    echo(f"\n{losses}\n")
