"""Common mistakes fail with their reason, and similar correct programs pass."""

import asyncio
import os
import signal
import threading
import time
from collections.abc import Iterator
from typing import Any

import pytest

from quorate.kernel import seconds
from quorate.sim import Livelock, Recipe, Setup, World, burying, campaign, patched, run_trial, settings


@pytest.fixture(scope="module", autouse=True)
def patch_once() -> Iterator[None]:
    with patched(), burying(), pytest.MonkeyPatch.context() as patch:
        patch.setattr(settings, "reports", None)
        yield


async def set_from_thread() -> None:
    event = asyncio.Event()
    threading.Timer(0.1, event.set).start()
    await event.wait()


async def timer_from_thread() -> None:
    await asyncio.to_thread(asyncio.get_running_loop().call_later, 1, int)


async def signal_from_thread() -> None:
    event = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, event.set)
    await asyncio.gather(event.wait(), asyncio.to_thread(os.kill, os.getpid(), signal.SIGHUP))


async def crash() -> None:
    raise KeyError


async def keep_crashed(pause_s: float = 0.1) -> object:
    task = asyncio.create_task(crash())
    await asyncio.sleep(pause_s)
    return task


async def await_crashed() -> object:
    task: Any = await keep_crashed()
    return task, await asyncio.gather(task, return_exceptions=True)


async def stuck() -> None:
    await asyncio.Event().wait()


async def poll(span_s: float = 0.01) -> None:
    task = asyncio.create_task(asyncio.sleep(span_s))
    while not task.done():
        await asyncio.sleep(0)


async def busy() -> None:
    end = time.monotonic() + 0.015
    assert any(time.monotonic() > end for _ in range(30_000))


async def own_hook() -> None:
    seen: list[Any] = []
    threading.excepthook = seen.append
    threading.Thread(target={}.popitem).start()
    await asyncio.sleep(0.1)
    assert seen[0].exc_type is KeyError


@pytest.mark.parametrize("is_sync", [False, True])
@pytest.mark.parametrize(
    ("program", "reason"),
    [
        (set_from_thread, "not thread-safe"),
        (timer_from_thread, "not thread-safe"),
        (lambda: asyncio.to_thread(threading.Lock().acquire, timeout=-2), "timeout value must be"),
        (keep_crashed, "never awaited: KeyError"),
        (lambda: keep_crashed(9), "never awaited: KeyError"),
        (stuck, f"a task of a waits at {__file__}:{stuck.__code__.co_firstlineno + 1} in stuck"),
        (lambda: poll(9), " in poll"),
        *[(program, None) for program in (signal_from_thread, await_crashed, poll, busy, own_hook)],
    ],
    ids=lambda value: getattr(value, "__name__", ""),
)
def test_verdict(program: Any, reason: str | None, is_sync: bool) -> None:
    async def test(world: World) -> None:
        host = world.host("a")
        await world.result(host.launch_sync(asyncio.run, program()) if is_sync else host.launch(program))

    hook = threading.excepthook
    error = run_trial(test, Setup(timeout=seconds(0.15)), Recipe(seed=0)).error
    assert error is None if reason is None else reason in f"{error} {getattr(error, '__notes__', '')}"
    assert threading.excepthook is hook


def test_polling_takes_no_time_with_inline_executors() -> None:
    with World(patch=True, inline_executors=True, livelock_limit=12_000) as world:
        with pytest.raises(Livelock, match=" in poll"):
            world.run(poll())
        assert world.now == 0


def test_the_random_device_follows_the_seed() -> None:
    def read(seed: int) -> bytes:
        with World(seed, patch=True) as world:
            return world.run(asyncio.to_thread(lambda: open("/dev/urandom", "rb").read(8)))

    assert read(1) == read(1) != read(2)


@pytest.mark.parametrize("cause", ["state", "order", "seed"])
def test_a_report_names_only_the_cause_that_applies(cause: str) -> None:
    runs = []

    async def test(world: World) -> None:
        runs.append(None)
        task = asyncio.create_task(crash())
        await asyncio.sleep(0)
        is_correct = {"state": len(runs) == 1, "order": task.done(), "seed": world.choices.seed < 2}[cause]
        await asyncio.gather(task, return_exceptions=True)
        assert is_correct

    with pytest.raises(AssertionError) as caught:
        campaign(test, Setup(order="mixed"), range(50))
    notes = str(caught.value.__notes__)
    assert ("fails now" in notes, 'order="fifo"' in notes) == (cause == "state", cause == "order")
