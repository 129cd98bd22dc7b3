"""The `TaskResult` that shows what is stored of a task; see `services/task_records.py`."""

import dataclasses
from datetime import UTC, datetime
from typing import Any, Final

from django.conf import settings
from django.utils.module_loading import import_string

from quorate.django import internals
from quorate.django.tasks.framework import AnyResult, AnyTask, InvalidTask, base
from quorate.django.tasks.values import RESULT, from_plain, to_plain
from quorate.kernel.stored_names import current_path
from quorate.services import decode, objects, task_records

Call = task_records.Call
Progress = task_records.Progress
progress_key = task_records.progress_key
progress_part = task_records.progress_part
read_progress = task_records.read_progress
report_key = task_records.report_key

KEY_MARK: Final = "_"
"""Begins the id of a task with a key, and no other."""
START_STORED_AFTER_S: Final = 0.1
"""A first attempt that ends sooner stores only its outcome."""


def encode_result(task: AnyTask, value: object) -> bytes:
    """Return the result of a task for its receipt."""
    exact: dict[str, str] = {}
    return objects.encode_large([to_plain(task, RESULT, value, exact), exact], "the result")


def decode_result(task: AnyTask, data: bytes) -> object:
    """Return the result in a receipt."""
    return from_plain(task, RESULT, *decode(data, Any, "the result of the task"))


def find_task(path: str) -> AnyTask:
    """Return the task with a dotted path. A payload cannot name any other function."""
    try:
        task = import_string(path)
    except ImportError as cause:
        raise InvalidTask(f"the task {path} cannot be imported: {cause}") from cause
    if not isinstance(task, base.Task):
        raise InvalidTask(f"{path} is not a task; workers find a task by its name, so use @task as a decorator")
    return task


def _to_datetime(seconds: float | None) -> datetime | None:
    return None if seconds is None else datetime.fromtimestamp(seconds, UTC if settings.USE_TZ else None)


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class TaskError(base.TaskError):  # type: ignore[misc]  # Django's is frozen too, but not in the stubs
    """Django's, with the text of the exception."""

    message: str = ""


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class TaskResult(base.TaskResult):  # type: ignore[misc, type-arg]  # and this one is generic only there
    """Django's, with the last value of `report_progress`."""

    progress: Any = None

    def refresh(self) -> None:
        """Read the state of the task again."""
        self._copy(self.task.get_backend().get_result(self.id))

    async def arefresh(self) -> None:
        """See `refresh`."""
        self._copy(await self.task.get_backend().aget_result(self.id))

    def _copy(self, other: AnyResult) -> None:
        for name in (*base.TASK_REFRESH_ATTRS, "progress"):
            object.__setattr__(self, name, getattr(other, name, None))


def _errors_of(progress: Progress) -> list[base.TaskError]:
    """Return the errors. For those of release 0.4.0, the last line of the traceback has the message."""
    older = progress.errors[: len(progress.errors) - len(progress.messages)]
    messages = [text.rstrip().rpartition("\n")[2].partition(": ")[2] for _, text in older] + progress.messages
    return [
        TaskError(exception_class_path=current_path(path), traceback=text, message=message)
        for (path, text), message in zip(progress.errors, messages, strict=True)
    ]


def to_result(progress: Progress, status: str, backend: str) -> AnyResult:
    """Return a `TaskResult`."""
    call = progress.decoded_call()
    task = find_task(call.path)
    run_after = _to_datetime(call.run_after)
    wanted = (backend, call.priority, call.queue_name, run_after)
    if (task.backend, task.priority, task.queue_name, task.run_after) != wanted:
        task = task.using(priority=call.priority, queue_name=call.queue_name, run_after=run_after, backend=backend)
    result = TaskResult(
        task=task,
        id=call.id,
        status=base.TaskResultStatus(status),
        enqueued_at=_to_datetime(call.enqueued_at),
        started_at=_to_datetime(progress.started_at),
        last_attempted_at=_to_datetime(progress.last_attempted_at),
        finished_at=_to_datetime(progress.finished_at) if status == progress.outcome else None,
        args=call.args,
        kwargs=call.kwargs,
        backend=backend,
        errors=_errors_of(progress),
        worker_ids=list(progress.worker_ids),
        progress=decode(progress.report, Any, "the progress of the task") if progress.report else None,
    )
    value = decode(progress.value, Any, "the result of the task")
    internals.set_return_value(result, from_plain(task, RESULT, value, progress.exact))
    return result
