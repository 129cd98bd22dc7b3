"""Runs tasks as the jobs of a `quorate.App`. Each attempt has a thread, also that of an `async def` task."""

import asyncio
import contextlib
import copy
import functools
import logging
import os
import socket
import sqlite3
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final, TypeVar

import msgspec
from asgiref.sync import iscoroutinefunction
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, IntegrityError
from django.utils.module_loading import import_string

from quorate.api import BorrowedLoop
from quorate.base.common import queue_messages
from quorate.client import Transaction
from quorate.django.tasks.backend import QuorateBackend
from quorate.django.tasks.context import call_in_context, find_hook
from quorate.django.tasks.framework import AnyTask, InvalidTask, base, signals, task_backends
from quorate.django.tasks.keys import last_job_key
from quorate.django.tasks.options import Retry, TaskPolicy, declared_by, policy_of
from quorate.django.tasks.records import (
    KEY_MARK,
    START_STORED_AFTER_S,
    Call,
    Progress,
    decode_result,
    encode_result,
    find_task,
    progress_key,
    read_progress,
    report_key,
    to_result,
)
from quorate.django.tasks.reports import ProgressReporter, current_reporter
from quorate.django.tasks.schedules import declare_schedules
from quorate.django.tasks.shared_loop import on_shared_loop
from quorate.django.tasks.values import RESULT, from_plain, to_plain
from quorate.django.tickets.outages import close_stale_connections, connection_failure
from quorate.kernel.errors import Conflict, Fenced, QuorateError, UsageError
from quorate.services import (
    OUTAGES,
    RETRY_S,
    Drop,
    Job,
    Worker,
    attempts,
    handler_calls,
    is_final,
    objects,
    postponement,
    run_function,
    tickets,
    to_seconds,
)
from quorate.services import workflows as _workflows
from quorate.workers.app import App
from quorate.workers.connection import wait_for_cluster
from quorate.workers.declared import AppQueue

T = TypeVar("T")

_FREE_LOSS_COUNT: Final = 2
"""A queue repeats a job whose worker has died this often, whatever its attempts are."""

log = logging.getLogger("quorate.workers")
_known_paths: Final[set[str]] = set()


def create_app(alias: str, queue_names: Sequence[str] = (), *, waits: bool = False) -> App:
    """Return an app that runs some queues of a backend in TASKS; by default all its QUEUES.

    The names of the queues need the cluster. With `waits`, this waits for one that is down.
    """
    if alias not in task_backends.settings or not isinstance(backend := task_backends[alias], QuorateBackend):
        raise UsageError(f'the BACKEND of TASKS[{alias!r}] must be "quorate.django.tasks.QuorateBackend"')
    if not (names := sorted(set(queue_names or backend.queues))):
        raise UsageError(f"TASKS[{alias!r}] allows any queue, so name those to run with --queue")
    if backend.queues and (unknown := sorted(set(names) - backend.queues)):
        raise UsageError(f"the QUEUES of TASKS[{alias!r}] are {', '.join(sorted(backend.queues))}, got {unknown[0]!r}")
    try:
        find_hook(backend.options, "RESTORE_CONTEXT")
    except ImproperlyConfigured as cause:
        raise UsageError(str(cause)) from cause
    location = backend.location
    if waits:
        location.client._loop.run(wait_for_cluster(location.client._inner))
    app = App(location.cluster, **location.options)
    app._connection.environment = {}  # the location has the whole login, as for the site
    app._connection.given_project = location.project
    for name in names:
        # An attempt judges a task of another database itself, because RESTORE_CONTEXT may add that database.
        _declare(app, app.queue(location.queue_name(name), shared=True, **backend.queue_options), backend)
    declare_schedules(app, backend, names)
    found, lease = list(map(_find_workflow, backend.options["WORKFLOWS"])), backend.options["LEASE"]
    app.steps(
        *(one for one in found if isinstance(one, _workflows.Step) and one.workers),
        concurrency=backend.options["CONCURRENCY"],
        lease=lease,
    )
    if not queue_names or "default" in names:
        app.workflows(*(one for one in found if not getattr(one, "workers", None)), lease=lease)
    return app


def _find_workflow(path: str) -> Any:
    try:
        return import_string(path)
    except (ImportError, AttributeError) as cause:
        raise UsageError(f"WORKFLOWS must be a list of dotted paths, got {path!r}: {cause}") from None


def _declare(app: App, queue: AppQueue, backend: QuorateBackend) -> None:
    options = backend.options
    queue.worker(concurrency=options["CONCURRENCY"], lease=options["LEASE"], timeout=options["TIMEOUT"])  # checks them
    backends = {alias: other for alias in task_backends.settings if (other := _own_backend(alias)) is not None}
    app._declare("queue", queue.name, lambda _db: _TaskWorker(queue, backend, backends | {backend.alias: backend}))


def _own_backend(alias: str) -> QuorateBackend | None:
    with contextlib.suppress(ImproperlyConfigured):  # a worker need not have the packages of other backends
        if isinstance(backend := task_backends[alias], QuorateBackend):
            return backend
    return None


class _TaskWorker(Worker):
    """Runs the tasks of one queue. Several backends may share it, and each task has the options of its own."""

    def __init__(self, queue: AppQueue, backend: QuorateBackend, backends: dict[str, QuorateBackend]) -> None:
        self._tasks_queue = queue
        self._backend = backend
        self._backends = backends
        # What the queue itself does after a failure.
        self._queue_policy = policy_of({}, backend.options)
        options = backend.options
        super().__init__(
            queue,
            self._run,
            options["CONCURRENCY"],
            to_seconds(options["LEASE"], "lease"),
            self._queue_policy.timeout_s,
        )

    async def _run(self, job: Job[Call]) -> None:
        await _Attempt(self._tasks_queue, job, *self._options_of(job.payload), self._queue_policy).run()

    def _options_of(self, call: Call) -> tuple[QuorateBackend, TaskPolicy]:
        task: AnyTask | None = None
        if call.path in _known_paths:
            with contextlib.suppress(InvalidTask):
                task = find_task(call.path)
        backend = self._backends.get(call.backend, self._backend)
        if not call.backend and task is not None and (declared := self._backends.get(task.backend)) is not None:
            # Release 0.4.0 has not stored the backend. The declared one is right if it leads to this queue.
            is_same_place = declared.options["LOCATION"] == backend.options["LOCATION"]
            if is_same_place and (not declared.queues or call.queue_name in declared.queues):
                backend = declared
        declared_options = {} if task is None else declared_by(task)
        if backend is self._backend and not declared_options:
            return backend, self._queue_policy
        return backend, policy_of(declared_options, backend.options)

    async def _prepare_attempt(self, job: Job[Call]) -> float | None:
        call = job.payload
        if call.path not in _known_paths:
            await run_function(_postpone_if_unknown, call, job.taken_at)
        backend, policy = self._options_of(call)
        if job._ticket is not None and job._ticket.is_foreign and call.context:
            # The hook may add the database of its tenant to this process. Any error of it shows in the attempt.
            with contextlib.suppress(Exception):
                await run_function(call_in_context, backend.options, call.context, lambda: None)
            if len(tickets.registry.sources) > job._ticket.source_count:
                raise _postponed(job)
        databases = policy.databases
        advice = ""
        if databases is None and call.is_scheduled:  # any other task waits for the database that has its ticket
            databases = (DEFAULT_DB_ALIAS,)
            advice = (
                f"the scheduled task {call.path} waits until DATABASES[{DEFAULT_DB_ALIAS!r}] is back; "
                "to run it during an outage, give it @task_options(databases=[])"
            )
        if databases and job._ticket is not None and await job._ticket.waits_for(databases, advice=advice):
            raise _postponed(job)
        return policy.timeout_s

    async def _set_aside(self, job: Job[Call], delivery: queue_messages.Delivery) -> None:
        if job._ticket is not None and job._ticket.wait_s:
            await _postponed(job).hand_on(self.queue, job, delivery)


def _postponed(job: Job[Call]) -> postponement.Postponed:
    """Return what puts a task that waits for PostgreSQL behind the other tasks of its queue."""
    assert job._ticket is not None, "it has asked a database"
    return postponement.Postponed(key=job.payload.id, priority=job.payload.priority, delay_s=job._ticket.wait_s)


def _postpone_if_unknown(call: Call, now: float) -> None:
    """Import a task, which may block. Its attempt records any error that remains."""
    try:
        find_task(call.path)
    except InvalidTask as error:
        waited_s = now - max(call.enqueued_at, call.run_after or 0)
        if waited_s < postponement.UNKNOWN_WAIT_S:
            _report_unknown(str(error))
            delay_s = postponement.delay_s_of_unknown(waited_s)
            raise postponement.Postponed(key=call.id, priority=call.priority, delay_s=delay_s) from None
    except Exception:  # noqa: BLE001  (of the code in its module)
        return
    else:
        _known_paths.add(call.path)


@functools.lru_cache(1024)
def _report_unknown(reason: str) -> None:
    log.warning("%s; such tasks are left to other workers for %d s, and then fail", reason, postponement.UNKNOWN_WAIT_S)


class _Attempt:
    """One delivery of a job. Its outcome is stored with its rows, or else before the job ends.

    A queue has one number of attempts and one backoff. A task with other ones is retried as a new, delayed job, which
    replaces this one in one commit. It takes over the key and the label, so the result and the ticket still find it.
    """

    def __init__(
        self, queue: AppQueue, job: Job[Call], backend: QuorateBackend, policy: TaskPolicy, queue_policy: TaskPolicy
    ) -> None:
        self._queue, self._db = queue, queue.db
        self._loop = BorrowedLoop(asyncio.get_running_loop())
        self._backend = backend
        self._policy = policy
        self._queue_policy = queue_policy
        self._job = job
        # Among all attempts of the task.
        self._number = job.payload.used_attempts + job.attempt
        self._progress = Progress.of(job.payload)
        self._reporter = ProgressReporter(self._store_report)
        self._is_saved = False
        self._is_repeated = not job._is_first or job.payload.used_attempts > 0
        self._value: object = None
        self._noting: asyncio.Task[None] | None = None

    async def run(self) -> None:
        job, call = self._job, self._job.payload
        is_first = job._is_first and not call.used_attempts
        if job._ticket is not None:
            duty = job._ticket.duty
            duty.is_first = is_first
            duty.key = call.receipt_key or duty.key
            if call.is_scheduled:
                job._ticket.witness_title = f"the scheduled task {call.path} with the id {call.id}"
        stored = None if is_first else await self._patiently(lambda: read_progress(self._queue, call.id))
        progress = self._progress = stored or self._progress
        if progress.outcome == "SUCCESSFUL":
            return
        if progress.outcome == "FAILED":  # a person has retried it, with all its attempts
            self._number = job.attempt
        if not (stored and job._is_repeated):
            progress.outcome, progress.last_attempted_at = "", time.time()
            progress.frees_key = False
            progress.started_at = progress.started_at or progress.last_attempted_at
            progress.worker_ids += ["unknown"] * (self._number - 1 - len(progress.worker_ids))  # they died at once
            progress.worker_ids.append(f"{socket.gethostname()[:50]}:{os.getpid()}")
        if stored or self._number > 1:
            await self._save()
        job._on_failure = functools.partial(run_function, self._fail_after)
        timer = asyncio.get_running_loop().call_later(START_STORED_AFTER_S, self._note_start, copy.copy(progress))
        current_reporter.set(self._reporter)
        try:
            await run_function(self._run_task)
        finally:
            self._reporter.close()
            timer.cancel()
            if self._noting is not None:
                self._noting.cancel()

    def _note_start(self, progress: Progress) -> None:
        """Store that the first attempt runs. A task need not wait for that, and a short one needs no such write."""

        async def store() -> None:
            with contextlib.suppress(QuorateError):  # its outcome may have been stored first
                await self._save(first=progress)

        if not self._is_saved:
            self._noting = asyncio.create_task(store(), name="store the start of a task")

    async def _store_report(self, data: bytes) -> None:
        async with self._db.transaction(while_held=self._job.held) as tx:
            tx.put(report_key(self._queue, self._job.payload.id), data, ttl=self._backend.keep_s)

    @property
    def _is_over(self) -> bool:
        """Whether the worker has given up this attempt, so that the outcome of its thread does not count."""
        return self._job.is_cancelled or not self._job.remaining

    def _run_task(self) -> None:
        job, progress = self._job, self._progress
        try:
            self._call()
        except BaseException as error:
            is_conflict = job._tx is not None and job.tx._maybe_note_conflict(error)
            if not (is_conflict or self._is_over or self._maybe_excuse(error)) and self._record_failure(error):
                raise Drop(f"{type(error).__name__}: {error}") from error
            if isinstance(error, Exception):
                raise
            raise RuntimeError(f"the task raised {error!r}") from error  # which would end the event loop
        if self._is_over:
            raise TimeoutError("the task has returned after its timeout or cancellation")
        progress.outcome, progress.finished_at = "SUCCESSFUL", time.time()
        progress.report = self._reporter.latest or progress.report
        if job._tx is None:
            self._loop.run(self._save_and_end())
            job._on_failure = None
            self._announce()
        else:
            self._store_in(job.tx, progress)
            job.tx._after_commit += (self._announce,)

    def _maybe_excuse(self, error: BaseException) -> bool:
        """Return whether PostgreSQL has caused a failure. Such an attempt is not among those of the result either."""
        if (ticket := self._job._ticket) is None:
            return False
        if failure := connection_failure(error):
            ticket.duty.interrupt(*failure)
        if ticket.duty.interruption is None:
            return False
        self._loop.run(ticket.judge(error))
        if ticket.is_excused:
            self._progress.worker_ids = self._progress.worker_ids[:-1]
            self._loop.run(self._save())
        return ticket.is_excused

    def _call(self) -> None:
        ticket = self._job._ticket
        if ticket is not None and ticket.is_foreign:
            raise Drop("the task was enqueued with another database than this worker has; compare their DATABASES")
        is_done = ticket is not None and ticket.duty.is_done
        if not (is_done or self._policy.has_attempt_after(self._number - _FREE_LOSS_COUNT - 1)):
            raise Drop("the worker crashed or lost its lease")
        close_stale_connections()
        call_in_context(self._backend.options, self._job.payload.context, self._call_function)

    def _call_function(self) -> None:
        progress, exact = self._progress, self._job.payload.exact
        task = (result := to_result(progress, "RUNNING", self._backend.alias)).task
        signals.task_started.send(type(self._backend), task_result=result)
        context: list[object] = [base.TaskContext(task_result=result)] if task.takes_context else []
        args = [from_plain(task, str(at), value, exact) for at, value in enumerate(result.args)]
        kwargs = {word: from_plain(task, f"={word}", value, exact) for word, value in result.kwargs.items()}
        loop = on_shared_loop() if iscoroutinefunction(task.func) else contextlib.nullcontext()
        if self._job._ticket is not None:
            self._job._ticket.duty.encode = functools.partial(encode_result, task)
            self._job._ticket.duty.decode = functools.partial(decode_result, task)
        with attempts.ForkBoundary(), loop:
            value = handler_calls.with_atomic_rows(task.func, task.call)(*context, *args, **kwargs)
        self._value = value
        progress.value = objects.encode_large(to_plain(task, RESULT, value, progress.exact), "the result")

    def _fail_after(self, error: BaseException) -> None:
        """Store the error of a commit or a time limit. Receivers of the signal find it in `sys.exc_info`."""
        try:
            if isinstance(cause := error.__cause__, sqlite3.IntegrityError):
                raise IntegrityError(*cause.args) from cause
            raise error
        except BaseException:  # noqa: BLE001
            self._record_failure(error)

    def _record_failure(self, error: BaseException) -> bool:
        """Store an error. Return whether this was the last attempt."""
        job, progress = self._job, self._progress
        progress.add_exception(error)
        progress.report = self._reporter.latest or progress.report
        progress.outcome, progress.value, progress.exact, job._on_failure = "", b"null", {}, None
        job.rollback()  # a receiver may need the rows that it has locked
        is_retried = isinstance(error, (Retry, self._policy.retry_on))
        is_last = not is_retried or not self._policy.has_attempt_after(self._number)
        if is_last or isinstance(error, Drop) or is_final(error):
            progress.outcome, progress.finished_at = "FAILED", time.time()
            progress.frees_key = job._ticket is None or job._ticket.has_no_receipt
        self._report_error(error)
        self._loop.run(self._save())
        if progress.outcome:
            assert job._shift is not None, "a worker runs it"
            self._loop.run(job._shift.drop_now(job, error))  # until then `get_result` says RUNNING
            self._announce()
        elif isinstance(error, Retry):
            self._loop.run(self._replace_job(error.delay_s))
        elif job.payload.used_attempts or not self._policy.retries_like(self._queue_policy):
            self._loop.run(self._replace_job(self._policy.delay_after(self._number)))
        return bool(progress.outcome)

    def _report_error(self, error: BaseException) -> None:
        job = self._job
        assert job._calls is not None, "the attempt has begun"
        if isinstance(error, Retry) and not self._progress.outcome:
            job._calls.scope.dismiss()
            job._is_failure_logged = True
        else:
            job._calls.scope.report(error, f"task {job.payload.path}", id=job.payload.id, attempt=self._number)

    async def _replace_job(self, delay_s: float) -> None:
        """Put the job of the next attempt. The queue then ignores the failure that the worker reports for this one.

        The acknowledgement succeeds only once. So if the commit is refused, an earlier request has replaced the job,
        or it was cancelled, or another worker has it.
        """
        job = self._job
        receipt_key = "" if job._ticket is None else job._ticket.duty.key
        call = msgspec.structs.replace(job.payload, used_attempts=self._number, receipt_key=receipt_key)
        replacement = postponement.Postponed(key=call.id, priority=call.priority, delay_s=delay_s)

        async def write() -> None:
            async with self._db.transaction(while_held=job.held) as tx:
                self._progress.store_in(tx, self._queue, call.id, self._backend.keep_s + delay_s)
                replacement.replace_in(tx, self._queue, job, objects.encode_large(call, "the arguments of the task"))

        with contextlib.suppress(Conflict, Fenced):
            await self._patiently(write)

    def _announce(self) -> None:
        with contextlib.suppress(InvalidTask):  # this version of the project does not have the task
            result = to_result(self._progress, self._progress.outcome, self._backend.alias)
            # The error of a receiver is logged. It must not change an outcome that is stored.
            signals.task_finished.send_robust(type(self._backend), task_result=result)
            self._job._is_failure_logged = self._progress.outcome == "FAILED"  # by Django's receiver

    def _store_in(self, tx: Transaction, progress: Progress) -> None:
        """Write a progress. A first attempt that succeeds cannot have been a dead letter; see `keys.py`."""
        job, keep_s = self._job, self._backend.keep_s
        progress.store_in(tx, self._queue, job.payload.id, keep_s)
        if job.payload.id.startswith(KEY_MARK) and (progress.errors or self._is_repeated):
            ttl = keep_s if progress.outcome == "SUCCESSFUL" else None
            tx.put(last_job_key(self._queue, job.payload.id), job.id, ttl=ttl)

    async def _save(self, *, first: Progress | None = None) -> None:
        self._is_saved = True

        async def write() -> None:
            async with self._db.transaction(while_held=self._job.held) as tx:
                if first is not None:
                    tx.expect(progress_key(self._queue, self._job.payload.id), 0)
                self._store_in(tx, first or self._progress)

        await self._patiently(write)

    async def _save_and_end(self) -> None:
        """Store the outcome. If the acknowledgement can go with it, the worker needs no further request."""
        job, self._is_saved = self._job, True
        assert job._shift is not None, "a worker runs it"
        tx = self._db.transaction(while_held=job.held)
        try:
            tx.execute(*job._acknowledgement)
            if job._ticket is not None and await job._ticket.close(self._value):
                await job._ticket.mark(tx)
            self._store_in(tx, self._progress)
            await job._shift.commit(job, tx)
        except (*OUTAGES, Fenced):
            if job._ticket is not None and job._ticket.duty.ticket_source is not None:
                # An outcome without its mark would skip the task, even if PostgreSQL then loses its rows.
                self._store_in(job.tx, self._progress)
            else:
                await self._save()
        finally:
            tx.leave()

    async def _patiently(self, request: Callable[[], Awaitable[T]]) -> T:
        """Repeat a request. An outage must not use an attempt, as long as the lease lasts."""
        while True:
            with contextlib.suppress(*OUTAGES):
                return await request()
            if self._job.held.remaining <= 0:
                raise Fenced("the lease of this worker has ended; another worker gets the task")
            await asyncio.sleep(RETRY_S)
