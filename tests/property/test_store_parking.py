"""A parked command equals the same command in one piece at its commit, whenever a replica computes its draft."""

import asyncio
import itertools
import random
from dataclasses import replace

import pytest

from quorate.base.common.deferrals import Deferred, Reason
from quorate.base.common.limits import PageLimits
from quorate.base.common.reply import RESERVED
from quorate.kernel import LogIndex, RequestKey
from quorate.node.store import NEEDS_LOG, NIL_ARRAY, OK, Command, Hold, KeyValueStore, Limits, MemoryBase, transaction
from quorate.node.store.parking import records
from quorate.node.store.parking.spans import KeySpans, single
from quorate.node.store.state import log_time, slices
from quorate.node.store.state.page_audit import audit_pages
from tests.property.test_store_undo import ANY_TYPE, SHAPES
from tests.searches import sized

SYSTEM = 3
PAGES = PageLimits(whole_count_max=3, cell_count_max=4)
SPIN = "for i = 1, 20000 do end "
READS = (
    "TYPE k;GET k;PTTL k;LRANGE k 0 -1;ZRANGE k 0 -1;XRANGE k - +;XPENDING k g;SORT_RO k ALPHA;HMGET k 1 22 333 4444"
)
WIDE = "DBSIZE;KEYS *;KEYS a*;FLUSHDB KEEPSERVICES;FLUSHALL;COPY k k REPLACE"


def words(line, db=0):
    return Command(db, line.encode().split())


def script(body, key=None):
    return Command(0, [b"EVAL", (SPIN + body).encode(), b"0"], key)


class Replicas:
    """Stores that apply one log. The first computes drafts as a leader does, the others only after the commit."""

    def __init__(self, count=2, piece_count=600, **changed):
        limits = Limits(
            database_count=SYSTEM + 1,
            system_database=SYSTEM,
            pages=PAGES,
            cache_bytes_max=1,
            command_element_count_max=piece_count,
            long_element_count_max=10**6,
        )
        limits = replace(limits, **changed)
        self.stores = [KeyValueStore(MemoryBase(), limits) for _ in range(count)]
        self.first, self.time_ms, self.origins, self.ends = self.stores[0], 1, itertools.count(1), []
        self.changes = []
        self.first.on_change = self.changes.append
        for store in self.stores:
            store.on_parked_end = lambda _id, _command, reply: self.ends.append(reply)

    def apply(self, *commands, origin=None):
        origin, results = origin or next(self.origins), []
        for store in self.stores:
            store.origin = origin
            replies = store.apply(LogIndex(store.applied_index + 1), self.time_ms, commands)
            while len(replies) < len(commands):
                replies += store.proceed(commands[len(replies) :])
            store.parking.check_invariants()
            results.append((replies, store.revision, store.key_counts()))
        assert results[0] == results[-1], "replicas differ"
        return replies

    def do(self, line, db=0):
        return self.apply(words(line, db))[0]

    def step(self, name, *args):
        return self.apply(Command(SYSTEM, records.step(name, self.first.parking.parked_id, *args)))[0]

    def compute(self, meanwhile=lambda: None):
        while not (draft := self.first.parking.draft()).is_complete:
            if draft.can_step:
                draft.step()
            else:
                self.step(records.RESERVE, *self.first.parking.progress.reserved.widened(draft.wanted))
            meanwhile()

    def park(self, command):
        assert self.apply(command)[0].reason is Reason.RUNNING
        self.compute()

    def commit(self):
        assert self.step(records.COMMIT) == 1
        assert self.ends[-1] == self.ends[-2], "replicas differ"
        return self.ends[-1]

    def restart_last(self):
        asyncio.run(self.stores[-1].checkpoint())
        self.stores[-1].reload()

    def require_equal_rows(self):
        for store in self.stores:
            asyncio.run(store.checkpoint())
            assert audit_pages(store, is_deep=True) == []
        assert list(self.first.base.scan(b"", None)) == list(self.stores[-1].base.scan(b"", None))


def drawer(rng, kind):
    fillers = {"k": ["a", "b", "z", "quorate:s"], "w": ["1", "22", "333", "4444"], "i": [f"1-{n}" for n in range(8)]}

    def draw(shapes=None):
        shapes = shapes or rng.choices([SHAPES[kind], ANY_TYPE, WIDE], [20, 2, 1])[0].replace("SPOP", "SREM")
        return words(" ".join(rng.choice(fillers.get(word, [word])) for word in rng.choice(shapes.split(";")).split()))

    return draw


@pytest.mark.slow
@pytest.mark.parametrize("kind", SHAPES)
def test_the_log_equals_a_serial_run(kind, monkeypatch):
    monkeypatch.setattr(slices, "PAUSE_ELEMENT_COUNT", 400)
    rng, replicas, serial, waits = random.Random(kind), Replicas(), Replicas(1, 10**6), []
    draw = drawer(rng, kind)

    def meanwhile():
        command, read = draw(), draw(READS)
        (reply,) = replicas.apply(command)
        if isinstance(reply, Deferred):
            waits.append(command)
        else:
            assert [reply] == serial.apply(command)
        assert replicas.first.query(read, 0) == serial.first.query(read, 0)
        if rng.random() < 0.05:
            replicas.restart_last()
        if rng.random() < 0.05:
            asyncio.run(replicas.first.checkpoint())

    for number in range(sized(quick=25, soak=600)):
        parts = [*(draw() for _ in range(rng.randrange(4))), *[words("EXISTS none")] * 80]
        command = transaction(0, [], parts + [draw() for _ in range(rng.randrange(6))], is_atomic=number % 2 == 0)
        assert replicas.apply(command)[0].reason is Reason.RUNNING
        replicas.compute(meanwhile)
        if rng.random() < 0.2:
            assert replicas.step(records.ABANDON, b"ERR", b"killed") == 1
        else:
            assert [replicas.commit()] == serial.apply(command)
        for ours, theirs in zip(replicas.first.spaces[:2], serial.first.spaces, strict=False):
            for name in ("count", "expiring_count", "service_count", "service_expiring_count"):
                assert getattr(ours, name) == getattr(theirs, name)
    events = [[(one.db, one.key, one.kind) for one in side.changes if one.db != SYSTEM] for side in (replicas, serial)]
    assert events[0] == events[1]
    assert [one.revision for one in replicas.changes] == sorted(one.revision for one in replicas.changes)
    assert len(waits) > 10
    replicas.require_equal_rows()


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["allkeys-lru", "volatile-ttl", "noeviction"])
def test_replicas_agree_while_keys_expire_and_are_evicted(policy, monkeypatch):
    monkeypatch.setattr(slices, "PAUSE_ELEMENT_COUNT", 400)
    rng, replicas = random.Random(policy), Replicas()
    replicas.do(f"QUORATE.MAXMEMORY SET maxmemory 900 maxmemory-policy {policy}", SYSTEM)

    def draw():
        key = f"k{rng.randrange(30)}"
        lines = [
            f"SET {key} 1 PX {rng.randrange(1, 900)}",
            f"PEXPIRE {key} 300",
            f"SADD s{key} 1 2 3 4",
            f"SPOP s{key}",
        ]
        return words(rng.choices([*lines, "RANDOMKEY", "SCAN 0 COUNT 2"], [40, 10, 5, 5, 1, 1])[0])

    def meanwhile():
        replicas.time_ms += rng.randrange(40)
        replicas.apply(draw(), draw())
        if rng.random() < 0.1:
            replicas.restart_last()

    for _ in range(sized(quick=15, soak=400)):
        replicas.apply(transaction(0, [], [*(draw() for _ in range(8)), *[words("EXISTS none")] * 80]))
        if replicas.first.parking.parked is None:
            replicas.do("FLUSHDB")
            continue
        replicas.compute(meanwhile)
        replicas.commit()
    replicas.time_ms += 1_500
    replicas.do("QUORATE.TICK")
    assert replicas.first.spaces[0].expiring_count == 0
    replicas.require_equal_rows()


def test_the_first_of_commit_and_abandon_wins():
    for names, value in (((records.COMMIT, records.ABANDON), b"1"), ((records.ABANDON, records.COMMIT), None)):
        replicas = Replicas()
        replicas.park(script("redis.call('incr', 'n')"))
        long_id, extra = replicas.first.parking.parked_id, {records.ABANDON: [b"ERR", b"killed"], records.COMMIT: []}
        assert replicas.apply(*(Command(SYSTEM, records.step(one, long_id, *extra[one])) for one in names)) == [1, 0]
        assert replicas.do("GET n") == value


def test_an_origin_is_skipped_until_it_resumes_also_after_a_restart():
    replicas = Replicas()
    parked, skipped = replicas.apply(script(""), words("INCR n"), origin=99)
    replicas.restart_last()
    stale, resume = (Command(SYSTEM, records.step(records.RESUME, parked.halted_index + late)) for late in (1, 0))
    assert replicas.apply(stale, words("INCR n"), origin=99) == [skipped, skipped]
    assert replicas.apply(resume, words("INCR n"), origin=99) == [0, 1]


def test_a_repeated_request_is_applied_once():
    replicas, command = Replicas(), script("return redis.call('incr', 'n')", RequestKey(1, 1))
    replicas.apply(Command(0, [], RequestKey(1, 0)), Command(0, [], RequestKey(2, 0)))
    replicas.park(command)
    other = Command(0, [b"INCR", b"n"], RequestKey(2, 1))
    refused, repeated = replicas.apply(other, command)
    assert (refused, repeated.reason) == (RESERVED, Reason.RUNNING)
    assert replicas.commit() == 1
    assert replicas.apply(command, other) == [1, 2]


def test_locks_are_checked_at_the_commit_and_watched_keys_stay_unchanged():
    replicas = Replicas()
    hold = Hold(b"lock", replicas.do("QUORATE.TAKE lock me 5000"))
    replicas.park(transaction(0, [(0, b"watched", 0)], [words("INCR n")] * 100, [hold]))
    assert replicas.do("SET watched 1").reason is Reason.RESERVED
    assert replicas.do("QUORATE.RELEASE lock me") == 1
    assert replicas.commit().code == "FENCED"
    assert replicas.do("GET n") is None


def test_a_watch_notices_a_key_that_a_parked_command_has_created_and_removed():
    replicas = Replicas()
    replicas.park(script("redis.call('set', 'k', 1) redis.call('del', 'k')"))
    (version,) = replicas.do("QUORATE.VERSIONS k")
    replicas.commit()
    assert replicas.apply(transaction(0, [(0, b"k", version)], [])) == [NIL_ARRAY]


def test_a_release_waits_as_a_whole_for_the_key_of_its_cleanup():
    replicas = Replicas()
    epoch = replicas.do("QUORATE.TAKE lock me 5000")
    assert replicas.apply(words("SET k 1"), words(f"QUORATE.ATEND lock {epoch} DEL k")) == [OK, OK]
    replicas.park(script("redis.call('get', 'k')"))
    assert replicas.do("QUORATE.RELEASEMANY lock me").reason is Reason.RESERVED
    replicas.commit()
    assert replicas.apply(words("QUORATE.RELEASE lock me"), words("GET k")) == [1, None]


def test_a_reserved_key_outlives_its_time_only_for_the_command_or_a_write_that_came_in_time():
    replicas = Replicas()
    replicas.apply(*(words(f"SET {key} 1 PX 100") for key in ("extended", "lock", "late", "other")))
    replicas.park(script("redis.call('mget', 'lock', 'late') return redis.call('persist', 'extended')"))
    assert replicas.do("PEXPIRE lock 9000").reason is Reason.RESERVED
    replicas.time_ms += 1_900
    assert replicas.do("PEXPIRE late 9000").reason is Reason.RESERVED
    assert [replicas.first.query(words(f"GET {key}"), 0) for key in ("extended", "other")] == [NEEDS_LOG, None]
    assert replicas.commit() == 1
    assert [replicas.do(f"PEXPIRE {key} 9000") for key in ("extended", "lock", "late")] == [1, 1, 0]


def test_a_full_database_refuses_a_write_that_only_the_draft_reaches():
    replicas = Replicas()
    replicas.do("QUORATE.MAXMEMORY SET maxmemory 200", SYSTEM)
    replicas.do("SET large " + "x" * 300)
    replicas.park(script("return redis.pcall('set', 'k', 1)"))
    assert replicas.commit().code == "OOM"


def test_a_correction_of_the_clock_makes_the_command_begin_again():
    replicas = Replicas()
    replicas.time_ms = 1_000_000
    replicas.park(script("redis.call('incr', 'n')"))
    replicas.time_ms = 5_000 | log_time.SET_BACK
    assert replicas.do("INCR n") == 1
    assert replicas.ends[-1].reason is Reason.QUEUED


@pytest.mark.parametrize("pattern", ["job:{n}", "job:{n:09}", "job:{random:x}", "{random:x}", "q{random:x}"])
def test_many_keys_need_few_reservations_and_none_of_services(pattern):
    rng, spans, count = random.Random(1), KeySpans(), 0
    for number in range(20_000):
        wanted = single(b"\0" + pattern.format(n=number, random=rng.getrandbits(64)).encode())
        if not spans.covers(wanted):
            spans.add(spans.widened(wanted))
            count += 1
    assert count < 300
    assert not spans.has(b"\0quorate:queue")
    assert not (pattern.startswith("job") and spans.has(b"\0cache:1"))
