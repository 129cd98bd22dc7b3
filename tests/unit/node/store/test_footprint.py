"""The estimates of memory, compared with what the allocator reports."""

import asyncio
import gc
import tracemalloc

import pytest

from quorate.node.store import Command, KeyValueStore, Limits, MemoryBase
from quorate.node.store.state import cache

# The command, the words of one element, and the number of keys; a single one is large enough to be paged.
CASES = [
    ("SET", "{0:0200} EX 100", 500),
    ("HSET", "field{0} value{0}", 8),
    ("RPUSH", "element{0}", 8),
    ("SADD", "member{0}", 8),
    ("ZADD", "{0} member{0}", 8),
    ("ZADD", "{0} member{0}", 200),
    ("HSET", "field{0} value{0}", 1),
    ("ZADD", "{0} member{0}", 1),
]


def heap_of(work):
    tracemalloc.start()
    try:
        work()
        gc.collect()  # this also empties the free lists, whose content depends on the earlier tests
        return tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(("name", "element", "key_count"), CASES)
def test_changed_and_cached_values_count_as_about_the_heap_that_they_take(name, element, key_count):
    store = KeyValueStore(MemoryBase())
    words = " ".join(map(element.format, range({1: 3_000, 8: 300}.get(key_count, 1))))

    def write():
        for number in range(key_count):
            store.apply(number + 1, 1_000, [Command(0, f"{name} key:{number} {words}".encode().split())])

    def read():
        for number in range(key_count):
            assert list(store.spaces[0].find(b"key:%d" % number).value)

    assert 0.4 < heap_of(write) / store.unstored()[1] < 1.4, "the free lists of CPython count too"
    asyncio.run(store.checkpoint())
    assert store.unstored() == (0, 0)
    store.reload()
    assert 0.5 < heap_of(read) / store.cache.clean_bytes < 1.2


def test_leaves_that_are_not_in_use_take_little_more_than_their_stored_bytes():
    store = KeyValueStore(MemoryBase(), Limits(cache_bytes_max=400 << 10))

    def write():
        for start in range(0, 6_000, 500):
            words = b" ".join(b"%d m%d" % (number * 7919 % 6_007, number) for number in range(start, start + 500))
            store.apply(start + 1, 1_000, [Command(0, [b"ZADD", b"key", *words.split()])])

    def read():
        for number in range(0, 6_000, 7):
            assert store.query(Command(0, [b"ZRANK", b"key", b"m%d" % number]), 0) is not None

    changed_bytes = heap_of(write)
    assert 0.6 < changed_bytes / store.unstored()[1] < 1.4
    asyncio.run(store.checkpoint())
    store.reload()
    cached_bytes = heap_of(read)
    assert 0.6 < cached_bytes / store.cache.clean_bytes < 1.4
    stored_bytes = sum(len(data) for _, data in store.base.scan(b"", None))
    assert max(changed_bytes, cached_bytes) < 1.6 * stored_bytes + store.cache.bytes_max / 2


def test_a_load_of_new_strings_leaves_the_keys_that_are_in_use_in_the_cache():
    store = KeyValueStore(MemoryBase())
    store.cache.bytes_max = 50_000
    used, loaded = [b"used:%d" % number for number in range(20)], [b"new:%d" % number for number in range(400)]
    for index, keys in enumerate([used, loaded + used[:10]], 1):
        store.apply(index, 1_000, [Command(0, [b"SET", key, key * index]) for key in keys])
        asyncio.run(store.checkpoint())
    assert store.spaces[0].table.keys() >= set(used)
    assert store.cache.clean_bytes <= 50_000
    assert [store.query(Command(0, [b"GET", key]), 0) for key in loaded] == [key * 2 for key in loaded]


@pytest.mark.parametrize(("key_count", "member_count"), [(1, 5_000), (200, 2)])
def test_the_garbage_collector_does_not_visit_pages_and_little_of_a_sorted_set(key_count, member_count):
    def visited_count():
        gc.collect()
        return sum(len(one) + 1 for one in gc.get_objects() if type(one) is list)

    store = KeyValueStore(MemoryBase())
    words = b" ".join(b"%d m%d" % (number, number) for number in range(member_count)).split()
    before = visited_count()
    for number in range(key_count):
        store.apply(number + 1, 1_000, [Command(0, [b"ZADD", b"key:%d" % number, *words])])
    store.args = []
    assert visited_count() - before < 1_100


def test_the_cache_holds_a_limited_number_of_short_values(monkeypatch):
    monkeypatch.setattr(cache, "_KEY_COUNT_MAX", 50)
    store, keys = KeyValueStore(MemoryBase()), [b"%d" % number for number in range(200)]
    store.apply(1, 1_000, [Command(0, [b"SET", key, key]) for key in keys])
    asyncio.run(store.checkpoint())
    assert [store.query(Command(0, [b"GET", key]), 0) for key in keys] == keys
    assert list(store.spaces[0].table) == keys[-50:]
