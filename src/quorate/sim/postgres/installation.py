"""The real servers of this process: started on demand, lent to one world at a time, and removed at exit."""

import asyncio
import atexit
import contextlib
import inspect
import os
import shutil
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final, TypeAlias

from quorate.kernel.errors import UsageError
from quorate.postgresql.programs import Programs
from quorate.postgresql.server import Server
from quorate.sim.failures import SimulationError
from quorate.sim.postgres import substitutes
from quorate.sim.postgres.backend import ANSWER_TIMEOUT_S, Backend
from quorate.sim.time import WALL_ORIGIN_NS

Schema: TypeAlias = str | os.PathLike[str] | Callable[[str], object]

USER: Final = "postgres"
DATABASE: Final = "simulated"
_ORIGIN: Final = "origin"
_PORT: Final = 5432

# Only this user can reach the server. Nothing runs in the background or in parallel, and no real timer fires.
_SETTINGS: Final = """
listen_addresses = ''
fsync = off
full_page_writes = off
wal_level = minimal
max_wal_senders = 0
shared_buffers = 16MB
dynamic_shared_memory_type = mmap
autovacuum = off
jit = off
max_parallel_workers_per_gather = 0
max_parallel_maintenance_workers = 0
synchronize_seqscans = off
deadlock_timeout = 24d
timezone = UTC
log_min_messages = fatal
quorate.draws = 0
""" + "".join(f"quorate.{name} = 0\n" for name in substitutes.TIMEOUTS)
# All that a program can change outside its database.
_SHARED: Final = """SELECT datname::text FROM pg_database UNION ALL SELECT one::text FROM pg_authid one
UNION ALL SELECT one::text FROM pg_auth_members one UNION ALL SELECT one::text FROM pg_db_role_setting one
UNION ALL SELECT name || setting FROM pg_file_settings ORDER BY 1"""
_BLOCKERS: Final = """SELECT pid, unnest(pg_blocking_pids(pid) || pg_safe_snapshot_blocking_pids(pid))
FROM unnest('{%s}'::int[]) AS pid"""

_idle: Final[list["Installation"]] = []


def borrow(schema: Schema) -> "Installation":
    """Return a server whose database is as the schema has made it. Call it outside every host."""
    if not (isinstance(schema, str | os.PathLike) or callable(schema)):
        raise UsageError(f"schema must be SQL, a path or a function, got {schema!r}")
    if isinstance(schema, os.PathLike):
        schema = Path(schema).absolute()
    _idle.sort(key=lambda one: one.schema == schema)
    while True:
        installation = _idle.pop() if _idle else Installation()
        try:
            if installation.prepare(schema):
                return installation
        except BaseException:
            installation.stop()
            raise
        installation.stop()


class Installation:
    """One real server in a temporary directory."""

    def __init__(self, programs: Programs | None = None) -> None:
        self._programs = programs or Programs()
        self.schema: Schema | None = None
        self._cleanup = contextlib.ExitStack()
        self._owner = os.getpid()
        self._directory = Path(tempfile.mkdtemp(prefix="quorate-postgres-"))
        self._cleanup.callback(shutil.rmtree, self._directory, ignore_errors=True)
        atexit.register(self.stop)
        self._programs.give(self._directory)
        data = self._directory / "data"
        self._programs.create_throwaway(data, _SETTINGS)
        self._state = os.open(data / substitutes.STATE_FILE, os.O_WRONLY | os.O_CREAT)
        self._cleanup.callback(os.close, self._state)
        os.fchmod(self._state, 0o644)
        server = Server(self._programs, data, self._directory / "log", scratch=self._directory)
        server.start("-k", self._directory, "-p", str(_PORT))
        self._cleanup.callback(server.stop, is_immediate=True)
        server.wait_until_ready(ANSWER_TIMEOUT_S)
        self.control = self._login("postgres")
        self._cleanup.callback(self.control.close)
        self._query_in("template1", substitutes.INSTALL)
        self._bare = self._shared = self.control.query(_SHARED)

    def connect(self, parameters: dict[bytes, bytes]) -> Backend:
        """Return a new connection whose login has been queued."""
        return Backend(f"{self._directory}/.s.PGSQL.{_PORT}", parameters)

    def _login(self, database: str) -> Backend:
        backend = self.connect({b"user": USER.encode(), b"database": database.encode()})
        try:
            backend.rows()
        except SimulationError:
            backend.close()
            raise
        return backend

    def _query_in(self, database: str, sql: str) -> list[list[str]]:
        with contextlib.closing(self._login(database)) as backend:
            return backend.query(sql)

    def prepare(self, schema: Schema) -> bool:
        """Create the database of a run; return False if earlier runs have changed the server itself, as roles do."""
        self.control.query(f"DROP DATABASE IF EXISTS {DATABASE}")
        if schema != self.schema:
            self.control.query(f"DROP DATABASE IF EXISTS {_ORIGIN}")
            self._shared = self._bare
        if self.control.query(_SHARED) != self._shared:
            return False
        if schema != self.schema:
            self._create_origin(schema)
            self.schema, self._shared = schema, self.control.query(_SHARED)
        self.control.query(f"CREATE DATABASE {DATABASE} TEMPLATE {_ORIGIN}")
        return True

    def _create_origin(self, schema: Schema) -> None:
        self.control.query(f"CREATE DATABASE {_ORIGIN}")
        self.publish(WALL_ORIGIN_NS, WALL_ORIGIN_NS, WALL_ORIGIN_NS, "schema", "schema")
        url = f"postgresql://{USER}@/{_ORIGIN}?host={self._directory}&port={_PORT}"
        if callable(schema):
            # In a thread, so that it can run an event loop.
            with ThreadPoolExecutor(1) as pool:
                pool.submit(_call, schema, url).result()
        elif isinstance(schema, str):
            script = substitutes.rewritten(schema.encode())
            self._programs.run("psql", "-Xq", "-v", "ON_ERROR_STOP=1", url, given=script, as_caller=True)
        else:
            self._programs.run("psql", "-Xq", "-v", "ON_ERROR_STOP=1", "-f", os.fspath(schema), url, as_caller=True)
        self.control.query(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{_ORIGIN}'")
        definitions = [row[0].encode() for row in self._query_in(_ORIGIN, substitutes.DEFINITIONS)]
        changed = [new.decode() for old in definitions if (new := substitutes.rewritten(old)) != old]
        self._query_in(_ORIGIN, ";".join([*changed, substitutes.REPLACE_UUIDS]))

    def publish(self, transaction_ns: int, statement_ns: int, now_ns: int, seed: str, phase: str) -> None:
        """Set what the substitutes of clocks and randomness return. Only one statement runs at a time."""
        state = f"{transaction_ns // 1_000} {statement_ns // 1_000} {now_ns // 1_000} {seed} {phase} "
        # In place: what remains of a longer state is behind the last field.
        os.pwrite(self._state, state.encode(), 0)

    def known_names(self) -> tuple[list[str], list[str]]:
        """Return the roles that can log in, and the databases that this run has created."""
        roles = [name for (name,) in self.control.query("SELECT rolname FROM pg_roles WHERE rolcanlogin")]
        return roles, [
            row[0] for row in self.control.query("SELECT datname FROM pg_database") if row not in self._shared
        ]

    def blockers(self, pids: list[int]) -> dict[int, list[int]]:
        """Return the processes for whose locks each of some processes waits; omit those that do not wait."""
        found: dict[int, list[int]] = {}
        for pid, blocker in self.control.query(_BLOCKERS % ",".join(map(str, pids))):
            found.setdefault(int(pid), []).append(int(blocker))
        return found

    def give_back(self) -> None:
        """Make the server available to the next world."""
        _idle.append(self)

    def stop(self) -> None:
        """End the server and remove its files."""
        atexit.unregister(self.stop)
        if os.getpid() == self._owner:
            self._cleanup.close()


def _call(schema: Callable[[str], object], url: str) -> None:
    result = schema(url)
    if inspect.iscoroutine(result):
        asyncio.run(result)
