"""The `Env` of a real machine, its event loop, and worker threads for blocking work."""

import asyncio
import concurrent.futures
import os
import random
import signal
import sys
from collections.abc import Coroutine
from pathlib import Path
from typing import Any, TypeVar

from quorate.base.env import Env
from quorate.base.runtime.clock import RealClock
from quorate.base.runtime.disk import RealDisk
from quorate.base.runtime.network import RealNetwork, RealStreams
from quorate.kernel import NodeId, Seeds

T = TypeVar("T")


def new_loop() -> asyncio.AbstractEventLoop:
    """Return a uvloop event loop if uvloop is installed, otherwise an asyncio one."""
    try:
        import uvloop
    except ImportError:
        return asyncio.new_event_loop()
    return uvloop.new_event_loop()


def has_green_threads() -> bool:
    """Return whether gevent or eventlet has replaced threads with greenlets."""
    patcher = sys.modules.get("eventlet.patcher")
    if patcher is not None and patcher.is_monkey_patched("thread"):
        return True
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def new_thread_loop() -> asyncio.AbstractEventLoop:
    """Return an event loop for a thread that runs beside those of a program."""
    if has_green_threads():
        from quorate.base.runtime.green_loop import GreenLoop

        return GreenLoop()
    return asyncio.new_event_loop()


def run(main: Coroutine[Any, Any, T]) -> T | None:
    """Run a coroutine to completion on a new loop; SIGINT and SIGTERM cancel it, and its `finally` blocks run.

    Returns:
        The result of the coroutine; None if a signal cancelled it.
    """

    async def guarded() -> T | None:
        task = asyncio.ensure_future(main)
        loop = asyncio.get_running_loop()
        is_stopping = False

        def stop() -> None:
            nonlocal is_stopping
            is_stopping = True
            task.cancel()

        for number in (signal.SIGINT, signal.SIGTERM):
            loop.add_signal_handler(number, stop)
        try:
            return await task
        except asyncio.CancelledError:
            if is_stopping:
                return None
            raise
        finally:
            for number in (signal.SIGINT, signal.SIGTERM):
                loop.remove_signal_handler(number)

    with asyncio.Runner(loop_factory=new_loop) as runner:
        return runner.run(guarded())


def worker(name: str) -> concurrent.futures.Executor:
    """Return an executor with one worker thread."""
    return concurrent.futures.ThreadPoolExecutor(1, thread_name_prefix=name)


def real_env(node: NodeId, directory: Path, *, seed: int | None = None) -> Env:
    """Return the environment of one node on this machine.

    Args:
        node: id of the node.
        directory: data directory of the node; created by the first write if missing.
        seed: seed of the random numbers; None: from the operating system.
    """
    rng = random.Random(int.from_bytes(os.urandom(16), "big")) if seed is None else Seeds(seed).stream("node", node)
    return Env(
        node=node,
        clock=RealClock(),
        network=RealNetwork(),
        streams=RealStreams(),
        disk=RealDisk(directory),
        rng=rng,
        buggify=lambda _site: False,
    )
