"""Backs up and restores the same data with Quorate and with pgBackRest, under writes, to MinIO behind a delay.

Both have all cores, the same level of zstd, and encryption. After the base backup, each archives the WAL of some more
writes. A restore ends when PostgreSQL has replayed that WAL, and its files are on disk. It must have each acknowledged
write, the rows of all tables, and right checksums in all pages. The times include the start of the programs.
"""

import contextlib
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from itertools import product
from pathlib import Path
from typing import Any, NamedTuple

import psutil
import psycopg

from benchmarks.postgresql.distant_bucket import SECRET, USER, Bucket, distant_bucket
from quorate.base.runtime.encryption import add_key
from quorate.base.system.operating_system import core_count
from quorate.cli.access import Access
from quorate.kernel.errors import Corrupt, Unreachable
from quorate.lab.processes import free_address, program
from quorate.node.backups.compression import LEVEL
from quorate.postgresql.programs import Programs
from quorate.postgresql.server import Server
from quorate.postgresql.versions import find_versions

_WAIT_S_MAX = 900
_LATER_WRITES_S = 10
_URL = "s3://backups/ours"
# With its index, a row takes this much. It compresses to about a fifth.
_ROW_BYTES = 210
_TABLE_ROW_COUNT = 250_000
_DATABASE_MB = 500
_ROWS = """SELECT n AS id, md5(n::text) AS token, now() - n * interval '1 s' AS placed_at, n % 1000 AS customer,
repeat(md5((n % 5000)::text), 3) AS note FROM generate_series(1::bigint, {}) AS n"""
_SEED = f"CREATE TABLE seed WITH (autovacuum_enabled = off) AS {_ROWS}; ALTER TABLE seed ADD PRIMARY KEY (id)"
_TABLE = """CREATE TABLE orders_{0} WITH (autovacuum_enabled = off) AS SELECT id + {0} * 1000000::bigint AS id,
token, placed_at + {0} * interval '1 day' AS placed_at, customer, note FROM seed;
ALTER TABLE orders_{0} ADD PRIMARY KEY (id)"""
# Ten of these a second write about 1 MB/s of WAL.
_WRITE_ROW_COUNT = 450
_DIGEST = "count(*), sum(id % 1000000), sum(hashtext(token))"
_WRITE = "INSERT INTO writes SELECT * FROM seed"


class Cost(NamedTuple):
    """Of one command."""

    elapsed_s: float
    # Of all programs of the benchmark, so with PostgreSQL, MinIO and the proxy.
    processor_s: float
    # The peak of the sum of its processes, without servers of PostgreSQL.
    memory_bytes: int


class Result(NamedTuple):
    """Of one tool."""

    backup: Cost
    restore: Cost
    stored_bytes: int


def _memory_bytes(process: psutil.Process) -> int:
    with contextlib.suppress(psutil.Error):
        family = [process, *process.children(recursive=True)]
        # A child that has not yet started its own program shares the memory of its parent.
        own = [child for child in family[1:] if child.name() not in ("postgres", "python", "python3")]
        return sum(member.memory_info().rss for member in (process, *own))
    return 0


def _processor_s() -> float:
    total_s = 0.0
    for process in (psutil.Process(), *psutil.Process().children(recursive=True)):
        with contextlib.suppress(psutil.Error):
            times = process.cpu_times()
            total_s += times.user + times.system + times.children_user + times.children_system
    return total_s


def _run(*command: str | Path, **options: Any) -> Cost:
    began_s, used_s, memory_bytes = time.monotonic(), _processor_s(), 0
    with tempfile.TemporaryFile() as output:
        with subprocess.Popen(command, stdout=output, stderr=output, **options) as process:
            watched = psutil.Process(process.pid)
            while process.poll() is None:
                memory_bytes = max(memory_bytes, _memory_bytes(watched))
                time.sleep(0.1)
        if process.returncode:
            output.seek(0)
            raise Unreachable(f"{command[0]} has failed: {output.read().decode(errors='replace')[-2_000:]}")
    return Cost(time.monotonic() - began_s, _processor_s() - used_s, memory_bytes)


def _quorate(*arguments: str | Path) -> list[str | Path]:
    return [sys.executable, "-m", "quorate", *arguments]


def _wait_until(is_reached: Callable[[], object], what: str) -> None:
    deadline_s = time.monotonic() + _WAIT_S_MAX
    while not is_reached():
        if time.monotonic() > deadline_s:
            raise Unreachable(f"{what} did not come within {_WAIT_S_MAX} s")
        time.sleep(0.5)


@contextlib.contextmanager
def _writing(url: str) -> Iterator[None]:
    """Write steadily during a block. No write may fail."""
    is_over, errors = threading.Event(), list[psycopg.Error]()

    def write() -> None:
        try:
            with psycopg.connect(url, autocommit=True) as sql:
                while not is_over.wait(0.1):
                    sql.execute(_WRITE.encode())
        except psycopg.Error as error:
            errors.append(error)

    (thread := threading.Thread(target=write)).start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()
    if errors:
        raise Unreachable(f"a write has failed: {errors[0]}")


def _rows(url: str, query: str) -> list[tuple[Any, ...]]:
    with psycopg.connect(url) as sql:
        return sql.execute(query.encode()).fetchall()


def _write_count(url: str) -> int:
    [[count]] = _rows(url, "SELECT count(*) FROM writes")
    return int(count)


@contextlib.contextmanager
def _cluster(directory: Path, variables: dict[str, str]) -> Iterator[tuple[str, str]]:
    """Run one node, and yield its address and the URL of its PostgreSQL."""
    log, at = directory / "up.log", free_address()
    command = _quorate("up", "--nodes", "1", "--run-postgresql", "--dir", directory / "cluster", "--port", str(at.port))
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output, env=variables) as process:
        try:
            while not (found := re.search(r"(postgresql://\S+).*Ctrl-C", log.read_text(), re.DOTALL)):
                if process.poll() is not None:
                    raise Unreachable(f"the cluster did not start: {log.read_text()}")
                time.sleep(0.2)
            yield str(at), found[1]
        finally:
            process.terminate()


def _layout(size_mb: int) -> tuple[list[str], range]:
    """Return the databases besides `app`, and the numbers of the tables in each."""
    database_count = max(1, round(size_mb / _DATABASE_MB))
    table_count = round(size_mb * 1_000_000 / database_count / (_ROW_BYTES * _TABLE_ROW_COUNT))
    return [f"part_{number}" for number in range(database_count)], range(1, table_count)


def _fill(url: str, size_mb: int) -> int:
    """Copies of a database are much quicker to make than rows. Each of their pages differs, by its place in the WAL."""
    (first, *others), numbers = _layout(size_mb)
    with psycopg.connect(url, autocommit=True) as sql:
        sql.execute(f"{_SEED.format(_WRITE_ROW_COUNT)}; CREATE TABLE writes (LIKE seed)".encode())
        sql.execute(f"CREATE DATABASE {first}".encode())
        with psycopg.connect(url, dbname=first, autocommit=True) as part:
            for statement in (_SEED.format(_TABLE_ROW_COUNT), *map(_TABLE.format, numbers), "VACUUM FREEZE"):
                part.execute(statement.encode())
        for name in others:
            sql.execute(f"CREATE DATABASE {name} TEMPLATE {first} STRATEGY WAL_LOG".encode())
        [[size_bytes]] = sql.execute("SELECT sum(pg_database_size(oid)) FROM pg_database WHERE datname ^@ 'part_'")
    return int(size_bytes)


def _measure_quorate(directory: Path, bucket: Bucket, size_mb: int) -> tuple[Result, int, int]:
    """Return also the size of the data, and the number of its written rows."""
    add_key(key := directory / "key")
    variables = os.environ | bucket.variables | {"QUORATE_BACKUP_KEY": str(key)}
    with _cluster(directory, variables) as (at, url):
        login = ["--at", at, "--admin-password", f"@{directory}/cluster/admin-password"]

        def ask(*words: str) -> bytes:
            return subprocess.run(_quorate(*words, *login), check=True, capture_output=True).stdout

        def restorable_s() -> float:
            access = Access(at, {"user": "admin", "password": (directory / "cluster" / "admin-password").read_text()})
            return float(json.loads(access.ask(b"STATUS"))["restorable_ms"]) / 1_000

        ask("postgresql", "settings", "max_wal_size=1GB")
        size_bytes = _fill(url, size_mb)
        ask("postgresql", "shell", "-qc", "CHECKPOINT")
        os.sync()
        with _writing(url):
            backup = _run(*_quorate("backup", "create", _URL, *login), env=variables)
            table = {"repository": _URL, "key": str(key), "log_every": "1s", "test_every": ""}
            with (directory / "cluster" / "node-1.toml").open("a") as config:
                config.writelines(["\n[backups]\n", *(f"{name} = {json.dumps(table[name])}\n" for name in table)])
            ask("cluster", "reload")
            time.sleep(_LATER_WRITES_S)
        ended_s, count = time.time(), _write_count(url)
        _wait_until(lambda: restorable_s() > ended_s, "the archive of the last write")
    shutil.rmtree(directory / "cluster")
    os.sync()
    restore = _run(*_quorate("backup", "restore", _URL, "--dir", directory / "restored"), env=variables)
    return Result(backup, restore, bucket.size_bytes("ours")), size_bytes, count


class _PlainServer:
    """A server without Quorate, on the data that Quorate has restored."""

    def __init__(self, directory: Path) -> None:
        self.home, self.port = directory / "theirs", free_address().port
        self.home.mkdir()
        self.data = (directory / "restored" / "node-1" / "postgresql" / "data").rename(self.home / "data")
        self.version = int((self.data / "PG_VERSION").read_text())
        self.programs: Programs = find_versions()[self.version]
        self.url = f"host={self.home} port={self.port} user=postgres dbname=app"
        self._server = Server(self.programs, self.data, directory / "theirs.log")
        (self.data / "pg_hba.conf").write_text("local all all trust\n")
        (self.data / "postgresql.conf").write_text(
            f"listen_addresses = ''\nport = {self.port}\nunix_socket_directories = '{self.home}'\nhot_standby = off\n"
        )
        self.programs.give(self.home)

    @contextlib.contextmanager
    def running(self, *options: str) -> Iterator[None]:
        try:
            self._server.start(*options)
            self._server.wait_until_ready(_WAIT_S_MAX)
            yield
            self._server.stop()
        finally:
            self._server.kill()

    def require_writes(self, count: int) -> None:
        with self.running():
            if (found := _write_count(self.url)) != count:
                raise Corrupt(f"the restore has {found:,} of {count:,} written rows")

    def require_tables(self, size_mb: int) -> None:
        names, numbers = _layout(size_mb)
        with self.running():
            [expected] = _rows(self.url, f"SELECT {_DIGEST} FROM ({_ROWS.format(_TABLE_ROW_COUNT)}) AS seed")
            for name, table in product(names, ["seed", *(f"orders_{number}" for number in numbers)]):
                if _rows(f"{self.url} dbname={name}", f"SELECT {_DIGEST} FROM {table}") != [expected]:
                    raise Corrupt(f"the restore has other rows in the table {table} of {name}")
        _run(self.programs.path("pg_checksums"), "--check", "-D", self.data, **self.programs.process_options())


def _measure_pgbackrest(server: _PlainServer, bucket: Bucket) -> Result:
    home, options = server.home, server.programs.process_options()
    settings = {"type": "s3", "path": "/theirs", "s3-bucket": "backups", "s3-endpoint": bucket.address.host}
    settings |= {"storage-port": str(bucket.address.port), "storage-verify-tls": "n", "s3-uri-style": "path"}
    settings |= {"s3-region": "us-east-1", "s3-key": USER, "s3-key-secret": SECRET, "bundle": "y"}
    settings |= {"cipher-type": "aes-256-cbc", "cipher-pass": "benchmark", "retention-full": "9"}
    lines = ["[global]", *(f"repo1-{name}={value}" for name, value in settings.items())]
    lines += [f"process-max={core_count()}", "compress-type=zst", f"compress-level={LEVEL}", "start-fast=y"]
    lines += ["archive-async=y", "log-level-file=off", f"lock-path={home}/locks", f"spool-path={home}/spool"]
    lines += ["[shop]", f"pg1-path={server.data}", f"pg1-port={server.port}", f"pg1-socket-path={home}"]
    (home / "conf").write_text("\n".join([*lines, "pg1-user=postgres", ""]))
    command = [program("pgbackrest", package="pgbackrest"), f"--config={home}/conf", "--stanza=shop"]
    with server.running("-c", "archive_mode=on", "-c", f"archive_command={' '.join(command)} archive-push %p"):
        _run(*command, "stanza-create", **options)
        os.sync()
        with _writing(server.url):
            backup = _run(*command, "backup", "--type=full", **options)
            time.sleep(_LATER_WRITES_S)
        count = _write_count(server.url)
        _run(*command, "check", **options)  # archives the last segment
    shutil.rmtree(server.data)
    os.sync()
    began_s, used_s = time.monotonic(), _processor_s()
    restore = _run(*command, "restore", **options)
    with server.running():
        pass
    restore = restore._replace(elapsed_s=time.monotonic() - began_s, processor_s=_processor_s() - used_s)
    server.require_writes(count)
    return Result(backup, restore, bucket.size_bytes("theirs"))


def measure_backups(size_mb: int, show: Callable[[str], None], *, delay_ms: int = 50, has_peer: bool = True) -> None:
    """Show a table in Markdown."""
    if has_peer:
        program("pgbackrest", package="pgbackrest")
    with tempfile.TemporaryDirectory(prefix="quorate-benchmark-") as name:
        (directory := Path(name)).chmod(0o755)
        with distant_bucket(directory / "s3", delay_ms / 1_000) as bucket:
            ours, size_bytes, count = _measure_quorate(directory, bucket, size_mb)
            (server := _PlainServer(directory)).require_writes(count)
            server.require_tables(size_mb)
            theirs = _measure_pgbackrest(server, bucket) if has_peer else None
    title = f"{size_bytes / 1e6:,.0f} MB, PostgreSQL {server.version}, {core_count()} cores, {delay_ms} ms"
    show(f"| {title} | Quorate, s | pgBackRest, s | rate / pgBackRest | processor, s | our memory, MB |")
    show("|---|--:|--:|--:|--:|--:|")
    for step, own, other in (
        ("full backup", ours.backup, theirs and theirs.backup),
        ("restore", ours.restore, theirs and theirs.restore),
    ):
        peer = f"{other.elapsed_s:.1f} | {other.elapsed_s / own.elapsed_s:.2f}" if other else "– | –"
        used = " and ".join(f"{cost.processor_s:.1f}" for cost in (own, other) if cost)
        show(f"| {step} | {own.elapsed_s:.1f} | {peer} | {used} | {own.memory_bytes / 1e6:.0f} |")
    stored = f"Quorate has stored {ours.stored_bytes / 1e6:,.0f} MB"
    show(f"\n{stored}, and pgBackRest {theirs.stored_bytes / 1e6:,.0f} MB." if theirs else f"\n{stored}.")
