"""The program that runs at this moment, and the refusal of calls that cannot be simulated."""

import asyncio
import contextlib
import threading
from collections.abc import Iterator
from typing import Final

from quorate.sim.interfaces import HostProcess, HostThread


class _Current(threading.local):
    # The process of code that runs without an event loop.
    incarnation: HostProcess | None = None
    thread: HostThread | None = None
    import_depth = 0


current: Final = _Current()


@contextlib.contextmanager
def outside() -> Iterator[None]:
    """Leave the running host, so that calls reach the operating system."""
    loop, incarnation = asyncio._get_running_loop(), current.incarnation
    asyncio._set_running_loop(None)
    current.incarnation = None
    try:
        yield
    finally:
        asyncio._set_running_loop(loop)
        current.incarnation = incarnation


@contextlib.contextmanager
def between_tasks() -> Iterator[None]:
    """Allow other tasks to run inside a step of the current one. From Python 3.14 a thread has one current task."""
    loop = asyncio._get_running_loop()
    task = None if loop is None else asyncio.current_task(loop)
    if loop is None or task is None:
        yield
        return
    asyncio._leave_task(loop, task)
    try:
        yield
    finally:
        asyncio._enter_task(loop, task)


def running_incarnation() -> HostProcess | None:
    """Return the process whose program runs at this moment; None outside every host."""
    loop = asyncio._get_running_loop()
    if loop is None:
        return current.incarnation
    # Only the loops of hosts have this attribute.
    found: HostProcess | None = getattr(loop, "incarnation", None)
    return found


def refusal(error: Exception) -> Exception:
    """Return the error to raise for an unsupported call. It fails the run even if the program catches it."""
    incarnation = running_incarnation()
    if incarnation is not None:
        incarnation.host.world.scheduler.errors.append(error)
    return error
