"""The shipped server on simulated machines: production code with a simulated Env."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from quorate.base.env import Address, Env, Tracer
from quorate.client import Connection, RemoteExecutor
from quorate.kernel import GroupId, NodeId, seconds
from quorate.kernel.errors import QuorateError, StorageError, SyncFailed
from quorate.node.replication import Origin
from quorate.node.server import (
    FOUNDING_FILE,
    Backups,
    Config,
    Keyspace,
    Limits,
    Listen,
    Node,
    Replica,
    Server,
    Signing,
    Storage,
    Timing,
    write_founding,
)
from quorate.node.storage import DiskBase, MemoryDisk, WriteAheadLog
from quorate.protocols.ordering import Design
from quorate.services import Client
from quorate.sim import Host, World

PEER_PORT = 7100
REDIS_PORT = 6379
ADMIN_PASSWORD = "simulated"


class SimCluster:
    """A few nodes on the hosts of a world. A crashed node is restarted with the content of its disk."""

    def __init__(
        self,
        world: World,
        *,
        node_count: int,
        replica_class: type[Replica] = Replica,
        storage: Storage | None = None,
        timing: Timing | None = None,
        group_count: int = 1,
        lease_reads: bool = False,
        keyspaces: Mapping[str, Keyspace] | None = None,
        founder_count: int | None = None,
        name: str = "node",
        host_names: Sequence[str] = (),
        design: str = "raft",
    ) -> None:
        self.world = world
        self.design = Design.parse(design)
        names = host_names or [f"{name}-{number}" for number in range(1, node_count + 1)]
        self.hosts: list[Host] = [world.host(host_name) for host_name in names]
        for number, host in enumerate(self.hosts, 1):
            host.node = NodeId(number)
        nodes = [host.node for host in self.hosts]
        self._signing = Signing.dealt(nodes, b"simulated") if self.design.machine.SIGNS else {}
        # The running server of each node; absent while it is down.
        self.servers: dict[NodeId, Server] = {}
        # Why nodes stopped; the latest cause for each node.
        self.stopped: dict[NodeId, QuorateError] = {}
        # Whether a node's files were damaged on purpose, so that it may refuse to start.
        self.is_damaged: Callable[[NodeId], bool] = lambda _node: False
        self.on_started: Callable[[Node], None] = lambda _node: None
        self.make_tracer: Callable[[Env], Tracer | None] = lambda _env: None
        # See `Node`. Its frames and writes change what a seed does, so only runs that reset machines set it.
        self.watches_splits = False
        self._replica_class = replica_class
        self._storage = storage or Storage(
            checkpoint_entry_count=60,
            trailing_entry_count=20,
            segment_bytes_max=64 << 10,
            reserve_bytes=4 << 10,
            free_bytes_min=0,
        )
        self._timing = timing or Timing(request_timeout_ms=1_500)
        self._group_count = group_count
        self._lease_reads = lease_reads
        self._keyspaces = dict(keyspaces or {})
        # Nodes with higher numbers join the running cluster.
        self._founder_count = founder_count or node_count
        # These founders get a directory that is already in the cluster, so that a fault at time 0 cannot prevent the
        # founding, which needs all of them. Clear it before the start to simulate the founding too.
        self.prefounded = nodes[: self._founder_count]

    def start(self) -> None:
        """Start every founding node of the cluster."""
        for host in self.hosts[: self._founder_count]:
            host.start(self._main)

    def config(self, node: NodeId) -> Config:
        """Return the configuration of a node."""
        hosts = {host.node: host for host in self.hosts if host.node <= self._founder_count or host.node == node}
        return Config(
            node=node,
            data="data",
            join=node > self._founder_count,
            cluster="sim",
            admin_password=ADMIN_PASSWORD,
            group_count=self._group_count,
            replication={"by": self.design.name, **self.design.options},
            signing=self._signing.get(node, Signing()),
            lease_reads=self._lease_reads,
            peers={int(other): f"{host.ip}:{PEER_PORT}" for other, host in hosts.items()},
            redis={int(other): f"{host.ip}:{REDIS_PORT}" for other, host in hosts.items()},
            listen=Listen(peer=f"{hosts[node].ip}:{PEER_PORT}", redis=f"{hosts[node].ip}:{REDIS_PORT}", http=""),
            limits=Limits(),
            timing=self._timing,
            storage=self._storage,
            keyspaces=self._keyspaces,
            backups=Backups(wanted=False),
        )

    async def _main(self, env: Env) -> None:
        """Run one node until it is stopped or fails; a failed node is restarted later."""

        def make_base(group: GroupId) -> DiskBase:
            return DiskBase(env.disk, f"state/group-{group}")

        config, tracer = self.config(env.node), self.make_tracer(env)
        server = Server(Node(env, config, make_base=make_base, replica_class=self._replica_class, tracer=tracer))
        server.node.watches_splits = self.watches_splits
        try:
            if env.node in self.prefounded:
                await self._prefound(env, config)
            elif self._founder_count < len(self.hosts):
                server.node.listening_span = seconds(2)
            await server.start()
        except StorageError as refusal:
            # Like a process that exits with an error. An exit without a reason fails the run.
            if not isinstance(refusal, SyncFailed) and not self.is_damaged(env.node):
                raise
            self._gone(env.node, refusal)
            return
        self.servers[env.node] = server
        self.on_started(server.node)
        cause = await server.node.failed
        self.servers.pop(env.node, None)
        await server.stop()
        self._gone(env.node, cause)

    async def _prefound(self, env: Env, config: Config) -> None:
        directories = {host.node: host.number for host in self.hosts[: self._founder_count]}
        if not config.join and FOUNDING_FILE not in env.disk.names():
            # In memory, which takes no simulated time: programs connect as soon as they have started the cluster.
            own, files = directories[env.node], MemoryDisk()
            await WriteAheadLog.open(files, node=env.node, cluster=config.cluster, directory=own)
            write_founding(files, own, Origin(directories[NodeId(1)], directories))
            self.host_of(env.node).disk.install({name: files.bytes_of(name) for name in files.names()})
        self.prefounded.remove(env.node)

    def _gone(self, node: NodeId, cause: QuorateError) -> None:
        """Record that a process exited by itself; the supervisor restarts it."""
        self.stopped[node] = cause
        self.world.at(self.world.now + 1, self.host_of(node).crash)

    def address_of(self, place: int) -> Address:
        """Return the address of a node's Redis port, by the node's position, counted from 0."""
        return Address(self.hosts[place].ip, REDIS_PORT)

    def connect(self, env: Env) -> Client:
        """Return a client of all nodes for the program of a host."""
        return Client(RemoteExecutor(env, [self.address_of(place) for place in range(len(self.hosts))]))

    def administer(self, node: NodeId, name: bytes, args: list[bytes]) -> None:
        """Execute an administrator's command on a node's own loop; the reply is ignored."""
        server, host = self.live().get(node), self.host_of(node)
        if server is not None and host.incarnation is not None:
            host.incarnation.enter(server.node.admin, name, args, _IgnoredReply())

    def leader(self) -> NodeId | None:
        """Return the leader of the highest term, by the state of the running nodes."""
        best: tuple[int, NodeId] | None = None
        for node, server in self.live().items():
            machine = server.node.first.machine
            if machine.role_name == "leader" and (best is None or machine.epoch > best[0]):
                best = (machine.epoch, node)
        return best[1] if best is not None else None

    def live(self) -> dict[NodeId, Server]:
        """Return the servers of the nodes that run now."""
        running = {host.node for host in self.hosts if host.is_running}
        return {node: server for node, server in sorted(self.servers.items()) if node in running}

    def host_of(self, node: NodeId) -> Host:
        """Return the machine of a node."""
        return self.hosts[node - 1]


class _IgnoredReply:
    """Ignores the reply."""

    defers_reads = False

    def complete(self, _reply: Any) -> None:
        """Ignore the reply."""

    def flush(self) -> None:
        """Do nothing."""


class SimClient:
    """A RESP3 client on the test's host, connected to one node."""

    def __init__(self, env: Env, address: Address) -> None:
        self._env = env
        self._address = address
        self._connection: Connection | None = None

    async def _ask(self, *args: bytes) -> Any:
        if self._connection is None or not self._connection.is_open:
            self._connection = await Connection.open(self._env.streams, self._address)
        return await self._connection.request(list(args))

    async def read(self, key: str) -> int | None:
        """Return the number at a key."""
        value = await self._ask(b"GET", key.encode())
        return int(value) if value is not None else None

    async def write(self, key: str, value: int) -> None:
        """Set a key."""
        await self._ask(b"SET", key.encode(), str(value).encode())

    async def compare_and_set(self, key: str, *, expected: int, value: int) -> bool:
        """Set a key if it holds a number; return whether it did."""
        found, version = await self._ask(b"QUORATE.GET", key.encode())
        if found is None or int(found) != expected:
            return False
        await self._ask(b"QUORATE.PUT", key.encode(), str(value).encode(), b"VERSION", str(version).encode())
        return True

    async def increment(self, key: str) -> int:
        """Add one; return the sum."""
        total: int = await self._ask(b"INCR", key.encode())
        return total

    async def close(self) -> None:
        """Close the connection."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None
