"""Reads the time line of a run in pages, without holding the event loop or keeping the history in memory.

A page begins at an index of the history. Its operations may end much later, so reading continues until all of them
have ended. That is one page of events for steps in sequence, and at worst the rest of the history.
"""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import dataclass
from typing import Final, NamedTuple

import msgspec

from quorate.client import Database
from quorate.services.workflows.history import HAS_REFERENCE, NULL, Address, Event, StepInfo, summarise
from quorate.services.workflows.outputs import Output, latest_output
from quorate.services.workflows.records import PAGE_ROW_COUNT, Records, child_address

ITEM_COUNT: Final = 50
ATTEMPT_COUNT_MAX: Final = 20
_EVENTS: Final = msgspec.json.Decoder(Event)


@dataclass(slots=True)
class TimelineItem:
    """An operation, or one event of the run itself, such as a signal."""

    index: int
    first: Event
    # From the beginning of the oldest attempt that is kept.
    events: list[Event]
    child: Address | None
    omitted_attempt_count: int = 0

    def summary(self) -> StepInfo | None:
        """Return the state of an operation with its latest attempts, but without its result."""
        events = [msgspec.structs.replace(event, data=NULL) for event in self.events]
        return next(iter(summarise(events)), None)

    def add(self, event: Event) -> bool:
        """Add a later event of the operation. Return whether it is the last one."""
        self.events.append(event)
        if len(self.events) > 2 * ATTEMPT_COUNT_MAX and self.events[2].type == "retried":
            del self.events[:2]
            self.omitted_attempt_count += 1
        if event.type == "abandoned":
            return event.kind not in {"step", "child"}  # these still get an outcome
        return event.type in {"succeeded", "failed", "expired"}


class TimelinePage(NamedTuple):
    """Some items in the order in which they began."""

    items: list[TimelineItem]
    # The `start` of the next page; None on the last one.
    next: int | None

    def before(self, end: int) -> "TimelinePage":
        """Return the page without the items from an index on, which a later page has."""
        items = [item for item in self.items if item.index < end]
        return self if len(items) == len(self.items) else TimelinePage(items, self.items[len(items)].index)


class Timeline:
    """The history of one run on the node that a database uses. Call `open` first."""

    def __init__(self, db: Database, address: Address) -> None:
        self._records = Records(db, address.workflow)
        self._address = address
        self._key = self._records.key(address.id, "history")
        self.event_count = 0
        # Inputs that no worker has moved into the history yet.
        self.unread_count = 0
        self.arguments = NULL

    async def open(self) -> None:
        """Read the sizes and the arguments. These reads are linearizable, so that all later ones can be local."""
        records = self._records
        first: bytes | None
        self.event_count, self.unread_count, first = await asyncio.gather(
            records.read(b"LLEN", self._key),
            records.read(b"LLEN", records.key(self._address.id, "inbox")),
            records.read(b"LINDEX", self._key, 0),
        )
        self.arguments = _to_event(first).data if first else NULL

    async def latest_output(self, count: int) -> list[Output]:
        """Return the last items that the steps have emitted, oldest first. Their values are JSON."""
        return await latest_output(self._records, self._address.id, count)

    async def start_before(self, end: int) -> int:
        """Return the start of the page that ends in front of an index."""
        left_count = ITEM_COUNT
        for stop in range(min(end, self.event_count), 0, -PAGE_ROW_COUNT):
            for index, event in reversed(await self._read(max(0, stop - PAGE_ROW_COUNT), stop)):
                if _begins_item(event) and not (left_count := left_count - 1):
                    return index
        return 0

    async def page(self, start: int, *, only_problems: bool = False) -> TimelinePage:
        """Return the items from an index on. Problems are those that have an error or have not ended."""
        items: dict[int, TimelineItem] = {}
        unfinished: dict[str, TimelineItem] = {}
        async with aclosing(self._events(start)) as events:
            async for index, event in events:
                # One more than a page, which shows where the next page starts.
                is_full = len(items) - only_problems * len(unfinished) > ITEM_COUNT
                if is_full and not unfinished:
                    break
                if not _begins_item(event):
                    if (item := unfinished.get(event.path)) and item.add(event):
                        del unfinished[event.path]
                        if only_problems and not any(one.error for one in item.events):
                            del items[item.index]
                elif not is_full and (event.path or event.error or not only_problems):
                    child = child_address(self._address, event) if event.kind == "child" else None
                    items[index] = TimelineItem(index, event, [event], child)
                    if event.path:
                        unfinished[event.path] = items[index]
        found = list(items.values())
        return TimelinePage(found[:ITEM_COUNT], found[ITEM_COUNT].index if len(found) > ITEM_COUNT else None)

    async def _events(self, start: int) -> AsyncGenerator[tuple[int, Event], None]:
        for index in range(start, self.event_count, PAGE_ROW_COUNT):
            for pair in await self._read(index, min(index + PAGE_ROW_COUNT, self.event_count)):
                yield pair

    async def _read(self, start: int, stop: int) -> list[tuple[int, Event]]:
        await asyncio.sleep(0)  # a local read is answered at once
        args = [b"LRANGE", self._key, b"%d" % start, b"%d" % (stop - 1)]
        return list(enumerate(map(_to_event, await self._records.db.executor.read(args, "local")), start))


def _to_event(row: bytes) -> Event:
    return _EVENTS.decode(row.removeprefix(HAS_REFERENCE))


def _begins_item(event: Event) -> bool:
    return not event.path or event.type == "started"
