"""What passes between a running step and its worker: heartbeats, time limits, and the request to end."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from typing import Any, Final

from quorate.kernel.errors import TooLarge
from quorate.services.attempts import WorkAttempt
from quorate.services.values import encode
from quorate.services.workflows.operations import StepBase

PROGRESS_BYTES_MAX: Final = 16 * 1024


class StepCancelled(Exception):
    """Raised by `heartbeat` in a step that should end, because its result is no longer needed or is too late."""


class Pulse:
    """The state of one attempt. The step's thread and the event loop share it; each attribute has one writer."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._beat_at = self._loop.time()
        # As JSON: the last progress of earlier attempts, and of this one.
        self.inherited: bytes | None = None
        self.progress: bytes | None = None
        # Whether the attempt runs again after a conflict.
        self.is_repeated = False
        # Why the step should end.
        self.stop_reason: str | None = None
        # Replaced when the function is called.
        self.attempt = WorkAttempt(self._loop, None)

    def beat(self, progress: object) -> None:
        """See `Attempt.heartbeat`."""
        if progress is not None:
            data = encode(progress, "the progress of a step", object)
            if len(data) > PROGRESS_BYTES_MAX:
                raise TooLarge(f"progress may have at most {PROGRESS_BYTES_MAX:,} bytes as JSON, got {len(data):,}")
            self.progress = data
        self._beat_at = self._loop.time()
        if self.stop_reason is not None:
            raise StepCancelled(self.stop_reason)

    def stop(self, reason: str) -> None:
        """Ask the step to end."""
        self.stop_reason = self.stop_reason or reason

    @contextlib.asynccontextmanager
    async def limit(self, step: "StepBase", on_overdue: Callable[[], None] | None = None) -> AsyncIterator[None]:
        """Cancel a block and raise TimeoutError when it takes too long, or has no heartbeat for too long."""
        loop, started_at = self._loop, self._loop.time()
        self._beat_at, reason = started_at, ""
        timer: asyncio.TimerHandle

        def check(checked_at: float) -> None:
            nonlocal timer, reason
            due_at, text = started_at + step.timeout_s, f"the attempt did not end within {step.timeout_s:g} s"
            if step.heartbeat_s is not None and self._beat_at + step.heartbeat_s < due_at:
                due_at, text = self._beat_at + step.heartbeat_s, f"no heartbeat for {step.heartbeat_s:g} s"
            if due_at > checked_at:
                timer = loop.call_at(due_at, check, due_at)
            else:
                self.stop(reason := text)
                self.attempt.ends_at = due_at
                scope.reschedule(loop.time())
                if on_overdue is not None:
                    on_overdue()

        try:
            async with asyncio.timeout(None) as scope:
                check(started_at)
                try:
                    yield
                finally:
                    timer.cancel()
        except (TimeoutError, StepCancelled) as cause:
            if reason:
                raise TimeoutError(reason + self.attempt.hang) from cause
            raise


def awaits_thread(task: asyncio.Task[Any]) -> bool:
    """Return whether a task waits in `asyncio.to_thread`. Cancelling it would lose the result of the thread."""
    waiting: Any = task.get_coro()
    while hasattr(waiting, "cr_code"):
        if waiting.cr_code is getattr(asyncio.to_thread, "__code__", None):
            return True
        waiting = waiting.cr_await
    return False
