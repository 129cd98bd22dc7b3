"""Tickets in a real PostgreSQL, while producers, workers, nodes and the server fail, and commits are lost."""

import asyncio
import contextlib
import random

import asyncpg
import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

from quorate.client import RemoteExecutor
from quorate.node.doors.http import render_metrics
from quorate.races.cluster import Fleet
from quorate.services import Paused, step, tickets, workflow, workflows
from quorate.services.tickets import duties, jobs, offers, relay
from quorate.sim import World
from quorate.sqlalchemy import connection_of, exactly_once, ticket_tables, use_tickets
from tests.searches import search
from tests.sim.sql.test_planted_bugs import plant

pytestmark = pytest.mark.slow

TABLES = ("notes", "quorate_tickets", "quorate_receipts")
BACK_UP = "".join(f"CREATE TABLE old_{name} AS TABLE {name};" for name in TABLES)
RESTORE = "".join(f"DELETE FROM {name}; INSERT INTO {name} TABLE old_{name};" for name in TABLES)


def schema(url):
    tables = sa.MetaData()
    sa.Table("notes", tables, sa.Column("kind", sa.Text), sa.Column("number", sa.Integer))
    ticket_tables(tables)
    tables.create_all(sa.create_engine(url.replace("postgresql:", "postgresql+psycopg:"), poolclass=sa.NullPool))


class Shop:
    """Each order has a job, and may have an event and a run. All of them write a note."""

    def __init__(self, world):
        self.postgres = world.postgres(schema=schema)
        self.fleet = Fleet(world)
        self.order_count = 0
        self.calls = []

    def connect(self, db):
        engine = create_async_engine(self.postgres.url.replace("postgresql:", "postgresql+asyncpg:"))
        use_tickets(engine, db)
        assert len(tickets.registry.sources) == 1, "each process has its own"

        @exactly_once(engine)
        async def note(kind, number):
            async with engine.begin() as sql:
                await sql.execute(sa.text(f"INSERT INTO notes VALUES ('{kind}', {number})"))
            await asyncio.sleep(0.3)

        @step(attempts=100)
        async def ship(number: int) -> None:
            await note("step", number)

        @workflow(name="deliver")
        async def deliver(number: int) -> None:
            await ship(number)
            await workflows.signal("paid")

        return engine, note, deliver

    async def work(self, db):
        _, note, deliver = self.connect(db)
        db.workflow_worker(deliver, lease=3)

        @db.queue("q", attempts=None, backoff=(1, 1)).worker(lease=3)
        async def handle(job):
            self.calls.append(job.payload)
            await note("job", job.payload)

        @db.stream("s", partitions=1).consumer("g", lease=3)
        async def consume(event):
            await note("event", event.payload)

    async def order(self, db, engine, deliver=None, **options):
        self.order_count += 1
        number = self.order_count
        async with engine.begin() as sql:
            tx = await connection_of(sql)
            db.queue("q").put_in(tx, number, **options)
            if deliver:
                db.stream("s", partitions=1).append_in(tx, number)
                await (await db.start_in(tx, deliver, number)).signal_in(tx, "paid")
            await sql.execute(sa.text(f"INSERT INTO notes VALUES ('order', {number})"))

    async def ask(self, statement, method="fetch"):
        sql = await asyncpg.connect(self.postgres.url)
        try:
            return await getattr(sql, method)(statement)
        finally:
            await sql.close()

    async def notes(self, kind):
        return sorted(number for (number,) in await self.ask(f"SELECT number FROM notes WHERE kind = '{kind}'"))

    async def count(self, table):
        return await self.ask(f"SELECT count(*) FROM {table}", "fetchval")


def run(story, seed=1):
    async def main(db):
        await shop.postgres.ready()
        await story(shop, db)

    with World(seed, patch=True) as world:
        shop = Shop(world)
        shop.fleet.run(main, timeout_s=300)


@pytest.mark.parametrize("seed", search(range(12), quick_count=1))
def test_each_committed_order_has_its_rows_once_under_faults(seed):
    rng = random.Random(seed)

    async def story(shop, db):
        async def produce(own):
            engine, _, deliver = shop.connect(own)
            while shop.order_count < 20:
                with contextlib.suppress(sa.exc.DBAPIError, OSError, asyncpg.PostgresError):
                    await shop.order(own, engine, deliver)
                await asyncio.sleep(2 * rng.random())

        async def crash_postgres():
            await asyncio.sleep(15 * rng.random())
            await shop.fleet.strike("crash", shop.postgres.host)

        shop.fleet.start(shop.work, 2)
        shop.fleet.start(produce)
        await asyncio.gather(shop.fleet.disturb(rng, 5), crash_postgres())
        for _ in range(30):
            await asyncio.sleep(4)
            is_open = await shop.count("quorate_tickets WHERE state <> 'ended'")
            if not is_open and not (await db.stream("s", partitions=1).counts("g")).waiting:
                break
        orders = await shop.notes("order")
        assert len(orders) > 5
        assert not is_open
        assert [await shop.notes(kind) for kind in ("job", "step", "event")] == [orders] * 3
        assert [event.payload async for event in db.stream("s", partitions=1).read()] == orders

    run(story, seed)


async def restore(shop, db):
    engine, _, _ = shop.connect(db)
    await shop.order(db, engine, key="done")
    await shop.order(db, engine, key="cancelled")
    await shop.ask(BACK_UP, "execute")
    await shop.order(db, engine, key="repeated", delay=5)
    assert await db.queue("q").cancel("cancelled")
    shop.fleet.start(shop.work)
    await asyncio.sleep(2)
    await shop.ask(RESTORE, "execute")
    await shop.order(db, engine, key="repeated")
    await asyncio.sleep(10)
    assert await shop.notes("job") == [1, 4]
    assert sorted(shop.calls) == [1, 1, 4]


async def lost_acknowledgements(shop, db):
    engine, _, deliver = shop.connect(db)
    [host] = shop.fleet.start(shop.work)
    await asyncio.sleep(3)
    await shop.order(db, engine, deliver)
    await asyncio.sleep(0.25)
    shop.fleet.world.partitions.isolate(host, shop.fleet.cluster.hosts)
    await asyncio.sleep(1)
    assert await shop.count("notes") == 4
    host.crash()
    shop.fleet.start(shop.work)
    await asyncio.sleep(10)
    assert await shop.count("notes") == 4
    assert (await db.workflow_counts("deliver"))["deliver"]["succeeded"] == 1


async def dead_producer(shop, _db):
    async def produce(own):
        await shop.order(own, shop.connect(own)[0])

    shop.fleet.start(shop.work)
    [host] = shop.fleet.start(produce)
    shop.fleet.world.partitions.isolate(host, shop.fleet.cluster.hosts)
    await asyncio.sleep(1)
    host.crash()
    await asyncio.sleep(5)
    assert await shop.notes("job") == [1]


@pytest.mark.parametrize("story", [restore, lost_acknowledgements, dead_producer])
@pytest.mark.promise("The history that survives")
def test_jobs_follow_postgresql(story):
    run(story)


BUGS = {
    "a lost receipt is not noticed": (offers.Offer._without_receipts, "if not has_receipt", "if False", restore),
    "no receipt": (
        duties.Duty._commit_with_receipt,
        "self._insert_receipt(rows, result)",
        "True",
        lost_acknowledgements,
    ),
    "a job runs without its ticket": (jobs.JobTicket.check, "in (None, marks.RELEASED)", "!= 0", restore),
    "a cancelled job returns": (offers.Offer._fill_with_jobs, "if mark == marks.OFFERED", "if False", restore),
    "a key is kept": (offers.Offer._forget_jobs, "ticket.id not in later_jobs", "False", restore),
    "no sweep": (relay.TicketRelay._sweep, "await self._offer_due(binding)", "False", dead_producer),
}


@pytest.mark.parametrize("name", search(BUGS, quick_count=1))
def test_the_bug_is_found(name, monkeypatch):
    *change, story = BUGS[name]
    plant(monkeypatch, *change)
    with pytest.raises(AssertionError):
        run(story)


def test_a_sweep_reads_the_marks_of_many_tickets_together(monkeypatch):
    reads = []
    real_read = RemoteExecutor.read

    async def read(executor, args, consistency):
        reads.append(args)
        return await real_read(executor, args, consistency)

    async def story(shop, db):
        engine, _, _ = shop.connect(db)
        async with engine.begin() as sql:
            tx = await connection_of(sql)
            for number in range(150):
                db.queue("q").put_in(tx, number)
        await asyncio.sleep(1)
        monkeypatch.setattr(RemoteExecutor, "read", read)
        await asyncio.sleep(4)
        assert await shop.ask("SELECT count(*) FROM quorate_tickets WHERE state = 'offered'", "fetchval") == 150
        assert 0 < len(reads) < 20

    run(story)


def test_old_rows_go_only_when_their_work_cannot_be_repeated():
    async def story(shop, db):
        async def rows_after_a_year():
            await shop.ask(
                "UPDATE quorate_tickets SET due_at = now(); UPDATE quorate_receipts SET due_at = now()", "execute"
            )
            await asyncio.sleep(12)
            return await shop.count("quorate_tickets"), await shop.count("quorate_receipts")

        engine, _, deliver = shop.connect(db)
        shop.fleet.start(shop.work)
        await shop.order(db, engine, deliver)
        await shop.order(db, engine, delay="30d")
        await db.queue("q").put(0)
        waiting = await db.start(deliver, 0)
        await asyncio.sleep(8)
        assert await rows_after_a_year() == (1, 1)
        assert not [item async for item in db.scan("quorate:stream:{s}:ticket:")]
        await shop.ask("DELETE FROM quorate_receipts")
        await waiting.signal("paid")
        with pytest.raises(Paused, match="lost the commit"):
            await waiting
        await waiting.resume(skip=True)
        await waiting

    run(story)


@pytest.mark.promise("The history that survives")
def test_the_lost_commits_of_an_event_its_cause_and_a_tick_are_reported_once(caplog):
    def reports():
        return [text.partition(" has lost the commit of ")[2] for text in caplog.messages if "is not repeated" in text]

    async def story(shop, db):
        engine, note, deliver = shop.connect(db)
        shop.fleet.start(shop.work)

        @db.every("20s", name="books")
        async def close_books():
            await note("tick", 0)

        await shop.order(db, engine, deliver)
        await asyncio.sleep(8)
        await shop.ask(BACK_UP, "execute")
        for _ in range(2):
            await shop.order(db, engine, deliver)
            await asyncio.sleep(13)
        assert (await shop.notes("tick"), await shop.notes("event"), reports()) == ([0], [1, 2, 3], [])
        assert await db.execute("HLEN", "quorate:stream:{s}:witnesses") == 2  # the latest ticket and receipt
        await shop.ask(RESTORE, "execute")
        await asyncio.sleep(22)

    run(story)

    assert sorted(" ".join(text.split()[:3]) for text in reports()) == [
        "event 3 in",
        "the tick of",
        "the transaction that",
    ]


@pytest.mark.long
def test_a_job_and_a_step_wait_through_a_long_outage_without_using_an_attempt():
    async def story(shop, db):
        engine, note, _ = shop.connect(db)
        queue = db.queue("once", attempts=1)

        @step(attempts=1)
        async def pay() -> None:
            await note("step", 1)

        @workflow(name="settle")
        async def settle() -> None:
            await pay()

        @queue.worker()
        async def handle(job):
            shop.calls.append(job.attempt)
            await note("job", 1)

        db.workflow_worker(settle)
        await shop.order(db, engine)
        await asyncio.sleep(1)
        shop.postgres.host.crash()
        await queue.put(None)
        started = await db.start(settle)
        await asyncio.sleep(200)
        shop.postgres.host.restart()
        await started
        await asyncio.sleep(10)
        assert (await shop.notes("job"), await shop.notes("step"), shop.calls) == ([1], [1], [1, 1])

    run(story)


def test_the_status_shows_the_oldest_ticket_of_a_copy_until_it_is_adopted():
    async def story(shop, db):
        await shop.ask("UPDATE quorate_binding SET cluster = 'another'")
        engine, _, _ = shop.connect(db)
        await shop.order(db, engine)
        await asyncio.sleep(65)
        server = next(iter(shop.fleet.cluster.servers.values()))
        overview = server.overview(has_names=False)
        assert "is not adopted" in overview.node.tickets[0]
        assert "\nquorate_oldest_ticket_seconds 6" in render_metrics(overview).decode()
        assert "QuorateTicketsWaiting" in [alert[0] for alert in overview.alerts]
        await shop.ask("UPDATE quorate_binding SET cluster = ''")
        shop.fleet.start(shop.work)
        await asyncio.sleep(3)
        assert (await shop.notes("job"), server.node.info().tickets) == ([1], [])

    run(story)


def test_the_status_shows_a_rival_that_the_workers_have_seen(monkeypatch):
    monkeypatch.setattr(tickets.statements, "READ_SERVER", "SELECT kind FROM notes")

    async def story(shop, _db):
        shop.fleet.start(shop.work)
        shown = []
        for server in ("original", "copy", "original"):
            await shop.ask(f"DELETE FROM notes; INSERT INTO notes VALUES ('{server}', 0)", "execute")
            await asyncio.sleep(15)
            node = next(iter(shop.fleet.cluster.servers.values())).node
            shown.append(["two writable servers" in text for text in node.info().tickets])
        assert shown == [[], [], [True]]

    run(story)
