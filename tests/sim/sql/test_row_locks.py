"""Row locks on simulated nodes: campaigns, elections, commits in doubt, and clients that die or fall silent."""

import asyncio
import contextlib
import functools
import inspect
import sqlite3
import time

import pytest

import quorate.sql
from quorate.api.blocking.database import BorrowedDatabase
from quorate.kernel import marks, seconds
from quorate.node.store import Answer, ReplyError
from quorate.sim import World
from quorate.sql import IntegrityError, SerializationFailure
from quorate.sqlbase.core import messages
from tests.searches import search, sized
from tests.sim.sql.row_bed import RowBed
from tests.sim.sql.row_campaign import PROMISES, run_row_campaign

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

SCHEMA = """BEGIN; CREATE TABLE t (id INTEGER PRIMARY KEY, n INT, name TEXT UNIQUE);
CREATE TABLE child (id INTEGER PRIMARY KEY, t INT REFERENCES t);
INSERT INTO t (n) VALUES (0), (0), (0); COMMIT"""
ADD = "UPDATE t SET n = n + 1 WHERE id = {}".format
PATHS = [
    "sql: a statement ran again",
    "sql: row logs shared a commit",
    "sql: a branch staged pages",
    "sql: a branch replayed other commits",
]


@pytest.mark.parametrize("seed", search(range(30), quick_count=1))
def test_clients_and_leaders_fail_in_waits_and_commits_without_an_anomaly_or_damage(seed, monkeypatch):
    counts = run_row_campaign(seed, monkeypatch, sized(quick=100, soak=200))
    assert {name.split()[0] for name in counts if "struck" in name} == {"client", "node"}


@pytest.mark.parametrize("seed", search(range(7, 19), quick_count=1))
def test_without_faults_read_committed_fails_only_by_deadlock(seed, monkeypatch):
    with contextlib.ExitStack() as stack:
        for path in PATHS if seed == 7 else PATHS[:1]:
            stack.enter_context(marks.expect(path))
        run_row_campaign(seed, monkeypatch, has_faults=False)


class Stage(RowBed):
    async def begin(self, *texts, level="read committed", **options):
        """Begin a transaction on a new client. Return a function that starts statements, and returns the last rows."""
        db = BorrowedDatabase(await self.stack.enter_async_context(self.client()), asyncio.get_running_loop())
        source = db.ranges(self.keyspace) if self.keyspace else db
        sql = await asyncio.to_thread(
            quorate.sql.open, source, "app", isolation=level, check_same_thread=False, **options
        )
        self.stack.push_async_callback(asyncio.to_thread, sql.close)

        def run(*texts):
            return asyncio.create_task(asyncio.to_thread(lambda: [sql.execute(one).fetchall() for one in texts][-1]))

        await run("BEGIN", *texts)
        return run

    async def elsewhere(self, before, after="COMMIT", level="read committed"):
        """Run a statement on another host, and a second later others. Return the host, and a list for the outcome."""

        def work(sql):
            sql.execute("BEGIN")
            for text in before.split(";"):
                sql.execute(text).fetchall()
            time.sleep(1)
            try:
                for text in after.split(";"):
                    sql.execute(text)
                outcome.append("committed")
            except sqlite3.Error as error:
                outcome.append(type(error))

        async def main(env):
            async with self.client(env) as db:
                await self.in_thread(db, work, isolation=level)

        host, outcome = self.world.host("elsewhere"), []
        host.start(main)
        await asyncio.sleep(0.5)
        return host, outcome

    async def until(self, is_reached):
        while not is_reached():
            await asyncio.sleep(0.01)
            self.check_invariants()

    async def values(self):
        async with self.client() as db:
            return [n for (n,) in await self.query(db, "SELECT n FROM t ORDER BY id")]

    def expect_on_node(self, mark):
        """Expect a path of the commits that a node makes. In ranges, clients make them all."""
        return contextlib.nullcontext() if self.keyspace else marks.expect(mark)

    def depose(self, how="crash"):
        if how == "cut":
            self.world.partitions.isolate(self.leader(), self.cluster.hosts)
        else:
            getattr(self.leader(), how)()


def simulated(test):
    """Run a test on three nodes, with a table t that has three rows."""

    @functools.wraps(test)
    def run(keyspace="", **arguments):
        async def main():
            await asyncio.sleep(2)
            async with contextlib.AsyncExitStack() as bed.stack, bed.client() as db:
                await bed.in_thread(db, lambda sql: sql.executescript(SCHEMA) and None)
                await test(bed, **arguments)
                assert await bed.query(db, "PRAGMA integrity_check") == [("ok",)]
                assert not await bed.query(db, "PRAGMA foreign_key_check")

        with World(1, patch=True) as world:
            bed = Stage(world, keyspace=keyspace)
            world.run(main(), timeout=seconds(120))

    names = ["keyspace", *list(inspect.signature(test).parameters)[1:]]
    run.__signature__ = inspect.Signature([inspect.Parameter(one, inspect.Parameter.KEYWORD_ONLY) for one in names])
    del run.__wrapped__
    return pytest.mark.parametrize("keyspace", search(["", "shop"], quick_count=1))(run)


@pytest.mark.parametrize("how", ["crash", "pause", "cut"])
@simulated
async def test_an_election_only_delays_holders_inserters_and_waiters(bed, how):
    holders = [
        await bed.begin(f"SELECT n FROM t WHERE id = {row} FOR UPDATE", "INSERT INTO t (n) VALUES (7)", level=level)
        for row, level in enumerate(PROMISES, 1)
    ]
    waiter = (await bed.begin())(ADD(1), "COMMIT")
    late = await bed.begin()
    await bed.until(bed.waiter_count)
    bed.depose(how)
    await late("INSERT INTO t (n) VALUES (8)", "COMMIT")
    await asyncio.sleep(1)
    assert not waiter.done()
    for row, holder in enumerate(holders, 1):
        await holder(f"UPDATE t SET n = 10 WHERE id = {row}", "INSERT INTO t (n) VALUES (9)", "COMMIT")
    await waiter
    assert await bed.values() == [11, 10, 10, 7, 7, 7, 8, 9, 9, 9]


@pytest.mark.parametrize("how", ["crash", "pause", "cut"])
@simulated
async def test_a_client_that_comes_after_an_election_finds_the_rows_still_locked(bed, how):
    holder = await bed.begin(ADD(1))
    old = bed.cluster.leader()
    bed.depose(how)
    await bed.until(lambda: bed.cluster.leader() not in (None, old))
    async with bed.client(node=bed.cluster.leader()) as db:
        late = asyncio.create_task(
            bed.in_thread(db, lambda sql: sql.execute(ADD(1)).rowcount, isolation="read committed")
        )
        await asyncio.sleep(4)
        await holder("COMMIT")
        await late
    assert await bed.values() == [2, 0, 0]


@pytest.mark.parametrize("how", ["crash", "pause", "cut"])
@simulated
async def test_a_waiter_keeps_its_other_rows_through_an_election(bed, how):
    first, second, third = await bed.begin(ADD(1)), await bed.begin(ADD(2)), await bed.begin()
    waiters = [second(ADD(1), "COMMIT"), third(ADD(2), "COMMIT")]
    await asyncio.sleep(1)
    bed.depose(how)
    with marks.expect("sql: a heartbeat took locks again"), marks.expect("sql: a transaction took its locks again"):
        await asyncio.sleep(5)
        await asyncio.gather(first("COMMIT"), *waiters)
    assert await bed.values() == [2, 2, 0]


@pytest.mark.parametrize("how", search(["crash", "pause", "cut"], quick_count=1))
@simulated
async def test_an_election_only_delays_a_change_of_the_schema(bed, how):
    branch, other = await bed.begin("CREATE INDEX by_t ON child (t)"), await bed.begin(ADD(1))
    bed.depose(how)
    await other("COMMIT", ADD(2), "COMMIT")
    await branch(ADD(3), "COMMIT")
    assert await bed.values() == [1, 1, 1]


LOCK = "SELECT * FROM t WHERE id = 1 FOR UPDATE"
# What a client does before it loses its locks, what another one does meanwhile, and the outcome of the first.
LOSSES = {
    "other row": (ADD(1), ADD(2), "committed"),
    "other row than a locked one": (LOCK, ADD(2), "committed"),
    "written row": (ADD(1), ADD(1), SerializationFailure),
    "locked row": (LOCK, ADD(1), SerializationFailure),
    "same lock": (LOCK, LOCK, SerializationFailure),
    "unique value": (*(f"UPDATE t SET name = 'a' WHERE id = {row}" for row in (1, 2)), SerializationFailure),
    "parent": ("INSERT INTO child VALUES (1, 1)", "DELETE FROM t WHERE id = 1", IntegrityError),
    "table of a branch": ("CREATE INDEX by_t ON child (t)", "INSERT INTO child VALUES (1, 1)", SerializationFailure),
}


@pytest.mark.parametrize("case", LOSSES)
@simulated
async def test_a_client_that_sleeps_through_an_election_fails_only_if_its_rows_were_used(bed, case):
    own, other, expected = LOSSES[case]
    host, outcome = await bed.elsewhere(own, f"{ADD(3)}; COMMIT")
    host.pause()
    bed.depose()
    await bed.begin(other, "COMMIT")
    host.resume()
    await bed.until(lambda: outcome)
    assert (outcome, (await bed.values())[-1]) == ([expected], expected == "committed")


@pytest.mark.parametrize("later", [ADD(3), "INSERT INTO t (n) VALUES (7)"])
@simulated
async def test_a_lost_unique_value_is_not_an_error_of_a_later_statement(bed, later):
    own, other, expected = LOSSES["unique value"]
    host, outcome = await bed.elsewhere(own, later, "repeatable read")
    host.pause()
    await bed.begin(other, "COMMIT", "CREATE TABLE other (n)")
    host.resume()
    await bed.until(lambda: outcome)
    assert outcome == [expected]


@pytest.mark.parametrize(("how", "limit_s"), [("crash", 0.2), ("power_cut", 3.5), ("pause", 3.5)])
@simulated
async def test_the_locks_of_a_dead_client_end(bed, how, limit_s):
    host, _ = await bed.elsewhere(ADD(1))
    waiter = (await bed.begin())(ADD(1), "COMMIT")
    await bed.until(bed.waiter_count)
    getattr(host, how)()
    await asyncio.wait([waiter], timeout=limit_s)
    assert await bed.values() == [1, 0, 0]


@simulated
async def test_an_old_snapshot_gets_ids_after_a_change_of_the_schema(bed):
    old = await bed.begin(ADD(1), level="repeatable read", statement_timeout=0.3)
    await bed.begin("INSERT INTO t (n) VALUES (7)", "CREATE TABLE other (n)", "COMMIT")
    await old("INSERT INTO t (n) VALUES (8)", "COMMIT")
    assert await bed.values() == [1, 0, 0, 7, 8]


@simulated
async def test_a_deadlock_is_found_after_an_election(bed):
    first, second = await bed.begin(ADD(1)), await bed.begin(ADD(2))
    waiter = first(ADD(2), "COMMIT")
    bed.depose()
    await asyncio.sleep(5)
    with marks.expect("sql: a deadlock was found"), pytest.raises(quorate.sql.Deadlock):
        await second(ADD(1))
    await waiter
    assert await bed.values() == [1, 1, 0]


@simulated
async def test_the_lock_of_a_whole_table_outlasts_an_election_and_the_turn_can_follow(bed, monkeypatch):
    monkeypatch.setattr("quorate.node.server.sql.locks.PACKED_COUNT_MAX", 0)
    monkeypatch.setattr("quorate.sql.concurrent.transaction.PACK_KEY_COUNT", 1_000)
    monkeypatch.setattr(messages, "HELD_COUNT_MAX", 5_000)
    numbers = "WITH RECURSIVE n (i) AS (SELECT 1 UNION SELECT i + 1 FROM n LIMIT 10001)"
    with marks.expect("sql: a transaction locked whole tables"):
        holder = await bed.begin(ADD(1), f"{numbers} INSERT INTO child (id) SELECT i FROM n")
    waiter = (await bed.begin())("INSERT INTO child VALUES (1, NULL)")
    bed.depose()
    await asyncio.sleep(3)
    with (
        marks.expect("sql: a transaction with row locks took the turn"),
        marks.expect("sql: the coordinator gave up the turn"),
    ):
        await holder("COMMIT", ADD(2), "PRAGMA user_version = 1", "COMMIT")
    with pytest.raises(sqlite3.IntegrityError):
        await waiter
    assert await bed.values() == [1, 1, 0]


@simulated
async def test_a_serializable_transaction_checks_its_results_after_an_election(bed):
    kept, changed = [await bed.begin(f"SELECT n FROM t WHERE id = {row}", level="serializable") for row in (2, 1)]
    await bed.begin(ADD(1), "COMMIT")
    bed.depose()
    with marks.expect("sql: a client made the pages for its rows"):
        await kept(ADD(2), "COMMIT")
    with bed.expect_on_node("sql: a row log was returned to its client"), pytest.raises(SerializationFailure):
        await changed(ADD(3), "COMMIT")
    assert await bed.values() == [1, 1, 0]


@simulated
async def test_a_write_that_the_node_cannot_confirm_happens_once(bed):
    def write_and_lose(command, caller):
        del group.write
        group.write(command, Answer())
        caller.complete(ReplyError("TIMEDOUT", "no quorum has answered"))
        caller.flush()

    run = await bed.begin(ADD(1))
    group = bed.coordinators()[bed.leader()].site.replica.group
    if not bed.keyspace:
        group.write = write_and_lose
    with bed.expect_on_node("sql: a commit of rows is in doubt"):
        await run("COMMIT")
    assert await bed.values() == [1, 0, 0]


@simulated
async def test_a_request_does_not_get_the_answer_to_a_heartbeat_that_takes_locks_again(bed):
    def after_heartbeat(body, user, right, reply, *rest):
        if isinstance(request := messages.REQUESTS.decode(body), messages.LockRequest):
            del coordinator.handle
            reclaim = messages.LockRequest(
                request.transaction, request.number, patience=messages.Patience.NOWAIT, held_at=1
            )
            handle(messages.encode(reclaim), user, right, bool, *rest)
        handle(body, user, right, reply, *rest)

    holder, other = await bed.begin(ADD(1)), await bed.begin(ADD(2))
    coordinator = bed.coordinators()[bed.leader()]
    handle, coordinator.handle = coordinator.handle, after_heartbeat
    waiter = other(ADD(1), "COMMIT")
    await asyncio.sleep(1)
    await asyncio.gather(holder("COMMIT"), waiter)
    assert await bed.values() == [2, 1, 0]


@simulated
async def test_a_slow_transaction_keeps_its_locks(bed):
    holder = await bed.begin(ADD(1))
    waiter = (await bed.begin())(ADD(1), "COMMIT")
    await asyncio.sleep(5)
    await asyncio.gather(holder("COMMIT"), waiter)
    assert await bed.values() == [2, 0, 0]


@pytest.mark.parametrize("how", search(["crash", "cut", "pause"], quick_count=1))
@simulated
async def test_a_commit_happens_once_whenever_its_leader_fails(bed, how):
    run = await bed.begin("COMMIT")
    in_doubt = bed.expect_on_node("sql: a commit of rows in doubt had happened")
    with in_doubt if how == "crash" else contextlib.nullcontext():
        for delay_ms in (0, 0.5, 1, 2, 3, 5):
            await run(ADD(1), "INSERT INTO t (n) VALUES (7)")
            leader = bed.leader()
            bed.later(delay_ms / 1000, lambda: bed.depose(how))
            await asyncio.gather(run("COMMIT"), asyncio.sleep(0.01))
            {"crash": leader.restart, "cut": bed.world.partitions.heal, "pause": leader.resume}[how]()
            await asyncio.sleep(1)
    assert await bed.values() == [6, 0, 0, *[7] * 6]
