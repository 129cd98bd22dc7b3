"""FLUSHDB KEEPSERVICES, and what a flush logs."""

import asyncio
import logging
import random
from itertools import product

import pytest

from quorate.kernel import errors
from quorate.node.store import OK, Command, KeyValueStore, Limits, MemoryBase, transaction
from quorate.node.store.state.ordered_keys import keys_in_order, live_keys

KEYS = ["a", "quorate", "quorate:", "quorate:q:1", "quorate:q:2", "quorate:w", "quorate;", "z"]
SHAPES = ["SET {} v", "SET {} v PX 40", "SET {} v PX 9000", "DEL {}", "RPUSH {}l x", "LPOP {}l", "PERSIST {}"]


class FailingBase(MemoryBase):
    """Takes some turns for a checkpoint, which may fail."""

    fails = False

    async def checkpoint(self, changes, meta, erasures=()):
        for _ in range(20):
            await asyncio.sleep(0)
        if self.fails:
            raise errors.DiskFull("full")
        await super().checkpoint(changes, meta, erasures)


class OldBase(FailingBase):
    """Overrides `checkpoint` with the arguments of earlier releases."""

    async def checkpoint(self, changes, meta):
        await super().checkpoint(changes, meta)


def content(store):
    space = store.spaces[0]
    keys = list(keys_in_order(space))
    assert space.count == len(list(live_keys(space, b"", None)))
    assert all(space.find(key.encode()) is None for key in KEYS if key.encode() not in keys)
    entries = [space.find(key) for key in keys]
    counts = space.count, space.expiring_count, space.service_count, space.service_expiring_count
    return keys, [(list(entry.value), entry.expires_ms) for entry in entries], counts, store.next_expiry_ms()


@pytest.mark.parametrize(("base", "seed"), [*product([FailingBase], range(12)), *product([OldBase], range(4))])
def test_sparing_services_equals_deleting_all_other_keys(drive, base, seed):
    """Also during checkpoints that succeed or fail, in undone transactions, and after restarts."""
    limits = Limits(system_database=15, cache_bytes_max=1 if seed % 2 else 1 << 20)
    rng, model, driven = random.Random(seed), drive(Limits(system_database=15)), drive(limits)
    driven.base = base()
    driven.restart()
    erase = Command(15, [b"FLUSHALL"])

    def step():
        model.now_ms = driven.now_ms = driven.now_ms + 3
        line = rng.choice(SHAPES).format(rng.choice(KEYS))
        match rng.randrange(30):
            case 0 | 1 | 2:
                model.do("QUORATE.TICK")
                others = [key for key in keys_in_order(model.store.spaces[0]) if not key.startswith(b"quorate:")]
                model.send(Command(0, [b"DEL", b"none", *others]))
                versions = driven.do("QUORATE.SCAN quorate: quorate; 100")
                assert driven.do(["FLUSHDB", "FLUSHALL"][seed // 2 % 2]) == OK
                assert driven.do("QUORATE.SCAN quorate: quorate; 100") == versions
            case 3:
                assert model.send(erase) == driven.send(erase)
            case 4 | 5:
                lines = ["FLUSHDB KEEPSERVICES", line, "RPUSH quorate:wl y", "INCRBY a text"]
                versions = driven.do("QUORATE.SCAN ~ ~ 100")
                driven.send(transaction(0, [], [driven.command(one) for one in lines], is_atomic=True))
                assert driven.do("QUORATE.SCAN ~ ~ 100") == versions
                model.do("QUORATE.TICK")
            case _:
                assert model.do(line) == driven.do(line)
        driven.store.tidy()
        assert content(driven.store) == content(model.store)

    async def run():
        for _ in range(12):
            driven.base.fails = rng.random() < 0.3
            task = asyncio.create_task(driven.store.checkpoint())
            while not task.done():
                if rng.random() < 0.4:
                    step()
                await asyncio.sleep(0)
            assert (task.exception() is not None) == driven.base.fails
            for _ in range(rng.randrange(12)):
                step()
            if rng.random() < 0.4:
                driven.base.fails = False
                await driven.store.checkpoint()
                driven.restart()
                assert content(driven.store) == content(model.store)

    asyncio.run(run())


def test_only_removed_keys_are_reported(driven):
    driven.do("MSET a 1 quorate:q 1 z 1")
    driven.do("SET quorate:q 1", db=1)
    changes = []
    driven.store.on_change = changes.append
    assert [driven.do("FLUSHDB async keepservices", db=db) for db in (0, 1)] == [OK, OK]
    assert [(change.db, change.key) for change in changes] == [(0, b"a"), (0, b"z"), (1, b"quorate:q")]


def test_a_script_spares_services_from_format_3_on(drive):
    for number, kept in ((2, []), (3, [b"quorate:q"])):
        driven = drive()
        driven.store.set_initial_format(number)
        driven.do("MSET a 1 quorate:q 1")
        assert (driven.do("EVAL redis.call('flushdb') 0"), driven.ask("KEYS *")) == (None, kept)


def test_the_option_is_a_syntax_error_elsewhere(driven):
    for line in ("FLUSHALL KEEPSERVICES", "FLUSHDB KEEPSERVICES SYNC", "FLUSHDB SYNC SYNC KEEPSERVICES"):
        assert driven.do(line).text == "syntax error"
    old = KeyValueStore(MemoryBase())
    old.set_initial_format(2)
    assert old.apply(1, 0, [driven.command("FLUSHDB KEEPSERVICES")])[0].text == "syntax error"


def test_a_flush_logs_the_services_that_it_removed_unless_it_is_undone(drive, caplog):
    caplog.set_level(logging.INFO)
    driven = drive(Limits(system_database=15))
    driven.store.set_initial_format(6)  # later, no transaction can erase them
    driven.do("MSET a 1 quorate:queue:{m}:1 1 quorate:queue:{m}:2 1 quorate:workflow:x 1")
    script = driven.command("EVAL redis.call('flushall') 0")
    driven.send(transaction(0, [], [script, driven.command("INCRBY a text")], is_atomic=True))
    driven.do("FLUSHDB KEEPSERVICES")
    driven.send(transaction(0, [], [script]))
    kinds = "2 keys quorate:queue:*, 1 keys quorate:workflow:*"
    assert [(record.levelname, record.getMessage()) for record in caplog.records] == [
        ("INFO", "FLUSHDB at log index 3 removed 1 keys of database 0 and kept 3 keys of services"),
        ("WARNING", f"FLUSHALL at log index 4 removed 3 keys of database 0, including the state of services: {kinds}"),
    ]


def test_a_large_flush_reads_no_keys_and_is_reported_once(drive, monkeypatch):
    """Neither the removed keys nor the spared ones."""
    driven, changes = drive(), []
    driven.do("MSET " + " ".join(f"k{one} 1 quorate:{one} 1" for one in range(1_001)))
    asyncio.run(driven.store.checkpoint())
    driven.restart()
    driven.store.on_change = changes.append
    monkeypatch.setattr(driven.base, "scan", lambda start, end: iter(()) if start > b"\x20" else pytest.fail("a scan"))
    assert (driven.do("FLUSHDB KEEPSERVICES"), driven.ask("DBSIZE")) == (OK, 1_001)
    assert [(change.db, change.kind) for change in changes] == [(0, "flush")]
