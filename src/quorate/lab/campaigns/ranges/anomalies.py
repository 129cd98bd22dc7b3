"""The classic anomalies as histories, and simulated servers that try to execute them step by step.

`r1[a=0]`: transaction 1 reads 0 from key a; `w` writes; `s1[b=0]` scans the keys that start with b and finds 0 of them;
`c` commits. A level allows an anomaly if every step has the stated result. Keys a, b and c are in three ranges.

Source: Berenson et al. 1995 (the notation); Adya 1999; Fekete et al. 2004; Kleppmann's Hermitage.
"""

import asyncio
import re
from itertools import count
from typing import Final

from quorate.client import ISOLATIONS, Isolation, RangeKeyspace, RangeTransaction, RemoteExecutor
from quorate.kernel import Duration, milliseconds, seconds
from quorate.kernel.errors import Conflict
from quorate.node.server import Keyspace, Placement, Storage
from quorate.races.cluster.cluster import SimCluster
from quorate.sim import Host, LinkPolicy, World, make_env

CLOCK_ERROR_MS: Final = 5
ANOMALIES: Final[dict[str, tuple[Isolation, str]]] = {
    "G0 dirty write": ("read-committed", "w1[a=1] w2[a=2] w2[b=2] w1[b=1] c1 c2 r3[a=2] r3[b=1] c3"),
    "G1a aborted read": ("read-committed", "w1[a=1] r2[a=1] c2"),
    "G1b intermediate read": ("read-committed", "w1[a=1] r2[a=1] w1[a=2] c1 c2"),
    "G1c circular flow": ("read-committed", "w1[a=1] w2[b=2] r1[b=2] r2[a=1] c1 c2"),
    "OTV vanishing writes": ("read-committed", "w1[a=1] w1[c=1] c1 r2[a=1] r2[c=0] c2"),
    "P2 fuzzy read": ("snapshot", "r1[a=0] w2[a=1] c2 r1[a=1] c1"),
    "PMP phantom": ("snapshot", "s1[b=0] w2[b=1] c2 s1[b=1] c1"),
    "P4 lost update": ("snapshot", "r1[a=0] r2[a=0] w2[a=2] c2 w1[a=1] c1"),
    "G-single read skew": ("snapshot", "r1[a=0] w2[a=1] w2[b=1] c2 r1[b=1] c1"),
    "long fork": ("snapshot", "r1[a=0] r2[b=0] w3[a=1] c3 w4[b=1] c4 r1[b=1] r2[a=1] c1 c2"),
    "G2-item write skew": ("serializable", "r1[a=0] r2[b=0] w1[b=1] w2[a=1] c1 c2"),
    "G2 predicate skew": ("serializable", "s1[a=0] s2[b=0] w1[b=1] w2[a=1] c1 c2"),
    "read-only anomaly": ("serializable", "r1[a=0] r1[b=0] w2[b=1] c2 r3[a=0] r3[b=1] c3 w1[a=1] c1"),
    "stale snapshot": ("strict-serializable", "w1[a=1] c1 r9[a=0] c9"),
    "causal reversal": ("strict-serializable", "r1[a=0] w2[a=1] c2 w9[c=1] c9 r1[c=1] c1"),
}
"""Name → the weakest level that forbids it, and its history. Transaction 9 uses a distant node with a slow clock."""


def is_allowed(anomaly: str, isolation: Isolation, time: str) -> bool:
    """Return whether the documentation allows an anomaly."""
    forbidden_from = ANOMALIES[anomaly][0]
    if time == "interval" and isolation == "serializable":
        return False
    return ISOLATIONS.index(isolation) < ISOLATIONS.index(forbidden_from)


class ThreeRanges:
    """Three simulated servers at rest, each the leader of one range."""

    def __init__(self, world: World, time: str = "hybrid", isolation: str = "") -> None:
        placement, error_ms = Placement("range", split_at=("b", "c")), CLOCK_ERROR_MS if time == "interval" else 0
        keyspace = Keyspace(placement, isolation=isolation, time=time, clock_error_ms=error_ms)
        self.world, self._env, self._numbers = world, make_env(world.lab), count()
        storage = Storage(reserve_bytes=0, free_bytes_min=0)
        self.cluster = SimCluster(world, node_count=3, keyspaces={"shop": keyspace}, storage=storage)
        self.cluster.start()
        world.run_for(seconds(7))
        ranges = world.run(self.connect(self.cluster.hosts[0]).ranges())
        self.leaders = [host for one in ranges for host in self.cluster.hosts if host.node == one.leader]
        assert len(set(self.leaders)) == 3, "the balancer has spread the leaders"
        self.near, self.far = self.connect(self.leaders[0]), self.connect(self.leaders[2])

    def connect(self, host: Host) -> RangeKeyspace:
        """Return a new client of a node."""
        return RangeKeyspace(RemoteExecutor(self._env, [self.cluster.address_of(host.node - 1)]), "shop")

    def skew(self, error_ms: int = CLOCK_ERROR_MS) -> None:
        """Set the clock of the last leader back and the others forward, and delay their messages to it."""
        *others, far = self.leaders
        far.jump_wall(milliseconds(-error_ms))
        for host in others:
            host.jump_wall(milliseconds(error_ms))
            self.world.links.policies[host.number, far.number] = LinkPolicy(
                latency=milliseconds(30), jitter=Duration(0)
            )
        self.world.run_for(seconds(1))

    async def prevents(self, history: str, isolation: Isolation) -> str:
        """Try a history on new keys. Return the first step that has another result, or "" if it happens."""
        suffix = f":{next(self._numbers)}:"
        transactions: dict[str, RangeTransaction] = {}
        await asyncio.sleep(0.05)
        for step, verb, number, key, value in re.findall(r"((\w)(\d)(?:\[(\w)=(\d)\])?)", history):
            if number not in transactions:
                shop = self.far if number == "9" else self.near
                transactions[number] = await shop.transaction(isolation=isolation).__aenter__()
            if not await _maybe_perform(transactions[number], verb, key + suffix, int(value or 0)):
                return str(step)
        return ""

    async def prevents_stale_leader(self) -> bool:
        """Pause and cut off a leader. Return whether its client still reads the write of its successor."""
        self.leaders[0].pause()
        self.world.partitions.isolate(self.leaders[0], self.leaders)
        await self.far.put("a", 1)
        self.leaders[0].resume()
        return await self.near.get("a") == b"1"  # from another node


async def _maybe_perform(tx: RangeTransaction, verb: str, key: str, value: int) -> bool:
    match verb:
        case "r":
            return int(await tx.get(key) or 0) == value
        case "s":
            return len([row async for row in tx.scan(key)]) == value
        case "w":
            tx.put(key, value)
        case _:
            try:
                await tx.__aexit__(None, None, None)
            except Conflict:
                return False
    return True
