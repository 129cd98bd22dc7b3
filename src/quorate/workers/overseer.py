"""Decides when a worker process has to be replaced: a function hangs, or a limit on jobs or memory is reached.

Only the end of its process ends a thread, and work must not be handed on while its thread runs. So a hung attempt
keeps its work until all others have ended. Then its threads get an exception for the case that they ever continue, its
programs are killed, its failure is reported, and the process exits.

A function that blocks the event loop or keeps the GIL would stop all of that. The supervisor finds most of these
(`freezes.py`). For the others, the timer of `faulthandler` prints the stacks and ends the process.

That timer fires 5 s plus `patience_s` after a time limit, and the supervisor ends no frozen process within 3 s. With an
embedded store or a fixed port for actors, the successor starts only after the old process has ended.
"""

import asyncio
import ctypes
import faulthandler
import logging
import math
import sys
import traceback
from collections.abc import Callable
from itertools import takewhile
from pathlib import Path
from typing import Any, Final

from quorate.base.runtime import kill_children
from quorate.base.system.operating_system import resident_bytes
from quorate.services import attempts
from quorate.workers.freezes import LOOK_S, BoardWriter
from quorate.workers.supervisor import KILL_AFTER_S, WorkerOptions

log = logging.getLogger("quorate.worker")

_MEASURE_S: Final = 0.01
_OVERDUE_S_MAX: Final = 5.0
_FRAME_COUNT_MAX: Final = 40


class Overseer:
    """See the module. `retire` makes the process finish its work and end; `stop` gives that a time limit."""

    def __init__(
        self, options: WorkerOptions, board: BoardWriter, retire: Callable[[str], None], stop: Callable[[], None]
    ) -> None:
        self._started_count = 0
        self._is_retiring = False
        self.has_abandoned = False
        self._options, self._board, self._retire, self._stop = options, board, retire, stop
        # How long an attempt may continue after its cancellation, and after its time limit.
        self._cancelled_s = max(options.patience_s, 1)
        self._overdue_s = min(self._cancelled_s, _OVERDUE_S_MAX)
        self._blocked_s = options.patience_s + KILL_AFTER_S
        self._attempts: dict[attempts.WorkAttempt, None] = {}
        self._measured_at, self._guarded_at = -math.inf, math.inf

    @property
    def left_count(self) -> int:
        """How many more jobs, steps and events may begin."""
        if self._is_retiring:
            return 0
        if not self._options.job_count_max:
            return sys.maxsize
        return self._options.job_count_max - self._started_count

    def on_begin(self, attempt: attempts.WorkAttempt) -> None:
        """Follow an attempt."""
        self._attempts[attempt] = None
        if attempt.ends_at < self._guarded_at:
            self._guard(attempt.ends_at, attempt.loop.time())
        if attempt.work is None:  # a function after a commit belongs to work that was counted
            return
        self._started_count += 1
        if self._started_count == self._options.job_count_max and not self._is_retiring:
            self._replace(f"it has started {self._options.job_count_max:,} jobs (--max-jobs)")

    def on_end(self, attempt: attempts.WorkAttempt) -> None:
        """Forget an attempt."""
        del self._attempts[attempt]
        if self._options.memory_mib_max:
            self._measure(attempt.loop.time())

    def on_run(self, attempt: attempts.WorkAttempt | None) -> None:
        """Note the attempt whose code the calling thread runs from now on."""
        self._board.show(attempt, self._overdue_s)

    def _replace(self, reason: str) -> None:
        self._is_retiring = True
        self._retire(reason)

    def _measure(self, now: float) -> None:
        if now - self._measured_at >= _MEASURE_S:
            self._measured_at = now
            if (used_mib := resident_bytes() / 2**20) > self._options.memory_mib_max:
                self._replace(f"it uses {used_mib:,.0f} MiB (--max-memory)")

    def _guard(self, at: float, now: float) -> None:
        """End the process unless the event loop runs again soon after a time."""
        if at == math.inf:
            faulthandler.cancel_dump_traceback_later()
        elif at != self._guarded_at:
            faulthandler.dump_traceback_later(at - now + self._blocked_s, exit=True, file=2)
        self._guarded_at = at

    async def run(self) -> None:
        """Look at the attempts until it is cancelled."""
        loop, hung, were_alone = asyncio.get_running_loop(), list[attempts.WorkAttempt](), False
        try:
            while True:
                await asyncio.sleep(LOOK_S)
                self._board.note_loop()
                now, known = loop.time(), set(hung)
                self._guard(max(now, min((one.ends_at for one in self._attempts), default=math.inf)), now)
                if self._options.memory_mib_max and self._attempts:
                    self._measure(now)
                hung = [
                    one
                    for one in self._attempts
                    if now > min(one.ends_at + self._overdue_s, one.cancelled_at + self._cancelled_s)
                ]
                for attempt in (one for one in hung if one not in known):
                    log.error("a function ignores its time limit or its cancellation%s", _describe(attempt))
                    self._replace("a function hangs")
                # Twice in a row, because a reply that is on its way may still start a step.
                are_alone = 0 < len(hung) == len(self._attempts)
                if are_alone and were_alone and (new := [one for one in hung if not one.hang]):
                    self._abandon(new)
                    loop.call_later(KILL_AFTER_S, self._stop)
                were_alone = are_alone
        finally:
            self._guard(math.inf, 0)

    def _abandon(self, hung: list[attempts.WorkAttempt]) -> None:
        self.has_abandoned = True
        for attempt in hung:
            attempt.hang = _describe(attempt)
            for thread_id in list(attempt.thread_ids):
                ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread_id), ctypes.py_object(SystemExit))
            for wait in list(attempt.waits):
                wait.cancel()
            if attempt.coroutine is not None:
                attempt.loop.call_later(LOOK_S, attempt.coroutine.drop)
        kill_children(self._options.mark)


def _describe(attempt: attempts.WorkAttempt) -> str:
    """Return the stack of its first thread or its coroutine, from the last call: stored errors are cut at their end."""
    frames, own = sys._current_frames(), list[Any]()
    if frame := next(filter(None, map(frames.get, list(attempt.thread_ids))), None):
        own += takewhile(
            lambda pair: pair[0].f_code is not attempts.WorkAttempt.run_overseen.__code__, traceback.walk_stack(frame)
        )
    waiting: Any = None if frame else attempt.coroutine
    while awaiting := getattr(waiting, "cr_frame", None):
        own.insert(0, (awaiting, awaiting.f_lineno))
        waiting = waiting.cr_await
    if not (stack := traceback.StackSummary.extract(iter(own), limit=_FRAME_COUNT_MAX)):
        return "; it hung in a built-in function that it gave to a thread" if frame else "; it did not end"
    places = [f"\n  {Path(*Path(one.filename).parts[-2:])}:{one.lineno} in {one.name}" for one in stack]
    return f"; it hung at `{stack[0].line}`, most recent call first:{''.join(places)}"
