"""What the tasks and threads of a world have logged, and what they were doing when its run ended."""

import asyncio
import logging
import traceback
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

from quorate.sim.interfaces import HostProcess, Surroundings
from quorate.sim.own_code import is_own_code
from quorate.sim.running import running_incarnation

PLACE_COUNT_MAX: Final = 20


def _processes(world: Surroundings) -> list[HostProcess]:
    return [world.lab, *(host.incarnation for host in world.hosts if host.incarnation)]


def waiting_places(world: Surroundings) -> str:
    """Return a line for each place in the program's own code at which threads or tasks wait."""
    places: Counter[str] = Counter()
    for process in _processes(world):
        places.update(process.threads.describe())
        found = [_own_place(task.get_coro()) for loop in process.loops for task in asyncio.all_tasks(loop)]
        places.update(f"a task of {process.host.name} waits at {place}" for place in sorted(found) if place)
    lines = [f"\n  {place}" + (f" ({count} times)" if count > 1 else "") for place, count in places.items()]
    if len(lines) > PLACE_COUNT_MAX:
        lines[PLACE_COUNT_MAX:] = [f"\n  and {len(lines) - PLACE_COUNT_MAX} more"]
    return "".join(lines)


def _own_place(coroutine: Any) -> str:
    place = ""
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        if is_own_code(frame.f_code.co_filename):
            place = f"{frame.f_code.co_filename}:{frame.f_lineno} in {frame.f_code.co_qualname}"
        coroutine = coroutine.cr_await
    return place


def unseen_errors(world: Surroundings) -> Iterator[tuple[str, BaseException]]:
    """Yield a description and the error of each task that failed in the program's own code and was never awaited.

    asyncio reports such a task only when it is freed. Libraries keep failed tasks on purpose, to await them later.
    """
    for process in _processes(world):
        for loop in process.loops:
            tasks = [reference() for reference in list(loop.tasks)] if loop.get_exception_handler() is None else []
            for task in tasks:
                if task is None or not task._log_traceback:
                    continue
                # Its waiter may be about to wake.
                if any(arg is task for handle in (*loop._ready, *process.gate.backlog) for arg in handle._args or ()):
                    continue
                error = task.exception()
                if any(is_own_code(frame.f_code.co_filename) for frame, _ in traceback.walk_tb(error.__traceback__)):
                    yield f"{task.get_name()} of {process.host.name} failed and was never awaited: {error!r}", error


@contextmanager
def observing_logs() -> Iterator[None]:
    """Record what programs on hosts log. Levels and handlers stay as they are, so the run does not change."""
    original = logging.getLogRecordFactory()

    def make_record(*args: Any, **keywords: Any) -> logging.LogRecord:
        record = original(*args, **keywords)
        incarnation = running_incarnation()
        if incarnation is not None and (observer := incarnation.host.world.links.observer) is not None:
            # As in `logging`, a message that cannot be formatted must not fail the program.
            with suppress(Exception):
                cause = f": {record.exc_info[1]!r}" if record.exc_info else ""
                text = f"{record.levelname} {record.name}: {record.getMessage()}{cause}"
                observer.happened(incarnation.host.world.now, incarnation.host.name, text, "log")
        return record

    logging.setLogRecordFactory(make_record)
    try:
        yield
    finally:
        logging.setLogRecordFactory(original)
