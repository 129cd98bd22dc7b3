"""Stores a new version, and finds out whether a commit has happened.

A small commit is one write. A large one first stages its pages in parts. Each part is written with a record that lists
its pages, and is removed with that record. The last write expects all these records and the old head. So a commit that
succeeds has all its pages, whatever collectors and restores have done meanwhile.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final

from quorate.kernel import marks, seconds
from quorate.kernel.errors import Conflict, IndefiniteError, QuorateError, TimedOut
from quorate.sql.databases.keys import PASSING, RETRY_S, Step, Unexpected, Write, repeated, span_of
from quorate.sql.databases.pages import Pages
from quorate.sqlcore import (
    FORMAT,
    LAST_PART,
    NO_TAG,
    Changes,
    Head,
    NewVersion,
)

_RECORD_COUNT: Final = 256
_RESOLVE_FOR: Final = seconds(30)
# How long the commit of another client may take while the cluster answers and the database does not change.
_LATE_S_MAX: Final = 5.0
BASE_LOST: Final = "it was built on a transaction of another client, whose commit has failed"


class Commit(NewVersion):
    """One commit on top of a version."""

    _pages: Pages

    def __init__(
        self, pages: Pages, base: Head, changes: Changes, has_base: Callable[[], Awaitable[bool]] | None = None
    ) -> None:
        """Begin. If the commit of `base` may be in progress, `has_base` waits for it and returns its success."""
        super().__init__(pages, base, changes)
        self._has_base = has_base
        # The last write, after `prepare`.
        self.write = Write({pages.layout.head: base.stamp}, deletes=[pages.layout.cleanup] * self.is_cleanup)

    async def prepare(self) -> None:
        """Stage what does not fit into the last write. Its errors are definite."""
        self.write.puts = await self.build()

    def _part(self, part: int, transactions: bytes = b"") -> dict[bytes, bytes]:
        cache = self._pages.cache
        for name in self._replaced:
            cache.discard(name)
        for name, page in self._added.items():
            cache.put(name, page)
        return super()._part(part, transactions)

    async def _stage(self) -> None:
        marks.hit("sql: a commit staged pages")
        await self._require_base(is_in_doubt=False)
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
                if isinstance(cause, Unexpected) and self._has_base is not None:
                    marks.hit("sql: a commit overtook the one before it")
                    await self._require_base(is_in_doubt=is_in_doubt)
                    continue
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

    async def _require_base(self, *, is_in_doubt: bool) -> None:
        has_base, self._has_base = self._has_base, None
        if has_base is not None and not await has_base():
            # Its commit may still arrive, and then an earlier attempt of this one.
            raise TimedOut(BASE_LOST) if is_in_doubt else Conflict(BASE_LOST)


async def is_committed(pages: Pages, version: Head) -> bool:
    """Wait for the commit of another client, and return whether it has happened; False if that stays unknown."""
    sequence, waited_s = -1, 0.0
    with contextlib.suppress(QuorateError):
        while (head := await pages.read_head()).sequence < version.sequence:
            if head.sequence != sequence:
                sequence, waited_s = head.sequence, 0.0
            elif waited_s > _LATE_S_MAX:
                return False
            await asyncio.sleep(delay_s := min(0.001 + waited_s, RETRY_S))
            waited_s += delay_s
        return head.tag == version.tag or await _has_happened(pages, version)
    return False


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
