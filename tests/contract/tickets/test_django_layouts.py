"""Django projects with tenants, shards and roles, and the options of their tasks."""

import os
import re
import sys

import psycopg
import pytest

from tests.contract.postgresql.server import new_database
from tests.contract.test_django import wait_until
from tests.contract.tickets import test_django_tickets
from tests.contract.tickets.test_django_tickets import MIGRATE, NOTES

pytestmark = [pytest.mark.real, pytest.mark.slow]

site = test_django_tickets.site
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


@pytest.mark.parametrize("cases", ["layout_cases", "option_cases"])
@pytest.mark.promise("No weaker commit")
def test_the_checks_of_layouts_and_of_options_pass(site, cases):
    site.cluster.start()
    with new_database() as other:
        site.environment["ROWS"] += f" {other}"
        site.shell(f"{MIGRATE}call_command('migrate', database='other')\nsql({NOTES!r}, using='other')")
        site.environment["DJANGO_SETTINGS_MODULE"] = "layout_settings"
        output = site.shell(f"import unittest\nunittest.main({cases!r}, argv=['', '-v'])")

    assert int(re.search(r"Ran (\d+) tests", output)[1]) >= 14


@pytest.mark.long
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


@pytest.mark.long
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


@pytest.mark.long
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


@pytest.mark.long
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
