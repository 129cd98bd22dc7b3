"""Chooses the next input of a run.

Inputs reach the inbox in the order of their delivery, which a full worker or an outage can change. So that order
decides only if none of these rules does:

1. A cancellation or the time limit, of the run or of one above it, comes before everything else.
2. A timer comes before the signals that were sent after its end, and before the timers that end later.
3. A signal comes before the timers that ended after it was sent, even if it is still a ticket in PostgreSQL.

Each timer is a job, but that job may be late. So an activation ends the timers of its run itself, and
the later delivery is ignored. The worker's clock only says when to ask. The queue says whether the job is due.
"""

import asyncio
import contextlib
import math
from typing import Final, NamedTuple

from quorate.services.running import OUTAGES
from quorate.services.tickets.calls import line_of
from quorate.services.tickets.gates import gates_of
from quorate.services.workflows.ancestors import is_cancelled_above
from quorate.services.workflows.history import CANCELLATION, Event, RunInfo
from quorate.services.workflows.interpreter import Interpreter
from quorate.services.workflows.records import (
    CANCELLATION_ROW,
    PAGE_ROW_COUNT,
    Records,
    key_of,
    time_limit_of,
    timer_of,
    to_events,
)

# A run whose next input must wait asks again after at least this time.
_WAIT_S_MIN: Final = 0.5
_ANCESTORS_S: Final = 0.5


class Input(NamedTuple):
    """An event for the interpreter."""

    event: Event
    # None if it is not in the inbox.
    row: bytes | None = None


class Inbox:
    """What one activation knows of the inputs that wait. Only the activation removes them."""

    def __init__(self, records: Records, info: RunInfo, interpreter: Interpreter) -> None:
        self._records = records
        self._info = info
        self._interpreter = interpreter
        self.key = records.key(info.address.id, "inbox")
        # The first row, as of the last read or commit.
        self.head: bytes | None = None
        self._may_hide_cancellation = False
        # In seconds since 1970. After a restart it is too early, until the queue has been asked.
        self._deadline = info.deadline
        self._is_cancelled_above = False
        # By the clock of the event loop.
        self._ancestors_at = 0.0 if info.parent else math.inf
        # By the clock of the event loop. Until then, timers wait for tickets.
        self._tickets_at = 0.0

    @property
    def wait_s(self) -> float:
        """The time after which an input that had to wait should be tried again."""
        return max(_WAIT_S_MIN, self._tickets_at - asyncio.get_running_loop().time())

    def note(self, head: bytes | None, *, may_have_more: bool) -> None:
        """Remember what a request has returned."""
        self.head = head
        self._may_hide_cancellation = head is not None and may_have_more

    async def read(self, *, is_patient: bool = True) -> None:
        """Read the head again. Unless it is patient, an outage raises an error."""
        read = self._records.read_patiently if is_patient else self._records.read
        rows = await read(b"LRANGE", self.key, 0, 1)
        self.note(rows[0] if rows else None, may_have_more=len(rows) > 1)

    async def cancellation(self) -> Input | None:
        """Return the cancellation that waits, or the time limit if it has passed."""
        if self.head is not None and (first := to_events([self.head])[0]).type == "cancelled":
            return Input(first, self.head)
        if self._may_hide_cancellation:
            if await self._records.read_patiently(b"LPOS", self.key, CANCELLATION_ROW) is not None:
                return Input(CANCELLATION, CANCELLATION_ROW)
            self._may_hide_cancellation = False
        if self._deadline is not None and self._deadline <= self._records.now():
            key, event = time_limit_of(self._info)
            if (due_at := await self._records.postponed_to(self._info, key)) is None:
                return Input(event)
            self._deadline = due_at
        if not self._is_cancelled_above and self._ancestors_at <= (now := asyncio.get_running_loop().time)():
            with contextlib.suppress(*OUTAGES):
                self._is_cancelled_above = await is_cancelled_above(self._records.db, self._info.parent)
            self._ancestors_at = now() + _ANCESTORS_S
        return Input(CANCELLATION) if self._is_cancelled_above else None

    async def is_cancelling(self) -> bool:
        """Return whether the next input will end the code of the workflow. Then no step or child may begin."""
        return self._interpreter.is_cancellable and await self.cancellation() is not None

    async def next(self, *, has_running_steps: bool) -> Input | None:
        """Return the next input; None if there is none, or if it must wait."""
        if self._interpreter.is_cancellable and (cancellation := await self.cancellation()):
            return cancellation
        if self.head is None:
            return await self._timer_before(self._records.now(), None) if has_running_steps else None
        first = Input(to_events([self.head])[0], self.head)
        if first.event.type == "signalled":
            return await self._timer_before(first.event.at, first)
        is_timer = first.event.type == "expired" or first.event.kind == "sleep"
        if is_timer and self._interpreter.accepts(first.event):
            _, due_at = self._interpreter.timers.get(first.event.path, (None, self._records.now()))
            return await self._timer_before(due_at, None, first)
        return first

    async def _timer_before(self, moment: float, other: Input | None, timer: Input | None = None) -> Input | None:
        """Return the earliest timer that ended before a moment; without one, `timer` at that moment, or `other`."""
        timers = self._interpreter.timers
        start, due_at = min(timers.values(), key=lambda pair: pair[1], default=(None, moment))
        if (
            start
            and due_at < moment
            and await self._records.postponed_to(self._info, key_of(self._info.address, start.path)) is None
        ):
            return await self._signal_or(Input(timer_of(start)), due_at)
        return other if timer is None else await self._signal_or(timer, moment)

    async def _signal_or(self, timer: Input, due_at: float) -> Input | None:
        """Return the first signal that was sent before the end of a timer; otherwise the timer, unless it must wait."""
        if not self._interpreter.awaits_signal:
            return timer
        must_wait = await self._may_have_ticket(due_at)  # first, because a ticket may reach the inbox meanwhile
        start = 0
        while True:
            rows = await self._records.read_patiently(b"LRANGE", self.key, start, start + PAGE_ROW_COUNT - 1)
            for row, event in zip(rows, to_events(rows), strict=True):
                if event.type == "signalled" and event.at <= due_at:
                    return Input(event, row)
            if len(rows) < PAGE_ROW_COUNT:
                return None if must_wait else timer
            start += PAGE_ROW_COUNT

    async def _may_have_ticket(self, due_at: float) -> bool:
        """Return whether PostgreSQL has a signal from before a time that the cluster lacks, or cannot say."""
        now = asyncio.get_running_loop().time
        if (gates := gates_of(self._records.db)) is None:
            return False
        if now() < self._tickets_at:
            return True
        address = self._info.address
        wait_s = await gates.hurry_line(line_of(address.workflow, address.id), age_s=self._records.now() - due_at)
        self._tickets_at = 0.0 if wait_s is None else now() + wait_s
        return wait_s is not None
