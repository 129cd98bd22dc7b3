"""Tasks whose workers are replaced, stand still or lose PostgreSQL."""

import json
import os
import signal

import psutil
import psycopg
import pytest
import redis

from tests.contract.conftest import ADMIN_PASSWORD
from tests.contract.postgresql.server import new_database
from tests.contract.test_django import wait_until
from tests.releases.trees import PREVIOUS, SIXTH, environment_of, source_tree

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]


def set_options(shop, **options):
    shop.environment["SETTINGS"] = json.dumps({"CELERY_BROKER_TRANSPORT_OPTIONS": options})


def test_a_worker_discards_what_was_revoked_before_its_start(shop):
    ids = shop.call(
        "import celery\n"
        "delayed = record.apply_async(['delayed'], countdown=2)\n"
        "with transaction.atomic():\n"
        "    ticket = record.delay('ticket')\n"
        "    app.control.revoke([delayed.id, ticket.id])\n"
        "part = record.s('part').set(countdown=2)\n"
        "frozen = part.freeze()\n"
        "chord = celery.chord([part, record.s('other part')], echo.s()).delay()\n"
        "frozen.revoke()\n"
        "print(delayed.id, ticket.id, chord.id)"
    ).split()
    with shop.worker(), shop.queue() as queue:
        wait_until(lambda: queue.counts().done == 4)
    assert sorted(shop.calls()) == ["discarded delayed", "discarded part", "discarded ticket", "other part"]
    states = shop.call(f"print(*(app.AsyncResult(task_id).state for task_id in {ids}))")
    assert states.split() == ["REVOKED", "REVOKED", "FAILURE"]


def test_a_stored_revocation_reaches_the_callback_of_a_chord_that_is_polled(shop, tmp_path):
    shop.environment["RESULTS"] = f"db+sqlite:///{tmp_path}/results"
    shop.call(
        "import celery\n"
        "chord = celery.chord([record.s('part'), record.s('part')], record.si('callback')).delay()\n"
        "app.control.revoke(chord.id)"
    )
    with shop.worker():
        wait_until(lambda: len(shop.calls()) == 3)
    assert shop.calls() == ["part", "part", "discarded callback"]


def test_a_stored_revocation_reaches_the_later_retry_of_its_task(shop):
    """The revocation is only stored, as if the worker that gets the retry had started after it."""
    task_id = shop.call("print(retry_at_go.delay('retried').id)")
    with shop.worker():
        shop.wait_for("retried")
        broker = "broker = app.connection().transport.broker"
        shop.call(f"{broker}; broker.run(broker.revocations.add(['id:{task_id}'])); calls.record('go')")
        shop.wait_for("discarded retried")
        shop.call(f"record.apply_async(['again'], task_id='{task_id}')")
        shop.wait_for("again")
    assert shop.calls() == ["retried", "go", "discarded retried", "again"]


def test_a_login_with_only_its_queue_passes_ensure_connection_and_publishes(shop):
    """That was enough for a producer of release 0.5.0. Without `max_retries`, it would wait forever."""
    rules = f"on >secret +@read +@write +@connection +@transaction queue={shop.name}:celery:celery"
    with redis.Redis.from_url(f"redis://admin:{ADMIN_PASSWORD}@{shop.cluster.at}") as admin:
        admin.execute_command("ACL", "SETUSER", shop.name, *rules.split())
    ensure = "app.connection().ensure_connection(max_retries=0)"
    shop.environment["BROKER"] = shop.url.replace("://", f"://{shop.name}:secret@")
    shop.call(f"{ensure}; record.delay('restricted')")
    with shop.queue() as queue:
        wait_until(lambda: queue.counts().ready == 1)
    shop.environment["BROKER"] = shop.url.replace("://", f"://{shop.name}:wrong@")
    assert "BrokerUnavailable" in shop.python("-c", f"from shop import app; {ensure}", status=1)


def test_an_unknown_task_waits_for_the_next_release_and_then_fails(shop):
    with shop.queue() as queue:
        with shop.worker() as old:
            shop.call("with transaction.atomic(): app.send_task('shop.new', ['new']); record.delay('known')")
            shop.wait_for("known")
            wait_until(lambda: "is left to other workers for 900 s" in old.text())
            old.terminate()
            assert old.wait(60) == 0
        shop.environment["NEXT_RELEASE"] = "1"
        set_options(shop, unknown_task_wait=1)
        with shop.worker():
            output = shop.call("print(type(app.send_task('shop.typo').get(60, propagate=False)).__name__)")
            shop.wait_for("new")
            [failed] = wait_until(lambda: list(queue.failed()))
    assert (output, failed.payload["task"]) == ("NotRegistered", "shop.typo")
    assert shop.calls() == ["known", "new"]


@pytest.mark.parametrize("pool", ["solo", "threads", "gevent"])
def test_a_long_call_keeps_its_lease_until_the_worker_is_suspended(shop, pool):
    set_options(shop, lease=3)
    shop.call("keep_gil.delay('long', 8)")
    with shop.worker("--pool", pool) as worker, shop.queue() as queue:
        wait_until(lambda: queue.counts().done)
        assert shop.calls() == ["long", "long ended"]
        assert "was lost" not in worker.text()

        shop.call("keep_gil.delay('frozen', 100)")
        shop.wait_for("frozen")
        [renewer] = psutil.Process(worker.pid).children()
        worker.send_signal(signal.SIGSTOP)
        wait_until(lambda: queue.counts().ready)
        worker.kill()
        wait_until(lambda: not renewer.is_running() or renewer.status() == psutil.STATUS_ZOMBIE)


def test_the_tasks_of_a_worker_that_stands_still_return_after_its_visibility_timeout(shop):
    set_options(shop, lease=3, visibility_timeout=2)
    shop.call("keep_gil.delay('stuck', 300)")
    with shop.worker("--pool", "threads") as worker, shop.queue() as queue:
        shop.wait_for("stuck")
        assert wait_until(lambda: queue.counts().ready) == 1
        worker.kill()


@pytest.mark.parametrize("pool", ["prefork", "threads"])
def test_tasks_that_outlive_a_restart_of_the_consumer_get_no_second_copy_and_no_dead_letter(shop, pool):
    with shop.worker("--pool", pool, "-c4") as worker, shop.queue() as queue:
        shop.call("hold_early.delay('early'); hold_late.delay('late')")
        shop.wait_for("early", "late")
        shop.call("app.control.broadcast('restart_consumer')")
        wait_until(lambda: worker.text().count("Connected to") == 2)
        shop.call("record.delay('behind them')")
        shop.wait_for("behind them")
        assert (sorted(shop.calls()), queue.counts().failed) == (["behind them", "early", "late"], 0)
        shop.call("calls.record('go')")
        shop.wait_for("early ended", "late ended")
        wait_until(lambda: not ((counts := queue.counts()).ready or counts.running or counts.failed))

    assert shop.calls().count("early") == 1


def test_a_solo_worker_runs_other_tasks_beside_a_rate_limit_and_takes_none_while_it_is_busy(shop):
    shop.environment["SETTINGS"] = json.dumps({"CELERY_TASK_ANNOTATIONS": {"shop.record": {"rate_limit": "1/h"}}})
    shop.call("record.delay('first'); record.delay('limited'); hold_early.delay('busy'); echo.delay('for another')")
    with shop.worker("--pool", "solo") as worker, shop.queue() as queue:
        shop.wait_for("busy")
        wait_until(lambda: queue.counts().done)
        assert (shop.calls(), queue.counts().ready) == (["first", "busy"], 1)
        worker.kill()


def test_a_worker_leaves_a_task_of_a_database_that_it_lacks_unless_that_is_declared(shop):
    shop.call("record.delay('foreign')")
    with new_database() as other_url, shop.queue() as queue:
        shop.environment["ROWS"] = other_url
        shop.run("migrate", "quorate")
        set_options(shop, unknown_task_wait=1)
        with shop.worker():
            [failed] = wait_until(lambda: list(queue.failed()))
        assert ("a database that no worker" in failed.error, shop.calls()) == (True, [])
        set_options(shop, shared=True)
        queue.retry(failed.id)
        with shop.worker():
            shop.wait_for("foreign")


def test_a_late_task_outlasts_more_outages_than_losses_of_only_its_connection(shop):
    """The server is back before the task notices. Ending all sessions is what a restart looks like from outside."""
    shop.call("outlast_outages.delay(4)")
    with shop.worker("-c1"), shop.queue() as queue, psycopg.connect(shop.rows_url, autocommit=True) as sql:
        for number in range(1, 5):
            wait_until(lambda number=number: shop.calls().count("run") == number or queue.counts().failed)
            others = "FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()"
            sql.execute(f"SELECT pg_terminate_backend(pid, 5000) {others}")
            with (shop.logs / "calls").open("a") as calls:
                print(f"outage {number}", file=calls)
        wait_until(lambda: queue.counts().done or queue.counts().failed)
    assert shop.notes() == ["outlasted"]


def test_the_previous_release_runs_new_tasks_and_this_one_runs_stored_ones(shop):
    """Release 0.5.0 puts a task whose `eta` has no zone without a delay."""
    new = dict(shop.environment)
    previous, old = (new | environment_of(source_tree(commit)) for commit in (PREVIOUS, SIXTH))
    publish = (
        "import datetime as dt\n"
        "tomorrow = dt.datetime.now(dt.UTC).replace(tzinfo=None) + dt.timedelta(days=1)\n"
        "record.apply_async(['tomorrow'], eta=tomorrow)\n"
        "with transaction.atomic(): [record.delay(f'{} {{number}}') for number in range(10)]"
    )
    with shop.queue() as queue:
        for done_count, name, producer, worker in ((10, "to old", new, previous), (21, "to new", old, new)):
            shop.environment = producer
            shop.call(publish.format(name))
            shop.environment = worker
            with shop.worker() as process:
                wait_until(lambda done_count=done_count: queue.counts().done == done_count)
                os.kill(process.pid, signal.SIGTERM)
                assert process.wait(60) == 0
        assert queue.counts()[:5] == (0, 2, 0, 0, 0)
    assert sorted(shop.calls()) == [f"{name} {number}" for name in ("to new", "to old") for number in range(10)]
