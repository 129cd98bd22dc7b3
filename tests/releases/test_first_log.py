"""An entry of the first release changes the state exactly as the code of that release does."""

import asyncio
import random
from dataclasses import replace

import msgspec
import pytest

from quorate.kernel import RequestKey
from quorate.kernel.errors import Refused
from quorate.node.server import open_state
from quorate.node.store import BATCHES, COMMANDS, Command, FirstRelease, MemoryBase, transaction
from quorate.node.store.first_release.commands import HANDLERS
from quorate.node.store.state.checkpoint_format import decode_meta
from quorate.node.store.state.sessions import Sessions
from tests.releases import workload
from tests.releases.trees import FIRST, run_python, source_tree

pytestmark = pytest.mark.slow

# Few sessions and few removals of expired keys per entry, so that short runs reach these limits.
SMALL = {"session_count_max": 8, "expire_count_max": 1}
OLD_PROGRAM = """
import asyncio, sys, msgspec
from quorate.store import BATCHES, KeyValueStore, Limits, MemoryBase

async def states(limits, entries):
    store, found = KeyValueStore(MemoryBase(), Limits(database_count=17, system_database=16, **limits)), []
    for index, (time_ms, commands) in enumerate(entries, 1):
        try:
            store.apply(index, time_ms, BATCHES.decode(msgspec.msgpack.encode([commands])).commands)
        except ValueError as cause:  # the node logged it and continued with the next entry
            assert "integer string conversion" in str(cause)
        await store.checkpoint()
        found.append((store.base.meta, list(store.base.scan(b"", None))))
    return found

runs = msgspec.msgpack.decode(sys.stdin.buffer.read())
sys.stdout.buffer.write(msgspec.msgpack.encode([asyncio.run(states(*run)) for run in runs]))
"""


@pytest.fixture(scope="module")
def old_states():
    tree = source_tree(FIRST)
    return lambda runs: msgspec.msgpack.decode(run_python(tree, "-c", OLD_PROGRAM, input=msgspec.msgpack.encode(runs)))


def state_of(meta, pairs):
    """Return everything but the replies of the sessions, which may be worded differently."""
    found = decode_meta(meta)
    return found.revision, found.time_ms, found.key_counts, [row[:2] for row in found.sessions], dict(pairs)


async def require_same_states(limits, entries, expected, start):
    """Continue from the old code's checkpoint at an index."""
    meta, pairs = expected[start - 1] if start else (None, [])
    store = open_state(MemoryBase(meta and FirstRelease.marked(meta), pairs), initial_format=FirstRelease.FORMAT)
    store.limits = replace(store.limits, **{key: limits[key] for key in limits.keys() & SMALL.keys()})
    first = FirstRelease(store, limits.get("value_bytes_max", FirstRelease.VALUE_BYTES_MAX))
    for index, (time_ms, commands) in enumerate(entries[start:], start + 1):
        first.apply(index, time_ms, BATCHES.decode(msgspec.msgpack.encode([commands])).commands)
        await store.checkpoint()
        found = state_of(store.base.meta, store.base.scan(b"", None))
        assert found == state_of(*expected[index - 1]), f"entry {index}: {commands!r:.3000}"


def test_the_workload_has_every_command():
    assert {name.decode() for name in HANDLERS} <= workload.NAMES
    assert HANDLERS.keys() <= COMMANDS.keys()


def test_rare_cases_give_the_states_of_the_first_release(old_states):
    """Large commands that today's limits refuse, and the arguments that a short random log seldom combines."""

    def entry(*lines):
        return 1_700_000_000_000, [[0, line.split() if isinstance(line, bytes) else line] for line in lines]

    def expired(key, *lines):  # only a command that looks at the key removes it, in the same revision as its own change
        return entry(b"SET %b v PXAT 1" % key, *lines)

    long, members = workload.LONG, [b"%d" % number for number in range(70_000)]
    entries = [
        entry(b"SADD e c a b", b"SORT e BY nosort STORE l1", b"RPUSH l 1 " + long, b"SORT l STORE l2"),
        entry(b"SET s 1", b"SETBIT s 7 1", b"SET gone 1", b"EXPIRE gone -9223372036854776"),
        entry(b"ZADD z 1 d 2 a 3 c", b"ZRANGESTORE z1 z [c + BYLEX", b"ZRANGESTORE z2 z 0x1 9 BYSCORE"),
        entry(b"ZREMRANGEBYSCORE z ( 9", b"ZUNIONSTORE z3 1 z WEIGHTS " + long, b"ZREMRANGEBYLEX z - [a"),
        entry(b"SRANDMEMBER e -1000001", b"SADD e d e f g h i", b"SPOP e 3"),
        entry(b"INCRBYFLOAT f 1" + b"0" * 300, b"INCRBYFLOAT f 1e4299", b"INCRBYFLOAT f 1e4300", b"SET skipped 1"),
        expired(b"a", b"SSCAN a +0", b"SET a 2"),
        entry(*[[b"RPUSH", b"list", *members]] * 4, b"COPY list copy"),
        entry([b"SET", b"value", bytes(2 << 20)], b"SETRANGE value 3000000 x", b"SETRANGE value 5000000 x"),
    ]
    run = ({"value_bytes_max": 4 << 20}, entries)
    (expected,) = old_states([run])
    asyncio.run(require_same_states(*run, expected, 0))


@pytest.mark.parametrize("seeds", [range(4), pytest.param(range(4, 100), marks=pytest.mark.long)], ids=["few", "many"])
def test_random_logs_give_the_states_of_the_first_release(old_states, seeds):
    limits = [SMALL | {"value_bytes_max": 100}, SMALL, {}, SMALL]
    runs = [(limits[seed % 4], workload.random_entries(random.Random(seed), 400)) for seed in seeds]
    for seed, run, expected in zip(seeds, runs, old_states(runs), strict=True):
        asyncio.run(require_same_states(*run, expected, seed % 3 * 40))


def new_store():
    store = open_state(MemoryBase(), initial_format=FirstRelease.FORMAT)
    return store, FirstRelease(store, FirstRelease.VALUE_BYTES_MAX)


def test_a_retry_after_the_upgrade_gets_the_reply_from_before():
    store, first = new_store()
    calls = [Command(0, [b"INCR", b"n"], RequestKey(7, 1)), transaction(0, [], [Command(0, [b"INCR", b"n"])])]
    calls[1].key = RequestKey(8, 1)
    first.apply(1, 0, calls)
    first.end()
    assert (store.format, type(store.sessions)) == (3, Sessions)
    assert store.apply(2, 0, [*calls, Command(0, [b"GET", b"n"])]) == [1, [2], b"2"]


def test_a_session_from_before_the_upgrade_is_not_begun_again_after_its_eviction():
    store, first = new_store()
    store.limits = replace(store.limits, session_count_max=1)
    calls = [Command(0, [b"INCR", b"n"], RequestKey(client, 1)) for client in (7, 8, 7)]
    first.apply(1, 0, calls[:1])
    first.end()
    other, retry = store.apply(2, 0, calls[1:])
    assert (other, retry.code) == (2, "SESSION")


def test_the_state_after_the_upgrade_does_not_depend_on_the_checkpoint_at_which_a_node_began():
    """Otherwise a transaction that watches a missing key would fail on some replicas only."""
    (early, replayed), (late, loaded) = new_store(), new_store()
    replayed.apply(1, 0, [Command(0, [b"SET", b"k", b"v"]), Command(0, [b"DEL", b"k"])])
    late.revision = early.revision
    replayed.end()
    loaded.end()
    watching = [transaction(0, [(0, b"k", -1)], [Command(0, [b"SET", b"k", b"v"])])]
    assert early.apply(2, 0, watching) == late.apply(2, 0, watching)


def test_a_value_that_is_longer_than_a_lowered_limit_is_still_changed_in_place():
    store, first = new_store()
    first.apply(1, 0, [Command(0, [b"SET", b"k", b"abcdef"])])
    FirstRelease(store, 3).apply(2, 0, [Command(0, [b"SETRANGE", b"k", offset, b"X"]) for offset in (b"2", b"3")])
    assert store.query(Command(0, [b"GET", b"k"]), 0) == b"abXdef"


def test_a_limit_that_is_not_known_is_not_guessed():
    store, _first = new_store()
    with pytest.raises(Refused, match=r"depends on limits.value_bytes_max"):
        FirstRelease(store, None).apply(1, 0, [Command(0, [b"SET", b"k", bytes(2 << 20)])])


def test_a_collection_above_the_limits_of_format_2_can_be_read_and_changed():
    store, first = new_store()
    first.apply(1, 0, [Command(0, [b"SADD", b"set", *(b"%d" % number for number in range(510_000))])])
    first.end()
    cursor, members = store.query(Command(0, [b"SSCAN", b"set", b"0", b"COUNT", b"10000"]), 0)
    assert cursor != b"0"
    assert 9_000 < len(members) < 11_000
    assert store.apply(2, 0, [Command(0, [b"SREM", b"set", b"7"])]) == [1]
    assert store.apply(3, 0, [Command(0, [b"SADD", b"set", b"7"])]) == [1]
