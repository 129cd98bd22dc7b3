"""One run at the level `resets`: a run at loop level, after which a machine returns from an old snapshot.

Under the ordinary faults, no node may report two histories. Then two nodes acknowledge orders while the third is down,
and one of the two is reset. The intact node returns at a drawn time. Either all nodes get the orders, or the split is
reported, the intact node does not serve beside the others, and it still has the orders after the scrubs.
"""

import asyncio
import contextlib
from typing import Final

from quorate.kernel import NodeId, marks, milliseconds, seconds
from quorate.kernel.errors import OperationError
from quorate.lab.campaigns.options import Failed, Outcome, SimOptions
from quorate.lab.campaigns.server_run import PROGRESS_BOUND, LoopRun, run_loop
from quorate.node.server import Storage
from quorate.node.store import Command
from quorate.races.cluster.cluster import SimClient, SimCluster
from quorate.sim import World, make_env

_FOUND: Final = "splits: two committed histories were found"
_ORDER: Final = "the-last-order"


class Reset:
    """The accident, on three machines of its own: it breaks the invariants that a run at loop level watches."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._dice = world.choices.stream("reset")
        self._lab = make_env(world.lab)
        storage = Storage(
            checkpoint_entry_count=self._dice.between(10, 80),
            trailing_entry_count=self._dice.between(1, 20),
            reserve_bytes=4 << 10,
            free_bytes_min=0,
            scrub_interval_s=1,
        )
        self._cluster = SimCluster(world, node_count=3, storage=storage, name="reset")
        self._cluster.watches_splits = True

    def run(self) -> None:
        """Cause the accident; raise Failed if it is not handled."""
        cluster, dice = self._cluster, self._dice
        intact, reset, behind = self._world.choices.random("reset roles").sample(cluster.hosts, 3)
        cluster.start()
        self._write(behind.node, "before", dice.between(1, 20))
        snapshot = {name: bytes(reset.disk.open(name, create=False).cache) for name in reset.disk.names("")}
        behind.crash()
        for _ in range(dice.below(3)):  # so that either side may have the higher term
            self._write(intact.node, "order", 1)
            for host in (intact, reset):
                host.crash()
                host.restart()
        self._write(intact.node, "order", dice.below(60))
        self._write(intact.node, _ORDER, 1)
        if dice.chance(0.5):
            self._world.run_for(milliseconds(2_500))  # until `commits` is synced
            intact.power_cut()
        else:
            intact.crash()
        reset.wipe()
        reset.disk.install(snapshot)
        reset.restart()
        behind.restart()
        if dice.chance(0.6):
            self._write(behind.node, "later", dice.between(1, 120))
        self._world.run_for(milliseconds(dice.below(700)))
        intact.restart()
        self._world.run_for(seconds(6))
        self._check(intact.node)

    def _write(self, node: NodeId, key: str, count: int) -> None:
        async def write() -> None:
            client = SimClient(self._lab, self._cluster.address_of(node - 1))
            deadline = self._world.now + PROGRESS_BOUND + seconds(count)
            done_count = 0
            while done_count < count:
                if self._world.now > deadline:
                    raise Failed("no progress", f"node {node} accepts no write of {key!r}")
                try:
                    await client.write(key, 1)
                    done_count += 1
                except OperationError:
                    await asyncio.sleep(0.1)
            await client.close()

        self._world.run(write())

    def _check(self, intact: NodeId) -> None:
        cluster = self._cluster
        if cluster.stopped:
            raise Failed("node stopped", f"after a reset: {cluster.stopped}")
        kept = cluster.servers[intact].node.first
        is_applied = kept.query(Command(0, [b"GET", _ORDER.encode()])) is not None
        if not is_applied and not any(_ORDER.encode() in entry.payload for entry in kept.machine.held_entries()):
            raise Failed("lost write", f"node {intact} has given up the only copy of an order")
        answers = {}
        for node in cluster.servers:
            with contextlib.suppress(OperationError):
                answers[node] = self._world.run(SimClient(self._lab, cluster.address_of(node - 1)).read(_ORDER))
        if len(set(answers.values())) != 1:
            raise Failed("divergence", f"after a reset, the nodes answer {answers}")
        if answers == dict.fromkeys(cluster.servers, 1):
            marks.hit("resets: all nodes have the orders")
        elif not all(one.node.info().counters.get("history_is_split") for one in cluster.servers.values()):
            raise Failed("lost write", f"the nodes answer {answers}, but not all report two histories")


class _ResetRun(LoopRun):
    def run(self) -> None:
        self.cluster.watches_splits = True
        super().run()
        if marks.counts[_FOUND]:
            raise Failed("invariant", "a node has reported two histories, although no machine was reset")
        for host in self.cluster.hosts:
            host.crash()
        self.world.disk_policy = type(self.world.disk_policy)()
        Reset(self.world).run()


def run_resets(options: SimOptions, fixed: dict[str, object] | None = None, *, trace: bool = False) -> Outcome:
    """Make one run; see `run_loop`."""
    return run_loop(options, fixed, trace=trace, kind=_ResetRun)
