"""Limits over all workers, groups and lists of jobs in the state machine, compared with a simple model."""

import random

import msgspec
import pytest

from quorate.base.common.queue_messages import (
    Declared,
    Found,
    Limit,
    Limits,
    NewJob,
    Outcome,
    Page,
    Policy,
    Step,
    TakenWithNotes,
)
from quorate.node.server.raft_recovery import open_state
from quorate.node.store import Command, MemoryBase, ReplyError
from quorate.node.store.queues import index
from tests.searches import search
from tests.unit.node.store.test_queues import QUEUE, Cluster, Worker, put_args

encode = msgspec.msgpack.encode


class LimitedWorker(Worker):
    def __init__(self, cluster, limits):
        super().__init__(cluster)
        self.limits = limits

    def take(self, count=100, *outcomes):
        self.number += 1
        step = Step(self.name, self.epoch, self.number, self.answered, self.cluster.policy, list(outcomes), count)
        reply = self.cluster.run(b"QUORATE.QLIMITSTEP", QUEUE, encode(step), encode(self.limits))
        self.answered, self.taken = self.number, msgspec.msgpack.decode(reply, type=TakenWithNotes)
        self.steps |= {job.id: self.number for job in self.taken.deliveries}
        return [job.id for job in self.taken.deliveries]


def put(cluster, group, count=1, **options):
    return cluster.run(b"QUORATE.QGROUPPUT", *put_args(*[NewJob(b"0", **options) for _ in range(count)])[1:], group)


def listed(cluster, state, size=3):
    jobs, cursor = [], b""
    while True:
        page = msgspec.msgpack.decode(cluster.run(b"QUORATE.QJOBS", QUEUE, state, cursor, b"%d" % size), type=Page)
        jobs, cursor = jobs + page.jobs, page.cursor
        if not cursor:
            return jobs


def test_a_full_group_is_passed_without_a_look_at_its_backlog():
    costs = []
    for backlog in (3, 900):
        cluster = Cluster()
        worker = LimitedWorker(cluster, Limits(group=Limit(concurrency=2)))
        put(cluster, b"big", backlog)
        assert worker.take() == [1, 2]
        small = put(cluster, b"small") + cluster.put()
        cluster.store.element_count = 0
        assert worker.take() == small
        costs.append(cluster.store.element_count)
        assert (worker.taken.wait_ms, worker.end(2)) == (None, [3])
    assert costs[0] == costs[1]


def test_workers_sleep_while_limited_and_get_the_places_of_a_dead_one():
    cluster, limits = Cluster(), Limits(Limit(concurrency=2))
    first, second = LimitedWorker(cluster, limits), LimitedWorker(cluster, limits)
    cluster.put(5)
    assert (first.take(), second.take(), second.taken.wait_ms) == ([1, 2], [], None)
    cluster.put()
    assert cluster.woken == []
    first.crash()
    assert (cluster.woken, second.take()) == ([second.name], [1, 2])


@pytest.mark.parametrize("scope", ["queue", "group"])
def test_one_worker_has_the_timer_of_a_rate_and_a_new_limit_applies_at_once(scope):
    cluster, limits = Cluster(), Limits(**{scope: Limit(rate=2, per_ms=60_000)})
    first, second = LimitedWorker(cluster, limits), LimitedWorker(cluster, limits)
    put(cluster, b"g", 7)
    assert (first.take(), second.take()) == ([1, 2], [])
    assert (first.taken.wait_ms, second.taken.wait_ms, cluster.woken) == (60_000, None, [])
    cluster.wall_ms += 59_999
    assert first.end(1, 2) == []
    cluster.wall_ms += 1
    assert first.take() + second.take() == [3, 4]
    assert first.take(0) == second.take(0) == []  # so that no jobs are left for them
    assert LimitedWorker(cluster, Limits(**{scope: Limit(rate=3, per_ms=60_000)})).take() == [5]
    plain = Worker(cluster)
    assert plain.take() == []
    assert LimitedWorker(cluster, Declared(**{scope: Limit()})).take() + plain.take() == [6, 7]


def test_a_worker_changes_only_the_limits_that_it_declares_and_is_told_of_the_others():
    cluster, limits = Cluster(), Limits(Limit(concurrency=3), Limit(concurrency=1))
    put(cluster, b"g", 2)
    cluster.put(5)
    full, partial = LimitedWorker(cluster, limits), LimitedWorker(cluster, Declared(Limit(concurrency=4)))
    assert (full.take(1), full.taken.undeclared, Worker(cluster).take()) == ([1], None, [3, 4])
    assert (partial.take(), partial.taken.undeclared) == ([5], Limits(Limit(concurrency=4), limits.group))


@pytest.mark.parametrize("end", ["done", "failed", "dropped", "conflict", "crash", "lost reply"])
def test_a_cancelled_job_keeps_its_places_until_its_delivery_ends_and_never_returns(end):
    cluster, limits = Cluster(), Limits(Limit(concurrency=1), Limit(concurrency=1))
    worker, other = LimitedWorker(cluster, limits), LimitedWorker(cluster, limits)
    put(cluster, b"g", key=b"k", turn=b"t")
    assert (worker.take(0), worker.take(1), cluster.change(b"CANCEL", 1)) == ([], [1], 0)
    assert (cluster.run(b"QUORATE.QABORT", QUEUE, b"KEY", b"k"), cluster.woken) == (1, [worker.name])
    assert cluster.run(b"QUORATE.QACK", QUEUE, worker.name, b"1", b"2") == "FENCED"
    assert put(cluster, b"g", key=b"k", turn=b"t") == [2]
    assert (worker.take(0), worker.taken.cancelled, other.take()) == ([], [1], [])
    if end == "crash":
        worker.crash()
    elif end == "lost reply":
        worker.answered = 1
        worker.take(0)
    else:
        worker.end(1, verdict=end, count=0)
    assert (other.take(), cluster.counts(), cluster.change(b"ABORT", 1)) == ([2], {"running": 1}, 0)
    assert cluster.put(key=b"k") == [2]


def test_a_lower_limit_applies_to_a_job_that_is_already_offered():
    cluster = Cluster()
    put(cluster, b"g", 3)
    assert Worker(cluster).take(1) == [1]
    assert LimitedWorker(cluster, Limits(group=Limit(concurrency=1))).take() == []
    assert cluster.woken == []


def test_a_rate_outlives_the_last_job_of_its_group():
    cluster = Cluster()
    worker = LimitedWorker(cluster, Limits(group=Limit(rate=1, per_ms=1_000)))
    put(cluster, b"g")
    worker.end(*worker.take())
    put(cluster, b"g")
    assert (worker.take(), worker.taken.wait_ms) == ([], 1_000)


def test_a_delayed_job_shows_its_time_and_can_run_now():
    cluster = Cluster()
    put(cluster, b"g", delay_ms=5_000, priority=3)
    due_ms, cluster.wall_ms = cluster.wall_ms + 5_000, cluster.wall_ms + 1_000
    found = msgspec.msgpack.decode(cluster.run(b"QUORATE.QJOB", QUEUE, b"1"), type=Found)
    assert found == Found(1, "delayed", b"0", 0, b"", 3, b"g", due_ms)
    assert [cluster.run(b"QUORATE.QRUNNOW", QUEUE, one) for one in (b"1", b"1", b"2")] == [1, 0, 0]
    assert Worker(cluster).take() == [1]


def test_format_2_refuses_the_new_commands_and_keeps_its_records():
    store = open_state(MemoryBase(), initial_format=2)
    calls = [
        put_args(NewJob(b"0")),
        [b"QUORATE.QGROUPPUT", *put_args(NewJob(b"0"))[1:], b"g"],
        [b"QUORATE.QLIMITSTEP", QUEUE, b"", b""],
        [b"QUORATE.QRUNNOW", QUEUE, b"1"],
        [b"QUORATE.QABORT", QUEUE, b"ID", b"1"],
        [b"QUORATE.QJOB", QUEUE, b"1"],
        [b"QUORATE.QJOBS", QUEUE, b"ready", b"", b"1"],
        [b"MGET", QUEUE, b"quorate:queue:{q}:job:1"],
    ]
    _, *refusals, (header, job) = store.apply(1, 1_000, [Command(0, args) for args in calls])
    assert all(isinstance(one, ReplyError) and "needs cluster format 3" in one.text for one in refusals)
    assert len(msgspec.msgpack.decode(header)) == 8
    assert job == encode([1, [b"0", 0, b"", b"", 0, b""], 1_000, "ready", 1, 0, 0, b"", b"", 0])
    upgraded = Cluster()
    upgraded.run(b"MSET", QUEUE, header, b"quorate:queue:{q}:job:1", job)
    assert msgspec.msgpack.decode(upgraded.run(b"QUORATE.QJOB", QUEUE, b"1"), type=Found) == Found(1, "ready", b"0")


@pytest.mark.slow
@pytest.mark.parametrize("seed", search(range(40), quick_count=1))
def test_limits_hold_and_no_job_waits_without_a_reason(seed, monkeypatch):
    """Workers act only when they are woken, a timer ends, or a job ends. The model checks both directions."""
    monkeypatch.setattr(index, "PAGE_ITEM_COUNT_MAX", 4)
    rng, cluster = random.Random(seed), Cluster()
    limits = Limits(Limit(rng.choice([0, 5]), rng.choice([0, 9]), 640), Limit(2, rng.choice([3, 3, 0]), 640))
    cluster.policy = Policy(4, 50, 100, keep_failed_ms=10**9)
    groups, starts, alarms = {}, [], {}

    def has_room(group, slack_ms):
        for limit, counts in ((limits.queue, lambda _: True), (limits.group, lambda one: groups[one] == group != b"")):
            running = sum(counts(one) for worker in alarms for one in worker.steps)
            recent = sum(counts(one) for at_ms, one in starts if at_ms + limit.per_ms + slack_ms > cluster.wall_ms)
            if 0 < limit.concurrency <= running or 0 < limit.rate <= recent:
                return False
        return True

    def step(worker, *outcomes):
        taken = worker.take(4 - len(worker.steps), *outcomes)
        later = {one: worker.steps.pop(one) for one in taken}
        for one in taken:
            assert has_room(groups[one], 0)
            worker.steps[one] = later[one]
            starts.append((cluster.wall_ms, one))
        alarms[worker] = None if worker.taken.wait_ms is None else cluster.wall_ms + worker.taken.wait_ms

    def react():
        for _ in range(20):
            due = [
                one for one, at_ms in alarms.items() if one.name in cluster.woken or (at_ms or 1e99) <= cluster.wall_ms
            ]
            cluster.woken.clear()
            if not due:
                return
            for worker in due:
                step(worker)
        pytest.fail("the workers spin")

    for _ in range(3):
        step(LimitedWorker(cluster, limits))
    for number in range(2_000):
        worker, luck = rng.choice(list(alarms)), rng.random() if number < 120 else rng.uniform(0.4, 1)
        if luck < 0.25:
            group = rng.choice([b"a", b"a", b"b", b"c", b""])
            options = {
                "priority": rng.randrange(2),
                "delay_ms": rng.choice([0, 0, 90]),
                "turn": rng.choice([b"", b"", b"t"]),
            }
            groups |= dict.fromkeys(put(cluster, group, rng.randint(1, 3), **options), group)
        elif luck < 0.32:
            cluster.change(rng.choice([b"CANCEL", b"RETRY"]), rng.randint(len(groups) // 2, len(groups)))
        elif luck < 0.4:
            worker.crash()
            del alarms[worker]
            step(LimitedWorker(cluster, limits))
        elif luck < 0.8 and worker.steps:
            one = rng.choice(list(worker.steps))
            step(worker, Outcome(one, worker.steps.pop(one), rng.choice(["done", "done", "done", "failed", "dropped"])))
        else:
            cluster.wall_ms += rng.randrange(150)
        react()
        if any(not worker.steps for worker in alarms):
            assert not [job.id for job in listed(cluster, b"ready", 1_000) if has_room(job.group, 11)]
        counts = cluster.counts()
        if number % 30 == 0:
            for state in ("ready", "delayed", "blocked", "running", "failed"):
                jobs = listed(cluster, state.encode())
                assert len({job.id for job in jobs if job.state == state}) == len(jobs) == counts.get(state, 0)
        if number >= 120 and counts.keys() <= {"done", "failed"}:
            break
    assert counts.keys() == {"done", "failed"}
    cluster.wall_ms += 1_000
    assert not [key for key in cluster.run(b"KEYS", b"*") if b"group" in key]
