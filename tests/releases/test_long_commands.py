"""Logs with long commands keep their meaning: every reply, and every stored row.

`python -m tests.releases.test_long_commands` writes the file of the newest format; f88801c7 wrote that of format 4.
"""

import asyncio
import lzma
from pathlib import Path

import pytest
from msgspec import msgpack

from quorate.kernel import FORMAT
from quorate.node.server.raft_recovery import SYSTEM_DB, open_state
from quorate.node.store import BATCHES, Batch, Command, MemoryBase

SCRIPT = b"""for n = 1, 600 do redis.call('SADD', 'set', math.random(1e6)) end
redis.call('SET', 'time', redis.call('TIME')[1], 'EX', 600)
for n = 1, 18000 do redis.call('INCR', 'n') end
return redis.call('GET', 'n')"""
INCREMENT = Command(0, [b"INCR", b"n"])


def path_of(number):
    return Path(__file__).with_name(f"long-commands-{number}.xz")


def apply(store, origin, batch):
    commands, index = BATCHES.decode(batch).commands, store.applied_index + 1
    store.origin = origin
    replies = store.apply(index, 1_700_000_000_000 + 1_000 * index, commands)
    while len(replies) < len(commands):
        replies += store.proceed(commands[len(replies) :])
    return [reply.reason.name if hasattr(reply, "reason") else reply for reply in replies]


def checkpoint(store):
    asyncio.run(store.checkpoint())
    return [store.base.meta, dict(store.base.scan(b"", None))]


def write_file():
    store, log = open_state(MemoryBase()), []

    def add(origin, *commands):
        batch = BATCHES.encode(Batch(list(commands)))
        log.append([origin, batch, apply(store, origin, batch), checkpoint(store)])

    def step(name, *args):
        return Command(SYSTEM_DB, [b"QUORATE.PARKED", name, b"1", *args])

    add(1, INCREMENT, Command(0, [b"EVAL", SCRIPT, b"0"]), INCREMENT)
    if FORMAT >= 5:
        while not (draft := store.parking.draft()).is_complete:
            draft.step()
            if draft.wanted:
                add(2, step(b"RESERVE", *draft.wanted))
        add(1, step(b"RESUME"), INCREMENT)
        add(2, step(b"READY", b"3"), step(b"COMMIT"), step(b"ABANDON", b"ERR", b"late"))
    add(2, INCREMENT)
    path_of(FORMAT).write_bytes(lzma.compress(msgpack.encode(log)))


@pytest.mark.slow
@pytest.mark.parametrize(("number", "first_replies"), [(4, [1, b"18001", 18002]), (5, [1, "RUNNING", "SKIPPED"])])
def test_each_entry_leads_from_its_checkpoint_to_the_next(number, first_replies):
    log, base = msgpack.decode(lzma.decompress(path_of(number).read_bytes())), MemoryBase()
    assert log[0][2] == first_replies
    for origin, batch, replies, (meta, rows) in log:
        store, long_starts = open_state(base, initial_format=number), []
        store.on_long = lambda starts=long_starts: starts.append(1)
        assert apply(store, origin, batch) == replies
        assert checkpoint(store) == [meta, rows]
        assert bool(long_starts) == ((b"EVAL" if number == 4 else b"COMMIT") in batch)
        base = MemoryBase(meta, rows.items())


if __name__ == "__main__":
    write_file()
