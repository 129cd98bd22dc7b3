"""Runs real SQLite in simulated threads, while clients and nodes fail during commits and collection."""

import asyncio
import contextlib
import itertools
import random
import sqlite3
import time

import quorate.sql
from quorate.api.blocking.database import BorrowedDatabase
from quorate.check.history import Event, History
from quorate.check.txn import check_list_append
from quorate.client import RemoteExecutor
from quorate.kernel import seconds
from quorate.kernel.errors import DiskFull, IndefiniteError, OperationError, TimedOut
from quorate.node.server import Keyspace, Placement, Storage
from quorate.races.cluster.cluster import SimCluster
from quorate.services import Client
from quorate.sim import World, make_env
from quorate.sql.databases import collector, keys, reads
from quorate.sql.databases.store import cache_of, store_of
from quorate.sqlbase.core import layout, versions

LAYOUT = layout.Layout("app")
CROWDED_SEED = 100
REFUSING_SEED = 200
# The kinds of runs repeat after this many seeds.
SEED_PERIOD = 300


def is_in_the_way(sql, number):
    try:
        sql.execute("INSERT INTO claims VALUES (?)", [number])
    except sqlite3.IntegrityError:
        return True
    return False


QUESTIONS = {
    "error": is_in_the_way,
    "count": lambda sql, number: sql.execute("DELETE FROM claims WHERE id = ?", [number]).rowcount,
    "row": lambda sql, number: sql.execute("SELECT 1 FROM claims WHERE id = ?", [number]).fetchall(),
    "returning": lambda sql, number: sql.execute("DELETE FROM claims WHERE id = ? RETURNING 1", [number]).fetchall(),
}


class Bed:
    """A cluster, with the keyspace `shop` if it is asked for. Its ranges separate the head, pages and records."""

    def __init__(self, world, *, keyspace="", group_count=1, node_count=3, design="raft", keyspaces=None):
        splits = (LAYOUT.pages.decode(), LAYOUT.records.decode())
        keyspaces = {keyspace: Keyspace(Placement("range", split_at=splits))} if keyspace else keyspaces or {}
        storage = Storage(checkpoint_entry_count=2_000, reserve_bytes=0, segment_bytes_max=1 << 20, free_bytes_min=1)
        self.world, self.keyspace, self.env = world, keyspace, make_env(world.lab)
        self.cluster = SimCluster(
            world, node_count=node_count, keyspaces=keyspaces, group_count=group_count, storage=storage, design=design
        )
        self.cluster.start()

    def later(self, delay_s, action):
        self.world.at(self.world.now + int(delay_s * 1e9) + 1, action)

    def client(self, env=None, timeout_s=10, node=None):
        addresses = [self.cluster.address_of(place) for place in range(len(self.cluster.hosts))]
        executor = RemoteExecutor(env or self.env, addresses, timeout=seconds(timeout_s))
        if node is not None:
            executor._next = node - 2  # it connects to this node first
        return Client(executor)

    async def in_thread(self, db, work, **options):
        """Call a function with a connection."""
        blocking = BorrowedDatabase(db, asyncio.get_running_loop())

        def run():
            source = blocking.ranges(self.keyspace) if self.keyspace else blocking
            with contextlib.closing(quorate.sql.open(source, "app", isolation_level=None, **options)) as sql:
                sql.blocking = blocking
                return work(sql)

        return await asyncio.to_thread(run)

    async def query(self, db, text):
        return await self.in_thread(db, lambda sql: sql.execute(text).fetchall())

    async def assert_sound(self):
        """Assert that after a collection the stored pages are exactly those of the current version."""
        async with self.client() as db:
            store = store_of(db, self.keyspace, "app")
            for _ in range(3):
                await store.collector.collect(0)
            pages, head = store.pages, await store.pages.read_head()
            count, needed = layout.block_count(head.size_bytes), set()
            for level in range(3):
                tags = await pages.tags(head, level, range(-(-count // layout.FANOUT**level)))
                needed |= {LAYOUT.page(layout.page_name(level, *one)) for one in tags.items() if any(one[1])}
            stored = {key for key, _ in await pages.keys.scan(*keys.span_of(LAYOUT.prefix), 100_000)}
            assert not needed - stored, "pages are missing"
            assert stored - needed == {LAYOUT.head}, "keys have leaked"
            assert await self.query(db, "PRAGMA integrity_check") == [("ok",)], "the file is damaged"


class Campaign(Bed):
    def __init__(self, world, seed, monkeypatch):
        # From this seed on, many clients with one writer each begin on one node, so that they pass the turn often.
        self.is_crowded = CROWDED_SEED <= seed % SEED_PERIOD < REFUSING_SEED
        # From this seed on, commits are also refused, while others ask about their rows and roll back.
        self.is_refusing = seed % SEED_PERIOD >= REFUSING_SEED
        self.strike_chance = 0.005 if self.is_refusing else 0.025
        keyspace = "shop" * (seed % 3 == 0 and not self.is_crowded)
        super().__init__(world, keyspace=keyspace, group_count=2 if seed % 4 == 2 else 1)
        self.rng, self.numbers = random.Random(seed), itertools.count(1)
        self.events, self.with_job, self.is_calm = [], set(), True
        self.hosts = [world.host(f"client-{number}") for number in range(6 if self.is_crowded else 3)]
        self.host_of = {}
        # The numbers of claims that were tried, and of those that an error, a count or a row has shown to exist.
        self.claim_count, self.shown_claims = 0, {}
        if seed % 5 == 2:
            monkeypatch.setattr(reads, "_SLOW_S", 0.0)
        monkeypatch.setattr(collector, "KEEP_S", 1.0)
        monkeypatch.setattr(versions, "PART_PAGE_COUNT", 4)
        monkeypatch.setattr(versions, "RECENT_COUNT_MAX", 6)
        kind = keys.RangeKeys if self.keyspace else keys.DefaultKeys
        monkeypatch.setattr(kind, "write", self.aimed(kind.write))

    # -- faults --------

    def aimed(self, write):
        """Strike a client around a write: a part of a commit, its end, or a removal."""

        async def struck(own, what, steps=()):
            host = self.host_of.get(asyncio.get_running_loop())
            is_after_parts = len(what.expected) > 1 and what.puts
            if host and not self.is_calm and self.rng.random() < (0.12 if is_after_parts else self.strike_chance):
                self.later(self.rng.choice([0, 0, 0.001]), lambda: self.strike_client(host))
                await asyncio.sleep(self.rng.choice([0, 0.002]))
            if self.is_refusing and not self.is_calm and LAYOUT.head in what.puts and self.rng.random() < 0.2:
                await asyncio.sleep(0.02)  # others begin on top of it meanwhile
                raise DiskFull("the commit is refused")
            await write(own, what, steps)
            if host and not self.is_calm and self.rng.random() < 0.05:  # sessions hide most of the real ones
                raise TimedOut("the reply was lost")

        return struck

    def strike_client(self, host):
        kind, span_s = self.rng.choice(["crash", "pause", "deaf", "deaf"]), self.rng.choice([1.5, 4.5, 4.5])
        if not host.is_running or host.is_paused or self.is_calm:
            return
        if kind == "crash":
            host.crash()
            self.later(0.3, lambda: self.is_calm or host.restart())
        elif kind == "pause":
            host.pause()
            self.later(span_s, host.resume)
        else:
            for node in self.cluster.hosts:
                self.world.partitions.cut(node, host)
            self.later(span_s, self.world.partitions.heal)

    async def strike_nodes(self, span_s):
        for _ in range(span_s // 5):
            await asyncio.sleep(self.rng.uniform(1, 3))
            host = self.cluster.host_of(self.cluster.leader() or 1)
            self.rng.choice([host.crash, host.power_cut])()
            await asyncio.sleep(3)
            host.restart()

    # -- clients --------

    async def work(self, env, host):
        self.host_of[asyncio.get_running_loop()] = host
        async with self.client(env, timeout_s=1, node=1 if self.is_crowded else None) as db:
            cache_of(db).size_bytes = self.rng.choice([32_768, 1 << 20])
            await asyncio.gather(*(self.keep_working(db) for _ in range(1 if self.is_crowded else 3)))

    async def keep_working(self, db):
        def work(sql):
            sql.execute("PRAGMA cache_size = 8")
            while not self.is_calm:
                self.transact(sql)
                for _ in range(4 * self.is_refusing):
                    self.claim(sql)
                time.sleep(self.rng.choice([0] * (30 if self.is_crowded else 3) + [0.1, 0.5]))

        while not self.is_calm:
            with contextlib.suppress(sqlite3.OperationalError):
                await self.in_thread(db, work)

    def note(self, process, kind, steps):
        self.events.append(
            Event(index=len(self.events), time=self.world.now, process=process, type=kind, f="txn", value=steps)
        )

    def claim(self, sql):
        """Insert a new row, or ask about the latest one and roll back. What any answer shows must be committed."""
        with contextlib.suppress(sqlite3.OperationalError):
            sql.execute("BEGIN IMMEDIATE")
            if self.rng.random() < 0.5:
                self.claim_count += 1
                sql.execute("INSERT INTO claims VALUES (?)", [self.claim_count])
                sql.commit()
                return
            sql.execute("SAVEPOINT question")
            for how in self.rng.sample(list(QUESTIONS), len(QUESTIONS)):
                with contextlib.suppress(quorate.sql.SerializationFailure):
                    if QUESTIONS[how](sql, number := self.claim_count):
                        self.shown_claims[number] = how
                sql.execute("ROLLBACK TO question")
        sql.rollback()

    def transact(self, sql):
        rng, process = self.rng, next(self.numbers)
        how = rng.choice(
            ["read", "read", "BEGIN", "BEGIN IMMEDIATE", "BEGIN IMMEDIATE", "joined" * (not self.keyspace)]
        )
        steps = [
            ["r", key, None] if how == "read" or rng.random() < 0.5 else ["append", key, next(self.numbers)]
            for key in rng.choices(range(4), k=rng.randint(1, 4))
        ]
        self.note(process, "invoke", steps)
        try:
            if how == "joined":
                with sql.blocking.transaction() as tx:
                    found = self.apply(quorate.sql.open(tx, "app"), steps, sql.blocking)
                    if process % 2:
                        (second := quorate.sql.open(tx, "app")).execute("DELETE FROM lists")
                        second.rollback()
            else:
                sql.execute(how if how.startswith("BEGIN") else "BEGIN")
                found = self.apply(sql, steps, sql.blocking)
                sql.commit()
            outcome = "ok"
        except (sqlite3.OperationalError, OperationError) as error:
            outcome = "info" if isinstance(error, quorate.sql.CommitUnknown | IndefiniteError) else "fail"
            found = steps
            sql.rollback()
        self.note(process, outcome, found)

    def apply(self, sql, steps, db):
        found, is_reading = [], False
        # As a comparison with the time may do, it hides all rows from every later run of a query.
        sql.create_function("is_in_time", 0, lambda: is_reading)
        for kind, key, value in steps:
            if kind == "r":
                condition, is_reading = "is_in_time()" if len(self.events) % 2 else "1", True
                query = f"SELECT value FROM lists WHERE key = ? AND {condition} ORDER BY rowid"
                found.append([kind, key, [one for (one,) in sql.execute(query, [key])]])
                is_reading = False
                if self.rng.random() < (0.02 if self.is_crowded else 0.2):
                    time.sleep(self.rng.choice([0.01, 0.05, 0.3]))
                continue
            found.append([kind, key, value])
            sql.execute("INSERT INTO lists VALUES (?, ?)", [key, value])
            if self.rng.random() < 0.2:  # the file grows and shrinks
                size = self.rng.choice([1, 30_000])
                sql.execute("REPLACE INTO ballast VALUES (?, printf('%.*c', ?, ?))", [key, size, str(value % 10)])
            if not self.keyspace and self.rng.random() < 0.2:
                self.with_job.add(value)
                db.queue("app").put_in(sql, value)
        return found

    # -- the run --------

    async def main(self, span_s):
        await asyncio.sleep(3)
        async with self.client() as db:
            schema = """PRAGMA auto_vacuum = 1; CREATE TABLE lists (key, value); CREATE INDEX by_key ON lists (key);
                CREATE TABLE ballast (id INTEGER PRIMARY KEY, text); CREATE TABLE claims (id INTEGER PRIMARY KEY)"""
            await self.in_thread(db, lambda sql: sql.executescript(schema) and None)
        self.is_calm = False
        for host in self.hosts:
            host.start(lambda env, host=host: self.work(env, host))
        await self.strike_nodes(span_s)
        self.is_calm = True
        await asyncio.sleep(5)
        for host in self.hosts:
            host.crash()
        await asyncio.sleep(4)
        await self.assert_sound()
        async with self.client() as db:
            rows = await self.query(db, "SELECT key, value FROM lists ORDER BY rowid")
            jobs = (await db.queue("app").jobs("ready", limit=1_000)).jobs
            claims = {number for (number,) in await self.query(db, "SELECT id FROM claims")}
        uncommitted = {number: how for number, how in self.shown_claims.items() if number not in claims}
        assert not uncommitted, f"rows were shown that have never committed: {uncommitted}"
        last = [["r", key, [value for own, value in rows if own == key]] for key in range(4)]
        self.note(0, "invoke", [["r", key, None] for key in range(4)])
        self.note(0, "ok", last)
        isolation = check_list_append(History(self.events).operations)
        assert not isolation.refuted, f"anomalies: {dict(isolation.counts)}"
        values = {value for _key, value in rows}
        assert not [
            step
            for event in self.events
            if event.type == "ok"
            for step in event.value
            if step[0] == "append" and step[2] not in values
        ], "an append was lost"
        assert sorted(job.payload for job in jobs) == sorted(self.with_job & values), "rows and jobs differ"


def run_campaign(seed, monkeypatch, span_s=15):
    """Run one seed, and return the number of transactions that have committed."""
    with World(seed, patch=True) as world, monkeypatch.context() as patches:
        campaign = Campaign(world, seed, patches)
        world.run(campaign.main(span_s), timeout=seconds(300))
    return sum(event.type == "ok" for event in campaign.events)
