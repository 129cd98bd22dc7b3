"""What a Django project can expect of its workers, with its rows in the cluster or in PostgreSQL."""

import subprocess
import sys

import pytest

import quorate.sync
from quorate.services.workflows import workflow
from tests.contract.postgresql.server import new_database
from tests.contract.test_django import PROBE, Project, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]


@workflow
async def trip(city: str) -> None:
    pass


@pytest.fixture(params=["postgresql", pytest.param("cluster", marks=pytest.mark.long)])
def project(request, tmp_path):
    project = Project(PROBE, "worker_settings", f"quorate:///app?directory={tmp_path / 'data'}", tmp_path)
    if request.param == "cluster":
        yield project
        return
    with new_database() as project.environment["PROBE_POSTGRESQL"]:
        yield project


def test_the_cases_pass_and_leave_real_work_alone(project, tmp_path):
    def stored(db):
        return [item for item in db.scan("quorate:") if any(name in item.key for name in (b"mails", b"news", b"trip"))]

    with quorate.sync.open(tmp_path / "data") as db:
        for start in ("", "app:", "test_app2:", "test_app_"):
            db.queue(f"{start}mails").put("real")
            db.stream(f"{start}news").append("real")
        db.start(trip, "real", id="1")
        before = stored(db)

    assert "Ran 7 tests" in project.run("test", "probe.worker_cases")

    with quorate.sync.open(tmp_path / "data") as db:
        assert stored(db) == before


def test_tasks_of_a_shell_are_real_and_a_worker_logs_each_once_with_few_entries(shared_cluster, tmp_path):
    project = Project(PROBE, "worker_settings", f"{shared_cluster.url}/app", tmp_path)
    project.shell("""if True:
        from django.db import transaction
        from django.test.utils import setup_test_environment
        from probe import tasks
        setup_test_environment()
        with transaction.atomic():
            tasks.divide.enqueue(0)
            list(map(tasks.echo.enqueue, range(400)))""")

    with quorate.sync.connect(shared_cluster.url) as db:
        queue = db.queue("app:default")
        assert queue.counts().ready == 401
        before = shared_cluster.wait_for_leader().status()["commit_index"]
        with project.start("django", "quorate_worker", "--queue=default") as worker:
            wait_until(lambda: queue.counts().done == 400)
            entry_count = shared_cluster.wait_for_leader().status()["commit_index"] - before
            worker.terminate()
            worker.wait(120)

    assert worker.text().count("state=SUCCESSFUL") == 400
    assert worker.text().count("return 1 / by") == 1
    assert entry_count / 400 <= 0.3


def run_script(project, code):
    command = [sys.executable, "-c", f"import django; django.setup()\nif True:{code}"]
    return subprocess.check_output(command, cwd=PROBE, env=project.environment, text=True, timeout=300).split()


def test_an_unknown_runner_gets_real_queues_only_with_real_rows(shared_cluster, tmp_path):
    project = Project(PROBE, "worker_settings", f"{shared_cluster.url}/app", tmp_path)
    code = """
        from django.db import connection
        from django.test import SimpleTestCase, utils
        from probe import tasks
        for change in (utils.setup_test_environment, connection.ensure_connection, SimpleTestCase.setUpClass):
            change()
            print(tasks.echo.get_backend().location.name)"""

    assert run_script(project, code) == ["test_app", "app", "test_app"]


@pytest.mark.parametrize(
    ("arguments", "imports"), [(["-m", "django", "shell", "-v0"], "pytest, django.test.runner"), (["-i"], "os")]
)
def test_a_shell_has_real_queues_before_its_first_query(shared_cluster, tmp_path, arguments, imports):
    project = Project(PROBE, "worker_settings", f"{shared_cluster.url}/app", tmp_path)
    del project.environment["PYTEST_CURRENT_TEST"]
    script = tmp_path / "typed"
    script.write_text(
        f"import django.test.utils, {imports}; django.setup(); django.test.utils.setup_test_environment()\n"
        "from probe import tasks; print(tasks.echo.get_backend().location.name)\n"
    )

    with script.open() as lines:
        command = [sys.executable, *arguments]
        name = subprocess.check_output(command, stdin=lines, cwd=PROBE, env=project.environment, timeout=300)

    assert name == b"app\n"


@pytest.mark.parametrize(("login", "user"), [("", "web"), ("web:secret@", "other")])
def test_site_and_worker_have_one_login(shared_cluster, quorate_command, tmp_path, login, user):
    done = quorate_command("security", "users", "set", "--at", shared_cluster.at, "web", ">secret", "on", "+@all", "~*")
    assert done.returncode == 0, done.stderr
    project = Project(PROBE, "worker_settings", f"quorate://{login}{shared_cluster.at}/app", tmp_path)
    project.environment |= {"QUORATE_USER": user, "QUORATE_PASSWORD": "secret"}
    if login:
        project.environment["QUORATE_AUTHORITY"] = str(tmp_path / "of another cluster")
    code = """
        from quorate.django import client, worker
        for db in (client(), worker.app.sync):
            print(db._loop.run(db._inner.executor.send([b"ACL", b"WHOAMI"], is_write=False)).decode())"""

    assert run_script(project, code) == ["web", "web"]
