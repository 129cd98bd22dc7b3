"""Tables in ranges on simulated servers: reverse pages, and large commits while clients and nodes fail."""

import asyncio
import contextlib
import itertools
import random
import time

import pytest

import quorate.sync
from quorate import sql
from quorate.client.ranges import transaction
from quorate.kernel import seconds
from quorate.kernel.errors import Refused
from quorate.node.server import Keyspace, Placement
from quorate.protocols.transactions import END, Scan, versions
from quorate.races.cluster.cluster import SimCluster
from quorate.sim import World
from quorate.sql.tables import commits
from tests.sim.test_ranges import simulated

pytestmark = pytest.mark.slow


@simulated()
async def test_a_reverse_page_has_the_last_rows_of_a_scan(bed, monkeypatch):
    """The keys are at the bounds of ranges and of their length; some are stored, some deleted, some too new."""
    keys, rng = [b"", b"a", b"a" + b"\xff" * 479, b"b", b"b\0", b"b\1", b"bb", b"c", b"c\0", b"d"], random.Random(1)
    await bed.fill(keys + [b"%d" % number for number in range(1_000)], "stored")
    await asyncio.sleep(2)
    assert all(part.copies.table.change_count < 1_000 for part in bed.parts()), "a checkpoint has stored the keys"
    await bed.fill([b"b\1", b"d"], None)
    await bed.fill([b"a", b"ba"], "changed")
    tx = await bed.shop.transaction().__aenter__()
    await tx.get(b"a")
    await bed.fill([b"bb", b"e"], "too new")
    tx.put(b"b", "own")
    tx.delete(b"c\0")
    monkeypatch.setattr(versions, "_PAGE_KEY_COUNT", 3)
    rows = [row async for row in tx.scan(start=b"999")]
    for start, end in [(b"999", b"z"), *(sorted(rng.sample(keys[1:], 2)) for _ in range(30))]:
        limit = rng.choice([1, 2, 99])
        assert await tx.reverse_page(start, end, limit) == [row for row in rows if start <= row[0] < end][::-1][:limit]
    assert await tx.reverse_page(b"", b"0", 9) == [(b"", b"stored")]
    with pytest.raises(Refused, match="in reverse"):
        await bed.shop._channel.ask(Scan(b"", END, 0, 1, since=0, is_reverse=True))


class Counters:
    """Each transaction adds 1 to one or all of eight indexed counters, and logs how much it added."""

    def __init__(self, url, seed):
        self.url, self.rng = url, random.Random(seed)
        self.outcomes, self.wrong, self.is_done = {}, [], False

    @contextlib.contextmanager
    def connection(self):
        with quorate.sync.connect(self.url) as db:
            yield sql.connect(db.ranges("shop"))

    def create(self):
        with self.connection() as tables, tables:
            tables.execute("CREATE TABLE t (id INT PRIMARY KEY, n INT)")
            tables.execute("CREATE INDEX by_n ON t (n)")
            tables.execute("CREATE TABLE log (id INT PRIMARY KEY, added INT)")
            tables.executemany("INSERT INTO t VALUES (?, 0)", [[number] for number in range(8)])

    def check(self, tables):
        with tables:
            rows, log = list(tables.execute("SELECT n, id FROM t")), dict(tables.execute("SELECT * FROM log"))
            indexed = list(tables.execute("SELECT n, id FROM t ORDER BY n DESC, id DESC"))
        if indexed != sorted(rows, reverse=True) or sum(n for n, _id in rows) != sum(log.values()):
            self.wrong.append((rows, indexed, log))
        return log

    def work(self):
        with self.connection() as tables:
            while not self.is_done:
                number, where = len(self.outcomes), self.rng.choice(["n >= 0", f"id = {self.rng.randrange(8)}"])
                self.outcomes[number] = None
                try:
                    with tables:
                        added = tables.execute(f"UPDATE t SET n = n + 1 WHERE {where}").rowcount
                        tables.execute("INSERT INTO log VALUES (?, ?)", [number, added])
                    self.outcomes[number] = True
                except sql.OperationalError as cause:
                    self.outcomes[number] = None if isinstance(cause, sql.CommitUnknown) else False
                with contextlib.suppress(sql.OperationalError):
                    self.check(tables)
                time.sleep(self.rng.random() / 2)

    def finish(self):
        with self.connection() as tables:
            tables.autocommit = True
            tables.execute("UPDATE t SET n = n")
            return self.check(tables)


@pytest.fixture
def simulate(patched_once, monkeypatch):
    """Return a function that runs a test on new counters. A transaction that changes all of them is large."""
    monkeypatch.setattr(transaction, "KEY_COUNT_MAX", 15)
    monkeypatch.setattr(commits, "_PART_KEY_COUNT", 13)
    monkeypatch.setattr(commits, "_PATIENCE_S", 0.3)

    def run(seed, test):
        async def main():
            await asyncio.sleep(3)
            await world.result(world.host("first").launch_sync(counters.create))
            await test(world, cluster, counters)

        with World(seed, patch=True, order="fifo") as world:
            keyspace = Keyspace(Placement("range", split_at=("sql:\3t", "sql:s")))
            cluster = SimCluster(world, node_count=3, keyspaces={"shop": keyspace})
            cluster.start()
            counters = Counters("quorate://" + ",".join(str(cluster.address_of(place)) for place in range(3)), seed)
            world.run(main(), timeout=seconds(600))

    return run


@pytest.mark.long
@pytest.mark.parametrize("seed", range(30))
def test_large_commits_are_atomic_while_clients_and_nodes_fail(simulate, seed):
    async def test(world, cluster, counters):
        clients = [world.host(f"client-{number}") for number in range(3)]
        for client in clients:
            client.launch_sync(counters.work)
        for _ in range(10):
            await asyncio.sleep(counters.rng.random())
            host = counters.rng.choice(clients * 3 + cluster.hosts)
            host.power_cut()
            host.restart()
        counters.is_done = True
        await asyncio.sleep(12)
        log = await world.result(world.host("last").launch_sync(counters.finish))
        assert not counters.wrong
        assert all(outcome in (None, number in log) for number, outcome in counters.outcomes.items())
        assert 8 in log.values()

    simulate(seed, test)


@pytest.mark.long
@pytest.mark.parametrize("text", ["UPDATE t SET n = n + 1", "CREATE INDEX i ON t (n, id)"])
def test_other_writers_neither_starve_a_change_of_the_schema_key_nor_fail(simulate, text):
    async def test(world, _cluster, counters):
        def write():
            with counters.connection() as tables:
                tables.autocommit = text.startswith("CREATE")  # a new schema fails open transactions
                while not counters.is_done and (number := next(numbers)) < 400:
                    tables.execute("INSERT INTO log VALUES (?, 0)", [number])
                    tables.commit()

        def change():
            with counters.connection() as tables, tables:
                tables.execute(text)
            counters.is_done = True

        numbers = itertools.count()
        writers = [world.host(f"writer-{number}").launch_sync(write) for number in range(12)]
        await asyncio.sleep(0.05)
        await world.result(world.host("changer").launch_sync(change))
        assert next(numbers) < 400
        for writer in writers:
            await world.result(writer)

    simulate(1, test)
