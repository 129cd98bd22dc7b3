"""Enqueues tasks, and finds their results."""

import functools
import time
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils.crypto import get_random_string

from quorate.client import Transaction
from quorate.django.cluster_wrapper import ClusterWrapper
from quorate.django.locations import Location, locate_service
from quorate.django.tasks.framework import (
    AnyResult,
    AnyTask,
    BaseTaskBackend,
    InvalidTask,
    TaskResultDoesNotExist,
    signals,
)
from quorate.django.tasks.history import EndState, list_ended, position_of
from quorate.django.tasks.records import (
    START_STORED_AFTER_S,
    Call,
    Progress,
    find_task,
    progress_key,
    progress_part,
    read_progress,
    to_result,
)
from quorate.django.tasks.values import to_plain
from quorate.django.tickets import tasks as task_tickets
from quorate.kernel.errors import UsageError
from quorate.services import Queue, tickets, to_seconds

_DEFAULTS: Final[dict[str, Any]] = {
    "LOCATION": "",
    "ATTEMPTS": 1,
    "BACKOFF": (1, 600),
    "KEEP_RESULTS": "7d",
    "CONCURRENCY": 8,
    "LEASE": 15,
    "TIMEOUT": None,
    "LIMIT": None,
    "SCHEDULES": {},
    "WORKFLOWS": (),
}
# The id of a result is random characters, "-" and the name of the queue. Django promises fewer than 64 characters.
_RANDOM_COUNT: Final = 22
_QUEUE_NAME_COUNT_MAX: Final = 40
_PAGE_BYTES_MAX: Final = 8 << 20
_START_POLL_COUNT: Final = 10


def _is_queue_name(name: object) -> bool:
    return isinstance(name, str) and 0 < len(name) <= _QUEUE_NAME_COUNT_MAX and name.isprintable() and "}" not in name


def _open_transactions() -> list[BaseDatabaseWrapper]:
    """Return the connections of this thread that are in a transaction, the default one first."""
    found = [
        one
        for one in connections.all(initialized_only=True)
        if one.in_atomic_block
        or (isinstance(one, ClusterWrapper) and one.connection and (one._is_joined or not one.autocommit))
    ]
    return sorted(found, key=lambda one: one.alias != DEFAULT_DB_ALIAS)


def new_call(task: AnyTask, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Call:
    """Return a task with its arguments and a new id. Raise if a worker could not receive them."""
    find_task(task.module_path)
    exact: dict[str, str] = {}
    return Call(
        id=f"{get_random_string(_RANDOM_COUNT)}-{task.queue_name}",
        path=task.module_path,
        args=[to_plain(task, str(at), value, exact) for at, value in enumerate(args)],
        kwargs={word: to_plain(task, f"={word}", value, exact) for word, value in kwargs.items()},
        exact=exact,
        queue_name=task.queue_name,
        priority=int(task.priority),
        run_after=task.run_after.timestamp() if task.run_after else None,
        enqueued_at=time.time(),
    )


class QuorateBackend(BaseTaskBackend):
    """Puts each task as a job into the queue NAME:QUEUE, where NAME is that of the database."""

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        if unknown := sorted(self.options.keys() - _DEFAULTS.keys()):
            raise ImproperlyConfigured(
                f"the OPTIONS of TASKS[{alias!r}] are {', '.join(_DEFAULTS)}, got {unknown[0]!r}"
            )
        self.options: dict[str, Any] = _DEFAULTS | self.options
        try:
            self.keep_s = to_seconds(self.options["KEEP_RESULTS"], "KEEP_RESULTS", least=1)
            self.queue_options: dict[str, Any] = {
                "attempts": self.options["ATTEMPTS"],
                "backoff": self.options["BACKOFF"],
                "keep_failed": self.keep_s,
                "keep_keys": self.keep_s,
                "limit": self.options["LIMIT"],
            }
            no_client: Any = None
            self._unnamed_queue = Queue(no_client, "check", **self.queue_options)
        except UsageError as cause:
            raise ImproperlyConfigured(f"the OPTIONS of TASKS[{alias!r}] are invalid: {cause}") from cause

    @property
    def location(self) -> Location:
        """Where the queues are. The test runner changes it."""
        return locate_service(self.options["LOCATION"])

    def validate_task(self, task: AnyTask) -> None:
        """Raise InvalidTask if this backend cannot run a task."""
        super().validate_task(task)
        if not _is_queue_name(task.queue_name):
            raise InvalidTask(
                f"the name of a queue must have 1 to {_QUEUE_NAME_COUNT_MAX} printable characters without '}}', "
                f"got {task.queue_name!r}"
            )

    def enqueue(self, task: AnyTask, args: Sequence[Any], kwargs: Mapping[str, Any]) -> AnyResult:
        """Put a task. Inside a transaction, it is put if and when that commits."""
        call = self._call_of(task, args, kwargs)
        progress = Progress.of(call)
        result = to_result(progress, "READY", self.alias)
        self._put(call, progress)
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    def _call_of(self, task: AnyTask, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Call:
        """Return the payload of a new job."""
        self.validate_task(task)
        return new_call(task, args, kwargs)

    def _put(self, call: Call, progress: Progress) -> None:
        location = self.location
        delay_s = max(0.0, (call.run_after or 0) - time.time())
        options: dict[str, Any] = {"key": call.id, "priority": call.priority, "delay": delay_s}

        def queue() -> Any:  # its name needs the cluster, unlike a ticket
            return location.client.queue(location.queue_name(call.queue_name))

        transactions = _open_transactions()
        for connection in transactions:
            if isinstance(connection, ClusterWrapper) and connection.location.can_commit_queues_of(location):
                queue().put_in(connection, call, **options)
                connection.uncommitted_tasks.append((call.id, progress))
                return
        blocks = [one for one in transactions if one.in_atomic_block]
        if outbox := task_tickets.outbox_for(location, blocks):
            put = self._unnamed_queue._call_of(delay_s, call.id, None, call.priority, None)
            put.queue = call.queue_name
            put.backend = self.alias
            put.outcome_part = progress_part(call.id)
            outbox.add(tickets.NewTicket(put, progress.call, id=call.id[:_RANDOM_COUNT]))
            if task_tickets.never_commits(blocks):  # for `captureOnCommitCallbacks`
                blocks[0].on_commit(lambda: queue().put(call, **options))
        elif blocks:  # no commit can include both
            blocks[0].on_commit(functools.partial(queue().put, call, **options))
        else:
            queue().put(call, **options)

    def get_result(self, result_id: str) -> AnyResult:
        """Return the state of a task. Raise TaskResultDoesNotExist if it was never committed, or is no longer kept."""
        if (found := self._find_by_id(result_id)) is None:
            raise TaskResultDoesNotExist(result_id)
        return to_result(*found, self.alias)

    def _find_by_id(self, result_id: str) -> tuple[Progress, str] | None:
        random, _, queue_name = str(result_id).partition("-")
        is_valid = len(random) == _RANDOM_COUNT and random.isascii() and _is_queue_name(queue_name)
        return self._find(result_id, queue_name) if is_valid else None

    def _find(self, result_id: str, queue_name: str) -> tuple[Progress, str] | None:
        """Return the progress and the status of a task."""
        for connection in _open_transactions():
            if own := dict(getattr(connection, "uncommitted_tasks", ())).get(result_id):
                return own, "READY"
        ticket_id = result_id[:_RANDOM_COUNT]
        is_uncommitted = task_tickets.is_uncommitted(ticket_id)
        if not is_uncommitted and (found := self._find_in_cluster(result_id, queue_name)):
            return found
        payload = task_tickets.read_open_ticket(ticket_id)
        if payload is not None:
            return Progress(call=payload), "READY"
        if is_uncommitted or not task_tickets.sources():
            return None
        return self._find_in_cluster(result_id, queue_name)  # it may have arrived since the first look

    def _find_in_cluster(self, result_id: str, queue_name: str) -> tuple[Progress, str] | None:
        location = self.location
        queue = location.client.queue(location.queue_name(queue_name))
        # In this order, because a worker stores the outcome before the job ends.
        job = None if (job_id := queue.id_of(result_id)) is None else queue.job(job_id)
        progress = queue._loop.run(read_progress(queue._inner, result_id))
        for _ in range(_START_POLL_COUNT if job is not None and job.state == "running" else 0):
            if progress is None:  # a result that is RUNNING should have its start
                time.sleep(START_STORED_AFTER_S / 5)
                progress = queue._loop.run(read_progress(queue._inner, result_id))
        if progress is not None and progress.outcome and (job is None or progress.outcome == "SUCCESSFUL"):
            return progress, progress.outcome
        if job is None:
            return None
        progress = progress or Progress.of(msgspec.convert(job.payload, Call))
        if job.state != "failed":
            return progress, "RUNNING" if job.state == "running" else "READY"
        if not progress.outcome:  # its workers have died
            progress.errors.append(("quorate.services.JobFailed", job.error))
            progress.outcome, progress.finished_at = "FAILED", progress.last_attempted_at
        return progress, "FAILED"

    # For the admin.

    def _call_in(self, queue_name: str, payload: object) -> Call | None:
        """Return the payload of a job as a call; None if it is not a task of this backend."""
        try:
            call = msgspec.convert(payload, Call)
        except msgspec.ValidationError:
            return None
        return call if self.location.queue_name(call.queue_name) == queue_name else None

    def _progress_of(self, call: Call) -> Progress:
        """Return the attempts of a task."""
        found = self._find(call.id, call.queue_name)
        return found[0] if found else Progress.of(call)

    @staticmethod
    def _stored_progress(queue: Any, call: Call) -> Progress:
        """Return what workers have stored of a task, with one read."""
        return queue._loop.run(read_progress(queue._inner, call.id)) or Progress.of(call)

    @staticmethod
    def _list_ended(
        queue: Any, state: EndState, *, word: str, start: str, count: int
    ) -> tuple[list[tuple[Call, Progress]], str | None]:
        """Return a page of `list_ended`, and the position of the next one. Large tasks make it shorter."""
        found: list[tuple[Call, Progress]] = []
        size_bytes = 0
        entries = queue._loop.run(list_ended(queue._inner, state, word=word, start=start, count=count + 1))
        for index, entry in enumerate(entries):
            if index == count or size_bytes > _PAGE_BYTES_MAX:
                return found, entry.position
            progress = queue._loop.run(read_progress(queue._inner, entry.result_id))
            # After PostgreSQL has lost its commit, a task runs again and leaves its first entry behind.
            if progress and position_of(entry.result_id, progress.finished_at or 0) == entry.position:
                found.append((progress.decoded_call(), progress))
                size_bytes += len(progress.call) + len(progress.value)
        return found, None

    def _note_cancellation(self, call: Call) -> None:
        """Make a task FAILED whose job was removed, unless it has finished."""
        queue = self.location.client.queue(self.location.queue_name(call.queue_name))

        async def fail(tx: Transaction) -> None:
            await tx.get(progress_key(queue._inner, call.id))  # for a conflict with its worker
            progress = await read_progress(queue._inner, call.id) or Progress.of(call)
            if not progress.outcome:
                progress.errors.append(("quorate.services.JobFailed", "the task was cancelled"))
                progress.outcome, progress.finished_at = "FAILED", time.time()
                progress.store_in(tx, queue._inner, call.id, self.keep_s)
            if progress.outcome == "FAILED":
                progress.list_in(tx, queue._inner, "cancelled", self.keep_s)

        queue._loop.run(queue._inner.db.run(fail))
