"""A site of the previous release follows the changelog while it takes orders, and loses and repeats nothing.

Its cluster serves a network without TLS or a password, and staging, which shares it, is upgraded first.
"""

import contextlib
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import psycopg
import pytest

from quorate.lab.processes import Children
from tests.contract.postgresql.server import new_database
from tests.contract.supervisor.network import host_of, own_network
from tests.contract.test_django import Project
from tests.releases.trees import PREVIOUS, ROOT, environment_of, source_tree

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

NODES = (1, 2, 3)
HOST = host_of(100)
AT = ",".join(f"{HOST}:638{node}" for node in NODES)
EFFECTS = ("order", "invoice", "report", "mail", "reminder", "reserve", "ship", "pack", "book")
# The command of a rollout. The test removes that file when it has restarted the node.
ASK_FOR_RESTART = "sh -c 'touch $0; while [ -e $0 ]; do sleep 0.1; done' {}/restart-{{node}}"


def until(is_so):
    deadline = time.monotonic() + 180
    while not (found := is_so()):
        if time.monotonic() > deadline:
            raise TimeoutError("the condition was not met")
        time.sleep(0.2)
    return found


class Nodes:
    def __init__(self, directory, children):
        self.directory, self.children = directory, children
        for node in NODES:
            lines = [f"node = {node}", f'data = "{directory}/{node}"', 'admin_password = "secret"']
            lines.append(f'listen = {{ peer = "{HOST}:710{node}", redis = "{HOST}:638{node}", http = "" }}')
            lines.append("timing = { election_timeout_ms = 2000, heartbeat_interval_ms = 400 }")
            lines += [f'peers.{one} = "{HOST}:710{one}"\nredis.{one} = "{HOST}:638{one}"' for one in NODES]
            (directory / f"{node}.toml").write_text("\n".join(lines))
            self.start(node, source_tree(PREVIOUS))

    def start(self, node, tree):
        command = [sys.executable, "-m", "quorate", "serve", "--config", str(self.directory / f"{node}.toml")]
        self.children.start(node, command, log=self.directory / f"{node}.log", environment=environment_of(tree))

    def edit(self, first="", last=""):
        for path in self.directory.glob("*.toml"):
            path.write_text(f"{first}\n{path.read_text()}\n{last}")

    def cli(self, *words):
        """Return the status and the output of a command, and do what a service manager would meanwhile."""
        environment = os.environ | {"QUORATE_ADMIN_PASSWORD": "secret", "QUORATE_AT": AT, "COLUMNS": "500"}
        with (self.directory / "printed").open("w+") as printed:
            command = [sys.executable, "-m", "quorate", *words]
            with subprocess.Popen(command, env=environment, stdout=printed, stderr=printed) as process:
                try:
                    until(lambda: self._restart_if_asked() or process.poll() is not None)
                finally:
                    process.kill()
            printed.seek(0)
            print(words, text := printed.read())
            return process.returncode, text

    def _restart_if_asked(self):
        for request in self.directory.glob("restart-*"):
            self.children.send(node := int(request.name[-1]), signal.SIGTERM)
            until(lambda: not self.children.is_running(node))
            self.start(node, ROOT)
            request.unlink()


class Deployment(Project):
    """The processes of one release for one name."""

    def __init__(self, name, rows, tree, logs):
        super().__init__(Path(__file__).with_name("site"), "settings", f"quorate://{AT}/{name}", logs)
        self.environment |= {"ROWS": rows, **environment_of(tree)}
        self._stack, self._workers = contextlib.ExitStack(), []

    def call(self, code):
        return self.shell(f"from shop import *; {code}")

    def spawn(self, code):
        return self._stack.enter_context(self.start("django", "shell", "-v0", "-c", f"from shop import *; {code}"))

    def work(self, tasks="default", celery="celery", *, consumes=True):
        of_celery = ("-A", "shop", "worker", "--pool=solo", "--without-mingle", "--without-gossip", "-Q", celery)
        self._workers += [
            self._stack.enter_context(self.start(*command))
            for command in (
                ("django", "quorate_worker", *(f"--queue={one}" for one in tasks.split(","))),
                ("celery", *of_celery),
            )
        ]
        self.spawn("pack_parcels()")
        if consumes:
            self.spawn("keep_books()")

    def close(self):
        """Stop the workers as a service manager does, and kill the rest."""
        with self._stack:
            while self._workers:
                (worker := self._workers.pop()).terminate()
                worker.wait(120)


class Rows:
    def __init__(self, stack):
        self.url = stack.enter_context(new_database())
        self.sql = stack.enter_context(psycopg.connect(self.url, autocommit=True))
        self.sql.execute("CREATE TABLE notes (text text)")

    def all(self):
        return sorted(text for (text,) in self.sql.execute("SELECT text FROM notes"))

    def of(self, effect):
        return [text.split()[1] for text in self.all() if text.split()[0] == effect]

    def wait_for_more(self, *effects, prefix=""):
        def count(effect):
            return sum(number.startswith(prefix) for number in self.of(effect))

        before = {effect: count(effect) for effect in effects}
        until(lambda: all(count(effect) > before[effect] for effect in effects))

    def require_each_effect_once(self):
        expected = sorted(["charge 7", *(f"{effect} {number}" for effect in EFFECTS for number in self.of("order"))])
        with contextlib.suppress(TimeoutError):
            until(lambda: set(self.all()) >= set(expected))
        assert self.all() == expected


def upgrade_nodes(nodes):
    rollout = ("rollout", "restart", "--command", ASK_FOR_RESTART.format(nodes.directory))
    status, printed = nodes.cli(*rollout)
    assert (status != 0, "trusted_network = true" in printed) == (True, True)
    nodes.edit(first="trusted_network = true")
    assert nodes.cli(*rollout)[0] == 0
    assert nodes.cli("rollout", "finalize")[0] == 0
    assert "wanted = false" in nodes.cli("status", "--check")[1]
    nodes.edit(last="[backups]\nwanted = false")
    assert nodes.cli("cluster", "reload")[0] == 0


def test_production_loses_and_repeats_nothing_although_staging_is_upgraded_first(tmp_path):
    def deploy(name, rows, tree):
        deployment = stack.enter_context(contextlib.closing(Deployment(name, rows.url, tree, tmp_path)))
        deployment.run("migrate")
        return deployment

    previous = source_tree(PREVIOUS)
    with contextlib.ExitStack() as stack:
        rows, staged = Rows(stack), Rows(stack)
        stack.enter_context(own_network())
        nodes = Nodes(tmp_path, stack.enter_context(contextlib.closing(Children())))
        until(lambda: nodes.cli("status")[0] == 0)
        old, staging = deploy("shop", rows, previous), deploy("staging", staged, previous)
        staging.call("invoice.enqueue('a0')")
        holder = old.spawn("charge(); hold_lock()")
        old.spawn("take_orders('a')")
        old.work()
        rows.wait_for_more("invoice", "mail", "reserve", "pack", "book")
        until(lambda: "holding" in holder.text())

        staging = deploy("staging", staged, ROOT)
        staging.work(consumes=False)  # as in 0.6.0, it would be a member of production's group
        until(staged.all)
        upgrade_nodes(nodes)
        rows.wait_for_more("invoice", "mail", "reserve", "pack", "book")

        assert staging.call("look_at_lock()") == "held", "nothing changes before the owner is chosen"
        assert "quorate cluster owner" in nodes.cli("status", "--check")[1]
        assert nodes.cli("cluster", "owner", "shop")[0] == 0
        staging.close()
        assert staged.all() == ["invoice a0"]
        staged.sql.execute("DELETE FROM notes")
        staging.work("default,reports", "celery,reminders")
        assert staging.call("charge(); order('a0'); pay_and_repeat(['a0']); look_at_lock()") == "free"
        staged.require_each_effect_once()
        staging.close()

        new = deploy("shop", rows, ROOT)
        new.work()
        producer = new.spawn("take_orders('b')")
        assert new.call("charge(); pay_and_repeat(['a0']); look_at_lock()") == "held"
        rows.wait_for_more("invoice", "mail", "reserve", "pack", "book", prefix="b")
        old.close()
        producer.kill()
        producer.wait()
        rows.sql.execute("BEGIN; LOCK notes; COMMIT")  # its last commit may be on its way
        new.work("reports", "reminders")
        new.call(f"pay_and_repeat({rows.of('order')[1:]})")

        rows.require_each_effect_once()
        until(lambda: nodes.cli("status", "--check")[0] == 0)
    assert [log.name for log in tmp_path.glob("*.log") if "Traceback" in log.read_text()] == []
