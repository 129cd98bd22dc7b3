"""Pages of etcd's Range at any revision are exact, and cost one page."""

import asyncio
import random

import pytest
from msgspec.msgpack import decode

from quorate.node.store import Limits, MemoryBase, ReplyError, etcd
from quorate.node.store.etcd import counts, keys
from tests.searches import search

m = etcd.messages


class Port:
    def __init__(self, drive):
        self.driven, self.again_count = drive(Limits(system_database=15)), 0

    def write(self, name, request):
        return decode(self.driven.send(etcd.command_of(15, name, request)), type=etcd.METHODS[name].response)

    def put(self, names, value=b""):
        return self.write("Txn", m.Txn(success=[m.Operation(request_put=m.Put(name, value)) for name in names]))

    def read(self, request):
        while isinstance(
            reply := self.driven.store.query(etcd.command_of(15, "Range", request, is_read=True), 0), ReplyError
        ):
            assert reply.code == etcd.AGAIN
            self.again_count += 1
        return decode(reply, type=m.RangeResponse)


def name(number):
    return b"k%05d" % number


@pytest.mark.parametrize("seed", search(range(16), quick_count=2))
def test_pages_and_counts_are_those_of_their_revision(drive, monkeypatch, seed):
    for module in (counts, keys):
        monkeypatch.setattr(module, "BLOCK_KEY_COUNT", 2)
    monkeypatch.setattr(counts, "WORK_KEY_COUNT", 30)
    rng, port, model, states = random.Random(seed), Port(drive), {}, {}
    for step in range(100):
        first = rng.randrange(200)
        some = [name(number) for number in range(first, first + rng.choice([1, 5, 60]))]
        if rng.random() < 0.65:
            response = port.put(some, b"%d" % step)
            model |= dict.fromkeys(some, b"%d" % step)
        else:
            response = port.write("DeleteRange", m.Delete(some[0], some[-1] + b"\0"))
            model = {key: value for key, value in model.items() if key not in some}
        states[response.header.revision] = sorted(model.items())
        if step % 40 == 39:
            asyncio.run(port.driven.store.checkpoint())
            port.driven.store.reload()
        for revision in (response.header.revision, rng.choice(list(states)[-8:])):
            start, end, limit = (
                name(rng.randrange(150)),
                rng.choice([name(rng.randrange(260)), b"\0"]),
                rng.randint(1, 9),
            )
            wanted = [(key, value) for key, value in states[revision] if start <= key and (key < end or end == b"\0")]
            page = port.read(m.Range(start, end, limit, revision))
            assert [(one.key, one.value) for one in page.kvs] == wanted[:limit]
            assert (page.count, page.more) == (len(wanted), len(wanted) > limit)
    assert port.again_count


def test_a_page_of_the_past_reads_few_rows(drive, monkeypatch):
    port, rows, scan = Port(drive), [], MemoryBase.scan
    for first in range(0, 4_000, 125):
        revision = port.put(map(name, range(first, first + 125))).header.revision
    port.write("DeleteRange", m.Delete(name(1_000), name(1_500)))
    asyncio.run(port.driven.store.checkpoint())
    assert port.read(m.Range(b"k", b"l", revision=revision, count_only=True)).count == 4_000
    port.put([name(9_999)])
    monkeypatch.setattr(MemoryBase, "scan", lambda *args: (rows.append(row) or row for row in scan(*args)))
    page = port.read(m.Range(name(995), b"l", 10, revision))
    assert ([one.key for one in page.kvs], page.count) == (list(map(name, range(995, 1_005))), 3_005)
    assert len(rows) < 500
