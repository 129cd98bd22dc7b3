"""Turns changes into a new version, and finds out whether a commit has happened.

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
from quorate.sql.databases.changes import ZEROS, Changes
from quorate.sql.databases.free_pages import is_shrinking, without_freed_pages
from quorate.sql.databases.keys import PASSING, RETRY_S, Step, Unexpected, Write, repeated, span_of
from quorate.sql.databases.layout import (
    FANOUT,
    FORMAT,
    LAST_PART,
    NO_TAG,
    TAG_BYTES,
    Head,
    Record,
    block_count,
    encode,
    page_name,
    tag_at,
)
from quorate.sql.databases.pages import EMPTY_NODE, Pages, root_tag

RECENT_COUNT_MAX: Final = 64
PART_PAGE_COUNT: Final = 256
_RESOLVE_FOR: Final = seconds(30)
# How long the commit of another client may take while the cluster answers and the database does not change.
_LATE_S_MAX: Final = 5.0
BASE_LOST: Final = "it was built on a transaction of another client, whose commit has failed"


class Commit:
    """One commit on top of a version."""

    def __init__(
        self, pages: Pages, base: Head, changes: Changes, has_base: Callable[[], Awaitable[bool]] | None = None
    ) -> None:
        """Begin. If the commit of `base` may be in progress, `has_base` waits for it and returns its success."""
        self.head = base
        # The pages of the last write, by name.
        self.added: dict[bytes, bytes] = {}
        self._has_base = has_base
        # The last write, after `prepare`.
        self.write = Write({pages.layout.head: base.stamp})
        self._pages = pages
        self._base = base
        self._changes = without_freed_pages(base, changes)
        if is_shrinking(base, changes, partial(pages.cached, base)):
            self.write.deletes.append(pages.layout.cleanup)
        self._sequence = base.sequence + 1
        # What the next part will contain.
        self._added: dict[bytes, bytes] = {}
        self._replaced: list[bytes] = []

    async def prepare(self) -> None:
        """Stage what does not fit into the last write. Its errors are definite."""
        base, changes = self._base, self._changes
        is_cut = changes.floor < block_count(base.size_bytes)
        if is_cut or changes.count > RECENT_COUNT_MAX or len({*base.recent, *changes.numbers()}) > RECENT_COUNT_MAX:
            roots, recent = await self._rewrite_index(), {}
        else:
            roots, recent = base.roots, dict(base.recent)
            for number, tag in (await self._pages.tags(base, 0, changes.numbers())).items():
                recent[number] = self._replace(0, number, tag, changes.get(number))
        schema = changes.tag if changes.changes_schema else base.schema
        self.head = Head(self._sequence, changes.tag, changes.size_bytes, changes.header, schema, roots, recent)
        self.added = self._added
        self.write.puts = self._part(LAST_PART) | {self._pages.layout.head: self.head.encode()}

    def _replace(self, level: int, number: int, old_tag: bytes, page: bytes | bytearray | None) -> bytes:
        """Note that a page is replaced or removed, and return its new tag."""
        if old_tag != NO_TAG:
            self._replaced.append(page_name(level, number, old_tag))
        if page is None or page == (EMPTY_NODE if level else ZEROS):
            return NO_TAG
        self._added[page_name(level, number, self._changes.tag)] = bytes(page)
        return self._changes.tag

    async def _rewrite_index(self) -> tuple[bytes, ...]:
        """Move the recent writes and the changes into the index, and return its roots."""
        base, changes = self._base, self._changes
        old_count = block_count(base.size_bytes)
        runs = {*changes.written, *(number // FANOUT for number in base.recent)}
        if changes.floor < old_count:
            runs.update(range(changes.floor // FANOUT, -(-old_count // FANOUT)))
        by_root: dict[int, list[int]] = {}
        for run in sorted(runs):
            by_root.setdefault(run // FANOUT, []).append(run)
        roots = {}
        for root, own_runs in by_root.items():
            node = bytearray((await self._pages.load(2, {root: root_tag(base, root)}))[root])
            leaves = await self._pages.load(1, {run: tag_at(node, run) for run in own_runs})
            for run, leaf in leaves.items():
                _set_tag(node, run, self._replace(1, run, tag_at(node, run), self._rewrite_leaf(run, leaf)))
                if max(len(self._added), len(self._replaced)) >= PART_PAGE_COUNT:
                    await self._stage()
            roots[root] = self._replace(2, root, root_tag(base, root), node)
        root_count = -(-block_count(changes.size_bytes) // FANOUT**2)
        return tuple(roots.get(root) or root_tag(base, root) for root in range(root_count))

    def _rewrite_leaf(self, run: int, old: bytes) -> bytearray:
        changes, leaf = self._changes, bytearray(old)
        for number, tag in self._base.recent.items():
            if number // FANOUT == run:
                _set_tag(leaf, number, tag)
        end = min((run + 1) * FANOUT, block_count(self._base.size_bytes))
        for number in range(max(changes.floor, run * FANOUT), end):
            _set_tag(leaf, number, self._replace(0, number, tag_at(leaf, number), None))
        for number in changes.numbers_in(run):
            _set_tag(leaf, number, self._replace(0, number, tag_at(leaf, number), changes.get(number)))
        return leaf

    def _part(self, part: int) -> dict[bytes, bytes]:
        """Return the keys and values of the pages that were added since the last part, and of their record."""
        layout, cache = self._pages.layout, self._pages.cache
        added = b"" if part == LAST_PART else b"".join(self._added)
        record = Record(self._pages.wall_ms(), added, b"".join(self._replaced))
        puts = {layout.record(self._sequence, self._changes.tag, part): encode(record)}
        for name in self._replaced:
            cache.discard(name)
        for name, page in self._added.items():
            cache.put(name, page)
            puts[layout.page(name)] = page
        self._added, self._replaced = {}, []
        return puts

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
        while rows := await repeated(pages.db, partial(pages.keys.scan, start, end, PART_PAGE_COUNT)):
            for key, _value in rows:
                _sequence, tag, part = layout.parse_record(key)
                if part == LAST_PART:
                    return tag == version.tag
            start = rows[-1][0] + b"\0"
    except QuorateError as cause:
        raise TimedOut(f"the outcome could not be read: {cause}") from cause
    raise TimedOut("the record of the outcome was removed before this client could read it")


def _set_tag(node: bytearray, number: int, tag: bytes) -> None:
    start = number % FANOUT * TAG_BYTES
    node[start : start + TAG_BYTES] = tag
