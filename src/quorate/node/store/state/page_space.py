"""The hidden database that holds the pages of all paged collections of a store, and removes those that are not used.

Rows, after the byte `PAGE_DB`:

    p id number     a page
    o db id         the key of the collection with this id
    m number        work for the sweeper; a queue
    s               the next id, and the ends of that queue

Removing a key, or flushing a database, only adds work to the queue: the owner rows to check. The sweeper does a bounded
amount of it at the start of every log entry, so all replicas have the same rows. A collection is garbage if the key in
its owner row no longer has its head. So checking one that was only renamed, or was spared by a flush, does no harm.
"""

import struct
import weakref
from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Final, NamedTuple, cast

import msgspec

from quorate.base.common.keys import prefix_end
from quorate.base.common.limits import CREATED_BYTES_PER_ELEMENT, LOADED_BYTES_PER_ELEMENT, LOOKED_UP, PageLimits
from quorate.base.datatypes.pages import patches
from quorate.base.datatypes.pages.head import Head
from quorate.base.datatypes.pages.page import NUMBER_BYTES, PackedLeaf, Page, PageFile, PageStore, changes_in
from quorate.base.datatypes.streams import Stream
from quorate.base.datatypes.values import Entry, Value, Whole, paged
from quorate.kernel import errors
from quorate.node.store.runs import RUN_COUNT
from quorate.node.store.state.open_leaves import OpenLeaves
from quorate.node.store.state.ordered_keys import live_keys
from quorate.node.store.state.space import Space, Store

PAGE_DB: Final = 0xFE
PAGE: Final = b"p"
OWNER: Final = b"o"
WORK: Final = b"m"
_NAME_BYTES: Final = len(PAGE) + 2 * NUMBER_BYTES
_STATE: Final = b"s"
_STATE_FORMAT: Final = struct.Struct(">QQQ")
# What a page counts for the length of a slice. A command uses one of its elements, or all.
_PAGE_ELEMENT_COUNT: Final = 32


class _State(NamedTuple):
    next_id: int = 0
    first_work: int = 0
    next_work: int = 0


class Work(msgspec.Struct, array_like=True):
    """Owner rows to check or pages to remove, from `start` to `end`; without an end, the root of pages to remove."""

    start: bytes
    end: bytes | None = None


def owner_row(file: PageFile) -> bytes:
    """Return the name of the row with the key of a collection."""
    return OWNER + bytes((file.db,)) + file.id


class PageSpace(Space):
    """A database like the others for checkpoints and the cache. Commands and observers do not see it."""

    def __init__(self, store: Store) -> None:
        super().__init__(store, PAGE_DB)
        self.limits: PageLimits = store.limits.pages or PageLimits()
        # Heads are in entries, which the garbage collector does not see; it could never free a cycle through them.
        self.for_heads: PageStore = weakref.proxy(self)
        self._state = _State()
        self.leaves = OpenLeaves(self)
        # Called with the name of each row that is about to change, if set.
        self.on_write: Callable[[bytes], None] | None = None

    def open(self) -> None:
        """Read the state from the last checkpoint."""
        if data := self._text(_STATE):
            self._state = _State(*_STATE_FORMAT.unpack(data))

    def peek(self, key: bytes) -> Entry[Value] | None:
        """Return the entry of a row; a page is decoded."""
        entry = self.table.get(key)
        if entry is None:
            entry = super().peek(key)
            if entry is not None and type(entry.value) is Page and not entry.value.height:
                self.leaves.add(key)
        elif type(entry.value) is PackedLeaf:
            self.leaves.open(key, entry, entry.value)
        return entry

    def read(self, name: bytes) -> Page:
        """Return a page that the caller does not change."""
        if self.slices.is_running:
            self.slices.count(_PAGE_ELEMENT_COUNT)
        elif (budget := self.store.load_budget) is not None and name[:_NAME_BYTES] not in budget.paid:
            budget.pay(name[:_NAME_BYTES], 1)
        entry = self.table.get(name)
        if entry is None or type(entry.value) is not Page:
            if len(name) > _NAME_BYTES and self.has_patches:
                page = self.read(name[:_NAME_BYTES]).copy()
                page.write(changes_in(name[_NAME_BYTES:]))
                return page
            entry = self.peek(name)
        if entry is None:
            raise errors.Corrupt(f"page {name.hex()} of a collection is missing")
        return entry.value  # type: ignore[return-value]  # `cast` is a call, and this is a hot path

    @property
    def has_patches(self) -> bool:
        """Whether leaves may get patches."""
        return self.store.format >= patches.FORMAT

    def may_contain(self, name: bytes, key: bytes) -> bool:
        """Return False only if a leaf does not have a key. The leaf stays packed."""
        if (budget := self.store.load_budget) is not None and name not in budget.paid:
            budget.pay(name, 1)  # here already, because whether `read` follows depends on the cache
        entry = self.table.get(name)
        if entry is None and name not in self.table and (data := self.store.base.get(self.prefix + name)):
            self.store.note_loaded(1)
            entry = self.table[name] = Entry(PackedLeaf(data), 0, 0)
            self.store.element_count += len(data) // LOADED_BYTES_PER_ELEMENT
            self.store.cache.note_clean(self.db, name, len(data))
        return entry is None or type(entry.value) is not PackedLeaf or key in entry.value.data

    def change(self, name: bytes) -> Page:
        """Return a page that the caller changes in place."""
        if self.slices.is_running:
            self.slices.count(_PAGE_ELEMENT_COUNT)
        elif (budget := self.store.load_budget) is not None and name not in budget.paid:
            budget.pay(name, 1)
        entry, undo = self.table.get(name), self.store.undo
        if entry is None or type(page := entry.value) is not Page:
            page = self.read(name)
        if undo is not None and name not in undo.pages:
            page = page.copy()
            self._write(name, page)
        elif name not in self.dirty:
            self._write(name, page)
        elif self.on_write is not None:
            self.on_write(name)
        return page

    def create(self, name: bytes, page: Page) -> None:
        """Add a page."""
        if self.slices.is_running:
            self.slices.count(_PAGE_ELEMENT_COUNT)
        self._write(name, page)

    def drop(self, name: bytes) -> None:
        """Remove one page."""
        self._write(name, None)

    def drop_later(self, name: bytes) -> None:
        """Leave an inner page and all pages below it to the sweeper."""
        self._add_work(Work(name))

    def _text(self, name: bytes) -> bytes | None:
        entry = self.peek(name)
        return entry.value if entry is not None and isinstance(entry.value, bytes) else None

    def _write(self, name: bytes, value: Page | bytes | None) -> None:
        """Set or remove a row without reading it."""
        store = self.store
        if self.on_write is not None:
            self.on_write(name)
        if self.frozen is not None and name in self.frozen:
            self.encode_frozen(name)
        if store.undo is not None and name not in store.undo.pages:
            store.undo.pages.add(name)
            store.undo.steps.append(partial(self._restore, name, self.table.get(name), was_known=name in self.table))
        self._set(name, None if value is None else Entry(value, 0, 0))
        if name not in self.dirty:
            self.mark_dirty(name)
            store.has_removals |= value is None
            store.element_count += LOOKED_UP + (
                value.own_bytes // CREATED_BYTES_PER_ELEMENT if type(value) is Page else 0
            )

    def _set(self, name: bytes, entry: Entry[Value] | None) -> None:
        if entry is not None and type(entry.value) is Page and not entry.value.height:
            self.leaves.add(name)
        elif entry is None:
            self.leaves.names.pop(name, None)
        if entry is not None and self.table.get(name) is None:
            self.fresh.append(name)
            if len(self.fresh) >= RUN_COUNT:
                self.table[name] = entry
                self.sort_fresh()
        self.table[name] = entry

    def _restore(self, name: bytes, entry: Entry[Value] | None, *, was_known: bool) -> None:
        if was_known:
            self._set(name, entry)
        else:
            del self.table[name]
            self.dirty_bytes -= self.dirty.pop(name)

    def _set_state(self, state: _State) -> None:
        self.on_undo(setattr, self, "_state", self._state)
        self._state = state
        self._write(_STATE, _STATE_FORMAT.pack(*state))

    def new_file(self) -> PageFile:
        """Return an empty file. `Space.put` or `Space.save` must then give its head a key."""
        file = PageFile(PAGE + self._state.next_id.to_bytes(NUMBER_BYTES))
        file.bind(self.for_heads)
        self._set_state(self._state._replace(next_id=self._state.next_id + 1))
        return file

    def number_from(self, next_id: int) -> None:
        """Set the id of the next file, in the empty space of a draft."""
        self._state = _State(next_id)

    def adopt_all(self, draft: "PageSpace") -> int:
        """Take over the changed rows of a draft and its work for the sweeper; return the id of its next file."""
        for name in self.slices.paced(draft.dirty):
            if name.startswith((PAGE, OWNER)):
                entry = draft.peek(name)
                self._write(name, None if entry is None else cast("Page | bytes", entry.value))
        for work in self.slices.paced(draft.waiting_work()):
            self._add_work(work)
        if draft.dirty and not self._state.next_id:  # for `release_all`, 0 means that there are no files
            self._set_state(self._state._replace(next_id=1))
        return draft._state.next_id

    def fitted(self, value: Whole, size_bytes: int) -> Whole | Head:
        """Return a collection with this `value_bytes`, in pages if it is large. A stream knows its size."""
        count = len(value)
        if isinstance(value, Stream):
            count, size_bytes = max(count, value.record_count) if value.groups else count, value.size_bytes
        if self.limits.is_large(count, size_bytes) and self.store.is_paging:
            return paged(self.new_file(), value)
        return value

    def own(self, db: int, key: bytes, head: Head) -> None:
        """Record that a collection is now stored under a key."""
        if head.file.db != db:
            self._write(owner_row(head.file), None)
            self.on_undo(head.restorer())
            head.file.db = db
        self._write(owner_row(head.file), key)

    def release(self, head: Head) -> None:
        """Record that a collection was removed from its key."""
        row = owner_row(head.file)
        if any(tree.root for tree in head.trees()):
            self._add_work(Work(row, row + b"\0"))
        else:
            self._write(row, None)

    def release_all(self, db: int) -> None:
        """Record that a database was flushed."""
        start = OWNER + bytes((db,))
        if self._state.next_id and next(live_keys(self, start, prefix_end(start)), None):
            self._add_work(Work(start, prefix_end(start)))

    def _add_work(self, work: Work) -> None:
        self._write(WORK + self._state.next_work.to_bytes(8), msgspec.msgpack.encode(work))
        self._set_state(self._state._replace(next_work=self._state.next_work + 1))

    @property
    def has_work(self) -> bool:
        """Whether `sweep` has something to do."""
        return self._state.first_work < self._state.next_work

    def _work(self, number: int) -> Work:
        return msgspec.msgpack.decode(self._text(WORK + number.to_bytes(8)) or b"", type=Work)

    def waiting_work(self) -> list[Work]:
        """Return the queue of the sweeper."""
        return list(map(self._work, range(self._state.first_work, self._state.next_work)))

    def sweep(self) -> None:
        """Remove or check a bounded number of rows, more if the queue is long."""
        step_count = self.limits.sweep_count
        left_count = step_count + min(self._state.next_work - self._state.first_work, 8 * step_count)
        while self.has_work and left_count > 0:
            name = WORK + self._state.first_work.to_bytes(8)
            work = self._work(self._state.first_work)
            if work.end is None:
                left_count -= self._drop_tree(work.start)
            else:
                rows = list(islice(live_keys(self, work.start, work.end), left_count))
                for row in rows:
                    (self.drop if row.startswith(PAGE) else self._check_owner)(row)
                if len(rows) == left_count:
                    self._write(name, msgspec.msgpack.encode(Work(rows[-1] + b"\0", work.end)))
                    return
                left_count -= 1 + len(rows)
            self._write(name, None)
            self._set_state(self._state._replace(first_work=self._state.first_work + 1))

    def owner_of(self, row: bytes) -> tuple[bytes, Head | None]:
        """Return the key in an owner row, and the head of that collection if the key still has it."""
        key = self._text(row) or b""
        entry = self.store.spaces[row[1]].peek(key)
        head = entry and entry.value
        return key, head if isinstance(head, Head) and head.file.id == row[2:] else None

    def _check_owner(self, row: bytes) -> None:
        if self.owner_of(row)[1] is None:
            self.drop(row)
            self._add_work(Work(row[2:], prefix_end(row[2:])))

    def _drop_tree(self, name: bytes) -> int:
        """Remove an inner page, and its children now or later; return how many rows that changes."""
        if self.peek(name) is None:  # the whole collection was removed in the meantime
            return 1
        page = self.read(name)
        for number in page.values:
            (self.drop if page.height == 1 else self.drop_later)(name[:-NUMBER_BYTES] + number[:NUMBER_BYTES])
        self.drop(name)
        return 1 + len(page.values)
