"""Runs transactions of all levels beside old names, DDL and jobs, while clients and leaders fail in waits and commits."""

import asyncio
import collections
import contextlib
import itertools
import random
import sqlite3
import time

import quorate.sql
import quorate.sync
from quorate.api.blocking.database import BorrowedDatabase
from quorate.check.history import Event, History
from quorate.check.txn import check_list_append
from quorate.kernel import seconds
from quorate.services import workflows
from quorate.sim import World
from quorate.sql.concurrent import commits
from quorate.sql.databases import collector
from quorate.sqlbase.core import messages, versions
from tests.sim.sql.row_bed import RowBed

# Level → what the checker must not refute. Each level has lists of its own, which stronger transactions use too.
PROMISES = {
    "read committed": {"strong-read-committed", "monotonic-atomic-view"},
    "repeatable read": {"strong-snapshot-isolation"},
    "serializable": {"strict-serializable"},
}
LEVELS = [*PROMISES, None]
CLUSTERS = [
    {},
    {"keyspace": "shop"},
    {"group_count": 2},
    {"design": "multipaxos"},
    {"node_count": 1},
    {"keyspace": "shop", "group_count": 2},
    {"design": "primary-backup"},
    {"design": "chain"},
    {"design": "craq"},
    {"design": "pbft", "node_count": 4},
]
TOTAL, LIST_COUNT = 400, 3
SCHEMA = """BEGIN;
CREATE TABLE lists (level TEXT, key INT, items TEXT, PRIMARY KEY (level, key));
CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INT);
INSERT INTO accounts VALUES (0, 100), (1, 100), (2, 100), (3, 100);
CREATE TABLE parents (id INTEGER PRIMARY KEY, name TEXT, child_count INT DEFAULT 0);
CREATE UNIQUE INDEX by_name ON parents (lower(name));
CREATE TABLE children (id INTEGER PRIMARY KEY AUTOINCREMENT, parent INT REFERENCES parents ON DELETE CASCADE, ballast);
CREATE TRIGGER counting AFTER INSERT ON children
  BEGIN UPDATE parents SET child_count = child_count + 1 WHERE id = NEW.parent; END;
CREATE TABLE pets (id INT PRIMARY KEY, parent INT REFERENCES parents DEFERRABLE INITIALLY DEFERRED) WITHOUT ROWID;
CREATE TABLE receipts (id INTEGER PRIMARY KEY, number INT, handled_count INT DEFAULT 0);
CREATE TABLE bulk (id INTEGER PRIMARY KEY, total INT, ballast);
INSERT INTO bulk SELECT NULL, 0, zeroblob(2000) FROM accounts, accounts b;
COMMIT"""
REBUILD = """CREATE TABLE rebuilt (id INTEGER PRIMARY KEY, total INT, ballast); ALTER TABLE bulk RENAME TO old;
INSERT INTO rebuilt SELECT * FROM old; DROP TABLE old; ALTER TABLE rebuilt RENAME TO bulk"""
HANDLE = "UPDATE receipts SET handled_count = handled_count + 1 WHERE number = ?"


@workflows.step(attempts=100)
def handle_in_step(number: int) -> None:
    quorate.sql.open(quorate.sync.current_step().tx, "app", isolation="read committed").execute(HANDLE, [number])


@workflows.workflow
async def handling(number: int) -> None:
    await handle_in_step(number)


class RowCampaign(RowBed):
    def __init__(self, world, seed, has_faults):
        options = CLUSTERS[seed % len(CLUSTERS)]
        super().__init__(world, **options)
        self.rng, self.numbers = random.Random(seed), itertools.count(1)
        self.has_faults, self.is_over, self.next_election_s = has_faults, False, 0
        # A third of the seeds never lock the whole database, so that row locks are held at every moment.
        self.levels = LEVELS[: 3 if seed % 3 == 2 else 4]
        # An anomaly needs several transactions of one level at a time.
        self.levels += [LEVELS[seed // 10 % 3]] * 4
        self.hosts = [world.host(f"client-{number}") for number in range(3)]
        self.events = {level: [] for level in PROMISES}
        # By the number of a transaction: how it has ended, the id of its receipt, and whether it has put a job.
        self.outcomes, self.receipts, self.with_job = {}, {}, set()
        self.with_bulk, self.has_workflows = set(), {"keyspace", "group_count"}.isdisjoint(options)
        self.counts, self.handled = collections.Counter(), collections.Counter()

    # -- faults --------

    def strike(self, host, moment):
        """Harm a client or the coordinator's node within the next few messages."""
        if not self.has_faults or self.is_over:
            return
        if time.monotonic() > self.next_election_s and (leader := self.leader()):
            host, self.next_election_s = leader, time.monotonic() + self.rng.uniform(3, 6)
        self.counts[f"{host.name.partition('-')[0]} struck in a {moment}"] += 1
        self.later(self.rng.uniform(0, self.rng.choice([0.003, 0.03])), lambda: self.harm(host))

    def harm(self, host):
        kind, span_s = self.rng.choice(["crash", "power_cut", "pause", "deaf", "cut"]), self.rng.choice([0.3, 2, 4.5])
        if not host.is_running or host.is_paused:
            return
        if kind in ("deaf", "cut"):
            cut = self.world.partitions.cut if kind == "deaf" else self.world.partitions.cut_both
            for node in self.cluster.hosts:
                if node is not host:
                    cut(node, host)
            self.later(span_s, self.world.partitions.heal)
        else:
            getattr(host, kind)()
            self.later(span_s, host.resume if kind == "pause" else host.restart)

    # -- clients --------

    async def work(self, env, host):
        async with self.client(env, timeout_s=self.rng.choice([1, 10]) if self.has_faults else 10) as db:
            blocking = BorrowedDatabase(db, asyncio.get_running_loop())
            await asyncio.to_thread(blocking.queue("app").worker(concurrency=2, lease=3), self.handle)
            if self.has_workflows:
                await asyncio.to_thread(blocking.workflow_worker, handling, lease=3)
            await asyncio.gather(*(self.keep_working(db, host) for _ in range(2)))
            await asyncio.Event().wait()

    async def keep_working(self, db, host):
        def work(sql):
            sql.execute("PRAGMA foreign_keys = ON")
            for _ in range(10 if sql.isolation else 2):
                if not self.is_over:
                    self.transact(sql, host)
                    time.sleep(self.rng.choice([0, 0, 0.05, 0.3]))

        while not self.is_over:
            with contextlib.suppress(*[sqlite3.OperationalError] * self.has_faults):
                await self.in_thread(db, work, isolation=self.rng.choice(self.levels), timeout=20)

    def handle(self, job):
        self.handled[job.payload] += 1
        level = self.levels[job.payload % len(self.levels)]
        sql = quorate.sql.open(job.tx.tx_in("shop") if self.keyspace else job.tx, "app", isolation=level)
        sql.execute(HANDLE, [job.payload])
        self.think()

    def think(self):
        time.sleep(self.rng.choice([0] * 12 + [0.02] * 7 + [0.4]))

    def transact(self, sql, host):
        rng, number = self.rng, next(self.numbers)
        may_alter = None in self.levels or sql.isolation == "read committed"
        works = {self.append: 12, self.transfer: 6, self.relate: 6, self.update_all: 1.5, self.alter: 1.5 * may_alter}
        [work] = rng.choices(list(works), list(works.values()))
        sql.plan, outcome = self.plan_appends(sql, number) if work == self.append else None, "fail"
        try:
            sql.execute("BEGIN" if sql.isolation or rng.random() < 0.5 else "BEGIN IMMEDIATE")
            for part in rng.sample([work, self.sign], 2) if rng.random() < 0.8 or work == self.update_all else [work]:
                part(sql, number)
                if sql.isolation and (tx := sql._driver.tx) and (holder := tx.holder):
                    holder.check_invariants()
                    tx.space.check_invariants()
            if rng.random() < 0.95:
                if rng.random() < (0.25 if work in (self.update_all, self.alter) else 0.05):
                    self.strike(host, "commit")
                self.outcomes[number] = "info"
                sql.commit()
                outcome = "ok"
        except sqlite3.IntegrityError as error:
            assert work == self.relate, f"{work.__name__} cannot violate a constraint: {error!r}"
        except sqlite3.OperationalError as error:
            outcome = "info" if isinstance(error, quorate.sql.CommitUnknown) else "fail"
            self.counts[type(error).__name__] += 1
            expected = quorate.sql.Deadlock if sql.isolation == "read committed" else quorate.sql.SerializationFailure
            assert self.has_faults or isinstance(error, expected), f"{sql.isolation} failed without a fault: {error!r}"
        self.outcomes[number] = outcome
        self.counts[outcome] += 1
        if sql.plan:
            self.note(number, outcome, *sql.plan)
        sql.rollback()

    def note(self, number, kind, level, steps):
        events, value = self.events[level], [list(step) for step in steps]
        events.append(Event(index=len(events), time=self.world.now, process=number, type=kind, f="txn", value=value))

    def sign(self, sql, number):
        """Insert a row that shows whether the transaction has committed, and sometimes a job or a run that marks it."""
        self.receipts[number] = sql.execute("INSERT INTO receipts (number) VALUES (?)", [number]).lastrowid
        if self.rng.random() < 0.2:
            self.with_job.add(number)
            if self.has_workflows and number % 3 == 0:
                sql.blocking.start_in(sql, handling, number)
            else:
                sql.blocking.queue("app").put_in(sql, number)
        if self.rng.random() < 0.1:
            sql.execute("SAVEPOINT undone")
            sql.execute("UPDATE accounts SET balance = 0 WHERE id = ?", [number % 4])
            sql.blocking.queue("app").put_in(sql, -number)
            self.think()
            sql.execute("ROLLBACK TO undone")

    def append(self, sql, _number):
        level, steps = sql.plan
        for step in steps:
            if step[0] == "r":
                rows = sql.execute("SELECT items FROM lists WHERE level = ? AND key = ?", [level, step[1]]).fetchall()
                step[2] = [int(item) for (items,) in rows for item in items.split()]
            else:
                text = "INSERT INTO lists VALUES (?, ?, ?) ON CONFLICT DO UPDATE SET items = items || excluded.items"
                sql.execute(text, [level, step[1], f" {step[2]}"])
            self.think()

    def plan_appends(self, sql, number):
        rng = self.rng
        level = sql.isolation or rng.choice(list(PROMISES))
        steps = [
            ["r", key, None] if rng.random() < 0.5 else ["append", key, next(self.numbers)]
            for key in rng.choices(range(LIST_COUNT), k=rng.randint(1, 4))
        ]
        self.note(number, "invoke", level, steps)
        return level, steps

    def transfer(self, sql, _number):
        """Write balances that the application has computed, so that a lost lock or check changes the total."""
        lock, amount = " FOR UPDATE" * (sql.isolation == "read committed"), self.rng.randint(1, 50)
        for account, change in zip(self.rng.sample(range(4), 2), (amount, -amount), strict=True):
            [(balance,)] = sql.execute(f"SELECT balance FROM accounts WHERE id = ?{lock}", [account])
            self.think()
            sql.execute("UPDATE accounts SET balance = ? WHERE id = ?", [balance + change, account])
        assert sql.execute("SELECT sum(balance) FROM accounts").fetchall() == [(TOTAL,)], "a query saw a wrong total"

    def relate(self, sql, _number):
        rng = self.rng
        for _ in range(rng.randint(1, 3)):
            parent = rng.randrange(3)
            statements = [
                f"INSERT OR IGNORE INTO parents (id, name) VALUES ({parent}, '{rng.choice('aAbBcd')}')",
                f"INSERT INTO children SELECT NULL, id, zeroblob({rng.choice([1, 30_000])}) FROM parents LIMIT 1",
                f"REPLACE INTO pets SELECT {rng.randrange(2)}, id FROM parents WHERE id = {parent}",
                f"DELETE FROM parents WHERE id = {parent}",
                "DELETE FROM pets",
            ]
            sql.execute(rng.choices(statements, [3, 2, 2, 2, 1])[0])
            self.think()
        assert not sql.execute("PRAGMA foreign_key_check (children)").fetchall(), "a query saw an orphan"

    def alter(self, sql, number):
        statements = [
            "CREATE INDEX IF NOT EXISTS by_balance ON accounts (balance)",
            "DROP INDEX IF EXISTS by_balance",
            f"ALTER TABLE {self.rng.choice(['accounts', 'receipts'])} ADD COLUMN c{number} DEFAULT {number}",
            REBUILD,
        ]
        for text in self.rng.choice(statements).split(";"):
            sql.execute(text)
            self.think()

    def update_all(self, sql, number):
        """Change enough rows for a commit as a branch."""
        self.with_bulk.add(number)
        sql.execute("UPDATE bulk SET total = total + ?", [number])
        self.think()

    # -- the run --------

    def create(self, sql):
        sql.executescript(SCHEMA)

    async def main(self, transaction_count):
        await asyncio.sleep(3)
        async with self.client() as db:
            await self.in_thread(db, self.create)
        for host in self.hosts:
            host.start(lambda env, host=host: self.work(env, host))
        while self.counts["ok"] < transaction_count:
            await asyncio.sleep(0.02)
            self.check_invariants()
            if self.waiter_count() and self.rng.random() < 0.006:
                self.strike(self.rng.choice(self.hosts), "wait")
        self.is_over = True
        await asyncio.sleep(10 if self.has_faults else 3)
        async with self.client() as db:
            for _ in range(60):
                unhandled = await self.query(db, "SELECT number FROM receipts WHERE handled_count = 0")
                if self.with_job.isdisjoint(number for (number,) in unhandled):
                    break
                await asyncio.sleep(1)
            for host in self.hosts:
                host.crash()
            await asyncio.sleep(5)
            await self.in_thread(db, self.check_rows, isolation="read committed")
            await self.in_thread(db, self.check_lists)
        await self.assert_sound()

    def check_rows(self, sql):
        for table in ("accounts", "lists", "parents", "receipts"):
            sql.execute(f"SELECT 1 FROM {table} FOR UPDATE NOWAIT").fetchall()  # no lock has been left behind
        assert sql.execute("SELECT sum(balance) FROM accounts").fetchall() == [(TOTAL,)], "the total has changed"
        assert not sql.execute("PRAGMA foreign_key_check").fetchall(), "a row has no parent"
        miscounted = "SELECT * FROM parents p WHERE child_count != (SELECT count(*) FROM children WHERE parent = p.id)"
        assert not sql.execute(miscounted).fetchall(), "a trigger has not run exactly once"
        rows = sql.execute("SELECT number, id, handled_count FROM receipts").fetchall()
        for number, row_id, handled_count in rows:
            assert self.outcomes.get(number) in ("ok", "info"), f"{number} has committed without a successful COMMIT"
            assert row_id == self.receipts[number], f"{number} has another id than it was told"
            assert handled_count == (number in self.with_job), f"the job {number} took effect {handled_count} times"
        committed = {row[0] for row in rows}
        assert {one for one in self.receipts if self.outcomes.get(one) == "ok"} <= committed, "a commit was lost"
        assert set(self.handled) <= committed, "a job was put without its row"
        totals = sql.execute("SELECT total FROM bulk").fetchall()
        assert totals == [(sum(self.with_bulk & committed),)] * 16, "a large update was lost"

    def check_lists(self, sql):
        for level, promises in PROMISES.items():
            lists = sql.execute("SELECT key, items FROM lists WHERE level = ?", [level]).fetchall()
            last = [["r", key, [*map(int, dict(lists).get(key, "").split())]] for key in range(LIST_COUNT)]
            self.note(0, "invoke", level, [["r", key, None] for key in range(LIST_COUNT)])
            self.note(0, "ok", level, last)
            isolation = check_list_append(History(self.events[level]).operations)
            assert promises <= set(isolation.not_refuted), f"anomalies at {level}: {dict(isolation.counts)}"
            steps = [step for event in self.events[level] if event.type == "ok" for step in event.value]
            assert all(item in last[key][2] for kind, key, item in steps if kind == "append"), "an append was lost"


def run_row_campaign(seed, monkeypatch, transaction_count=200, has_faults=True, kind=RowCampaign):
    """Run one seed until this many transactions have committed, and return the counts of outcomes and faults."""
    with World(seed, patch=True) as world, monkeypatch.context() as patches:
        if has_faults:
            patches.setattr(collector, "KEEP_S", 1.0)
        patches.setattr(versions, "PART_PAGE_COUNT", 4)
        patches.setattr(versions, "RECENT_COUNT_MAX", 6)
        patches.setattr(commits, "BRANCH_ROW_COUNT", 12)
        patches.setattr(messages, "ROW_COUNT_MAX", 10)
        campaign = kind(world, seed, has_faults)
        world.run(campaign.main(transaction_count), timeout=seconds(600))
    return campaign.counts
