"""A simulated cluster with two groups, ranges and a leaderless keyspace, whose nodes are restarted like processes."""

import asyncio
import contextlib
import itertools

from msgspec.structs import replace

from quorate.client import Connection, RemoteExecutor
from quorate.kernel import milliseconds, seconds
from quorate.kernel.errors import Corrupt, OperationError
from quorate.node.server import Keyspace, Placement, Replica, Replication, Timing, petition
from quorate.races.cluster.cluster import ADMIN_PASSWORD, SimCluster
from quorate.sim import World, make_env

KEYSPACES = {
    "shop": Keyspace(prefix="shop:", placement=Placement(by="range", split_at=("3",))),
    "carts": Keyspace(prefix="cart:", replication=Replication(by="leaderless", replicas=3, anti_entropy=False)),
}


class Bed(SimCluster):
    def __init__(self, world, voters=3, others=0, *, keyspaces=KEYSPACES, scrub_s=0, replace_ms=4_000, group_count=2):
        # What any node has ever committed, and what clients were told.
        entries, self.acknowledged, self.changes = {}, {}, {}
        self.prefixes = ["plain:", *(one.prefix for one in keyspaces.values())]
        self.numbers = itertools.count()
        forks = self.forks = []

        class Watched(Replica):
            def start(self):
                def on_committed(committed):
                    forks.extend(one for one in committed if entries.setdefault((self.group_id, one.index), one) != one)

                self.on_committed = on_committed
                super().start()

        timing = Timing(request_timeout_ms=1_500, replace_after_ms=replace_ms)
        options = {"keyspaces": keyspaces, "group_count": group_count, "timing": timing, "replica_class": Watched}
        super().__init__(world, node_count=voters + others, founder_count=voters, **options)
        self._storage = replace(self._storage, scrub_interval_s=scrub_s)
        self.on_started = lambda node: node.on_look.append(node.check_invariants)
        self.watches_splits = True
        self.is_damaged = lambda _node: True
        for host in self.hosts:
            host.start(self._main)
        self.env = make_env(world.lab)
        self.wait(3)

    def config(self, node):
        return replace(super().config(node), **self.changes.get(node, {}))

    async def _main(self, env):
        if isinstance(self.stopped.pop(env.node, None), Corrupt) and await petition(env, self.config(env.node)):
            self.world.at(self.world.now + 1, lambda: self.wipe(env.node))
        else:
            await super()._main(env)

    def _gone(self, node, cause):
        super()._gone(node, cause)
        host = self.host_of(node)
        self.world.at(self.world.now + milliseconds(300), lambda: host.is_running or host.restart())

    def wipe(self, *nodes):
        """Restart nodes with empty disks; return the files of the last one."""
        for host in map(self.host_of, nodes):
            files = {name: bytes(host.disk.open(name, create=False).cache) for name in host.disk.names("")}
            self.put_back(host.node, {})
        return files

    def put_back(self, node, files):
        host = self.host_of(node)
        host.wipe()
        host.disk.install(files)
        self.servers.pop(node, None)
        host.restart()

    def wait(self, span_s):
        self.world.run_for(int(span_s * 1e9))

    def until(self, is_so, span_s=40, step_s=0.2):
        deadline = self.world.now + seconds(span_s)
        while not is_so():
            assert self.world.now < deadline, str({node: self.problems(node) for node in self.live()})
            self.wait(step_s)

    def node(self, node=None):
        return self.servers[node or self.leader()].node

    def problems(self, node=None):
        info = self.node(node).info()
        return "; ".join(filter(None, [*info.ailments, *info.repairs, info.why_no_leader]))

    def is_healed(self):
        if self.leader() is None:
            return False
        members = self.node().first.configuration.members
        return all(node in self.live() and not self.problems(node) for node in members)

    def executor(self, **options):
        return RemoteExecutor(self.env, list(map(self.address_of, range(self._founder_count))), **options)

    def members(self, *words):
        executor = self.executor(user="admin", password=ADMIN_PASSWORD, timeout=seconds(60))
        return self.world.run(executor.admin([b"MEMBERS", *(str(word).encode() for word in words)]))

    def addresses(self, node):
        return node, f"{self.host_of(node).ip}:7100", f"{self.host_of(node).ip}:6379"

    def parts(self):
        return {one[b"node"]: one[b"part"].decode() for one in self.members()}

    async def request(self, node, *words):
        async with asyncio.timeout(4):
            with contextlib.closing(await Connection.open(self.env.streams, self.address_of(node - 1))) as connection:
                return await connection.request([word.encode() for word in words])

    def ask(self, node, *words):
        return self.world.run(self.request(node, *words))

    async def maybe_write(self, node):
        number = next(self.numbers)
        key = f"{self.prefixes[number % len(self.prefixes)]}{number % 7}-{number}"
        with contextlib.suppress(OperationError, TimeoutError):
            await self.request(node, "SET", key, str(number))
            self.acknowledged[key] = b"%d" % number

    def write(self, node, count=24):
        before = len(self.acknowledged)
        for _ in range(count):
            self.world.run(self.maybe_write(node))
        assert len(self.acknowledged) == before + count

    def check(self, node):
        assert not self.forks, "two clusters"
        assert {key: self.ask(node, "GET", key) for key in self.acknowledged} == self.acknowledged, "lost write"


@contextlib.contextmanager
def running(*args, seed=1, **options):
    with World(seed) as world:
        yield Bed(world, *args, **options)
