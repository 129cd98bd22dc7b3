"""A command with several requests of the etcd port does what they do one by one."""

import asyncio
import random

import pytest
from msgspec.msgpack import decode

from quorate.node.store import Limits, ReplyError, etcd
from quorate.node.store.etcd import history, leases
from tests.searches import search

m = etcd.messages


def send(driven, name, request):
    reply = driven.send(etcd.command_of(15, name, request))
    return None if isinstance(reply, ReplyError) else decode(reply, type=etcd.METHODS[name].response)


def query(driven, name, request):
    reply = driven.store.query(etcd.command_of(15, name, request, is_read=True), 0)
    return None if isinstance(reply, ReplyError) else decode(reply, type=etcd.METHODS[name].response)


def records(driven):
    space = driven.store.spaces[15]
    return space.count, {name: space.value(b"etcd:" + name, bytes) for name in etcd.History(space).names(b"etcd:")}


@pytest.mark.parametrize("seed", search(range(20), quick_count=2))
def test_responses_and_records_are_those_of_single_commands(drive, monkeypatch, seed):
    monkeypatch.setattr(history, "HISTORY_BYTES_MAX", 20_000)
    monkeypatch.setattr(leases, "KEY_COUNT_MAX", 3)
    rng, keys = random.Random(seed), [b"%d" % number for number in range(12)] + [b"k" * history.KEY_BYTES_MAX]
    shared, single = both = [drive(Limits(system_database=15)) for _ in range(2)]
    for driven in both:
        send(driven, "LeaseGrant", m.Grant(600, 1))
    for step in range(20):
        puts = [
            m.Put(rng.choice(keys), rng.randbytes(9), rng.choice([0, 0, 1, 2]), *(rng.random() < 0.2 for _ in range(3)))
            for _ in range(rng.randrange(12))
        ]
        assert send(shared, "PutEach", m.Puts(puts)).responses == [send(single, "Put", one) for one in puts]
        assert records(shared) == records(single)
        reads = [m.Range(key, revision=rng.choice([0, 0, 3 * step]), keys_only=rng.random() < 0.2) for key in keys]
        # An applied Range takes the general steps.
        assert query(shared, "RangeEach", m.Ranges(reads)).responses == [send(single, "Range", one) for one in reads]
        if step % 7 == 3:
            asyncio.run(shared.store.checkpoint())
            shared.store.reload()
        for driven in both:
            send(driven, "DeleteRange", m.Delete(keys[step % 4]))


def test_requests_after_many_bytes_are_skipped(drive):
    """Otherwise one command could block the event loop, or hold a hundred megabytes."""
    driven = drive(Limits(system_database=15))
    send(driven, "Put", m.Put(b"a", bytes(200_000)))
    found = query(driven, "RangeEach", m.Ranges([m.Range(b"a")] * 4)).responses
    assert [one is not None for one in found] == [True, True, False, False]
    found = send(driven, "PutEach", m.Puts([m.Put(b"a", ignore_value=True)] * 4)).responses
    assert [one and one.header.revision for one in found] == [3, 4, None, None]
