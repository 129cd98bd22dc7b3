"""`quorate lab compare cap`: what real servers answer on both sides of a partition.

    write a key → cut off the leader → write and read on the other side, as soon as it serves
                → read and write on the leader's side → heal → read → check the history

Each client stays with one server, because a client cannot cross the partition either. The letters follow Gilbert and
Lynch 2002. C: the history is linearizable. A: every side that has a server answers reads and writes. P: there were
servers on both sides. A single server has only clients on the other side, which is all that "CA" means.
"""

import asyncio
import contextlib
import itertools
import time
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from quorate.base.env import Address
from quorate.check import Verdict, check
from quorate.kernel import NodeId, errors
from quorate.lab.load import Intent, Recorder, Worker
from quorate.lab.processes import Links
from quorate.lab.systems import (
    CARTS_DATABASE,
    Client,
    PostgresClient,
    QuorateSystem,
    RedisClient,
    StartedSystem,
    make_system,
)
from quorate.lab.trials import OUTSIDE, find_leader, running, wait_until_served

_KEY: Final = "register"
_TIMEOUT_S: Final = 1.0
# How long a side is asked that can serve after a failover, and one that has had this time already.
_FAILOVER_S: Final = 60.0
_SETTLED_S: Final = 3.0
_RETRY_S: Final = 0.2


class _Setup(NamedTuple):
    """How the system of a row is started and used."""

    # Makes a client of one address, if the adapter's own clients follow the primary or use another keyspace.
    connect: Callable[..., Client] | None = None
    # Makes the system, if the trials do not know it by the name of the row.
    make: Callable[[], object] | None = None
    node_count: int = 3


# The adapters "redis" and "valkey" are left out, because their failover demotes the old primary across the partition.
SETUPS: Final = {
    "quorate": _Setup(),
    "quorate-leaderless": _Setup(partial(RedisClient, database=CARTS_DATABASE), partial(QuorateSystem, has_carts=True)),
    "etcd": _Setup(),
    "etcd-serializable": _Setup(),
    "zookeeper": _Setup(),
    "redis-sentinel": _Setup(RedisClient),
    "nats": _Setup(),
    "galera": _Setup(),
    "patroni": _Setup(partial(PostgresClient, is_primary_required=True)),
    "postgres": _Setup(PostgresClient),
    "postgres-single": _Setup(PostgresClient, partial(make_system, "postgres"), node_count=1),
}
WITHOUT_ADAPTER: Final = ("mongodb", "hbase", "redis-cluster", "cassandra", "dynamodb", "couchdb")
"""Systems that popular tables name, and that the trials cannot start."""


class Answers(NamedTuple):
    """What the clients on one side of the partition could do."""

    reads: bool
    writes: bool

    def __str__(self) -> str:
        return ", ".join(name for name in self._fields if getattr(self, name)) or "nothing"


class PartitionResult(NamedTuple):
    """The measurements of one system."""

    node_count: int
    leader_side: Answers
    other_side: Answers
    verdict: Verdict

    @property
    def letters(self) -> str:
        """The class of the system, as far as this trial shows it."""
        if self.verdict == "unknown":
            return "no verdict"
        letters = ""
        if self.verdict == "valid":
            letters += "C"
        if all(self.leader_side) and (self.node_count == 1 or all(self.other_side)):
            letters += "A"
        if not letters:
            return "neither"
        if self.node_count > 1:
            letters += "P"
        return letters


async def measure_partition(name: str) -> PartitionResult:
    """Run the trial of one row. Raise UsageError if it cannot run here, and Unreachable if the system did not serve."""
    if name not in SETUPS:
        raise errors.UsageError("the trials have no adapter for it")
    setup = SETUPS[name]
    system = setup.make() if setup.make else make_system(name)
    assert isinstance(system, StartedSystem), "the trial starts the servers"
    async with running(system, setup.node_count) as links, contextlib.aclosing(_Trial(setup, system, links)) as trial:
        return await trial.run()


class _Trial:
    """One partition of a system that is ready."""

    def __init__(self, setup: _Setup, system: StartedSystem, links: Links) -> None:
        self._setup = setup
        self._system = system
        self._links = links
        self._nodes = [node for node in links.nodes if node != OUTSIDE]
        self._recorder = Recorder()
        self._values = itertools.count(1)
        self._workers: dict[NodeId, Worker] = {}

    async def run(self) -> PartitionResult:
        for node in self._nodes:
            self._connect(node, self._system.door(node))
        leader = await find_leader(self._system)
        others = [node for node in self._nodes if node != leader]
        await self._require("write", [leader], "before the partition")
        if others:
            self._links.partition([leader], others)
            writer = await self._require("write", others, "on the side of the majority")
            other_side = await self._ask(writer)
        else:
            self._connect(OUTSIDE, await self._links.route(OUTSIDE, leader, self._system.door(leader)))
            await self._require("read", [OUTSIDE], "before the partition")
            self._links.partition([leader], [OUTSIDE])
            other_side = await self._ask(OUTSIDE)
        leader_side = await self._ask(leader)
        self._links.heal()
        await wait_until_served(self._system, len(self._nodes), "the system did not recover")
        await self._require("read", [await find_leader(self._system)], "after the partition")
        verdict = check(self._recorder.history(), "kv").verdict
        return PartitionResult(len(self._nodes), leader_side, other_side, verdict)

    def _connect(self, node: NodeId, address: Address) -> None:
        if self._setup.connect is None:
            client = self._system.client(self._nodes.index(node))
        else:
            client = self._setup.connect(lambda: address, timeout_s=_TIMEOUT_S)
        self._workers[node] = Worker(
            number=node,
            worker_count=len(self._links.nodes),
            client=client,
            recorder=self._recorder,
            timeout_s=3 * _TIMEOUT_S,
        )

    async def _ask(self, node: NodeId) -> Answers:
        """Read first, so that an own write cannot hide an outdated value."""
        reader = await self._attempt("read", [node], _SETTLED_S)
        writer = await self._attempt("write", [node], _SETTLED_S)
        return Answers(reads=reader is not None, writes=writer is not None)

    async def _require(self, action: str, nodes: list[NodeId], when: str) -> NodeId:
        node = await self._attempt(action, nodes, _FAILOVER_S, may_fail_over=True)
        if node is None:
            raise errors.Unreachable(f"no {action} succeeded {when} within {_FAILOVER_S:.0f} s")
        return node

    async def _attempt(
        self, action: str, nodes: list[NodeId], limit_s: float, *, may_fail_over: bool = False
    ) -> NodeId | None:
        """Read or write until one of the nodes answers, and return it. Every attempt is a part of the history."""
        remaining_s = limit_s
        while remaining_s > 0:
            for node in nodes:
                began = time.monotonic()
                value = next(self._values) if action == "write" else None
                call = await self._workers[node].perform(Intent(action, _KEY, value))
                if call.outcome == "ok":
                    return node
                if may_fail_over:
                    # PostgreSQL's adapter promotes a standby in this call. Further calls would stop the old primary.
                    await self._system.leader()
                await asyncio.sleep(_RETRY_S)
                # A stall of this machine costs one attempt, and not all the time.
                remaining_s -= min(time.monotonic() - began, _TIMEOUT_S)
        return None

    async def aclose(self) -> None:
        for worker in self._workers.values():
            await worker.close()
