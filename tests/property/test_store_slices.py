"""In format 4, a command gives the same results in slices as in one piece, whatever the node does in the pauses."""

import asyncio
import random

import pytest

from quorate.base.common.limits import PageLimits
from quorate.kernel import LogIndex, RequestKey
from quorate.node.store import NEEDS_LOG, Command, KeyValueStore, Limits, MemoryBase, ReplyError, transaction
from quorate.node.store.state import slices
from tests.property.test_store_undo import ANY_TYPE, SHAPES
from tests.searches import sized

READS = "KEYS *;LRANGE k 0 -1;ZRANGE k 0 -1;XRANGE k - +;XPENDING k g - + 99;SORT_RO k ALPHA;HMGET k 1 22 333 4444"
PAGES = PageLimits(whole_count_max=3, cell_count_max=4)


def make(**limits):
    store = KeyValueStore(MemoryBase(), Limits(system_database=15, pages=PAGES, cache_bytes_max=1, **limits))
    store.set_initial_format(4)
    return store


def words(line, key=None):
    return Command(0, line.encode().split(), key)


def finish(store):
    while store.slices.is_active:
        store.slices.step()
        assert store.query(Command(15, [b"HLEN", b"members"]), 0) == 0
        store.tidy()
        store.next_expiry_ms()


def apply(store, *commands):
    replies = store.apply(LogIndex(store.applied_index + 1), 1, commands)
    while len(replies) < len(commands):
        finish(store)
        replies += store.proceed(commands[len(replies) :])
    return replies


def ask(store, command):
    while (reply := store.query(command, 1)) is NEEDS_LOG:
        finish(store)
    return reply


@pytest.mark.slow
@pytest.mark.parametrize("kind", SHAPES)
def test_slices_change_no_result(kind, monkeypatch):
    """Random commands are left out: they are the same on all replicas, but an attempt that fails draws numbers too."""
    rng, events, long_counts = random.Random(kind), ([], [], []), []
    whole, *sliced = stores = [
        make(),
        *(make(command_element_count_max=30, long_element_count_max=10**6) for _ in "ab"),
    ]
    sliced[0].on_long = lambda: long_counts.append(1)
    for store, seen in zip(stores, events, strict=True):
        store.on_change = lambda change, seen=seen: seen.append((change.key, change.kind))
        apply(store, Command(15, [b"QUORATE.MAXMEMORY", b"SET", b"maxmemory", b"999999"]), words("", RequestKey(1, 0)))
    fillers = {"k": "ab", "w": ["1", "22", "333", "4444"], "i": [f"1-{number}" for number in range(8)]}

    def draw(shapes=None):
        shapes = (shapes or (ANY_TYPE if rng.random() < 0.1 else SHAPES[kind])).replace("SPOP", "SREM")
        return words(" ".join(rng.choice(fillers.get(word, [word])) for word in rng.choice(shapes.split(";")).split()))

    for number in range(1, sized(quick=100, soak=1_500)):
        together = transaction(0, [], [draw() for _ in range(rng.randrange(6))], is_atomic=number % 2 == 0)
        commands, read = [draw(), *[Command(0, together.args, RequestKey(1, number))] * 2, draw()], draw(READS)
        expected = apply(whole, *commands), ask(whole, read)
        for store, slice_count in zip(sliced, (0, 10**6), strict=True):
            monkeypatch.setattr(slices, "PAUSE_ELEMENT_COUNT", slice_count)
            assert (apply(store, *commands), ask(store, read)) == expected
            if rng.random() < 0.2:
                asyncio.run(store.checkpoint())
    assert events[0] == events[1] == events[2]
    assert len(long_counts) > 20
    for store in sliced:
        asyncio.run(store.checkpoint())
    assert list(sliced[0].base.scan(b"", None)) == list(sliced[1].base.scan(b"", None))


def test_what_stays_refused():
    store = make(command_element_count_max=500, long_element_count_max=5_000)
    many = [words("INCR n")] * 100
    endless = Command(0, [b"EVAL", b"redis.call('incr', 'n') while true do end", b"0"])
    replies = apply(store, transaction(0, [], [*many, words("QUORATE.TICK")]), endless, transaction(0, [], many))
    assert [reply.code for reply in replies] == ["TOOLARGE"] * 3
    assert apply(store, transaction(0, [], many))[0][-1] == 100
    store.format = 3
    assert isinstance(apply(store, transaction(0, [], many))[0], ReplyError)


def test_a_host_without_a_timer_gets_the_reply_from_proceed():
    """That is how a restore applies a log."""
    store, commands = make(command_element_count_max=500, long_element_count_max=10**6), [words("DEL" + " k" * 9_000)]
    steps = [store.apply(LogIndex(1), 1, commands)]
    while not steps[-1] and len(steps) < 20:
        steps.append(store.proceed(commands))
    assert steps == [[]] * 5 + [[0]]
