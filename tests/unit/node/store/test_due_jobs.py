"""Readers see a delayed job as ready when it is due, although no write has admitted it."""

import random

import msgspec
import pytest

from quorate.base.common.queue_messages import Found, NewJob
from quorate.node.server.raft_recovery import open_state
from quorate.node.store import NEEDS_LOG, Command, MemoryBase, queue_counts
from quorate.node.store.queues import index
from tests.unit.node.store.test_queue_limits import listed
from tests.unit.node.store.test_queues import QUEUE, Cluster, Worker, put_args

COUNTS = [b"QUORATE.QCOUNTS", QUEUE]


def ready_and_delayed(reply):
    return reply[b"ready"], reply[b"delayed"]


@pytest.mark.parametrize("seed", range(3))
def test_counts_lists_and_single_jobs_agree_with_the_time(seed, monkeypatch):
    monkeypatch.setattr(index, "PAGE_ITEM_COUNT_MAX", 4)
    rng, cluster = random.Random(seed), Cluster()
    delays_ms = [rng.randrange(0, 1_000, 50) for _ in range(60)]
    ids = cluster.run(*put_args(*(NewJob(b"0", delay_ms=one) for one in delays_ms)))
    dues_ms = {one: cluster.wall_ms + delay_ms for one, delay_ms in zip(ids, delays_ms, strict=True)}
    for one in rng.sample(ids, 10):
        assert cluster.change(b"CANCEL", one) == 1
        del dues_ms[one]
    for _ in range(21):
        due = {one for one, due_ms in dues_ms.items() if due_ms <= cluster.wall_ms}
        assert ready_and_delayed(cluster.run(*COUNTS)) == (len(due), len(dues_ms) - len(due))
        for state, expected in (("ready", due), ("delayed", dues_ms.keys() - due)):
            jobs = listed(cluster, state.encode())
            assert sorted(job.id for job in jobs) == sorted(expected)
            for job in jobs[-2:]:
                assert (job.state, job.due_ms) == (state, dues_ms[job.id] if state == "delayed" else None)
                assert msgspec.msgpack.decode(cluster.run(b"QUORATE.QJOB", QUEUE, b"%d" % job.id), type=Found) == job
        cluster.wall_ms += 50
    assert sorted(Worker(cluster).take()) == sorted(dues_ms)


@pytest.mark.parametrize(
    "args",
    [
        COUNTS,
        [b"QUORATE.QJOB", QUEUE, b"2"],
        [b"QUORATE.QJOBS", QUEUE, b"ready", b"", b"9"],
        [b"QUORATE.QJOBS", QUEUE, b"delayed", b"", b"9"],
    ],
)
def test_the_clock_of_a_reading_node_only_asks_for_an_entry(args):
    cluster = Cluster()
    cluster.run(*put_args(NewJob(b"0", delay_ms=10), NewJob(b"0", delay_ms=500), NewJob(b"0", delay_ms=900)))
    due_ms, cluster.wall_ms = cluster.wall_ms + 500, cluster.wall_ms + 10
    before = cluster.run(*args)
    assert cluster.store.query(Command(0, args), due_ms - 1) == before
    assert cluster.store.query(Command(0, args), due_ms) is NEEDS_LOG
    cluster.wall_ms = due_ms
    assert cluster.run(*args) == cluster.store.query(Command(0, args), due_ms) != before


@pytest.mark.parametrize("how", ["run now", "retry"])
def test_a_job_that_is_made_due_does_not_overtake_due_jobs_of_its_turn(how):
    cluster = Cluster()
    first = Worker(cluster)
    cluster.put(turn=b"t", delay_ms=9_000 if how == "run now" else 0)
    if how == "retry":
        first.end(*first.take(), verdict="dropped", count=0)
    for delay_ms in (10, 20):
        cluster.put(turn=b"t", delay_ms=delay_ms)
    cluster.wall_ms += 30
    assert cluster.run(b"QUORATE.QRUNNOW", QUEUE, b"3") == 0
    assert (cluster.run(b"QUORATE.QRUNNOW", QUEUE, b"1") if how == "run now" else cluster.change(b"RETRY", 1)) == 1
    assert cluster.counts() == {"ready": 3}
    assert [first.take(), first.end(2), first.end(3)] == [[2], [3], [1]]


def test_metrics_follow_the_given_time():
    cluster = Cluster()
    cluster.put(3, delay_ms=500)
    found = [dict(queue_counts(cluster.store.spaces[0], cluster.wall_ms + one))["q"] for one in (499, 500)]
    assert [(one["ready"], one["delayed"]) for one in found] == [(0, 3), (3, 0)]


def test_counting_reads_a_bounded_number_of_pages(monkeypatch):
    monkeypatch.setattr(index, "PAGE_ITEM_COUNT_MAX", 4)
    monkeypatch.setattr(index, "COUNTED_PAGE_COUNT_MAX", 8)
    cluster, names, read = Cluster(), set(), index.Edits.read
    cluster.run(*put_args(*(NewJob(b"0", delay_ms=one) for one in range(1, 401))))
    monkeypatch.setattr(index.Edits, "read", lambda self, name: names.add(name) or read(self, name))
    start_ms = cluster.wall_ms
    for due_count, error_max in ((10, 0), (150, 15), (250, 15), (390, 0), (400, 0)):
        cluster.wall_ms = start_ms + due_count
        names.clear()
        ready_count, delayed_count = ready_and_delayed(cluster.run(*COUNTS))
        assert abs(ready_count - due_count) <= error_max
        assert ready_count + delayed_count == 400
        assert len(names) <= 8 + 2


def test_format_2_answers_as_its_release_does():
    store = open_state(MemoryBase(), initial_format=2)
    store.apply(1, 1_000, [Command(0, put_args(NewJob(b"0", delay_ms=10)))])
    assert ready_and_delayed(store.query(Command(0, COUNTS), 2_000)) == (0, 1)
    assert ready_and_delayed(store.apply(2, 2_000, [Command(0, COUNTS)])[0]) == (0, 1)


def test_a_due_job_comes_after_earlier_jobs_and_before_a_later_bulk():
    cluster = Cluster()
    cluster.put(2)
    cluster.put(delay_ms=500)
    cluster.put(20)
    cluster.wall_ms += 500
    assert Worker(cluster).take() == list(range(1, 24))
