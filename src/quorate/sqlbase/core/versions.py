"""Turns changed blocks into the pages, the record and the head of a new version."""

from functools import partial
from typing import Final

from quorate.sqlbase.core.block_index import EMPTY_NODE, BlockIndex, root_tag
from quorate.sqlbase.core.changes import ZEROS, Changes
from quorate.sqlbase.core.free_pages import is_shrinking, without_freed_pages
from quorate.sqlbase.core.layout import (
    FANOUT,
    LAST_PART,
    NO_TAG,
    TAG_BYTES,
    Head,
    Record,
    block_count,
    encode,
    format_of,
    page_name,
    tag_at,
)

RECENT_COUNT_MAX: Final = 64
PART_PAGE_COUNT: Final = 256


class NewVersion:
    """The version that follows another one."""

    def __init__(self, pages: BlockIndex, base: Head, changes: Changes) -> None:
        self.head = base
        # For its `Record`.
        self.transactions = b""
        self.logs: list[bytes] | None = None
        self.users: dict[str, list[str]] = {}
        self.tables: list[str] | None = None
        self._given = changes
        self._pages = pages
        self._base = base
        self._changes = without_freed_pages(base, changes)
        self._sequence = base.sequence + 1
        # What the next part will contain.
        self._added: dict[bytes, bytes] = {}
        self._replaced: list[bytes] = []

    @property
    def is_cleanup(self) -> bool:
        """Whether it may be written while the disks are short of space."""
        return is_shrinking(self._base, self._given, partial(self._pages.cached, self._base))

    async def build(self) -> dict[bytes, bytes]:
        """Set `head`, and return the keys and values of the last write."""
        base, changes = self._base, self._changes
        is_cut = changes.floor < block_count(base.size_bytes)
        if is_cut or changes.count > RECENT_COUNT_MAX or len({*base.recent, *changes.numbers()}) > RECENT_COUNT_MAX:
            roots, recent = await self._rewrite_index(), {}
        else:
            roots, recent = base.roots, dict(base.recent)
            for number, tag in (await self._pages.tags(base, 0, changes.numbers())).items():
                recent[number] = self._write_block(number, tag)
        schema = changes.tag if changes.changes_schema else base.schema
        size_bytes, header = changes.size_bytes, changes.header
        self.head = Head(self._sequence, changes.tag, size_bytes, header, schema, roots, recent, format_of(header))
        return self._part(LAST_PART) | {self._pages.layout.head: self.head.encode()}

    def _write_block(self, number: int, old_tag: bytes) -> bytes:
        return self._replace(0, number, old_tag, self._changes.get(number))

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
            _set_tag(leaf, number, self._write_block(number, tag_at(leaf, number)))
        return leaf

    def _part(self, part: int) -> dict[bytes, bytes]:
        """Return the keys and values of the pages that were added since the last part, and of their record."""
        layout = self._pages.layout
        wall_ms, replaced = self._pages.wall_ms(), b"".join(self._replaced)
        if part == LAST_PART:
            record = Record(wall_ms, b"", replaced, self.transactions, self.logs, self.users, self.tables)
        else:
            record = Record(wall_ms, b"".join(self._added), replaced)
        puts = {layout.record(self._sequence, self._changes.tag, part): encode(record)}
        puts.update((layout.page(name), page) for name, page in self._added.items())
        self._added, self._replaced = {}, []
        return puts

    async def _stage(self) -> None:
        """Do nothing, so that the last write has all pages. A subclass can store a `_part` now."""


def _set_tag(node: bytearray, number: int, tag: bytes) -> None:
    start = number % FANOUT * TAG_BYTES
    node[start : start + TAG_BYTES] = tag
