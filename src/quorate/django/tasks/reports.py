"""The progress that a running task reports."""

import asyncio
import contextlib
import contextvars
from collections.abc import Awaitable, Callable
from typing import Final

from quorate.django.tasks.values import plain_json
from quorate.kernel.errors import QuorateError, UsageError
from quorate.services import objects

_BYTES_MAX: Final = 65_536
_WRITE_S: Final = 0.25


class ProgressReporter:
    """Stores the latest report of an attempt in the background. So neither a loop nor an outage slows the task down."""

    def __init__(self, store: Callable[[bytes], Awaitable[None]]) -> None:
        self.latest = b""
        self._store = store
        self._loop = asyncio.get_running_loop()
        self._is_closed = False
        self._writer: asyncio.Task[None] | None = None

    def report(self, data: bytes) -> None:
        """Replace the report. Any thread may call this."""
        self.latest = data
        if self._writer is None:
            self._loop.call_soon_threadsafe(self._start)

    def close(self) -> None:
        """Store nothing further. The outcome of the attempt includes the latest report."""
        self._is_closed = True
        if self._writer is not None:
            self._writer.cancel()

    def _start(self) -> None:
        if self._writer is None and not self._is_closed:
            self._writer = asyncio.create_task(self._write(), name="store the progress of a task")

    async def _write(self) -> None:
        stored = b""
        while True:
            if (data := self.latest) != stored:
                with contextlib.suppress(QuorateError):
                    await self._store(data)
                    stored = data
            await asyncio.sleep(_WRITE_S)


current_reporter: Final[contextvars.ContextVar[ProgressReporter | None]] = contextvars.ContextVar(
    "quorate_reporter", default=None
)


def report_progress(value: object) -> None:
    """Show some plain JSON as `progress` in the result of the running task. Outside of a worker, do nothing.

    It returns at once, also in an `async def`. A report is visible within a moment, and before the task's rows commit.
    """
    data = objects.encode_large(plain_json(value), "the progress")
    if len(data) > _BYTES_MAX:
        raise UsageError(f"the progress of a task may have {_BYTES_MAX:,} bytes as JSON, got {len(data):,}")
    if (reporter := current_reporter.get()) is not None:
        reporter.report(data)
