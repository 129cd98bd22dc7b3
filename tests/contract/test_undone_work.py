"""Work that was not done stays until someone discards it, shows in the status, and has a limit in bytes."""

import functools
import json
import time

import pytest

from quorate.base.common.limits import Limits
from quorate.kernel.errors import QueueFull
from quorate.node.server import raft_recovery

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.fixture
def db(monkeypatch, request):
    monkeypatch.setattr(raft_recovery, "Limits", functools.partial(Limits, undone_bytes_max=1_000_000))
    return request.getfixturevalue("quorate_db")


def fail(_work):
    raise KeyError("a bug")


def overdue_count(db):
    time.sleep(1.05)  # the node looks once a second
    return json.loads(db._loop.run(db._inner.executor.admin([b"STATUS"])))["counters"]["overdue_streams"]


@pytest.mark.parametrize(("options", "kept_count"), [({}, 1), ({"keep_failed": "1d"}, 0)])
def test_a_dead_letter_expires_only_by_a_chosen_keep(db, options, kept_count):
    queue = db.queue("mails", attempts=1, **options)
    worker = queue.worker()(fail)
    queue.put("ann")
    db.skip(1)
    worker.stop()
    db.skip("400d")
    queue.put("the next command removes what has expired")

    assert [job.payload for job in queue.failed()] == ["ann"] * kept_count


def test_a_queue_with_too_many_dead_letters_takes_no_job_until_one_is_discarded(db):
    queue = db.queue("mails", attempts=1)
    queue.worker()(fail)
    job_ids = []
    for _ in range(4):
        job_ids.append(queue.put("x" * 300_000))
        db.skip(1)

    with pytest.raises(QueueFull, match="too many dead letters; retry or discard"):
        queue.put("refused")
    assert queue.discard(job_ids[0])
    queue.put("taken")


def begin_group(db, stream):
    """Leave a group that has not handled the first event, which was appended before it."""
    stream.append("first")
    consumer = stream.consumer("billing")(fail)
    db.skip(1)
    consumer.stop()


@pytest.mark.parametrize(("options", "kept"), [({}, ["first", "second", "third"]), ({"keep": "7d"}, ["third"])])
def test_an_unhandled_event_expires_only_by_a_chosen_keep(db, options, kept):
    stream = db.stream("orders", partitions=1, **options)
    begin_group(db, stream)
    stream.append("second")
    assert overdue_count(db) == 0
    db.skip("30d")
    stream.append("third")

    assert [event.payload for event in stream.read()] == kept
    assert overdue_count(db) == (len(kept) > 1)


def test_the_keep_of_a_producer_holds_although_its_consumer_has_chosen_none(db):
    stream = db.stream("clicks", partitions=1, keep="1h")
    begin_group(db, db.stream("clicks", partitions=1))
    for _ in range(12):
        stream.append("x" * 300_000)
        db.skip("2h")

    assert len(list(stream.read())) <= 2


@pytest.mark.parametrize("is_repaired", [True, False])
def test_old_events_refuse_new_ones_until_they_are_handled_or_given_up_and_then_go(db, is_repaired):
    stream, seen = db.stream("orders", partitions=1), []
    begin_group(db, stream)
    for _ in range(5):  # a backlog within the retention has no limit
        stream.append("x" * 300_000)
    db.skip("8d")
    for _ in range(4):
        stream.append("y" * 300_000)
    with pytest.raises(QueueFull, match="keeps too many old events"):
        stream.append("refused")

    if is_repaired:
        consumer = stream.consumer("billing")(lambda event: seen.append(event.payload[0]))
        db.skip(1)
        consumer.stop()
        assert "".join(seen) == "fxxxxxyyyy"
    else:
        stream.remove_group("billing")
    for _ in range(2):
        stream.append("z" * 300_000)

    assert "".join(event.payload[0] for event in stream.read()) == "yyyyzz"
    assert overdue_count(db) == 0


def test_the_events_of_a_stream_without_groups_expire(db):
    db.stream("orders").append("first")
    db.skip("8d")

    assert list(db.stream("orders").read()) == []
