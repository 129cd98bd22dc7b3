"""The result backend `quorate://`. The claims about a running worker are in `project/results.py`."""

import contextlib
import pickle
import signal
import uuid
from types import SimpleNamespace

import pytest
from celery import Celery, exceptions, states

from quorate.celery.executions import Execution
from quorate.services import OUTAGES
from quorate.sql import Deadlock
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


def ttl_of(backend, key):
    return backend._broker.db.execute("TTL", backend._name(key))


def test_a_failure_has_its_own_expiry(node):
    backend = app_with(f"{node.url}/failing", result_expires=100, result_failure_expires=1000).backend
    backend.mark_as_done("done", 7)
    backend.mark_as_failure("failed", KeyError())
    assert 500 < ttl_of(backend, backend.get_key_for_task("failed")) <= 1000
    assert 50 < ttl_of(backend, backend.get_key_for_task("done")) <= 100


class Chord:
    """Ends the parts of a chord as a worker does, and collects the arguments of its callback."""

    def __init__(self, url, task_ids, *, is_nested=False, **settings):
        app = app_with(url, task_always_eager=True, task_store_eager_result=True, **settings)
        self.backend = app.backend
        self.id = f"chord of {task_ids[0]}"
        self.task_ids = task_ids
        self.calls = []

        @app.task(shared=False)
        def callback(results):
            self.calls.append(results)

        self.callback = callback.s()
        results = [app.AsyncResult(task_id) for task_id in task_ids]
        if is_nested:
            results[1:] = [app.GroupResult("inner", results[1:])]
        self.backend.apply_chord((self.id, results), self.callback)
        self.backend.set_chord_size(self.id, len(task_ids))

    def end(self, *places, result=None):
        for place in places:
            request = SimpleNamespace(id=self.task_ids[place], group=self.id, group_index=place, chord=self.callback)
            self.backend.on_chord_part_return(request, states.SUCCESS, place if result is None else result)


def test_parts_with_one_id_count_by_their_places_and_each_only_once(node):
    chord = Chord(f"{node.url}/chords", ["same"] * 3)
    chord.end(2, 0, 0, 2)
    assert chord.calls == []
    chord.end(1, 1, 0)
    assert chord.calls == [[0, 1, 2]]


@pytest.mark.long
def test_a_chord_ends_although_its_results_are_more_than_one_command_can_read(node):
    chord = Chord(f"{node.url}/chords", [f"large {number}" for number in range(12)])
    chord.end(*range(12), result="x" * (15 << 20))
    assert [list(map(len, call)) for call in chord.calls] == [[15 << 20] * 12]


def test_a_part_that_is_too_large_to_store_fails_its_chord(node):
    chord = Chord(f"{node.url}/chords", ["huge", "small"])
    outcome = chord.callback.freeze()
    chord.end(0, result="x" * (21 << 20))
    chord.end(1)
    assert chord.calls == []
    with pytest.raises(exceptions.ChordError, match="huge raised TooLarge"):
        outcome.get(timeout=0)


@pytest.mark.parametrize("length", [420, 430, 5_000])
def test_an_id_may_be_longer_than_a_key(node, length):
    chord = Chord(f"{node.url}/chords", ["a" * length, "a" * length + "b"])
    chord.end(0, 1)
    assert chord.calls == [[0, 1]]
    app = chord.backend.app
    for place, task_id in enumerate(chord.task_ids):
        app.backend.mark_as_done(task_id, place)
    assert [app.AsyncResult(task_id).get(timeout=0) for task_id in chord.task_ids] == [0, 1]


@pytest.mark.parametrize("order", [1, -1])
def test_a_large_group_is_polled_with_a_bounded_number_of_reads_in_each_round(monkeypatch, order):
    backend = app_with("quorate://127.0.0.1:1/shop").backend
    task_ids = [str(number) for number in range(10_000)]
    unfinished, stored, reads = task_ids[::order], {}, []
    success = backend.encode({"status": states.SUCCESS, "result": 1})

    def finish_some():
        with contextlib.suppress(IndexError):
            for _ in range(100):
                stored[backend.get_key_for_task(unfinished.pop())] = success

    monkeypatch.setattr(backend, "_read", lambda keys, _: reads.extend(keys) or [stored.get(key) for key in keys])
    found = [task_id for task_id, _ in backend.get_many(task_ids, interval=1e-6, on_interval=finish_some)]

    assert sorted(found) == sorted(task_ids)
    assert len(reads) < 9 * len(task_ids)  # reading all that wait in each round needs 50 times as many


def test_ids_may_be_objects_of_uuid(node):
    chord = Chord(f"{node.url}/chords", [uuid.UUID(int=number) for number in range(3)], is_nested=True)
    chord.end(0, 1, 2)
    assert chord.calls == [[0, [1, 2]]]
    app = chord.backend.app
    app.backend.mark_as_done(chord.task_ids[0], 7)
    assert app.ResultSet([app.AsyncResult(chord.task_ids[0])]).get(timeout=10) == [7]


def test_the_shape_of_a_nested_header_lasts_as_long_as_its_count(node):
    """Without the saved group, the callback would get a flat list."""
    chord = Chord(f"{node.url}/chords", ["a", "b", "c"], is_nested=True, result_expires=10, result_chord_expires=1000)
    backend = chord.backend
    key = backend.get_key_for_group(chord.id)
    assert ttl_of(backend, key) > 500
    backend._broker.db.execute("EXPIRE", backend._name(key), 100)  # most of its time has passed
    chord.end(0)
    assert ttl_of(backend, key) > 500
    chord.end(1, 2)
    assert chord.calls == [[0, [1, 2]]]


def test_a_failure_keeps_its_class_if_an_earlier_release_stored_it_with_another_module():
    backend = Celery(backend="quorate://127.0.0.1:1/shop", set_as_current=False).backend
    stored = {"exc_type": "Deadlock", "exc_module": "quorate.common.sql_errors", "exc_message": ["two transactions"]}

    assert type(backend.exception_to_python(stored)) is Deadlock


def test_the_url_is_shown_without_its_password_and_survives_pickling():
    backend = app_with("quorate://site:secret@db1:1,db2:2/shop?password=secret").backend
    assert backend.as_uri() == "quorate://db1:1,db2:2/shop"
    assert pickle.loads(pickle.dumps(backend)).url == backend.url


@pytest.mark.parametrize(("url", "cause"), [("quorate://", "the broker is not Quorate"), ("quorate://db1", "a name")])
def test_a_url_without_a_project_is_refused(url, cause):
    with pytest.raises(exceptions.ImproperlyConfigured, match=cause):
        app_with(url).backend.as_uri()


def test_the_ids_of_a_callback_are_walked_once_for_all_its_messages():
    reads = []

    class Member(dict):
        def get(self, *args):
            reads.append(args)
            return super().get(*args)

    members = [Member(options={"task_id": str(number)}) for number in range(300)]
    request = {"chord": {"subtask_type": "group", "kwargs": {"tasks": members}}}
    broker = SimpleNamespace(as_chord_body=lambda outgoing, is_repetition: "body")
    execution = Execution(broker, SimpleNamespace(is_first=True), "part", request, origin="key")

    def outgoing(task_id):
        message = SimpleNamespace(id=task_id, task="mail")
        return SimpleNamespace(queue="celery", message=message, retry_count=0, with_key=lambda *_: "other")

    assert [execution.with_derived_key(outgoing(str(number))) for number in range(301)] == ["body"] * 300 + ["other"]
    assert len(reads) == 2 * len(members)
