"""Adapter for MariaDB with Galera: every node accepts writes, and every statement waits for earlier commits.

There is no leader; faults for the leader hit the first node that is in sync. State transfers to a node that rejoins do
not pass through the proxies.

Source: Galera Cluster documentation, "Crash recovery" and `wsrep_sync_wait`.
"""

import asyncio
import contextlib
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from quorate.base.env import Address
from quorate.kernel import NodeId, errors
from quorate.lab.processes import Children, Links, NotInstalled, client_library, free_address, program, supervised
from quorate.lab.systems.base import Client, Leadership
from quorate.lab.systems.process_system import ASK_TIMEOUT_S, StartedSystem

_PROVIDER = Path("/usr/lib/galera/libgalera_smm.so")
# "WSREP has not yet prepared node for application use". Other errors may come after the write was replicated.
_NOT_READY = 1047
_TABLE = "CREATE TABLE IF NOT EXISTS kv (k varchar(64) PRIMARY KEY, v bigint NOT NULL)"
_SETTINGS = """[mysqld]
datadir={home}
socket={home}.socket
bind_address=127.0.0.1
port={door.port}
skip_name_resolve
binlog_format=ROW
innodb_buffer_pool_size=16M
innodb_log_file_size=8M
innodb_flush_log_at_trx_commit=1
wsrep_on=ON
wsrep_provider={provider}
wsrep_provider_options="gmcast.listen_addr=tcp://{group};ist.recv_addr={ist};gcache.size=16M"
wsrep_cluster_address=gcomm://{peers}
wsrep_node_name={home.name}
wsrep_node_address=127.0.0.1
wsrep_sst_receive_address={sst}
wsrep_sync_wait=7
wsrep_retry_autocommit=0
"""
# Arguments: the server's command. As the service of a distribution does, it recovers the position before each start.
_JOIN = """until position=$("$@" --wsrep-recover 2>&1 | sed -n 's/.*Recovered position: //p')
"$@" ${position:+--wsrep-start-position=$position}; do sleep 1; done"""


class GaleraClient:
    """A client of one node, on aiomysql. Every operation is one statement in its own transaction."""

    def __init__(self, address: Address, *, timeout_s: float) -> None:
        self._mysql = client_library("aiomysql")
        self._address = address
        self._timeout_s = timeout_s
        self._connection: Any = None

    async def read(self, key: str) -> int | None:
        """Return the value of a key; None if it has none."""
        row = await (await self.execute("SELECT v FROM kv WHERE k = %s", key)).fetchone()
        return int(row[0]) if row else None

    async def write(self, key: str, value: int) -> None:
        """Insert or update a key."""
        await self.execute("INSERT INTO kv VALUES (%s, %s) ON DUPLICATE KEY UPDATE v = VALUES(v)", key, value)

    async def compare_and_set(self, key: str, *, expected: int, value: int) -> bool:
        """Set a key to another value if it has the expected one; return whether it had."""
        return bool((await self.execute("UPDATE kv SET v = %s WHERE k = %s AND v = %s", value, key, expected)).rowcount)

    async def increment(self, key: str) -> int:
        """Add one to a counter; return the new value."""
        sql = "INSERT INTO kv VALUES (%s, LAST_INSERT_ID(1)) ON DUPLICATE KEY UPDATE v = LAST_INSERT_ID(v + 1)"
        return int((await self.execute(sql, key)).lastrowid)

    async def execute(self, statement: str, *values: str | int) -> Any:
        """Run a statement and return its cursor. After Unreachable it did not run; after ConnectionLost it may have."""
        try:
            async with asyncio.timeout(self._timeout_s):
                self._connection = self._connection or await self._mysql.connect(
                    host=self._address.host, port=self._address.port, user="root", db="test", autocommit=True
                )
                cursor = await self._connection.cursor()
                await cursor.execute(statement, values or None)
                return cursor
        except (self._mysql.Error, OSError) as cause:
            is_definite = self._connection is None or cause.args[:1] == (_NOT_READY,)
            await self.close()
            raise (errors.Unreachable if is_definite else errors.ConnectionLost)(
                f"{self._address}: {cause!r}"
            ) from cause

    async def close(self) -> None:
        """Close the connection."""
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()


class GaleraSystem(StartedSystem):
    """`mariadbd` 10.5 or newer with Galera 4, and its default timing."""

    is_slow_to_start = True

    def __init__(self, *, timeout_s: float = 1.0) -> None:
        super().__init__("galera", timeout_s=timeout_s)
        self._children = Children(with_families=True)
        self._program = ""
        self._is_founded = self._has_table = False

    async def setup(self, directory: Path, nodes: Sequence[NodeId], links: Links) -> None:
        """Write a configuration per node."""
        self._program = program("mariadbd", package="mariadb-server")
        if not await asyncio.to_thread(_PROVIDER.exists):
            raise NotInstalled(f"{_PROVIDER} does not exist", package="galera-4")
        self._use_directory(directory, user="mysql")
        groups = {node: await self._behind_proxy(node, links) for node in nodes}
        for node in nodes:
            self._addresses[node] = free_address()
            self._status_clients[node] = GaleraClient(self.door(node), timeout_s=ASK_TIMEOUT_S)
            peers = ",".join(f"127.0.0.1:{groups[peer].port}" for peer in nodes if peer != node)
            text = _SETTINGS.format(
                home=self._home(node), door=self.door(node), provider=_PROVIDER, group=groups[node], peers=peers,
                ist=free_address(), sst=free_address(),
            )  # fmt: skip
            self._home(node).with_suffix(".conf").write_text(text, "utf-8")

    async def start(self, node: NodeId) -> None:
        """Start or resume a node. The first one creates the database and the cluster."""
        script = f"mkdir -p {shlex.quote(str(self._home(node)))}; {_JOIN}"
        if not self._is_founded:
            script = 'mariadb-install-db "$2" --auth-root-authentication-method=normal && exec "$@" --wsrep-new-cluster'
            self._is_founded = True
        command = ["sh", "-c", script, "sh", self._program, f"--defaults-file={self._home(node)}.conf"]
        self._children.start(node, supervised(command, user="mysql"), log=self._log(node), directory=self._directory)

    async def leader(self) -> Leadership:
        """Return the first node that is in sync with the primary component."""
        synced = tuple(node for node, is_synced in (await self._ask_all(_is_synced)).items() if is_synced)
        if synced and not self._has_table:
            with contextlib.suppress(errors.OperationError):
                await self._status_clients[synced[0]].execute(f"SET STATEMENT sql_notes = 0 FOR {_TABLE}")
                self._has_table = True
        return Leadership(node=min(synced, default=None), answered=synced)

    def client(self, process: int) -> Client:
        """Return a client of one node."""
        return GaleraClient(self.door(self._node_of_client(process)), timeout_s=self._timeout_s)


async def _is_synced(client: GaleraClient) -> bool:
    cursor = await client.execute("SHOW STATUS LIKE 'wsrep_local_state_comment'")
    return "Synced" in (await cursor.fetchone() or ())
