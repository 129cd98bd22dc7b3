"""`maxmemory` in the state machine: limits, policies, refusals, and equal results on all replicas."""

import asyncio
import random

import pytest

from quorate.base.common.limits import PageLimits
from quorate.kernel import LogIndex
from quorate.kernel.errors import Corrupt
from quorate.node.store import OK, Command, KeyValueStore, Limits, MemoryBase, ReplyError, maxmemory, transaction
from quorate.node.store.state import eviction, eviction_ledger
from quorate.node.store.state.eviction_ledger import counted_bytes
from quorate.node.store.state.eviction_settings import KEY_BYTES, POLICIES, Usage
from quorate.node.store.state.ordered_keys import keys_in_order, live_keys

SYSTEM = 2
VALUE = "v" * 96  # with a name of four bytes, a key counts 200 bytes


def command(line, db=0):
    return Command(db, [b"" if word == "~" else word.encode() for word in line.split()])


def script(source):
    return Command(0, [b"EVAL", source.encode(), b"0"])


class Node:
    def __init__(self, **limits):
        self.limits = Limits(database_count=3, system_database=SYSTEM, **limits)
        self.store = KeyValueStore(MemoryBase(), self.limits)
        self.now_ms = 6_000_000
        self.slice_count = 0

    def apply(self, commands):
        self.now_ms += 1
        replies = self.store.apply(LogIndex(self.store.applied_index + 1), self.now_ms, commands)
        while len(replies) < len(commands):
            self.slice_count += 1
            replies += self.store.proceed(commands[len(replies) :])
        return replies

    def do(self, line, db=0):
        return self.apply([command(line, db) if isinstance(line, str) else line])[0]

    def limit(self, key_count, policy):
        assert (
            self.do(f"QUORATE.MAXMEMORY SET maxmemory {KEY_BYTES + 200 * key_count} maxmemory-policy {policy}", SYSTEM)
            == OK
        )

    def fill(self, letter, count, options=""):
        return [self.do(f"SET {letter}{number:03} {VALUE} {options}") for number in range(count)]

    def keys(self, letter=""):
        return [key.decode() for key in keys_in_order(self.store.spaces[0]) if key.startswith(letter.encode())]

    def finish(self):
        step_count = 0
        while self.store.eviction.has_work:
            step_count += 1
            self.do("QUORATE.EVICT", SYSTEM)
        return step_count

    @property
    def used_bytes(self):
        return self.store.eviction.ledgers[0].usage.used_bytes


@pytest.fixture
def node():
    return Node()


@pytest.fixture
def small_steps(monkeypatch):
    monkeypatch.setattr(eviction_ledger, "STEP_KEY_COUNT", 4)
    monkeypatch.setattr(eviction, "STEP_KEY_COUNT", 4)
    monkeypatch.setattr(eviction_ledger, "WINDOW_COUNT", 2)


@pytest.mark.parametrize("policy", POLICIES[:-1])
def test_every_policy_keeps_the_limit_and_volatile_ones_spare_lasting_keys(node, policy):
    node.limit(20, policy)
    assert node.fill("a", 10) + node.fill("b", 100, "EX 100") == [OK] * 110
    assert (len(node.keys()), node.store.eviction.state.evicted_count) == (20, 90)
    assert (len(node.keys("a")) == 10) == policy.startswith("volatile")


@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-lfu", "volatile-lru", "volatile-lfu"])
@pytest.mark.parametrize("read", ["GET a000", "GETEX a000", "QUORATE.USED 0 a000 1"])
def test_a_key_that_is_read_survives_and_one_that_is_inspected_does_not(node, policy, read):
    node.limit(10, policy)
    node.fill("a", 10, "EX 100")
    node.do(read, SYSTEM if "USED" in read else 0)
    node.do("EXISTS a001")
    node.fill("b", 9, "EX 100")
    assert node.keys("a") == ["a000"]


def test_queries_change_nothing_and_are_remembered_up_to_a_limit(node, monkeypatch):
    monkeypatch.setattr(eviction, "UNREPORTED_COUNT_MAX", 2)
    node.limit(10, "allkeys-lru")
    node.fill("a", 3)
    node.store.query(command("MGET missing a000 a001 a002 a000"), 0)
    assert node.store.eviction.unreported == {(0, b"a000"): 2, (0, b"a001"): 1}
    node.now_ms += 7_000
    assert node.do("OBJECT IDLETIME a000") == 7


def test_frequency_grows_logarithmically_and_decays(node):
    node.limit(3, "allkeys-lfu")
    node.fill("a", 1)
    assert node.do("OBJECT FREQ a000") == 5
    node.do("QUORATE.USED 0 a000 1000", SYSTEM)
    assert node.do("OBJECT FREQ a000") in (19, 20)
    node.fill("b", 10)
    assert node.keys("a") == ["a000"]
    node.now_ms += 20 * 60_000
    node.fill("c", 3)
    assert node.keys("a") == []


def test_volatile_ttl_evicts_the_key_that_expires_next(node):
    node.limit(2, "volatile-ttl")
    for key, seconds in (("a000", 30), ("a001", 10), ("a002", 20)):
        node.do(f"SET {key} {VALUE} EX {seconds}")
    assert node.keys() == ["a000", "a002"]


@pytest.mark.parametrize("policy", ["noeviction", "volatile-lru"])
def test_a_full_database_refuses_only_what_adds_data_to_it(node, policy):
    node.limit(2, policy)
    assert node.fill("a", 4) == [OK, OK, OK, maxmemory.OUT_OF_MEMORY]
    assert node.do("SET other 1", 1) == node.do("SET quorate:state 1") == OK
    assert node.do("COPY other x DB 0", 1) == node.do("MOVE other 0", 1) == maxmemory.OUT_OF_MEMORY
    assert node.do("MSET quorate:state 2 x 2") == maxmemory.OUT_OF_MEMORY
    assert node.do(transaction(0, [], [command("DEL a000"), command("SET x 1")])) == maxmemory.OUT_OF_MEMORY
    assert node.do(transaction(0, [], [command("STRLEN a000"), command("SET quorate:state 3")])) == [96, OK]
    assert node.do(script("redis.call('get', 'x') redis.call('set', 'x', 1)")).code == "OOM"
    assert node.do(script("#!lua\nreturn 1")) == maxmemory.OUT_OF_MEMORY
    assert node.do(script("#!lua flags=no-writes\nreturn 1")) == 1
    assert node.do(script("#!lua flags=allow-oom\nreturn redis.call('incr', 'x')")) == 1
    assert node.do(script("redis.call('del', 'x') return redis.call('incr', 'y')")) == 1
    assert node.do("DEL a000 y") == 2
    assert node.do("SET x 1") == OK


def test_services_are_neither_counted_nor_evicted(node):
    node.do(f"SET quorate:old {VALUE}")
    node.limit(0, "allkeys-lru")
    node.do(f"SET quorate:new {VALUE} EX 100")
    node.fill("a", 3)
    assert (node.keys(), node.used_bytes) == (["quorate:new", "quorate:old"], KEY_BYTES)


def test_watchers_and_watch_see_an_eviction_but_not_its_bookkeeping(node):
    node.limit(1, "allkeys-lru")
    node.fill("a", 1)
    version, changes = node.do("QUORATE.VERSIONS a000")[0], []
    node.store.on_change = changes.append
    node.fill("b", 1)
    assert [(one.key, one.kind, one.command[0]) for one in changes] == [
        (b"b000", "put", b"SET"),
        (b"a000", "delete", b"QUORATE.EVICT"),
    ]
    assert changes[1].revision == changes[0].revision + 1 == node.store.revision
    assert not isinstance(node.do(transaction(0, [(0, b"a000", version)], [])), list)


@pytest.mark.usefixtures("small_steps")
def test_a_new_limit_works_in_steps_and_evicts_the_oldest_writes(node):
    node.fill("z", 30)
    node.fill("a", 30)
    node.limit(10, "allkeys-lru")
    assert len(node.keys()) == 60
    node.fill("n", 2)
    assert node.finish() > 20
    assert node.keys() == [f"a{number:03}" for number in range(22, 30)] + ["n000", "n001"]


@pytest.mark.usefixtures("small_steps")
def test_a_large_write_delays_the_next_one_until_it_has_room(node):
    node.limit(50, "allkeys-lru")
    node.fill("a", 50)
    assert node.apply([command(f"SET big {'v' * 7_897}"), command("DBSIZE")]) == [OK, 11]
    assert node.slice_count >= 9


def test_removing_the_limit_or_flushing_leaves_no_rows(node):
    for line, db in (("FLUSHDB", 0), ("QUORATE.MAXMEMORY SET maxmemory 0", SYSTEM)):
        node.limit(10, "allkeys-lru")
        node.fill("a", 20)
        node.do(line, db)
        node.finish()
        assert node.store.system_space.count == 0


def test_only_changed_values_of_the_file_replace_those_of_config_set(node):
    node.do("QUORATE.MAXMEMORY FILE maxmemory 1000 maxmemory-db1 5000", SYSTEM)
    node.do("QUORATE.MAXMEMORY SET maxmemory 2000", SYSTEM)
    node.do("QUORATE.MAXMEMORY FILE maxmemory 1000 maxmemory-policy allkeys-lru", SYSTEM)
    assert node.store.eviction.state.settings == {"maxmemory": "2000", "maxmemory-policy": "allkeys-lru"}


def test_clients_and_older_formats_cannot_set_a_limit(node):
    assert "unknown command" in node.do("QUORATE.MAXMEMORY SET maxmemory 1").text
    node.store.format = 2
    assert isinstance(node.do("QUORATE.MAXMEMORY SET maxmemory 1", SYSTEM), ReplyError)
    assert not node.store.eviction.is_on


def random_command(rng):
    key, other = (rng.choice(["k", "k", "k", "z", "quorate:"]) + str(rng.randrange(15)) for _ in range(2))
    value, db = "v" * rng.choice([1, 30, 30, 900]), rng.randrange(2)
    draw = rng.random()
    if draw < 0.01:
        return command(f"QUORATE.MAXMEMORY SET maxmemory-policy {rng.choice(POLICIES)}", SYSTEM)
    if draw < 0.025:
        return command(f"QUORATE.MAXMEMORY SET maxmemory {rng.choice([0, 900, 3000, 3000, 9000])}", SYSTEM)
    if draw < 0.1:
        return command(rng.choice(["QUORATE.EVICT", f"QUORATE.USED {db} {key} 3"]), SYSTEM)
    if draw < 0.13:  # often undone by its last command
        lines = [f"SET {key} 1", rng.choice(["FLUSHDB", "FLUSHDB KEEPSERVICES"]), f"SET {other} x", f"INCR {other}"]
        return transaction(db, [], [command(line, db) for line in lines[: rng.choice([3, 4, 4, 4])]], is_atomic=True)
    lines = [f"SET {key} {value}", f"SET {key} {value} PX {rng.randrange(1, 200)}", f"GET {key}", f"DEL {key}"] * 2
    lines += [f"RPUSH {key} {value} x", f"LPOP {key}", f"HSET {key} {other} {value}", f"SADD {key} {other}"]
    lines += [f"ZADD {key} 1 {other}", f"XADD {key} * f {value}", f"RENAME {key} {other}", f"MOVE {key} {1 - db}"]
    return command(rng.choice([*lines, f"PERSIST {key}", f"PEXPIRE {key} 150", f"MSET {key} a {other} b"]), db)


def content(store):
    system = store.system_space
    rows = [(key, system.value(key, bytes)) for key in list(keys_in_order(system))]
    assert len(rows) == system.count
    return store.revision, store.eviction.state, rows, [list(keys_in_order(space)) for space in store.spaces]


def check_sizes(store):
    for db, ledger in store.eviction.ledgers.items():
        space, usage = store.spaces[db], ledger.usage
        if usage.next_key is None:
            keys = [key for key in live_keys(space, b"", None) if not key.startswith(b"quorate:")]
            assert usage.used_bytes == KEY_BYTES + sum(counted_bytes(key, space.find(key)) for key in keys)


def test_a_checkpoint_holds_the_state_of_its_index_although_evictions_continue(node):
    async def main():
        writing = asyncio.create_task(node.store.checkpoint())
        await asyncio.sleep(0)
        node.fill("b", 5)
        await writing

    reference = Node()
    for one in (node, reference):
        one.limit(10, "allkeys-lru")
        one.fill("a", 12)
    asyncio.run(main())
    assert content(KeyValueStore(node.store.base, node.limits)) == content(reference.store)


@pytest.mark.usefixtures("small_steps")
@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 40))])
def test_replicas_with_different_caches_checkpoints_restarts_and_watchers_agree(seed):
    async def main():
        rng = random.Random(seed)
        pages = PageLimits(whole_count_max=2, cell_count_max=4)
        steady, busy = Node(pages=pages), Node(pages=pages, cache_bytes_max=500)
        for one in (steady, busy):
            one.limit(15, POLICIES[(4 + seed) % 8])
        writing = None
        for step in range(500):
            commands = [random_command(rng) for _ in range(rng.randrange(1, 6))]
            busy.store.on_change = rng.choice([None, lambda _change: None])
            busy.store.query(command(f"GET k{step % 15}"), 0)
            assert steady.apply(commands) == busy.apply(commands)
            await asyncio.sleep(0)
            if (writing is None or writing.done()) and rng.random() < 0.2:
                writing = asyncio.create_task(busy.store.checkpoint())
            elif writing is not None and rng.random() < 0.04:
                await writing
                await busy.store.checkpoint()
                busy.store = KeyValueStore(busy.store.base, busy.limits)
            if step % 10 == 0:
                assert content(steady.store) == content(busy.store)
                check_sizes(steady.store)
        await writing
        assert steady.store.eviction.state.evicted_count > 0

    asyncio.run(main())


@pytest.mark.parametrize("db", [-1, 16])
def test_a_checkpoint_with_a_limit_for_an_unknown_database_is_damaged(driven, db):
    driven.store.eviction.state.usages[db] = Usage("allkeys-lru", 1, 1, 0, None, ceiling_bytes=1)
    asyncio.run(driven.store.checkpoint())
    with pytest.raises(Corrupt, match=f"database {db}"):
        driven.restart()
