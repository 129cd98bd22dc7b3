"""The one event loop on which a process runs its `async def` tasks, so that they can share clients and locks.

It is not the loop of the worker: a task that blocks must not stop the renewal of leases. Each task also keeps its
thread, which runs its calls of `sync_to_async`. So it has database connections of its own, as a plain task does.
"""

import asyncio
import contextlib
import os
import threading
from collections.abc import Iterator
from typing import Final

from asgiref.sync import SyncToAsync

from quorate.services import HandlerThreads

_loops_by_process: Final[dict[int, asyncio.AbstractEventLoop]] = {}


@contextlib.contextmanager
def on_shared_loop() -> Iterator[None]:
    """Make `async_to_sync` use the shared loop in this thread, as it uses the server's loop below an ASGI view."""
    SyncToAsync.threadlocal.main_event_loop = _shared_loop()
    SyncToAsync.threadlocal.main_event_loop_pid = os.getpid()
    try:
        yield
    finally:
        SyncToAsync.threadlocal.main_event_loop = None


def _shared_loop() -> asyncio.AbstractEventLoop:
    process_id = os.getpid()
    if process_id not in _loops_by_process:
        loop = asyncio.new_event_loop()
        # In asyncio's small pool, the calls of `to_thread` would wait for those of other tasks.
        loop.set_default_executor(HandlerThreads(thread_name_prefix="task"))
        if _loops_by_process.setdefault(process_id, loop) is loop:
            threading.Thread(target=_run, args=(loop,), name="async tasks", daemon=True).start()
        else:  # another thread was first
            loop.close()
    return _loops_by_process[process_id]


def _run(loop: asyncio.AbstractEventLoop) -> None:
    while True:  # one task that exits or stops the loop must not stop the others
        with contextlib.suppress(SystemExit, KeyboardInterrupt):
            loop.run_forever()
