"""SCAN costs one page and keeps its guarantees, on replicas that differ in their checkpoints."""

import asyncio
import random

import pytest

from quorate.node.store import Command, Limits, MemoryBase, transaction
from quorate.node.store.runs import Gaps
from quorate.node.store.state import ordered_keys, scan_cursors
from quorate.node.store.state.ordered_keys import keys_in_order, live_keys
from tests.searches import search

LIMITS = Limits(system_database=15, expire_count_max=3)
SCRIPT = b"return redis.call('SCAN', tostring(tonumber(ARGV[1])), 'COUNT', ARGV[2])"


class Replicas:
    """Stores that apply the same commands, including those that their queries ask for."""

    def __init__(self, drive, count=2):
        self.all, self.wanted, self.logged_count = [drive(LIMITS) for _ in range(count)], [], 0

    def send(self, command):
        first, *others = (one.send(command) for one in self.all)
        assert all(other == first for other in others), command
        return first

    def do(self, *args):
        return self.send(Command(0, [arg if isinstance(arg, bytes) else str(arg).encode() for arg in args]))

    def fill(self, keys):
        self.do("MSET", *(word for key in keys for word in (key, b"v")))

    def scan(self, how, cursor, count, place=0):
        if how == "script":
            return self.do("EVAL", SCRIPT, 0, cursor, count)
        command = Command(0, [b"SCAN", cursor, b"COUNT", b"%d" % count])
        if how != "query":
            return self.send(command) if how == "log" else self.send(transaction(0, [], [command]))[0]
        store = self.all[place].store
        store.on_query_write = self.wanted.append
        reply = store.query(command, 0)
        while self.wanted:
            self.logged_count += 1
            self.send(self.wanted.pop())
        return reply

    def checkpoint(self, place, *, restarts=False):
        asyncio.run(self.all[place].store.checkpoint())
        if restarts:
            self.all[place].restart()

    def pass_time(self, span_ms):
        for one in self.all:
            one.now_ms += span_ms
        self.do("QUORATE.TICK")


@pytest.fixture
def rows(monkeypatch):
    """The stored rows that were read in order."""
    seen, scan = [], MemoryBase.scan
    monkeypatch.setattr(MemoryBase, "scan", lambda *args: (seen.append(row) or row for row in scan(*args)))
    return seen


@pytest.fixture
def small_steps(monkeypatch):
    monkeypatch.setattr(ordered_keys, "_GAP_KEY_COUNT", 2)
    monkeypatch.setattr(ordered_keys, "_STEP_KEY_COUNT_MAX", 4)


def names(numbers):
    return [b"k%05d" % number for number in numbers]


@pytest.mark.usefixtures("small_steps")
@pytest.mark.parametrize("seed", search(range(24), quick_count=2))
def test_a_scan_returns_every_lasting_key_once_however_it_continues(drive, seed):
    rng, replicas = random.Random(seed), Replicas(drive)
    lasting = set(names(range(0, 900, rng.choice([7, 90]))))
    replicas.fill(names(range(900)))
    replicas.checkpoint(0)
    cursor, found, count = b"0", [], rng.choice([1, 3, 10])
    while True:
        first = rng.randrange(900)
        some = [key for key in names(range(first, first + rng.choice([1, 150]))) if key not in lasting] or [b"x"]
        match rng.randrange(12):
            case 0 | 1:
                replicas.do("DEL", *some, *(key for key in found[-1:] if key not in lasting))
            case 2:
                replicas.fill(some[:5])
            case 3:
                replicas.send(transaction(0, [], [Command(0, [b"PEXPIRE", key, b"5"]) for key in some]))
                replicas.pass_time(10)
            case 4:
                replicas.checkpoint(rng.randrange(2), restarts=rng.random() < 0.5)
        cursor, keys = replicas.scan(rng.choice(["query", "query", "log", "multi", "script"]), cursor, count, first % 2)
        assert len(keys) <= count and int(cursor) < 1 << 53
        assert not keys or replicas.all[0].ask(f"EXISTS {b' '.join(keys).decode()}", wall_ms=0) == len(keys)
        found += keys
        if cursor == b"0":
            break
    assert found == sorted(set(found)) and lasting <= set(found)


@pytest.mark.usefixtures("small_steps")
@pytest.mark.parametrize("seed", search(range(24), quick_count=2))
def test_gaps_hide_no_key(drive, seed):
    """Keys come back into gaps by writes, and by transactions that are undone."""
    rng, replicas, model = random.Random(seed), Replicas(drive, 1), set()
    space, listing = replicas.all[0].store.spaces[0], Command(0, [b"KEYS", b"*"])
    for _ in range(120):
        first = rng.randrange(100)
        some = names(range(first, first + rng.choice([1, 3, 40])))
        expiries = [Command(0, [b"PEXPIRE", key, b"5"]) for key in some]
        match rng.randrange(9):
            case 0 | 1 | 2:
                replicas.fill(some)
                model |= set(some)
            case 3 | 4:
                replicas.do("DEL", *some)
                model -= set(some)
            case 5:
                replicas.send(transaction(0, [], expiries))
                replicas.pass_time(10)
                model -= set(some)
            case 6 | 7:
                steps = [Command(0, [b"DEL", *some]), listing, Command(0, [b"INCRBY", b"a", b"x"])]
                replicas.send(transaction(0, [], steps, is_atomic=True))
            case 8:
                replicas.checkpoint(0)
        assert list(keys_in_order(space, some[0], some[-1])) == sorted(model & set(some[:-1]))
        assert list(keys_in_order(space)) == sorted(model)
        assert len(list(live_keys(space, b"", None))) == space.count
        assert replicas.do("RANDOMKEY") in (model or {None})


def test_gaps_merge_and_shrink():
    gaps = Gaps()
    for start, end in ((b"b", b"d"), (b"f", b"h"), (b"d", b"f")):
        gaps.add(start, end)
    assert [gaps.skip(key) for key in (b"a", b"b", b"g", b"h")] == [b"a", b"h", b"h", b"h"]
    gaps.exclude([b"a", b"c", b"e", b"x"])
    assert [gaps.skip(key) for key in (b"b", b"c", b"e", b"f")] == [b"c", b"c", b"e", b"h"]


@pytest.mark.parametrize("how", ["query", "log", "multi", "script"])
def test_a_page_reads_few_rows_also_after_its_key_is_deleted(drive, rows, how):
    replicas = Replicas(drive, 1)
    replicas.fill(names(range(3_000)))
    cursor, _keys = replicas.scan("query", b"0", 2_000)
    replicas.do("DEL", *names((1_999, 2_000)))
    replicas.checkpoint(0, restarts=True)
    rows.clear()
    assert replicas.scan(how, cursor, 10)[1] == names(range(2_001, 2_011))
    assert len(rows) < 40


@pytest.mark.parametrize("is_expired", [False, True])
def test_a_long_run_of_invisible_keys_is_passed_once(drive, rows, is_expired):
    replicas = Replicas(drive, 1)
    replicas.fill(names(range(3_001)))
    if is_expired:
        replicas.send(transaction(0, [], [Command(0, [b"PEXPIRE", key, b"5"]) for key in names(range(3_000))]))
    replicas.checkpoint(0)
    replicas.pass_time(10) if is_expired else replicas.do("DEL", *names(range(3_000)))
    assert replicas.do("KEYS", "k*") == names([3_000])
    rows.clear()
    assert replicas.do("KEYS", "k*") == names([3_000])
    assert replicas.scan("log", b"0", 10)[1] == ([] if is_expired else names([3_000]))
    assert len(rows) < 200


@pytest.mark.usefixtures("small_steps")
def test_a_query_ends_its_page_among_deleted_keys(drive, rows):
    replicas = Replicas(drive, 1)
    replicas.fill(names(range(500)))
    replicas.checkpoint(0)
    replicas.do("DEL", *names(range(499)))
    rows.clear()
    cursor, keys = replicas.scan("query", b"0", 10)
    assert keys == [] and len(rows) < 30
    assert replicas.scan("log", cursor, 10) == [b"0", names([499])]


def test_few_pages_write_to_the_log_and_none_changes_the_revision(drive):
    replicas = Replicas(drive, 1)
    replicas.fill(names(range(2_000)))
    for _ in range(2):
        cursor, page_count = b"0", 1
        while (cursor := replicas.scan("query", cursor, 10)[0]) != b"0":
            page_count += 1
        assert (page_count, replicas.logged_count, replicas.all[0].store.revision) == (200, 10, 1)


def test_plans_have_bounded_room_and_a_forgotten_cursor_starts_again(drive, monkeypatch):
    monkeypatch.setattr(scan_cursors, "_ROW_COUNT", 1)
    replicas = Replicas(drive, 1)
    replicas.fill(names(range(100)))
    cursor, _keys = replicas.scan("log", b"0", 50)
    for count in range(1, 9):
        replicas.scan("log", b"0", count)
    assert replicas.scan("log", cursor, 1)[1] == names([0])
    assert replicas.all[0].store.spaces[15].count == 1


def test_a_query_continues_while_the_log_cannot_be_written(driven):
    driven.do("MSET a 1 b 1 c 1")
    cursor, _keys = driven.ask("SCAN 0 COUNT 2")
    assert driven.ask(f"SCAN {int(cursor)}") == [b"0", [b"c"]]


def test_a_scan_ends_although_keys_arrive_ahead_of_it_faster(drive):
    replicas, cursor = Replicas(drive, 1), b"0"
    replicas.fill(names(range(60)))
    for first in range(0, 6_000, 30):
        cursor, _keys = replicas.scan("log", cursor, 20)
        if cursor == b"0":
            break
        replicas.fill(names(range(first + 60, first + 90)))
        replicas.do("DEL", *names(range(first, first + 30)))
    assert cursor == b"0"


def test_format_2_has_its_old_cursors_and_stores_no_plan(driven):
    driven.store.set_initial_format(2)
    driven.do("MSET a 1 b 1 c 1")
    assert driven.do("SCAN 0 COUNT 2") == [b"%d" % ordered_keys.fingerprint(b"b"), [b"a", b"b"]]
    assert driven.do(f"SCAN {ordered_keys.fingerprint(b'b')}") == [b"0", [b"c"]]
    assert driven.store.key_count == 3


def test_a_key_that_is_written_among_expired_ones_is_listed(drive):
    replicas = Replicas(drive, 1)
    replicas.fill(names(range(200)))
    replicas.send(transaction(0, [], [Command(0, [b"PEXPIRE", key, b"5"]) for key in names(range(200))]))
    replicas.pass_time(10)
    assert replicas.do("KEYS", "*") == []
    replicas.fill(names([120]))
    assert replicas.do("KEYS", "*") == names([120])


def test_new_keys_do_not_push_old_ones_out_of_a_planned_page(drive):
    replicas = Replicas(drive, 1)
    replicas.fill(names(range(0, 100, 2)))
    cursor, _keys = replicas.scan("query", b"0", 5)
    replicas.fill(names([11, 13]))
    cursor, keys = replicas.scan("query", cursor, 5)
    assert keys + replicas.scan("query", cursor, 5)[1] == names([10, 11, 12, 13, 14, 16, 18, 20, 22, 24])


def test_an_applied_scan_ignores_plans_that_only_one_node_knows(drive):
    replicas = Replicas(drive)
    replicas.fill(names(range(3)))
    cursor, _keys = replicas.all[0].ask("SCAN 0 COUNT 2")
    assert replicas.scan("log", cursor, 10) == [b"0", names(range(3))]
