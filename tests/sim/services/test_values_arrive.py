"""Every service delivers the values that plain JSON would change, and refuses annotations before any effect."""

import asyncio
import dataclasses
import math
import socket
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from quorate.kernel.errors import UsageError
from quorate.races.cluster import Fleet
from quorate.services import Actor, Job
from quorate.services.workflows import Paused, signal, step, workflow
from quorate.sim import World

pytestmark = pytest.mark.slow


@dataclasses.dataclass
class Paid:
    limit: float
    at: datetime


@dataclasses.dataclass
class Declined:
    reason: str


PAID = Paid(math.inf, datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Paris")))


def run(main):
    with World(1) as world:
        return Fleet(world).run(main, timeout_s=60)


async def echo(value: Paid | Declined) -> Paid | Declined:
    return value


def test_workflows_pass_them_through_arguments_steps_children_signals_and_results():
    echo_step, child = step(echo), workflow(echo)

    @workflow
    async def buy(value: Paid | Declined) -> list[Paid | Declined]:
        return [await echo_step(value), await child(value), await signal("paid", Paid | Declined)]

    async def main(db):
        db.workflow_worker(buy, child)
        started = await db.start(buy, PAID)
        await started.signal("paid", PAID)
        assert repr(await started) == repr([PAID] * 3)
        assert (await started.steps())[0].result == {"limit": math.inf, "at": "2026-10-25T02:30:00+01:00"}
        buy.replay(await started.export())

    run(main)


def test_jobs_events_results_and_settings_keep_them():
    @dataclasses.dataclass
    class Settings:
        last: Paid | Declined | None = None
        count: int = 0

    async def main(db):
        jobs = asyncio.Queue()

        @db.queue("q").worker()
        async def handle(job: Job[Paid | Declined]):
            jobs.put_nowait(job.payload)

        await db.queue("q").put(PAID)
        await db.stream("s", partitions=1).append(PAID)
        settings = await db.config("c", Settings)
        await settings.change(last=PAID)
        await settings.edit(lambda stored: stored.update(count=1))
        arrived = [
            await jobs.get(),
            *[event.payload async for event in db.stream("s", partitions=1).read(Paid | Declined)],
            await db.once("k")(echo)(PAID),
            await db.cached("k", ttl=5)(echo)(PAID),
            settings.now.last,
        ]
        assert repr(arrived) == repr([PAID] * 5)

    run(main)


def test_an_old_host_of_an_actor_keeps_them_and_the_fields_that_it_does_not_know():
    @dataclasses.dataclass
    class Older:
        limit: float

    def till_of(kind):
        class Till(Actor):
            payments: list[kind] = []  # noqa: RUF012

            async def add(self, payment: kind) -> list[kind]:
                self.payments.insert(0, payment)
                return self.payments

        return Till

    async def main(db):
        for kind, payments in [(Paid, [PAID]), (Older, [Older(1), Older(2)])]:
            async with db.host_actors(till := till_of(kind), host="127.0.0.1", drain=0):
                for payment in payments:
                    assert repr((await db.actor(till, "a").add(payment))[0].limit) == repr(float(payment.limit))
        record = await db.get("quorate:actor:{actor-till}:state:a")
        assert b'[{"limit":2.0},{"limit":1.0},{"limit":[1e999,"float","inf"],"at":[1e999,"datetime",' in record

    run(main)


def test_a_result_that_cannot_be_stored_is_refused_when_it_is_declared():
    async def connect() -> socket.socket: ...

    async def main(db):
        for declare in (step, workflow, db.once("k"), db.cached("k", ttl=5), lambda undo: step(undo=undo)(echo)):
            with pytest.raises(UsageError, match="socket is not supported"):
                declare(connect)

    run(main)


def test_a_later_class_that_cannot_be_stored_pauses_the_run_before_the_step(monkeypatch):
    calls = []

    @step
    async def connect(_pool: "NeverImported" = None) -> "Later":  # noqa: F821
        calls.append(1)

    @workflow
    async def use() -> None:
        await connect()

    async def main(db):
        db.workflow_worker(use)
        with pytest.raises(Paused, match="socket is not supported"):
            await (await db.start(use))

    monkeypatch.setitem(globals(), "Later", socket.socket)
    run(main)
    assert not calls


@dataclasses.dataclass
class Charge:
    at: datetime


@dataclasses.dataclass
class Tipped(Charge):
    tip: int


def test_a_sender_without_annotations_keeps_what_the_receiver_asks_for():
    value = [Tipped(PAID.at, 5)]

    async def bare():
        return value

    async def typed() -> list[Charge]:
        return []

    def version(function):
        @workflow(name="pay")
        async def pay() -> list[list[Charge]]:
            results = [await step(name="act")(function)(), await workflow(name="child")(function)()]
            return [*results, await signal("go", list[Charge])]

        return pay

    async def main(db):
        @(queue := db.queue("q", keep_results="1h")).worker()
        async def handle(job):
            return value

        arrived = [await queue.result(await queue.put(1), list[Charge])]
        for remember in (db.once("k"), db.cached("k", ttl=60)):
            await remember(bare)()
            arrived.append(await remember(typed)())
        old, started = db.workflow_worker(version(bare), workflow(name="child")(bare)), await db.start(version(typed))
        await asyncio.sleep(2)
        await old.stop()
        db.workflow_worker(version(typed))
        await started.signal("go", value)
        assert repr(arrived + await started) == repr([value] * 6)

    run(main)
