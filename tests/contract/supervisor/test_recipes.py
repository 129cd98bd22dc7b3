"""The recipes of the manual for proxies and other drivers fail no request in maintenance, and outlast a lost machine."""

import asyncio
import contextlib
import os
import pwd
import re
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urlsplit

import asyncpg
import psycopg
import pytest
import sqlalchemy

from quorate.lab.processes import program
from quorate.lab.processes.children import die_with_parent
from quorate.lab.processes.programs import NotInstalled
from tests.contract.supervisor.rig import WAIT_S, new_rig, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

PAGE = (Path(__file__).parents[3] / "docs/postgresql/proxies.md").read_text("utf-8")
RECIPES = dict(re.findall(r"(?s)\n## ([^\n]+)\n.*?```\w+\n(.*?)```", PAGE))
# For each line of its input it runs three requests at once, which insert a row each.
NODE = """const pg = require("pg"), fs = require("fs");
%s
async function request() {
  const client = await pool.connect();
  try {
    await client.query("BEGIN; INSERT INTO visits VALUES ('node')");
    await new Promise((resolve) => setTimeout(resolve, 50));
    await client.query("COMMIT");
  } finally {
    client.release();
  }
  await pool.query("SELECT 42");
}
require("readline").createInterface({input: process.stdin})
  .on("line", () => Promise.all([request(), request(), request()]).then(() => "ok", String).then(console.log))
  .on("close", () => process.exit());
"""
JAVA = """import com.zaxxer.hikari.*;
class Client {
  public static void main(String[] arguments) throws Exception {
    %s
    for (var input = new java.util.Scanner(System.in); input.hasNextLine(); input.nextLine()) {
      for (int number = 0; number < 3; number++) {
        try (var connection = pool.getConnection()) {
          connection.setAutoCommit(false);
          connection.createStatement().execute("INSERT INTO visits VALUES ('java')");
          Thread.sleep(50);
          connection.commit();
        }
      }
      System.out.println("ok");
    }
  }
}
"""
JARS = {"postgresql": "libpostgresql-jdbc-java", "HikariCP": "libhikaricp-java", "slf4j-api": "libslf4j-java"}


def class_path():
    paths = {Path(f"/usr/share/java/{name}.jar"): package for name, package in JARS.items()}
    for path, package in paths.items():
        if not path.exists():
            raise NotInstalled(f"{path} is missing", package=package)
    return ":".join(map(str, paths))


class Clients:
    def __init__(self, rig, stack):
        self._rig, self._stack = rig, stack
        self._url = re.search(r'ASYNCPG_DATABASE_URL="(.*)"', rig.cli("quorate postgresql create shop"))[1]
        self.password = urlsplit(self._url).password
        self._write("userlist.txt", f'"shop" "{self.password}"\n')
        self._start(program("haproxy", package="haproxy"), "-f", self._write("haproxy.cfg", RECIPES["HAProxy"]))
        settings = self._write("pgbouncer.ini", f"{RECIPES['PgBouncer']}unix_socket_dir =\n")
        (rig.directory / "ca.pem").chmod(0o644)
        unprivileged = pwd.getpwuid(65534).pw_name
        self._start(program("pgbouncer", package="pgbouncer"), "--user", unprivileged, settings)
        exec(RECIPES["asyncpg"], recipe := {"asyncpg": asyncpg, "contextlib": contextlib})
        self._create_pool, self._acquire = recipe["create_pool"], recipe["acquire"]
        self.visitors = {
            "haproxy": self._haproxy_visitor,
            "pgbouncer": self._pgbouncer_visitor,
            "asyncpg": self._asyncpg_visitor,
            "node": self._node_visitor,
            "java": self._java_visitor,
        }

    def _write(self, name, text):
        (path := self._rig.directory / name).write_text(text.replace("/etc/shop", str(self._rig.directory)))
        return path

    def _start(self, *command, **options):
        process = self._stack.enter_context(subprocess.Popen(command, preexec_fn=die_with_parent, **options))
        self._stack.callback(process.kill)
        return process

    def connect(self, port, **options):
        login = {"user": "shop", "password": self.password, "dbname": "shop", "connect_timeout": WAIT_S}
        return psycopg.connect(host="localhost", port=port, **login, **{"autocommit": True} | options)

    def through_haproxy(self, **options):
        return self.connect(5432, sslmode="verify-full", sslrootcert=self._rig.directory / "ca.pem", **options)

    # Each of these yields a function that runs requests on lasting connections, and returns their number.

    @contextlib.contextmanager
    def _haproxy_visitor(self):
        def connect():
            try:
                return self.through_haproxy(autocommit=False)
            except psycopg.OperationalError as error:
                assert "its node is stopping" in str(error), error

        def visit():
            with engine.begin() as connection:
                connection.exec_driver_sql("INSERT INTO visits VALUES ('haproxy')")
                time.sleep(0.05)
            return 1

        engine = sqlalchemy.create_engine(
            "postgresql+psycopg://", creator=lambda: wait_until(connect), pool_pre_ping=True
        )
        try:
            yield visit
        finally:
            engine.dispose()

    @contextlib.contextmanager
    def _pgbouncer_visitor(self):
        def visit():
            with sql.transaction():
                sql.execute("INSERT INTO visits VALUES ('pgbouncer')")
                time.sleep(0.05)
            sql.execute("SELECT 42")
            return 1

        with self.connect(6432, prepare_threshold=None) as sql:
            yield visit

    @contextlib.contextmanager
    def _asyncpg_visitor(self):
        async def request():
            async with self._acquire(pool) as connection:
                async with connection.transaction():
                    await connection.execute("INSERT INTO visits VALUES ($1)", "asyncpg")
                    await asyncio.sleep(0.05)
                await connection.fetchval("SELECT 42")

        async def visit():
            return len(await asyncio.gather(request(), request(), request()))

        with asyncio.Runner() as runner:
            pool = runner.run(self._create_pool(self._url))
            yield lambda: runner.run(visit())
            runner.run(pool.close())

    def _node_visitor(self):
        script = self._write("client.js", NODE % RECIPES["node's pg"])
        return self._visitor_in(program("node", package="nodejs"), script)

    def _java_visitor(self):
        source = self._write("Client.java", JAVA % RECIPES["JDBC with HikariCP"])
        return self._visitor_in(program("java", package="default-jdk-headless"), "-cp", class_path(), source)

    @contextlib.contextmanager
    def _visitor_in(self, *command):
        def visit():
            process.stdin.write("\n")
            assert process.stdout.readline() == "ok\n"
            return 3

        variables = os.environ | {"PGPASSWORD": self.password}
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
        with self._start(*command, env=variables, **pipes) as process:
            yield visit

    def row_counts(self):
        with self.through_haproxy() as sql:
            return dict(sql.execute("SELECT client, count(*) FROM visits GROUP BY 1").fetchall())


def attempt(action):
    with contextlib.suppress(psycopg.OperationalError):
        return action()


@pytest.fixture(scope="module")
def module_rig(programs):
    with new_rig(3, programs, has_names=True) as rig:
        yield rig


@pytest.fixture(scope="module")
def module_clients(module_rig):
    with pytest.MonkeyPatch.context() as patch, contextlib.ExitStack() as stack:
        patch.setenv("NODE_PATH", "/usr/share/nodejs", prepend=os.pathsep)  # where Debian puts pg
        if subprocess.run([program("node", package="nodejs"), "-e", "require('pg')"], check=False).returncode:
            raise NotInstalled("node does not find pg", package="node-pg")
        class_path()
        module_rig.heal()
        yield Clients(module_rig, stack)


@pytest.fixture
def clients(rig, module_clients):
    with wait_until(lambda: attempt(module_clients.through_haproxy)) as sql:
        sql.execute("DROP TABLE IF EXISTS visits; CREATE TABLE visits (client text)")
    return module_clients


@contextlib.contextmanager
def busy(clients):
    """Run the requests of all recipes without a pause, before, during and after a block."""
    counts, is_over = dict.fromkeys(clients.visitors, 0), threading.Event()

    def keep_visiting(name):
        with clients.visitors[name]() as visit:
            while not is_over.is_set():
                counts[name] += visit()

    def wait_for_more():
        before = dict(counts)
        wait_until(lambda: all(counts[name] > before[name] + 10 or loops[name].done() for name in counts))

    with ThreadPoolExecutor(len(counts)) as threads:
        loops = {name: threads.submit(keep_visiting, name) for name in counts}
        try:
            wait_for_more()
            yield
            wait_for_more()
        finally:
            is_over.set()
    assert {name: loop.exception() for name, loop in loops.items()} == dict.fromkeys(counts)
    assert clients.row_counts() == counts


@pytest.mark.parametrize("has_slow_statement", [False, True], ids=["short", "beside a slow statement"])
@pytest.mark.parametrize("event", ["switchover", "stop"])
def test_no_recipe_fails_a_request_in_maintenance(rig, primary, clients, event, has_slow_statement):
    """A slow statement makes the drain last until its deadline, and look for cancels."""
    with busy(clients), contextlib.closing(rig.connect()) as report:
        if has_slow_statement:
            report.pgconn.send_query(b"SELECT pg_sleep(100)")
        if event == "stop":
            primary.stop()
        else:
            assert rig.cli("quorate postgresql switchover --wait 0").count("had to end") == has_slow_statement


def test_each_recipe_serves_before_and_after_the_loss_of_the_first_machine(rig, clients):
    rig.make_primary(first := rig.machines[1])
    with contextlib.ExitStack() as stack:
        lasting = {name: stack.enter_context(start()) for name, start in clients.visitors.items() if name != "asyncpg"}

        def visit_with_each():
            with clients.visitors["asyncpg"]() as visit:
                return {"asyncpg": visit()} | {name: visit() for name, visit in lasting.items()}

        counts = visit_with_each()

        with contextlib.closing(clients.through_haproxy()) as idle:
            first.switch_off()
            idle.pgconn.send_query(b"SELECT 1")
            with pytest.raises(psycopg.OperationalError):
                wait_until(idle.pgconn.consume_input, "the end of the session")
        rig.serving()

        assert visit_with_each() == counts
    assert clients.row_counts() == {name: 2 * count for name, count in counts.items()}
