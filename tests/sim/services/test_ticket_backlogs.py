"""What waiting tickets cost, and who waits behind them. The backlogs and the rate of checks are scaled down alike."""

import asyncio
import random
from types import SimpleNamespace

import pytest

from quorate.client import RemoteExecutor
from quorate.services import Drop, tickets
from quorate.services.tickets import duties, links, offers, relay, sources, statements, sweeps, visits
from quorate.sqlalchemy import connection_of
from tests.sim.services.test_tickets import run

pytestmark = pytest.mark.slow

WAL = "SELECT pg_current_wal_insert_lsn() - '0/0'"


async def commit(db, engine, counts, payload=lambda: 0, **options):
    """Commit jobs in one transaction, given their numbers by queue."""
    async with engine.begin() as sql:
        tx = await connection_of(sql)
        for name, count in counts.items():
            for _ in range(count):
                db.queue(name).put_in(tx, payload(), **options)


def record_calls(monkeypatch, owner, name):
    calls = []
    real = getattr(owner, name)

    def method(*args, **options):
        calls.append(args)
        return real(*args, **options)

    monkeypatch.setattr(owner, name, method)
    return calls


@pytest.mark.parametrize("delay", [0, pytest.param("1d", marks=pytest.mark.long)])
def test_a_waiting_ticket_costs_less_wal_than_half_its_payload(monkeypatch, delay):
    """At full size, that is 30 MB in the first 75 s of 50,000 tasks."""
    count = 1_000
    monkeypatch.setattr(visits, "_CHECKS_PER_S", visits._CHECKS_PER_S * count / 50_000)
    rng = random.Random(1)

    async def story(shop, db):
        shop.fleet.start(shop.work, 2)
        await commit(db, shop.connect(db)[0], {"unserved": count}, lambda: rng.randbytes(600).hex(), delay=delay)
        before = await shop.ask(WAL, "fetchval")
        await asyncio.sleep(75)
        assert await shop.count("quorate_tickets WHERE state = 'offered'") == count
        assert (await shop.ask(WAL, "fetchval") - before) / count < 600

    run(story)


def test_a_dead_letter_adds_one_request_to_the_check_of_a_page(monkeypatch):
    async def story(shop, db):
        engine, _, _ = shop.connect(db)
        queue = db.queue("mail")

        @queue.worker()
        async def fail(_job):
            raise Drop("no such address")

        await commit(db, engine, {"mail": 150}, delay="1d")
        monkeypatch.setattr("quorate.services.tickets.jobs.JobTicket.check_soon", lambda _: None)
        await commit(db, engine, {"mail": 1})
        await asyncio.sleep(1)
        reads = record_calls(monkeypatch, RemoteExecutor, "read")
        await asyncio.sleep(4)
        [(error,)] = await shop.ask("SELECT error FROM quorate_tickets WHERE state = 'failed'")
        assert "no such address" in error
        assert await shop.count("quorate_tickets WHERE state = 'offered'") == 150
        assert len(reads) < 25

    run(story)


def test_a_job_that_has_failed_after_its_commit_keeps_its_receipt_as_long_as_its_dead_letter(monkeypatch):
    async def story(shop, db):
        engine, note, _ = shop.connect(db)
        queue = db.queue("mail", attempts=1)

        @queue.worker()
        async def handle(job):
            await note("job", job.payload)

        async def pass_days(count):
            for table in ("quorate_tickets", "quorate_receipts"):
                await shop.ask(f"UPDATE {table} SET due_at = due_at - interval '{count} days'")
            await asyncio.sleep(2.5)

        await commit(db, engine, {"mail": 1})
        await asyncio.sleep(5)
        await pass_days(1)
        await pass_days(8)
        assert (await shop.count("quorate_tickets"), await shop.notes("job")) == (0, [0])

        [dead] = [job async for job in queue.failed()]
        await queue.retry(dead.id)
        await asyncio.sleep(2)
        assert ((await queue.counts()).failed, await shop.notes("job")) == (0, [0])

        await pass_days(2)
        assert await shop.count("quorate_receipts") == 0

    async def fail_once(duty, handler):
        monkeypatch.setattr(duties.Duty, "wait_for", wait_for)
        await wait_for(duty, handler)
        raise RuntimeError("after the commit")

    wait_for = duties.Duty.wait_for
    monkeypatch.setattr(duties.Duty, "wait_for", fail_once)
    monkeypatch.setattr(relay, "_PRUNE_S", 1.0)
    run(story)


def test_old_tickets_behind_a_full_queue_are_not_rewritten_at_each_sweep_and_follow_when_it_has_room(monkeypatch):
    count = 2 * statements.PAGE_COUNT + 1

    async def story(shop, db):
        engine, _, _ = shop.connect(db)
        queue = db.queue("mail", capacity=count)
        for _ in range(count):
            await queue.put(0)
        with monkeypatch.context() as patch:
            patch.setattr(sources.TicketSource, "wake", lambda *_: None)
            async with engine.begin() as sql:
                tx = await connection_of(sql)
                for _ in range(count):
                    call = tickets.PutCall("mail", count)
                    sources.outbox_of(tx).add(tickets.NewTicket(call, b"0", tickets.calls.line_of_queue(call)))
            await shop.ask("UPDATE quorate_tickets SET made_at = made_at - interval '200 seconds'")
        shop.fleet.start(shop.work)
        await asyncio.sleep(8)

        due = await shop.ask("SELECT due_at FROM quorate_tickets ORDER BY id")
        await asyncio.sleep(8)
        assert await shop.ask("SELECT due_at FROM quorate_tickets ORDER BY id") == due

        await queue.delete()
        await asyncio.sleep(15)
        assert (await queue.counts()).ready == count

    run(story)


@pytest.mark.parametrize("is_producer_alive", [True, False])
def test_a_job_passes_a_bulk_for_another_queue(monkeypatch, is_producer_alive):
    async def story(shop, db):
        engine, _, _ = shop.connect(db)
        made = record_calls(monkeypatch, offers.Offer, "make")
        with monkeypatch.context() as patch:
            if not is_producer_alive:
                patch.setattr(sources.TicketSource, "wake", lambda *_: None)
            await commit(db, engine, {"bulk": 5 * statements.PAGE_COUNT})
            await commit(db, engine, {"urgent": 1})
        if not is_producer_alive:
            await asyncio.sleep(statements.GRACE_S)
            shop.fleet.start(shop.work)
        await asyncio.sleep(10)
        queues = [offer._tickets[0].call.queue for (offer,) in made]
        assert queues.index("urgent") <= 2
        assert [(await db.queue(name).counts()).ready for name in ("bulk", "urgent")] == [1_000, 1]

    run(story)


@pytest.mark.long
def test_many_sweepers_do_not_repeat_a_bulk_and_take_over_from_a_dead_one(monkeypatch):
    page_count = 12

    async def slow_make(offer, make=offers.Offer.make):
        await asyncio.sleep(0.5)
        return await make(offer)

    async def story(shop, db):
        engine, _, _ = shop.connect(db)
        monkeypatch.setattr(offers.Offer, "make", slow_make)
        monkeypatch.setattr(visits, "_CHECKS_PER_S", 1)
        made = record_calls(monkeypatch, offers.Offer, "make")
        with monkeypatch.context() as patch:
            patch.setattr(sources.TicketSource, "wake", lambda *_: None)
            await commit(db, engine, {"bulk": page_count * statements.PAGE_COUNT})
        await asyncio.sleep(statements.GRACE_S)
        [first] = shop.fleet.start(shop.work)
        await asyncio.sleep(1.2)
        shop.fleet.start(shop.work, 4)
        await asyncio.sleep(3)
        first.crash()
        await asyncio.sleep(12)
        assert await shop.count("quorate_tickets WHERE state = 'offered'") == page_count * statements.PAGE_COUNT
        assert (await db.queue("bulk").counts()).ready == page_count * statements.PAGE_COUNT
        assert len(made) <= 2.5 * page_count

    run(story)


@pytest.mark.parametrize("has_migrated", [True, False])
def test_a_bulk_in_a_table_without_its_migration_is_offered_with_a_warning(monkeypatch, has_migrated):
    warnings = record_calls(monkeypatch, sweeps, "warn_once")

    async def story(shop, db):
        if not has_migrated:
            await shop.ask(statements.JOIN_PAYLOADS, "execute")
        await commit(db, shop.connect(db)[0], {"bulk": statements.PAGE_COUNT})
        await asyncio.sleep(5)
        assert await shop.count("quorate_tickets WHERE state = 'offered'") == statements.PAGE_COUNT
        assert len(warnings) == (not has_migrated)
        for (text,) in warnings:
            await shop.ask(text.partition("run: ")[2], "execute")

    run(story)


def test_a_sweep_that_finds_nothing_is_one_statement(monkeypatch):
    async def story(shop, db):
        await commit(db, shop.connect(db)[0], {"unserved": 1}, delay="1d")
        await asyncio.sleep(4.5)
        fetches = record_calls(monkeypatch, links.LimitedLink, "fetch")
        await asyncio.sleep(2)
        sent = [statement for _link, statement, *_ in fetches]
        assert sent.count(statements.READ_DUE_STATES) == 2
        assert statements.READ_DUE not in sent

    run(story)


def test_a_stream_of_commits_shares_its_offers_and_a_single_commit_does_not_wait(monkeypatch):
    """Otherwise a commit that follows a fast offer would be offered alone, and cost the worker three steps."""

    async def story(shop, db):
        engine, _, _ = shop.connect(db)
        await commit(db, engine, {"mail": 1})
        await asyncio.sleep(1)
        offers_made = record_calls(monkeypatch, visits.TicketVisit, "offer_own")
        await asyncio.gather(*(commit(db, engine, {"mail": 1}) for _ in range(4)))
        for _ in range(60):
            await commit(db, engine, {"mail": 1})
            await asyncio.sleep(0.015)
        await asyncio.sleep(1)
        assert len(offers_made) <= 20
        for count in range(66, 69):
            await commit(db, engine, {"mail": 1})
            await asyncio.sleep(0.03)
            assert (await db.queue("mail").counts()).ready == count

    run(story)


@pytest.mark.parametrize(("slow_count", "least", "most"), [(1, 55, 60), (1_000, 3, 5)])
def test_sweeps_that_stay_slow_become_rare(monkeypatch, slow_count, least, most):
    """Under an old snapshot, each one reads all rows that were changed since. A single stall changes nothing."""
    looks = []

    async def slow_fetch(link, statement, *parameters, fetch=links.LimitedLink.fetch, **options):
        if statement == statements.READ_DUE_STATES:
            looks.append(statement)
            await asyncio.sleep(1 if len(looks) <= slow_count else 0)
        return await fetch(link, statement, *parameters, **options)

    async def story(shop, db):
        monkeypatch.setattr(links.LimitedLink, "fetch", slow_fetch)
        engine, _, _ = shop.connect(db)
        for count in range(1, 7):
            await commit(db, engine, {"mail": 1})
            await asyncio.sleep(10)
            assert (await db.queue("mail").counts()).ready == count
        assert least <= len(looks) <= most

    run(story)


def test_a_statement_that_is_always_slow_is_given_up_only_once():
    class SlowLink:
        async def fetch(self, *_arguments, **_options):
            await asyncio.sleep(7)
            return []

        async def close(self):
            pass

    async def story(_shop, _db):
        link = links.LimitedLink(SimpleNamespace(new_link=SlowLink, detour_s=0, title="it"))
        with pytest.raises(sources.SourceError, match="has not answered"):
            await link.fetch("slow")
        assert [await link.fetch("slow") for _ in range(3)] == [[]] * 3

    run(story)
