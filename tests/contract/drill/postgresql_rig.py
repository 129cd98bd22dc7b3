"""A shop on a cluster with PostgreSQL, the restores of its backups, and the comparison of the two."""

import collections
import contextlib
import itertools
import json
import os
import re
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple

import psycopg

import quorate.sync
from quorate.base.runtime import free_address
from quorate.cli.access import Access
from quorate.kernel.errors import QuorateError
from quorate.lab.processes.children import die_with_parent
from tests.contract.supervisor.rig import wait_until

HERE = Path(__file__).parent
NUMBERS = itertools.count(1)
PATIENCE_S = 180


def quorate_command(*arguments):
    return [sys.executable, "-m", "quorate", *map(str, arguments)]


class Site(NamedTuple):
    """How the shop reaches a cluster."""

    at: str
    database: str
    password: str = ""
    authority: str = ""

    @property
    def variables(self):
        own = {"AT": self.at, "PASSWORD": self.password, "AUTHORITY": self.authority}
        found = {f"QUORATE_{name}": value for name, value in own.items() if value}
        return os.environ | found | {"SHOP_DATABASE": self.database}

    def client(self):
        login = {name: value for name, value in (("password", self.password), ("authority", self.authority)) if value}
        return quorate.sync.connect(f"quorate://{self.at}", timeout=60, **login)

    def sql(self):
        def attempt():
            with contextlib.suppress(psycopg.OperationalError):
                return psycopg.connect(self.database, autocommit=True)

        return wait_until(attempt, "a connection", PATIENCE_S)

    def shop(self, *arguments):
        subprocess.run([sys.executable, HERE / "postgresql_shop.py", *arguments], env=self.variables, check=True)

    @contextlib.contextmanager
    def worker(self, **variables):
        command, env = quorate_command("worker", "postgresql_shop"), self.variables | variables
        with subprocess.Popen(
            command, env=env, cwd=HERE, start_new_session=True, preexec_fn=die_with_parent
        ) as process:
            try:
                yield
            finally:
                os.killpg(process.pid, signal.SIGKILL)

    @contextlib.contextmanager
    def load(self, log):
        command = [sys.executable, HERE / "postgresql_shop.py"]
        with (
            self.worker(),
            log.open("a") as output,
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output, env=self.variables),
        ):
            yield


def acknowledged(log):
    """Return the lines of the shop as pairs."""
    return {tuple(line.split()) for line in log.read_text().split("\n")[:-1]}


def compare(site, lines, *, is_exact=True):
    """Run a worker on a cluster, and assert that each order, receipt and run is there once, and has its cause."""
    with site.sql() as sql, site.client() as db:
        orders, paid = (
            {name for (name,) in sql.execute(f"SELECT name FROM {table}")} for table in ("orders", "payments")
        )
        assert not lines - {("order", name) for name in orders} - {("payment", name) for name in paid}, "rows are lost"
        [step] = sql.execute("SELECT step FROM relay").fetchone()
        assert not is_exact or step - int(db.get("relay") or 0) in (0, 1), "the rows and the keys have different times"
        expected = {(kind, name) for name in orders for kind in ("invoice", "charge")}
        expected |= {("ship", name) for name in paid} | {("note", name) for name in orders if is_exact}

        def effects():
            return collections.Counter(sql.execute("SELECT kind, name FROM effects"))

        def is_done():
            counts = [db.queue(name).counts() for name in ("invoices", "notes")]
            return not any(count.ready + count.delayed + count.running for count in counts) and expected <= {*effects()}

        with site.worker(), contextlib.suppress(TimeoutError):  # the assertions say what is missing
            wait_until(is_done, timeout_s=PATIENCE_S / 2)
        found = effects()
        assert sorted(expected - {*found}) == [], "work is lost"
        # A note is put before its order, which may then fail.
        assert [effect for effect in found if effect not in expected and effect[0] != "note"] == [], "work has no order"
        assert [effect for effect, count in found.items() if count > 1] == [], "work has written twice"
        assert is_done()
        assert sql.execute("SELECT count(*) FROM reviews").fetchone() == (100,)
    return len(orders)


class LocalNode:
    """A cluster of one node on loopback."""

    def __init__(self, directory, programs, password, tables=""):
        self.directory = directory / f"local-{next(NUMBERS)}"
        self.directory.mkdir(0o755)
        self.config, self.data, self.log = (self.directory / name for name in ("node.toml", "data", "node.log"))
        peer, redis, port, server = (free_address() for _ in range(4))
        self.site = Site(str(redis), f"postgresql://app:{password}@{port}/app?connect_timeout=8")
        self.config.write_text(f"""node = 1
cluster = "{self.directory.name}"
data = "{self.data}"
admin_password = "admin-secret"
listen = {{ peer = "{peer}", redis = "{redis}", http = "" }}
peers = {{ 1 = "{peer}" }}
redis = {{ 1 = "{redis}" }}
{tables}
[postgresql]
listen = "{port}"
server = "{server}"
programs = "{programs.directory}"
app_password = "{password}"
settings = {{ shared_buffers = "16MB", wal_keep_size = "0" }}
""")

    @contextlib.contextmanager
    def running(self):
        command = quorate_command("serve", "--config", self.config)
        with (
            self.log.open("a") as log,
            subprocess.Popen(command, stdout=log, stderr=log, preexec_fn=die_with_parent) as self.process,
        ):
            try:
                self.site.sql().close()
                yield self.site
            finally:
                self.process.terminate()
                print(self.log.read_text()[-3_000:])

    def ask(self, *words):
        return Access(self.site.at, {"user": "admin", "password": "admin-secret"}).ask(*words, timeout=2.5)

    def status(self):
        with contextlib.suppress(QuorateError):
            return json.loads(self.ask(b"STATUS"))
        return {}


def wait_for_archive(status):
    """Wait until the present can be restored, and return a time that is just after that moment."""
    now_ms = time.time() * 1_000

    def find():
        restorable_ms = status().get("restorable_ms", 0)
        return now_ms < restorable_ms and restorable_ms

    return (wait_until(find, "an archived moment", PATIENCE_S) + 1) * 1_000


@contextlib.contextmanager
def private_copy(command, **options):
    """Run `quorate backup open` for one database, and yield its URL."""
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, preexec_fn=die_with_parent, **options) as process:
        try:
            url = process.stdout.readline().strip()
            assert re.fullmatch(r"postgresql://\S+", url)
            yield url
        finally:
            process.terminate()
    assert process.returncode == 0
