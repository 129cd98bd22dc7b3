"""Mixing synchronous code, event loops and fork() works, or raises a clear error."""

import asyncio
import subprocess
import sys
import textwrap
import time

import pytest

import quorate
import quorate.sync
from quorate.base.runtime import free_address
from quorate.kernel.errors import LeaseLost, LockCycle, UsageError
from quorate.services import Actor
from quorate.services.workflows import Failed, current_step, step, workflow

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_a_synchronous_call_in_an_async_step_fails_only_that_step():
    @step(attempts=1)
    async def note(call: str) -> None:
        {"put": lambda: db.put("k", 1), "scan": lambda: list(db.scan()), "close": db.close}[call]()

    @workflow
    async def order(call: str) -> None:
        await note(call)

    with quorate.sync.open(":memory:") as db:
        db.workflow_worker(order)
        for call in ("put", "scan", "close"):
            with pytest.raises(Failed, match="would wait for itself"):
                db.start(order, call).result()
        assert db.get("k") is None


class Till(Actor):
    def ring(self, other: str) -> int:
        assert not self.db.is_closed
        self.db.increment("rings")
        return self.db.actor(Till, other).ring("") if other else int(self.db.get("rings"))

    async def count(self) -> int:
        return int(await self.db.get("rings"))


def test_plain_methods_and_steps_of_an_asynchronous_program_get_synchronous_objects():
    @step(attempts=1)
    def double() -> None:
        tx = quorate.sync.current_step().tx
        tx.put("rings", 2 * int(tx.get("rings")))

    @step(attempts=1)
    def read() -> int:
        attempt = current_step()
        return int(asyncio.run_coroutine_threadsafe(attempt.tx.get("rings"), attempt.loop).result())

    @step(attempts=1)
    def forget() -> None:
        if current_step().tx.get("absent"):
            current_step().tx.put("rings", 0)

    @workflow
    async def order() -> None:
        await double()
        assert await read() == 4
        with pytest.raises(Failed, match=r"tx.get\(\) was never awaited"):
            await forget()

    async def main():
        async with quorate.open(":memory:") as db, db.host_actors(Till, drain=0):
            assert await db.actor(Till, "a").ring("b") == 2
            db.workflow_worker(order)
            await (await db.start(order)).result()
            assert await db.actor(Till, "a").count() == 4

    asyncio.run(main())


def test_an_embedded_store_refuses_other_loops():
    async def watch(db):
        await db.watch().start()

    async def work(db):
        db.service("orders")

    async def main():
        async with quorate.open(":memory:") as db:
            for call in (db.put("k", 1), db.get("k"), watch(db), work(db), db.close()):
                with pytest.raises(UsageError, match="another event loop or thread"):
                    await asyncio.to_thread(asyncio.run, call)
            assert await db.increment("k") == 1

    asyncio.run(main())


def run_program(source, *args):
    """Children leave through all blocks and the exit of the interpreter, as those of gunicorn do."""
    prelude = "import asyncio, os, queue, signal, sys, time, quorate, quorate.sync\n"
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", prelude + textwrap.dedent(source), *args]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.splitlines()


@pytest.fixture
def url(tmp_path):
    peer, redis = str(free_address()), str(free_address())
    with quorate.sync.join(tmp_path, name="test", node=1, peers={1: peer}, redis=redis):
        yield f"quorate://{redis}"


PRELOADED = """
    from quorate.kernel.errors import ConnectionLost

    class Echo:
        def echo(self, text: str) -> str:
            return text

    with quorate.sync.connect(sys.argv[1]) as db, db.lock("parent") as held, db.expose("echo", Echo(), drain=0):
        jobs, flags, unused, done = db.queue("jobs"), db.flags(), db.lock("children"), queue.Queue()
        echo = db.service("echo").client(Echo)
        worker = jobs.worker()(lambda job: done.put(job.payload))

        @db.once("once:{number}")
        def once(number: int) -> int:
            return db.increment("calls")

        @db.cached("square:{number}")
        def square(number: int) -> int:
            return number * number

        once(9), square(9), echo.echo("parent")
        with db.watch("news") as news:
            for number in range(2):
                if not os.fork():
                    with unused:
                        db.execute("SADD", "holders", db.execute("QUORATE.HOLDERS", "children")[0][0])
                    assert (once(number), square(number), echo.echo("child")) == (number + 2, number, "child")
                    jobs.put(number)
                    while not flags.get(f"go-{number}", False):
                        time.sleep(0.01)
                    try:
                        next(news)
                    except ConnectionLost:
                        worker.stop()
                        sys.exit(0)
                    sys.exit(1)
                assert done.get(timeout=60) == number
                flags.set(f"go-{number}", True)
                assert os.wait()[1] == 0
            db.put("news", 1, while_held=held)
            print(next(news).key, db.execute("SCARD", "holders"), echo.echo("parent"), len(db.service("echo").instances))
        if not (child := os.fork()):
            signal.raise_signal(signal.SIGTERM)
            os._exit(1)
        print(os.waitstatus_to_exitcode(os.wait()[1]))
"""


def test_a_connection_and_all_that_was_made_from_it_work_in_children_and_stay_intact_in_the_parent(url):
    assert run_program(PRELOADED, url) == [
        "b'news' 2 parent 1",
        "-15",
    ]


def test_an_asynchronous_connection_works_in_the_loop_of_a_child(url):
    source = """
        import multiprocessing

        async def main():
            async with quorate.connect(sys.argv[1]) as db:
                await db.increment("n")
                for _ in range(2):
                    child = multiprocessing.get_context("fork").Process(target=lambda: asyncio.run(db.increment("n")))
                    child.start()
                    child.join()
                print(await db.increment("n"))

        asyncio.run(main())
    """
    assert run_program(source, url) == ["4"]


def test_a_child_neither_removes_nor_locks_the_files_of_an_embedded_store(tmp_path):
    source = """
        with quorate.sync.open(":memory:") as db:
            if not os.fork():
                sys.exit(0)
            print(os.wait()[1], os.path.exists(db._inner.node.config.data), db.increment("n"))
        print(os.path.exists(db._inner.node.config.data), flush=True)
        started, release = os.pipe(), os.pipe()
        with quorate.sync.open(sys.argv[1]):
            if not os.fork():
                os.close(release[1])
                os.write(started[1], b".")
                os.read(release[0], 1)
                os._exit(0)
            os.read(started[0], 1)
        with quorate.sync.open(sys.argv[1]) as db:
            print(db.increment("n"))
    """
    assert run_program(source, str(tmp_path)) == ["0 True 1", "False", "1"]


def test_a_synchronous_block_reports_that_another_client_ended_its_lease():
    with quorate.sync.open(":memory:") as db, pytest.raises(LeaseLost), db.lock("job"):
        db.execute("QUORATE.RELEASE", "job", db.execute("QUORATE.HOLDERS", "job")[0][0])


def test_a_circle_is_followed_from_a_thread_through_the_loop_into_another_thread():
    with quorate.sync.open(":memory:") as db:

        @db.once("charge", resolve="repeat")
        def charge() -> None:
            with db.lock("account"):
                pass

        with db.lock("account"), pytest.raises(LockCycle, match="'account' → 'account'"):
            charge()


@pytest.mark.parametrize("is_embedded", [True, False])
def test_a_blocked_loop_keeps_its_lease_and_the_log_names_the_line(is_embedded, request, caplog):
    opened = quorate.open(":memory:") if is_embedded else quorate.connect(request.getfixturevalue("url"))

    async def main():
        async with opened as db, db.lock("job", lease=2) as held:
            await asyncio.sleep(0.3)  # the node begins to measure the lease
            time.sleep(2.5)
            await asyncio.sleep(0.05)
            await db.put("k", 1, while_held=held)

    asyncio.run(main())
    assert "time.sleep(2.5)" in caplog.text


def test_each_watch_of_an_embedded_store_gets_the_changes_of_its_prefix_until_it_ends():
    async def main():
        async with quorate.open(":memory:") as db:
            seen = [[] for _ in range(5)]
            ends = [
                await db.executor.watch(prefix, lambda change, keys=keys: change and keys.append(change.key))
                for prefix, keys in zip((b"", b"a", b"a", b"ab", b"b"), seen, strict=True)
            ]
            for key, ended in (("a", [1, 1]), ("ab", [0, 2, 4]), ("abc", [3]), ("abcd", [])):
                await db.put(key, "1")
                for number in ended:
                    ends[number]()
            assert seen == [[b"a", b"ab"], [b"a"], [b"a", b"ab"], [b"ab", b"abc"], []]

    asyncio.run(main())
