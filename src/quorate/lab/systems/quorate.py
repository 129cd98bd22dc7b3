"""Adapter for Quorate: one `quorate serve` process per node, with clients on the Redis port of every node."""

import functools
import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from quorate.base.env import Address
from quorate.kernel import NodeId
from quorate.lab.processes import Links, free_address
from quorate.lab.systems.base import Client, Leadership
from quorate.lab.systems.process_system import ASK_TIMEOUT_S, StartedSystem, newest_leader
from quorate.lab.systems.redis_client import RedisClient
from quorate.node.server import Signing
from quorate.protocols.ordering import Design

CARTS_DATABASE: Final = 1
_ADMIN_PASSWORD: Final = "trial"
CARTS: Final = f"""
[keyspaces.carts]
database = {CARTS_DATABASE}
replication = {{ by = "leaderless", read = 1, write = 1, sloppy = true, anti_entropy_interval_s = 1 }}
conflicts = "crdt"
"""
"""A leaderless keyspace in addition to the default one, for the second act of a trial."""


class QuorateSystem(StartedSystem):
    """`python -m quorate serve`, with the Python interpreter that runs the trial.

    Args:
        design: the protocol, such as `multipaxos:write=2`.
        extra: TOML tables appended to every node's configuration.
        settings: top-level TOML keys inserted at the start of every node's configuration.
        timeout_s: client timeout, seconds.
        has_carts: whether to add the leaderless keyspace for the second act.
        has_admin: whether to set `admin_password`, which `administer` needs.
    """

    def __init__(
        self,
        *,
        design: str = "raft",
        extra: str = "",
        settings: str = "",
        timeout_s: float = 1.0,
        has_carts: bool = False,
        has_admin: bool = True,
    ) -> None:
        super().__init__("quorate" if design == "raft" else design, timeout_s=timeout_s)
        self._extra = extra + (CARTS if has_carts else "")
        # More lines of [listen], by node.
        self._listen: dict[NodeId, str] = {}
        self.has_carts = has_carts
        self.design = Design.parse(design)
        # Benchmarks also start the first release, which knows neither `replication` nor `admin_password`.
        settings += f'admin_password = "{_ADMIN_PASSWORD}"\n' if has_admin else ""
        table = {} if design == "raft" else {"by": self.design.name, **self.design.options}
        self._settings = settings + "".join(f"replication.{key} = {value!r}\n" for key, value in table.items())

    async def setup(self, directory: Path, nodes: Sequence[NodeId], links: Links) -> None:
        """Write one configuration per node. Every ordered pair of nodes has its own proxy."""
        self.design.promises(nodes)
        signing = Signing.dealt(nodes, os.urandom(32)) if self.design.machine.SIGNS else {}
        self._directory = directory
        peers = {node: free_address() for node in nodes}
        self._addresses = {node: free_address() for node in nodes}
        self._status_clients = {
            node: RedisClient(functools.partial(self._addresses.__getitem__, node), timeout_s=ASK_TIMEOUT_S)
            for node in nodes
        }
        for node in nodes:
            routes = {
                peer: peers[peer] if peer == node else await links.route(node, peer, peers[peer]) for peer in nodes
            }
            home = directory / f"node-{node}"
            home.mkdir(parents=True, exist_ok=True)
            text = _configuration(node, home=home, peer=peers[node], doors=self._addresses, routes=routes)
            text = text.replace("[listen]\n", "[listen]\n" + self._listen.get(node, ""))
            text += signing[node].to_toml() if signing else ""
            (directory / f"node-{node}.toml").write_text(self._settings + text + self._extra, encoding="utf-8")

    async def start(self, node: NodeId) -> None:
        """Start or resume a node."""
        config = self._directory / f"node-{node}.toml"
        command = [sys.executable, "-m", "quorate", "serve", "--config", str(config)]
        self._children.start(node, command, log=self._log(node))

    async def administer(self, node: NodeId, *words: str | int, timeout_s: float = ASK_TIMEOUT_S) -> None:
        """Send a command as the administrator."""
        client = RedisClient(lambda: self._addresses[node], timeout_s=timeout_s, user="admin", password=_ADMIN_PASSWORD)
        try:
            await client.command(*words)
        finally:
            await client.close()

    async def leader(self) -> Leadership:
        """Ask every node; return the one with the highest term that reports itself as leader."""
        found = await self._ask_all(lambda client: client.info("quorate"))
        infos = {node: info for node, info in found.items() if info}
        terms = {node: int(info.get("quorate_term", 0)) for node, info in infos.items()}
        leaders = [node for node in infos if infos[node].get("quorate_role") == "leader"]
        if not self.design.promises(sorted(self._addresses)).is_forwarding:
            leaders = (leaders or sorted(infos))[:1]  # every node accepts proposals
        return newest_leader(terms, leaders)

    async def replicas_in_sync(self) -> list[NodeId]:
        """Return the leader's view, in order; empty without a leader or in a design without views."""
        leader = (await self.leader()).node
        info = await self._ask(leader, lambda client: client.info("quorate")) if leader is not None else None
        return [NodeId(int(node)) for node in str((info or {}).get("quorate_in_sync", "")).split()]

    def _node_of_client(self, process: int) -> NodeId:
        nodes = sorted(self._addresses)
        return nodes[process % (len(nodes) - self.design.promises(nodes).witness_count)]

    def client(self, process: int) -> Client:
        """Return a client of one node, which may be a leader or a follower."""
        return self.keyspace_client("ledger", self._node_of_client(process))

    def keyspace_client(self, keyspace: str, node: NodeId) -> RedisClient:
        """Return a client of one node for the keyspace "ledger" (Raft) or "carts" (leaderless)."""
        database = CARTS_DATABASE if keyspace == "carts" else 0
        return RedisClient(functools.partial(self.door, node), timeout_s=self._timeout_s, database=database)


def _configuration(
    node: NodeId, *, home: Path, peer: Address, doors: dict[NodeId, Address], routes: dict[NodeId, Address]
) -> str:
    lines = [
        f"node = {node}",
        'cluster = "trial"',
        f'data = "{home}"',
        "[listen]",
        f'peer = "{peer}"',
        f'redis = "{doors[node]}"',
        f'http = "{free_address()}"',
        "[peers]",
        *(f'{other} = "{address}"' for other, address in routes.items()),
        "[redis]",
        *(f'{other} = "{address}"' for other, address in doors.items()),
    ]
    return "\n".join(lines) + "\n"
