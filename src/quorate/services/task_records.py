"""What is stored of a task of Django. The console and the command line change it without Django.

The payload of the job is a `Call`, and its key is the id of the result. So `enqueue` is one put, which can join a SQL
transaction, and the queue alone knows whether a task waits or runs. Workers add a `Progress`, which outlasts the job.
"""

from traceback import format_exception
from typing import Any, Final

import msgspec

from quorate.base.common import queue_messages
from quorate.client import Transaction
from quorate.services.ended_tasks import EndedTask, EndState, entry_key, position_of
from quorate.services.objects.payloads import encode_large
from quorate.services.queues.queue import Queue
from quorate.services.values import decode

KEEP_S: Final = 7 * 86_400.0
"""The default of KEEP_RESULTS."""
_CANCELLED: Final = "the task was cancelled"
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
    # See `django/tasks/values.py`.
    exact: dict[str, str] = {}
    # Release 0.4.0 neither writes nor reads the rest.
    # The alias in TASKS whose options it has.
    backend: str = ""
    # See `django/tasks/context.py`.
    context: dict[str, Any] = {}
    is_scheduled: bool = False
    # Of a job that has replaced an earlier one for a retry: the attempts of the earlier ones, and their receipt's key.
    used_attempts: int = 0
    receipt_key: str = ""
    # Of a task with a key; see `django/tasks/keys.py`. Release 0.6.0 neither writes nor reads it.
    former_id: str = ""
    # KEEP_RESULTS of its backend, for the process that cancels it. Release 0.6.0 neither writes nor reads it.
    keep_s: float = KEEP_S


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
        return cls(call=encode_large(call, "the arguments of the task"))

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


async def note_cancellation(queue: Queue, call: Call, keep_s: float) -> None:
    """Make a task FAILED whose job was removed, unless it has finished."""

    async def fail(tx: Transaction) -> None:
        await tx.get(progress_key(queue, call.id))  # for a conflict with its worker
        progress = await read_progress(queue, call.id) or Progress.of(call)
        if not progress.outcome:
            progress.add_error("quorate.services.JobFailed", _CANCELLED, _CANCELLED)
            progress.outcome, progress.finished_at = "FAILED", queue.db.executor.env.clock.wall_ns() / 1e9
            progress.store_in(tx, queue, call.id, keep_s)
        if progress.outcome == "FAILED":
            progress.list_in(tx, queue, "cancelled", keep_s)

    await queue.db.run(fail)
