"""What the console shows of the runs of workflows, and what it does to them."""

import asyncio
import json
from contextlib import suppress
from datetime import datetime
from typing import Annotated, Any, Final

import msgspec

from quorate.kernel.errors import Refused, UsageError
from quorate.node.server.console.display import FULL_LENGTH, ROW_LENGTH, show
from quorate.node.server.console.routes import PAGE_COUNT, WORKFLOW_QUEUES, Action, View
from quorate.node.server.console.visitor import Visitor
from quorate.services import Run, workflow_counts, workflow_page, workflow_versions, workflows

_Index = Annotated[int, msgspec.Meta(ge=0)]
_Moment = Annotated[datetime, msgspec.Meta(tz=True)]
_STEP_RESULT_LENGTH: Final = 2_000


def _row(info: workflows.RunInfo) -> dict[str, object]:
    times = {"started_at": info.started_at, "ended_at": info.ended_at}
    return {**_link(info.address), "status": info.status, "error": str(info.error or ""), **times}


def _link(address: Any) -> dict[str, object]:
    return {"workflow": address.workflow, "id": address.id}


async def _worker_counts(visitor: Visitor, workflow: str) -> dict[int, int]:
    """Return the numbers of workers by version."""
    return {one.version: one.worker_count for one in await workflow_versions(visitor.db, workflow)}


class Workflows(View):
    """The workflows that the user may read, with their numbers of runs and workers."""

    after: str = ""

    async def answer(self, visitor: Visitor) -> object:
        """Return one page."""
        rows: list[dict[str, object]] = []
        async for queue in visitor.queue_names(WORKFLOW_QUEUES, self.after and WORKFLOW_QUEUES + self.after):
            if len(rows) == PAGE_COUNT:
                return {"workflows": rows, "next": rows[-1]["name"]}
            name = queue.removeprefix(WORKFLOW_QUEUES)
            with suppress(UsageError):  # a queue that only has such a name
                counts = (await workflow_counts(visitor.db, name))[name]
                workers = await _worker_counts(visitor, name)
                rows.append({"name": name, "runs": counts, "workers": sum(workers.values())})
        return {"workflows": rows, "next": None}


class Runs(View):
    """The runs with an id, or else a page of those that match the other fields."""

    workflow: str | None = None
    id: str | None = None
    status: workflows.Status | None = None
    since: _Moment | None = None
    until: _Moment | None = None
    # NAME=VALUE
    attribute: str = ""
    after: str | None = None

    async def answer(self, visitor: Visitor) -> object:
        """Return the runs, newest first."""
        if self.id is None:
            filters: dict[str, Any] = {"status": self.status, "since": self.since, "until": self.until}
            filters["attributes"] = dict([self.attribute.partition("=")[::2]] if self.attribute else [])
            page = await workflow_page(visitor.db, self.workflow, **filters, limit=PAGE_COUNT, after=self.after)
            return {"runs": list(map(_row, page.runs)), "next": page.next}
        found = await _runs_with_id(visitor, [self.workflow], self.id) if self.workflow else []
        return {"runs": found or await _runs_with_id(visitor, await _names(visitor), self.id), "next": None}


async def _runs_with_id(visitor: Visitor, names: list[str], run_id: str) -> list[dict[str, object]]:
    found = []
    for name in names:
        with suppress(Refused):
            found.append(_row(await Run(visitor.db, name, run_id).info()))
    return found


async def _names(visitor: Visitor) -> list[str]:
    return [queue.removeprefix(WORKFLOW_QUEUES) async for queue in visitor.queue_names(WORKFLOW_QUEUES)]


class OneRun(View):
    """A run with one page of its time line: from `start`, in front of `before`, or else the last one."""

    workflow: str
    id: str
    start: _Index | None = None
    before: _Index | None = None
    problems: bool = False

    async def answer(self, visitor: Visitor) -> object:
        """Return the run."""
        info = await Run(visitor.db, self.workflow, self.id).info()
        timeline = workflows.Timeline(visitor.db, info.address)
        await timeline.open()
        start = self.start or 0
        if self.start is None and not self.problems:
            start = await timeline.start_before(timeline.event_count if self.before is None else self.before)
        page, items = await timeline.page(start, only_problems=self.problems), []
        page = page if self.before is None else page.before(self.before)
        for item in page.items:
            items.append(_item(item))
            await asyncio.sleep(0)
        return {
            **_row(info),
            "input": show(timeline.arguments),
            "result": show(info.result, FULL_LENGTH) if info.status == "succeeded" else None,
            "parent": info.parent and _link(info.parent[0]),
            "reason": info.reason,
            "restart_count": info.restart_count,
            "event_count": timeline.event_count,
            "unread_count": timeline.unread_count,
            "version": info.version,
            "attributes": info.attributes or {},
            "workers": (await _worker_counts(visitor, self.workflow)).get(info.version, 0),
            "output": list(map(_output, await timeline.latest_output(PAGE_COUNT))),
            "start": start,
            "next": page.next,
            "items": items,
        }


def _output(item: workflows.Output) -> dict[str, object]:
    value = None if item.is_reset else show(item.value, _STEP_RESULT_LENGTH)
    return {"step": item.step, "path": item.path, "attempt": item.attempt, "value": value}


def _item(item: workflows.TimelineItem) -> dict[str, object]:
    first, last, step = item.first, item.events[-1], item.summary()
    has_value = last.type == "signalled" or (last.type == "succeeded" and step and bytes(last.data) != b"null")
    last_failed = max((one.number for one in (step.attempts if step else ()) if one.traceback), default=0)
    attempts = [
        {
            "number": item.omitted_attempt_count + one.number,
            "started_at": one.started_at,
            "ended_at": one.ended_at,
            "error": str(one.error or ""),
            "traceback": one.traceback if one.number == last_failed else "",
        }
        for one in (step.attempts if step else ())
    ]
    return {
        "path": first.path,
        "kind": first.kind,
        "name": first.name,
        "status": last.type,
        "started_at": first.at or None,
        "ended_at": step and step.ended_at,
        "due_at": last.at + last.delay_s if last.at and last.delay_s is not None else None,
        "error": str(last.error or ""),
        "value": show(last.data, _STEP_RESULT_LENGTH if step else ROW_LENGTH) if has_value else None,
        "value_type": first.value_type,
        "attempts": attempts,
        "child": item.child and _link(item.child),
    }


class _RunAction(Action):
    workflow: str
    id: str

    def run(self, visitor: Visitor) -> Run[Any]:
        return Run(visitor.db, self.workflow, self.id)


class Resume(_RunAction):
    """See `Run.resume`."""

    skip: bool = False

    async def answer(self, visitor: Visitor) -> str:
        """Resume the run."""
        await self.run(visitor).resume(skip=self.skip)
        return "The run was resumed."


class Restart(_RunAction):
    """See `Run.restart`."""

    step: str | None = None
    keep_signals: bool = True

    async def answer(self, visitor: Visitor) -> str:
        """Restart the run."""
        path = await self.run(visitor).restart(self.step, keep_signals=self.keep_signals)
        return f"The run was restarted from step {path}." if path else "The run was restarted after its last step."


class Signal(_RunAction):
    """See `Run.signal`."""

    name: str
    # JSON as text.
    value: str = "true"
    key: str | None = None

    async def answer(self, visitor: Visitor) -> str:
        """Send the signal."""
        try:
            value = json.loads(self.value)
        except (ValueError, RecursionError) as cause:
            raise UsageError(f'the value must be JSON, such as true, 7 or "text" in quotes: {cause}') from None
        await self.run(visitor).signal(self.name, value, key=self.key)
        return "The signal was sent."


class Cancel(_RunAction):
    """See `Run.cancel`."""

    undo: bool = True

    async def answer(self, visitor: Visitor) -> str:
        """Cancel the run."""
        await self.run(visitor).cancel(undo=self.undo)
        return "The run was asked to stop and to undo its steps." if self.undo else "The run was cancelled."


ROUTES: Final[dict[str, type[View] | type[Action]]] = {
    "workflows": Workflows,
    "runs": Runs,
    "run": OneRun,
    "run/resume": Resume,
    "run/restart": Restart,
    "run/signal": Signal,
    "run/cancel": Cancel,
}
