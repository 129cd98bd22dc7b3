"""One run with ranges: the faults of the loop level, while an operator splits, merges and moves ranges.

Afterwards all nodes return. Every key must accept a write, every transaction must be resolved, each range must be on
exactly its members with equal content, and all ranges must fall asleep.
"""

import asyncio
import contextlib
import random
from typing import Final

from quorate.client import ISOLATIONS, RangeKeyspace, RemoteExecutor
from quorate.kernel import NodeId, milliseconds, seconds
from quorate.kernel.errors import OperationError
from quorate.lab.campaigns.options import Failed, Outcome, SimOptions
from quorate.lab.campaigns.ranges.workload import ACCOUNTS, LISTS, Workload
from quorate.lab.campaigns.server_run import PROGRESS_BOUND, LoopRun, run_loop
from quorate.server import Keyspace, Move, Placement, RangesPart

_NAME: Final = "shop"
_SKEW_MS_MAX: Final = 400


class RangesRun(LoopRun):
    """One run; see the module. The seed selects the isolation level."""

    def _keyspaces(self) -> dict[str, Keyspace]:
        self._isolation = ISOLATIONS[self.options.seed % len(ISOLATIONS)]
        history_s = self.world.choices.random("history").choice((1, 600))
        return {_NAME: Keyspace(Placement(by="range"), isolation=self._isolation, database=0, history_s=history_s)}

    def _parts(self) -> dict[NodeId, RangesPart]:
        parts = {node: server.node.keyspaces[_NAME] for node, server in self.cluster.live().items()}
        return {node: part for node, part in parts.items() if isinstance(part, RangesPart)}

    def _connect(self) -> RemoteExecutor:
        addresses = [self.cluster.address_of(place) for place in range(len(self.cluster.hosts))]
        return RemoteExecutor(self.lab, addresses, timeout=seconds(2))

    async def _work(self, span: int) -> None:
        rng = self.world.choices.random("workload")
        self._workload = Workload(self._isolation, rng, self.recorder.outcomes)

        async def client() -> None:
            executor = self._connect()
            shop = RangeKeyspace(executor, _NAME)
            while self.world.now < span:
                await self._workload.step(shop, executor)
                await asyncio.sleep(rng.random() * 0.04)
            await executor.close()

        await asyncio.gather(self._operate(span), *(client() for _ in range(self.conditions.worker_count)))

    async def _operate(self, span: int) -> None:
        rng = self.world.choices.random("operator")
        while self.world.now < span:
            await asyncio.sleep(rng.random() * 0.3)
            for node, part in self._parts().items():
                host = self.cluster.host_of(node)
                life = host.incarnation  # after a restart, the part is that of the previous life for a moment
                if life and life.loop is part.context.failed.get_loop() and not host.is_paused and rng.random() < 0.5:
                    life.enter(self._reshape, node, part, rng)

    def _reshape(self, node: NodeId, part: RangesPart, rng: random.Random) -> None:
        led = [one for one in part.upkeeps.values() if one.replica.is_leader and one.replica.host.is_running]
        if not led:
            return
        upkeep = rng.choice(led)
        voters = upkeep.replica.raft.configuration.voters
        acts = rng.choice(("split", "split", "merge", "move", "leader", "skew, split, leader"))
        if "skew" in acts:
            self.cluster.host_of(node).jump_wall(milliseconds(rng.randint(-_SKEW_MS_MAX, _SKEW_MS_MAX)))
        if "split" in acts:
            upkeep.maybe_split_at(rng.choice(LISTS + ACCOUNTS).encode())
            upkeep.replica.end_turn()
        if "merge" in acts:
            upkeep.maybe_merge_left()
        if "move" in acts:
            nodes = rng.sample([host.node for host in self.cluster.hosts], len(voters))
            upkeep.order(Move(voters, tuple(sorted(nodes))))
        if "leader" in acts:
            upkeep.order(Move(voters, voters, rng.choice(voters)))

    def _survivors(self, sound: list[int]) -> list[int]:
        return sound

    async def _prove_progress(self) -> None:
        executor, deadline = self._connect(), self.world.now + PROGRESS_BOUND
        shop = RangeKeyspace(executor, _NAME)
        while not await self._maybe_finish(shop):
            if self.world.now > deadline:
                raise Failed("no progress", "all nodes are healthy, but some keys cannot be read or written")
            await asyncio.sleep(0.2)
        await executor.close()
        self._workload.judge()
        while problem := self._unrest():
            if self.world.now > deadline + PROGRESS_BOUND:
                raise problem
            await asyncio.sleep(0.5)

    async def _maybe_finish(self, shop: RangeKeyspace) -> bool:
        with contextlib.suppress(OperationError):
            await self._workload.read_latest(shop, list(LISTS))
            await self._workload.audit(shop)
            async with shop.transaction() as tx:
                for key in LISTS + ACCOUNTS:
                    tx.delete(f"{key}:last")
            return True
        return False

    def _unrest(self) -> Failed | None:
        """Return why the cluster is not yet at rest."""
        parts = self._parts()
        for node, part in parts.items():
            for range_id, replica in part.replicas.items():
                where = f"the range at {replica.state.start!r} on node {node}"
                members = replica.copy.applied.configuration.members
                if range_id in part.shared.awake or not replica.is_idle or node not in members:
                    return Failed("no progress", f"{where} is neither asleep nor removed")
                for other in members:
                    if other not in parts or _content(parts[other], range_id) != _content(part, range_id):
                        return Failed("divergence", f"{where} differs from its copy on node {other}")
        return None


def _content(part: RangesPart, range_id: int) -> object:
    machine = part.copies.machines.get(range_id)
    if machine is None:
        return None
    state = machine.state
    keys = [key for key in map(str.encode, LISTS + ACCOUNTS) if state.start <= key < state.end]
    return state, [
        row for at in (state.floor, state.time) for row in machine.versions.lookup(keys, at, 0).rows if row[2]
    ]


def run_ranges(options: SimOptions, fixed: dict[str, object] | None = None, *, trace: bool = False) -> Outcome:
    """Make one run and return its outcome; see `run_loop`."""
    always: dict[str, object] = {
        "damaged_max": 0,
        "group_count": 1,
        "exercises": (),
        "node_count": 3 + options.seed % 3,
    }
    return run_loop(options, always | (fixed or {}), trace=trace, kind=RangesRun)
