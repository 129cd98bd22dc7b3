"""The expiry times of keys: an index ordered by (expiry time, database, key), which is mostly on disk.

The base has a row for every stored key with an expiry: 0xFF + expiry time (8 bytes, big endian) + database (1 byte) +
key, with an empty value. Memory has only the times that were set since the last checkpoint, and a few of the next rows.
"""

import struct
from heapq import heapify, heappop, heappush
from itertools import islice
from typing import TYPE_CHECKING, Final, TypeAlias

from quorate.node.store.state.log_time import TIME_MS_MAX, Sweep
from quorate.node.store.state.ordered_keys import keys_in_order
from quorate.node.store.state.space import SERVICE_PREFIX, Flushed, Space, Store

if TYPE_CHECKING:
    from quorate.node.storage import Base

EXPIRY_PREFIX: Final = b"\xff"
WINDOW_ROW_COUNT: Final = 256
"""Rows that are read from the base at once."""
SKIP_COUNT_MAX: Final = 2_000
"""Outdated cells that `next_ms` passes in one call."""
SWEEP_KEY_COUNT: Final = 1_000
"""Keys that a sweep visits per entry."""

_HEAD: Final = struct.Struct(">cQB")

Cell: TypeAlias = tuple[int, int, bytes]


def row_of(due_ms: int, db: int, key: bytes) -> bytes:
    """Return the key of a row of the stored index."""
    return _HEAD.pack(EXPIRY_PREFIX, due_ms, db) + key


def cell_of(row: bytes) -> Cell:
    """Return expiry time, database and key of a row."""
    return int.from_bytes(row[1:9], "big"), row[9], row[10:]


class Expiries:
    """Three heaps and the stored rows, merged. All of them may contain outdated cells.

    Invariant: every live key with an expiry has a cell with its current expiry time in a heap, or a row at or after
    `unread`. Outdated cells are dropped only between commands, so an undone command needs no work here.
    """

    def __init__(self, spaces: "list[Space]", base: "Base") -> None:
        self._spaces = spaces
        self._base = base
        # The times set since the last freeze / those that the checkpoint in progress stores / rows read from the base.
        self.heap: list[Cell] = []
        self._frozen: list[Cell] = []
        self._window: list[Cell] = []
        # The first stored row that may be current and is not in the window; None if there is no such row.
        self.unread: bytes | None = EXPIRY_PREFIX
        # Size of `heap` at which its outdated cells are removed.
        self._cell_count_max = 1024
        # The cells of reserved keys that are due. They wait for the end of the parked command.
        self._postponed: list[Cell] = []

    def add(self, due_ms: int, db: int, key: bytes) -> None:
        """Add the expiry time of a key. Complexity: O(log n), n cells in memory."""
        heappush(self.heap, (due_ms, db, key))

    def next_ms(self) -> int | None:
        """Return the next expiry time, or None if no key expires. Behind many outdated cells, an earlier time."""
        for _ in range(SKIP_COUNT_MAX):
            heap = self._earliest()
            if not heap or self._is_current(heap):
                break
            heappop(heap)
        heap = self._earliest()
        return heap[0][0] if heap else None

    def pop_due(self, now_ms: int) -> tuple[int, bytes] | None:
        """Remove and return database and key of the next expired key, or return None."""
        if len(self.heap) > self._cell_count_max:
            self._compact()
        while (heap := self._earliest()) and heap[0][0] <= now_ms:
            is_current = self._is_current(heap)
            _, db, key = cell = heappop(heap)
            if is_current and self._spaces[db].is_reserved(key):
                self._postponed.append(cell)
            elif is_current:
                return db, key
        return None

    def release(self) -> None:
        """Take back the postponed cells. Checkpoints may have moved each of them, so it returns to every place."""
        if self._postponed:
            for cell in self._postponed:
                heappush(self.heap, cell)
                heappush(self._frozen, cell)
            self._postponed = []
            self._window = []
            self.unread = EXPIRY_PREFIX

    def freeze(self) -> None:
        """Set aside the times that a checkpoint stores."""
        self._frozen, self.heap = self.heap, []

    def thaw(self) -> None:
        """Forget the frozen times, which the base has now."""
        rows = [row_of(*heap[0]) for heap in (self._frozen, self._window) if heap]
        self.unread = min(rows if self.unread is None else [*rows, self.unread], default=None)
        self._frozen, self._window = [], []

    def unfreeze(self) -> None:
        """Take the frozen times back after a failed checkpoint."""
        self.heap += self._frozen
        self._frozen = []
        heapify(self.heap)

    def _earliest(self) -> list[Cell]:
        """Return the heap with the first cell; an empty one if there are no cells."""
        if not self._window and self.unread is not None:
            self._read_window(self.unread)
        first = self._window
        for heap in (self._frozen, self.heap):
            if heap and (not first or heap[0] < first[0]):
                first = heap
        return first

    def _is_current(self, heap: list[Cell]) -> bool:
        due_ms, db, key = heap[0]
        space = self._spaces[db]
        if key in space.table:
            entry = space.table[key]
            return entry is not None and entry.expires_ms == due_ms
        return heap is self._window and not space.hidden.covers(key)

    def _read_window(self, start: bytes) -> None:
        self.unread = None
        if not any(map(_may_have_current_rows, self._spaces)):
            return
        rows = [row for row, _ in islice(self._base.scan(start, None), WINDOW_ROW_COUNT)]
        self._window = list(map(cell_of, rows))  # a sorted list is a heap
        if len(rows) == WINDOW_ROW_COUNT:
            self.unread = self._row_after(*self._window[-1])

    def _row_after(self, due_ms: int, db: int, key: bytes) -> bytes:
        """Return where the next window begins. Flushed keys with the same time may be millions, so they are skipped."""
        hidden = self._spaces[db].hidden
        if not hidden.covers(key):
            return row_of(due_ms, db, key + b"\0")
        if hidden is Flushed.EXCEPT_SERVICES and key < SERVICE_PREFIX:
            return row_of(due_ms, db, SERVICE_PREFIX)
        return row_of(due_ms, db + 1, b"")

    def _compact(self) -> None:
        """Remove the outdated cells of `heap` if they are the majority. Complexity: O(1) amortised over `add`."""
        self._cell_count_max = 1024 + 2 * sum(len(space.old_expiries) for space in self._spaces)
        if len(self.heap) > self._cell_count_max:
            self.heap = [
                (entry.expires_ms, space.db, key)
                for space in self._spaces
                for key in space.old_expiries
                if (entry := space.table[key]) is not None and entry.expires_ms
            ]
            heapify(self.heap)


def _may_have_current_rows(space: Space) -> bool:
    if space.hidden is Flushed.NOTHING:
        return space.expiring_count > 0
    return space.hidden is Flushed.EXCEPT_SERVICES and space.service_expiring_count > 0


def continue_sweep(store: Store) -> None:
    """Visit the next keys of the oldest sweep of log time. Complexity: O(`SWEEP_KEY_COUNT`) lookups."""
    sweep, left_count = store.log_time.sweeps[0], SWEEP_KEY_COUNT
    for space in store.spaces[sweep.db :]:
        keys = list(islice(keys_in_order(space, sweep.key), left_count)) if space.expiring_count else []
        for key in keys:
            if space.expiry_of(key):
                _shift(space, key, sweep)
        left_count -= len(keys)
        if not left_count:
            sweep.key = keys[-1] + b"\0"
            return
        sweep.db, sweep.key = space.db + 1, b""
    del store.log_time.sweeps[0]


def _shift(space: Space, key: bytes, sweep: Sweep) -> None:
    """Move the expiry of a key if the sweep covers it. No client has changed it, so it keeps its version."""
    entry = space.find(key)
    assert entry is not None, "a sweep visits only live keys"
    if entry.version <= sweep.revision or entry.expires_ms in sweep.dates:
        if space.frozen is not None and key in space.frozen:
            space.encode_frozen(key)
        expires_ms = min(max(1, entry.expires_ms + sweep.shift_ms), TIME_MS_MAX)
        space.move_expiry(key, entry.expires_ms, expires_ms)
        entry.expires_ms = expires_ms
        space.mark_dirty(key)
