"""The real servers of this process: started on demand, lent to one world at a time, and removed at exit."""

import asyncio
import atexit
import contextlib
import inspect
import os
import pwd
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final, TypeAlias

from quorate.kernel.errors import UsageError
from quorate.sim.failures import SimulationError
from quorate.sim.postgres import substitutes
from quorate.sim.postgres.backend import ANSWER_TIMEOUT_S, Backend
from quorate.sim.time import WALL_ORIGIN_NS

Schema: TypeAlias = str | os.PathLike[str] | Callable[[str], object]

USER: Final = "postgres"
DATABASE: Final = "simulated"
_ORIGIN: Final = "origin"
_PORT: Final = 5432
# The user and group without rights that Linux distributions have.
_UNPRIVILEGED_ID: Final = 65_534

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
# The input ends when this process ends, even if it is killed.
_SUPERVISOR: Final = '"$1" -D "$2/data" -k "$2" -p "$3" & read -r _; kill -QUIT $!; wait; rm -rf "$2"'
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


def _programs() -> Path:
    """Return the directory of the server's programs: from the PATH, or Debian's newest."""
    versions = sorted(Path("/usr/lib/postgresql").glob("[0-9]*/bin/initdb"), key=lambda path: float(path.parts[-3]))
    found = shutil.which("initdb") or (versions[-1] if versions else None)
    if found is None:
        raise UsageError("world.postgres() needs initdb, which is not on the PATH: install the postgresql package")
    return Path(found).resolve().parent


def _account() -> dict[str, Any]:
    """Return the arguments that start a program as another user, if this one is root, which PostgreSQL refuses."""
    if os.geteuid() != 0:
        return {}
    try:
        entry = pwd.getpwnam("postgres")
    except KeyError:
        return {"user": _UNPRIVILEGED_ID, "group": _UNPRIVILEGED_ID, "extra_groups": []}
    return {"user": entry.pw_uid, "group": entry.pw_gid, "extra_groups": []}


class Installation:
    """One real server in a temporary directory."""

    def __init__(self, programs: Path | None = None) -> None:
        self._programs, account = programs or _programs(), _account()
        self.schema: Schema | None = None
        self._cleanup = contextlib.ExitStack()
        self._owner = os.getpid()
        self._directory = Path(tempfile.mkdtemp(prefix="quorate-postgres-"))
        self._cleanup.callback(shutil.rmtree, self._directory, ignore_errors=True)
        atexit.register(self.stop)
        if account:
            os.chown(self._directory, account["user"], account["group"])
        data = self._directory / "data"
        self._run(
            "initdb", "-D", str(data), "-A", "trust", "-U", USER, "-E", "UTF8", "--locale=C", "--no-sync", **account
        )
        with (data / "postgresql.conf").open("a", encoding="utf-8") as file:
            file.write(_SETTINGS)
        self._state = os.open(data / substitutes.STATE_FILE, os.O_WRONLY | os.O_CREAT)
        self._cleanup.callback(os.close, self._state)
        os.fchmod(self._state, 0o644)
        self.control = self._start(account)
        self._query_in("template1", substitutes.INSTALL)
        self._bare = self._shared = self.control.query(_SHARED)

    def _run(self, name: str, *arguments: str, **options: Any) -> None:
        done = subprocess.run(
            [self._programs / name, *arguments], env=self._environment(), capture_output=True, check=False,
            **{"cwd": self._directory, **options},
        )  # fmt: skip
        if done.returncode:
            raise UsageError(f"{name} of PostgreSQL failed: {done.stderr.decode(errors='replace').strip()}")

    @staticmethod
    def _environment() -> dict[str, str]:
        """Return the environment without the settings for the user's own servers."""
        return {name: value for name, value in os.environ.items() if not name.startswith("PG")} | {"LC_ALL": "C"}

    def _start(self, account: dict[str, Any]) -> Backend:
        log = self._directory / "log"
        with log.open("wb") as output:
            process = subprocess.Popen(
                ["/bin/sh", "-c", _SUPERVISOR, "sh", self._programs / "postgres", self._directory, str(_PORT)],
                stdin=subprocess.PIPE, stdout=output, stderr=output, cwd="/", env=self._environment(),
                start_new_session=True, **account,
            )  # fmt: skip
        self._cleanup.callback(process.communicate, b"\n")
        deadline = time.monotonic() + ANSWER_TIMEOUT_S
        while True:
            try:
                control = self._login("postgres")
            except (OSError, SimulationError) as error:
                reasons = [
                    line for line in log.read_text(errors="replace").splitlines() if "is starting up" not in line
                ]
                if any("FATAL" in line for line in reasons) or time.monotonic() > deadline:
                    raise UsageError(f"PostgreSQL did not start: {' '.join(reasons) or error}") from error
                time.sleep(0.01)
            else:
                self._cleanup.callback(control.close)
                return control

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
            self._run("psql", "-Xq", "-v", "ON_ERROR_STOP=1", url, input=substitutes.rewritten(schema.encode()))
        else:
            self._run("psql", "-Xq", "-v", "ON_ERROR_STOP=1", "-f", os.fspath(schema), url)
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
