"""Durable workflows and sagas: functions that continue on any worker, and undo their steps if they fail.

`definitions` is what workflows call, and `interpreter` runs them against their `history`. `worker` runs steps and
writes checkpoints into `records`. `runs` and `listing` are the interface for other processes.

Source: Garcia-Molina and Salem, "Sagas", 1987.
"""

from quorate.services.workflows.definitions import (
    AnyWorkflow,
    BoundWorkflow,
    Startable,
    Step,
    Workflow,
    answer,
    branch,
    continue_as_new,
    first,
    logger,
    parallel,
    patched,
    retire_patch,
    settle,
    signal,
    sleep,
    step,
    workflow,
)
from quorate.services.workflows.history import AttemptInfo, Event, Failed, Paused, RunInfo, Status, StepInfo, Undo
from quorate.services.workflows.listing import RunPage
from quorate.services.workflows.observers import Observer
from quorate.services.workflows.operations import Operation, is_replaying
from quorate.services.workflows.outputs import Output
from quorate.services.workflows.pulse import StepCancelled
from quorate.services.workflows.reactions import is_updating, on_update, wait_until
from quorate.services.workflows.retry_after import RetryAfter
from quorate.services.workflows.runs import Run
from quorate.services.workflows.shared_limits import SharedLimit
from quorate.services.workflows.standard_steps import new_id, now, send_signal
from quorate.services.workflows.steps import Attempt, current_step
from quorate.services.workflows.timeline import Timeline, TimelineItem
from quorate.services.workflows.versions import VersionInfo
from quorate.services.workflows.worker import WorkflowWorker

__all__ = [
    "AnyWorkflow",
    "Attempt",
    "AttemptInfo",
    "BoundWorkflow",
    "Event",
    "Failed",
    "Observer",
    "Operation",
    "Output",
    "Paused",
    "RetryAfter",
    "Run",
    "RunInfo",
    "RunPage",
    "SharedLimit",
    "Startable",
    "Status",
    "Step",
    "StepCancelled",
    "StepInfo",
    "Timeline",
    "TimelineItem",
    "Undo",
    "VersionInfo",
    "Workflow",
    "WorkflowWorker",
    "answer",
    "branch",
    "continue_as_new",
    "current_step",
    "first",
    "is_replaying",
    "is_updating",
    "logger",
    "new_id",
    "now",
    "on_update",
    "parallel",
    "patched",
    "retire_patch",
    "send_signal",
    "settle",
    "signal",
    "sleep",
    "step",
    "wait_until",
    "workflow",
]
