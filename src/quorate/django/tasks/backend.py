"""Enqueues tasks, and finds their results."""

import functools
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec
from asgiref.sync import sync_to_async
from django.apps import apps
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from quorate.client import Transaction
from quorate.django.cluster_wrapper import ClusterWrapper
from quorate.django.locations import Location, locate_service
from quorate.django.tasks.context import capture_context
from quorate.django.tasks.framework import (
    AnyResult,
    AnyTask,
    BaseTaskBackend,
    InvalidTask,
    TaskResultDoesNotExist,
    base,
    signals,
)
from quorate.django.tasks.keys import claim_key, with_key
from quorate.django.tasks.lookup import TaskState, find_states
from quorate.django.tasks.options import database_of_call, has_key_function, key_for
from quorate.django.tasks.records import (
    KEY_MARK,
    Call,
    Progress,
    find_task,
    progress_part,
    read_progress,
    to_result,
)
from quorate.django.tasks.values import to_plain
from quorate.django.tickets import tasks as task_tickets
from quorate.django.tickets.callbacks import MethodCall, is_plain
from quorate.django.tickets.checks import check_settings
from quorate.django.tickets.fallbacks import hold_tickets
from quorate.django.tickets.hooks import PrepareHold, recognizers, report_if_in_hook
from quorate.django.tickets.publications import Publication
from quorate.django.tickets.tasks import ID_LENGTH
from quorate.django.tickets.transactions import (
    TransactionChoice,
    check_several,
    choose_transaction,
    open_transactions,
)
from quorate.kernel.errors import UsageError
from quorate.services import Queue, decode, ended_tasks, task_records, tickets, to_seconds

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
    "REQUIRE_TICKETS": None,
    "CAPTURE_CONTEXT": None,
    "RESTORE_CONTEXT": None,
}
# The id of a result is that of a ticket, "-" and the name of the queue. Django promises fewer than 64 characters.
_QUEUE_NAME_COUNT_MAX: Final = 40
_PAGE_BYTES_MAX: Final = 8 << 20


def _is_queue_name(name: object) -> bool:
    return isinstance(name, str) and 0 < len(name) <= _QUEUE_NAME_COUNT_MAX and name.isprintable() and "}" not in name


def _queue_in(result_id: str) -> str | None:
    """Return the name of the queue in the id of a result; None if it is not such an id."""
    start, _, queue_name = result_id.partition("-")
    return queue_name if len(start) == ID_LENGTH and start.isascii() and _is_queue_name(queue_name) else None


def new_call(task: AnyTask, args: Sequence[Any], kwargs: Mapping[str, Any], alias: str = DEFAULT_DB_ALIAS) -> Call:
    """Return a task with its arguments and a new id. Raise if a worker could not receive them."""
    find_task(task.module_path)
    exact: dict[str, str] = {}
    return Call(
        id=f"{task_tickets.new_ticket_id(alias)}-{task.queue_name}",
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
        has_chosen_keep = "KEEP_RESULTS" in self.options
        self.options: dict[str, Any] = _DEFAULTS | self.options
        if self.options["CAPTURE_CONTEXT"] is not None and self.options["RESTORE_CONTEXT"] is None:
            raise ImproperlyConfigured(f"the OPTIONS of TASKS[{alias!r}] have CAPTURE_CONTEXT without RESTORE_CONTEXT")
        try:
            self.keep_s = to_seconds(self.options["KEEP_RESULTS"], "KEEP_RESULTS", least=1)
            self.queue_options: dict[str, Any] = {
                "attempts": self.options["ATTEMPTS"],
                "backoff": self.options["BACKOFF"],
                "keep_failed": self.keep_s if has_chosen_keep else None,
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

    def check(self, **_options: Any) -> list[checks.CheckMessage]:
        """Report the missing app. If it is installed, it has registered this check itself."""
        return [] if apps.is_installed("quorate.django") else check_settings()

    def enqueue(self, task: AnyTask, args: Sequence[Any], kwargs: Mapping[str, Any]) -> AnyResult:
        """Put a task. Inside a transaction, it is put if and when that commits."""
        choice = choose_transaction(self.location, database_of_call(task))
        call = self._call_of(task, args, kwargs, choice.wrapper)
        call.context = capture_context(self.options)
        hold = tickets.hold_for(task.module_path)
        if hold is not None and not call.id.startswith(KEY_MARK):
            call.id = hold.ticket_ids[0] + call.id[ID_LENGTH:]
        progress = Progress.of(call)
        result = to_result(progress, "READY", self.alias)
        if hold is None:
            report_if_in_hook(task.module_path, f"{task.name}.enqueue(…)")
            self._put(call, progress, choice)
        else:
            hold.take_over(self._ticket_of(call, progress, DEFAULT_DB_ALIAS)._replace(id=hold.ticket_ids[0]))
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    def _fallback_of(self, task: AnyTask, args: Sequence[Any], kwargs: Mapping[str, Any]) -> list[tickets.NewTicket]:
        """Return the ticket that stands in for a commit hook; see `tickets/hooks.py`."""
        try:
            call = self._call_of(task, args, kwargs)
            return [self._ticket_of(call, Progress.of(call), DEFAULT_DB_ALIAS)]
        except Exception:  # noqa: BLE001  (the real call raises it at its own place)
            return []

    def _call_of(
        self, task: AnyTask, args: Sequence[Any], kwargs: Mapping[str, Any], wrapper: BaseDatabaseWrapper | None = None
    ) -> Call:
        """Return the payload of a new job, for the transaction of a connection."""
        self.validate_task(task)
        wrapper = wrapper or connections[DEFAULT_DB_ALIAS]
        call = msgspec.structs.replace(
            new_call(task, args, kwargs, wrapper.alias), backend=self.alias, keep_s=self.keep_s
        )
        key = key_for(task, args, kwargs)
        return call if key is None else with_key(call, key, wrapper)

    def _queue(self, queue_name: str) -> Any:
        """Return a queue. Its name needs the cluster, unlike a ticket."""
        location = self.location
        return location.client.queue(location.queue_name(queue_name))

    def _put(self, call: Call, progress: Progress, choice: TransactionChoice | None = None) -> None:
        choice = choice or choose_transaction(self.location, None)
        wrapper = choice.wrapper
        delay_s = max(0.0, (call.run_after or 0) - time.time())
        remedy = "call with_options(task, database=ALIAS).enqueue(…)"
        check_several(choice, remedy, is_required=self.options["REQUIRE_TICKETS"])
        if choice.can_put:
            assert isinstance(wrapper, ClusterWrapper), "its database is in the cluster"
            queue = self._queue(call.queue_name)
            if call.id.startswith(KEY_MARK):
                wrapper._join(functools.partial(self._put_with_key, queue._inner, call, delay_s))
            else:
                queue.put_in(wrapper, call, key=call.id, priority=call.priority, delay=delay_s)
            wrapper.uncommitted_tasks.append((call.id, progress))
            choice.on_rollback_of_others(functools.partial(self._withdraw_from_cluster, wrapper, call.id))
            return
        Publication(
            location=self.location,
            choice=choice,
            ticket=self._ticket_of(call, progress, wrapper.alias),
            send=functools.partial(self._send, call, delay_s),
            is_required=self.options["REQUIRE_TICKETS"],
            result_id=call.id,
        ).start()

    def _send(self, call: Call, delay_s: float) -> None:
        queue = self._queue(call.queue_name)
        if call.id.startswith(KEY_MARK):
            queue._loop.run(queue._inner.db.run(functools.partial(self._put_with_key, queue._inner, call, delay_s)))
        else:
            queue.put(call, key=call.id, priority=call.priority, delay=delay_s)

    async def _put_with_key(self, queue: Queue, call: Call, delay_s: float, tx: Transaction) -> None:
        if await claim_key(tx, queue, call, self.keep_s, None) != tickets.KeyClaim.DUPLICATE:
            queue.put_in(tx, call, key=call.id, priority=call.priority, delay=delay_s)

    async def _claim_key(
        self, tx: Transaction, queue: Queue, payload: bytes, lacks_receipt: Callable[[int], Awaitable[bool]]
    ) -> tickets.KeyClaim:
        """See `TicketSource.claim_key`."""
        return await claim_key(tx, queue, decode(payload, Call, "the task"), self.keep_s, lacks_receipt)

    def _ticket_of(self, call: Call, progress: Progress, alias: str) -> tickets.NewTicket:
        due_at = call.run_after or 0
        put = self._unnamed_queue._call_of(max(0.0, due_at - time.time()), call.id, None, call.priority, None)
        put.queue = call.queue_name
        put.backend = self.alias
        put.outcome_part = progress_part(call.id)
        if call.id.startswith(KEY_MARK):
            ticket_id = task_tickets.new_ticket_id(alias)
            return tickets.NewTicket(put, progress.call, tickets.line_of(call.id), ticket_id, due_at)
        return tickets.NewTicket(put, progress.call, tickets.calls.line_of_queue(put), call.id[:ID_LENGTH], due_at)

    def _withdraw_from_cluster(self, wrapper: ClusterWrapper, result_id: str) -> None:
        """Cancel a task in the transaction that has put it. With a key, the job may be that of an earlier call."""
        for index, (other_id, progress) in enumerate(wrapper.uncommitted_tasks):
            if other_id == result_id and not (wrapper.needs_rollback or result_id.startswith(KEY_MARK)):
                self._queue(progress.decoded_call().queue_name).cancel_in(wrapper, result_id)
                wrapper.uncommitted_tasks[index] = ("", progress)  # savepoints count the entries

    def get_result(self, result_id: str) -> AnyResult:
        """Return the state of a task. Raise TaskResultDoesNotExist if it was never committed, or is no longer kept."""
        if (found := self._find_by_id(result_id)) is None:
            raise TaskResultDoesNotExist(result_id)
        return to_result(*found, self.alias)

    def get_results(self, result_ids: Iterable[str]) -> dict[str, AnyResult]:
        """Return the states of many tasks by their ids, without those that do not exist."""
        if isinstance(result_ids, str):
            raise UsageError(f"get_results needs a list of ids, got {result_ids!r}")
        wanted = list(dict.fromkeys(map(str, result_ids)))
        found = self._find_all(wanted)
        return {result_id: to_result(*found[result_id], self.alias) for result_id in wanted if result_id in found}

    async def aget_results(self, result_ids: Iterable[str]) -> dict[str, AnyResult]:
        """See `get_results`."""
        return await sync_to_async(self.get_results)(result_ids)

    def _find_by_id(self, result_id: str) -> TaskState | None:
        return self._find_all([str(result_id)]).get(str(result_id))

    def _find_all(self, result_ids: list[str]) -> dict[str, TaskState]:
        """Look in this thread's transactions, in the cluster, at the tickets, and in the cluster again.

        A ticket is removed only after the cluster has its task. So the second look finds one that has arrived there
        since the first.
        """
        found: dict[str, TaskState] = {}
        for wrapper in open_transactions():
            uncommitted = dict(getattr(wrapper, "uncommitted_tasks", ()))
            found |= {key: TaskState(uncommitted[key], "READY") for key in result_ids if key in uncommitted}
        wanted = [result_id for result_id in result_ids if result_id not in found and _queue_in(result_id)]
        committed = [result_id for result_id in wanted if not task_tickets.is_uncommitted(result_id)]
        found |= self._find_in_cluster(committed)
        for result_id in committed if task_tickets.sources() else ():
            if result_id.startswith(KEY_MARK) and result_id in found and found[result_id].status == "FAILED":
                del found[result_id]  # a ticket may be about to use its key again
        open_tickets = task_tickets.find_open_tickets([result_id for result_id in wanted if result_id not in found])
        for result_id, (_, _, payload) in open_tickets.items():
            found[result_id] = TaskState(Progress(call=payload), "READY")
        if task_tickets.sources():
            found |= self._find_in_cluster([result_id for result_id in committed if result_id not in found])
        return found

    def _find_in_cluster(self, result_ids: list[str]) -> dict[str, TaskState]:
        by_queue = defaultdict(list)
        for result_id in result_ids:
            by_queue[result_id.partition("-")[2]].append(result_id)
        found: dict[str, TaskState] = {}
        for queue_name, own_ids in by_queue.items():
            queue = self._queue(queue_name)
            found |= queue._loop.run(find_states(queue._inner, own_ids))
        return found

    def cancel(self, result_id: str, *, running: bool = False) -> bool:
        """Keep a task from running, and make it FAILED. Return False if it has finished, runs, or does not exist.

        This takes effect at once, and no rollback undoes it. A task that an open transaction of this thread has
        enqueued is taken out of it, and then does not exist.

        Args:
            result_id: The id of its result.
            running: Also cancel it if it runs. Its thread continues. `exactly_once` writes none of its rows, unless
                their commit comes before the worker has the news.
        """
        if (queue_name := _queue_in(result_id := str(result_id))) is None:
            return False
        if self._withdraw_uncommitted(result_id) and not result_id.startswith(KEY_MARK):
            return True
        state = self._find_by_id(result_id)
        if state is None or state.status in ("SUCCESSFUL", "FAILED"):
            return False
        queue = self._queue(queue_name)
        result_id = state.progress.decoded_call().id  # which may be that of release 0.6.0
        if queue.id_of(result_id) is None:  # only the cluster can keep other processes from offering its ticket
            for source, ticket_id, _ in task_tickets.find_open_tickets([result_id]).values():
                source.wake([ticket_id])
            queue.id_of(result_id)  # which waits for that offer
        if not queue.cancel(result_id, running=running):
            return False
        queue._loop.run(task_records.note_cancellation(queue._inner, state.progress.decoded_call(), self.keep_s))
        return True

    async def acancel(self, result_id: str, *, running: bool = False) -> bool:
        """See `cancel`."""
        return await sync_to_async(self.cancel)(result_id, running=running)

    def _withdraw_uncommitted(self, result_id: str) -> bool:
        for wrapper in open_transactions():
            if isinstance(wrapper, ClusterWrapper) and result_id in dict(wrapper.uncommitted_tasks):
                self._withdraw_from_cluster(wrapper, result_id)
                return True
        return task_tickets.withdraw_uncommitted(result_id)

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
        found = self._find_by_id(call.id)
        return found[0] if found else Progress.of(call)

    @staticmethod
    def _stored_progress(queue: Any, call: Call) -> Progress:
        """Return what workers have stored of a task, with one read."""
        return queue._loop.run(read_progress(queue._inner, call.id)) or Progress.of(call)

    @staticmethod
    def _list_ended(
        queue: Any, state: ended_tasks.EndState, *, word: str, start: str, count: int
    ) -> tuple[list[tuple[Call, Progress]], str | None]:
        """Return a page of `list_ended`, and the position of the next one. Large tasks make it shorter."""
        found: list[tuple[Call, Progress]] = []
        size_bytes = 0
        entries = queue._loop.run(ended_tasks.list_ended(queue._inner, state, word=word, start=start, count=count + 1))
        for index, entry in enumerate(entries):
            if index == count or size_bytes > _PAGE_BYTES_MAX:
                return found, entry.position
            progress = queue._loop.run(read_progress(queue._inner, entry.result_id))
            # After PostgreSQL has lost its commit, a task runs again and leaves its first entry behind.
            if progress and ended_tasks.position_of(entry.result_id, progress.finished_at or 0) == entry.position:
                found.append((progress.decoded_call(), progress))
                size_bytes += len(progress.call) + len(progress.value)
        return found, None


def _recognize(call: MethodCall) -> PrepareHold | None:
    """Return what writes the fallback of a commit hook that only enqueues a task of ours, on the default database."""
    if call.method.__func__ is not base.Task.enqueue or hasattr(call.method, "mock"):
        return None
    task: Any = call.method.__self__
    backend = task.get_backend()
    is_ours = getattr(backend.enqueue, "__func__", None) is QuorateBackend.enqueue
    if not is_ours or database_of_call(task) not in (None, DEFAULT_DB_ALIAS) or not is_plain([call.args, call.kwargs]):
        return None
    if backend.options["CAPTURE_CONTEXT"] is not None or has_key_function(task):  # which must not run early
        return None
    make = functools.partial(backend._fallback_of, task, call.args, call.kwargs)
    return functools.partial(hold_tickets, backend.location, task.module_path, make, is_required=False)


recognizers.append(_recognize)
