"""Django's tasks and workflows on real workers, and in the admin."""

import signal

import pytest

import quorate.sql
import quorate.sync
from tests.contract.test_django import PROBE, Project, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_the_admin_shows_retries_and_cancels_under_its_permissions(tmp_path):
    project = Project(PROBE, "admin_settings", f"quorate:///app?directory={tmp_path / 'data'}", tmp_path)

    assert "Ran 4 tests" in project.run("test", "probe.admin_pages")


@pytest.mark.parametrize("count", [12, pytest.param(150, marks=pytest.mark.long)])
def test_each_row_is_written_once_while_workers_and_the_leader_are_killed(make_cluster, tmp_path, count):
    (cluster := make_cluster()).start()
    project = Project(PROBE, "kill_settings", f"{cluster.url}/app?request_timeout=60", tmp_path)
    code = f"""if True:
        from django.core.management import call_command
        from probe.kills import *
        call_command("migrate", run_syncdb=True, verbosity=0)
        with transaction.atomic():
            Row.objects.create()
            list(map(place.enqueue, range({count})))"""

    def values():
        return [value for (value,) in sql.execute("SELECT value FROM probe_row WHERE id > 1 ORDER BY value")]

    with (
        project.start("django", "quorate_worker", "--processes=4") as worker,
        quorate.sync.connect(cluster.url, timeout=60) as db,
    ):
        wait_until(lambda: worker.text().count("runs app:default") == 4)
        project.shell(code)
        sql = quorate.sql.open(db, "app")
        wait_until(lambda: len(values()) >= count)
        cluster.wait_for_leader().end(signal.SIGKILL)
        wait_until(lambda: db.workflow_counts("order")["order"]["succeeded"] == count)
        wait_until(lambda: db.queue("app:default").counts().done >= 2 * count)
        worker.terminate()
        worker.wait(120)

        assert values() == list(range(3 * count))
        assert sql.execute("SELECT value FROM probe_row WHERE id = 1").fetchall() == [(3 * count,)]
        assert worker.text().count("was ended by signal 9") >= 2
        sql.close()
