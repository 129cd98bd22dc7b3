"""A source with the rights that hosted services give, beside a cluster of three machines."""

import contextlib
import itertools
import re
import shlex
import tempfile
import threading
import time
from pathlib import Path
from urllib.parse import quote

import psycopg

from quorate.postgresql.programs import Programs
from quorate.postgresql.server import Server
from tests.contract.supervisor.network import host_of
from tests.waiting import wait_until

PASSWORD = "s3cret 'of' the\\source@:/"
ADDRESS = host_of(100)
SHOP = """CREATE TABLE accounts (id int PRIMARY KEY, n int NOT NULL DEFAULT 0);
CREATE TABLE orders (id bigserial PRIMARY KEY, account int REFERENCES accounts, token bigint UNIQUE);
INSERT INTO accounts SELECT generate_series(1, 20)"""
# What a move could leave in a database, or in its server.
_TRACES = """SELECT nspname::text FROM pg_namespace WHERE nspname ^@ 'quorate'
UNION ALL SELECT tgname FROM pg_trigger WHERE tgname ^@ 'quorate'
UNION ALL SELECT pubname FROM pg_publication WHERE pubname ^@ 'quorate'
UNION ALL SELECT slot_name FROM pg_replication_slots WHERE database = current_database()
UNION ALL SELECT subname FROM pg_subscription JOIN pg_database d ON d.oid = subdbid AND datname = current_database()"""


class Source:
    def __init__(self, programs, directory, host, port):
        self.directory, self.log, self.host, self.port = directory, directory / "log", host, port
        programs.give(directory)
        settings = (
            f"listen_addresses = '{host}'\nport = {port}\nunix_socket_directories = '{directory}'\nwal_level = logical\n"
            "max_replication_slots = 40\nmax_wal_senders = 40\nmax_logical_replication_workers = 20\n"
            "max_worker_processes = 30\nmax_prepared_transactions = 2\ntimezone = 'Asia/Tokyo'\n"
        )
        programs.create_throwaway(directory / "data", settings)
        (directory / "data/pg_hba.conf").write_text("local all all trust\nhost all all all scram-sha-256\n")
        self.server = Server(programs, directory / "data", self.log)
        self.start()
        with self.superuser("postgres") as sql:
            self.version = sql.info.server_version // 10000
            # Source: "Understanding the rds_superuser role" of RDS, and "About PostgreSQL users" of Cloud SQL. Before
            # version 16 both let that role subscribe, by changes to the server that a stock one does not have.
            secret = psycopg.sql.quote(PASSWORD)
            sql.execute(f"CREATE ROLE customer LOGIN CREATEDB CREATEROLE REPLICATION PASSWORD {secret}")
            sql.execute("GRANT pg_signal_backend, pg_monitor TO customer")
            sql.execute(
                "GRANT pg_create_subscription TO customer" if self.version >= 16 else "ALTER ROLE customer SUPERUSER"
            )
            sql.execute(f"CREATE ROLE plain LOGIN PASSWORD {secret}")

    def start(self):
        self.server.start()
        self.server.wait_until_ready(60)

    def superuser(self, database):
        return psycopg.connect(
            host=str(self.directory), port=self.port, user="postgres", dbname=database, autocommit=True
        )

    @contextlib.contextmanager
    def showing_log(self):
        offset = self.log.stat().st_size
        try:
            yield
        finally:
            print("--- the source", *self.log.read_bytes()[offset:].decode().splitlines()[-40:], sep="\n")


@contextlib.contextmanager
def running_source(directory, host=ADDRESS, port=5432):
    with tempfile.TemporaryDirectory(prefix="quorate-source-") as name:
        source = Source(Programs(directory and Path(directory)), Path(name), host, port)
        try:
            yield source
        finally:
            source.server.kill()


class Site:
    """One database on both sides."""

    def __init__(self, rig, source, name):
        self.rig, self.source, self.name = rig, source, name
        self.new_url = ""

    def url(self, user="customer"):
        return f"postgresql://{user}:{quote(PASSWORD, safe='')}@{self.source.host}:{self.source.port}/{self.name}"

    def create(self, statements=SHOP, owner="customer"):
        with self.source.superuser("postgres") as sql:
            sql.execute(f"CREATE DATABASE {self.name} OWNER {owner}")
        with psycopg.connect(self.url(owner), autocommit=True) as sql:
            sql.execute(statements)

    def import_command(self, options="", user="customer"):
        return f"quorate postgresql import --live {shlex.quote(self.url(user))} {options}"

    def import_live(self, options="", user="customer", status=0, timeout_s=180):
        printed = self.rig.cli(self.import_command(options, user), status, timeout_s)
        if (url := re.search(r'(?m)^DATABASE_URL="(.*)"', printed)) and "PASSWORD" not in url[1]:
            self.new_url = url[1]
        return printed

    def move(self, command, options="", status=0, timeout_s=180):
        return self.rig.cli(f"quorate postgresql move {command} {self.name} {options}", status, timeout_s)

    def force_back(self, options="", status=0):
        return self.rig.cli(f"quorate postgresql move force-back {shlex.quote(self.url())} {options}", status)

    def cut_way_back(self):
        """Keep the source from following, as the loss of the cluster does."""
        with self.rig.serving()[0].superuser(self.name) as sql:
            slots = "FROM pg_replication_slots WHERE database = current_database()"
            [(name,)] = sql.execute(f"SELECT slot_name {slots}")
            sql.execute(f"ALTER ROLE {name} NOLOGIN")
            sql.execute(f"SELECT pg_terminate_backend(active_pid, 5000) {slots}")
        with self.source.superuser(self.name) as sql:
            workers = f"SELECT FROM pg_stat_subscription WHERE subname = '{name}' AND received_lsn IS NOT NULL"
            wait_until(lambda: not sql.execute(workers).rowcount, "the end of the worker")

    def old(self):
        return psycopg.connect(self.url(), autocommit=True)

    def new(self):
        """Connect through the ports, as the owner if its password is known."""
        url = self.new_url or re.sub("app:[^@]*", f"postgres:{self.rig.superuser_password}", self.rig.url(self.name))
        return psycopg.connect(url, autocommit=True)

    def rows(self, query):
        """Return the result on the source, and in the cluster."""
        with self.old() as old, self.new() as new:
            return old.execute(query).fetchall(), new.execute(query).fetchall()

    def on_both(self, statements):
        with self.old() as old, self.new() as new:
            old.execute(statements)
            new.execute(statements)

    def open_sides(self, statement="UPDATE accounts SET n = n WHERE false"):
        """Return those that accept a write, and what the others say."""
        found, refusals = [], []
        for name, connect in (("source", self.old), ("cluster", self.new)):
            try:
                with connect() as sql:
                    sql.execute(statement)
                found.append(name)
            except psycopg.errors.ReadOnlySqlTransaction as error:
                refusals.append(str(error))
        return found, "\n".join(refusals)

    def traces(self):
        """Return what is left of a move, on both sides."""
        with self.source.superuser(self.name) as sql:
            found = sql.execute(_TRACES).fetchall()
        primary = self.rig.serving()[0]
        with primary.superuser("postgres") as sql:
            exists = sql.execute("SELECT FROM pg_database WHERE datname = %s", [self.name]).rowcount
            unused = "rolname ~ '^quorate_(move|back|import)_' AND right(rolname, 12) NOT IN"
            found += sql.execute(
                f"SELECT rolname FROM pg_roles WHERE {unused} (SELECT right(subname, 12) FROM pg_subscription)"
            ).fetchall()
        if exists:
            with primary.superuser(self.name) as sql:
                found += sql.execute(_TRACES).fetchall()
        return found

    def wait_for_problem(self, words):
        def find():
            lines = self.rig.serving()[0].problems().splitlines()
            return next((line for line in lines if self.name in line and words in line), None)

        return wait_until(find, f"a problem with {words!r}")


class Load:
    """Writers of the shop that know nothing of the move. After an error, each connects to its next URL."""

    def __init__(self, *urls):
        self.acknowledged, self.unknown, self.errors = {}, set(), []
        self._urls, self._tokens, self._is_stopping = urls, itertools.count(), threading.Event()
        self._threads = [threading.Thread(target=self._write) for _ in range(3)]

    def __enter__(self):
        for thread in self._threads:
            thread.start()
        self.wait_for_more()
        return self

    def __exit__(self, *_exception):
        self._is_stopping.set()
        for thread in self._threads:
            thread.join()

    def wait_for_more(self, count=10):
        wanted = len(self.acknowledged) + count
        wait_until(lambda: len(self.acknowledged) >= wanted, "further orders")

    def _write(self):
        for url in itertools.cycle(self._urls):
            try:
                with psycopg.connect(url() if callable(url) else url, connect_timeout=3) as sql:
                    while not self._is_stopping.wait(0.15):
                        self._order(sql)
            except psycopg.Error as error:
                self.errors.append(error)
            if self._is_stopping.wait(0.15):
                return

    def _order(self, sql):
        token = next(self._tokens)
        account = token % 20 + 1
        sql.execute("UPDATE accounts SET n = n + 1 WHERE id = %s", [account])
        sql.execute("INSERT INTO orders (account, token) VALUES (%s, %s)", [account, token])
        self.unknown.add(token)
        sql.commit()
        self.unknown.remove(token)
        self.acknowledged[token] = time.monotonic()

    def check(self, site):
        """Both sides have each acknowledged order once, and no other one whose commit has not begun."""
        assert not [error for error in self.errors if isinstance(error, psycopg.IntegrityError)]
        of_source, of_cluster = site.rows("SELECT token, id, account FROM orders ORDER BY 1")
        assert of_source == of_cluster
        assert {token for token, *_ in of_source} - self.unknown == {*self.acknowledged}
        assert site.rows("SELECT sum(n) FROM accounts") == ([(len(of_source),)],) * 2
