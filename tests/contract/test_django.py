"""Django projects on Quorate. They run in processes of their own, because Django has global state."""

import contextlib
import http.cookiejar
import json
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest

import quorate.sql
import quorate.sync
from quorate.base.runtime import free_address, is_directory_in_use

pytestmark = [pytest.mark.real, pytest.mark.slow]

PROBE = Path(__file__).with_name("django_project")
SHOP = Path(__file__).parents[2] / "examples" / "django_shop"


class Project:
    def __init__(self, directory, settings, url, logs):
        self.directory, self.logs = directory, logs
        self.environment = {**os.environ, "DJANGO_SETTINGS_MODULE": settings}
        self.environment |= {"PROBE_DATABASE": url, "SHOP_DATABASE": url}

    def run(self, *args, status=0):
        command = [sys.executable, "-m", "django", *args]
        done = subprocess.run(
            command, cwd=self.directory, env=self.environment, input="", capture_output=True, text=True, timeout=300
        )
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout + done.stderr

    def shell(self, code):
        return self.run("shell", "-v0", "-c", code).strip()

    @contextlib.contextmanager
    def start(self, module, *args, **options):
        log = self.logs / f"{module}-{time.monotonic_ns()}.log"
        with log.open("wb") as output:
            process = subprocess.Popen(
                [sys.executable, "-u", "-m", module, *args],
                cwd=self.directory,
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
                **options,
            )
        process.text = log.read_text
        try:
            yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
            print(log.read_text())


def wait_until(is_so):
    deadline = time.monotonic() + 120
    while not (found := is_so()):
        if time.monotonic() > deadline:
            raise TimeoutError("the condition was not met")
        time.sleep(0.05)
    return found


@pytest.fixture
def data(tmp_path):
    return tmp_path / "data"


@pytest.fixture
def probe(data, tmp_path):
    return Project(PROBE, "settings", f"quorate:///app?directory={data}", tmp_path)


def test_the_checks_of_the_backends_pass_in_parallel_and_leave_real_data_alone(probe, data):
    """The checks are in `django_project/probe`. They empty their tables, caches and queues."""
    with quorate.sync.open(data) as db:
        with contextlib.closing(quorate.sql.open(db, "app")) as sql:
            sql.executescript("CREATE TABLE probe_row (id, value); INSERT INTO probe_row VALUES (1, 7)")
        db.put("django:{app:}::1:real", 7)
        db.queue("app:default").put("real")

    output = probe.run("test", "--pattern=check_*.py", "--parallel=2")

    assert int(re.search(r"Ran (\d+) tests", output)[1]) >= 30
    with quorate.sync.open(data) as db:  # the store has stopped with its last user
        assert (quorate.sql.names(db), db.queue_names()) == (["app"], ["app:default"])
        assert [item.key for item in db.scan("django:")] == [b"django:{app:}::1:real"]
        assert db.queue("app:default").counts().ready == 1
        with contextlib.closing(quorate.sql.open(db, "app")) as sql:
            assert sql.execute("SELECT * FROM probe_row").fetchall() == [(1, 7)]


GUNICORN = ("gunicorn", "--preload", "--workers=2", "--threads=2", "--timeout=0", "--bind=fd://{}", "shop.wsgi")
UVICORN = ("uvicorn", "--fd={}", "--lifespan=off", "shop.asgi:application")


@pytest.mark.parametrize("server", [GUNICORN, pytest.param(UVICORN, marks=pytest.mark.long)], ids=lambda one: one[0])
def test_the_shop_loses_and_repeats_no_request_when_the_leader_is_killed(server, make_cluster, tmp_path):
    """Customers never repeat a request, so each must succeed, with its row, task, count and session."""
    (cluster := make_cluster()).start()
    shop = Project(SHOP, "shop.settings", f"{cluster.url}/shop?request_timeout=60", tmp_path)
    shop.run("migrate")
    placed, enough = [], [float("inf")]

    def buy(customer):
        browser = urllib.request.build_opener(urllib.request.HTTPCookieProcessor(http.cookiejar.CookieJar()))
        items = []
        while len(placed) < enough[0] or not items:
            items.append(f"{customer}-{len(items)}")
            with browser.open(url, f"item={items[-1]}".encode(), timeout=120) as answer:
                numbers = json.load(answer)["your_orders"]
            placed.append(items[-1])
        return list(zip(numbers, items, strict=True))

    def show():
        with urllib.request.urlopen(url, timeout=120) as answer:
            return json.load(answer)

    with contextlib.ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/orders"
        stack.enter_context(
            shop.start(*[word.format(listener.fileno()) for word in server], pass_fds=[listener.fileno()])
        )
        worker = stack.enter_context(shop.start("django", "quorate_worker"))
        wait_until(lambda: "runs shop:default" in worker.text())
        with ThreadPoolExecutor(4) as pool:
            try:
                customers = [pool.submit(buy, customer) for customer in range(4)]
                wait_until(lambda: len(placed) >= 8 or any(one.done() for one in customers))
                cluster.wait_for_leader().end(signal.SIGKILL)
            finally:
                enough[0] = len(placed) + 12
        expected = sorted(pair for one in customers for pair in one.result())
        wait_until(lambda: all(order["receipts"] for order in show()["orders"]))
        worker.terminate()

        assert worker.wait(120) == 0
        assert [number for number, _ in expected] == list(range(1, len(placed) + 1))
        orders = [{"number": number, "item": item, "receipts": 1} for number, item in expected]
        assert show() == {"orders": orders, "sold": len(placed)}


@pytest.mark.long
def test_the_checks_pass_in_a_cluster_with_several_groups(make_cluster, tmp_path):
    """A commit cannot span groups, so each queue must be in that of its database."""
    cluster = make_cluster(1)
    (node,) = cluster.nodes.values()
    node.path.write_text("group_count = 4\n" + node.path.read_text())
    cluster.start()

    assert "OK" in Project(PROBE, "settings", f"{cluster.url}/app", tmp_path).run("test", "--pattern=check_*.py")


def test_tasks_commit_with_the_rows_of_a_database_in_ranges(make_cluster, tmp_path):
    cluster = make_cluster(1)
    (node,) = cluster.nodes.values()
    node.path.write_text(node.path.read_text() + '\n[keyspaces.shop]\nplacement = { by = "range" }\n')
    cluster.start()
    project = Project(PROBE, "settings", f"{cluster.url}/app?keyspace=shop", tmp_path)

    output = project.run("test", "probe.check_tasks.Enqueue", "--keepdb")

    assert int(re.search(r"Ran (\d+) tests", output)[1]) >= 2
    with quorate.sync.connect(cluster.url) as db:
        assert (quorate.sql.names(db), quorate.sql.names(db.ranges("shop"))) == ([], ["test_app"])


@pytest.mark.long
def test_keepdb_keeps_the_test_database_and_a_later_run_asks_before_removing_it(probe, data):
    probe.run("test", "probe.check_database.LiveServer", "probe.check_cache", "--keepdb", "--parallel=2")
    assert "Using existing test database" in probe.run("test", "probe.check_database.LiveServer", "--keepdb")
    assert "Type 'yes' to delete" in probe.run("test", "probe.check_database.LiveServer", status=1)
    assert "Destroying old" in probe.run("test", "probe.check_database.LiveServer", "--noinput")
    with quorate.sync.open(data) as db:
        assert quorate.sql.names(db) == ["test_app_1", "test_app_2"]


@pytest.mark.long
def test_commands_share_an_embedded_store_with_a_server_that_reloads(probe, data, tmp_path):
    probe.directory = shutil.copytree(PROBE, tmp_path / "project")
    address, urls = free_address(), probe.directory / "probe" / "urls.py"

    def ask(path):
        with contextlib.suppress(httpx.TransportError):
            return httpx.get(f"http://{address}/{path}", timeout=60, trust_env=False).text

    def is_reloaded():
        answer = ask("total")
        if answer and "Not Found" in answer:
            urls.touch()  # the reloader may not have seen the old file yet
            return None
        return answer

    with probe.start("django", "runserver", str(address)) as server:
        wait_until(lambda: "Starting" in server.text())
        probe.run("migrate", "--run-syncdb")
        assert probe.run("dbshell", "--", "INSERT INTO probe_row (value) VALUES (7) RETURNING value") == "value\n7\n"
        assert probe.run("dbshell", "--", "SELECT value FROM probe_row FOR UPDATE") == "value\n7\n"
        assert wait_until(lambda: ask("count")) == "1"
        urls.write_text(urls.read_text().replace('"count"', '"total"'))
        assert wait_until(is_reloaded) == "1"
    wait_until(lambda: not is_directory_in_use(data))  # also if its users are killed


@pytest.mark.long
def test_a_directory_that_another_program_has_opened_is_named(probe, data):
    with quorate.sync.open(data):
        assert f"{data} is in use by another process" in probe.run("migrate", status=1)


@pytest.mark.long
def test_a_worker_finishes_its_task_after_sigterm_and_takes_no_other(probe, tmp_path):
    def statuses():
        return probe.shell(f"from probe.tasks import *; print(*(wait_for.get_result(one).status for one in {ids}))")

    gate = tmp_path / "gate"
    with probe.start("django", "quorate_worker", "--queue=default", "--grace=300") as worker:
        probe.run("migrate", "--run-syncdb")
        ids = probe.shell(f"from probe.tasks import *; print(*(wait_for.enqueue('{gate}').id for _ in 'ab'))").split()
        wait_until(lambda: statuses() == "RUNNING READY")
        worker.terminate()
        assert statuses() == "RUNNING READY"
        gate.touch()

        assert worker.wait(120) == 0
        assert statuses() == "SUCCESSFUL READY"
    assert "are default, idle, got 'mail'" in probe.run("quorate_worker", "--queue=mail", status=1)


@pytest.mark.long
def test_a_task_that_kills_every_worker_is_repeated_and_then_fails(probe):
    code = """if True:
        from probe import check_tasks, tasks
        result = check_tasks.finished(tasks.kill_worker.enqueue())
        print(result.status, result.attempts, result.errors[0].exception_class.__name__)"""

    with probe.start("django", "quorate_worker", "--backend=hasty"):
        assert probe.shell(code) == "FAILED 3 JobFailed"


@pytest.mark.long
def test_the_permissions_in_the_documentation_are_enough(make_cluster, quorate_command, tmp_path):
    (cluster := make_cluster(1)).start()
    line = re.search(r"--new-password (.*)", (SHOP.parents[1] / "docs" / "sql/django.md").read_text())[1]
    done = quorate_command("security", "users", "set", "--at", cluster.at, "web", ">secret", *shlex.split(line))
    assert done.returncode == 0, done.stderr
    probe = Project(PROBE, "settings", f"quorate://web:secret@{cluster.at}/app", tmp_path)
    code = """if True:
        from django.core.cache import cache
        from django.core.management import call_command
        from django.db import transaction
        from probe import check_tasks, tasks
        call_command("migrate", run_syncdb=True, verbosity=0)
        with check_tasks.working():
            cache.set_many({"id": check_tasks.finished(transaction.atomic(tasks.add_row.enqueue)(1)).return_value})
        print(cache.incr("id"), cache.touch("id", None), cache.clear(), cache.get_many(["id"]))"""

    assert probe.shell(code) == "2 True None {}"
