"""Log time follows clocks that are set back or ahead, in the same way on every replica."""

import asyncio
import random

import msgspec
import pytest

from quorate.node.server.raft_recovery import SYSTEM_DB, founding_mark, open_state
from quorate.node.store import NEEDS_LOG, RAISE_FORMAT, Command, MemoryBase
from quorate.node.store.state.log_time import PROVISIONAL, SET_BACK

NOW = 1_800_000_000_000
HOUR = 3_600_000
YEAR = 365 * 24 * HOUR


class Log:
    def __init__(self, number=3):
        self.store = open_state(MemoryBase(), initial_format=number)

    def flagged(self, stamp):
        is_back = self.store.format >= 3 and 0 < stamp % PROVISIONAL < self.store.date_ms - 2_000
        return stamp | SET_BACK * is_back

    def at(self, stamp, *lines, db=0):
        commands = [Command(db, line.encode().split()) for line in lines]
        return self.store.apply(self.store.applied_index + 1, self.flagged(stamp), commands)

    def restart(self):
        asyncio.run(self.store.checkpoint())
        self.store = open_state(self.store.base)


def test_after_a_step_back_locks_expire_and_dates_are_right():
    log = Log()
    log.at(NOW + YEAR, "SET old v PX 30000", "SET gone v PX 1")
    log.at(NOW + YEAR + 2_000)
    log.at(NOW, "SET lock v PX 500", f"SET session v PXAT {NOW + HOUR}", "SET k v", f"PEXPIREAT k {NOW + 600}")
    log.restart()
    assert log.store.next_expiry_ms() == NOW + 500
    assert log.store.query(Command(0, [b"GET", b"lock"]), NOW + 499) == b"v"
    assert log.store.query(Command(0, [b"GET", b"lock"]), NOW + 500) is NEEDS_LOG
    assert log.store.query(Command(0, [b"GET", b"lock"]), 0) == b"v"
    assert log.at(NOW + 500, "EXISTS lock gone", "PTTL k", "PTTL old") == [0, 100, 27_500]
    assert log.at(NOW + 500, "PEXPIRETIME session", "XADD s * a b") == [NOW + HOUR, b"%d-0" % (NOW + 500)]
    script = Command(0, [b"EVAL", b"return redis.call('TIME')[1]", b"0"])
    assert log.store.apply(99, NOW + 500, [script]) == [b"%d" % (NOW // 1_000)]


def test_an_entry_without_a_stamp_a_late_batch_and_a_small_step_back_change_nothing():
    log = Log()
    log.at(NOW, "SET k v PX 5000")
    assert log.at(0, "PTTL k") == log.at(NOW - 2_000, "PTTL k") == [5_000]
    for index, stamp in enumerate((NOW - 30_000, NOW - 20_000), 10):
        log.store.apply(index, stamp, [])
    assert log.at(NOW + 1, "PTTL k") == [4_999]
    assert log.at(NOW + 1, "PEXPIRETIME k") == [NOW + 5_000]


def test_keys_from_before_a_wrong_step_keep_their_date_and_version(monkeypatch):
    monkeypatch.setattr("quorate.node.store.state.expiry_index.SWEEP_KEY_COUNT", 2)
    log = Log()
    for db in (0, 3):
        log.at(NOW, *(f"SET k{number} v PXAT {NOW + 2 * YEAR}" for number in range(5)), "SET plain v", db=db)
    log.at(NOW + YEAR, "SET lock v PX 30000")
    log.at(NOW)
    while log.store.next_expiry_ms() <= NOW:
        log.restart()
        log.at(NOW)
    log.restart()
    for db in (0, 3):
        assert log.at(NOW, *(f"PEXPIRETIME k{number}" for number in range(5)), db=db) == [NOW + 2 * YEAR] * 5
    assert log.at(NOW, "PTTL lock", "QUORATE.GET k0") == [30_000, [b"v", 1]]


@pytest.mark.parametrize("flag", [0, PROVISIONAL])
def test_a_clock_that_was_behind_expires_nothing_when_it_returns(flag):
    log = Log()
    log.at(NOW, "SET before v PX 60000")
    log.at(NOW - YEAR, "SET during v PX 60000", f"SET dated v PXAT {NOW + 60_000}")
    log.at(NOW - YEAR + 1_000 | flag)
    log.restart()
    assert log.at(NOW + 1_000, "PTTL before", "PTTL during", "PTTL dated") == [59_000] * 3


def test_keys_written_by_a_clock_that_was_behind_do_not_lose_the_downtime_before_them():
    log = Log()
    log.at(NOW, "SET before v PX 60000")
    log.at(NOW - YEAR, "SET during v PX 60000")
    assert log.at(NOW + HOUR, "PTTL during", "EXISTS before") == [60_000, 0]


@pytest.mark.parametrize("step_ms", [5_000, YEAR])
def test_a_pause_after_a_step_back_counts_as_time(step_ms):
    log = Log()
    log.at(NOW + step_ms)
    log.at(NOW, "SET k v PX 60000")
    assert log.at(NOW + HOUR, "EXISTS k") == [0]


def test_an_idle_leader_does_not_mistake_its_silence_for_the_return_of_a_clock():
    log = Log()
    log.at(NOW + 10_000)
    log.at(NOW, "SET k v PX 60000")
    for stamp in range(NOW, NOW + 30_000, 50):
        if log.store.needs_entry(stamp):
            log.at(stamp)
    assert log.at(NOW + 30_000, "PTTL k") == [30_000]
    assert log.store.applied_index < 10


def test_a_confirmed_step_ahead_spares_the_keys_that_were_written_after_the_jump():
    log = Log()
    log.at(NOW, "SET short v PX 60000", f"SET long v PX {9 * HOUR}")
    log.at(NOW | PROVISIONAL, "SET lock v PX 60000", f"SET dated v PXAT {NOW + 9 * HOUR}")
    log.restart()
    replies = log.at(NOW + 8 * HOUR, "EXISTS short", "PTTL long", "PTTL lock", "PTTL dated")
    assert replies == [0, HOUR, 60_000, HOUR]


def test_before_format_3_log_time_waits_and_the_checkpoint_is_unchanged():
    log = Log(2)
    log.at(NOW + YEAR)
    log.at(NOW, "SET lock v PX 500", f"SET session v PXAT {NOW + HOUR}")
    assert log.at(NOW + HOUR // 2, "PTTL lock", "EXISTS session") == [500, 0]
    assert not log.store.needs_entry(NOW)
    log.restart()
    assert len(msgspec.msgpack.decode(log.store.base.meta)) == 9, "it ends with the removals"


@pytest.mark.parametrize("way", ["finalize", "restore"])
def test_a_state_of_format_2_recovers_in_format_3(way):
    log = Log(2)
    log.at(NOW + YEAR)
    log.at(NOW, "SET lock v PX 500")
    if way == "restore":
        asyncio.run(founding_mark(log.store, (1,)))
    else:
        log.at(NOW, f"{RAISE_FORMAT.decode()} 3", db=SYSTEM_DB)
    log.restart()
    assert log.store.needs_entry(log.flagged(NOW))
    assert log.at(NOW, "PTTL lock") == [500]
    assert log.store.elapsed_ms == NOW, "delayed jobs continue from the last stamp"
    assert log.at(NOW + 500, "EXISTS lock") == [0]


@pytest.mark.parametrize("seed", range(8))
def test_with_any_stamps_a_restart_changes_nothing_and_no_key_returns(seed, monkeypatch):
    monkeypatch.setattr("quorate.node.store.state.expiry_index.SWEEP_KEY_COUNT", 3)
    rng, steady, restarted, absent = random.Random(seed), Log(), Log(), set()
    now, error, flag = NOW, 0, 0
    for number in range(60):
        now += rng.choice((1, 500, 5_000))
        if rng.random() < 0.3:
            error, flag = rng.choice((0, 0, 9_000, -9_000, YEAR, -YEAR)), rng.choice((0, PROVISIONAL))
        ttl = rng.choice((700, 20_000, 3 * YEAR))
        lines = [f"SET k{number} v " + rng.choice((f"PX {ttl}", f"PXAT {now + ttl}"))]
        lines += [f"PEXPIRETIME k{old}" for old in range(number + 1)]
        replies = steady.at(now + error | flag, *lines)
        assert restarted.at(now + error | flag, *lines) == replies
        assert absent <= (absent := {old for old, reply in enumerate(replies[1:]) if reply == -2})
        assert 0 <= steady.store.date_ms - (now + error) <= 2_000
        if rng.random() < 0.2:
            restarted.restart()
