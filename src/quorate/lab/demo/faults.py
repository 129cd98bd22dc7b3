"""The faults of the demo. Each waits for its effect and not for a time, so that a slow machine shows the same."""

import asyncio
import os
import shutil
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from quorate.kernel import NodeId, errors
from quorate.lab.demo.buyers import Buyers
from quorate.lab.demo.deployment import NODES, Deployment
from quorate.lab.demo.holds import held
from quorate.lab.demo.postgres import ShopPostgres
from quorate.lab.demo.rows import Rows
from quorate.lab.demo.web import request
from quorate.lab.load import FaultSpan

# The shop must take this many orders during each fault of a node, and between two faults.
_ORDER_COUNT = 25


class ShopFaults:
    """Injects faults into a deployment, and announces each."""

    def __init__(self, deployment: Deployment, buyers: Buyers, announce: Callable[[FaultSpan], None]) -> None:
        self._deployment = deployment
        self._buyers = buyers
        self._announce = announce
        self.spans: list[FaultSpan] = []

    async def race(self, patience_s: float | None) -> None:
        """Hold an order between its read and its write, until another for the same product overtakes it.

        A correct shop does not let that happen, so `patience_s` limits the wait.
        """
        async with asyncio.TaskGroup() as group:
            group.create_task(self._buyers.order(0, "tea", 1))
            async with held(self._deployment.holds, "order"):
                await asyncio.wait([group.create_task(self._buyers.order(1, "tea", 2))], timeout=patience_s)

    async def run(self) -> None:
        """Inject all faults, while the buyers run."""
        await self._wait_for_orders()
        for name, place in (("kill-web", "order"), ("kill-worker", "receipt")):
            async with held(self._deployment.holds, place) as pid:
                os.kill(pid, signal.SIGKILL)
            with self._span(name, f"before its {place} commits"):
                await self._wait_for_orders()
            await self._wait_for_orders()
        if self._deployment.postgres is not None:
            await self._kill_postgres(self._deployment.postgres)
            await self._wait_for_orders()
        # A disk is lost first, so that the later majorities depend on the node that was rebuilt.
        leader_faults = [self._lose_disk, self._cut_links, self._kill_leader]
        if self._deployment.rows is Rows.CLUSTER_POSTGRESQL:
            leader_faults = [self._kill_leader]
            for fault in (self._switch_over, self._wipe_standby, self._kill_primary, self._cut_off_primary):
                await self._deployment.wait_until_healthy()
                await fault(await self._deployment.wait_for_copies())
                await self._wait_for_orders()
        for leader_fault in leader_faults:
            await leader_fault(await self._deployment.wait_until_healthy())
            await self._wait_for_orders()
        await self._deployment.wait_until_healthy()

    async def _switch_over(self, primary: NodeId) -> None:
        """Unlike the other faults, this one is announced at its end, with what it has cost."""
        calls = self._buyers.recorder.calls
        first_index = len(calls)
        earlier = [call for call in calls if call.outcome == "open"]
        with self._span("switchover", f"from node {primary}", is_announced=False) as span:
            await self._deployment.switch_over()
            await self._wait_for_next_primary(primary)
            met = [call for call in earlier + calls[first_index:] if call.outcome != "open"]
            span.detail += f": {sum(call.outcome != 'ok' for call in met)} of {len(met)} requests failed"
        self._announce(span)

    async def _wipe_standby(self, primary: NodeId) -> None:
        standby = max(node for node in NODES if node != primary)
        with self._span("wipe-standby", f"node {standby}, cloned again"):
            self._deployment.kill_node(standby)
            # The proxies run in this thread. If they paused, the primary would seem to have failed.
            await asyncio.to_thread(shutil.rmtree, self._deployment.cluster / f"node-{standby}")
            await self._wait_for_orders()
            self._deployment.start_node(standby)
            await self._deployment.wait_until_healthy()

    async def _kill_primary(self, primary: NodeId) -> None:
        async with held(self._deployment.holds, "receipt"):
            self._deployment.kill_node(primary)
        with self._span("kill-primary", f"node {primary}, during a receipt"):
            await self._wait_for_next_primary(primary)
            self._deployment.start_node(primary)

    async def _cut_off_primary(self, primary: NodeId) -> None:
        with self._span("cut-primary", f"node {primary}"):
            self._deployment.links.partition([primary], [node for node in NODES if node != primary])
            await self._drill(primary, "isolate/300")
            await self._wait_for_next_primary(primary)
            await self._drill(primary, "stop")
            self._deployment.links.heal()

    async def _kill_postgres(self, postgres: ShopPostgres) -> None:
        async with held(self._deployment.holds, "receipt"):
            postgres.kill()
        with self._span("kill-rows", "PostgreSQL, during a receipt"):
            await self._deployment.start_postgres(postgres)
            await self._wait_for_orders()

    async def _lose_disk(self, leader: NodeId) -> None:
        with self._span("lose-disk", f"node {leader} (leader), rebuilt"):
            self._deployment.kill_node(leader)
            shutil.rmtree(self._deployment.cluster / f"node-{leader}")
            await self._wait_for_successor(leader)
            self._deployment.start_node(leader)
            await self._deployment.wait_until_healthy()

    async def _cut_links(self, leader: NodeId) -> None:
        with self._span("cut-links", f"node {leader} (leader)"):
            await self._drill(leader, "isolate/300")
            await self._wait_for_successor(leader)
            await self._drill(leader, "stop")

    async def _kill_leader(self, leader: NodeId) -> None:
        with self._span("kill-leader", f"node {leader}"):
            self._deployment.kill_node(leader)
            await self._wait_for_successor(leader)
            self._deployment.start_node(leader)

    async def _drill(self, node: NodeId, drill: str) -> None:
        address, token = self._deployment.listen[node].http, self._deployment.token
        answer = await request(address, f"/drills/{drill}", form="", token=token)
        if answer.status != 202:
            raise errors.Unreachable(f"node {node} did not run the drill {drill}: {answer}")

    async def _wait_for_successor(self, leader: NodeId) -> None:
        while (await self._deployment.leadership()).node in {leader, None}:
            await self._deployment.pause()
        await self._wait_for_orders()

    async def _wait_for_next_primary(self, primary: NodeId) -> None:
        while (await self._deployment.primary()).node in {primary, None}:
            await self._deployment.pause()
        await self._wait_for_orders()

    async def _wait_for_orders(self) -> None:
        wanted_count = self._buyers.acknowledged_count() + _ORDER_COUNT
        while self._buyers.acknowledged_count() < wanted_count:
            await self._deployment.pause()

    @contextmanager
    def _span(self, name: str, detail: str, *, is_announced: bool = True) -> Iterator[FaultSpan]:
        recorder = self._buyers.recorder
        self.spans.append(span := FaultSpan(name, detail, recorder.now_ns()))
        recorder.fault(name, detail)
        if is_announced:
            self._announce(span)
        yield span
        span.end_ns = recorder.now_ns()
        recorder.fault("heal", name)
