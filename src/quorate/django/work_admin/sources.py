"""What the admin shows of jobs and runs, and what its buttons do. A *place* is a queue or a workflow."""

import contextlib
import reprlib
import time
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple

import msgspec
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

from quorate.api import SyncDatabase
from quorate.base.common import queue_messages
from quorate.base.common.celery_messages import QUEUE_INFIX, CeleryMessage
from quorate.django import client
from quorate.django.locations import locate_project
from quorate.django.tickets.tasks import sources
from quorate.kernel.errors import Denied, Refused
from quorate.services import Plan, Workflow, decode_for_display, job_searches, operating, tickets

RetryPosition = job_searches.RetryPosition

_QUEUED: Final = ("ready", "delayed", "blocked", "running", "failed")
_ENDED: Final = ("successful", "cancelled")
_PAGE_COUNT: Final = 50
_SECTION_COUNT: Final = 10
_SEARCH_S_MAX: Final = 5.0
_STEP_COUNT_MAX: Final = 500
_short: Final = reprlib.Repr()
_short.maxstring = _short.maxother = 200
_short.maxlist = _short.maxdict = 20
# On the page of one job or run.
_whole: Final = reprlib.Repr()
_whole.maxstring = _whole.maxother = _whole.maxlong = 20_000
_whole.maxlist = _whole.maxtuple = _whole.maxdict = 1_000
_whole.maxlevel = 20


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


def _task_fields(call: Any, progress: Any, form: reprlib.Repr = _short) -> dict[str, object]:
    """Return the columns of a task. The start and the duration are those of its last attempt."""
    keywords = [f"{word}={form.repr(value)}" for word, value in call.kwargs.items()]
    duration = None
    if progress.outcome and progress.finished_at and progress.last_attempted_at:
        duration = f"{progress.finished_at - progress.last_attempted_at:.3f} s"
    return {
        "work": f"{call.path}({', '.join([*map(form.repr, call.args), *keywords])})",
        "enqueued": _to_time(call.enqueued_at),
        "started": _to_time(progress.last_attempted_at),
        "finished": _to_time(progress.finished_at) if progress.outcome else None,
        "duration": duration,
        "attempts": len(progress.worker_ids),
    }


def _celery_fields(payload: object) -> dict[str, object] | None:
    """Return the columns of a task of Celery; None for any other payload."""
    if not isinstance(payload, dict) or "celery" not in payload:
        return None
    try:
        message = msgspec.convert(payload, CeleryMessage)
    except msgspec.ValidationError:
        return None
    return {"task id": message.id, "work": f"{message.task}{message.arguments}"} if message.task else None


class _FoundTask(NamedTuple):
    place: str
    # Its state if it has no job.
    state: str
    call: Any
    progress: Any
    job: Any


def _find_task(result_id: str) -> _FoundTask | None:
    for backend in _backends():
        if found := backend._find_by_id(result_id):
            progress, status = found
            call = progress.decoded_call()
            place = backend.location.queue_name(call.queue_name)
            queue = backend.location.client.queue(place)
            job_id = queue.id_of(result_id)
            job = None if job_id is None else queue.job(job_id)
            state = {"SUCCESSFUL": "successful", "FAILED": "cancelled"}.get(status, "not in its queue yet")
            return _FoundTask(place, state, call, progress, job)
    return None


def list_schedules() -> list[dict[str, object]]:
    """Return those of SCHEDULES, and the other ones that the project's login may list."""
    schedules = {}
    with contextlib.suppress(Denied):
        schedules = {name: (_client(), "") for name in _client().queue_names() if name.startswith("schedule.")}
    for backend in _backends():
        for name, entry in backend.options["SCHEDULES"].items():
            full_name = "schedule." + backend.location.queue_name(name, prefix="schedule.")
            schedules[full_name] = (backend.location.client, entry.get("task"))
    rows = []
    for name, (db, task) in sorted(schedules.items()):
        with contextlib.suppress(Denied):
            queue = db.queue(name)
            plan = queue._loop.run(operating.plan_of(queue._inner))
            if plan or task:
                row = {"schedule": name.removeprefix("schedule."), "task": task, "workers": queue.counts().workers}
                rows.append(row | _plan_fields(plan) | ({"next tick": "paused"} if queue.is_paused() else {}))
    return rows


def list_tickets() -> list[dict[str, object]]:
    """Return the tickets that the cluster has not taken, for each primary. This needs no cluster."""
    rows: list[dict[str, object]] = []
    for source in sources():
        if source.is_off_limits or source.is_mirror:
            continue
        row: dict[str, object] = {"database": source.alias, "waiting": None, "oldest": None, "refused": None}
        try:
            counts = tickets.count_tickets(source)
        except tickets.SourceError as error:
            rows.append(row | {"problem": str(error)})
            continue
        if counts is not None:
            oldest = None if counts.oldest_age_s is None else timedelta(seconds=round(counts.oldest_age_s))
            numbers = {"waiting": counts.waiting_count, "oldest": oldest, "refused": counts.refused_count}
            rows.append(row | numbers | {"problem": counts.error})
    return rows


def _plan_fields(found: tuple[Plan, datetime] | None) -> dict[str, object]:
    if found is None:
        return {"every": None, "next tick": "no worker has started it"}
    plan, next_tick = found
    rule = timedelta(milliseconds=plan.rule) if isinstance(plan.rule, int) else f"{plan.rule} ({plan.timezone})"
    return {"every": rule, "next tick": next_tick}


def _aligned(rows: list[Listed]) -> list[Listed]:
    """Give all rows the columns in which any has a value. A queue may have both tasks and other jobs."""
    widest = max((row.fields for row in rows), key=len, default={})
    names = [name for name in widest if any(row.fields.get(name) not in (None, "") for row in rows)]
    return [row._replace(fields={name: row.fields.get(name) for name in names}) for row in rows]


def _queue_names() -> list[str]:
    """Return all queues of the cluster, or else those of the project. No setting lists the queues of Celery."""
    with contextlib.suppress(Denied):
        return _client().queue_names()
    with contextlib.suppress(Denied):
        prefix = b"%b{%b:" % (queue_messages.HEADER_PREFIX, locate_project().name.encode())
        return [queue_messages.name_of(item.key) for item in _client().scan(prefix)]
    return []


class JobSource:
    """The queues of TASKS, and the other ones that the project's login may list."""

    states = (*_QUEUED, *_ENDED)
    # The states in which each button appears.
    actions = (("retry", ("failed", "delayed")), ("cancel", _QUEUED))

    def __init__(self) -> None:
        self._search_until = time.monotonic() + _SEARCH_S_MAX
        names = [name for name in _queue_names() if not name.startswith(("workflow.", "schedule."))]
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
                # A queue counts the jobs that have ever ended, and not those that are still kept.
                found[name] |= dict.fromkeys(_ENDED, "list" if self._has_tasks(name) else "")
        return found

    def page(
        self, place: str, state: Any, after: str | None, word: str = "", count: int = _PAGE_COUNT
    ) -> tuple[list[Listed], str | None]:
        """Return some jobs, and the position of the next page. With a word, only those that have it."""
        queue = self._queue(place)
        if state in _ENDED:
            if not self._has_tasks(place):
                return [], None
            ended, cursor = _backends()[0]._list_ended(queue, state, word=word, start=after or "", count=count)
            return [Listed(call.id, state, _task_fields(call, progress)) for call, progress in ended], cursor
        limit_s = self._search_until - time.monotonic()
        search = job_searches.find_jobs(queue._inner, state, word=word, cursor=after, count=count, limit_s=limit_s)
        found, cursor = queue._loop.run(search)
        return _aligned([self._listed(place, job) for one in found if (job := queue.job(one.id))]), cursor

    def search(self, word: str) -> list[tuple[str, str, list[Listed], str | None]]:
        """Return the first page of each place and state that has a match, or was not read to its end."""
        sections: list[tuple[str, str, list[Listed], str | None]] = []
        for place, counts in self.counts().items():
            if self.place_of(word, place):
                listed, _ = self.details(place, word)
                sections.append((place, listed.state, [listed], None))
                continue
            for state in filter(counts.get, reversed(self.states)):
                rows, after = self.page(place, state, None, word, _SECTION_COUNT)
                if rows or after:
                    sections.append((place, state, rows, after))
        return sections

    def place_of(self, word: str, place: str) -> str | None:
        """Return the place of the task with this id, or the given one if it has a job with this id."""
        if task := _find_task(word):
            return task.place
        with contextlib.suppress(Refused):
            self._job(place, word)
            return place
        return None

    def details(self, place: str, one_id: str) -> tuple[Listed, list[dict[str, object]]]:
        """Return a job or a task by its id, and the errors of a task."""
        if (found := _find_task(one_id)) and found.place == place:
            progress = found.progress
            listed = Listed(one_id, found.state, _task_fields(found.call, progress, _whole))
            if found.job is not None:
                listed = self._listed(found.place, found.job, _whole)
            elif found.state == "successful":
                listed.fields["result"] = _whole.repr(decode_for_display(progress.value, "the result"))
        else:
            job = self._job(place, one_id)
            if (task := self._task(place, job)) is None:
                return self._listed(place, job, _whole), []
            listed = self._listed(place, job, _whole)
            progress = task[0]._progress_of(task[1])
        listed.fields["workers"] = ", ".join(progress.worker_ids)
        return listed, [{"error": name, "traceback": text} for name, text in progress.errors]

    def retry_next(self, place: str, word: str, position: RetryPosition | None) -> tuple[int, RetryPosition]:
        """Retry some of the dead letters that match, from the first one or from a position; see `retry_some`."""
        queue = self._queue(place)
        position = position or RetryPosition(None, max(1, queue.counts().failed))
        done: tuple[int, RetryPosition] = queue._loop.run(job_searches.retry_some(queue._inner, word, position))
        return done

    @staticmethod
    def _has_tasks(place: str) -> bool:
        return QUEUE_INFIX not in place and any(place.startswith(f"{one.location.name}:") for one in _backends())

    def retry(self, place: str, job_id: str) -> None:
        """Run a dead letter or a delayed job now."""
        queue, job = self._queue(place), self._job(place, job_id)
        change = operating.retry_job if job.state == "failed" else operating.run_job_now
        queue._loop.run(change(queue._inner, job.id))

    def cancel(self, place: str, job_id: str) -> None:
        """Remove a job, and make a task FAILED."""
        queue, job = self._queue(place), self._job(place, job_id)
        if job.state == "failed":
            queue._loop.run(operating.discard_job(queue._inner, job.id))
        else:
            queue._loop.run(operating.cancel_job(queue._inner, job.id, running=True))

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

    def _listed(self, place: str, job: Any, form: reprlib.Repr = _short) -> Listed:
        fields = _celery_fields(job.payload) or {"work": form.repr(job.payload)}
        if task := self._task(place, job):
            backend, call = task
            fields = {"task id": call.id} | _task_fields(call, backend._stored_progress(self._queue(place), call), form)
            if job.state != "failed":  # those of a dead letter that was retried
                fields |= {"finished": None, "duration": None}
        fields |= {"attempts": job.attempts, "due": job.due_at, "error": job.error}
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
        listed.fields.update(arguments=_whole.repr(run.arguments()), result=_whole.repr(result))
        return listed, [
            {
                "step": f"{one.path} {one.name or one.kind}",
                "status": one.status,
                "attempt": one.attempt,
                "started": _to_time(one.started_at),
                "outcome": (one.error and one.attempts and one.attempts[-1].traceback)
                or one.error
                or _short.repr(one.result),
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
