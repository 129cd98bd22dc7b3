"""Mistakes in handlers and workflows never block the event loop of a synchronous database, and undo nothing."""

import asyncio
import sys

import pytest

import quorate
import quorate.testing
from quorate.services import JobFailed
from quorate.services.workflows import Failed, Paused, answer, branch, on_update, signal, step, workflow

pytestmark = pytest.mark.real


@step(attempts=1)
async def leave() -> None:
    sys.exit(3)


async def throw(error):
    raise error


async def contend_for_a_lock():
    async def hold():
        async with lock:
            await signal("never")

    lock = asyncio.Lock()
    branch(hold)
    await branch(hold)


@pytest.mark.parametrize(
    ("mistake", "reason"),
    [
        (lambda app, mail: mail.put("ann"), f"a call of Quorate at {__file__}"),
        (lambda app, mail: mail.sync.put("ann"), f"a call of Quorate at {__file__}"),
        (lambda app, mail: app.sync.put("written", 1), f"a call of Quorate at {__file__}"),
        (lambda app, mail: app.db.put("written", 1), f"a call of Quorate at {__file__}"),
        (lambda app, mail: contend_for_a_lock(), "asyncio.Lock"),
        (lambda app, mail: throw(SystemExit(1)), "raised SystemExit"),
        (lambda app, mail: throw(asyncio.CancelledError()), "raised CancelledError"),
    ],
)
def test_a_mistake_in_a_workflow_pauses_the_run_without_an_effect(mistake, reason):
    app = quorate.App()
    mail = app.queue("mail")

    @workflow
    async def careless() -> None:
        await mistake(app, mail)

    app.workflows(careless)
    with quorate.testing.open_sync(app) as db:
        with pytest.raises(Paused) as caught:
            db.start(careless).result()
        assert reason in str(caught.value)
        assert (db.get("written"), mail.sync.counts().ready) == (None, 0)


def test_a_call_of_an_asynchronous_database_in_a_workflow_pauses_the_run():
    async def main():
        async with quorate.open(":memory:") as db:

            @workflow
            async def careless() -> None:
                await db.put("written", 1)

            db.workflow_worker(careless)
            with pytest.raises(Paused, match="a call of Quorate"):
                await (await db.start(careless))
            assert await db.get("written") is None

    asyncio.run(main())


def test_an_exit_in_asynchronous_work_fails_only_its_attempt():
    app = quorate.App()
    mail = app.queue("mail", attempts=1, keep_results="1m")

    @mail.worker()
    async def send(job) -> None:
        sys.exit(2)

    @workflow
    async def leaving() -> None:
        await leave()

    app.workflows(leaving)
    with quorate.testing.open_sync(app) as db:
        with pytest.raises(JobFailed, match=r"SystemExit\(2\)"):
            mail.sync.result(mail.sync.put(None))
        with pytest.raises(Failed, match=r"SystemExit\(3\)"):
            db.start(leaving).result()


def test_updates_and_queries_take_keywords():
    @workflow
    async def cart() -> None:
        counts = {}

        def add(name: str, *, count: int = 1) -> int:
            counts[name] = counts.get(name, 0) + count
            return counts[name]

        on_update("add", add)
        answer("count", lambda name: counts[name])
        await signal("done")

    with quorate.testing.open_sync() as db:
        db.workflow_worker(cart)
        run = db.start(cart)
        assert [run.update("add", "tea", count=2), run.update("add", name="tea")] == [2, 3]
        assert run.query("count", name="tea") == 3
        with pytest.raises(Failed, match="cuont"):
            run.update("add", "tea", cuont=2)
