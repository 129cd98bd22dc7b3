"""Unchanged tasks of Celery in a Django project. The claims about a running worker are in `project/cases.py`."""

import json
import os
import signal

import psycopg
import pytest
import redis

from tests.contract.conftest import ADMIN_PASSWORD
from tests.contract.test_django import wait_until
from tests.contract.tickets.sentry_endpoint import sentry_endpoint
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_all_claims_hold_with_prefork(shop):
    with shop.worker("--events"):
        shop.check("cases")


@pytest.mark.parametrize("pool", search(["threads", "solo", "gevent", "eventlet"], quick_count=1))
def test_the_basic_claims_hold_with_the_other_pools(shop, pool):
    if pool == "eventlet":
        pytest.importorskip("eventlet")
    if pool in ("gevent", "eventlet"):
        # With any broker, Celery's backend for Redis unsubscribes in `AsyncResult.__del__`. That logs a traceback
        # whenever the garbage collector happens to run in the hub, which cannot wait for a socket.
        shop.environment["RESULTS"] = "quorate://"
    with shop.worker("--pool", pool) as worker:
        shop.check("cases.Basics")
        worker.terminate()
        assert worker.wait(60) == 0
        assert "Traceback" not in worker.text()


def test_a_dead_worker_loses_no_message_and_repeats_only_late_tasks(shop):
    shop.environment["SETTINGS"] = json.dumps({"CELERY_BROKER_TRANSPORT_OPTIONS": {"lease": 4}})
    shop.call(
        "with transaction.atomic(): hold_early.delay('early'); hold_late.delay('late'); record.delay('prefetched')"
    )
    with shop.queue() as queue:
        with shop.worker() as worker:
            shop.wait_for("early", "late")
            wait_until(lambda: queue.counts().running == 3)
            os.killpg(worker.pid, signal.SIGKILL)
        with shop.worker() as worker:
            shop.wait_for("late", "late", "prefetched")
            worker.terminate()  # it must wait for its task, and acknowledge that
            shop.call("calls.record('go')")
            assert worker.wait(60) == 0
        assert sorted(shop.calls()) == ["early", "go", "late", "late", "late ended", "prefetched"]
        [lost] = queue.failed()
        assert (lost.payload["task"], lost.error.partition(":")[0]) == ("hold_early", "WorkerLostError")
        assert queue.counts()[:4] == (0, 0, 0, 0)


@pytest.mark.parametrize("pool", search(["prefork", "threads", "solo", "gevent"], quick_count=1))
def test_a_memory_error_makes_a_dead_letter(shop, pool):
    """Celery never answers such a message. It would stop each worker with prefork, and keep its place in the others."""
    shop.call("exhaust.delay('exhausted')")
    with shop.queue() as queue, shop.worker("--pool", pool):
        [failed] = wait_until(lambda: list(queue.failed()))

    assert (failed.error, shop.calls()) == ("MemoryError: no room", ["exhausted"])


def test_a_task_that_always_breaks_its_connection_fails_although_each_run_has_a_new_process(shop):
    shop.call("always_lose_connection.delay('broken')")
    with shop.queue() as queue, shop.worker("--max-tasks-per-child=1"):
        for run_count in range(1, 10):  # Celery takes up to five seconds for each new child
            shop.wait_for(*["broken"] * run_count)
        [failed] = wait_until(lambda: list(queue.failed()))

    assert "terminating connection" in failed.error
    assert shop.calls() == ["broken"] * 9


def test_a_late_task_waits_while_postgresql_is_read_only(shop):
    """A provider does that to a database whose disk is full."""
    shop.call("write_late.delay('written')")
    with psycopg.connect(shop.rows_url, autocommit=True) as sql, shop.queue() as queue, shop.worker():
        shop.wait_for("written")
        sql.execute(f"ALTER DATABASE {sql.info.dbname} SET default_transaction_read_only = on")
        shop.call("calls.record('go')")
        wait_until(lambda: shop.calls().count("written") > 3 or queue.counts().failed)
        sql.execute(f"ALTER DATABASE {sql.info.dbname} RESET default_transaction_read_only")

        assert list(queue.failed()) == []
        assert wait_until(shop.notes) == ["written"]


def test_tasks_run_in_a_cluster_that_is_at_its_maxmemory(make_shop, make_cluster):
    shop = make_shop("shop", make_cluster(1))
    shop.environment["RESULTS"] = ""
    shop.cluster.start()
    with redis.Redis.from_url(f"redis://admin:{ADMIN_PASSWORD}@{shop.cluster.at}") as admin:
        admin.set("large", "x" * 100_000)
        admin.config_set("maxmemory", 10_000)
        with pytest.raises(redis.OutOfMemoryError):  # once the node has counted its keys
            wait_until(lambda: not admin.set("more", "x"))
    shop.call("record.delay('early'); once.delay(0, 'once')")
    with shop.queue() as queue, shop.worker():
        wait_until(lambda: queue.counts().done == 3)

    assert sorted(shop.calls()) == ["early", "once", "once enqueued"]


def test_tasks_are_published_without_the_cluster_and_a_worker_waits_for_it(make_shop, make_cluster):
    shop = make_shop("shop", make_cluster(1))
    shop.environment |= {"RESULTS": "", "SETTINGS": json.dumps({"CELERY_TASK_SEND_SENT_EVENT": True})}
    shop.call("record.delay('alone')\nwith transaction.atomic(): record.delay('in a block')")
    with shop.worker():
        shop.cluster.start()
        shop.wait_for("alone", "in a block")
        shop.cluster.nodes[1].end(signal.SIGKILL)
        shop.cluster.start()
        assert "pong" in shop.call(
            "record.delay('later')\nprint(calls.wait_until(lambda: app.control.ping(timeout=1, limit=1)))"
        )
        shop.wait_for("later")
    assert sorted(shop.calls()) == ["alone", "in a block", "later"]


@pytest.mark.long
def test_beat_schedules_a_task_and_sentry_gets_its_error(shop):
    schedule = {"failing": {"task": "shop.fail_until", "schedule": 1, "args": ["luck"]}}
    with sentry_endpoint() as (dsn, events):
        shop.environment |= {"SENTRY": dsn, "SETTINGS": json.dumps({"CELERY_BEAT_SCHEDULE": schedule})}
        with shop.worker(), shop.start("celery", "-A", "shop", "beat", "-s", str(shop.logs / "schedule")):
            event = wait_until(lambda: events and events[0])
    assert (event["transaction"], event["exception"]["values"][-1]["value"]) == ("shop.fail_until", "no luck")
