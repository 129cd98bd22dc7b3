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
import traceback
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final, TypeVar

from asgiref.sync import iscoroutinefunction
from django.db import IntegrityError
from django.utils.module_loading import import_string

from quorate.api import BorrowedLoop
from quorate.django.tasks.backend import QuorateBackend
from quorate.django.tasks.framework import InvalidTask, base, signals, task_backends
from quorate.django.tasks.records import (
    START_STORED_AFTER_S,
    Call,
    Progress,
    decode_result,
    encode_result,
    find_task,
    progress_key,
    read_progress,
    to_result,
)
from quorate.django.tasks.schedules import declare_schedules
from quorate.django.tasks.shared_loop import on_shared_loop
from quorate.django.tasks.values import RESULT, from_plain, to_plain
from quorate.kernel.errors import Fenced, QuorateError, UsageError
from quorate.services import (
    OUTAGES,
    RETRY_S,
    Drop,
    Job,
    attempts,
    handler_calls,
    is_final,
    objects,
    postponement,
    run_function,
)
from quorate.services import workflows as _workflows
from quorate.workers.app import App
from quorate.workers.declared import AppQueue

T = TypeVar("T")

_ERROR_COUNT_MAX: Final = 20
_TRACEBACK_COUNT_MAX: Final = 50_000
"""Characters of a traceback that are stored."""
_UNKNOWN_S_MAX: Final = 900
"""For this time after it is due, a task that cannot be imported is left to the workers of a newer deployment."""

log = logging.getLogger("quorate.workers")
_known_paths: Final[set[str]] = set()


def create_app(alias: str, queue_names: Sequence[str] = ()) -> App:
    """Return an app that runs some queues of a backend in TASKS; by default all its QUEUES."""
    if alias not in task_backends.settings or not isinstance(backend := task_backends[alias], QuorateBackend):
        raise UsageError(f'the BACKEND of TASKS[{alias!r}] must be "quorate.django.tasks.QuorateBackend"')
    if not (names := sorted(set(queue_names or backend.queues))):
        raise UsageError(f"TASKS[{alias!r}] allows any queue, so name those to run with --queue")
    if backend.queues and (unknown := sorted(set(names) - backend.queues)):
        raise UsageError(f"the QUEUES of TASKS[{alias!r}] are {', '.join(sorted(backend.queues))}, got {unknown[0]!r}")
    location = backend.location
    app = App(location.cluster, **location.options)
    app._connection.environment = {}  # the location has the whole login, as for the site
    for name in names:
        _declare(app.queue(location.queue_name(name), **backend.queue_options), backend)
    declare_schedules(app, backend, names)
    found, lease = list(map(_find_workflow, backend.options["WORKFLOWS"])), backend.options["LEASE"]
    app.steps(
        *(one for one in found if isinstance(one, _workflows.Step)),
        concurrency=backend.options["CONCURRENCY"],
        lease=lease,
    )
    if not queue_names or "default" in names:
        app.workflows(*(one for one in found if not isinstance(one, _workflows.Step)), lease=lease)
    return app


def _find_workflow(path: str) -> Any:
    try:
        return import_string(path)
    except (ImportError, AttributeError) as cause:
        raise UsageError(f"WORKFLOWS must be a list of dotted paths, got {path!r}: {cause}") from None


def _declare(queue: AppQueue, backend: QuorateBackend) -> None:
    options = backend.options

    @queue.worker(concurrency=options["CONCURRENCY"], lease=options["LEASE"], timeout=options["TIMEOUT"])
    async def run(job: Job[Call]) -> None:
        await _Attempt(queue, backend, job).run()


def _postpone_if_unknown(call: Call, now: float) -> None:
    """Import a task, which may block. Its attempt records any error that remains."""
    try:
        find_task(call.path)
    except InvalidTask as error:
        waited_s = now - max(call.enqueued_at, call.run_after or 0)
        if waited_s < _UNKNOWN_S_MAX:
            _report_unknown(str(error))
            delay_s = min(max(1, waited_s / 10), 30)
            raise postponement.Postponed(key=call.id, priority=call.priority, delay_s=delay_s) from None
    except Exception:  # noqa: BLE001  (of the code in its module)
        return
    else:
        _known_paths.add(call.path)


@functools.lru_cache(1024)
def _report_unknown(reason: str) -> None:
    log.warning("%s; such tasks are left to other workers for %d s, and then fail", reason, _UNKNOWN_S_MAX)


class _Attempt:
    """One delivery of a job. Its outcome is stored with its rows, or else before the job ends."""

    def __init__(self, queue: AppQueue, backend: QuorateBackend, job: Job[Call]) -> None:
        self._queue, self._db = queue, queue.db
        self._loop = BorrowedLoop(asyncio.get_running_loop())
        self._backend = backend
        self._job = job
        self._progress = Progress.of(job.payload)
        self._is_saved = False
        self._value: object = None
        self._noting: asyncio.Task[None] | None = None

    async def run(self) -> None:
        job = self._job
        if job.payload.path not in _known_paths:
            await run_function(_postpone_if_unknown, job.payload, job.taken_at)
        stored = None if job._is_first else await self._patiently(lambda: read_progress(self._queue, job.payload.id))
        progress = self._progress = stored or self._progress
        if progress.outcome == "SUCCESSFUL":
            return
        if not (stored and job._is_repeated):
            progress.outcome, progress.last_attempted_at = "", time.time()
            progress.started_at = progress.started_at or progress.last_attempted_at
            progress.worker_ids += ["unknown"] * (job.attempt - 1 - len(progress.worker_ids))  # they died at once
            progress.worker_ids.append(f"{socket.gethostname()[:50]}:{os.getpid()}")
        if stored or job.attempt > 1:
            await self._save()
        job._on_failure = functools.partial(run_function, self._fail_after)
        timer = asyncio.get_running_loop().call_later(START_STORED_AFTER_S, self._note_start, copy.copy(progress))
        try:
            await run_function(self._run_task)
        finally:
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
            if not (is_conflict or self._is_over or job._is_excused) and self._record_failure(error):
                raise Drop(f"{type(error).__name__}: {error}") from error
            if isinstance(error, Exception):
                raise
            raise RuntimeError(f"the task raised {error!r}") from error  # which would end the event loop
        if self._is_over:
            raise TimeoutError("the task has returned after its timeout or cancellation")
        progress.outcome, progress.finished_at = "SUCCESSFUL", time.time()
        if job._tx is None:
            self._loop.run(self._save_and_end())
            job._on_failure = None
            self._announce()
        else:
            progress.store_in(job.tx, self._queue, job.payload.id, self._backend.keep_s)
            job.tx._after_commit += (self._announce,)

    def _call(self) -> None:
        progress, exact = self._progress, self._job.payload.exact
        task = (result := to_result(progress, "RUNNING", self._backend.alias)).task
        signals.task_started.send(type(self._backend), task_result=result)
        context: list[object] = [base.TaskContext(task_result=result)] if task.takes_context else []
        args = [from_plain(task, str(at), value, exact) for at, value in enumerate(result.args)]
        kwargs = {word: from_plain(task, f"={word}", value, exact) for word, value in result.kwargs.items()}
        loop = on_shared_loop() if iscoroutinefunction(task.func) else contextlib.nullcontext()
        if self._job._ticket is not None:
            if self._job._ticket.is_foreign:
                raise Drop("the task was enqueued with another database than this worker has; compare their DATABASES")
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
        kind, text, progress = type(error), "".join(traceback.format_exception(error)), self._progress
        text = text[-_TRACEBACK_COUNT_MAX:].encode(errors="backslashreplace").decode()
        progress.errors = [*progress.errors, (f"{kind.__module__}.{kind.__qualname__}", text)][-_ERROR_COUNT_MAX:]
        progress.outcome, progress.value, progress.exact, self._job._on_failure = "", b"null", {}, None
        self._job.rollback()  # a receiver may need the rows that it has locked
        attempt_count_max = self._backend.options["ATTEMPTS"]
        is_last = attempt_count_max is not None and self._job.attempt >= attempt_count_max
        if is_last or isinstance(error, Drop) or is_final(error):
            progress.outcome, progress.finished_at = "FAILED", time.time()
        self._loop.run(self._save())
        if progress.outcome:
            assert self._job._shift is not None, "a worker runs it"
            self._loop.run(self._job._shift.drop_now(self._job, error))  # until then `get_result` says RUNNING
            self._announce()
        return bool(progress.outcome)

    def _announce(self) -> None:
        with contextlib.suppress(InvalidTask):  # this version of the project does not have the task
            result = to_result(self._progress, self._progress.outcome, self._backend.alias)
            # The error of a receiver is logged. It must not change an outcome that is stored.
            signals.task_finished.send_robust(type(self._backend), task_result=result)
            self._job._is_failure_logged = self._progress.outcome == "FAILED"  # by Django's receiver

    async def _save(self, *, first: Progress | None = None) -> None:
        self._is_saved = True

        async def write() -> None:
            async with self._db.transaction(while_held=self._job.held) as tx:
                if first is not None:
                    tx.expect(progress_key(self._queue, self._job.payload.id), 0)
                (first or self._progress).store_in(tx, self._queue, self._job.payload.id, self._backend.keep_s)

        await self._patiently(write)

    async def _save_and_end(self) -> None:
        """Store the outcome. If the acknowledgement can go with it, the worker needs no further request."""
        job, self._is_saved = self._job, True
        assert job._shift is not None, "a worker runs it"
        tx = self._db.transaction(while_held=job.held)
        try:
            tx.execute(*job._acknowledgement)
            if job._ticket is not None and await job._ticket.close(self._value):
                job._ticket.mark(tx)
            self._progress.store_in(tx, self._queue, job.payload.id, self._backend.keep_s)
            await job._shift.commit(job, tx)
        except (*OUTAGES, Fenced):
            if job._ticket is not None and job._ticket.duty.ticket_source is not None:
                # An outcome without its mark would skip the task, even if PostgreSQL then loses its rows.
                self._progress.store_in(job.tx, self._queue, job.payload.id, self._backend.keep_s)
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
