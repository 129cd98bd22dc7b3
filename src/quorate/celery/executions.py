"""The task that the calling code runs for a worker, and what it means for the messages that are published meanwhile.

    successor    a retry or a replacement. Its exception would roll its ticket back, so it gets none
    follow-up    published after the function has ended: a callback, the next task of a chain, the body of a chord

A task that is delivered again publishes both again. So their keys are derived from that of the task, and the queue
ignores the repetitions.
"""

import collections
import contextvars
import enum
import functools
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from quorate.celery.broker import Broker, Outgoing
from quorate.services import tickets


class Assignment(NamedTuple):
    """What the process that runs a task knows of its delivery."""

    message_key: str
    # The full name.
    queue: str
    job_id: int
    is_first: bool
    is_late: bool
    # The place in `registry.sources` of the database with its ticket, and the schema there.
    source_index: int | None = None
    schema: str = ""
    # See `Tenure`.
    restored_at: float = 0


class Phase(enum.Enum):
    """Where Celery's tracer is."""

    BEFORE = enum.auto()
    FUNCTION = enum.auto()
    # In `Task.replace`.
    REPLACING = enum.auto()
    RETURNED = enum.auto()
    RAISED = enum.auto()


@dataclass(eq=False)
class Execution:
    """One run of Celery's tracer."""

    broker: Broker
    assignment: Assignment
    # The task's own name. Its message may have another one, under which the task is registered too.
    task_name: str
    request: dict[str, Any]
    # What the keys of successors and follow-ups are derived from.
    origin: str
    phase: Phase = Phase.BEFORE
    # How many runs of its message in a row have ended with the death of their process.
    crash_count: int = 0
    # Why a chord cannot continue after this task; see `chords`.
    chord_error: str = ""
    # A list if the successors must wait for the receipt.
    held_successors: list[Outgoing] | None = None
    # Of the signatures that the task has made from its request. A retry need not have a higher count.
    retry_ids: set[str] = field(default_factory=set)
    # The transactions that the function has left open. They may never commit, so no follow-up joins them.
    left_open: list[object] = field(default_factory=list)
    # By `time.monotonic`, and the connections of our own that can tell what PostgreSQL has done since; see `excuses`.
    begun_at: float = field(default_factory=lambda: time.monotonic())  # noqa: PLW0108  (a simulation replaces it)
    witnesses: dict[tickets.TicketSource, tickets.gate.SourceGate] = field(default_factory=dict)
    _counts: collections.Counter[tuple[object, ...]] = field(default_factory=collections.Counter)

    @property
    def has_function_ended(self) -> bool:
        """Whether a message outside of a new transaction is a follow-up."""
        return self.phase in (Phase.RETURNED, Phase.RAISED)

    def is_successor(self, outgoing: Outgoing) -> bool:
        """Return whether a message takes the place of this task."""
        if self.phase == Phase.REPLACING:
            return True
        task_id = outgoing.message.id
        is_counted = task_id == str(self.request["id"]) and outgoing.retry_count > (self.request.get("retries") or 0)
        return (is_counted or task_id in self.retry_ids) and not self.has_function_ended

    def with_derived_key(self, outgoing: Outgoing) -> Outgoing:
        """Return a successor or a follow-up with the key that it also has in a repetition of this task."""
        message = outgoing.message
        kind = (self.phase.name, outgoing.queue, message.task, outgoing.retry_count)
        self._counts[kind] += 1
        derived = outgoing.with_key(self.origin, *kind, self._counts[kind])
        if message.id in self._callback_ids:
            return self.broker.as_chord_body(derived, is_repetition=not self.assignment.is_first)
        return derived

    @functools.cached_property
    def _callback_ids(self) -> frozenset[str]:
        return frozenset(_task_ids_in(self.request.get("chord")))


def _task_ids_in(signature: object) -> Iterator[str]:
    """Yield the ids of the tasks with which a signature begins. A group or a chain has them in its `kwargs`."""
    if isinstance(signature, list | tuple):
        for member in signature:
            yield from _task_ids_in(member)
    elif isinstance(signature, dict):
        yield str(signature.get("options", {}).get("task_id"))
        if signature.get("subtask_type"):
            for name in ("tasks", "header"):
                yield from _task_ids_in(signature["kwargs"].get(name))


current_execution: Final[contextvars.ContextVar[Execution | None]] = contextvars.ContextVar("celery", default=None)
