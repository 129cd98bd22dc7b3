"""A command loads only a bounded amount in one piece, and all replicas stop it at the same point."""

import asyncio
import random

import pytest

from quorate.base.common.deferrals import Deferred, Reason
from quorate.base.common.limits import PageLimits
from quorate.kernel import LogIndex, RequestKey
from quorate.node.store import NEEDS_LOG, Command, KeyValueStore, transaction
from quorate.node.store.parking import records
from tests.property.test_store_parking import PAGES, READS, SYSTEM, Replicas, drawer, script, words
from tests.property.test_store_undo import SHAPES
from tests.searches import sized

LOAD_COUNT = 20
KEYS = [f"k{number}" for number in range(100)]
ALL = " ".join(KEYS)
SOME = " ".join(KEYS[:30])
# A command that creates a key, and how many such keys exceed the budget.
VALUES = {
    "absent": ("DEL {}", 21),
    "small": ("HSET {} a 1 b 2", 21),
    "long string": ("SET {} " + "x" * 70_000, 5),
    "long field": ("HSET {} a " + "x" * 70_000, 5),
    "many elements": ("RPUSH {}" + " x" * 500, 3),
}


def loop(call, name=b"EVAL"):
    return Command(0, [name, f"for i = 0, 99 do redis.pcall({call}, 'k' .. i) end return 1".encode(), b"0"])


WRITES = {
    "script": loop("'del'"),
    "MULTI": transaction(0, [], [words(f"DEL {key}") for key in KEYS], is_atomic=False),
    "UNLINK": words(f"UNLINK {ALL}"),
    "MSET": words("MSET " + " ".join(f"{key} 1" for key in KEYS)),
}


def filled(line="SET {} 1", **changed):
    """Return replicas of which only the first has cached the keys, and the keys and pages that the last one loads."""
    limits = {"load_count_max": LOAD_COUNT, "cache_bytes_max": 1 << 30, "pages": PageLimits()} | changed
    replicas, loaded = Replicas(piece_count=250_000, **limits), []
    replicas.apply(*(words(line.format(key)) for key in KEYS))
    replicas.restart_last()
    get = replicas.stores[-1].base.get

    def get_and_note(key):
        if key[0] != SYSTEM:
            loaded.append(key)
        return get(key)

    replicas.stores[-1].base.get = get_and_note
    return replicas, loaded


@pytest.mark.parametrize("value", VALUES)
@pytest.mark.parametrize("write", WRITES)
def test_a_write_is_parked_before_it_loads_much(write, value):
    line, key_count = VALUES[value]
    replicas, loaded = filled(line)
    old_count = replicas.first.key_count
    replicas.apply(WRITES[write])
    assert len(set(loaded)) == key_count
    assert replicas.first.key_count == old_count
    replicas.compute()
    replicas.commit()
    assert replicas.first.key_count == (100 if write == "MSET" else 0)
    replicas.require_equal_rows()


@pytest.mark.parametrize("command", [loop("'hdel', 'h'"), loop("'hexists', 'h'"), words(f"HDEL h {ALL}")])
def test_pages_count_like_keys(command):
    replicas, loaded = filled("HSET h {} " + "x" * 3_000)
    replicas.park(command)
    assert len(loaded) <= LOAD_COUNT
    replicas.commit()
    replicas.require_equal_rows()


def test_a_page_counts_although_a_search_for_an_absent_member_does_not_decode_it():
    """Only a replica that has not cached the page takes that shortcut."""
    replicas, loaded = filled("ZADD z 1 {}", pages=PAGES)
    assert replicas.first.query(words(f"ZMSCORE z {ALL}"), 0, is_local=True) == [1] * 100
    (reply,) = replicas.apply(script("for i = 0, 99 do redis.call('zscore', 'z', 'k' .. i .. '-') end"))
    assert reply.reason is Reason.RUNNING
    assert len(loaded) <= LOAD_COUNT


def test_a_deletion_of_a_few_large_values_is_parked():
    replicas, loaded = filled(VALUES["long string"][0])
    replicas.park(words("DEL " + " ".join(KEYS[:17] * 2)))
    assert (len(loaded), replicas.commit()) == (5, 17)


@pytest.mark.parametrize(
    ("line", "write"),
    [
        (VALUES["long string"][0], "MSET " + " ".join(f"{key} 1" for key in KEYS[:17])),
        (VALUES["long string"][0], "BITOP OR target k1 k2 k3 k4 k5 k6"),
        ("PFADD {0} {0}", f"PFMERGE target {SOME}"),
        ("SADD {0} {0}", f"SUNIONSTORE target {SOME}"),
        ("SADD {} x", f"SINTERSTORE target {SOME}"),
        ("ZADD {0} 1 {0}", f"ZUNIONSTORE target 30 {SOME}"),
        ("RPUSH ids {}", "SORT ids BY weight:* STORE target"),
        ("RPUSH ids {}", "SORT ids ALPHA GET name:* STORE target"),
    ],
    ids=lambda text: text[:14],
)
def test_a_write_with_few_arguments_is_parked_while_it_reads_its_sources(line, write):
    replicas, loaded = filled(line)
    serial, _ = filled(line, load_count_max=10**6)
    replicas.park(words(write))
    assert len(set(loaded)) <= LOAD_COUNT + 1
    assert [replicas.commit()] == serial.apply(words(write))
    for key in ("target", "k1"):
        assert replicas.first.query(words(f"DUMP {key}"), 0) == serial.first.query(words(f"DUMP {key}"), 0)
    replicas.require_equal_rows()


@pytest.mark.parametrize("name", ["MSET", "MSETNX"])
def test_each_new_key_is_searched_once(name):
    replicas, loaded = filled("DEL {}", load_count_max=4_000)
    replicas.apply(Command(0, [name.encode(), *WRITES["MSET"].args[1:]]))
    assert len(loaded) == replicas.stores[-1].key_count == 100
    replicas.require_equal_rows()


def test_each_change_of_a_paged_collection_counts():
    replicas, _ = filled("RPUSH list" + " x" * 10)
    assert replicas.apply(loop("'rpush', 'short'")) == [1]
    assert replicas.apply(loop("'rpush', 'list'"))[0].reason is Reason.RUNNING


@pytest.mark.parametrize("value", [name for name in VALUES if name != "absent"])
@pytest.mark.parametrize("read", [loop("'type'", b"EVAL_RO"), words(f"EXISTS {ALL}")])
def test_a_read_is_long_only_where_its_keys_are_not_cached(read, value):
    line, key_count = VALUES[value]
    replicas, loaded = filled(line)
    warm, cold = replicas.stores
    reply = warm.query(read, 0)
    assert (cold.query(read, 0), len(loaded)) == (NEEDS_LOG, key_count)
    while cold.slices.is_active:
        loaded.clear()
        cold.slices.step(8 * LOAD_COUNT)
        assert len(loaded) <= key_count, "large values make a slice shorter"
    assert cold.query(read, 0) == reply > 0


def test_commands_within_the_budget_do_not_share_one_turn():
    replicas, loaded = filled(load_count_max=4_000)
    store = replicas.stores[-1]
    store.apply(LogIndex(store.applied_index + 1), 1, [words("DEL " + ALL.replace("k", "absent"))] * 100)
    assert len(loaded) <= 4_000


def test_what_cannot_be_long_still_runs_in_one_piece():
    replicas, _ = filled()
    assert replicas.stores[-1].query(words(f"EXISTS {ALL}"), 0, is_local=True) == 100
    assert replicas.do("DEL " + ALL.replace("k", "quorate:")) == 0
    assert replicas.apply(transaction(0, [], [WRITES["UNLINK"], words("QUORATE.DELETE x")])) == [[100, 0]]
    assert filled(long_element_count_max=0)[0].apply(WRITES["script"]) == [1]


@pytest.mark.parametrize("number", [3, 4])
def test_earlier_formats_have_no_budget(number):
    store = filled()[0].stores[-1]
    store.format = number
    assert store.query(words(f"EXISTS {ALL}"), 0) == 100
    assert store.apply(LogIndex(store.applied_index + 1), 1, [WRITES["UNLINK"], WRITES["script"]]) == [100, 1]


def test_a_write_with_a_session_is_not_refused_because_another_one_is_parked():
    replicas, _ = filled()
    replicas.apply(Command(0, [], RequestKey(1, 0)))
    replicas.park(script("for i = 1, 30 do redis.call('get', 'other' .. i) end"))
    assert replicas.apply(WRITES["UNLINK"])[0].reason is Reason.QUEUED
    assert replicas.apply(Command(0, WRITES["UNLINK"].args, RequestKey(1, 1))) == [100]


@pytest.mark.slow
@pytest.mark.parametrize("load_count", [1, 2, 3, 8])
@pytest.mark.parametrize("kind", SHAPES)
def test_replicas_count_alike_and_a_command_can_stop_at_any_key_or_page(kind, load_count, monkeypatch):
    """The replicas differ in their caches, checkpoints and observers."""

    def close_and_note(store):
        if store.load_budget is not None:
            counts.setdefault(store, []).append(load_count - store.load_budget.left_count)
        close(store)

    close, counts = KeyValueStore.close_load_budget, {}
    monkeypatch.setattr(KeyValueStore, "close_load_budget", close_and_note)
    rng, serial = random.Random(f"{kind} {load_count}"), Replicas(1, 10**6)
    replicas, draw = Replicas(2, 10**6, load_count_max=load_count), drawer(rng, kind)
    replicas.first.cache.bytes_max = 1 << 30
    for _ in range(sized(quick=100, soak=1_500)):
        command = transaction(0, [], [draw() for _ in range(rng.randrange(1, 12))], is_atomic=False)
        if rng.random() < 0.2:
            command = draw()
        (reply,) = replicas.apply(command)
        if not isinstance(reply, Deferred):
            assert [reply] == serial.apply(command)
        elif rng.random() < 0.3:
            replicas.step(records.ABANDON, b"ERR", b"killed")
        else:
            replicas.compute()
            assert [replicas.commit()] == serial.apply(command)
        read = draw(READS)
        assert replicas.first.query(read, 0, is_local=True) == serial.first.query(read, 0)
        if rng.random() < 0.3:
            replicas.restart_last()
        if rng.random() < 0.05:
            asyncio.run(replicas.first.checkpoint())
    assert counts[replicas.first] == counts[replicas.stores[-1]]
    assert max(counts[replicas.first]) <= load_count + 1
    replicas.require_equal_rows()
