"""MoveSource: the keys of a move on this node, as the rows that the ranges must hold, and which of them have changed.

A large collection keeps its pages. Its id in the ranges is the position of its group followed by its id in that group.
Its rows are followed from the moment at which its head is first read, also after it has left the prefix.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from heapq import merge
from itertools import islice
from typing import Final

from msgspec.structs import replace

from quorate.base.common.backend import Change
from quorate.base.common.keys import PAGES, is_page_row, prefix_end
from quorate.base.common.limits import ARGUMENT_BYTES_MAX
from quorate.base.common.slots import place_of
from quorate.base.datatypes import rows
from quorate.base.datatypes.pages import patches
from quorate.base.datatypes.pages.head import Head
from quorate.base.datatypes.pages.page import NUMBER_BYTES, PackedLeaf, Page, PageFile, changes_in
from quorate.base.datatypes.pages.sorted_sets import PagedSortedSet
from quorate.base.datatypes.values import Entry, Value, decode_entry
from quorate.node.store import moves
from quorate.node.store.commands.tenures import all_tenures
from quorate.node.store.commands.transactions import named_keys
from quorate.node.store.state.machine import KeyValueStore
from quorate.node.store.state.ordered_keys import live_keys
from quorate.node.store.state.page_space import OWNER, PAGE, PageSpace
from quorate.node.store.state.space import Space
from quorate.protocols.transactions import KEY_BYTES_MAX, RESERVED, STRING, Span

# The limit of Redis commands in ranges, so that a backup can restore the row.
_ROW_BYTES_MAX: Final = ARGUMENT_BYTES_MAX - 256 - KEY_BYTES_MAX
_FILE_BYTES: Final = len(PAGE) + NUMBER_BYTES
_ID_AT: Final = rows.OWNER_BYTES - NUMBER_BYTES


class OutdatedError(Exception):
    """The source has changed in a way that is not reported key by key, so all rows must be compared again."""


class MoveSource:
    """Reads the applied state of all groups. Keys are those of the ranges, so they have no prefix.

    Args:
        ahead_ms: How far the time of the ranges is ahead of the calendar.
        is_paused: Returns whether a state cannot be read, because a snapshot is replacing it.
    """

    def __init__(
        self, states: Sequence[KeyValueStore], move: moves.Move, ahead_ms: int, is_paused: Callable[[], bool]
    ) -> None:
        self._states = states
        self._is_paused = is_paused
        self._move = move
        self._ahead_ms = ahead_ms
        # The rows that have changed since the caller removed them from here, oldest first.
        self.changed: dict[bytes, None] = {}
        # The rows of the collections that were found since the caller emptied it.
        self.found: list[Span] = []
        # The owner rows of all collections that were found.
        self._followed: set[bytes] = set()
        # Rows that the ranges could not hold when they were last seen.
        self._suspects: dict[bytes, None] = {}
        self._is_flushed = False
        self._marks = self._current_marks()
        for place, state in enumerate(self._states):
            state.pages.on_write = partial(self._on_page, place)

    def close(self) -> None:
        """Stop following pages."""
        for state in self._states:
            state.pages.on_write = None

    # -- changes --------

    def on_change(self, change: Change) -> None:
        """Handle a change that this node has applied."""
        if change.kind == "flush":
            self._is_flushed |= change.db == self._move.database
        elif self._move.covers(change.db, change.key) and not change.is_signal:
            key = change.key[len(self._move.prefix) :]
            if self._why_misnamed(key):
                self._suspect(key)
            else:
                self.changed[key] = None

    def _on_page(self, place: int, name: bytes) -> None:
        name = name[2:] if name.startswith(OWNER) else name
        if name.startswith(PAGE) and (key := _row_of(place, name))[: rows.OWNER_BYTES] in self._followed:
            self.changed[key] = None

    def _current_marks(self) -> list[object]:
        # A snapshot replaces the page space. A step of the clock changes the dates of expiry.
        return [(state.pages, state.log_time.offset_ms, state.log_time.step_count) for state in self._states]

    @property
    def is_readable(self) -> bool:
        """Whether no group is in the middle of a long command."""
        return not any(state.slices.is_active for state in self._states)

    def require_current(self) -> None:
        """Raise OutdatedError unless `changed` is complete. Call it after each wait, before anything is read."""
        is_busy = self._is_paused() or any(state.log_time.sweeps for state in self._states)
        if is_busy or self._is_flushed or self._marks != self._current_marks():
            raise OutdatedError("the database was flushed, its state was replaced, or the clock was set")

    @property
    def has_loose_pages(self) -> bool:
        """Whether a group has yet to remove pages that were cut off a collection. The ranges would keep them."""
        return any(
            work.end is None and _row_of(place, work.start[:_FILE_BYTES]) in self._followed
            for place, state in enumerate(self._states)
            for work in state.pages.waiting_work()
        )

    # -- rows --------

    def keys(self, start: bytes, end: bytes, count: int) -> list[bytes]:
        """Return the first keys of a span: a part of the keys of clients, or of the rows of one collection."""
        if start >= RESERVED:
            place, name = _page_of(start)
            names = islice(live_keys(self._states[place].pages, name, prefix_end(name[:_FILE_BYTES])), count)
            keys = [start] * (len(start) == rows.OWNER_BYTES) + [_row_of(place, name) for name in names]
            return [key for key in keys if key < end][:count]
        prefix = self._move.prefix
        if not start:
            for key in self._keys(prefix + RESERVED, prefix_end(prefix)):
                self._suspect(key)
        return list(islice(self._keys(prefix + start, prefix + end), count))

    def _keys(self, start: bytes, end: bytes | None) -> Iterator[bytes]:
        shares = (live_keys(state.spaces[self._move.database], start, end) for state in self._states)
        return (key[len(self._move.prefix) :] for key in merge(*shares))

    def row(self, key: bytes) -> bytes | None:
        """Return what the ranges must store under a key; None also if they cannot hold it. See `problems`."""
        stored = self._page_row(key) if key >= RESERVED else self._key_row(key)
        if stored is not None and (_why_too_large(key, stored) or (key < RESERVED and self._why_misnamed(key))):
            self._suspects[key] = None
            return None
        return stored

    def _entry(self, key: bytes) -> tuple[int, Entry[Value] | None]:
        place = place_of(key := self._move.prefix + key, len(self._states))
        return place, _peek(self._states[place].spaces[self._move.database], key)

    def _key_row(self, key: bytes) -> bytes | None:
        place, entry = self._entry(key)
        if entry is None:
            return None
        value, expires_ms = entry.value, entry.expires_ms
        if expires_ms:
            expires_ms = min(max(1, self._states[place].log_time.to_date(expires_ms) + self._ahead_ms), (1 << 63) - 1)
        if isinstance(value, Head):
            owner = _row_of(place, value.file.id)
            if owner not in self._followed:
                self._followed.add(owner)
                self.found.append((owner, prefix_end(owner) or PAGES[1]))
            value = replace(value, file=PageFile(owner[len(RESERVED) :], 0, value.file.next_number))
        return rows.encode(Entry(value, 0, expires_ms))

    def _page_row(self, key: bytes) -> bytes | None:
        place, name = _page_of(key)
        pages = self._states[place].pages
        if len(name) > _FILE_BYTES:
            return rows.encode(_without_patches(pages, name))
        entry = _peek(pages, OWNER + bytes([self._move.database]) + name)
        owner = entry.value if entry is not None else None
        if not isinstance(owner, bytes) or not owner.startswith(self._move.prefix):
            return None
        return STRING + owner[len(self._move.prefix) :]

    def with_heads(self, writes: dict[bytes, bytes | None]) -> dict[bytes, bytes | None]:
        """Add the keys that own the pages among some writes. A reader gets the pages as of the time of their head."""
        owners = sorted({key[: rows.OWNER_BYTES] for key in writes if key >= RESERVED})
        keys = [stored[1:] for owner in owners if (stored := self._page_row(owner))]
        return {key: self.row(key) for key in keys if not self._why_misnamed(key)} | writes

    # -- keys that cannot move --------

    def _suspect(self, key: bytes) -> None:
        # Rows of pages have the same beginning as reserved keys of clients, which therefore get a mark.
        self._suspects[key if key < RESERVED else RESERVED + b"!" + key] = None

    def _why_misnamed(self, key: bytes) -> str:
        if (size_bytes := len(self._move.prefix) + len(key)) > KEY_BYTES_MAX:
            return f"its name has {size_bytes} bytes, and ranges allow {KEY_BYTES_MAX}"
        return f"ranges reserve the names that begin with {len(RESERVED)} bytes 0xff" if key >= RESERVED else ""

    def problems(self) -> list[tuple[bytes, str]]:
        """Return the keys, with their prefix, that the ranges cannot hold now, each with the reason."""
        found: dict[bytes, str] = {}
        for key in self._suspects:
            if is_page_row(key):
                owner = self._page_row(key[: rows.OWNER_BYTES])
                if owner and (reason := _why_too_large(key, self._page_row(key) or b"")):
                    found[self._move.prefix + owner[1:]] = f"one of its elements is too large: {reason}"
            elif self._entry(key := key.removeprefix(RESERVED + b"!"))[1] is not None and (
                reason := self._why_misnamed(key) or _why_too_large(key, self._key_row(key) or b"")
            ):
                found[self._move.prefix + key] = reason
        for state in self._states:
            for _name, holder in all_tenures(state.system_space):
                for command in holder.cleanups:
                    for key in (key for key in named_keys(command) if self._move.covers(command.db, key)):
                        found[key] = "QUORATE.ATEND changes it when a lock ends, which ranges do not support"
        return sorted(found.items())


def _why_too_large(key: bytes, stored: bytes) -> str:
    size_bytes = len(key) + len(stored)
    return f"it has {size_bytes:,} bytes, and ranges allow {_ROW_BYTES_MAX:,}" if size_bytes > _ROW_BYTES_MAX else ""


def _row_of(place: int, name: bytes) -> bytes:
    """Return the key in the ranges of a page of a group, or of the owner row if the name is that of a collection."""
    return PAGES[0] + place.to_bytes(rows.ID_BYTES - NUMBER_BYTES) + name[len(PAGE) :]


def _page_of(key: bytes) -> tuple[int, bytes]:
    """Undo `_row_of`."""
    return int.from_bytes(key[len(PAGES[0]) : _ID_AT]), PAGE + key[_ID_AT:]


def _without_patches(pages: PageSpace, name: bytes) -> Entry[Value] | None:
    """Return a page as it would be if all patches had been moved into their leaves. Ranges have none."""
    entry = _peek(pages, name)
    if entry is None or type(entry.value) is not Page:
        return entry
    page = entry.value.copy()
    if page.height:
        page.values = [reference[:NUMBER_BYTES] for reference in page.values]
        return Entry(page, 0, 0)
    # The collection may be in another database for now, and come back.
    owners = (OWNER + space.prefix + name[:_FILE_BYTES] for space in pages.store.spaces)
    head = next((pages.owner_of(row)[1] for row in owners if pages.peek(row)), None)
    for tree in head.trees() if isinstance(head, PagedSortedSet) else ():
        reference = patches.reference_for(tree, page.keys[0])
        if reference[:NUMBER_BYTES] == name[_FILE_BYTES:] and len(reference) > NUMBER_BYTES:
            page.write(changes_in(reference[NUMBER_BYTES:]))
    return Entry(page, 0, 0)


def _peek(space: Space, key: bytes) -> Entry[Value] | None:
    """Return an entry without adding it to the cache, from which a move would push the keys that clients use."""
    if key in space.table:
        entry = space.table[key]
        return decode_entry(entry.value.data) if entry is not None and type(entry.value) is PackedLeaf else entry
    data = None if space.hidden.covers(key) else space.store.base.get(space.prefix + key)
    return None if data is None else decode_entry(data)
