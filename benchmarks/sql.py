"""SQL databases on three nodes, beside PostgreSQL with a synchronous standby (through asyncpg) and a local sqlite3."""

import asyncio
import contextlib
import functools
import importlib
import multiprocessing
import resource
import sqlite3
import statistics
import tempfile
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Executor, ProcessPoolExecutor, ThreadPoolExecutor
from typing import Any

import quorate.sql
from quorate.kernel import NodeId
from quorate.lab.bench.comparison import start_cluster
from quorate.lab.systems.postgres import PostgresSystem

Timer = Callable[[], Awaitable[float]]
"""Returns microseconds per call."""

ROW_COUNT = 20_000
WRITER_COUNT = 16
POINT = "SELECT * FROM t WHERE id = 77"
NEWEST = "SELECT * FROM t ORDER BY id DESC LIMIT 10"
JOIN = "SELECT b.p FROM t a JOIN t b ON b.id = a.p WHERE a.id < 200"
COUNT = "SELECT count(*) FROM t"
INSERT = "INSERT INTO log (text) VALUES ('a line of a log')"
_TABLES = "CREATE TABLE t (id int PRIMARY KEY, p int); CREATE TABLE log (id {} PRIMARY KEY, text text)"
_ROWS = "INSERT INTO t VALUES " + ",".join(f"({n},{n * 7 % ROW_COUNT})" for n in range(ROW_COUNT))
_PAUSE_S = 0.01


class _Bench:
    def __init__(self, url: str, postgres: Any, directory: str, round_count: int, span_s: float) -> None:
        self.url, self.postgres, self.round_count, self.span_s = url, postgres, round_count, span_s
        self.db = quorate.sql.shared_client(url)
        self.sql = quorate.sql.open(url, isolation="read committed", check_same_thread=False)
        self.local = sqlite3.connect(f"{directory}/local.db", check_same_thread=False)
        for connection in (self.sql, self.local):
            connection.executescript(f"{_TABLES.format('integer')}; {_ROWS}")

    def timer(self, call: Callable[[], object], pause_s: float = 0.0) -> Timer:
        def measure() -> float:
            count, used_s, end = 0, 0.0, time.perf_counter() + self.span_s
            while (began := time.perf_counter()) < end:
                for _ in range(repeat_count := 1 if pause_s else 20):
                    call()
                count, used_s = count + repeat_count, used_s + time.perf_counter() - began
                time.sleep(pause_s)
            return used_s * 1e6 / count

        return functools.partial(asyncio.to_thread, measure)

    def on_postgres(self, text: str) -> Timer:
        async def measure() -> float:
            count, began = 0, time.perf_counter()
            while time.perf_counter() < began + self.span_s:
                await self.postgres.fetch(text)
                count += 1
            return (time.perf_counter() - began) * 1e6 / count

        return measure

    def query(self, connection: sqlite3.Connection, text: str) -> Timer:
        return self.timer(lambda: connection.execute(text).fetchall())

    def insert(self, connection: sqlite3.Connection, pause_s: float = 0.0) -> Timer:
        def insert() -> None:
            connection.execute(INSERT)
            connection.commit()

        return self.timer(insert, pause_s)

    async def compare(self, what: str, ours: Timer, others: dict[str, Timer]) -> str:
        """Measure in alternation, and return the medians of the times and of their ratios."""
        await ours()
        rounds = [[await timer() for timer in (ours, *others.values())] for _ in range(self.round_count)]
        cells = [
            f"{statistics.median(row[0] / row[place] for row in rounds):.2f} × {name} "
            f"({statistics.median(row[place] for row in rounds):,.1f} µs)"
            for place, name in enumerate(others, 1)
        ]
        return f"{what}: {statistics.median(row[0] for row in rounds):,.1f} µs = {', '.join(cells)}"

    async def reads(self, show: Callable[[str], None]) -> None:
        get = self.timer(lambda: self.db.get("key"))
        for what, text in (("point select", POINT), ("newest ten", NEWEST), ("join", JOIN), ("count", COUNT)):
            others = {"db.get": get, "PostgreSQL": self.on_postgres(text), "sqlite3": self.query(self.local, text)}
            show(await self.compare(what, self.query(self.sql, text), others))
        for what, text in (("point select", POINT), ("newest ten", NEWEST), ("join", JOIN)):
            self.sql.execute("BEGIN")
            self.local.execute("BEGIN")
            others = {"sqlite3": self.query(self.local, text)}
            show(await self.compare(f"{what} inside a transaction", self.query(self.sql, text), others))
            self.sql.rollback()
            self.local.rollback()

    async def inserts(self, what: str, show: Callable[[str], None]) -> None:
        put = functools.partial(self.db.put, "key", "a line of a log")
        others = {"db.put": self.timer(put), "PostgreSQL": self.on_postgres(INSERT), "sqlite3": self.insert(self.local)}
        show(await self.compare(what, self.insert(self.sql), others))
        paused = {"db.put": self.timer(put, _PAUSE_S)}
        show(await self.compare(f"{what}, after a pause", self.insert(self.sql, _PAUSE_S), paused))

    def writers(self, pool: Executor, barrier: Any) -> Timer:
        """Return a timer of all writers together. An error of one of them ends the benchmark."""

        async def measure() -> float:
            tasks = [pool.submit(_write, self.url, 4 * self.span_s, barrier) for _ in range(WRITER_COUNT)]
            counts, begins, ends = zip(*await asyncio.gather(*map(asyncio.wrap_future, tasks)), strict=True)
            return float((max(ends) - min(begins)) * 1e6 / sum(counts))

        return measure

    def fill(self, megabytes: int) -> str:
        began, before = time.perf_counter(), resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        with self.sql:
            self.sql.execute("CREATE TABLE ballast (data)")
            self.sql.executemany("INSERT INTO ballast VALUES (randomblob(?))", [(1 << 20,)] * megabytes)
        grown = (resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before) >> 10
        written = time.perf_counter()
        verdict = self.sql.execute("PRAGMA integrity_check").fetchone()[0]
        return (
            f"one transaction of {megabytes:,} MiB: {written - began:.1f} s, and the client grew by {grown} MiB; "
            f"integrity_check: {verdict} after {time.perf_counter() - written:.1f} s"
        )


def _write(url: str, span_s: float, barrier: Any) -> tuple[int, float, float]:
    with contextlib.closing(quorate.sql.open(url, isolation="read committed")) as sql:
        sql.execute(POINT).fetchall()
        barrier.wait(120)
        count, began = 0, time.monotonic()
        while time.monotonic() < began + span_s:
            with sql:
                sql.execute(INSERT)
            count += 1
        return count, began, time.monotonic()


async def compare_sql(round_count: int, span_s: float, megabytes: int, show: Callable[[str], None]) -> None:
    """Show a line for each measurement. With `megabytes`, also fill the database with this much data."""
    async with contextlib.AsyncExitStack() as stack:
        system, other = await start_cluster("quorate", stack), await start_cluster("postgres", stack, PostgresSystem())
        url = f"quorate://{system.door((await system.leader()).node or NodeId(1))}/app"
        postgres = await importlib.import_module("asyncpg").connect(f"postgres://postgres@{other.door(NodeId(1))}")
        stack.push_async_callback(postgres.close)
        await postgres.execute(f"{_TABLES.format('bigserial')}; {_ROWS}; ANALYZE")
        bench = _Bench(url, postgres, stack.enter_context(tempfile.TemporaryDirectory()), round_count, span_s)
        stack.callback(bench.db.close)
        await bench.reads(show)
        await bench.inserts("insert and commit", show)
        context, one = multiprocessing.get_context("spawn"), {"one writer": bench.insert(bench.sql)}
        with ThreadPoolExecutor(WRITER_COUNT) as threads:
            timer = bench.writers(threads, threading.Barrier(WRITER_COUNT))
            show(await bench.compare(f"{WRITER_COUNT} threads, per commit", timer, one))
        with context.Manager() as manager, ProcessPoolExecutor(WRITER_COUNT, context) as processes:
            timer = bench.writers(processes, manager.Barrier(WRITER_COUNT))
            show(await bench.compare(f"{WRITER_COUNT} processes, per commit", timer, one))
        if megabytes:
            show(await asyncio.to_thread(bench.fill, megabytes))
            await bench.inserts(f"insert and commit at {megabytes:,} MiB", show)
