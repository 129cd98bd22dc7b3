"""An attempt of a step, as its activation sees it."""

import asyncio
from dataclasses import dataclass
from typing import Any

from quorate.client import Contender, Transaction
from quorate.services.workflows.history import INTERRUPTED, STOPPED, Event
from quorate.services.workflows.operations import Call
from quorate.services.workflows.pulse import Pulse
from quorate.services.workflows.steps import cancellation, failure


@dataclass(slots=True)
class Running:
    """An attempt of a step, with its repetitions after conflicts."""

    task: asyncio.Task[Event]
    tx: Transaction
    contender: Contender
    pulse: Pulse
    # False while it waits for its turn, as after a conflict.
    has_begun: bool = False
    saved_progress: bytes | None = None
    is_cancelled: bool = False
    # The attempt has failed, and `task` now looks for its receipt.
    is_settling: bool = False

    def outcome(self, call: Call[Any], *, is_interrupted: bool) -> Event:
        """Return the event for its ended task. If its worker has interrupted it, a failure uses no attempt."""
        if not self.task.cancelled():
            event = self.task.result()
        elif self.is_cancelled or self.pulse.attempt.hang:
            return cancellation(call, (self.pulse.stop_reason or "") + self.pulse.attempt.hang)
        else:
            event = failure(call, INTERRUPTED.to_exception())
        if is_interrupted and event.type != "succeeded":
            return call._event("delayed", error=STOPPED, delay_s=0.0)
        return event
