"""Work in a thread is not handed on or undone while the thread runs."""

import asyncio
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import quorate.sync
from quorate.api.blocking import database
from quorate.base.runtime import new_loop
from quorate.kernel.errors import QuorateError
from quorate.services.executor_calls import ExecutorCalls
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


class Blocker:
    """A function that runs until the test ends it."""

    def __init__(self):
        self.events, self.has_begun, self.may_end = [], asyncio.Event(), threading.Event()
        self._loop = asyncio.get_running_loop()

    def __call__(self):
        self._loop.call_soon_threadsafe(self.has_begun.set)
        self.may_end.wait(60)
        self.events.append("thread ended")

    async def end_later(self):
        await self.has_begun.wait()
        await asyncio.sleep(0.15)  # time for the mistake to happen
        self.may_end.set()


@pytest.mark.parametrize("how", ["timeout", "caught timeout", "own timeout", "stop", "cancel"])
def test_a_job_keeps_its_turn_while_a_thread_of_its_async_handler_runs(how):
    async def main():
        async with quorate.open(":memory:") as db:
            queue, block = db.queue("q", attempts=1, keep_results="1h"), Blocker()

            async def handle(job):
                if job.payload == "second" or block.has_begun.is_set():
                    block.events.append("handed on")
                    return
                try:
                    await asyncio.wait_for(asyncio.to_thread(block), 0.05 if how == "own timeout" else None)
                except asyncio.CancelledError:
                    if how != "caught timeout":
                        raise

            first, second = await queue.put_many(["first", "second"], turn="account")
            old = queue.worker(timeout=0.05 if how in ("timeout", "caught timeout") else None)(handle)
            await block.has_begun.wait()
            if how == "stop":
                await old.stop(grace=0)
                queue.worker()(handle)
            elif how == "cancel":
                await queue.cancel(first, running=True)
            await block.end_later()
            await queue.result(second, timeout=60)
            assert block.events[:2] == ["thread ended", "handed on"]

    asyncio.run(main())


@pytest.mark.parametrize("loop_factory", [asyncio.new_event_loop, new_loop])
def test_a_step_is_undone_only_after_the_threads_of_its_own_executor(loop_factory):
    async def main(pool):
        block = Blocker()

        @step(attempts=1, timeout=0.05, undo=lambda: block.events.append("undone"))
        async def charge() -> None:
            run = asyncio.get_running_loop().run_in_executor
            await asyncio.gather(run(pool, block), run(pool, block.events.append, "queued"))

        @workflow
        async def buy() -> None:
            await charge()

        async with quorate.open(":memory:") as db:
            db.workflow_worker(buy)
            run = await db.start(buy)
            await block.end_later()
            with pytest.raises(Failed, match="TimeoutError"):
                await run
        assert block.events == ["thread ended", "undone"]

    with ThreadPoolExecutor(1) as pool, asyncio.Runner(loop_factory=loop_factory) as runner:
        runner.run(main(pool))


def test_an_event_is_not_handed_on_while_a_thread_of_its_async_handler_runs():
    async def main():
        async with quorate.open(":memory:") as db:
            stream, block, is_done = db.stream("s", partitions=1), Blocker(), asyncio.Event()
            await stream.append(None)

            @stream.consumer("g")
            async def old(_event):
                await asyncio.to_thread(block)

            await block.has_begun.wait()
            await old.stop(grace=0)

            @stream.consumer("g")
            async def new(_event):
                block.events.append("handed on")
                is_done.set()

            await block.end_later()
            await is_done.wait()
        assert block.events == ["thread ended", "handed on"]

    asyncio.run(main())


def test_an_attempt_that_succeeds_gets_results_and_errors_and_may_leave_a_thread():
    async def main():
        block = Blocker()
        async with ExecutorCalls():
            assert await asyncio.to_thread(int, "7") == 7
            with pytest.raises(ValueError, match="seven"):
                await asyncio.to_thread(int, "seven")
            left = asyncio.get_running_loop().run_in_executor(None, block)
        assert block.events == []
        block.may_end.set()
        await left
        assert block.events == ["thread ended"]

    asyncio.run(main())
