"""Adapter for the PostgreSQL that Quorate runs. Each client stays with the port of one node, whatever happens to it.

So a primary that is cut off keeps its clients, and any reply that it should have held back is in the history.
"""

import contextlib
import secrets
import shutil
from collections.abc import Sequence
from pathlib import Path

import msgspec

from quorate.base.common.backend import PostgresqlInfo
from quorate.base.env import Address, parse_address
from quorate.kernel import NodeId, errors
from quorate.lab.processes import Children, Links
from quorate.lab.systems.base import Leadership, Signal
from quorate.lab.systems.postgres_client import SQL_WORKLOADS, TABLES, PostgresClient
from quorate.lab.systems.postgresql_proxies import open_proxies, postgresql_table, primary_of, require_programs
from quorate.lab.systems.quorate import QuorateSystem
from quorate.lab.systems.redis_client import RedisClient
from quorate.node.process.config_file import load_config
from quorate.postgresql.record import MEMBER_COUNT_MAX
from quorate.postgresql.server import remove_shared_memory
from quorate.postgresql.versions import why_closed


class _Status(msgspec.Struct):
    postgresql: PostgresqlInfo


class QuoratePostgresqlSystem(QuorateSystem):
    """Nodes with [postgresql] and its default timing. A signal reaches a node with its supervisor, port and server.

    Args:
        timeout_s: client timeout for a statement and for a new connection, seconds.
    """

    workloads = (*SQL_WORKLOADS, "reports")
    is_slow_to_start = True
    skew_refusal = "its servers may run as another user, who cannot read the setting of the clock"

    def __init__(self, *, timeout_s: float = 1.0) -> None:
        super().__init__(timeout_s=timeout_s)
        self.name = "quorate-postgresql"
        self._children = Children(with_families=True)
        self._password = secrets.token_hex(16)
        self._ports: dict[NodeId, Address] = {}
        self._has_tables = False
        self._has_read_ports = False
        self._read_ports: dict[NodeId, Address] = {}

    def use_workload(self, name: str) -> None:
        """Give the nodes read ports if the workload has reports."""
        self._has_read_ports = name == "reports"

    async def setup(self, directory: Path, nodes: Sequence[NodeId], links: Links) -> None:
        """Write one configuration per node. Raft, replication and forwarded sessions all pass through proxies."""
        if len(nodes) > MEMBER_COUNT_MAX:
            raise errors.UsageError(f"at most {MEMBER_COUNT_MAX} nodes run PostgreSQL, got {len(nodes)}")
        directory.chmod(0o711)  # noqa: ASYNC240  (nothing else runs yet)
        if obstacle := why_closed(require_programs(), directory):
            raise errors.UsageError(obstacle)
        await super().setup(directory, nodes, links)
        paths = {node: directory / f"node-{node}.toml" for node in nodes}
        for path in paths.values():
            table = postgresql_table(self._password, has_read_port=self._has_read_ports)
            path.write_text(path.read_text(encoding="utf-8") + table, encoding="utf-8")
        configs = {node: load_config(path) for node, path in paths.items()}
        self._ports = {node: parse_address(config.postgresql.listen, "listen") for node, config in configs.items()}
        for node, config in configs.items() if self._has_read_ports else ():
            self._read_ports[node] = parse_address(config.postgresql.read_listen, "read_listen")
        await open_proxies(links, configs, self._children)

    async def stop(self, node: NodeId, how: Signal) -> None:
        """Crash, pause or terminate a node."""
        await super().stop(node, how)
        if how == "crash":
            remove_shared_memory(self._home(node) / "postgresql" / "data")

    async def leader(self) -> Leadership:
        """Return the primary with its epoch. The first one gets the tables, and does not count until it has them."""
        found = await self._ask_all(_info)
        leadership = primary_of({node: info for node, info in found.items() if info is not None})
        if leadership.node is not None and not self._has_tables:
            await self._create_tables(leadership.node)
        return leadership if self._has_tables else Leadership()

    async def _create_tables(self, primary: NodeId) -> None:
        client = self._client_at(self._ports[primary])
        with contextlib.suppress(errors.OperationError):
            for statement in TABLES:
                await client.query(statement)
            self._has_tables = True
        await client.close()

    def client(self, process: int) -> PostgresClient:
        """Return a client of one node's ports."""
        node = self._node_of_client(process)
        client = self._client_at(self._ports[node])
        if self._has_read_ports:
            client.reports = self._client_at(self._read_ports[node])
        return client

    def _client_at(self, address: Address) -> PostgresClient:
        return PostgresClient(
            lambda: address,
            timeout_s=self._timeout_s,
            connect_timeout_s=self._timeout_s,
            user="app",
            password=self._password,
            database="app",
        )

    async def close(self) -> None:
        """Kill all nodes, and put the logs of their servers beside their own."""
        for node in self._ports:
            await self.stop(node, "crash")
            with contextlib.suppress(FileNotFoundError):
                log = self._home(node) / "postgresql" / "postgresql.log"
                shutil.copy(log, self._directory / f"node-{node}-postgresql.log")
        await super().close()


async def _info(client: RedisClient) -> PostgresqlInfo:
    return msgspec.json.decode(await client.command("QUORATE.STATUS"), type=_Status).postgresql
