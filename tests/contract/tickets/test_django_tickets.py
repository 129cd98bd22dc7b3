"""A Django project whose rows are in a real PostgreSQL."""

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
from tests.releases.trees import PREVIOUS, environment_of, source_tree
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
    output = site.run("test", "site_tests", "--noinput")
    assert "Ran 5 tests" in output
    with quorate.sync.connect(site.cluster.url) as db:
        db.put("stock", 7)
        assert "Ran 3 tests" in site.run("test", "key_tests")
        assert [
            (item.key, item.value) for item in db.scan() if b"{" not in item.key and b"quorate" not in item.key
        ] == [(b"stock", b"7")]
    with new_database() as other:
        site.environment["ROWS"] += f" {other}"
        site.shell(
            f"{MIGRATE}call_command('migrate', database='other')\nsql({NOTES!r}, using='other')\n"
            "call_command('makemigrations', check=True)\nimport unittest\nunittest.main('cases', argv=['', '-v'])"
        )


def test_tickets_respect_the_state_of_a_session(site):
    site.cluster.start()
    site.shell(f"{MIGRATE}import unittest\nunittest.main('session_cases', argv=['', '-v'])")

    assert site.notes().count("SET TRANSACTION READ ONLY") == 2


def test_tickets_and_receipts_travel_with_begin_and_commit(site):
    site.cluster.start()

    site.shell(f"{MIGRATE}import unittest\nunittest.main('trip_cases', argv=['', '-v'])")

    assert site.notes().count("traced") == 1


def test_a_worker_takes_no_task_of_a_backlog_ahead(site):
    site.cluster.start()
    site.shell(f"{MIGRATE}import unittest\nunittest.main('backlog_cases', argv=['', '-v'])")

    assert len(site.notes()) == 319


@pytest.mark.long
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


@pytest.mark.long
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


@pytest.mark.long
def test_workers_of_the_last_release_double_no_task(site):
    site.cluster.start()
    site.shell(f"{MIGRATE}for number in range(20): write.enqueue(f'{{number:03}}')")
    own = site.environment
    site.environment = own | environment_of(source_tree(PREVIOUS))
    with site.start("django", "quorate_worker"):
        site.environment = own
        wait_until(site.notes)
        with site.start("django", "quorate_worker") as worker:
            wait_until(lambda: "runs app:default" in worker.text())
            site.shell(
                "from shop import *\nfor number in range(20, 300): [write, plain][number % 2].enqueue(f'{number:03}')"
            )
            wait_until(lambda: not site.states())  # each ticket goes when a sweep finds its receipt

    assert site.notes() == [f"{number:03}" for number in range(300)]


KEYED = """
from quorate.django.tasks import with_options
from shop import *
def enqueue(schema, key, text):
    with transaction.atomic():
        sql(f"SET LOCAL search_path = {schema}, public")
        return with_options(write, key=key).enqueue(text).id
"""


@pytest.mark.long
def test_keys_of_the_last_release_still_block_and_their_ids_stay_valid(site):
    site.cluster.start()
    site.sql.execute("CREATE SCHEMA ann")
    site.shell(f"{MIGRATE}{KEYED}enqueue('public', 'new', 'first')")
    own = site.environment
    site.environment = own | environment_of(source_tree(PREVIOUS))
    old_id = site.shell(f"{KEYED}enqueue('public', 'new', 'again'); print(enqueue('ann', 'old', 'second'))")
    site.environment = own
    new_id = site.shell(f"{KEYED}enqueue('ann', 'new', 'third'); print(enqueue('ann', 'old', 'again'))")
    with site.start("django", "quorate_worker"):
        wait_until(lambda: set(site.states()) == {"ended"})

    assert site.notes() == ["first", "second", "third"]
    found = site.shell(f"from shop import *\nprint([write.get_result(id).return_value for id in {[old_id, new_id]}])")
    assert found == str([{"wrote": "second"}] * 2)


@pytest.mark.long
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


@pytest.mark.long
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


@pytest.mark.long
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


ON_SQLITE = """
import sys, django
from django.conf import settings
backend = {"BACKEND": "quorate.django.tasks.QuorateBackend", "OPTIONS": {"LOCATION": sys.argv[1], **%r}}
database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
settings.configure(DEBUG=%r, INSTALLED_APPS=["quorate.django"], DATABASES={"default": database}, TASKS={"default": backend})
django.setup()
from django.core import checks
from shop import *
print([message.id for message in checks.run_checks()], plain.enqueue("without a transaction").status)
with transaction.atomic():
    print(plain.enqueue("inside one").status)
"""


@pytest.mark.long
def test_sqlite_needs_a_declaration_except_under_debug(site):
    site.cluster.start()

    def run(options, is_debug):
        command = [sys.executable, "-c", ON_SQLITE % (options, is_debug), f"{site.cluster.url}/app"]
        return subprocess.run(command, cwd=site.directory, capture_output=True, text=True, timeout=60)

    refused = run({}, False)
    assert refused.stdout == "['quorate.E105'] READY\n"
    assert "UsageError: tasks get no tickets" in refused.stderr
    assert [run({}, True).stdout, run({"REQUIRE_TICKETS": False}, False).stdout] == ["[] READY\nREADY\n"] * 2
