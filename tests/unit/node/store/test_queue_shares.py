"""Jobs spread over the workers that wait, and a key that is put again runs again."""

import random

import pytest

from quorate.base.common.queue_messages import NewJob, hang_key
from quorate.node.store.queues.shares import PATIENCE_MS, shares_of
from tests.searches import search
from tests.unit.node.store.test_queues import QUEUE, Cluster, Worker, put_args


def waiting(cluster, count):
    workers = [Worker(cluster) for _ in range(count)]
    assert not any(one.take(20) for one in workers)
    return workers


def test_shares_are_those_of_giving_each_job_to_the_least_busy_worker():
    rng = random.Random(1)
    for _ in range(300):
        workers = [(rng.randrange(6), rng.randrange(1, 6)) for _ in range(rng.randrange(1, 5))]
        count, expected = rng.randrange(15), [0] * len(workers)
        for _ in range(count):
            if places := [(one[0] + expected[at], at) for at, one in enumerate(workers) if expected[at] < one[1]]:
                expected[min(places)[1]] += 1
        assert shares_of(count, workers) == expected


@pytest.mark.parametrize("delay_ms", [0, 10])
@pytest.mark.parametrize(("count", "shares"), [(2, [1, 1, 0, 0]), (9, [3, 2, 2, 2]), (500, [20] * 4)])
def test_a_batch_spreads_with_one_step_of_each_worker(count, shares, delay_ms):
    workers = waiting(cluster := Cluster(), 4)
    cluster.put(count, delay_ms=delay_ms)
    cluster.wall_ms += delay_ms
    assert [len(one.take(20)) for one in workers] == shares
    assert cluster.woken == [one.name for one in workers[:count]]


def test_the_share_of_a_dead_worker_goes_to_the_others_after_a_moment():
    living, _dead = waiting(cluster := Cluster(), 2)
    cluster.put(4)
    assert (living.take(20), living.taken.wait_ms) == ([1, 2], PATIENCE_MS)
    cluster.wall_ms += PATIENCE_MS
    assert (living.take(18), living.taken.wait_ms) == ([3, 4], None)


def test_entries_of_format_3_give_the_first_worker_all_jobs():
    cluster = Cluster()
    cluster.store.format = cluster.replica.format = 3
    first, _ = waiting(cluster, 2)
    cluster.put(4)
    assert (first.take(20), cluster.woken) == ([1, 2, 3, 4], [first.name])


@pytest.mark.parametrize("seed", search(range(100), quick_count=4))
def test_no_job_waits_beside_a_free_place_once_the_woken_workers_have_asked(seed):
    rng, cluster = random.Random(seed), Cluster()
    workers = {one.name: one for one in waiting(cluster, 4)}
    for _ in range(30):
        cluster.put(rng.randrange(1, 15))
        one = rng.choice(list(workers.values()))
        ended = rng.sample(sorted(one.steps), rng.randint(0, len(one.steps)))
        one.end(*ended, count=20 - len(one.steps) + len(ended))
        for _ in range(8):
            if cluster.woken:
                one = workers[cluster.woken.pop(rng.randrange(len(cluster.woken)))]
                one.take(20 - len(one.steps))
        assert not cluster.woken
        assert "ready" not in cluster.counts() or cluster.counts()["running"] == 80


def put_again(cluster, payload):
    return cluster.run(b"QUORATE.QPUTAGAIN", *put_args(NewJob(payload, key=b"k"))[1:], b"")


@pytest.mark.parametrize("is_first_plain", [False, True])
@pytest.mark.parametrize("verdict", ["done", "dropped"])
def test_a_key_that_is_put_during_its_job_runs_once_more_with_the_last_payload(is_first_plain, verdict):
    worker = Worker(cluster := Cluster())
    assert (cluster.put(key=b"k") if is_first_plain else put_again(cluster, b"0")) == worker.take() == [1]
    assert [put_again(cluster, payload) for payload in (b"1", b"2" * 2_000, b"3")] == [[2]] * 3
    assert worker.take() == []
    assert (worker.end(1, verdict=verdict), worker.taken.deliveries[0].payload) == ([2], b"3")
    assert (worker.end(2, verdict=verdict), cluster.put(key=b"k")) == ([], [2])
    assert put_again(cluster, b"4") == worker.take() == [3]


@pytest.mark.parametrize("key", [b"", b"k"])
@pytest.mark.parametrize("is_late", [False, True])
@pytest.mark.parametrize(("number", "taken"), [(3, [1, 2]), (4, [2])])
def test_a_job_that_froze_its_worker_fails_once_from_format_4(key, is_late, number, taken):
    cluster = Cluster()
    cluster.store.format = cluster.replica.format = number
    first, second = Worker(cluster), Worker(cluster)
    assert cluster.put(key=key) + cluster.put() == first.take()
    assert first.taken.first_ids == ([1] if key and number == 4 else [])
    if is_late:
        first.crash()
    cluster.run(b"SET", hang_key(QUEUE, b"1"), b"here")
    first.crash()
    assert second.take() == taken
    cluster.wall_ms += 1_000
    assert (sorted(taken + second.take()), second.taken.first_ids) == ([1, 2], [])
