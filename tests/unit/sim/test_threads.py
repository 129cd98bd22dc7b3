"""Task order, threads, blocking calls and SQLite on hosts."""

import asyncio
import contextlib
import queue
import select
import signal
import socket
import sqlite3
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from quorate.sim import Choices, Deadlock, Recipe, Setup, World, burying, patched, run_trial, shrink_trial, simulate

# Created before any world, as programs do at import.
LOCK, CONDITION, POOL = threading.Lock(), threading.Condition(), ThreadPoolExecutor(2)


@pytest.fixture(scope="module", autouse=True)
def patch_once() -> Iterator[None]:
    before = set(threading.enumerate())
    with patched(), burying():
        yield
    assert set(threading.enumerate()) <= before


def results(program: Any, seed_count: int, order: Any = "mixed") -> list[Any]:
    found = []
    for seed in range(seed_count):
        with World(seed, patch=True, order=order) as world:
            found.append(world.run(program()))
    return found


async def interleave(step_count: int = 2, pause_s: float = 0) -> str:
    steps = []

    async def work(name: str) -> None:
        for _ in range(step_count):
            await asyncio.sleep(pause_s)
            steps.append(name)

    await asyncio.gather(work("a"), work("b"))
    return "".join(steps)


@pytest.mark.parametrize(("order", "count"), [("real", 1), ("fifo", 1), ("random", 6), ("pct", 6)])
def test_every_interleaving_of_two_tasks_is_reached(order: str, count: int) -> None:
    assert len(set(results(interleave, 400, order))) == count


def test_priorities_let_one_task_get_far_ahead() -> None:
    assert "b" * 30 + "a" * 30 in results(lambda: interleave(30), 20, "pct")


def test_tasks_whose_timers_expire_together_race() -> None:
    assert "abba" in results(lambda: interleave(2, 1), 30)


def test_the_loops_of_threads_also_choose_an_order() -> None:
    assert len(set(results(lambda: asyncio.to_thread(asyncio.run, interleave()), 20))) > 2


@simulate(seeds=30, order="mixed")
async def test_callbacks_and_tasks_of_libraries_are_not_overtaken(world: World) -> None:
    library: dict[str, Any] = {"asyncio": asyncio}
    source = "async def add(seen, n):\n await asyncio.sleep(0)\n seen.append(n)"
    exec(compile(source, "site-packages/library.py", "exec"), library)
    seen: list[int] = []
    tasks = [asyncio.create_task(library["add"](seen, number)) for number in (2, 3)]
    for number in (0, 1):
        asyncio.get_running_loop().call_soon(seen.append, number)
    await library["add"](seen, -1)
    await asyncio.gather(*tasks)
    assert seen == [0, 1, -1, 2, 3]


def test_a_polling_task_does_not_starve_others() -> None:
    async def poll() -> bool:
        task = asyncio.create_task(interleave(1))
        for _ in range(1_000):
            await asyncio.sleep(0)
        return task.done()

    # The first draws choose PCT and the best rank for the poller; then no rank changes.
    with World(choices=Choices(0, replay={"order": [0.0] * 2 + [0.9, 0.0]}, is_calm=True), order="pct") as world:
        assert world.run(poll())


def test_late_tasks_continue_in_the_next_run() -> None:
    for seed in range(20):
        with World(seed, order="pct") as world:
            task = world.host("a").launch(interleave, 10)
            world.run(interleave(1))
            assert len(world.run(world.result(task))) == 20


def test_a_blocked_loop_stays_blocked_after_a_pause_and_the_run_still_ends() -> None:
    async def block() -> bool:
        other = asyncio.create_task(asyncio.sleep(0))
        threading.Event().wait(5)
        asyncio.get_running_loop().call_later(60, int)
        return other.done()

    with World(patch=True) as world:
        task = world.host("a").launch(block)
        world.at(1, world.host("a").pause)
        world.at(2, world.host("a").resume)
        world.run(asyncio.sleep(1))
        assert (task.result(), round(world.now / 1e9)) == (False, 5)


def test_an_import_in_a_thread_does_not_change_the_first_run(tmp_path: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "late_import.py").write_text("x = 1\n" * 100)
    monkeypatch.syspath_prepend(tmp_path)
    runs = [run_trial(lambda _: asyncio.to_thread(__import__, "late_import"), Setup(), Recipe(seed=0)) for _ in "ab"]
    del sys.modules["late_import"]
    assert runs[0].trace_hash == runs[1].trace_hash


async def count_in_threads(guard: Any) -> int:
    total = 0

    def add() -> None:
        nonlocal total
        with guard:
            seen = total
            total = seen + 1

    await asyncio.gather(*(asyncio.get_running_loop().run_in_executor(POOL, add) for _ in range(4)))
    return total


async def task_race(world: World) -> None:
    assert not (await interleave(20)).startswith("bb")


async def thread_race(world: World) -> None:
    assert await count_in_threads(contextlib.nullcontext()) == 4


@pytest.mark.parametrize(
    ("race", "stream", "options"), [(task_race, "order", {"order": "mixed"}), (thread_race, "threads/lab", {})]
)
def test_a_race_is_found_shrunk_and_replayed(race: Any, stream: str, options: Any) -> None:
    setup = Setup(lag=0, **options)  # otherwise the race can also depend on the lengths of turns
    recipe = next(Recipe(seed=seed) for seed in range(20) if run_trial(race, setup, Recipe(seed=seed)).error)
    shrunk = shrink_trial(race, setup, recipe)
    assert list(shrunk.recipe.draws) == [stream]
    again = run_trial(race, setup, Recipe.from_token(shrunk.recipe.to_token()))
    assert (type(again.error), again.trace_hash) == (AssertionError, shrunk.outcome.trace_hash)


@pytest.mark.parametrize("guard", [LOCK, CONDITION, threading.RLock(), threading.Semaphore()], ids=type)
def test_locks_exclude(guard: Any) -> None:
    assert results(lambda: count_in_threads(guard), 10) == [4] * 10


@simulate(seeds=5)
async def test_a_waiter_gets_the_lock_of_a_global_condition_back(world: World) -> None:
    def notify() -> None:
        with CONDITION:
            CONDITION.notify()
            time.sleep(5)

    with CONDITION:
        threading.Timer(2, notify).start()
        assert CONDITION.wait(60)
    assert round(world.now / 1e9) == 7


@pytest.mark.parametrize("is_in_thread", [True, False])
@pytest.mark.parametrize(
    "wait",
    [
        lambda: threading.Event().wait(3600),
        lambda: queue.Queue().get(timeout=3600),
        lambda: queue.SimpleQueue().get(timeout=3600),
        lambda: POOL.submit(time.sleep, 7200).result(3600),
        lambda: select.select([], [], [], 3600),
        lambda: select.poll().poll(3_600_000),
    ],
)
@simulate(seeds=1, timeout=10**13)
async def test_a_blocking_call_takes_virtual_time_and_blocks_only_its_caller(
    world: World, wait: Any, is_in_thread: bool
) -> None:
    own, other = asyncio.create_task(asyncio.sleep(1)), world.host("other").launch(asyncio.sleep, 1)
    with contextlib.suppress(queue.Empty, TimeoutError):
        await asyncio.to_thread(wait) if is_in_thread else wait()
    assert (round(world.now / 1e9), own.done(), other.done()) == (3600, is_in_thread, True)


@simulate(seeds=3)
async def test_faults_reach_threads(world: World) -> None:
    """A crash runs no `finally` block, and the next process finds global locks free."""
    ticks = []

    def tick() -> None:
        with LOCK:
            try:
                while True:
                    time.sleep(1)
                    ticks.append(int(world.now / 1e9))
            finally:
                ticks.append("finally")

    host = world.host("a")
    host.launch_sync(lambda: threading.Thread(target=tick).start())
    for fault in (host.pause, host.resume, host.crash, host.restart, host.crash):
        await asyncio.sleep(2.1)
        assert not host.task.done()
        fault()
    assert ticks == [1, 2, 4, 5, 6, 9, 10]


@pytest.mark.parametrize("is_joined", [True, False])
def test_failures_of_threads_fail_the_run(is_joined: bool) -> None:
    def error_of(target: Any) -> Any:
        async def test(world: World) -> None:
            thread = threading.Thread(target=target)
            thread.start()
            with contextlib.suppress(Exception):
                thread.join() if is_joined else await asyncio.Event().wait()

        return run_trial(test, Setup(), Recipe(seed=0)).error

    assert isinstance(error_of(lambda: 1 / 0).__cause__, ZeroDivisionError)
    error = error_of(lambda: queue.Queue().get())
    assert isinstance(error, Deadlock)
    assert f"a thread of lab waits at {__file__}" in str(error)


@simulate(seeds=1)
async def test_signal_handlers_run_in_the_main_thread(world: World) -> None:
    seen = []

    def main() -> None:
        signal.signal(signal.SIGHUP, lambda *_: seen.append(threading.current_thread() is threading.main_thread()))
        asyncio.run(asyncio.Event().wait())

    task = world.host("a").launch_sync(main)
    for number in (signal.SIGHUP, signal.SIGTERM):
        await asyncio.sleep(1)
        assert not task.done()
        world.host("a").stop(number)
    assert (await world.result(task), seen) == (None, [True])


@simulate(seeds=3)
async def test_blocking_sockets_refuse_time_out_and_apply_back_pressure(world: World) -> None:
    def serve() -> None:
        with socket.create_server(("", 7)) as server, server.accept()[0] as peer, peer.makefile("rb") as file:
            time.sleep(10)
            peer.sendall(b"%d" % len(file.read()))

    world.host("a").launch_sync(serve)
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("a", 8))
    with socket.create_connection(("a", 7), timeout=6) as sock:
        with pytest.raises(TimeoutError):
            sock.recv(1)
        sock.sendall(bytes(1_000_000))
        assert round(world.now / 1e9) == 10
        sock.shutdown(socket.SHUT_WR)
        file = sock.makefile("rb")
    assert file.read() == b"1000000"


@pytest.mark.parametrize(("fault", "rows"), [("crash", [(1,), (2,)]), ("power_cut", [(1,), (2,)]), ("wipe", [])])
@simulate(seeds=4)
async def test_sqlite_keeps_exactly_what_was_committed(world: World, fault: str, rows: list[Any]) -> None:
    found = []

    def main() -> None:
        db = sqlite3.connect("/disk/shop.db")
        db.execute("CREATE TABLE IF NOT EXISTS orders (id)")
        before = db.execute("SELECT id FROM orders").fetchall()
        with db:
            db.executemany("INSERT INTO orders VALUES (?)", iter([(1,), (2,)]))
        unfinished = db.execute("SELECT id FROM orders")
        db.execute("INSERT INTO orders VALUES (3)")
        found.append(before)
        time.sleep(60)
        unfinished.close()

    host = world.host("a")
    host.launch_sync(main)
    await asyncio.sleep(1)
    getattr(host, fault)()
    await world.result(host.restart())
    await world.result(world.host("b").launch_sync(main))
    assert found == [[], rows, []]
