"""A Django project whose rows are in a real PostgreSQL."""

import os
import re
import subprocess
import sys
from pathlib import Path

import psycopg
import pytest

import quorate.sql
import quorate.sync
from tests.contract.postgresql.server import new_database
from tests.contract.test_django import Project, wait_until
from tests.releases.trees import FOURTH, environment_of, source_tree
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]

NOTES = "CREATE TABLE notes (id serial PRIMARY KEY, text text)"
MIGRATE = "from django.core.management import call_command\ncall_command('migrate', verbosity=0)\nfrom shop import *\n"
SITE_AT_WORK = """
import time
from django.conf import settings
from django.core.management import call_command
from quorate.django.cache import QuorateCache
import quorate.django.urls, quorate.django.work_admin, quorate.sqlalchemy
from shop import write

call_command("check", verbosity=0)
cache = QuorateCache(settings.OPTIONS["LOCATION"], {})
cache.set("greeting", "hello")
assert cache.get("greeting") == "hello"
result = write.enqueue("one")
while not result.is_finished:
    time.sleep(0.05)
    result.refresh()
assert result.return_value == {"wrote": "one"}
"""

WITH_ADMIN = """
from settings import *

INSTALLED_APPS += [f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes", "sessions", "messages")]
INSTALLED_APPS += ["quorate.django.work_admin"]
MIDDLEWARE = [f"django.contrib.{name}Middleware" for name in ("sessions.middleware.Session", "auth.middleware.Authentication", "messages.middleware.Message")]
PROCESSORS = ["django.contrib.auth.context_processors.auth", "django.contrib.messages.context_processors.messages"]
TEMPLATES = [{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True, "OPTIONS": {"context_processors": PROCESSORS}}]
ROOT_URLCONF, ALLOWED_HOSTS, STATIC_URL = "urls", ["*"], "/static/"
"""
LATE_DATABASE = """
import contextlib
from settings import *

OPTIONS.update(CAPTURE_CONTEXT="late.capture", RESTORE_CONTEXT="late.restore")

def capture():
    return {"database": "late"}

@contextlib.contextmanager
def restore(_context):
    import quorate.django
    from django.db import connections

    connections.settings.setdefault("late", connections.settings["default"] | {"NAME": database(os.environ["LATE"])["NAME"]})
    quorate.django.use_tickets("late")
    yield
"""


class Site(Project):
    def __init__(self, cluster, url, sql, logs):
        super().__init__(Path(__file__).with_name("project"), "settings", f"{cluster.url}/app", logs)
        self.cluster = cluster
        self.sql = sql
        self.environment["ROWS"] = url

    def notes(self):
        return [text for (text,) in self.sql.execute("SELECT text FROM notes ORDER BY text")]

    def states(self):
        return [state for (state,) in self.sql.execute("SELECT state FROM quorate_tickets ORDER BY number")]


@pytest.fixture
def site(make_cluster, tmp_path):
    with new_database() as url, psycopg.connect(url, autocommit=True) as sql:
        sql.execute(NOTES)
        yield Site(make_cluster(1), url, sql, tmp_path)


def test_the_checks_with_workers_pass_and_so_do_the_tests_of_a_project(site):
    site.cluster.start()
    assert "Ran 5 tests" in site.run("test", "site_tests", "--noinput")
    with new_database() as other:
        site.environment["ROWS"] += f" {other}"
        site.shell(
            f"{MIGRATE}call_command('migrate', database='other')\nsql({NOTES!r}, using='other')\n"
            "call_command('makemigrations', check=True)\nimport unittest\nunittest.main('cases', argv=['', '-v'])"
        )


@pytest.mark.parametrize("cases", ["layout_cases", "option_cases"])
def test_the_checks_of_layouts_and_of_options_pass(site, cases):
    site.cluster.start()
    with new_database() as other:
        site.environment["ROWS"] += f" {other}"
        site.shell(f"{MIGRATE}call_command('migrate', database='other')\nsql({NOTES!r}, using='other')")
        site.environment["DJANGO_SETTINGS_MODULE"] = "layout_settings"
        site.shell(f"import unittest\nunittest.main({cases!r}, argv=['', '-v'])")


@pytest.mark.soak
def test_a_task_of_the_embedded_tables_is_withdrawn_with_a_block_in_postgresql(site):
    site.cluster.start()
    site.environment["ROWS"] = f"{site.environment['SHOP_DATABASE']} {site.environment['ROWS']}"
    output = site.shell("""if True:
        import quorate.django
        from shop import *
        with transaction.atomic():
            results = [plain.enqueue("before")]
            with transaction.atomic("other"):
                results.append(plain.enqueue("withdrawn"))
                transaction.set_rollback(True, "other")
        found = plain.get_backend().get_results([result.id for result in results])
        print([result.args for result in found.values()], quorate.django.client().queue("app:default").counts().ready)""")

    assert output.startswith("[['before']] 1")


@pytest.mark.soak
def test_a_hook_gives_a_worker_the_database_of_a_tenant(site, tmp_path):
    (tmp_path / "late.py").write_text(LATE_DATABASE)
    site.cluster.start()
    site.shell(f"{MIGRATE}call_command('quorate_tickets', adopt=True)")
    with new_database() as site.environment["LATE"]:
        site.environment |= {
            "DJANGO_SETTINGS_MODULE": "late",
            "PYTHONPATH": os.pathsep.join([str(tmp_path), *sys.path]),
        }
        site.shell(
            f"{MIGRATE}import late\nwith late.restore({{}}):\n    call_command('migrate', database='late')\n"
            "with transaction.atomic('late'):\n    write.enqueue('late')"
        )
        with site.start("django", "quorate_worker") as worker:
            wait_until(lambda: site.notes() or "FAILED" in worker.text())

    assert site.notes() == ["late"]


@pytest.mark.soak
def test_a_shard_that_is_copied_with_an_open_ticket_leaves_it_to_the_original(site):
    site.cluster.start()
    site.shell(f"{MIGRATE}call_command('quorate_tickets', adopt=True)\nwrite.enqueue('inherited')")
    original = site.environment["ROWS"]
    name = site.sql.info.dbname
    site.sql.execute(f"CREATE DATABASE {name}_copy TEMPLATE {name}")
    copy = original.replace(f"/{name}?", f"/{name}_copy?")
    site.environment["ROWS"] = f"{original} {copy}"
    site.shell("from shop import *\nwith transaction.atomic('other'):\n    write.enqueue('own')")
    site.run("quorate_tickets", "--database=other", "--adopt")

    with psycopg.connect(copy, autocommit=True) as sql, site.start("django", "quorate_worker"):
        ids = [each.execute("SELECT source FROM quorate_binding").fetchone() for each in (site.sql, sql)]
        wait_until(lambda: not site.states() and not sql.execute("SELECT 1 FROM quorate_tickets").fetchall())
    site.sql.execute(f"DROP DATABASE {name}_copy WITH (FORCE)")

    assert (site.notes(), len(set(ids))) == (["inherited", "own"], 2)


@pytest.mark.soak
def test_the_admin_shows_waiting_tickets_while_the_cluster_is_down(site, tmp_path):
    (tmp_path / "with_admin.py").write_text(WITH_ADMIN)
    (tmp_path / "urls.py").write_text(
        "from django.contrib import admin\nfrom django.urls import path\nurlpatterns = [path('', admin.site.urls)]"
    )
    site.environment["SHOP_DATABASE"] += "?request_timeout=0.5"
    site.environment |= {
        "DJANGO_SETTINGS_MODULE": "with_admin",
        "PYTHONPATH": os.pathsep.join([str(tmp_path), *sys.path]),
    }

    page = site.shell(f"""{MIGRATE}write.enqueue('a'); write.enqueue('b')
from django.contrib.auth.models import User
from django.test import Client
(client := Client()).force_login(User.objects.create_superuser('ann'))
print(client.get('/quorate_work/job/').text)""")

    assert re.findall(r">([^<]*)</td>", page.partition('id="tickets"')[2])[:2] == ["default", "2"]
    assert '<li class="error">' in page


def test_a_worker_waits_for_a_cluster_that_is_down_at_its_start(site):
    site.environment["SHOP_DATABASE"] += "?request_timeout=0.5"
    site.shell(f"{MIGRATE}write.enqueue('early')")

    with site.start("django", "quorate_worker") as worker:
        wait_until(lambda: "waiting for the cluster" in worker.text())
        site.cluster.start()
        assert wait_until(site.notes) == ["early"]


def test_tickets_respect_the_state_of_a_session(site):
    site.cluster.start()
    site.shell(f"{MIGRATE}import unittest\nunittest.main('session_cases', argv=['', '-v'])")

    assert site.notes().count("SET TRANSACTION READ ONLY") == 2


@pytest.mark.soak
def test_a_site_starts_without_its_cluster_and_a_worker_dies_after_a_commit(site):
    site.environment["LEASE"] = "3"
    output = site.shell(
        f"{MIGRATE}import quorate.django, django.db\nwith transaction.atomic():\n"
        "    print(die_after_commit.enqueue('first').id)\n"
        "    quorate.django.client().workflow_run('order', '1').signal_in(django.db.connection, 'paid')"
    )
    site.cluster.start()
    with site.start("django", "quorate_worker"):
        wait_until(lambda: site.states() == ["failed"])

    assert site.notes() == ["first", "its follower"]
    assert (
        site.shell(f"from shop import *; print(die_after_commit.get_result({output.split()[0]!r}).return_value)")
        == "first"
    )


@pytest.mark.soak
def test_a_project_that_has_not_migrated_is_warned_and_a_copy_is_refused_until_it_is_adopted(site):
    site.cluster.start()
    dump = "from django.core.management import call_command\ncall_command('dumpdata')"
    assert "run `manage.py migrate" in site.shell(f"from shop import *\nwrite.enqueue('before')\n{dump}")
    site.shell(f"{MIGRATE}call_command('quorate_tickets', adopt=True)\nwrite.enqueue('open')")
    site.environment["SHOP_DATABASE"] = f"{site.cluster.url}/copy"

    with site.start("django", "quorate_worker") as worker, quorate.sync.connect(site.cluster.url) as db:
        wait_until(lambda: "quorate_tickets --database default --adopt" in worker.text())
        assert db.queue("app:default").counts().ready >= 1
        assert site.notes() == []
        assert "name 'copy'" in site.run("quorate_tickets", "--adopt")
        wait_until(lambda: not site.states())

    assert site.notes() == ["open"]


@pytest.mark.soak
def test_workers_of_the_last_release_double_no_task(site):
    site.cluster.start()
    site.shell(f"{MIGRATE}for number in range(20): write.enqueue(f'{{number:03}}')")
    own = site.environment
    site.environment = own | environment_of(source_tree(FOURTH))
    with site.start("django", "quorate_worker"):
        site.environment = own
        wait_until(site.notes)
        with site.start("django", "quorate_worker") as worker:
            wait_until(lambda: "runs app:default" in worker.text())
            site.shell(
                "from shop import *\nfor number in range(20, 300): [write, plain][number % 2].enqueue(f'{number:03}')"
            )
            wait_until(lambda: set(site.states()) == {"ended"})

    assert site.notes() == [f"{number:03}" for number in range(300)]


@pytest.mark.soak
def test_tables_move_into_the_cluster_with_open_tickets(site):
    site.cluster.start()
    site.shell(
        f"{MIGRATE}call_command('quorate_tickets', adopt=True)\nwrite.enqueue('offered'); plain.enqueue('plain')"
    )
    site.shell(
        "from shop import *\nfrom quorate.services import tickets\ntickets.TicketSource.wake = print\n"
        "write.enqueue('new')\nimport quorate.django\n"
        "quorate.django.client().stream('events').append_in(connections['default'], 1)"
    )
    former = site.environment["ROWS"]
    site.environment["ROWS"] = url = site.environment["SHOP_DATABASE"]
    site.run("migrate")
    subprocess.run([sys.executable, "-m", "quorate", "sql", url, "--import", former], check=True, timeout=120)

    with site.start("django", "quorate_worker") as worker, quorate.sync.connect(site.cluster.url) as db:
        site.sql = quorate.sql.open(db, "app")
        wait_until(lambda: set(site.states()) == {"ended"} or "wait" in worker.text())
        assert "wait" not in worker.text()
        assert site.notes() == ["new", "offered", "plain"]
        assert len(list(db.stream("events").read())) == 1
        site.sql.close()


@pytest.mark.soak
def test_a_project_on_our_tables_works_without_the_migration(site):
    site.cluster.start()
    site.environment["ROWS"] = site.environment["SHOP_DATABASE"]
    with site.start("django", "quorate_worker") as worker:
        site.shell(f"""if True:
            import time
            from django.core.management import call_command
            from shop import *
            sql({NOTES!r})
            for command in ("check", "dumpdata", "dumpdata --all", "flush --noinput", "inspectdb"):
                call_command(*command.split())
            write.enqueue("a")
            while not sql("SELECT text FROM notes"):
                time.sleep(0.1)""")
        assert "quorate.tickets" not in worker.text()


@pytest.mark.soak
def test_tickets_are_counted_while_the_cluster_is_down(site):
    site.shell(f"{MIGRATE}write.enqueue('a')\nwrite.enqueue('b')")

    output = site.run("quorate_tickets", status=1)

    assert "tickets in DATABASES['default']: 2\n2 new, the oldest made" in output
    assert "no node answers" in output


@pytest.mark.parametrize("ending", search(["urlpatterns = []", "import only_on_the_site"], quick_count=1))
def test_a_worker_has_the_receivers_that_views_connect(site, tmp_path, ending):
    (tmp_path / "with_urls.py").write_text("from settings import *\nROOT_URLCONF = 'urls'")
    (tmp_path / "urls.py").write_text(
        "from quorate.django.tasks.framework import signals\nfrom shop import note\n"
        f"signals.task_started.connect(lambda **_: note('received'), weak=False)\n{ending}"
    )
    site.cluster.start()
    site.shell(f"{MIGRATE}plain.enqueue('task')")

    with site.start("django", "quorate_worker", "--skip-checks", "--settings=with_urls", f"--pythonpath={tmp_path}"):
        wait_until(lambda: "task" in site.notes())

    assert site.notes() == ["received", "task"]


def test_a_site_with_tasks_and_a_cache_loads_neither_the_node_nor_the_sql_engine(site):
    site.cluster.start()
    site.shell(MIGRATE)
    site.environment["PYTHONPROFILEIMPORTTIME"] = "1"
    with site.start("django", "quorate_worker") as worker:
        loaded = re.findall(r"(?m)^import time:.* (\S+)$", site.shell(SITE_AT_WORK) + "\n" + worker.text())

    assert {"quorate.django.cache", "quorate.django.tasks.runner", "quorate.sqlalchemy"} <= set(loaded)
    assert [
        name for name in loaded if name.startswith(("quorate.node", "quorate.sql.", "quorate.base.sql", "apsw"))
    ] == []
