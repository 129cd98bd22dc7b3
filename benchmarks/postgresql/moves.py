"""A move in and back under writes, the WAL of its copy, and the lag of its way back.

The writers of the first have the URL of `--redirect`, so they find each side by themselves.
"""

import contextlib
import itertools
import re
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

import psycopg

from benchmarks.postgresql.servers import HOST, Cluster, wait_for
from quorate.kernel import NodeId, errors
from quorate.lab.processes import free_address
from quorate.postgresql.moves.link import batches
from quorate.postgresql.programs import Programs
from quorate.postgresql.server import Server

_WRITER_COUNT = 4
# Between two requests of a writer. During the import it is longer, so that two cores suffice.
_GAP_S = 0.02
_IMPORT_GAP_S = 0.2
_ROW_BYTES = 1_000
_PASSWORD = "benchmark"
_SETTINGS = {"wal_level": "logical", "max_locks_per_transaction": "256"}
# With this little memory, the table stands for one of 80 GB on a server with 16 GB of each.
_SCALED_DOWN = {"shared_buffers": "64MB", "max_wal_size": "64MB", "min_wal_size": "32MB"}
_INDEXED = """CREATE TABLE events (id bigint, at timestamptz, token uuid, session uuid, address text, account int,
  amount int, body text);
INSERT INTO events SELECT n, now() + n * interval '1 s', gen_random_uuid(), gen_random_uuid(), md5(n::text),
  1e6 * random(), 1e6 * random(), repeat('x', 100) FROM generate_series(1, 750000) AS n;
ALTER TABLE events ADD PRIMARY KEY (id), ADD UNIQUE (token); CREATE INDEX ON events (at);
CREATE INDEX ON events (session); CREATE INDEX ON events (address); CREATE INDEX ON events (account);
CREATE INDEX ON events (amount)"""
_COMMITS_PER_S = 600
_LAG_S = 60


class _Writers:
    """Each is like a process of a site: it checks its connection before a request, and repeats no request."""

    def __init__(self, url: str, table_count: int) -> None:
        self.url, self.gap_s = url, _IMPORT_GAP_S
        self.acknowledged: dict[int, float] = {}
        self.failed: dict[int, float] = {}
        self._table_count = table_count
        self._tokens = itertools.count()
        self._is_stopping = threading.Event()
        self._threads = [threading.Thread(target=self._write) for _ in range(_WRITER_COUNT)]
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._is_stopping.set()
        for thread in self._threads:
            thread.join()

    def wait_for_more(self) -> None:
        count = len(self.acknowledged)
        wait_for(lambda: len(self.acknowledged) > count + 200, "the writers")

    def _write(self) -> None:
        connection, url = None, self.url
        while not self._is_stopping.wait(self.gap_s):
            token = next(self._tokens)
            try:
                if connection is None or url != self.url or not _is_usable(connection):
                    connection = psycopg.connect(url := self.url, autocommit=True)
                with connection.transaction():
                    connection.execute("INSERT INTO orders (token) VALUES (%s)", [token])
                    connection.execute(f"INSERT INTO table_{token % self._table_count} (data) VALUES ('')")
                self.acknowledged[token] = time.monotonic()
            except psycopg.Error:
                self.failed[token] = time.monotonic()

    def seen_since(self, began_s: float) -> tuple[float, int]:
        """Return the longest time without a commit, and the number of failed requests."""
        times = sorted(time_s for time_s in list(self.acknowledged.values()) if time_s >= began_s)
        gap_s = max(later - earlier for earlier, later in itertools.pairwise(times))
        return gap_s, sum(time_s >= began_s for time_s in list(self.failed.values()))


def _is_usable(connection: psycopg.Connection[tuple[object, ...]]) -> bool:
    try:
        connection.execute("SELECT 1")
    except psycopg.Error:
        return False
    return True


@contextlib.contextmanager
def _source(directory: Path, size_mb: int, table_count: int, **settings: str) -> Iterator[str]:
    """Yield the URL of its owner, which is a superuser only before version 16."""
    programs, port = Programs(), free_address().port
    directory.mkdir()
    programs.give(directory)
    settings |= _SETTINGS | {"listen_addresses": HOST, "port": str(port), "unix_socket_directories": str(directory)}
    programs.create_throwaway(directory / "data", "".join(f"{name} = '{value}'\n" for name, value in settings.items()))
    (directory / "data/pg_hba.conf").write_text("local all all trust\nhost all all all scram-sha-256\n", "utf-8")
    server = Server(programs, directory / "data", directory / "log")
    server.start()
    try:
        server.wait_until_ready(60)
        with psycopg.connect(host=str(directory), port=port, user="postgres", autocommit=True) as sql:
            right = "IN ROLE pg_create_subscription" if sql.info.server_version >= 160_000 else "SUPERUSER"
            sql.execute(f"CREATE ROLE shop LOGIN REPLICATION PASSWORD '{_PASSWORD}' {right}")
            sql.execute("CREATE DATABASE shop OWNER shop")
        url = f"postgresql://shop:{_PASSWORD}@{HOST}:{port}/shop"
        row_count = size_mb * 1_000_000 // _ROW_BYTES // table_count
        with psycopg.connect(url, autocommit=True) as sql:
            sql.execute("SET synchronous_commit = off; CREATE TABLE orders (id bigserial PRIMARY KEY, token bigint)")
            for number in range(table_count):
                sql.execute(
                    f"CREATE TABLE table_{number} (id bigserial PRIMARY KEY, data text); INSERT INTO table_{number} "
                    f"(data) SELECT repeat(md5(n::text), {_ROW_BYTES // 34}) FROM generate_series(1, {row_count}) AS n"
                )
        yield url
    finally:
        server.stop(is_immediate=True)


def _run(cluster: Cluster, *words: str) -> str:
    command = [sys.executable, "-m", "quorate", "postgresql", *words, *cluster.admin_options()]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise errors.Refused(done.stderr)
    return done.stdout


def _found(pattern: str, text: str) -> str:
    match = re.search(pattern, text)
    assert match is not None, text
    return match[1]


def measure_moves(echo: Callable[[str], None], *, size_mb: int, table_count: int, round_count: int) -> bool:
    """Print the times, and return whether both sides have exactly the acknowledged orders."""
    with _sides({}, size_mb, table_count) as (cluster, old_url), contextlib.ExitStack() as stack:
        echo(f"PostgreSQL {cluster.whole().version}, {size_mb:,} MB in {table_count:,} tables")
        writers, began_s = _Writers(old_url, table_count), time.monotonic()
        stack.callback(writers.stop)
        printed = _run(cluster, "import", "--live", "--redirect", old_url)
        gap_s, failed_count = writers.seen_since(began_s)
        echo(f"import: {time.monotonic() - began_s:.0f} s; longest gap {gap_s:.2f} s, {failed_count} requests failed")
        writers.url = _found('MOVING_DATABASE_URL="(.*)"', printed).replace("PASSWORD", _PASSWORD)
        writers.gap_s = _GAP_S

        results: dict[str, list[tuple[float, float, float, int]]] = {"switch": [], "back": []}
        for command in ["switch", "back"] * round_count:
            began_s = time.monotonic()
            pause_s = float(_found(r"paused for ([\d.]+) s", _run(cluster, "move", command, "shop")))
            command_s = time.monotonic() - began_s
            writers.wait_for_more()
            results[command].append((command_s, pause_s, *writers.seen_since(began_s)))
        writers.stop()
        echo("command  its time, s  pause, s  longest gap between commits, s  failed requests   (median, highest)")
        for command, rows in results.items():
            columns = (f"{statistics.median(column):.2f}, {max(column):.2f}" for column in zip(*rows, strict=True))
            echo(f"{command:<9}" + "    ".join(columns))

        began_s = time.monotonic()
        _run(cluster, "move", "finish", "shop")
        echo(f"finish: {time.monotonic() - began_s:.0f} s")
        new_url = _found(r'(?m)^DATABASE_URL="(.*)"', printed).replace("PASSWORD", _PASSWORD)
        return _has_exact_orders(echo, writers, old_url, new_url)


def _has_exact_orders(echo: Callable[[str], None], writers: _Writers, *urls: str) -> bool:
    sides = []
    for url in urls:
        with psycopg.connect(url) as sql:
            sides.append([token for (token,) in sql.execute("SELECT token FROM orders ORDER BY 1")])
    is_exact = all(tokens == sorted(writers.acknowledged) for tokens in sides)
    echo(f"{len(writers.acknowledged):,} orders were acknowledged; both sides have exactly those: {is_exact}")
    return is_exact


def measure_wal(echo: Callable[[str], None]) -> None:
    """Print the WAL that the cluster writes for both kinds of import. Five of the seven indexes are in random order."""
    with _sides(_SCALED_DOWN) as (cluster, old_url):
        with psycopg.connect(old_url, autocommit=True) as sql:
            sql.execute(_INDEXED)
            [(size,)] = sql.execute("SELECT pg_size_pretty(pg_total_relation_size('events'))")
        echo(f"PostgreSQL {cluster.whole().version}, {size} in one table with seven indexes")
        sizes_bytes = []
        for name, options in (("plain", ()), ("live", ("--live",))):
            first_bytes, began_s = _wal_position(cluster), time.monotonic()
            _run(cluster, "import", old_url, "--name", name, *options)
            sizes_bytes.append(_wal_position(cluster) - first_bytes)
            echo(f"{name} import: {sizes_bytes[-1] >> 20:,} MiB of WAL, {time.monotonic() - began_s:.0f} s")
        echo(f"live / plain: {sizes_bytes[1] / sizes_bytes[0]:.2f}")


def measure_lag(echo: Callable[[str], None]) -> None:
    """Print how far a source is behind after a switch. Its commits take 2 ms longer, as they would with a standby."""
    with _sides({}, commit_delay="2000", commit_siblings="0") as (cluster, old_url):
        with psycopg.connect(old_url, autocommit=True) as sql:
            sql.execute("ALTER TABLE orders ADD at timestamptz DEFAULT now(); INSERT INTO orders DEFAULT VALUES")
        new_url = _found(r'(?m)^DATABASE_URL="(.*)"', _run(cluster, "import", "--live", old_url))
        _run(cluster, "move", "switch", "shop")
        (script := cluster.directory / "order.sql").write_text("INSERT INTO orders DEFAULT VALUES", "utf-8")
        options = ["-n", "-Mprepared", "-c16", f"-R{_COMMITS_PER_S}", f"-T{_LAG_S}", f"--file={script}", new_url]
        newest, lags_s = "SELECT at FROM orders ORDER BY id DESC LIMIT 1", []
        with (
            subprocess.Popen([Programs().path("pgbench"), *options], stdout=subprocess.PIPE, text=True) as pgbench,
            psycopg.connect(old_url, autocommit=True) as old,
            psycopg.connect(new_url, autocommit=True) as new,
        ):
            [(last_earlier,)] = old.execute(newest)
            while pgbench.poll() is None:
                [(written,)], [(followed,)] = new.execute(newest), old.execute(newest)
                if followed != last_earlier:
                    lags_s.append(max(0.0, (written - followed).total_seconds()))
                time.sleep(0.2)
            rate = float(_found(r"tps = ([\d.]+)", pgbench.communicate()[0]))
        echo(f"PostgreSQL {cluster.whole().version}, {rate:.0f} commits a second for {_LAG_S} s")
        echo(f"lag: median {statistics.median(lags_s):.2f} s, highest {max(lags_s):.2f} s, last {lags_s[-1]:.2f} s")
        echo("highest in each tenth: " + " ".join(f"{max(part):.1f}" for part in batches(lags_s, len(lags_s) // 10)))


def _wal_position(cluster: Cluster) -> int:
    with cluster.superuser(NodeId(cluster.whole().primary)) as session:
        return int(session.value("SELECT pg_current_wal_lsn() - '0/0'"))


@contextlib.contextmanager
def _sides(
    of_cluster: Mapping[str, str], size_mb: int = 0, table_count: int = 1, **of_source: str
) -> Iterator[tuple[Cluster, str]]:
    """Yield a cluster and the URL of a source, each with some further settings."""
    with tempfile.TemporaryDirectory(prefix="quorate-moves-") as name, contextlib.ExitStack() as stack:
        directory = Path(name)
        directory.chmod(0o711)
        old_url = stack.enter_context(_source(directory / "source", size_mb, table_count, **of_source))
        cluster = Cluster(directory / "cluster", stack, {**_SETTINGS, **of_cluster})
        cluster.whole()
        yield cluster, old_url
