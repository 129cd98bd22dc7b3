"""Plays scenarios on a simulated node. Each session has a client and a thread of its own."""

import asyncio
import contextlib
import sqlite3
from concurrent import futures

import quorate.sql
from quorate.api.blocking.database import BorrowedDatabase
from quorate.kernel import seconds
from quorate.sim import World
from tests.contract.interleavings.scenarios import CHECK, DEADLOCK, DUPLICATE, FAILURE, ORPHAN, SCHEMA, TRIGGERS, play
from tests.sim.sql.row_bed import RowBed

SQLITE_SCHEMA = SCHEMA.format(
    without_rowid="WITHOUT ROWID", generated="INTEGER PRIMARY KEY", never_reused="INTEGER PRIMARY KEY AUTOINCREMENT"
) + "".join(f"CREATE TRIGGER on_{event} AFTER {event} ON sales BEGIN {body} END;" for event, body in TRIGGERS.items())
SCHEMAS = {
    "sqlite": SQLITE_SCHEMA,
    "postgresql": SCHEMA.format(without_rowid="", generated="serial PRIMARY KEY", never_reused="serial PRIMARY KEY"),
}


def outcome_of(sql, text):
    try:
        cursor = sql.execute(text)
        rows = cursor.fetchall()
    except sqlite3.IntegrityError as error:
        if state := getattr(error, "sqlstate", None):
            return state
        return {"UNIQUE": DUPLICATE, "FOREIGN": ORPHAN, "CHECK": CHECK}[str(error).split()[0]]
    except sqlite3.Error as error:
        state = getattr(error, "sqlstate", repr(error))
        if state in (FAILURE, DEADLOCK):
            sql.rollback()
        return state
    return rows if cursor.description else cursor.rowcount if cursor.rowcount >= 0 else None


class Quorate:
    outcome_of = staticmethod(outcome_of)

    def __init__(self, bed, connections, threads):
        self.bed, self.connections, self.threads, self.running = bed, connections, threads, {}
        self.used_tables = []

    def begin(self, scenario):
        for text in ["BEGIN", *scenario.setup(self.used_tables), "COMMIT"]:
            self.connections[0].execute(text)
        self.used_tables = scenario.tables
        for session in sorted({session for session, _ in scenario.steps}):
            for text in scenario.session_setup(is_postgresql=False):
                self.connections[session].execute(text)
            self.connections[session].execute(f"BEGIN ISOLATION LEVEL {scenario.level}")

    def run(self, session, text):
        """Start a statement, and return the outcomes of those that end before all others are in the lock table."""
        self.running[session] = self.threads.submit(self.outcome_of, self.connections[session], text)
        while len(futures.wait(self.running.values(), timeout=0.02).not_done) != self.bed.waiter_count():
            pass
        self.bed.check_invariants()
        return {one: self.running.pop(one).result() for one in sorted(self.running) if self.running[one].done()}


def play_all(scenarios, keyspace="", dialect="sqlite"):
    """Return the moves of each scenario. They use the same connections, as the requests of an application do."""

    def work(clients):
        with contextlib.ExitStack() as stack:
            options = {"isolation": "read committed", "isolation_level": None, "check_same_thread": False}
            connections = [
                quorate.sql.open(db.ranges(keyspace) if keyspace else db, "app", dialect=dialect, **options)
                for db in clients
            ]
            for sql in connections:
                stack.callback(sql.close)
                sql._driver.space.has_wide_locks = False  # only a strict session has the locks of PostgreSQL
            connections[0].executescript(f"BEGIN; {SCHEMAS[dialect]} COMMIT")
            system = Quorate(bed, connections, stack.enter_context(futures.ThreadPoolExecutor(3)))
            return [play(scenario, system) for scenario in scenarios]

    async def main():
        await asyncio.sleep(2)
        async with bed.client() as one, bed.client() as two, bed.client() as three:
            loop = asyncio.get_running_loop()
            played = await asyncio.to_thread(work, [BorrowedDatabase(db, loop) for db in (one, two, three)])
            assert await bed.query(one, "PRAGMA integrity_check") == [("ok",)]
            return played

    with World(1, patch=True) as world:
        bed = RowBed(world, keyspace=keyspace, node_count=1)
        return world.run(main(), timeout=seconds(600))
