"""Adapter for ZooKeeper: an ensemble of `QuorumPeerMain` processes from the distribution's package.

Writes are linearizable. Reads are served from the server's local state and are documented as "sequentially consistent".
For linearizable reads a client sends `sync` before each read; the adapter does so by default.

Servers exchange addresses as host names. Each process has its own hosts file, which maps the name of another server to
the proxy between the two. So every ordered pair of servers has its own proxy, always on the same port.

Source: ZooKeeper Programmer's Guide, "Consistency Guarantees"; Administrator's Guide for the settings.

`sync` does not use a quorum, so a deposed leader could answer it.
"""

from collections.abc import Sequence
from pathlib import Path

from quorate.base.env import Address
from quorate.kernel import NodeId
from quorate.lab.processes import Links, NotInstalled, free_address, program
from quorate.lab.systems.base import Client, Leadership
from quorate.lab.systems.process_system import ASK_TIMEOUT_S, StartedSystem, newest_leader
from quorate.lab.systems.zookeeper_client import ZooKeeperClient, ask_four_letters

_JAR = Path("/usr/share/java/zookeeper.jar")
_LOGGER = Path("/usr/share/java/slf4j-simple.jar")
# tickTime, ms. A server is considered dead after five ticks of silence. The default is 2000.
_TICK_MS = 200
# A small heap and only the fast compiler, because several servers start on one machine.
_JAVA = ("-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", "-Djava.awt.headless=true")
_PROPERTIES = (
    "-Dzookeeper.preAllocSize=1024",  # KiB of log; the default is 64 MiB per node
    "-Dzookeeper.fastleader.minNotificationInterval=200",
    "-Dzookeeper.fastleader.maxNotificationInterval=1000",  # otherwise up to a minute after a partition heals
    "-Dorg.slf4j.simpleLogger.showDateTime=true",
)


class ZooKeeperSystem(StartedSystem):
    """ZooKeeper 3.5 or newer, as Debian packages it.

    Args:
        timeout_s: client timeout, seconds.
        syncs: whether clients send `sync` before each read.
        jar: ZooKeeper's JAR file, whose manifest refers to all others.
    """

    def __init__(self, *, timeout_s: float = 1.0, syncs: bool = True, jar: Path = _JAR) -> None:
        super().__init__("zookeeper" if syncs else "zookeeper without sync", timeout_s=timeout_s)
        self._syncs = syncs
        self._jar = jar
        self._java = ""

    async def setup(self, directory: Path, nodes: Sequence[NodeId], links: Links) -> None:
        """Write a configuration and a hosts file per node; open proxies per pair for data and for elections."""
        if not self._jar.exists():
            raise NotInstalled(f"{self._jar} does not exist", package="zookeeper")
        self._java = program("java", package="default-jre-headless")
        self._directory = directory
        data_ports = {node: free_address().port for node in nodes}
        vote_ports = {node: free_address().port for node in nodes}
        self._addresses = {node: free_address() for node in nodes}
        self._status_clients = {
            node: ZooKeeperClient(self._addresses[node], timeout_s=ASK_TIMEOUT_S, syncs=False) for node in nodes
        }
        servers = [f"server.{node}=node-{node}:{data_ports[node]}:{vote_ports[node]}" for node in nodes]
        for node in nodes:
            home = directory / f"node-{node}"
            home.mkdir(parents=True, exist_ok=True)
            hosts = [f"127.0.0.1 node-{node}"]
            for peer in nodes:
                if peer != node:
                    host = f"127.0.{node}.{peer}"
                    for port in (data_ports[peer], vote_ports[peer]):
                        real, wanted = Address("127.0.0.1", port), Address(host, port)
                        route = await links.route(node, peer, real, listen=wanted)
                    hosts.append(f"{route.host} node-{peer}")
            (home / "hosts").write_text("\n".join(hosts) + "\n", encoding="utf-8")
            (home / "myid").write_text(f"{node}\n", encoding="utf-8")
            text = _configuration(home, self._addresses[node], servers if len(nodes) > 1 else [])
            (home / "zoo.cfg").write_text(text, encoding="utf-8")

    async def start(self, node: NodeId) -> None:
        """Start or resume a server."""
        home = self._directory / f"node-{node}"
        command = [
            *(self._java, *_JAVA, *_PROPERTIES, f"-Djdk.net.hosts.file={home / 'hosts'}"),
            *("-cp", f"{self._jar}:{_LOGGER}"),
            *("org.apache.zookeeper.server.quorum.QuorumPeerMain", str(home / "zoo.cfg")),
        ]
        self._children.start(node, command, log=self._log(node), directory=home)

    async def leader(self) -> Leadership:
        """Ask every server for its mode and epoch, which is the upper half of its last transaction id."""
        states = {node: state for node, state in (await self._ask_all(_mode_and_epoch)).items() if state is not None}
        terms = {node: epoch for node, (_, epoch) in states.items()}
        return newest_leader(terms, [node for node in states if states[node][0] in {"leader", "standalone"}])

    def client(self, process: int) -> Client:
        """Return a client of one server."""
        return ZooKeeperClient(self.door(self._node_of_client(process)), timeout_s=self._timeout_s, syncs=self._syncs)


async def _mode_and_epoch(client: ZooKeeperClient) -> tuple[str, int] | None:
    """Return mode and epoch; None while the server is not ready."""
    answer = await ask_four_letters(client.address, "srvr", timeout_s=ASK_TIMEOUT_S)
    found = dict(line.split(": ", 1) for line in answer.splitlines() if ": " in line)
    if "Mode" not in found:
        return None
    return found["Mode"], int(found.get("Zxid", "0"), 16) >> 32


def _configuration(home: Path, door: Address, servers: Sequence[str]) -> str:
    lines = [
        f"tickTime={_TICK_MS}",
        "initLimit=10",
        "syncLimit=5",
        f"dataDir={home}",
        f"clientPort={door.port}",
        f"clientPortAddress={door.host}",
        "maxSessionTimeout=60000",
        "maxClientCnxns=0",
        "4lw.commands.whitelist=srvr",
        "admin.enableServer=false",
        *servers,
    ]
    return "\n".join(lines) + "\n"
