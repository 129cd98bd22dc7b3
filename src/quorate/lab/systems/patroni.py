"""Adapter for PostgreSQL under Patroni, in strict synchronous mode, with a member of etcd on every node.

Clients use the node whose Patroni answers /primary with 200, as they do behind the usual HAProxy.

Source: Patroni documentation, "Replication modes" and "REST API".
"""

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from quorate.base.env import Address
from quorate.kernel import NodeId, errors
from quorate.lab.processes import Children, Links, client_library, free_address, program, supervised
from quorate.lab.systems.base import Client, Leadership
from quorate.lab.systems.callers import Callers
from quorate.lab.systems.etcd import EtcdSystem
from quorate.lab.systems.postgres_client import SQL_WORKLOADS, TABLES, PostgresClient
from quorate.lab.systems.process_system import ASK_TIMEOUT_S, StartedSystem, newest_leader
from quorate.postgresql.programs import Programs
from quorate.postgresql.server import remove_shared_memory

_CLUSTER = {
    # The defaults (30, 10, 10 s) are longer than the faults of a trial. Patroni 3.2 and newer raise ttl to 20.
    "ttl": 6, "loop_wait": 1, "retry_timeout": 2, "synchronous_mode": True, "synchronous_mode_strict": True,
    "postgresql": {
        "use_pg_rewind": True,
        "pg_hba": ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"],
        "parameters": {
            "shared_buffers": "16MB", "unix_socket_directories": "", "dynamic_shared_memory_type": "mmap",
            "wal_sender_timeout": "2s", "wal_receiver_timeout": "2s", "wal_retrieve_retry_interval": "200ms",
            # Sessions that clients have given up must not take the connections that Patroni needs.
            "max_connections": 200, "client_connection_check_interval": "1s",
        },
    },
}  # fmt: skip


class _HealthCheck:
    def __init__(self, address: Address) -> None:
        self._httpx = client_library("httpx")
        self._http = self._httpx.AsyncClient(timeout=ASK_TIMEOUT_S, trust_env=False, verify=False)
        self._url = f"http://{address}/primary"
        self.close = self._http.aclose

    async def ask(self) -> dict[str, Any]:
        try:
            response = await self._http.get(self._url)
            return {**response.json(), "is_primary": response.status_code == 200}
        except (self._httpx.HTTPError, ValueError) as cause:
            raise errors.Unreachable(f"{self._url}: {cause}") from cause


class PatroniSystem(StartedSystem):
    """`patroni` 3 or newer with its etcd client, `postgres`, and `etcd` or another server of its API."""

    skew_refusal = "it depends on etcd, whose clock cannot be set"
    is_slow_to_start = True
    workloads = SQL_WORKLOADS

    def __init__(self, *, timeout_s: float = 1.0, etcd: StartedSystem | None = None) -> None:
        super().__init__("patroni", timeout_s=timeout_s)
        self._children = Children(with_families=True)
        self._etcd = etcd or EtcdSystem()
        self._program = ""
        self._primary = NodeId(1)

    async def setup(self, directory: Path, nodes: Sequence[NodeId], links: Links) -> None:
        """Write a configuration per node. Replication, Patroni's API and etcd all pass through proxies."""
        self._program = program("patroni", package="patroni")
        programs = Programs().directory
        self._use_directory(directory, user="postgres")
        (directory / "etcd").mkdir()
        await self._etcd.setup(directory / "etcd", nodes, links)
        callers = Callers(self._children)
        for node in nodes:
            self._addresses[node], api = free_address(), free_address()
            self._status_clients[node] = _HealthCheck(api)
            api_proxy = await callers.route(links, node, api, listen=free_address())
            server_proxy = await callers.route(links, node, self.door(node), listen=free_address())
            configuration = {
                "scope": "trial", "name": f"node{node}",
                "etcd3": {"hosts": str(self._etcd.door(node)), "use_proxies": True},
                "restapi": {"listen": str(api), "connect_address": str(api_proxy)},
                "watchdog": {"mode": "off"},
                "bootstrap": {
                    # In SQL_ASCII, psycopg 3 would give Patroni bytes instead of text.
                    "dcs": _CLUSTER, "initdb": ["no-sync", {"locale": "C"}, {"encoding": "UTF8"}],
                    "post_init": f"{programs}/psql -c '{'; '.join(TABLES)}'",
                },
                "postgresql": {
                    "listen": str(self.door(node)), "connect_address": str(server_proxy),
                    "data_dir": str(self._home(node)), "pgpass": f"{self._home(node)}.pgpass", "bin_dir": str(programs),
                    "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "standby"}},
                    "basebackup": ["no-sync", {"checkpoint": "fast"}],
                },
            }  # fmt: skip
            self._home(node).with_suffix(".conf").write_text(json.dumps(configuration, indent=2), "utf-8")

    async def start(self, node: NodeId) -> None:
        """Start or resume a node's etcd and its Patroni, which starts PostgreSQL."""
        await self._etcd.start(node)
        # Patroni exits if etcd is not ready, and relies on its service manager to start it again.
        again = ["sh", "-c", 'until "$@"; do sleep 1; done', "sh"]
        command = supervised([*again, self._program, f"{self._home(node)}.conf"], user="postgres")
        environment = {"HOME": str(self._directory)}
        self._children.start(node, command, log=self._log(node), directory=self._directory, environment=environment)

    async def leader(self) -> Leadership:
        """Return the primary with the highest timeline, and direct the clients to it."""
        states = {node: state or {} for node, state in (await self._ask_all(_HealthCheck.ask)).items()}
        terms = {node: state.get("timeline") or 0 for node, state in states.items() if state.get("state") == "running"}
        leadership = newest_leader(terms, [node for node in terms if states[node]["is_primary"]])
        self._primary = leadership.node or self._primary
        return leadership

    def client(self, process: int) -> Client:
        """Return a client of the primary."""
        del process
        return PostgresClient(lambda: self.door(self._primary), timeout_s=self._timeout_s, is_primary_required=True)

    def where(self, process: int) -> str:
        """Return nothing: the primary changes."""
        del process
        return ""

    async def close(self) -> None:
        """Kill all nodes."""
        await super().close()
        await self._etcd.close()
        for node in self._addresses:
            remove_shared_memory(self._home(node))

    def _process_groups(self) -> tuple[Children, ...]:
        return (self._children, *self._etcd._process_groups())
