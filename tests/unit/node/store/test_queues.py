"""Queues in the state machine, one command at a time. A second replica restarts from checkpoints and must agree."""

import asyncio
import random
from typing import Any

import msgspec
import pytest

from quorate.base.common.queue_messages import (
    NewJob,
    Outcome,
    Policy,
    Put,
    Step,
    TakenWithHold,
    Verdict,
    worker_tenure,
)
from quorate.base.common.restored_copies import HELD_JOBS_KEY
from quorate.kernel import LogIndex, NodeId
from quorate.node.server.raft_recovery import SYSTEM_DB, founding_mark, open_state
from quorate.node.store import Command, MemoryBase, ReplyError, queue_counts, transaction
from quorate.node.store.queues import index

QUEUE = b"quorate:queues:{q}"
HOUR_MS = 3_600_000


def put_args(*jobs: NewJob, capacity: int = 10_000) -> list[bytes]:
    return [b"QUORATE.QPUT", QUEUE, msgspec.msgpack.encode(Put(capacity, list(jobs)))]


class Cluster:
    def __init__(self) -> None:
        self.store, self.replica = open_state(MemoryBase()), open_state(MemoryBase(), cache_bytes_max=0)
        self.wall_ms = 100 * HOUR_MS
        self.policy = Policy(3, 1_000, 4_000, keep_failed_ms=HOUR_MS, keep_keys_ms=60_000)
        self.woken: list[bytes] = []
        self.store.on_change = lambda change: self.woken.extend(
            change.key.split(worker_tenure(QUEUE, b""))[1:] if not change.db else []
        )

    def run(self, *args: bytes) -> Any:
        entry = (LogIndex(self.store.applied_index + 1), self.wall_ms, [Command(0, list(args))])
        replies = self.store.apply(*entry)
        assert self.replica.apply(*entry) == replies
        if self.store.applied_index % 7 == 0:
            asyncio.run(self.replica.checkpoint())
            self.replica.reload()
        return replies[0].code if isinstance(replies[0], ReplyError) else replies[0]

    def put(self, count: int = 1, payload: bytes = b"0", **options: Any) -> Any:
        return self.run(*put_args(*[NewJob(payload, **options)] * count))

    def change(self, verb: bytes, job_id: int) -> Any:
        return self.run(b"QUORATE.Q" + verb, QUEUE, b"ID", b"%d" % job_id)

    def counts(self) -> dict[str, int]:
        counts = dict(queue_counts(self.store.spaces[0]))["q"]
        return {name: count for name, count in counts.items() if count and name != "workers"}


class Worker:
    def __init__(self, cluster: Cluster, name: bytes = b"") -> None:
        self.cluster, self.name = cluster, name or b"%d" % cluster.store.applied_index
        self.tenure = worker_tenure(QUEUE, self.name)
        self.epoch = cluster.run(b"QUORATE.TAKE", self.tenure, b"me", b"1000")
        cluster.run(b"QUORATE.ATEND", self.tenure, b"%d" % self.epoch, b"QUORATE.QLEAVE", QUEUE, self.name)
        self.number = self.answered = 0
        self.steps: dict[int, int] = {}

    def take(self, count: int = 100, *outcomes: Outcome, is_lost: bool = False) -> Any:
        self.number += 1
        step = Step(self.name, self.epoch, self.number, self.answered, self.cluster.policy, list(outcomes), count)
        reply = self.cluster.run(b"QUORATE.QSTEP", QUEUE, msgspec.msgpack.encode(step))
        if is_lost or isinstance(reply, str):
            return reply
        self.answered, self.taken = self.number, msgspec.msgpack.decode(reply, type=TakenWithHold)
        self.steps |= {job.id: self.number for job in self.taken.deliveries}
        return [job.id for job in self.taken.deliveries]

    def end(self, *ids: int, verdict: Verdict = "done", count: int = 100) -> Any:
        return self.take(count, *(Outcome(one, self.steps.pop(one), verdict) for one in ids))

    def crash(self) -> None:
        self.cluster.run(b"QUORATE.RELEASE", self.tenure, b"me")


@pytest.fixture
def cluster() -> Cluster:
    return Cluster()


@pytest.fixture
def worker(cluster: Cluster) -> Worker:
    return Worker(cluster)


def test_a_restored_copy_keeps_its_jobs_until_they_are_released(cluster: Cluster) -> None:
    cluster.put(2)
    for state in (cluster.store, cluster.replica):
        asyncio.run(founding_mark(state, (NodeId(1),), origin=b"{}", holds_jobs=True))
    worker = Worker(cluster)
    assert (worker.take(), worker.taken.is_held, worker.taken.wait_ms) == ([], True, 2_000)
    cluster.put()
    assert (cluster.woken.count(worker.name), cluster.counts()) == (0, {"ready": 3})
    for state in (cluster.store, cluster.replica):
        state.apply(LogIndex(state.applied_index + 1), cluster.wall_ms, [Command(SYSTEM_DB, [b"DEL", HELD_JOBS_KEY])])
    assert (worker.take(), worker.taken.is_held) == ([1, 2, 3], False)


def test_priorities_order_ready_jobs_but_not_the_jobs_of_a_turn(cluster: Cluster, worker: Worker) -> None:
    for priority, turn in [(0, b"a"), (9, b"a"), (-1, b""), (5, b"ab"), (0, b"")]:
        cluster.put(priority=priority, turn=turn)
    assert worker.take() == [4, 1, 5, 3]
    assert worker.end(1) == [2]


def test_a_turn_is_taken_when_a_job_is_due_and_kept_until_its_last_attempt(cluster: Cluster, worker: Worker) -> None:
    cluster.put(5, turn=b"a", delay_ms=10)
    assert cluster.put(turn=b"a") == worker.take() == [6]
    cluster.wall_ms += 10
    cluster.put(turn=b"a")
    assert worker.end(6, verdict="failed") == []
    cluster.wall_ms += 1_000
    assert worker.take() == [6]
    assert worker.end(6, verdict="dropped") == [1]
    assert [cluster.change(b"CANCEL", one) for one in (1, 2, 6)] == [0, 1, 0]
    assert [cluster.change(b"RETRY", one) for one in (3, 6)] == [0, 1]
    assert worker.take() == []
    assert [worker.end(one) for one in (1, 3, 4, 5, 7)] == [[3], [4], [5], [7], [6]]


def test_backoff_doubles_up_to_its_limit_and_dead_letters_expire(cluster: Cluster, worker: Worker) -> None:
    cluster.policy = msgspec.structs.replace(cluster.policy, attempt_count=5)
    cluster.put()
    for limit_ms in (50, 1_000, 2_000, 4_000, 4_000):
        assert worker.take() == [1]
        worker.end(1, verdict="conflict" if limit_ms == 50 else "failed")
        assert limit_ms / 2 <= (worker.taken.wait_ms or 0) <= limit_ms
        cluster.wall_ms += limit_ms
    worker.end(*worker.take(), verdict="failed")
    for later_ms, counts in [(HOUR_MS - 1, {"failed": 1}), (1, {})]:
        cluster.wall_ms += later_ms
        assert (worker.take(), cluster.counts()) == ([], counts)


def test_a_key_lasts_as_long_as_its_job_and_then_for_its_window(cluster: Cluster, worker: Worker) -> None:
    cluster.put(key=b"k")
    cluster.wall_ms += HOUR_MS
    assert cluster.put(key=b"k") == worker.take() == [1]
    worker.end(1, verdict="dropped")
    assert cluster.put(key=b"k") == [1]
    cluster.wall_ms += 60_000
    assert cluster.put(key=b"k") == [2]
    assert cluster.change(b"DISCARD", 1)
    assert cluster.run(b"QUORATE.QCANCEL", QUEUE, b"KEY", b"k")
    cluster.put(key=b"k")
    worker.end(*worker.take())
    assert cluster.put(key=b"k") == [3]


def test_lost_and_late_steps_neither_strand_jobs_nor_end_later_deliveries(cluster: Cluster, worker: Worker) -> None:
    cluster.put(2)
    assert worker.take(1) == [1]
    worker.take(is_lost=True)
    assert (worker.take(), worker.taken.deliveries[0].attempt) == ([2], 1)
    worker.end(1, verdict="failed")
    cluster.wall_ms += 1_000
    assert worker.take() == [1]
    worker.take(0, Outcome(1, 1, "done"))
    Worker(cluster).take(0, Outcome(2, 3, "done"))
    worker.number -= 1
    assert (worker.take(), cluster.counts()) == ("CONFLICT", {"running": 2})
    worker.crash()
    worker.answered = 0
    assert (worker.end(1, 2), cluster.counts()) == ("FENCED", {"ready": 2})


@pytest.mark.parametrize("attempt_count", [1, 3])
def test_only_the_job_that_kills_its_workers_becomes_a_dead_letter(cluster: Cluster, attempt_count: int) -> None:
    cluster.policy = msgspec.structs.replace(cluster.policy, attempt_count=attempt_count)
    cluster.put(9)
    for _ in range(attempt_count + 2):
        worker = Worker(cluster)
        while 5 not in (ids := worker.take() + worker.take()):
            assert ids
            worker.end(*ids, count=0)
        worker.crash()
        cluster.wall_ms += 4_000
    worker = Worker(cluster)
    while ids := worker.take():
        worker.end(*ids, count=0)
    assert cluster.counts() == {"failed": 1, "done": 8}


def test_only_as_many_workers_are_woken_as_the_jobs_need(cluster: Cluster) -> None:
    first, second, third = workers = [Worker(cluster) for _ in range(3)]
    assert [one.take(2) for one in workers] == [[], [], []]
    cluster.put()
    first.take(1)
    cluster.put(delay_ms=500)
    assert cluster.woken == [first.name, second.name]
    assert [(one.take(2), one.taken.wait_ms) for one in (second, third)] == [([], 500), ([], None)]
    second.crash()
    third.take(2)
    cluster.put(delay_ms=100)
    assert cluster.woken[2:] == [third.name, third.name]


@pytest.mark.parametrize(
    ("last", "code"),
    [
        (put_args(NewJob(b"0"), capacity=1), "QUEUEFULL"),
        (put_args(NewJob(b"0", delay_ms=-1)), "ERR"),
        ([b"QUORATE.QPUT", QUEUE], "ERR"),
        ([b"QUORATE.QACK", QUEUE, b"w", b"1", b"1"], "FENCED"),
    ],
)
def test_a_refused_queue_command_refuses_its_whole_transaction(cluster: Cluster, last: list[bytes], code: str) -> None:
    commands = [Command(0, args) for args in ([b"SET", b"k", b"v"], put_args(NewJob(b"0")), last)]
    assert cluster.run(*transaction(0, [], commands, is_atomic=True).args) == code
    assert cluster.store.key_count == 0


def test_a_restored_backup_returns_the_jobs_that_were_running(cluster: Cluster, worker: Worker) -> None:
    cluster.put(2)
    worker.take(1)
    for store in (cluster.store, cluster.replica):
        asyncio.run(founding_mark(store, (NodeId(1),)))
    assert Worker(cluster).take() == [1, 2]


def test_a_worker_from_before_a_flush_must_start_again(cluster: Cluster, worker: Worker) -> None:
    worker.take()
    cluster.store.format = cluster.replica.format = 6  # in which the flush of a client erases queues
    cluster.run(b"FLUSHALL")
    assert worker.take() == "FENCED"


def test_an_idle_worker_is_woken_after_every_crash(cluster: Cluster, worker: Worker) -> None:
    cluster.put()
    for _ in range(2):
        other = Worker(cluster)
        assert (worker.take(), other.take()) == ([1], [])
        worker.crash()
        assert cluster.woken[-1] == other.name
        worker = other


def test_a_damaged_queue_can_be_deleted_and_accepts_nothing_meanwhile(cluster: Cluster, worker: Worker) -> None:
    cluster.put(4, b"1" * 600_000)
    cluster.run(b"DEL", b"quorate:queue:{q}:job:1")
    assert worker.take() == "ERR"
    cursor = b""
    while cursor := cluster.run(b"QUORATE.QDELETE", QUEUE, cursor):
        assert cluster.put() == "ERR"
    assert (cluster.store.key_count, cluster.put()) == (0, [1])
    cluster.run(b"QUORATE.QDELETE", QUEUE, b"a late cursor")
    assert worker.take() == [1]


def test_a_reply_has_a_size_limit_and_the_worker_is_woken_for_the_rest(cluster: Cluster, worker: Worker) -> None:
    cluster.put(3, b"1" * 600_000)
    assert (worker.take(), cluster.woken) == ([1, 2], [worker.name])
    assert worker.taken.deliveries[0].payload == b"1" * 600_000


@pytest.mark.slow
def test_random_commands_keep_turns_exclusive_and_leave_no_keys(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(index, "PAGE_ITEM_COUNT_MAX", 3)
    rng, workers = random.Random(1), [Worker(cluster) for _ in range(3)]
    turns: dict[int, bytes] = {}
    for number in range(300):
        cluster.wall_ms += rng.randrange(-100, 500)
        turn, payload = b"%d" % rng.randrange(9), b"1" * rng.choice([1, 2_000])
        ids = cluster.put(
            1, payload, turn=turn, key=b"%d" % number, delay_ms=rng.choice([0, 5_000]), priority=number % 3
        )
        turns[ids[0]] = turn
        cluster.change(rng.choice([b"CANCEL", b"RETRY", b"DISCARD"]), rng.choice(list(turns)))
        worker = rng.choice(workers)
        worker.end(*list(worker.steps)[:2], verdict=rng.choice(["done", "failed", "dropped", "conflict"]), count=2)
        worker.take(is_lost=True)
        running = [turns[one] for worker in workers for one in worker.steps]
        assert len(running) == len(set(running))
        if number % 5 == 0:
            workers.pop(0).crash()
            workers.append(Worker(cluster))
    for worker in workers * 60:
        cluster.wall_ms += HOUR_MS
        worker.end(*worker.steps)
    assert (list(cluster.counts()), cluster.run(b"KEYS", b"*")) == (["done"], [QUEUE])
