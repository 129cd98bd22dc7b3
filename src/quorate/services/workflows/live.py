"""Keeps waiting runs in a worker's memory, so that a wake-up reads and replays only the new events.

The store stays the only truth. A kept run is used as it is if the history still has its version, continued if the
history has only grown, and otherwise replayed from the start.
"""

import asyncio
import contextvars
from collections import OrderedDict
from dataclasses import dataclass
from typing import Any, Final

from quorate.services.workflows.definitions import AnyWorkflow
from quorate.services.workflows.history import Address, RunInfo
from quorate.services.workflows.interpreter import Interpreter
from quorate.services.workflows.operations import Call
from quorate.services.workflows.records import Records, to_events

RUN_COUNT_MAX: Final = 1_000
BYTES_MAX: Final = 256 * 1024 * 1024
# The memory of an event with its share of an operation, without its data.
_EVENT_BYTES: Final = 800
# A replay leaves the event loop its turn after this many inputs. Each may hash and copy megabytes of arguments.
_SLICE_INPUT_COUNT: Final = 10


@dataclass(slots=True)
class LiveRun:
    """A replayed run, and what the store has of it."""

    interpreter: Interpreter
    # This many events of the interpreter's history are in the store, and this is the last one.
    saved_count: int
    last_row: bytes
    # Of the stored history.
    version: int
    restart_count: int
    # Of the job that began the replay. The workflow's code has copies of it.
    context: contextvars.Context
    # What this worker has last stored as the names of the children that have not ended.
    child_names: tuple[str, ...] = ()

    @property
    def size_bytes(self) -> int:
        """An estimate of its memory. Values count twice, as JSON and decoded."""
        return self.saved_count * _EVENT_BYTES + 2 * self.interpreter.history_bytes

    def context_for(self, call: Call[Any]) -> contextvars.Context:
        """Return the context of a step: that of the current job, with the variables that the workflow has set."""
        context = contextvars.copy_context()
        for variable, value in call.context.items():
            if variable not in self.context or self.context[variable] is not value:
                context.run(variable.set, value)
        return context


async def replay(interpreter: Interpreter) -> None:
    """Replay the rest of a history in slices. Close the interpreter if this is cancelled."""
    try:
        while not interpreter.replay(_SLICE_INPUT_COUNT):  # noqa: ASYNC110
            await asyncio.sleep(0)
    except BaseException:
        interpreter.close()
        raise


class LiveRuns:
    """The runs that one worker has continued last."""

    def __init__(self) -> None:
        self._runs: OrderedDict[Address, LiveRun] = OrderedDict()
        self._size_bytes = 0
        self._is_closed = False

    async def take(
        self, records: Records, workflow: AnyWorkflow, info: RunInfo, *, version: int, known: list[bytes] | None = None
    ) -> LiveRun | None:
        """Return a run that has replayed its history, or None if it has none. Keep it, or close its interpreter.

        If the caller has the stored events of this version, it passes them as `known`.
        """
        run_id, run = info.address.id, self._runs.get(info.address)
        rows: list[bytes] | None = None
        if run is not None and run.restart_count == info.restart_count:
            if run.version == version:
                rows = []
            elif run.saved_count == len(run.interpreter.history):  # otherwise it has waited for a place
                rows = await records.rows_after(run_id, run.saved_count, run.last_row)
        events = await records.load(to_events(rows or []))
        if rows is not None and run is not None and self._runs.get(info.address) is run:  # not evicted meanwhile
            self._remove(info.address).interpreter.extend(events)
            run.saved_count, run.version = run.saved_count + len(rows), version
            run.last_row = rows[-1] if rows else run.last_row
        else:
            self.discard(info.address)
            if not (rows := known or await records.rows(run_id)):
                return None
            interpreter = Interpreter(workflow, await records.load(to_events(rows)), is_deferred=True)
            run = LiveRun(interpreter, len(rows), rows[-1], version, info.restart_count, contextvars.copy_context())
        await replay(run.interpreter)
        return run

    def keep(self, address: Address, run: LiveRun) -> None:
        """Keep a run that waits. The newest one stays, even if it alone is above the limit."""
        self.discard(address)
        self._runs[address] = run
        self._size_bytes += run.size_bytes
        while len(self._runs) > RUN_COUNT_MAX or (self._size_bytes > BYTES_MAX and len(self._runs) > 1):
            self.discard(next(iter(self._runs)))
        if self._is_closed:
            self.discard(address)

    def discard(self, address: Address) -> None:
        """Forget a run, if it is kept."""
        if address in self._runs:
            self._remove(address).interpreter.close()

    def close(self) -> None:
        """Forget all runs, and keep no more."""
        self._is_closed = True
        for address in list(self._runs):
            self.discard(address)

    def _remove(self, address: Address) -> LiveRun:
        run = self._runs.pop(address)
        self._size_bytes -= run.size_bytes
        return run
