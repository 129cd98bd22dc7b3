"""Processes that write one SQL database, beside PostgreSQL (through psycopg).

`accounts` locks and reads a row, pauses as a web request would for a template, updates the row and inserts a line of
history. `pgbench` follows the TPC-B-like script of PostgreSQL's pgbench: it has one branch and ten tellers for each
100,000 accounts, so its transactions wait for each other.
"""

import asyncio
import contextlib
import importlib
import itertools
import multiprocessing
import random
import statistics
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Executor, ProcessPoolExecutor
from typing import Any, NamedTuple

import quorate.sql
from quorate.kernel import NodeId
from quorate.lab.bench.comparison import start_cluster
from quorate.lab.systems.postgres import PostgresSystem

HEADING = (
    "| workload | writers | pause ms | / PostgreSQL | lowest | highest | per s | its per s | median ms | its ms |\n"
    "|---|--:|--:|--:|--:|--:|--:|--:|--:|--:|"
)
_ACCOUNTS_PER_BRANCH = 100_000
_TELLERS_PER_BRANCH = 10
_TIMEOUT_S = 120


class Case(NamedTuple):
    """One line of the results."""

    workload: str
    writer_count: int
    pause_ms: float


class Target(NamedTuple):
    """A database of either system."""

    url: str
    row_count: int
    # Whether Quorate's transactions lock the whole database.
    is_exclusive: bool = False
    is_django: bool = False


class Bank:
    """One connection, and the transactions of the workloads."""

    def __init__(self, target: Target) -> None:
        self._row_count, self._branch_count = target.row_count, -(-target.row_count // _ACCOUNTS_PER_BRANCH)
        self._begin, self._lock = ("BEGIN IMMEDIATE", "") if target.is_exclusive else ("BEGIN", " FOR UPDATE")
        self._is_postgres = target.url.startswith("postgres")
        if self._is_postgres:
            self._sql = importlib.import_module("psycopg").connect(target.url, autocommit=True)
        else:
            options: dict[str, Any] = {} if target.is_exclusive else {"isolation": "read committed"}
            self._sql = quorate.sql.open(target.url, isolation_level=None, timeout=_TIMEOUT_S, **options)

    def run(self, text: str, *values: int) -> Any:
        """Run a statement, and return its cursor."""
        return self._sql.execute(text.replace("?", "%s") if self._is_postgres else text, values)

    def close(self) -> None:
        """Close the connection."""
        self._sql.close()

    def warm(self, *, is_cold: bool) -> None:
        """Connect, and the first time read all accounts."""
        self.run("SELECT count(*) FROM accounts" if is_cold else "SELECT count(*) FROM branches").fetchall()

    def fill(self) -> None:
        """Create the tables."""
        key = "SERIAL PRIMARY KEY" if self._is_postgres else "INTEGER PRIMARY KEY AUTOINCREMENT"
        self.run(f"CREATE TABLE history (id {key}, account INT, teller INT, branch INT, delta INT, at TIMESTAMP)")
        counts = (self._row_count, self._branch_count * _TELLERS_PER_BRANCH, self._branch_count)
        for table, count in zip(("accounts", "tellers", "branches"), counts, strict=True):
            self.run(f"CREATE TABLE {table} (id INTEGER PRIMARY KEY, balance INT, filler TEXT)")
            numbers = f"WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < {count - 1})"
            self.run(f"{numbers} INSERT INTO {table} SELECT i, 0, '{'x' * 80}' FROM n")
        if self._is_postgres:
            self.run("VACUUM ANALYZE")

    def accounts(self, pause_s: float) -> None:
        """Read a row, and then change it."""
        account = random.randrange(self._row_count)
        self.run(self._begin)
        (balance,) = self.run(f"SELECT balance FROM accounts WHERE id = ?{self._lock}", account).fetchone()
        time.sleep(pause_s)
        self.run("UPDATE accounts SET balance = ? WHERE id = ?", balance + 1, account)
        self.run("INSERT INTO history (account, delta) VALUES (?, 1)", account)
        self.run("COMMIT")

    def pgbench(self, pause_s: float) -> None:
        """Add an amount to an account, a teller and a branch."""
        account, branch = random.randrange(self._row_count), random.randrange(self._branch_count)
        teller, delta = random.randrange(self._branch_count * _TELLERS_PER_BRANCH), random.randrange(-5000, 5001)
        self.run(self._begin)
        self.run("UPDATE accounts SET balance = balance + ? WHERE id = ?", delta, account)
        self.run("SELECT balance FROM accounts WHERE id = ?", account).fetchone()
        time.sleep(pause_s)
        self.run("UPDATE tellers SET balance = balance + ? WHERE id = ?", delta, teller)
        self.run("UPDATE branches SET balance = balance + ? WHERE id = ?", delta, branch)
        insert = "INSERT INTO history (account, teller, branch, delta, at) VALUES (?, ?, ?, ?, CURRENT_TIMESTAMP)"
        self.run(insert, account, teller, branch, delta)
        self.run("COMMIT")

    def check(self, commit_count: int) -> None:
        """Assert that no commit and no update was lost."""
        found = self.run(
            "SELECT count(*), sum(delta) - (SELECT sum(balance) FROM accounts), "
            "sum(CASE WHEN branch IS NULL THEN 0 ELSE delta END) - (SELECT sum(balance) FROM branches) FROM history"
        ).fetchone()
        assert found == (commit_count, 0, 0), f"{commit_count} commits, but the history and the differences are {found}"


WORKLOADS = ("accounts", "pgbench")


def _bank(target: Target) -> Any:
    if not target.is_django:
        return Bank(target)
    from benchmarks.django_writers import DjangoBank

    return DjangoBank(target.url, target.row_count)


class _Postgres(PostgresSystem):
    """With PostgreSQL's defaults in place of the small buffers and short timeouts of trials."""

    def _node_settings(self, node: NodeId) -> str:
        defaults = "shared_buffers = 128MB\nautovacuum = on\nwal_sender_timeout = 60s\nwal_receiver_timeout = 60s\n"
        return super()._node_settings(node) + defaults


class _Round(NamedTuple):
    commit_count: int
    per_second: float
    median_ms: float


def _write(target: Target, case: Case, span_s: float, barrier: Any, *, is_cold: bool) -> list[float]:
    """Return the time of the start, and that of each commit."""
    with contextlib.closing(_bank(target)) as bank:
        bank.warm(is_cold=is_cold)
        barrier.wait(_TIMEOUT_S)
        times = [time.monotonic()]
        while times[-1] < times[0] + span_s:
            getattr(bank, case.workload)(case.pause_ms / 1000)
            times.append(time.monotonic())
        return times


async def _measure(pool: Executor, target: Target, case: Case, span_s: float, barrier: Any, *, is_cold: bool) -> _Round:
    tasks = [pool.submit(_write, target, case, span_s, barrier, is_cold=is_cold) for _ in range(case.writer_count)]
    writers = await asyncio.gather(*map(asyncio.wrap_future, tasks))
    waits = [end - start for times in writers for start, end in itertools.pairwise(times)]
    used_s = max(times[-1] for times in writers) - min(times[0] for times in writers)
    return _Round(len(waits), len(waits) / used_s, statistics.median(waits) * 1000)


def _line(case: Case, rounds: list[list[_Round]]) -> str:
    ratios, sides = [ours.per_second / theirs.per_second for ours, theirs in rounds], list(zip(*rounds, strict=True))
    cells = [case.workload, str(case.writer_count), f"{case.pause_ms:g}"]
    cells += [f"{ratio:.2f}" for ratio in (statistics.median(ratios), min(ratios), max(ratios))]
    cells += [f"{statistics.median(one.per_second for one in side):,.0f}" for side in sides]
    cells += [f"{statistics.median(one.median_ms for one in side):.1f}" for side in sides]
    return f"| {' | '.join(cells)} |"


def _use(target: Target, method: str, *arguments: int) -> None:
    with contextlib.closing(_bank(target._replace(is_exclusive=True))) as bank:
        getattr(bank, method)(*arguments)


async def compare_writers(
    cases: Sequence[Case],
    show: Callable[[str], None],
    *,
    node_count: int,
    row_count: int,
    is_exclusive: bool,
    round_count: int,
    span_s: float,
    is_django: bool = False,
) -> None:
    """Show the medians of alternating rounds. Each system has `node_count` nodes, and commits on a majority."""
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload([__name__, "psycopg", "quorate.sql.databases"])
    async with contextlib.AsyncExitStack() as stack:
        other = await start_cluster("postgres", stack, _Postgres(), node_count=node_count)
        system = await start_cluster("quorate", stack, node_count=node_count)
        url = f"quorate://{system.door((await system.leader()).node or NodeId(1))}/bank"
        stack.callback(quorate.sql.shared_client(url).close)
        postgres = f"postgres://postgres@{other.door(NodeId(1))}"
        targets = (Target(url, row_count, is_exclusive, is_django), Target(postgres, row_count, is_django=is_django))
        manager, done = stack.enter_context(context.Manager()), []
        for target in targets:
            await asyncio.to_thread(_use, target, "fill")
        show(HEADING)
        for case in cases:
            barrier = manager.Barrier(case.writer_count)
            with ProcessPoolExecutor(case.writer_count, context) as pool:
                rounds = [
                    [await _measure(pool, target, case, span_s, barrier, is_cold=not number) for target in targets]
                    for number in range(round_count)
                ]
            done += rounds
            show(_line(case, rounds))
        for place, target in enumerate(targets):
            await asyncio.to_thread(_use, target, "check", sum(pair[place].commit_count for pair in done))
