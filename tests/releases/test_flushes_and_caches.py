"""Logs with flushes and the entries of a cache keep their meaning: every reply, and every stored row.

`python -m tests.releases.test_flushes_and_caches` writes the file of the newest format; 0.6.0 wrote that of format 6.
"""

import lzma
from pathlib import Path

import pytest
from msgspec import msgpack

from quorate.kernel import FORMAT
from quorate.node.server.raft_recovery import SYSTEM_DB, open_state
from quorate.node.store import BATCHES, Batch, Command, MemoryBase
from tests.releases.test_long_commands import INCREMENT, SCRIPT, apply, checkpoint

FILL = "MSET quorate:job 1 order 1 django:{a:}:old 1 django:{a:}:django.contrib.sessions.cacheX 1"
# A line that begins with `!` is for the system database.
LINES = [
    *(FILL, "FLUSHDB", "DBSIZE", FILL, "FLUSHALL", "DBSIZE", FILL, "EVAL redis.call('flushall') 0", "DBSIZE"),
    *(FILL, "!QUORATE.EVICT", "!QUORATE.MAXMEMORY SET maxmemory-cache 300", "SET django:{a:}:new 1", "DBSIZE"),
    *("!FLUSHALL", "DBSIZE"),
]


def path_of(number):
    return Path(__file__).with_name(f"flushes-and-caches-{number}.xz")


def batch_of(line):
    command = Command(SYSTEM_DB if line.startswith("!") else 0, line.removeprefix("!").encode().split())
    return BATCHES.encode(Batch([command]))


def write_file():
    store = open_state(MemoryBase())
    log = [[batch, apply(store, 1, batch), checkpoint(store)] for batch in map(batch_of, LINES)]
    path_of(FORMAT).write_bytes(lzma.compress(msgpack.encode(log)))


@pytest.mark.parametrize(("number", "key_counts"), [(6, [0, 0, 0, 5, 0]), (7, [1, 1, 1, 4, 0])])
def test_each_entry_leads_from_its_checkpoint_to_the_next(number, key_counts):
    log, base = msgpack.decode(lzma.decompress(path_of(number).read_bytes())), MemoryBase()
    assert [replies[0] for batch, replies, _ in log if b"DBSIZE" in batch] == key_counts
    for batch, replies, (meta, rows) in log:
        store = open_state(base, initial_format=number)
        assert msgpack.encode(apply(store, 1, batch)) == msgpack.encode(replies)
        assert checkpoint(store) == [meta, rows]
        base = MemoryBase(meta, rows.items())


def test_the_step_to_format_7_runs_a_parked_command_again():
    store = open_state(MemoryBase(), initial_format=6)
    apply(store, 1, BATCHES.encode(Batch([INCREMENT, Command(0, [b"EVAL", SCRIPT, b"0"])])))
    assert store.parking.parked is not None
    apply(store, 2, batch_of("!QUORATE.FORMAT 7"))
    assert (store.format, store.parking.parked) == (7, None)


if __name__ == "__main__":
    write_file()
