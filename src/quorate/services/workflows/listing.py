"""Lists and counts runs. A page costs the same with any number of runs."""

import asyncio
import base64
import bisect
import contextlib
import heapq
import itertools
import math
from collections.abc import AsyncIterator
from datetime import datetime
from typing import Final, NamedTuple, TypeAlias

import msgspec

from quorate.base.common import queue_messages
from quorate.client import Database
from quorate.kernel.errors import UsageError
from quorate.services.scopes import project_of
from quorate.services.values import Span, check_integer, to_seconds
from quorate.services.workflows.attributes import Attributes, check_attributes
from quorate.services.workflows.definitions import AnyWorkflow
from quorate.services.workflows.history import RunInfo, Status
from quorate.services.workflows.index import LIVE, STATUSES, count_runs, position_at, position_of, run_id_at
from quorate.services.workflows.records import Records
from quorate.services.workflows.repair import CANNOT_WRITE, Sweep, correct, drop_if_wrong
from quorate.services.workflows.runs import name_of

Moment: TypeAlias = datetime | Span
"""A datetime with a time zone, or a time span before now, such as "2h"."""

PAGE_COUNT_MAX: Final = 1_000
_QUEUES: Final = queue_messages.HEADER_PREFIX + b"{workflow."
_LAST: Final = b"\xff"


class RunPage(NamedTuple):
    """Some runs, newest first."""

    runs: list[RunInfo]
    # Pass it as `after` to get the next page. None on the last page.
    next: str | None


class _Entry(NamedTuple):
    position: bytes
    status: Status
    workflow: str


class _Selection:
    """The runs that a list contains: those of some workflows, with some statuses, between two positions."""

    def __init__(
        self,
        db: Database,
        status: Status | None,
        since: Moment | None,
        until: Moment | None,
        attributes: Attributes | None,
    ) -> None:
        if status is not None and status not in STATUSES:
            raise UsageError(f"status must be one of {', '.join(STATUSES)}, got {status!r}")
        now = db.executor.env.clock.wall_ns() / 1e9
        self._db = db
        self._attributes = check_attributes(attributes) or {}
        # The index of the first one is read.
        self._attribute = next(iter(self._attributes.items()), None)
        self._statuses = STATUSES if status is None else (status,)
        self._start = b"" if until is None else position_at(_to_ms(until, "until", now) - 1)
        self._end = _LAST if since is None else position_at(_to_ms(since, "since", now) - 1)
        self._records: dict[str, Records] = {}
        self._unlisted: dict[_Entry, RunInfo] = {}
        # By workflow: the entries that no page has used yet, and the position up to which they are complete.
        self._ahead: dict[str, tuple[list[_Entry], bytes]] = {}

    async def open(self, workflow: AnyWorkflow | str | None) -> None:
        """Find the workflows, and let their indexes catch up with what an earlier release has written."""
        self._records = await records_of(self._db, workflow)
        for info in itertools.chain(*await asyncio.gather(*map(_sweep, self._records.values()))):
            if self._has(info):
                self._unlisted[_Entry(position_of(info), info.status, info.address.workflow)] = info

    async def page(self, after: bytes, limit: int) -> tuple[list[RunInfo], bytes | None]:
        """Return the runs behind a position, and the position that the next page follows."""
        for is_repaired in (False, True):
            entries = await self._entries(max(self._start, after + b"\0"), limit + 1)
            infos = await self._infos(entries[:limit])
            wrong = [
                entry
                for entry, info in infos.items()
                if info is None
                or (position_of(info), info.status) != (entry.position, entry.status)
                or (self._attribute and not info.attributes)
            ]
            if is_repaired or not wrong:
                break
            for entry in wrong:
                self._ahead.pop(entry.workflow, None)
            with contextlib.suppress(*CANNOT_WRITE):
                await asyncio.gather(*map(self._correct, wrong))
        found = {info.address: info for info in infos.values() if info and self._has(info)}
        return list(found.values()), entries[limit - 1].position if len(entries) > limit else None

    def _has(self, info: RunInfo) -> bool:
        return info.status in self._statuses and self._attributes.items() <= (info.attributes or {}).items()

    async def _correct(self, entry: _Entry) -> None:
        records = self._records[entry.workflow]
        if self._attribute is None:
            await correct(records, entry.status, entry.position)
        else:
            await drop_if_wrong(records, records.index.prefix_of(entry.status, self._attribute), entry.position)

    async def _entries(self, start: bytes, count: int) -> list[_Entry]:
        """Merge the entries of all workflows. Read only those workflows again whose known entries end too early."""
        if start >= self._end:
            return []
        for entries, _ in self._ahead.values():
            del entries[: bisect.bisect_left(entries, start, key=lambda entry: entry.position)]
        names = [name for name in self._records if name not in self._ahead]
        while True:
            await asyncio.gather(*(self._read_ahead(name, start, count) for name in names))
            merged = list(itertools.islice(heapq.merge(*(entries for entries, _ in self._ahead.values())), count))
            last = merged[-1].position if len(merged) == count else _LAST
            if not (names := [name for name, (_, reach) in self._ahead.items() if reach < last]):
                return merged

    async def _read_ahead(self, name: str, start: bytes, count: int) -> None:
        async def scan(status: Status) -> list[_Entry]:
            prefix = records.index.prefix_of(status, self._attribute)
            rows = await records.read(b"QUORATE.SCAN", prefix + start, prefix + self._end, count)
            return [_Entry(key.removeprefix(prefix), status, name) for key, _, _ in rows]

        records, entries = self._records[name], list[_Entry]()
        for is_live in (True, False):  # in this order, so that a run that ends meanwhile is not missed
            statuses = [status for status in self._statuses if (status in LIVE) == is_live]
            entries += itertools.chain(*await asyncio.gather(*map(scan, statuses)))
        entries += (entry for entry in self._unlisted if entry.workflow == name and start <= entry.position < self._end)
        entries = sorted({entry.position: entry for entry in entries}.values())[:count]
        self._ahead[name] = entries, entries[-1].position if len(entries) == count else _LAST

    async def _infos(self, entries: list[_Entry]) -> dict[_Entry, RunInfo | None]:
        infos = {entry: self._unlisted.get(entry) for entry in entries}

        async def fetch(name: str) -> None:
            own = [entry for entry in entries if entry.workflow == name and entry not in self._unlisted]
            found = await self._records[name].infos([run_id_at(entry.position) for entry in own])
            infos.update(zip(own, (info and _under_name(info, name) for info in found), strict=True))

        await asyncio.gather(*map(fetch, dict.fromkeys(entry.workflow for entry in entries)))
        return infos


def _under_name(info: RunInfo, workflow: str) -> RunInfo:
    """Return a state with the name by which this client reaches it. The stored one lacks the project."""
    return msgspec.structs.replace(info, address=msgspec.structs.replace(info.address, workflow=workflow))


def _to_ms(moment: Moment, what: str, now: float) -> int:
    if not isinstance(moment, datetime):
        return math.ceil((now - to_seconds(moment, f"{what}, unless it is a datetime,")) * 1000)
    if moment.utcoffset() is None:
        raise UsageError(f"{what} must have a time zone, got {moment!r}")
    return math.ceil(round(moment.timestamp() * 1000, 3))


def _to_position(cursor: str | None) -> bytes:
    if cursor is None:
        return b""
    with contextlib.suppress(ValueError, TypeError):
        position = base64.urlsafe_b64decode(cursor)
        if position[:15].isdigit() and position[15:16] == b"{":
            return position
    raise UsageError(f"after must be the `next` of an earlier page, got {cursor!r}")


async def records_of(db: Database, workflow: AnyWorkflow | str | None) -> dict[str, Records]:
    """Return a workflow, or all that the client may see, by name."""
    if workflow is None:
        queues = [queue_messages.name_of(item.key) async for item in db.scan(_QUEUES)]
        stored = dict.fromkeys(queue_messages.split_lane(name)[0] for name in queues)
        names = [name.removeprefix("workflow.") for name in project_of(db).visible_names(stored)]
    else:
        names = [name_of(workflow)]
    return {name: Records(db, name) for name in names}


async def _sweep(records: Records, *, is_whole: bool = False) -> list[RunInfo]:
    sweep = Sweep(records)
    await sweep.run(is_whole=is_whole)
    return sweep.unlisted


async def workflow_page(
    db: Database,
    workflow: AnyWorkflow | str | None = None,
    *,
    status: Status | None = None,
    since: Moment | None = None,
    until: Moment | None = None,
    attributes: Attributes | None = None,
    limit: int = 100,
    after: str | None = None,
) -> RunPage:
    """Return one page of the runs of a workflow or of all, newest first.

    Args:
        db: The cluster.
        workflow: A workflow or its name.
        status: Only runs with this status.
        since: Only runs that started at this time or later: a datetime, or a span before now such as "2h".
        until: Only runs that started before this time.
        attributes: Only runs that have all of these. Put the rarest one first.
        limit: The page has at most this many runs. It may have fewer, although it is not the last one.
        after: The `next` of the previous page.
    """
    selection, position = _Selection(db, status, since, until, attributes), _to_position(after)
    check_integer(limit, "limit", 1, PAGE_COUNT_MAX)
    await selection.open(workflow)
    runs, last = await selection.page(position, limit)
    return RunPage(runs, None if last is None else base64.urlsafe_b64encode(last).decode())


async def workflow_runs(
    db: Database,
    workflow: AnyWorkflow | str | None = None,
    *,
    status: Status | None = None,
    since: Moment | None = None,
    until: Moment | None = None,
    attributes: Attributes | None = None,
) -> AsyncIterator[RunInfo]:
    """Yield the runs of a workflow or of all, newest first. The arguments are those of `workflow_page`."""
    selection = _Selection(db, status, since, until, attributes)
    await selection.open(workflow)
    after: bytes | None = b""
    while after is not None:
        runs, after = await selection.page(after, 100)
        for info in runs:
            yield info


async def workflow_counts(
    db: Database, workflow: AnyWorkflow | str | None = None, *, reindex: bool = False
) -> dict[str, dict[Status, int]]:
    """Return the numbers of runs by the name of their workflow and by status.

    Args:
        db: The cluster.
        workflow: Only this workflow.
        reindex: First read all runs, and add those to lists and counts that release 08a2ed9 has written.
    """

    async def count(records: Records) -> dict[Status, int]:
        unlisted = await _sweep(records, is_whole=reindex)
        counts = count_runs(await records.read(b"HGETALL", records.index.counts), records.now())
        for info in unlisted:
            counts[info.status] += 1
        return counts

    found = await records_of(db, workflow)
    return dict(zip(found, await asyncio.gather(*map(count, found.values())), strict=True))
