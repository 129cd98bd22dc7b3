"""A link through a driver that blocks."""

import asyncio
import contextlib
import functools
import queue
import threading
import weakref
from collections.abc import Callable
from typing import Any, TypeAlias

from quorate.services.tickets.sources import Rows, RunStatement, SourceError

_Requests: TypeAlias = queue.SimpleQueue[tuple[Callable[[], object], asyncio.Future[Any]] | None]


class ThreadLink:
    """Uses a connection in a thread of its own. That is a daemon, so a silent server cannot keep the process alive."""

    def __init__(self, run: RunStatement, disconnect: Callable[[], None]) -> None:
        self._run = run
        self._disconnect = disconnect
        self._requests: _Requests = queue.SimpleQueue()
        threading.Thread(target=_serve, args=[self._requests, disconnect], name="quorate tickets", daemon=True).start()
        weakref.finalize(self, self._requests.put, None).atexit = False

    async def fetch(self, statement: str, *parameters: object) -> Rows:
        """See `SourceLink`."""
        rows = await self._call(functools.partial(self._run, statement, *parameters))
        if isinstance(rows, Exception):
            raise SourceError(f"{type(rows).__name__}: {rows}") from rows
        return list(rows)

    async def close(self) -> None:
        """Disconnect after the statement in progress, without waiting for it."""
        self._call(self._disconnect).cancel()

    def _call(self, function: Callable[[], object]) -> asyncio.Future[Any]:
        answer = asyncio.get_running_loop().create_future()
        self._requests.put((function, answer))
        return answer


def _serve(requests: _Requests, disconnect: Callable[[], None]) -> None:
    for function, answer in iter(requests.get, None):
        try:
            outcome = function()
        except Exception as error:  # noqa: BLE001  (`fetch` raises it)
            outcome = error
            with contextlib.suppress(Exception):
                disconnect()
        with contextlib.suppress(RuntimeError):  # the loop is closed
            answer.get_loop().call_soon_threadsafe(_answer, answer, outcome)


def _answer(answer: asyncio.Future[Any], outcome: object) -> None:
    if not answer.cancelled():
        answer.set_result(outcome)
