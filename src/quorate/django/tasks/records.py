"""What is stored of a task, and the `TaskResult` that shows it.

The payload of the job is a `Call`, and its key is the id of the result. So `enqueue` is one put, which can join a SQL
transaction, and the queue alone knows whether a task waits or runs. Workers add a `Progress`, which outlasts the job.
"""

from datetime import UTC, datetime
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
from quorate.services import Queue, decode, objects

START_STORED_AFTER_S: Final = 0.1
"""A first attempt that ends sooner stores only its outcome."""
# Release b6904740 has written no larger progress.
_INLINE_BYTES_MAX: Final = 4 << 20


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


def to_result(progress: Progress, status: str, backend: str) -> AnyResult:
    """Return a `TaskResult`."""
    call = progress.decoded_call()
    task = find_task(call.path)
    run_after = _to_datetime(call.run_after)
    wanted = (backend, call.priority, call.queue_name, run_after)
    if (task.backend, task.priority, task.queue_name, task.run_after) != wanted:
        task = task.using(priority=call.priority, queue_name=call.queue_name, run_after=run_after, backend=backend)
    result = base.TaskResult(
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
        errors=[base.TaskError(exception_class_path=path, traceback=text) for path, text in progress.errors],
        worker_ids=list(progress.worker_ids),
    )
    value = decode(progress.value, Any, "the result of the task")
    internals.set_return_value(result, from_plain(task, RESULT, value, progress.exact))
    return result
