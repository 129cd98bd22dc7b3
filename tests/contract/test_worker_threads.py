"""Work in a thread is not handed on or undone while the thread runs."""

import asyncio
import signal
import subprocess
import sys
import threading
import time

import pytest

import quorate.sync
from quorate.api.blocking import database
from quorate.kernel.errors import QuorateError
from quorate.services.workflows import Failed, step, workflow

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_a_job_stays_with_its_thread_after_the_grace_time_and_its_result_counts():
    events, has_begun, may_end, is_done = [], threading.Event(), threading.Event(), threading.Event()
    with quorate.sync.open(":memory:") as db:
        queue = db.queue("bank")
        queue.put_many(["first", "second"], turn="account")

        @queue.worker()
        def old(job):
            has_begun.set()
            may_end.wait(60)
            events.append(f"old ends {job.payload}")

        assert has_begun.wait(60)
        old.stop(grace=0)

        @queue.worker()
        def new(job):
            events.append(f"new runs {job.payload}")
            is_done.set()

        is_done.wait(0.3)
        may_end.set()
        assert is_done.wait(60)
    assert events == ["old ends first", "new runs second"]


def test_a_step_that_has_timed_out_is_undone_only_after_its_thread():
    events = []

    @step(attempts=1, timeout=0.05, undo=lambda: events.append("undone"))
    def charge() -> None:
        time.sleep(0.4)
        events.append("charged")

    @workflow
    async def buy() -> None:
        await charge()

    with quorate.sync.open(":memory:") as db:
        db.workflow_worker(buy)
        with pytest.raises(Failed, match="TimeoutError"):
            db.start(buy).result()
    assert events == ["charged", "undone"]


def test_closing_returns_after_the_grace_time_and_ends_the_calls_of_threads(monkeypatch):
    monkeypatch.setattr(database, "CLOSE_GRACE_S", 0)
    monkeypatch.setattr(database, "_LEAVE_S", 0.2)
    has_begun, errors = threading.Event(), []
    with quorate.sync.open(":memory:") as db:
        db.queue("q").put(None)

        @db.queue("q").worker()
        def endless(_job):
            has_begun.set()
            try:
                list(db.follow("never"))
            except QuorateError as error:
                errors.append(error)

        assert has_begun.wait(60)
    for thread in threading.enumerate():
        if thread.name == "close quorate":
            thread.join(60)
    assert len(errors) == 1


PROGRAM = """
import sys, time, quorate.sync
db = quorate.sync.open(sys.argv[1])
db.queue("q").put_many(["first", "second"])
@db.queue("q").worker(concurrency=1)
def handle(job):
    print("began", flush=True)
    sys.stdin.readline()
    time.sleep(0.5)
    job.tx.put(job.payload, "done")
time.sleep(120)
"""


def test_sigterm_lets_the_running_job_end_and_starts_no_other(tmp_path):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", PROGRAM, tmp_path], **pipes) as process:
        try:
            assert process.stdout.readline() == b"began\n"
            process.terminate()
            assert process.communicate(b"\n", timeout=60)[0] == b""
        finally:
            process.kill()
    assert process.returncode == -signal.SIGTERM
    with quorate.sync.open(tmp_path) as db:
        assert (db.get("first"), db.queue("q").counts().ready) == (b"done", 1)


@pytest.mark.parametrize("how", ["cancel", "silence"])
def test_a_heartbeat_ends_the_thread_of_a_step_before_it_is_undone(how):
    events, has_begun = [], threading.Event()

    @step(attempts=1, heartbeat=0.05 if how == "silence" else 60, undo=lambda: events.append("undone"))
    def convert() -> None:
        attempt = quorate.sync.current_step()
        has_begun.set()
        while not attempt.is_cancelled:
            time.sleep(0.01)
        try:
            attempt.heartbeat()
        finally:
            time.sleep(0.1)
            events.append("ended")

    @workflow
    async def upload() -> None:
        await convert()

    with quorate.sync.open(":memory:") as db:
        db.workflow_worker(upload)
        run = db.start(upload)
        assert has_begun.wait(60)
        if how == "cancel":
            run.cancel()
        with pytest.raises(Failed, match="Cancelled" if how == "cancel" else "TimeoutError: no heartbeat"):
            run.result()
        assert run.steps()[0].status == "failed"
    assert events == ["ended", "undone"]


def test_a_cancelled_step_is_not_undone_while_it_waits_for_a_thread():
    events, has_begun = [], threading.Event()

    def block():
        has_begun.set()
        while not quorate.sync.current_step().is_cancelled:
            time.sleep(0.01)
        time.sleep(0.1)
        events.append("ended")

    @step(undo=lambda: events.append("undone"))
    async def convert() -> None:
        await asyncio.to_thread(block)
        await asyncio.Event().wait()

    @workflow
    async def upload() -> None:
        await convert()

    with quorate.sync.open(":memory:") as db:
        db.workflow_worker(upload)
        run = db.start(upload)
        assert has_begun.wait(60)
        run.cancel()
        with pytest.raises(Failed, match="Cancelled"):
            run.result()
    assert events == ["ended", "undone"]
