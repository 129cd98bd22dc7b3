"""The producer's side of the transport. The claims are in `project/producer_cases.py`."""

import json

import psycopg
import pytest

from quorate.sim.postgres.installation import USER
from tests.contract.test_django import wait_until
from tests.releases.trees import PREVIOUS, environment_of, source_tree
from tests.timing import expect_in_time

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_a_task_follows_its_transaction_however_it_is_sent(shop):
    shop.check("producer_cases", "migration_cases")


@pytest.mark.long
def test_the_tests_of_a_project_count_only_its_own_hooks(shop):
    assert "Ran 1 test" in shop.run("test", "site_tests", "--noinput")


@pytest.mark.long
@pytest.mark.parametrize("end", ["os._exit", "sys.exit"])
def test_a_hook_that_only_publishes_survives_its_producer_also_as_its_first_task(shop, end):
    shop.call(
        "import sys\n"
        "with transaction.atomic():\n"
        f"    transaction.on_commit(lambda: {end}(0))\n"
        "    transaction.on_commit(lambda: record.delay('proved'))\n"
        "    record.delay_on_commit('declared')"
    )
    with shop.worker():
        shop.wait_for("proved", "declared")

    assert sorted(shop.calls()) == ["declared", "proved"]


@pytest.mark.long
@pytest.mark.parametrize("pool", ["prefork", "gevent"])
def test_the_router_of_a_hook_runs_only_after_the_commit_also_if_its_producer_dies(shop, pool):
    shop.environment["SETTINGS"] = json.dumps({"CELERY_TASK_ROUTES": ["shop.route_by_text"]})
    shop.call(
        "os.environ['PRODUCER'] = '1'\n"
        "with transaction.atomic():\n"
        "    transaction.on_commit(lambda: calls.record('committed'))\n"
        "    transaction.on_commit(lambda: record.delay('alive'))\n"
        "    transaction.on_commit(lambda: os._exit(0))\n"
        "    transaction.on_commit(lambda: record.apply_async(['proved'], countdown=1))\n"
        "    transaction.on_commit(record.s('signed').delay)\n"
        "    record.delay_on_commit('to both')"
    )
    assert shop.calls() == ["committed", "routed alive by the producer"]
    with shop.worker("--pool", pool, "-Q", "news,sport"), psycopg.connect(shop.rows_url, autocommit=True) as sql:
        wait_until(lambda: not sql.execute("SELECT FROM quorate_tickets").fetchall())

    runs = [call for call in shop.calls()[1:] if not call.startswith("routed")]
    assert sorted(runs) == ["alive", "proved", "signed", "to both", "to both"]


@pytest.mark.long
def test_a_script_sends_its_bulk_before_it_ends(shop):
    """No other process sweeps. `purge`, and a worker without this database, would miss the tickets that are left."""
    shop.call("with transaction.atomic(): [record.apply_async(['bulk'], ignore_result=True) for _ in range(8000)]")

    with shop.queue() as queue:
        expect_in_time(queue.counts().ready == 8000, "a page of offers in each second")


@pytest.mark.long
def test_the_last_release_works_beside_this_one_before_and_after_migrate_with_its_grants(shop):
    """Each producer dies after its commit, so only the sweep of the other release can send its tasks."""
    new = shop.environment | {"ROWS": shop.rows_url.replace(f"{USER}@", f"{shop.name}@")}
    old = new | environment_of(source_tree(PREVIOUS))
    owner = shop.environment

    def publish_and_die(*calls):
        shop.call(f"with transaction.atomic(): transaction.on_commit(lambda: os._exit(0)); {'; '.join(calls)}")

    with psycopg.connect(shop.rows_url, autocommit=True) as sql:
        sql.execute(f"CREATE ROLE {shop.name} LOGIN")
        sql.execute(f"GRANT SELECT, INSERT, UPDATE, DELETE ON quorate_tickets, quorate_receipts TO {shop.name}")
        sql.execute(f"GRANT SELECT, INSERT, UPDATE ON quorate_binding TO {shop.name}")
        for migration in ("0001", "0002"):
            shop.environment = owner
            shop.run("migrate", "quorate", migration)
            shop.environment = new
            publish_and_die(f"record.delay('new {migration}')", f"record.delay_on_commit('held {migration}')")
            shop.environment = old
            with shop.worker():
                shop.wait_for(f"new {migration}", f"held {migration}")
                wait_until(lambda: not sql.execute("SELECT FROM quorate_tickets").fetchall())
            publish_and_die(f"record.delay('old {migration}')")
            [(toast,)] = sql.execute(
                "SELECT reltoastrelid::regclass::text FROM pg_class WHERE relname = 'quorate_tickets'"
            )
            assert len(sql.execute(f"SELECT FROM {toast}").fetchall()) == (migration == "0002")
            shop.environment = new
            with shop.worker():
                shop.wait_for(f"old {migration}")
                wait_until(lambda: not sql.execute("SELECT FROM quorate_tickets").fetchall())
    assert sorted(shop.calls()) == [
        f"{kind} {number}" for kind in ("held", "new", "old") for number in ("0001", "0002")
    ]


def test_celery_discovers_the_tasks_of_a_project_that_lacks_the_framework_of_django(shop):
    """It imports the module `tasks` of each installed app, and so ours."""
    shop.environment["MORE_APPS"] = "quorate.django.work_admin"
    hide = "import sys; sys.modules.update({'django_tasks': None, 'django.tasks': None})"
    discover = "from shop import app; app.autodiscover_tasks(force=True); print('quorate.django.tasks' in sys.modules)"

    assert shop.python("-c", f"{hide}\n{discover}").strip() == "True"
