"""Runs tasks as the jobs of a `quorate.App`. Each attempt has a thread, also that of an `async def` task."""

import contextlib
import os
import socket
import time
import traceback
from collections.abc import Sequence
from typing import Final

import msgspec
from django.db import close_old_connections, reset_queries

from quorate.api import App, AppQueue, SyncJob
from quorate.django.tasks.backend import QuorateBackend
from quorate.django.tasks.framework import InvalidTask, base, normalize_json, signals, task_backends
from quorate.django.tasks.records import Call, Progress, progress_key, read_progress, to_result
from quorate.kernel.errors import Fenced, UsageError
from quorate.services import OUTAGES, RETRY_S, Drop, encode, is_final

_ERROR_COUNT_MAX: Final = 20
_TRACEBACK_COUNT_MAX: Final = 50_000
"""Characters of a traceback that are stored."""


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
    for name in names:
        _declare(app.queue(location.queue_name(name), **backend.queue_options), backend)
    return app


def _declare(queue: AppQueue, backend: QuorateBackend) -> None:
    @queue.worker(concurrency=backend.options["CONCURRENCY"], lease=backend.options["LEASE"])
    def run(job: SyncJob[Call]) -> None:
        try:
            _Attempt(queue, backend, job).run()
        finally:
            # As at the end of a request.
            reset_queries()
            close_old_connections()


class _Attempt:
    """One delivery of a job. It stores its outcome before the job ends, so a successful task is not repeated."""

    def __init__(self, queue: AppQueue, backend: QuorateBackend, job: SyncJob[Call]) -> None:
        self._db = queue.app.sync
        self._backend = backend
        self._job = job
        self._key = progress_key(queue, job.payload.id)
        self._progress = self._load() or Progress.of(job.payload)

    def run(self) -> None:
        progress = self._progress
        if progress.outcome == "SUCCESSFUL":
            return
        progress.outcome, progress.last_attempted_at = "", time.time()
        progress.started_at = progress.started_at or progress.last_attempted_at
        progress.worker_ids.append(f"{socket.gethostname()[:50]}:{os.getpid()}")
        self._save()
        try:
            progress.value = self._call()
        except BaseException as error:
            if self._record_failure(error):
                raise Drop(f"{type(error).__name__}: {error}") from error
            if isinstance(error, Exception):
                raise
            raise RuntimeError(f"the task raised {error!r}") from error  # which would end the event loop
        self._finish("SUCCESSFUL")

    def _call(self) -> bytes:
        result = to_result(self._progress, "RUNNING", self._backend.alias)
        close_old_connections()
        signals.task_started.send(type(self._backend), task_result=result)
        context = [base.TaskContext(task_result=result)] if result.task.takes_context else []
        return encode(normalize_json(result.task.call(*context, *result.args, **result.kwargs)), "the result")

    def _record_failure(self, error: BaseException) -> bool:
        """Store an error. Return whether this was the last attempt."""
        kind, text = type(error), "".join(traceback.format_exception(error))
        text = text[-_TRACEBACK_COUNT_MAX:].encode(errors="backslashreplace").decode()
        errors = self._progress.errors
        errors[:] = [*errors, (f"{kind.__module__}.{kind.__qualname__}", text)][-_ERROR_COUNT_MAX:]
        attempt_count_max = self._backend.options["ATTEMPTS"]
        is_last = attempt_count_max is not None and self._job.attempt >= attempt_count_max
        if is_last or isinstance(error, Drop) or is_final(error):
            self._finish("FAILED")
            return True
        self._save()
        return False

    def _finish(self, outcome: str) -> None:
        self._progress.outcome, self._progress.finished_at = outcome, time.time()
        self._save()
        with contextlib.suppress(InvalidTask):  # this version of the project does not have the task
            result = to_result(self._progress, outcome, self._backend.alias)
            # The error of a receiver is logged. It must not change an outcome that is stored.
            signals.task_finished.send_robust(type(self._backend), task_result=result)

    def _load(self) -> Progress | None:
        while True:
            with contextlib.suppress(*OUTAGES):
                return read_progress(self._db.get(self._key))
            self._pause()

    def _save(self) -> None:
        data = msgspec.msgpack.encode(self._progress)
        while True:
            with contextlib.suppress(*OUTAGES):
                self._db.put(self._key, data, ttl=self._backend.keep_s, while_held=self._job.held)
                return
            self._pause()

    def _pause(self) -> None:
        """Wait before a request is repeated. An outage must not use an attempt, as long as the lease lasts."""
        if self._job.held.remaining <= 0:
            raise Fenced("the lease of this worker has ended; another worker gets the task")
        time.sleep(RETRY_S)
