"""Removes replaced pages, and the pages of commits that never happened. Every client that writes does this.

Collectors need no lock. Each removal expects the records on which it relies, so it is refused if another collector or
a restore has changed them. Time decides only when a page goes: a reader or writer that is too slow gets an error.
So that one wrong clock causes no such errors for the others, a client compares its clock with that of the store before
it removes pages or leaves a note, and when it finds a record from the future.

A collector sleeps until the oldest record is due. If that record is gone by then, another collector is at work, and
this one only looks again much later. So one client does the work, and another takes over when it stops.
"""

import asyncio
import contextlib
import itertools
import logging
from collections.abc import Iterable
from typing import Final, NamedTuple

from quorate.base.env import restarted
from quorate.kernel import MILLISECOND, SECOND, marks
from quorate.kernel.errors import Denied, DiskFull, QuorateError
from quorate.sql.databases.keys import Unexpected, Write, span_of
from quorate.sql.databases.pages import Pages
from quorate.sql.databases.turn import turn_name
from quorate.sqlbase.core import FORMAT, NAME_BYTES, Head, ReaderNote, Record, decode, encode

log = logging.getLogger("quorate.sql")

KEEP_S: Final = 60.0
"""How long a replaced page stays. A reader that needs it for longer leaves a note."""
READ_S_MAX: Final = 6 * 3600
"""After this time a transaction no longer keeps replaced pages, so that a forgotten one cannot fill the disks."""
_ROUNDS_PER_KEEP: Final = 12
_CLOCK_ERROR_MS_MAX: Final = 5_000
_RECORD_COUNT: Final = 128
_DELETE_COUNT: Final = 512
_NOTE_COUNT_MAX: Final = 10_000


class _Row(NamedTuple):
    key: bytes
    sequence: int
    record: Record
    # The key of the last part, and its record if the commit has happened.
    last_key: bytes
    last: Record | None


class Collector:
    """The background work for one database in one client."""

    def __init__(self, pages: Pages) -> None:
        self.keep_s = KEEP_S
        # Open transactions → the sequence that they read, and when they began. Any thread changes it.
        self.reading: dict[object, tuple[int, int]] = {}
        self.is_running = False
        self._pages = pages
        self._now = pages.db.executor.env.clock.now
        self._has_work = self._has_note = self._is_denied = False
        self._note_key = pages.layout.readers + pages.new_tag().hex().encode()
        # A sequence and when it was seen. Its records become due even if their writer's clock was far ahead.
        self._seen = (0, self._now())
        self._due_sequence = 0
        # The key of the oldest record after the last round, if there was one, and the time for the next round.
        self._oldest: bytes | None = None
        self._next_round_ns: int = self._now()
        # The monotonic time and `wall_ms` at the last correction of the clock.
        self._checked: tuple[int, int] | None = None
        # Two rounds at once would refuse each other's removals, and `drop` would stop early.
        self._collecting = asyncio.Lock()

    def start(self, *, has_work: bool = True) -> None:
        """Run until no record and no reader is left."""
        self._has_work |= has_work
        if not self.is_running and not self._pages.db.is_closed:
            self.is_running = True
            self._pages.db.spawn(self._collect_often(), "remove replaced pages")

    @restarted
    async def _collect_often(self) -> None:
        # A task of its own, because one round of removals can take longer than a note lasts.
        notes = asyncio.create_task(self._note_often(), name="note slow readers")
        try:
            while True:
                if self._has_work and not self._is_denied and self._now() >= self._next_round_ns:
                    await self._try_round()
                # Processes that were started together must not have their rounds together.
                await asyncio.sleep(self.keep_s / _ROUNDS_PER_KEEP * self._pages.db.executor.rng.uniform(0.5, 1))
                # In this order, a thread that begins to read either is seen here, or sees that it has to start this.
                self.is_running = False
                if not (self.reading or self._has_note or (self._has_work and not self._is_denied)):
                    return
                self.is_running = True
        finally:
            notes.cancel()

    async def _try_round(self) -> None:
        self._has_work, has_left = False, True
        try:
            wait_s = await self._round()
            self._next_round_ns = self._now() + int(wait_s * SECOND)
            has_left = self._oldest is not None
        except QuorateError as error:
            self._is_denied = isinstance(error, Denied)
            log.debug("replaced pages of %r were not removed: %s", self._pages.layout.prefix, error)
        finally:
            self._has_work |= has_left

    async def _round(self) -> float:
        """Remove what is due, unless another collector does. Return the time until the next round."""
        before, wait_s = self._oldest, await self._find_oldest()
        if self._oldest is None or before not in (None, self._oldest):
            return max(wait_s, self.keep_s / 2)
        if before is None and wait_s > 0:
            return wait_s
        await self._check_clock()
        if await self.collect(self.keep_s):
            return await self._find_oldest()
        self._oldest = None
        return self.keep_s

    async def _find_oldest(self) -> float:
        """Note the oldest record, and return the time before which none is due."""
        rows = await self._pages.keys.scan(*span_of(self._pages.layout.records), 1)
        self._oldest = rows[0][0] if rows else None
        age_ms = self._pages.wall_ms() - decode(rows[0][1], Record).wall_ms if rows else 0
        if age_ms < -_CLOCK_ERROR_MS_MAX:
            await self._check_clock()
        return self.keep_s - max(0, age_ms) / 1000

    async def _check_clock(self) -> None:
        """Correct the clock, unless that was done recently and it has not jumped since."""
        if self._checked is not None:
            at_ns, wall_ms = self._checked
            passed_ms = (self._now() - at_ns) // MILLISECOND
            if (
                passed_ms < self.keep_s * 1000
                and abs(self._pages.wall_ms() - wall_ms - passed_ms) < _CLOCK_ERROR_MS_MAX
            ):
                return
        with contextlib.suppress(Denied, DiskFull):  # the removals may still be allowed
            await self._pages.correct_clock()
        self._checked = (self._now(), self._pages.wall_ms())

    @restarted
    async def _note_often(self) -> None:
        while True:
            await asyncio.sleep(self.keep_s / _ROUNDS_PER_KEEP)
            ages = [((self._now() - began) / SECOND, sequence) for sequence, began in self.reading.copy().values()]
            slow = [sequence for age_s, sequence in ages if self.keep_s / 6 < age_s < READ_S_MAX]
            if slow or self._has_note:
                marks.hit("sql: a slow reader left a note")
                with contextlib.suppress(QuorateError):
                    await self._check_clock()
                note = encode(ReaderNote(self._pages.wall_ms(), min(slow, default=0)))
                self._has_note = bool(slow)
                with contextlib.suppress(QuorateError):
                    # As a cleanup, because pages are also replaced while the disks are short of space.
                    write = Write(puts={self._note_key: note}, deletes=[self._pages.layout.cleanup])
                    await self._pages.keys.write(write if slow else Write(deletes=[self._note_key]))

    async def collect(self, keep_s: float) -> bool:
        """Remove what was replaced or abandoned more than `keep_s` ago. Return whether records are left."""
        async with self._collecting:
            return await self._collect(keep_s)

    async def _collect(self, keep_s: float) -> bool:
        pages = self._pages
        head = await pages.read_head()
        if head.sequence < self._seen[0]:  # a restore
            self._due_sequence, self._seen = 0, (0, self._now())
        elif self._now() - self._seen[1] >= keep_s * SECOND:
            self._due_sequence, self._seen = self._seen[0], (head.sequence, self._now())
        start, end = span_of(pages.layout.records)
        needed = await self._oldest_needed(head, keep_s)
        # While a slow reader holds up the removals, every collector gets here in each round.
        count = _RECORD_COUNT if needed == head.sequence else 1
        while rows := await self._read_rows(start, end, count):
            due = list(itertools.takewhile(lambda row: self._is_due(row, needed, keep_s), rows))
            if any(row.sequence > head.sequence for row in due) and await self._is_written():
                due = [row for row in due if row.sequence <= head.sequence]
            try:
                await self._remove(due)
            except Unexpected:
                marks.hit("sql: a removal was refused")
                return True
            if len(due) < len(rows):
                return True
            start, count = rows[-1].key + b"\0", _RECORD_COUNT
        return False

    async def _read_rows(self, start: bytes, end: bytes, count: int) -> list[_Row]:
        layout, keys, rows = self._pages.layout, self._pages.keys, []
        found = await keys.scan(start, end, count)
        values: dict[bytes, bytes | None] = dict(found)
        for key, value in found:
            sequence, tag, _part = layout.parse_record(key)
            if (last_key := layout.record(sequence, tag)) not in values:
                values[last_key] = await keys.get(last_key)
            last = values[last_key]
            rows.append(_Row(key, sequence, decode(value, Record), last_key, decode(last, Record) if last else None))
        return rows

    def _is_due(self, row: _Row, needed: int, keep_s: float) -> bool:
        age_ms = self._pages.wall_ms() - (row.last or row.record).wall_ms
        is_old = not keep_s or row.sequence <= self._due_sequence or age_ms >= keep_s * 1000
        # The pages that commit n has replaced belong to the versions before n.
        return is_old and (row.sequence <= needed or row.last is None)

    async def _is_written(self) -> bool:
        return bool(await self._pages.db.executor.read([b"QUORATE.HOLDERS", turn_name(self._pages)], "linearizable"))

    async def _oldest_needed(self, head: Head, keep_s: float) -> int:
        """Return the oldest version that a reader needs, and remove the notes of dead readers."""
        rows = await self._pages.keys.scan(*span_of(self._pages.layout.readers), _NOTE_COUNT_MAX)
        notes = {key: decode(value, ReaderNote) for key, value in rows}
        now_ms = self._pages.wall_ms()
        dead = [key for key, note in notes.items() if abs(now_ms - note.wall_ms) >= keep_s * 1000]
        if dead:
            await self._pages.keys.write(Write(deletes=dead))
        return min([head.sequence, *(note.sequence for key, note in notes.items() if key not in dead)])

    async def _remove(self, rows: list[_Row]) -> None:
        """Remove records, oldest first. So the last part of a commit goes after its other parts."""
        keys, write = self._pages.keys, Write()
        for row in rows:
            if row.last is not None:
                # If the latest of these commits is a part of the history, then so are the earlier ones.
                write.expected = {row.last_key: FORMAT}
                write.deletes += [*self._page_keys(row.record.replaced), row.key]
            else:
                # While this record exists, an absent last part means that the commit has not happened. Without the
                # record, it can no longer happen.
                marks.hit("sql: staged pages were removed")
                deletes = [*self._page_keys(row.record.added), row.key]
                await keys.write(Write({row.key: FORMAT, row.last_key: b""}, deletes=deletes))
            if write.deletes and (len(write.deletes) >= _DELETE_COUNT or row is rows[-1]):
                marks.hit("sql: replaced pages were removed")
                await keys.write(write)
                write = Write()

    def _page_keys(self, names: bytes) -> Iterable[bytes]:
        page = self._pages.layout.page
        return (page(names[start : start + NAME_BYTES]) for start in range(0, len(names), NAME_BYTES))
