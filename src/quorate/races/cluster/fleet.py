"""A simulated cluster with application processes, and the faults that every service must survive."""

import asyncio
import random
from collections.abc import Awaitable, Callable, Mapping
from typing import Final, TypeVar

from quorate.base.env import Env
from quorate.kernel import NodeId, seconds
from quorate.node.server import Keyspace, Timing
from quorate.races.cluster.cluster import SimCluster
from quorate.services import Client
from quorate.sim import Host, World, make_env

T = TypeVar("T")

FAULTS: Final = ("pause", "crash", "partition", "crash leader", "crash both")
_DRIFT_PPB: Final = 5_000_000


class Fleet:
    """Three nodes or more, and processes that use them from hosts of their own."""

    def __init__(
        self,
        world: World,
        *,
        group_count: int = 1,
        timing: Timing | None = None,
        keyspaces: Mapping[str, Keyspace] | None = None,
        node_count: int = 3,
    ) -> None:
        self.world = world
        self.cluster = SimCluster(
            world, node_count=node_count, group_count=group_count, timing=timing, keyspaces=keyspaces
        )
        self.cluster.start()
        self.hosts: list[Host] = []

    def start(self, program: Callable[[Client], Awaitable[object]], count: int = 1) -> list[Host]:
        """Run a program on new hosts whose clocks drift. After a restart it runs again from its beginning."""

        async def main(env: Env) -> None:
            await program(self.cluster.connect(env))
            await asyncio.Event().wait()  # its workers continue in the background

        for _ in range(count):
            host = self.world.host(f"worker-{len(self.hosts) + 1}")
            host.set_drift(_DRIFT_PPB * (len(self.hosts) % 3 - 1))
            host.start(main)
            self.hosts.append(host)
        return self.hosts[-count:]

    def run(self, program: Callable[[Client], Awaitable[T]], *, timeout_s: float = 3_600) -> T:
        """Run a program to its end on a host without faults, and return its result."""

        async def main() -> T:
            async with self.cluster.connect(make_env(self.world.lab)) as db:
                return await program(db)

        return self.world.run(main(), timeout=seconds(timeout_s))

    async def strike(self, fault: str, host: Host, *, length_s: float = 5.0) -> None:
        """Inject one of `FAULTS` into a host or the leader, and end it after some time."""
        if fault == "pause":
            host.pause()
            await asyncio.sleep(length_s)
            host.resume()
        elif fault == "partition":
            self.world.partitions.isolate(host, self.cluster.hosts)
            await asyncio.sleep(length_s)
            self.world.partitions.heal()
        else:
            leader = self.cluster.host_of(self.cluster.leader() or NodeId(1))
            victims = {"crash": [host], "crash leader": [leader], "crash both": [host, leader]}[fault]
            for victim in victims:
                victim.crash()
            await asyncio.sleep(length_s / 3)
            for victim in victims:
                victim.restart()

    async def disturb(self, rng: random.Random, fault_count: int, *, length_s: float = 5.0) -> None:
        """Inject random faults one after the other. To end leases, `length_s` must be longer than they are."""
        for _ in range(fault_count):
            await asyncio.sleep(2 * rng.random())
            await self.strike(rng.choice(FAULTS), rng.choice(self.hosts), length_s=length_s)
