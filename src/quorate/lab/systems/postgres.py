"""Adapter for PostgreSQL: a primary with streaming standbys, and a safe failover procedure.

With synchronous standbys, an acknowledged commit is also on half of the standbys and survives a failover. With
asynchronous ones, a promotion may lose it, as documented. PostgreSQL has no built-in failover. This adapter starts one
when a majority of nodes has lost the primary: it fences all standbys that answer (they disconnect from the old primary,
which can then no longer acknowledge commits), promotes the one with the longest log, and redirects the other standbys
and the clients. A node whose log has diverged is replaced by a new copy.

Source: PostgreSQL 15 documentation, §27.2.5 to 27.2.8 (streaming, synchronous replication), §20.6.
"""

import asyncio
import contextlib
import functools
import os
import shlex
import shutil
from collections.abc import Sequence
from pathlib import Path

import msgspec

from quorate.kernel import NodeId, errors
from quorate.lab.processes import Children, Links, free_address
from quorate.lab.systems.base import SIGNALS, Client, Leadership
from quorate.lab.systems.postgres_client import SQL_WORKLOADS, TABLES, PostgresClient
from quorate.lab.systems.process_system import ASK_TIMEOUT_S, PrimarySystem
from quorate.postgresql.programs import Programs
from quorate.postgresql.server import remove_shared_memory

# A node whose log has diverged is copied again after this many polls. A standby that does not receive data gets more
# time: the primary may have removed the log that it needs, but a network fault is more likely.
_DIVERGED_AFTER_COUNT = 5
_STUCK_AFTER_COUNT = 30
_FENCE_WAIT_S = 0.05
_FENCE_WAIT_COUNT = 40

_STATE = """SELECT pg_is_in_recovery(),
 COALESCE((SELECT status = 'streaming' AND now() - last_msg_receipt_time < interval '2 s'
           FROM pg_stat_wal_receiver), false),
 CASE WHEN pg_is_in_recovery() THEN
  COALESCE(pg_wal_lsn_diff(GREATEST(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()), '0/0'), 0)::bigint ELSE 0 END,
 current_setting('primary_conninfo')
"""

# Both sides end a stream after two seconds of silence. Recovery syncs the whole file system instead of each file. There
# is no socket file, and shared memory is in the data directory, so a killed server leaves nothing else behind.
_SETTINGS = """
listen_addresses = '127.0.0.1'
unix_socket_directories = ''
max_connections = 100
max_wal_senders = 20
wal_keep_size = 64MB
shared_buffers = 16MB
dynamic_shared_memory_type = mmap
recovery_init_sync_method = syncfs
wal_sender_timeout = 2s
wal_receiver_timeout = 2s
wal_retrieve_retry_interval = 200ms
wal_receiver_status_interval = 1s
autovacuum = off
jit = off
"""


class _State(msgspec.Struct, frozen=True):
    """State reported by a node."""

    is_standby: bool
    # Whether it currently receives data from the primary.
    is_streaming: bool
    # Length of its log since the creation of the cluster, bytes; 0 on a primary.
    log_bytes: int
    # The configured connection string of its primary.
    follows: str


class PostgresSystem(PrimarySystem):
    """`postgres` 14 or newer, from the PATH or from Debian's directories.

    Args:
        timeout_s: client timeout, seconds.
        is_synchronous: whether a commit waits until half of the standbys have it on disk.
    """

    workloads = SQL_WORKLOADS

    def __init__(self, *, timeout_s: float = 1.0, is_synchronous: bool = True) -> None:
        super().__init__("postgres" if is_synchronous else "postgres with asynchronous standbys", timeout_s=timeout_s)
        self._is_synchronous = is_synchronous
        # PostgreSQL refuses to run as root.
        self._user = "postgres" if os.geteuid() == 0 else None
        self._children = Children(with_families=True, user=self._user)
        # Log position of the last promotion, and the nodes that were not fenced at that time. Their logs may have
        # diverged.
        self._fork_bytes = 0
        self._unfenced: set[NodeId] = set()
        self._stray_poll_counts: dict[NodeId, int] = {}

    @functools.cached_property
    def _programs(self) -> Programs:
        return Programs()

    async def setup(self, directory: Path, nodes: Sequence[NodeId], links: Links) -> None:
        """Create one database and copy it to every node; open a route between every pair of nodes."""
        self._use_directory(directory, user="postgres")
        for node in nodes:
            self._addresses[node] = free_address()
            self._status_clients[node] = PostgresClient(
                functools.partial(self.door, node), timeout_s=ASK_TIMEOUT_S, connect_timeout_s=ASK_TIMEOUT_S
            )
        await self._route_all(nodes, links)
        first = self._home(nodes[0])
        await asyncio.to_thread(self._make, first)
        for node in nodes[1:]:
            await asyncio.to_thread(shutil.copytree, first, self._home(node))
        for node in nodes:
            self._configure(node)
        await asyncio.to_thread(self._programs.give, *map(self._home, nodes))

    async def start(self, node: NodeId) -> None:
        """Start or resume a node. A former primary returns as a new copy of the current one."""
        home = self._home(node)
        if self._children.is_running(node):
            self._children.start(node, [], log=self._log(node))
        elif node != self._primary and not (home / "standby.signal").exists():
            self._start_as_copy(node)
        else:
            if node != self._primary:
                self._follow(node)
            self._children.start(node, [self._programs.path("postgres"), "-D", str(home)], log=self._log(node))

    async def leader(self) -> Leadership:
        """Poll every node; promote a standby if a majority has lost the primary; repair nodes that do not follow it."""
        states = await self._ask_all(_state)
        missing = [node for node, state in states.items() if not self._is_in_order(node, state)]
        if self._must_fail_over(len(missing)):
            await self._fail_over(states)
        await self._repair_standbys(states)
        leads = (state := states[self._primary]) is not None and not state.is_standby
        answered = tuple(node for node in states if node not in missing)
        return Leadership(node=self._primary if leads else None, term=self._term, answered=answered)

    def client(self, process: int) -> Client:
        """Return a client of the primary."""
        del process
        return PostgresClient(lambda: self._addresses[self._primary], timeout_s=self._timeout_s)

    async def close(self) -> None:
        """Kill all nodes and their processes."""
        await super().close()
        for node in self._addresses:
            remove_shared_memory(self._home(node))

    # Failover.

    async def _fail_over(self, states: dict[NodeId, _State | None]) -> None:
        """Fence the standbys and promote the most recent one. Do nothing if too few answer to rule out data loss."""
        heard = [n for n, state in states.items() if state is not None and state.is_standby and n != self._primary]
        needed = len(self._addresses) - self._sync_count
        if len(heard) < needed:
            return
        fenced = {node: state for node in heard if (state := await self._fence(node)) is not None}
        if len(fenced) < needed:
            await asyncio.gather(*(self._set_primary(node, self._primary) for node in fenced))
            return
        chosen = max(fenced, key=lambda node: (fenced[node].log_bytes, -node))
        promoter = PostgresClient(lambda: self._addresses[chosen], timeout_s=5.0)
        try:
            await promoter.query("SELECT pg_promote(true, 4)")
        except errors.OperationError:
            return  # the outcome is unknown; the next poll shows it
        finally:
            await promoter.close()
        self._primary, self._term, self._fork_bytes = chosen, self._term + 1, fenced[chosen].log_bytes
        self._unfenced = {node for node in self._addresses if node not in fenced}
        await asyncio.gather(*(self._set_primary(node, chosen) for node in fenced if node != chosen))

    async def _fence(self, node: NodeId) -> _State | None:
        """Disconnect a standby from its primary; return its final state."""
        if not await self._set_primary(node, None):
            return None
        for _ in range(_FENCE_WAIT_COUNT):
            with contextlib.suppress(errors.OperationError):
                if not await self._status_clients[node].query("SELECT 1 FROM pg_stat_wal_receiver"):
                    return await self._ask(node, _state)
            await asyncio.sleep(_FENCE_WAIT_S)
        return None

    async def _set_primary(self, node: NodeId, target: NodeId | None) -> bool:
        """Set the primary that a standby follows, or none; return whether the standby accepted it."""
        words = "" if target is None else self._conninfo(node, target)
        with contextlib.suppress(errors.OperationError):
            quoted = words.replace("'", "''")
            await self._status_clients[node].query(f"ALTER SYSTEM SET primary_conninfo = '{quoted}'")
            await self._status_clients[node].query("SELECT pg_reload_conf()")
            return True
        return False

    async def _repair_standbys(self, states: dict[NodeId, _State | None]) -> None:
        """Redirect nodes that follow an old primary; replace nodes that cannot follow the current one by a new copy.

        A new copy loses no acknowledged commit: the primary has all of them, and the node does not answer, and so does
        not count in a failover, until the copy is complete.
        """
        for node, state in states.items():
            if node == self._primary or state is None or self._is_in_order(node, state):
                self._stray_poll_counts[node] = 0
                continue
            if state.is_standby and state.follows != self._conninfo(node, self._primary):
                await self._set_primary(node, self._primary)
            self._stray_poll_counts[node] = self._stray_poll_counts.get(node, 0) + 1
            if self._stray_poll_counts[node] >= self._poll_limit(node, state):
                self._start_as_copy(node)

    def _poll_limit(self, node: NodeId, state: _State) -> int:
        """Return after how many polls a node that does not follow the primary is copied again."""
        has_own_log = not state.is_standby or (node in self._unfenced and state.log_bytes > self._fork_bytes)
        return _DIVERGED_AFTER_COUNT if has_own_log else _STUCK_AFTER_COUNT

    def _start_as_copy(self, node: NodeId) -> None:
        """Delete a node's data and start it as a standby, as soon as a copy of the primary succeeds."""
        self._children.send(node, SIGNALS["crash"])
        remove_shared_memory(self._home(node))
        self._unfenced.discard(node)
        self._stray_poll_counts[node] = 0
        home, route = self._home(node), self._routes[node, self._primary]
        source = f"host={route.host} port={route.port} user=postgres dbname=postgres connect_timeout=2"
        copy = [
            *(self._programs.path("pg_basebackup"), "-D", str(home), "-d", source),
            *("-X", "stream", "-c", "fast", "--no-sync"),
        ]
        settings = self._node_settings(node)
        script = (
            f"until rm -rf {shlex.quote(str(home))}; {shlex.join(copy)}; do sleep 0.2; done; "
            f"touch {shlex.quote(str(home / 'standby.signal'))}; "
            f"printf %s {shlex.quote(settings)} >> {shlex.quote(str(home / 'postgresql.auto.conf'))}; "
            f"exec {shlex.join([self._programs.path('postgres'), '-D', str(home)])}"
        )
        self._children.start(node, ["sh", "-c", script], log=self._log(node))

    def _is_in_order(self, node: NodeId, state: _State | None) -> bool:
        if state is None:
            return False
        if node == self._primary:
            return not state.is_standby
        return state.is_standby and state.is_streaming and state.follows == self._conninfo(node, self._primary)

    # Files.

    @property
    def _sync_count(self) -> int:
        """Number of standbys that must have a commit. Together with the primary they are a majority."""
        return len(self._addresses) // 2

    def _make(self, home: Path) -> None:
        """Create the first database with its tables."""
        self._programs.create_throwaway(home, _SETTINGS)
        tables = "".join(f"{statement};\n" for statement in TABLES).encode()
        self._programs.run("postgres", "--single", "-D", home, "postgres", given=tables)

    def _configure(self, node: NodeId) -> None:
        home = self._home(node)
        with (home / "postgresql.auto.conf").open("a", encoding="utf-8") as file:
            file.write(self._node_settings(node))
        if node != self._primary:
            (home / "standby.signal").touch()

    def _follow(self, node: NodeId) -> None:
        """Configure the primary that a node follows after its start. The last entry in the file applies."""
        with (self._home(node) / "postgresql.auto.conf").open("a", encoding="utf-8") as file:
            file.write(f"primary_conninfo = '{self._conninfo(node, self._primary)}'\n")

    def _node_settings(self, node: NodeId) -> str:
        others = ", ".join(f"node_{other}" for other in self._addresses if other != node)
        names = f"ANY {self._sync_count} ({others})" if self._is_synchronous and others else ""
        lines = [f"port = {self._addresses[node].port}", f"synchronous_standby_names = '{names}'"]
        if node != self._primary:
            lines.append(f"primary_conninfo = '{self._conninfo(node, self._primary)}'")
        return "\n".join(lines) + "\n"

    def _conninfo(self, node: NodeId, target: NodeId) -> str:
        route = self._routes[node, target]
        return (
            f"host={route.host} port={route.port} user=postgres application_name=node_{node} "
            "connect_timeout=2 sslmode=disable gssencmode=disable"
        )


async def _state(client: PostgresClient) -> _State:
    return _State(*(await client.query(_STATE))[0])
