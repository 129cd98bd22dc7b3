"""The recipes of the manual for proxies and other drivers work, also while the primary's machine is switched off."""

import asyncio
import contextlib
import os
import pwd
import re
import subprocess
from pathlib import Path
from urllib.parse import urlsplit

import asyncpg
import psycopg
import pytest

from quorate.lab.processes import program
from quorate.lab.processes.children import die_with_parent
from quorate.lab.processes.programs import NotInstalled
from tests.contract.supervisor.rig import WAIT_S, new_rig, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

PAGE = (Path(__file__).parents[3] / "docs/postgresql/proxies.md").read_text("utf-8")
RECIPES = dict(re.findall(r"(?s)\n## ([^\n]+)\n.*?```\w+\n(.*?)```", PAGE))
# It inserts a row for each line of its input, and survives the loss of its idle connection.
NODE = """const pg = require("pg"), fs = require("fs");
%s
require("readline").createInterface({input: process.stdin})
  .on("line", () => pool.query("INSERT INTO visits VALUES ('node')").then(() => "ok", String).then(console.log))
  .on("close", () => process.exit());
"""


class Clients:
    def __init__(self, rig, stack):
        self._rig, self._stack = rig, stack
        self._url = rig.cli("quorate postgresql create shop").splitlines()[0]
        self.password = urlsplit(self._url).password
        self._write("userlist.txt", f'"shop" "{self.password}"\n')
        self._start(program("haproxy", package="haproxy"), "-f", self._write("haproxy.cfg", RECIPES["HAProxy"]))
        settings = self._write("pgbouncer.ini", f"{RECIPES['PgBouncer']}unix_socket_dir =\n")
        (rig.directory / "ca.pem").chmod(0o644)
        unprivileged = pwd.getpwuid(65534).pw_name
        self._start(program("pgbouncer", package="pgbouncer"), "--user", unprivileged, settings)
        exec(RECIPES["asyncpg"], recipe := {"asyncpg": asyncpg})
        self._create_pool = recipe["create_pool"]

    def _write(self, name, text):
        (path := self._rig.directory / name).write_text(text.replace("/etc/shop", str(self._rig.directory)))
        return path

    def _start(self, *command, **options):
        process = self._stack.enter_context(subprocess.Popen(command, preexec_fn=die_with_parent, **options))
        self._stack.callback(process.kill)
        return process

    def start_node(self):
        script = self._write("client.js", NODE % RECIPES["node's pg"])
        variables = os.environ | {"PGPASSWORD": self.password}
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
        return self._start(program("node", package="nodejs"), script, env=variables, **pipes)

    def connect(self, port, **options):
        login = {"user": "shop", "password": self.password, "dbname": "shop", "connect_timeout": WAIT_S}
        return psycopg.connect(host="localhost", port=port, autocommit=True, **login, **options)

    def through_haproxy(self):
        return self.connect(5432, sslmode="verify-full", sslrootcert=self._rig.directory / "ca.pem")

    async def insert_with_asyncpg(self):
        async with await self._create_pool(self._url) as pool:
            await pool.execute("INSERT INTO visits VALUES ('asyncpg')")


def attempt(action):
    with contextlib.suppress(psycopg.OperationalError):
        return action()


def test_each_recipe_serves_before_and_after_the_loss_of_the_first_machine(programs, monkeypatch):
    monkeypatch.setenv("NODE_PATH", "/usr/share/nodejs", prepend=os.pathsep)  # where Debian puts pg
    if subprocess.run([program("node", package="nodejs"), "-e", "require('pg')"], check=False).returncode:
        raise NotInstalled("node does not find pg", package="node-pg")
    with new_rig(3, programs, has_names=True) as rig, contextlib.ExitStack() as stack:
        rig.make_primary(first := rig.machines[1])
        clients = Clients(rig, stack)
        node = clients.start_node()

        def insert_with_each():
            with clients.through_haproxy() as sql:
                sql.execute("INSERT INTO visits VALUES ('haproxy')")
            with clients.connect(6432) as sql:
                sql.execute("INSERT INTO visits VALUES ('pgbouncer')")
            asyncio.run(clients.insert_with_asyncpg())
            node.stdin.write("\n")
            assert node.stdout.readline() == "ok\n"

        with wait_until(lambda: attempt(clients.through_haproxy)) as sql:
            sql.execute("CREATE TABLE visits (client text)")
        insert_with_each()

        with contextlib.closing(clients.through_haproxy()) as idle:
            first.switch_off()
            with pytest.raises(psycopg.OperationalError):
                idle.execute("SELECT 1")
        rig.serving()
        insert_with_each()

        with clients.through_haproxy() as sql:
            counts = dict(sql.execute("SELECT client, count(*) FROM visits GROUP BY 1").fetchall())
        assert counts == dict.fromkeys(("haproxy", "pgbouncer", "asyncpg", "node"), 2)
