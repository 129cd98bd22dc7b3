"""Stores the file of a branch: most pages ahead of time, and the rest as a commit on whatever version is then current.

The early pages are staged as the parts of a commit that never happens, so collectors remove them if the branch fails.
The real commit expects the records of these parts, and deletes them.
"""

from collections.abc import Iterable
from functools import partial
from itertools import chain, islice

from quorate.kernel import marks
from quorate.sql.concurrent.following import log_pages
from quorate.sql.databases.commits import Commit
from quorate.sql.databases.keys import Write, repeated
from quorate.sql.databases.pages import Pages
from quorate.sqlbase.core import (
    FANOUT,
    FORMAT,
    LAST_PART,
    ZEROS,
    Changes,
    Head,
    Record,
    block_count,
    encode,
    free_pages,
    page_name,
    versions,
)


class StagedPages:
    """The changes of a branch to its origin. Few are left to the commit."""

    def __init__(self, pages: Pages, origin: Head, changes: Changes) -> None:
        self.pages, self.origin = pages, origin
        self.is_cleanup = free_pages.is_shrinking(origin, changes, partial(pages.cached, origin))
        self.changes = free_pages.without_freed_pages(origin, changes)
        # The keys of the records of the parts, and the blocks in them as in `Changes.written`.
        self.keys: list[bytes] = []
        self.stored: dict[int, int] = {}
        # The keys of the records and the names of the pages for its row log, once all are stored.
        self.log_keys: list[bytes] = []
        self.log_names: list[bytes] = []

    def has(self, number: int) -> bool:
        """Return whether a block was uploaded."""
        return bool(self.stored.get(number // FANOUT, 0) >> number % FANOUT & 1)

    async def upload(self) -> None:
        """Store the blocks. After an error, the next call continues."""
        changes = self.changes
        blocks = ((number, changes.get(number) or ZEROS) for number in changes.numbers() if not self.has(number))
        left = (pair for pair in blocks if pair[1] != ZEROS)
        while changes.count > versions.RECENT_COUNT_MAX and (part := dict(islice(left, versions.PART_PAGE_COUNT))):
            marks.hit("sql: a branch staged pages")
            named = {page_name(0, number, changes.tag): block for number, block in part.items()}
            await self._add_part(self.keys, changes.tag, named, is_cleanup=self.is_cleanup)
            for (name, block), number in zip(named.items(), part, strict=True):
                self.pages.cache.put(name, block)
                self.stored[number // FANOUT] = self.stored.get(number // FANOUT, 0) | 1 << number % FANOUT

    async def upload_log(self, parts: Iterable[bytes]) -> None:
        """Store a row log for followers. After an error the commit can go on, and collectors remove these parts."""
        tag = self.pages.new_tag()
        keys: list[bytes] = []
        names = []
        for name, piece in log_pages(parts, tag):
            await self._add_part(keys, tag, {name: piece}, is_cleanup=False)
            names.append(name)
        marks.hit("sql: a large commit stored its log")
        self.log_keys = keys
        self.log_names = names

    async def _add_part(self, keys: list[bytes], tag: bytes, named: dict[bytes, bytes], *, is_cleanup: bool) -> None:
        """Store some pages, and add the key of their record to those of the earlier parts."""
        pages = self.pages
        layout = pages.layout
        # A request that arrives after the commit must not bring back a record that lists pages. So the first part is
        # empty, and the others expect it.
        if named and not keys:
            await self._add_part(keys, tag, {}, is_cleanup=is_cleanup)
        # Collectors go in order, and the origin is being read. So they stop at the first commit after it.
        key = layout.record(self.origin.sequence + 2, tag, len(keys))
        puts = {layout.page(name): block for name, block in named.items()}
        puts[key] = encode(Record(pages.wall_ms(), b"".join(named), b""))
        write = Write(dict.fromkeys(keys[:1], FORMAT), puts, [layout.cleanup] if is_cleanup else [])
        await repeated(pages.db, partial(pages.keys.write, write))
        keys.append(key)


class _WholeFile(Changes):
    """What turns a later version into the file of a branch."""

    def __init__(self, base: Head, early: Changes, late: Changes) -> None:
        super().__init__(base.size_bytes, base.header)
        self._early, self._late = early, late
        self.written = {
            run: early.written.get(run, 0) | late.written.get(run, 0) for run in {*early.written, *late.written}
        }
        self.truncate(late.size_bytes)
        self.header, self.tag, self.floor = late.header, late.tag, min(self.floor, early.floor, late.floor)

    def get(self, number: int) -> bytes | None:
        return self._late.get(number) or self._early.get(number) or super().get(number)


class MergedCommit(Commit):
    """Makes the file of a branch the version after `base`. The branch has replayed all commits up to that one."""

    def __init__(self, staged: StagedPages, base: Head, late: Changes, tables: list[str] | None) -> None:
        self._staged, self._late = staged, late
        super().__init__(staged.pages, base, file := _WholeFile(base, staged.changes, late))
        self._changes = file  # its freed pages are zeros already
        self.tables = tables

    @property
    def is_cleanup(self) -> bool:
        """See `NewVersion`."""
        return self._staged.is_cleanup

    async def prepare(self) -> None:
        """See `Commit`."""
        staged, late = self._staged, self._late
        # The replays may have put rows into other pages than their first commits did.
        others = await _differing_blocks(self._pages, staged.origin, self._base)
        restored = (number for number in others if self._changes.get(number) is None)
        while part := list(islice(restored, versions.PART_PAGE_COUNT)):
            for number, block in (await self._pages.blocks(staged.origin, part)).items():
                self._changes.put(number, block)
        unused = dict.fromkeys(chain(late.numbers(), range(late.floor, block_count(staged.changes.size_bytes))))
        self._replaced += [page_name(0, number, staged.changes.tag) for number in unused if staged.has(number)]
        await super().prepare()
        self.write.expected |= dict.fromkeys(staged.keys + staged.log_keys, FORMAT)
        self.write.deletes += staged.keys + staged.log_keys

    def _part(self, part: int) -> dict[bytes, bytes]:
        if part == LAST_PART:  # followers read only that record
            self._replaced += self._staged.log_names
        return super()._part(part)

    def _write_block(self, number: int, old_tag: bytes) -> bytes:
        if self._staged.has(number) and self._late.get(number) is None:
            self._replace(0, number, old_tag, None)
            return self._staged.changes.tag
        return super()._write_block(number, old_tag)


async def _differing_blocks(pages: Pages, old: Head, new: Head) -> list[int]:
    """Return the blocks of a version that are different in another one. Complexity: O(differences)."""
    count = block_count(old.size_bytes)
    numbers = list(range(-(-count // FANOUT**2)))
    for level in (2, 1, 0):
        if not level:
            numbers = sorted({*numbers, *old.recent, *new.recent})
        before, after = [await pages.tags(head, level, numbers) for head in (old, new)]
        numbers = [one for one in numbers if before[one] != after[one] and one * FANOUT**level < count]
        if level:
            numbers = [child for one in numbers for child in range(one * FANOUT, (one + 1) * FANOUT)]
    return numbers
