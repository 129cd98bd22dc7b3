"""Adapter for Redis: a single server, or a primary with asynchronous replicas.

A single server is linearizable and, with `appendfsync always`, durable, so it serves as a control for the trials.
With replicas, a failover loses acknowledged writes that were not yet replicated. The failover follows Sentinel's rule:
if a majority of nodes has lost the primary, the most advanced replica that answers is promoted. Clients switch to it
immediately.
"""

import contextlib
import functools
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from quorate.kernel import NodeId, errors
from quorate.lab.processes import Links, free_address, program
from quorate.lab.systems.base import Client, Leadership
from quorate.lab.systems.process_system import ASK_TIMEOUT_S, PrimarySystem
from quorate.lab.systems.redis_client import RedisClient


class RedisSystem(PrimarySystem):
    """`redis-server` from the PATH, Redis 6 or newer."""

    def __init__(self, *, program_name: str = "redis-server", timeout_s: float = 1.0) -> None:
        super().__init__("valkey" if "valkey" in program_name else "redis", timeout_s=timeout_s)
        self._program = program_name

    async def setup(self, directory: Path, nodes: Sequence[NodeId], links: Links) -> None:
        """Create a directory and choose a port per node; open a route between every pair of nodes."""
        self._program = program(self._program, package=f"{self.name}-server")
        self._directory = directory
        for node in nodes:
            (directory / f"node-{node}").mkdir(parents=True, exist_ok=True)
            self._addresses[node] = free_address()
            self._status_clients[node] = RedisClient(functools.partial(self.door, node), timeout_s=ASK_TIMEOUT_S)
        await self._route_all(nodes, links)

    async def start(self, node: NodeId) -> None:
        """Start a node as the primary or as a replica of it."""
        home = self._directory / f"node-{node}"
        settings = [
            *("--bind", "127.0.0.1", "--port", str(self._addresses[node].port), "--dir", str(home)),
            *("--appendonly", "yes", "--appendfsync", "always", "--save", ""),
            *("--repl-diskless-sync-delay", "0", "--repl-ping-replica-period", "1", "--repl-timeout", "3"),
        ]
        if node != self._primary:
            route = self._routes[node, self._primary]
            settings += ["--replicaof", f"{route.host} {route.port}"]
        self._children.start(node, [self._program, *settings], log=self._log(node), directory=home)

    async def leader(self) -> Leadership:
        """Ask every node for its replication state; promote a replica if a majority has lost the primary."""
        infos = {node: info or {} for node, info in (await self._ask_all(replication_info)).items()}
        answered = tuple(node for node, info in infos.items() if _sees_primary(info))
        missing = [node for node in self._addresses if node != self._primary and not _sees_primary(infos[node])]
        if self._must_fail_over(len(missing) + (not infos[self._primary])):
            await self._promote(infos)
        leads = infos[self._primary].get("role") == "master"
        return Leadership(node=self._primary if leads else None, term=self._term, answered=answered)

    def client(self, process: int) -> Client:
        """Return a client that follows the primary, like clients of Sentinel."""
        del process
        return RedisClient(lambda: self._addresses[self._primary], timeout_s=self._timeout_s)

    async def _promote(self, infos: Mapping[NodeId, Mapping[str, Any]]) -> None:
        candidates = [node for node, info in infos.items() if info and node != self._primary]
        if not candidates:
            return
        chosen = max(candidates, key=lambda node: (int(infos[node].get("slave_repl_offset", 0)), -node))
        self._primary, self._term = chosen, self._term + 1
        with contextlib.suppress(errors.OperationError):
            await self._status_clients[chosen].command("REPLICAOF", "NO", "ONE")
        for node in self._addresses:
            if node != chosen and infos[node]:
                route = self._routes[node, chosen]
                with contextlib.suppress(errors.OperationError):
                    await self._status_clients[node].command("REPLICAOF", route.host, route.port)


async def replication_info(client: RedisClient) -> Mapping[str, Any]:
    """Return a server's state of replication."""
    return await client.info("replication")


def _sees_primary(info: Mapping[str, Any]) -> bool:
    """Whether a replica received data from its primary in the last two seconds, or is in a full synchronization."""
    if not info:
        return False
    if info.get("role") == "master":
        return True
    if str(info.get("master_sync_in_progress")) == "1":
        return True
    is_up = info.get("master_link_status") == "up"
    return is_up and int(info.get("master_last_io_seconds_ago", 99)) <= 2
