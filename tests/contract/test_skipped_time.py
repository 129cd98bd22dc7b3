"""An app in the store of the pytest fixtures, whose time is skipped."""

import asyncio
import subprocess
import sys
import threading
import time
from datetime import datetime, timedelta

import pytest

import quorate
from quorate.kernel.errors import UsageError
from quorate.services import Actor, Event, Job, JobFailed, Limit
from quorate.services.workflows import current_step, signal, sleep, step, workflow
from quorate.sync import SyncJob

pytestmark = pytest.mark.real

app = quorate.App(directory=":memory:")
mail = app.queue("mail", keep_results="30d", backoff=("1h", "1h"), limit=Limit(rate=1, per="1h"))
slow = app.queue("slow", keep_results="1h", attempts=2, backoff=(0.001, 0.001))
outer = app.queue("outer", keep_results="1h")
echo = app.queue("echo", keep_results="1h")
orders = app.stream("orders", partitions=1)
entered, released = threading.Semaphore(0), threading.Event()


@mail.worker()
def send(job: SyncJob[str]) -> str:
    if job.payload == "flaky" and job.attempt < 3:
        raise ConnectionError
    return f"{job.payload} {job.attempt}"


@echo.worker()
def repeat(job: SyncJob[str]) -> str:
    return job.payload


@slow.worker(timeout=0.01)
def overrun(job: SyncJob[None]) -> None:
    while job.remaining:
        time.sleep(0.002)
    app.sync.put("turn", 1)  # the event loop has now seen the timeout too
    entered.release()
    released.wait()
    job.tx.put("effect", 1)


@outer.worker()
async def start_trial(job: Job[None]) -> int:
    return await (await app.db.start(trial))


@app.every("@daily", name="nightly")
def nightly(job: SyncJob[datetime]) -> None:
    app.sync.execute("RPUSH", "ticks", job.payload.isoformat())


@orders.consumer("billing")
async def bill(event: Event[str]) -> None:
    await asyncio.sleep(0.02)
    await mail.put(event.payload, delay="1h")


@step(attempts=3, delays=("1h", "1h"))
async def flaky() -> int:
    if current_step().number < 3:
        raise ConnectionError
    return current_step().number


@step(attempts=1, timeout=60)
def blocked() -> str:
    entered.release()
    released.wait()
    return "ended"


@workflow
async def trial() -> int:
    for _ in range(7):
        await sleep("1d")
    return 7


@workflow
async def approval() -> tuple[int, bool | None]:
    return await flaky(), await signal("approved", within="2d")


@workflow
async def working() -> str:
    return await blocked()


class Alarm(Actor):
    has_rung: bool = False

    async def set(self) -> None:
        self.remind("ring", "3d")

    async def read(self) -> bool:
        return self.has_rung

    async def on_reminder(self, name: str) -> None:
        self.has_rung = True


app.workflows(trial, approval, working)
app.actors(Alarm)


@pytest.fixture
def quorate_app():
    return app


@pytest.fixture
def gate(quorate_db):
    """The store waits for threads when it closes, also after a failure."""
    released.clear()
    yield
    released.set()


@pytest.fixture
def anyio_backend():
    return "asyncio"


def test_a_skip_runs_all_that_becomes_due_and_nothing_later(quorate_db):
    db = quorate_db
    noon = db.now().replace(hour=12) + timedelta(days=1)
    db.skip(noon - db.now())
    db.delete("ticks")
    db.put("code", "1234", ttl=3 * 86_400)
    run, alarm = db.start(trial), db.actor(Alarm, "a")
    alarm.set()
    db.skip("71h")
    assert (db.get("code"), alarm.read()) == (b"1234", False)
    db.skip("1h")
    assert (db.get("code"), alarm.read(), run.status()) == (None, True, "running")
    db.skip("4d")
    assert run.status() == "succeeded"
    days = [datetime.fromisoformat(tick.decode()).date() for tick in db.execute("LRANGE", "ticks", 0, -1)]
    assert days == [noon.date() + timedelta(days=count) for count in range(1, 8)]


@pytest.mark.anyio
async def test_waiting_for_a_result_skips_as_far_as_it_needs(quorate_async_db):
    db = quorate_async_db
    began = db.now()
    assert await outer.result(await outer.put(None)) == 7
    assert timedelta(days=7) <= db.now() - began < timedelta(days=7, minutes=10)
    assert await (await db.start(approval)) == (3, None)
    assert await mail.result(await mail.put("flaky", delay="1d"), str) == "flaky 3"
    db.skips_automatically = False
    with pytest.raises(TimeoutError):
        await mail.result(await mail.put("ann"), timeout=0.05)


def test_a_skip_waits_for_consumers(quorate_db):
    orders.sync.append("ann")
    quorate_db.skip("1h")
    assert mail.sync.job(1).result == "ann 1"


def test_a_running_step_stops_automatic_skipping_and_survives_an_explicit_skip(quorate_db, gate):
    run, began = quorate_db.start(working), quorate_db.now()
    entered.acquire()
    with pytest.raises(TimeoutError):
        mail.sync.result(mail.sync.put("ann", delay="1h"), timeout=0.05)
    assert quorate_db.now() - began < timedelta(minutes=10)
    quorate_db.skip("2d", wait=0)
    released.set()
    assert run.result() == "ended"
    assert not entered.acquire(blocking=False)


def test_a_thread_past_its_timeout_keeps_its_job_until_it_ends(quorate_db, gate):
    job_id = slow.sync.put(None)
    entered.acquire()
    time.sleep(0.03)
    assert slow.sync.job(job_id)[1:4] == ("running", None, 1)
    assert not entered.acquire(blocking=False)
    released.set()
    with pytest.raises(JobFailed, match="TimeoutError"):
        slow.sync.result(job_id)
    assert entered.acquire(blocking=False)
    assert quorate_db.get("effect") is None


def test_the_app_works_on_the_loop_of_a_web_server(quorate_db):
    async def view():
        began, job_id = quorate_db.now(), await mail.put("ann", delay="1h")
        quorate_db.skips_automatically = False
        result = asyncio.create_task(mail.result(job_id))
        while not quorate_db._inner._waits:
            await asyncio.sleep(0.001)
        quorate_db.skips_automatically = True
        time.sleep(0.2)  # the store must not run ahead while this loop is busy
        assert await result == "ann 1"
        assert quorate_db.now() - began < timedelta(minutes=70)
        return await (await app.db.start(trial))

    assert asyncio.run(view()) == 7
    with pytest.raises(UsageError, match=r"use \.sync\.put"):
        mail.put("ann")


def test_an_app_connects_at_its_first_use(tmp_path):
    embedded = quorate.App(directory=tmp_path / "data")
    squares = embedded.queue("squares", keep_results=60)

    @squares.worker()
    def square(job: SyncJob[int]) -> int:
        return job.payload**2

    async def main():
        ids = [first, await squares.put(4)]
        async with embedded.work():
            return [await squares.result(one) for one in ids]

    assert not (tmp_path / "data").exists()
    first = squares.sync.put(3)
    assert asyncio.run(main()) == [9, 16]


@pytest.mark.parametrize(
    ("declare", "text"),
    [
        (lambda: quorate.App("redis://localhost"), "must begin with quorate://"),
        (lambda: quorate.App(pasword="x"), "got 'pasword'"),
        (lambda: mail.worker()(send), "already has a handler for 'mail'"),
        (lambda: mail.worker()(lambda: None), "only argument"),
        (lambda: app.every("sometimes"), "an interval"),
        (lambda: app.workflows(send), "@workflow"),
        (lambda: app.actors(int), "subclass of Actor"),
    ],
)
def test_a_wrong_declaration_fails_at_the_import(declare, text):
    with pytest.raises(UsageError, match=text):
        declare()


def test_the_plugin_imports_nothing_else_of_quorate():
    """The two others need only the standard library."""
    program = "import sys, quorate.pytest_plugin; print(sorted(n for n in sys.modules if n.startswith('quorate.')))"
    assert (
        subprocess.check_output([sys.executable, "-c", program], text=True)
        == "['quorate.pytest_plugin', 'quorate.race_options', 'quorate.version']\n"
    )


@pytest.mark.parametrize("_store", ["first", "second"])
def test_a_queue_of_an_app_carries_large_payloads_and_results(quorate_db, _store):
    text = "x" * 3_000_000
    assert echo.sync.result(echo.sync.put(text), timeout=60) == text
    with quorate_db.transaction() as tx:
        echo.put_in(tx, text + "y", key="in a transaction")
    assert echo.sync.result(echo.sync.id_of("in a transaction"), timeout=60) == text + "y"

    async def on_another_loop():
        return await echo.result(await echo.put(text + "z"), timeout=60)

    assert asyncio.run(on_another_loop()) == text + "z"
