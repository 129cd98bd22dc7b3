"""Stores a new version, and finds out whether a commit has happened.

A small commit is one write. A large one first stages its pages in parts. Each part is written with a record that lists
its pages, and is removed with that record. The last write expects all these records and the old head. So a commit that
succeeds has all its pages, whatever collectors and restores have done meanwhile.
"""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Final

from quorate.kernel import marks, seconds
from quorate.kernel.errors import IndefiniteError, QuorateError, TimedOut
from quorate.sql.databases.keys import PASSING, RETRY_S, Step, Unexpected, Write, repeated, span_of
from quorate.sql.databases.pages import Pages
from quorate.sqlbase.core import (
    FORMAT,
    LAST_PART,
    NO_TAG,
    Changes,
    Head,
    NewVersion,
    Record,
    decode,
)

_RECORD_COUNT: Final = 256
_RESOLVE_FOR: Final = seconds(30)


class Commit(NewVersion):
    """One commit on top of a version."""

    _pages: Pages

    def __init__(self, pages: Pages, base: Head, changes: Changes, logs: list[bytes] | None = None) -> None:
        super().__init__(pages, base, changes)
        self.logs = logs
        self.users = {user: []} if (user := getattr(pages.db.executor, "_user", "")) else {}
        # The last write, after `prepare`.
        self.write = Write({pages.layout.head: base.stamp}, deletes=[pages.layout.cleanup] * self.is_cleanup)

    async def prepare(self) -> None:
        """Stage what does not fit into the last write. Its errors are definite."""
        self.write.puts = await self.build()

    def _part(self, part: int) -> dict[bytes, bytes]:
        cache = self._pages.cache
        for name, page in self._added.items():
            cache.put(name, page)
        return super()._part(part)

    async def _stage(self) -> None:
        marks.hit("sql: a commit staged pages")
        pages, part = self._pages, len(self.write.expected)
        write = Write({pages.layout.head: self._base.stamp}, self._part(part), self.write.deletes)
        await repeated(pages.db, partial(pages.keys.write, write))
        self.write.expected[pages.layout.record(self._sequence, self._changes.tag, part)] = FORMAT

    async def send(self, steps: Sequence[Step]) -> None:
        """Make the last write. It is sent again until its outcome is known, because it can succeed only once.

        Raises:
            DefiniteError: The commit has not happened and will not.
            TimedOut: The outcome is still unknown.
        """
        db = self._pages.db
        deadline, is_in_doubt = db.executor.env.clock.now() + _RESOLVE_FOR, False
        while True:
            try:
                await self._pages.keys.write(self.write, steps)
            except QuorateError as cause:
                is_in_doubt = is_in_doubt or isinstance(cause, IndefiniteError)
                if is_in_doubt and isinstance(cause, Unexpected):
                    if await _has_happened(self._pages, self.head):
                        marks.hit("sql: a commit in doubt had happened")
                        return
                    raise
                if not is_in_doubt and not isinstance(cause, PASSING):
                    raise
                if db.is_closed or db.executor.env.clock.now() >= deadline:
                    if is_in_doubt:
                        # The text of the last failure may say that nothing was sent, which is true only of that one.
                        raise TimedOut("the cluster did not report the outcome in time") from cause
                    raise
                await asyncio.sleep(RETRY_S)
            else:
                return


async def records_between(pages: Pages, after: int, until: int) -> dict[int, Record]:
    """Return the records of the commits in a span of sequences, as far as they are still stored."""
    layout, found = pages.layout, {}
    start, end = (layout.record(one + 1, NO_TAG, 0) for one in (after, until))
    while start < end and until not in found:
        if not (rows := await repeated(pages.db, partial(pages.keys.scan, start, end, _RECORD_COUNT))):
            break
        for key, value in rows:
            sequence, _tag, part = layout.parse_record(key)
            if part == LAST_PART:
                found[sequence] = decode(value, Record)
        start = rows[-1][0] + b"\0"
    return found


async def _has_happened(pages: Pages, version: Head) -> bool:
    """Return whether a commit has taken its place in the sequence, once the version before it was replaced."""
    layout = pages.layout
    start, end = span_of(layout.record(version.sequence, NO_TAG).rsplit(b":", 2)[0])
    try:
        head = await pages.read_head()
        if head.sequence <= version.sequence:
            return head.tag == version.tag
        while rows := await repeated(pages.db, partial(pages.keys.scan, start, end, _RECORD_COUNT)):
            for key, _value in rows:
                _sequence, tag, part = layout.parse_record(key)
                if part == LAST_PART:
                    return tag == version.tag
            start = rows[-1][0] + b"\0"
    except QuorateError as cause:
        raise TimedOut(f"the outcome could not be read: {cause}") from cause
    raise TimedOut("the record of the outcome was removed before this client could read it")
