"""Jobs in bundles behave like jobs with keys of their own."""

import random

import msgspec
import pytest

from quorate.base.common.queue_messages import NewJob, Outcome, job_key
from quorate.node.server.raft_recovery import open_state
from quorate.node.store import Command, MemoryBase, transaction
from quorate.node.store.commands import queues
from quorate.node.store.queues import index
from tests.searches import search
from tests.unit.node.store.test_queues import HOUR_MS, QUEUE, Cluster, Worker, put_args


def transcript(seed):
    """Run random commands until the queue is empty. Return all that a client could observe, and the keys in use."""
    rng, cluster, seen, keys = random.Random(seed), Cluster(), [], set()
    workers, last_id = [Worker(cluster) for _ in range(2)], 1
    for _ in range(40):
        cluster.wall_ms += rng.choice([0, 5_000])
        if rng.random() < 0.4:
            priorities = rng.choice([[0], [0], [1], [0, 1]])
            payloads = [b"%d" % rng.getrandbits(20) for _ in range(rng.choice([1, 9, 20]))]
            seen.append(cluster.run(*put_args(*(NewJob(one, priority=rng.choice(priorities)) for one in payloads))))
            last_id = seen[-1][-1]
        worker = rng.choice(workers)
        some = rng.choice([*worker.steps, rng.randint(1, last_id), last_id])
        seen.append(cluster.change(rng.choice([b"CANCEL", b"ABORT", b"RETRY"]), some))
        if worker.steps:
            job_id, step = rng.choice(list(worker.steps.items()))
            seen.append(rng.choice(workers).take(0, Outcome(job_id, step + rng.randrange(2), "done")))
            job_id, step = rng.choice(list(worker.steps.items()))
            seen.append(cluster.run(b"QUORATE.QACK", QUEUE, worker.name, b"%d" % job_id, b"%d" % step))
        worker.end(*list(worker.steps)[:6], verdict=rng.choice(["done", "done", "failed", "dropped"]), count=8)
        seen += [worker.taken.deliveries, cluster.counts(), cluster.run(b"QUORATE.QJOB", QUEUE, b"%d" % some)]
        seen += [cluster.run(b"QUORATE.QJOBS", QUEUE, state, b"", b"999") for state in (b"ready", b"running")]
        worker.take(3, is_lost=True)
        keys |= set(cluster.run(b"KEYS", b"*"))
        if rng.random() < 0.3:
            workers.pop(0).crash()
            workers.append(Worker(cluster))
    for worker in workers * 100:  # a worker runs one suspect at a time
        if list(cluster.counts()) == ["done"]:
            break
        cluster.wall_ms += HOUR_MS
        seen.append(worker.end(*worker.steps))
    assert (list(cluster.counts()), cluster.run(b"KEYS", b"*")) == (["done"], [QUEUE])
    return seen, keys


@pytest.mark.slow
@pytest.mark.parametrize("seed", search(range(20), quick_count=1))
def test_bundles_change_no_reply_and_leave_no_keys(seed, monkeypatch):
    monkeypatch.setattr(index, "PAGE_ITEM_COUNT_MAX", 5)
    bundled, keys = transcript(seed)
    assert any(b":bundle:" in key for key in keys)
    monkeypatch.setattr(queues, "may_bundle", lambda _jobs: False)
    assert bundled == transcript(seed)[0]


def test_a_job_that_waits_for_a_retry_does_not_keep_its_bundle():
    worker = Worker(cluster := Cluster())
    cluster.put(10)
    first, *others = worker.take()
    worker.end(first, verdict="failed")
    worker.end(*others)
    assert cluster.run(b"KEYS", b"*:bundle:*") == []
    assert cluster.counts() == {"delayed": 1, "done": 9}


def test_watchers_learn_of_the_end_of_a_bundled_job():
    worker, changes = Worker(cluster := Cluster()), []
    cluster.put(10)
    worker.take()
    cluster.store.on_change = lambda change: changes.append(change.key)
    worker.end(3)
    assert [key for key in changes if b":job:" in key] == [job_key(QUEUE, 3)]


def test_a_refused_transaction_restores_the_bundles():
    worker = Worker(cluster := Cluster())
    cluster.put(10)
    commands = [put_args(*[NewJob(b"1")] * 10), [b"QUORATE.QCANCEL", QUEUE, b"ID", b"1"], [b"INCR", QUEUE]]
    assert cluster.run(*transaction(0, [], [Command(0, args) for args in commands], is_atomic=True).args) == "ERR"
    assert worker.take() == list(range(1, 11))
    assert msgspec.msgpack.decode(cluster.run(b"QUORATE.QJOB", QUEUE, b"11")) is None


@pytest.mark.parametrize(
    "options",
    [{"delay_ms": 5}, {"turn": b"a"}, {"key": b"k"}, {"payload": b"1" * 513}, {"payload": b'[1e999,"nan"]'}],
)
def test_only_plain_jobs_are_bundled(options):
    cluster = Cluster()
    cluster.put(10, **options)
    assert cluster.run(b"KEYS", b"*:bundle:*") == []


def test_format_2_has_no_bundles():
    cluster = Cluster()
    cluster.store, cluster.replica = (open_state(MemoryBase(), initial_format=2) for _ in range(2))
    cluster.put(10)
    assert len(cluster.run(b"KEYS", b"*:job:*")) == 10
