"""What is stored of a task, and the `TaskResult` that shows it.

The payload of the job is a `Call`, and its key is the id of the result. So `enqueue` is one put, which can join a SQL
transaction, and the queue alone knows whether a task waits or runs. Workers add a `Progress`, which outlasts the job.
"""

import dataclasses
from datetime import UTC, datetime
from traceback import format_exception
from typing import Any, Final

import msgspec
from django.conf import settings
from django.utils.module_loading import import_string

from quorate.base.common import queue_messages
from quorate.client import Transaction
from quorate.django import internals
from quorate.django.tasks.framework import AnyResult, AnyTask, InvalidTask, base
from quorate.django.tasks.history import EndedTask, EndState, entry_key, position_of
from quorate.django.tasks.values import RESULT, from_plain, to_plain
from quorate.kernel.stored_names import current_path
from quorate.services import Queue, decode, objects

KEY_MARK: Final = "_"
"""Begins the id of a task with a key, and no other."""
START_STORED_AFTER_S: Final = 0.1
"""A first attempt that ends sooner stores only its outcome."""
# Release b6904740 has written no larger progress.
_INLINE_BYTES_MAX: Final = 4 << 20
_ERROR_COUNT_MAX: Final = 20
_MESSAGE_COUNT_MAX: Final = 2_000
_TRACEBACK_COUNT_MAX: Final = 50_000
"""Characters of a traceback that are stored."""


class Call(msgspec.Struct, kw_only=True, omit_defaults=True):
    """A task with its arguments. Times are seconds since 1970."""

    id: str
    path: str
    args: list[Any]
    kwargs: dict[Any, Any]
    queue_name: str
    priority: int
    run_after: float | None
    enqueued_at: float
    # See `values.py`.
    exact: dict[str, str] = {}
    # Release 0.4.0 neither writes nor reads the rest.
    # The alias in TASKS whose options it has.
    backend: str = ""
    # See `context.py`.
    context: dict[str, Any] = {}
    is_scheduled: bool = False
    # Of a job that has replaced an earlier one for a retry: the attempts of the earlier ones, and their receipt's key.
    used_attempts: int = 0
    receipt_key: str = ""
    # Of a task with a key; see `keys.py`. Release 0.6.0 neither writes nor reads it.
    former_id: str = ""


class _Name(msgspec.Struct):
    id: str
    path: str


_decode_name: Final = msgspec.json.Decoder(_Name).decode


class Progress(msgspec.Struct, kw_only=True):
    """The attempts of a call. The call and the value are encoded separately, so each may have the size of a payload."""

    call: bytes
    # "SUCCESSFUL" or "FAILED" after the last attempt; before that, "".
    outcome: str = ""
    value: bytes = b"null"
    exact: dict[str, str] = {}
    worker_ids: list[str] = []
    # The path of the class, and the traceback.
    errors: list[tuple[str, str]] = []
    started_at: float | None = None
    last_attempted_at: float | None = None
    finished_at: float | None = None
    # Release 0.4.0 neither writes nor reads the rest. These are the messages of the last errors.
    messages: list[str] = []
    # The JSON of `report_progress`; empty if there was none.
    report: bytes = b""
    # Whether it has failed, and certainly has no receipt. Release 0.6.0 neither writes nor reads it.
    frees_key: bool = False

    def add_error(self, class_path: str, traceback: str, message: str) -> None:
        """Record the failure of an attempt, and forget the oldest ones."""
        traceback = traceback[-_TRACEBACK_COUNT_MAX:].encode(errors="backslashreplace").decode()
        message = message[:_MESSAGE_COUNT_MAX].encode(errors="backslashreplace").decode()
        self.errors = [*self.errors, (class_path, traceback)][-_ERROR_COUNT_MAX:]
        self.messages = [*self.messages, message][-_ERROR_COUNT_MAX:]

    def add_exception(self, error: BaseException) -> None:
        """Like `add_error`."""
        kind = type(error)
        try:
            message = str(error)
        except Exception:  # noqa: BLE001  (of the class's own `__str__`)
            message = ""
        self.add_error(f"{kind.__module__}.{kind.__qualname__}", "".join(format_exception(error)), message)

    @classmethod
    def of(cls, call: Call) -> "Progress":
        """Return the progress of a call that has not started."""
        return cls(call=objects.encode_large(call, "the arguments of the task"))

    def store_in(self, tx: Transaction, queue: Queue, result_id: str, keep_s: float) -> None:
        """Write it with a transaction."""
        if len(data := msgspec.msgpack.encode(self)) > _INLINE_BYTES_MAX:
            data = queue.payloads.store(tx, data, keep_ms=round(keep_s * 1000))
        tx.put(progress_key(queue, result_id), data, ttl=keep_s)
        if self.outcome == "SUCCESSFUL":
            self.list_in(tx, queue, "successful", keep_s)

    def list_in(self, tx: Transaction, queue: Queue, state: EndState, keep_s: float) -> None:
        """Add it to the index of the tasks that have ended."""
        named = _decode_name(self.call)
        entry = EndedTask(position_of(named.id, self.finished_at or 0), named.path)
        tx.put(entry_key(queue, state, entry), b"", ttl=keep_s)

    def decoded_call(self) -> Call:
        """Return the task with its arguments."""
        call: Call = decode(self.call, Call, "the arguments of the task")
        return call


def progress_key(queue: Queue, result_id: str) -> bytes:
    """Return the key of a `Progress`. As a part of the queue, it shares its Raft group, permissions and deletion."""
    return queue_messages.parts_prefix(queue.key) + progress_part(result_id)


def report_key(queue: Queue, result_id: str) -> bytes:
    """Return the key with the latest report of a running task."""
    return progress_key(queue, result_id) + b"}report"  # no name of a queue has this bracket


def progress_part(result_id: str) -> bytes:
    """Return the end of that key."""
    return b"django:" + result_id.encode()


async def read_progress(queue: Queue, result_id: str) -> Progress | None:
    """Return the progress of a task, if it has started."""
    if (data := await queue.db.get(progress_key(queue, result_id))) is None:
        return None
    return msgspec.msgpack.decode(await queue.payloads.load(data, "the result of the task"), type=Progress)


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
