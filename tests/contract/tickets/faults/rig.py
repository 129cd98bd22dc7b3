"""A shop with its servers, and the checker of its rows.

An order commits with two jobs and a run. `invoice` is atomic, and enqueues the atomic `mail`; `notify` is not atomic.
The run writes `charge`, waits for a signal, and writes `ship`. No constraint prevents a second row.
"""

import contextlib
import json
import os
import signal
import subprocess
import sys
from collections import Counter
from pathlib import Path

import psycopg

import quorate.sync
from quorate.lab.demo.postgres import shop_postgres
from quorate.lab.processes import Children, program
from tests.contract.test_django import wait_until

SHOP = Path(__file__).with_name("shop")
JOBS = ("invoice", "mail", "notify")
STEPS = ("charge", "ship")
# Each transaction gets another session, which has forgotten everything.
PGBOUNCER = """[databases]
shop = host={host} port=5432 user=shop
[pgbouncer]
unix_socket_dir = {host}
listen_port = 6432
auth_type = any
pool_mode = transaction
default_pool_size = 40
server_round_robin = 1
server_reset_query_always = 1
server_login_retry = 0
log_connections = 0
log_disconnections = 0
"""


def has_ended(pid):
    return not Path(f"/proc/{pid}").exists()


def end(pid, number=signal.SIGKILL):
    os.kill(pid, number)
    wait_until(lambda: has_ended(pid))


class Rig:
    def __init__(self, stack, directory, cluster, driver, *, is_pooled, lease_s=3, bugs=()):
        self.stack = stack
        self.directory = directory
        self.cluster = cluster
        self.driver = driver
        self.holds = directory / "holds"
        self.holds.mkdir()
        self.log = directory / "shop.log"
        self.log.touch()
        stack.callback(lambda: print(self.log.read_text()[-6_000:]))
        self.postgres = self.new_postgres("primary")
        self.environment = os.environ | {
            "DJANGO_SETTINGS_MODULE": "settings",
            "SHOP_CLUSTER": cluster.url,
            "SHOP_HOST": str(self.postgres.host),
            "SHOP_PORT": "6432" if is_pooled else "5432",
            "SHOP_DRIVER": driver,
            "SHOP_LEASE": str(lease_s),
            "SHOP_HOLDS": str(self.holds),
        }
        self.start = self.new_launcher("patched", *bugs)
        self.start_postgres()
        if is_pooled:
            self._start_pgbouncer()
        self.start_cluster()
        assert self.sql("SELECT rolsuper OR rolreplication FROM pg_roles WHERE rolname = user") == [(False,)]
        self.sql("CREATE TABLE orders (id text); CREATE TABLE effects (kind text, id text)")
        self.run("migrate")

    def new_postgres(self, name):
        return self.stack.enter_context(shop_postgres(self.directory / name, self.directory / f"{name}.log"))

    def start_postgres(self, *options):
        self.postgres.start("--fsync=off", "--wal_keep_size=200", *options)  # only processes are killed
        wait_until(self.postgres.is_ready)
        self._sessions = {}
        if (self.postgres.host / ".s.PGSQL.6432").exists():
            wait_until(self._is_pool_ready)

    def _is_pool_ready(self):
        """After a login to the server has failed, PgBouncer refuses its clients until one succeeds."""
        try:
            with psycopg.connect(self.address("shop"), port=6432, autocommit=True) as sql:
                sql.execute("SELECT 1")
        except psycopg.OperationalError:
            return False
        return True

    def start_cluster(self):
        self.cluster.start()
        self.db = self.stack.enter_context(quorate.sync.connect(self.cluster.url, timeout=60))

    def _start_pgbouncer(self):
        host = self.postgres.host
        (host / "pool.ini").write_text(PGBOUNCER.format(host=host))
        account = self.postgres.programs.account
        children = self.stack.enter_context(contextlib.closing(Children(user=account and account.name)))
        # Version 1.18 can crash if a client leaves during its cancel, as asyncpg does for a handler that has lost its
        # lease. So it is started again, as by a service manager. Source: pull request 846 of PgBouncer.
        script = 'until setpriv --pdeathsig KILL "$0" pool.ini; do sleep 0.1; done'
        command = ["sh", "-c", script, program("pgbouncer", package="pgbouncer")]
        children.start(1, command, log=self.directory / "pgbouncer.log", directory=host)
        wait_until((host / ".s.PGSQL.6432").exists)

    def new_launcher(self, *arguments, **environment):
        """Return a function that starts a process for some roles of `launcher.py`, and returns its id."""
        launcher = subprocess.Popen(
            [sys.executable, "launcher.py", *arguments],
            cwd=SHOP,
            env=self.environment | environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self.stack.enter_context(self.log.open("a")),
            text=True,
            start_new_session=True,
        )
        self.stack.enter_context(launcher)

        def start(*roles):
            print(json.dumps(roles), file=launcher.stdin, flush=True)
            return int(launcher.stdout.readline())

        return start

    def run(self, *role):
        pid = self.start(role)
        wait_until(lambda: has_ended(pid))

    def order(self, prefix, count=3, role="offer"):
        self.run(role, prefix, count)
        assert len(self.orders(prefix)) == count

    def adopt(self):
        command = (
            ["django", "quorate_tickets"]
            if self.driver == "django"
            else ["quorate", "cluster", "tickets", "alchemy_shop"]
        )
        options = {"cwd": SHOP, "env": self.environment, "timeout": 120}
        subprocess.run([sys.executable, "-m", *command, "--adopt"], check=True, **options)

    @contextlib.contextmanager
    def held(self, place):
        """Place orders, and hold the first thread that reaches a place. Yield the id of its process."""
        (self.holds / place).touch()
        producer = self.start(["offer", "held", 2])
        [taken] = wait_until(lambda: list(self.holds.glob(f"{place}.*")))
        yield int(taken.suffix[1:])
        taken.unlink()
        wait_until(lambda: has_ended(producer))

    def address(self, user="postgres"):
        return f"host={self.postgres.host} port=5432 dbname=shop user={user}"

    def sql(self, statement, *parameters, user="shop"):
        if user not in self._sessions:
            self._sessions[user] = psycopg.connect(self.address(user), autocommit=True)
            self.stack.callback(self._sessions[user].close)
        cursor = self._sessions[user].execute(statement, parameters or None)
        return cursor.description and cursor.fetchall()

    def orders(self, prefix=""):
        return {order for (order,) in self.sql("SELECT id FROM orders WHERE starts_with(id, %s)", prefix)}

    def runs(self, status):
        return {info.address.id: info for info in self.db.workflow_runs(status=status)}

    def run_of(self, order):
        return self.db.workflow_run("deliver", order)

    def wait_for_effects(self):
        """Wait for all rows that need no signal."""
        wait_until(lambda: "lost" not in self.faults((*JOBS, "charge")))

    def pay(self):
        self.run("pay", sorted(self.orders()))
        wait_until(lambda: not self.runs("running"))

    def is_idle(self):
        if self.sql("SELECT 1 FROM quorate_tickets WHERE state IN ('new', 'offered')"):
            return False
        counts = [self.db.queue(name).counts() for name in self.db.queue_names()]
        return not any(one.ready + one.running + one.delayed for one in counts) and not self.runs("running")

    def settle(self):
        """Wait until nothing can write another row. An offered ticket is checked now, and not when it is twice as old."""
        hurry = """UPDATE quorate_tickets SET due_at = now() WHERE id IN
            (SELECT id FROM quorate_tickets WHERE state = 'offered' FOR UPDATE SKIP LOCKED)"""

        def is_settled():
            self.sql(hurry)
            return self.is_idle()

        wait_until(is_settled)

    def faults(self, kinds=JOBS + STEPS):
        """Return the effects that are lost, doubled or without their order."""
        counts = Counter(self.sql("SELECT kind, id FROM effects WHERE kind = ANY(%s)", list(kinds)))
        expected = {(kind, order) for order in self.orders() for kind in kinds}
        found = {
            "lost": expected - counts.keys(),
            "doubled": {effect for effect, count in counts.items() if count > 1 and effect[0] != "notify"},
            "phantom": counts.keys() - expected,
        }
        return {name: sorted(effects) for name, effects in found.items() if effects}
