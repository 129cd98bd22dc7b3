"""The result backend `quorate://`. The claims about a running worker are in `project/results.py`."""

import pickle
import signal

import pytest
from celery import Celery, exceptions

from quorate.services import OUTAGES
from tests.contract.test_django import wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]


def app_with(backend, broker="memory://", **settings):
    app = Celery(broker=broker, backend=backend, set_as_current=False)
    app.conf.update(settings)
    return app


@pytest.mark.long
@pytest.mark.parametrize("backend", ["quorate://", "the Redis port"])
def test_results_and_chords_behave_as_with_the_backend_for_redis(shop, backend):
    if backend == "quorate://":
        shop.environment["RESULTS"] = backend
    with shop.worker("--include=results"):
        shop.check("results")


@pytest.mark.long
def test_chords_write_their_rows_once_although_children_are_killed(shop):
    shop.environment["RESULTS"] = "quorate://"
    with shop.worker():
        shop.check("cases.Basics", "cases.KilledChildren")


@pytest.mark.long
def test_a_part_that_ends_without_a_majority_completes_its_chord(make_shop, make_cluster):
    cluster = make_cluster(3)
    cluster.start()
    shop = make_shop("shop", cluster)
    shop.environment |= {"RESULTS": "quorate://", "BROKER": f"{shop.url}?request_timeout=1"}
    with shop.worker("--include=results") as worker:
        shop.call("from results import *; chord([echo.s(1), end_after.s('outage')])(record_after.s('callback'))")
        shop.wait_for("waits for outage")
        leader = cluster.wait_for_leader()
        followers = [node for node in cluster.nodes.values() if node is not leader]
        for node in followers:
            node.end(signal.SIGKILL)
        shop.call("calls.record('outage')")
        wait_until(lambda: "the result backend waits for the cluster" in worker.text())
        for node in followers:
            node.start()
        shop.wait_for("callback")
    with shop.queue() as queue:
        assert (shop.calls().count("callback"), list(queue.failed())) == (1, [])


def test_a_caller_does_not_wait_forever_for_a_cluster_that_is_down(free_port):
    app = app_with(f"quorate://127.0.0.1:{free_port}/shop", result_backend_transport_options={"outage_timeout": 0.1})
    with pytest.raises(OUTAGES):
        app.AsyncResult("task").ready()
    with pytest.raises(exceptions.TimeoutError, match="timed out"):
        app.AsyncResult("task").get(timeout=0.1)


def test_results_expire_and_belong_to_their_project(node):
    shop = app_with("quorate://", f"{node.url}/expiring", result_expires=100)
    shop.backend.mark_as_done("task", 7)
    key = shop.backend._name(shop.backend.get_key_for_task("task"))
    assert 50 < shop.backend._broker.db.execute("TTL", key) <= 100
    assert app_with(f"{node.url}/expiring").AsyncResult("task").result == 7
    assert app_with(f"{node.url}/staging").AsyncResult("task").state == "PENDING"


def test_the_url_is_shown_without_its_password_and_survives_pickling():
    backend = app_with("quorate://site:secret@db1:1,db2:2/shop?password=secret").backend
    assert backend.as_uri() == "quorate://db1:1,db2:2/shop"
    assert pickle.loads(pickle.dumps(backend)).url == backend.url


@pytest.mark.parametrize(("url", "cause"), [("quorate://", "the broker is not Quorate"), ("quorate://db1", "a name")])
def test_a_url_without_a_project_is_refused(url, cause):
    with pytest.raises(exceptions.ImproperlyConfigured, match=cause):
        app_with(url).backend.as_uri()
