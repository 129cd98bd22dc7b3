"""What the admin shows of jobs and runs, and what its buttons do. A *place* is a queue or a workflow."""

import contextlib
import reprlib
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

from quorate.api import SyncDatabase
from quorate.django import client
from quorate.kernel.errors import Denied, Refused
from quorate.services import Workflow, decode_for_display

_PAGE_COUNT: Final = 50
_STEP_COUNT_MAX: Final = 500
_short: Final = reprlib.Repr()
_short.maxstring = _short.maxother = 200
_short.maxlist = _short.maxdict = 20


class Listed(NamedTuple):
    """One job or run."""

    id: str
    state: str
    fields: dict[str, object]


def _backends() -> list[Any]:
    try:
        from quorate.django.tasks import QuorateBackend
        from quorate.django.tasks.framework import task_backends
    except ImproperlyConfigured:  # the project has no tasks
        return []
    return [one for one in task_backends.all() if isinstance(one, QuorateBackend)]


def _client() -> SyncDatabase:
    return next((one.location.client for one in _backends()), None) or client()


def _to_time(seconds: float | None) -> datetime | None:
    return None if seconds is None else datetime.fromtimestamp(seconds, UTC)


class JobSource:
    """The queues of TASKS, and the other ones that the project's login may list."""

    states = ("ready", "delayed", "blocked", "running", "failed")
    # The states in which each button appears.
    actions = (("retry", ("failed", "delayed")), ("cancel", states))

    def __init__(self) -> None:
        self._queues = {}
        with contextlib.suppress(Denied):
            names = [name for name in _client().queue_names() if not name.startswith(("workflow.", "schedule."))]
            self._queues = {name: _client().queue(name) for name in names}
        for backend in _backends():
            for name in map(backend.location.queue_name, backend.queues):
                self._queues[name] = backend.location.client.queue(name)

    def counts(self) -> dict[str, Any]:
        """Return the numbers by place and state."""
        found = {}
        for name, queue in sorted(self._queues.items()):
            with contextlib.suppress(Denied):
                found[name] = queue.counts()._asdict()
        return found

    def page(self, place: str, state: Any, after: str | None) -> tuple[list[Listed], str | None]:
        """Return some jobs, and the position of the next page."""
        page = self._queue(place).jobs(state, limit=_PAGE_COUNT, cursor=after)
        return [self._listed(place, job) for job in page.jobs], page.cursor

    def details(self, place: str, job_id: str) -> tuple[Listed, list[dict[str, object]]]:
        """Return a job, and the errors of a task."""
        job, errors = self._job(place, job_id), []
        if task := self._task(place, job):
            errors = task[0]._progress_of(task[1]).errors
        return self._listed(place, job), [{"error": name, "traceback": text} for name, text in errors]

    def retry(self, place: str, job_id: str) -> None:
        """Run a dead letter or a delayed job now."""
        queue, job = self._queue(place), self._job(place, job_id)
        if not (queue.retry(job.id) or queue.run_now(job.id)):
            raise Refused(f"job {job.id} is neither failed nor delayed")

    def cancel(self, place: str, job_id: str) -> None:
        """Remove a job, and make a task FAILED."""
        queue, job = self._queue(place), self._job(place, job_id)
        if not (queue.cancel(job.id, running=True) or queue.discard(job.id)):
            raise Refused(f"job {job.id} has ended")
        if task := self._task(place, job):
            task[0]._note_cancellation(task[1])

    def _queue(self, place: str) -> Any:
        if place not in self._queues:
            raise Refused(f"there is no queue {place!r}")
        return self._queues[place]

    def _job(self, place: str, job_id: str) -> Any:
        job = self._queue(place).job(int(job_id)) if job_id.isdecimal() and len(job_id) < 16 else None
        if job is None:
            raise Refused(f"job {job_id} has ended, or does not exist")
        return job

    @staticmethod
    def _task(place: str, job: Any) -> tuple[Any, Any] | None:
        """Return the backend and the call of a job that is a task."""
        return next(((one, call) for one in _backends() if (call := one._call_in(place, job.payload))), None)

    def _listed(self, place: str, job: Any) -> Listed:
        work = _short.repr(job.payload)
        if task := self._task(place, job):
            keywords = [f"{word}={_short.repr(value)}" for word, value in task[1].kwargs.items()]
            work = f"{task[1].path}({', '.join([*map(_short.repr, task[1].args), *keywords])})"
        fields = {"work": work, "attempts": job.attempts, "due": job.due_at, "error": job.error}
        return Listed(str(job.id), job.state, fields)


class RunSource:
    """The workflows of the cluster. See `JobSource`."""

    states = ("running", "paused", "succeeded", "failed", "cancelled")
    actions = (("retry", ("paused", "failed", "cancelled")), ("cancel", ("running", "paused")))

    def counts(self) -> dict[str, Any]:
        """Return the numbers by place and state. A login that may not list workflows gets those of WORKFLOWS."""
        with contextlib.suppress(Denied):
            return _client().workflow_counts()
        declared = [import_string(path) for one in _backends() for path in one.options["WORKFLOWS"]]
        return {one.name: _client().workflow_counts(one)[one.name] for one in declared if isinstance(one, Workflow)}

    def page(self, place: str, state: Any, after: str | None) -> tuple[list[Listed], str | None]:
        """Return some runs, and the position of the next page."""
        page = _client().workflow_page(place, status=state, limit=_PAGE_COUNT, after=after)
        return list(map(self._listed, page.runs)), page.next

    def details(self, place: str, run_id: str) -> tuple[Listed, list[dict[str, object]]]:
        """Return a run and its last steps."""
        run = _client().workflow_run(place, run_id)
        listed = self._listed(info := run.info())
        result = decode_for_display(info.result, "the result")
        listed.fields.update(arguments=_short.repr(run.arguments()), result=_short.repr(result))
        return listed, [
            {
                "step": f"{one.path} {one.name or one.kind}",
                "status": one.status,
                "attempt": one.attempt,
                "started": _to_time(one.started_at),
                "outcome": one.error or _short.repr(one.result),
            }
            for one in run.steps()[-_STEP_COUNT_MAX:]
        ]

    def retry(self, place: str, run_id: str) -> None:
        """Resume a paused run, or restart one at the step that has failed."""
        run = _client().workflow_run(place, run_id)
        if (status := run.status()) == "succeeded":
            raise Refused(f"run {run_id!r} has succeeded")
        (run.resume if status == "paused" else run.restart)()

    def cancel(self, place: str, run_id: str) -> None:
        """Ask a run to undo its steps."""
        _client().workflow_run(place, run_id).cancel()

    @staticmethod
    def _listed(info: Any) -> Listed:
        fields = {
            "started": _to_time(info.started_at),
            "ended": _to_time(info.ended_at),
            "error": info.error or info.reason,
        }
        return Listed(info.address.id, info.status, fields)
