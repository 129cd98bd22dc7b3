"""One numbered database: an in-memory table over the last checkpoint."""

from collections.abc import Callable, Iterable
from copy import copy
from enum import IntEnum
from functools import partial
from typing import Any, Final, Protocol, TypeAlias, TypeVar

import msgspec

from quorate.base.common.backend import Change, ChangeKind
from quorate.base.common.deferrals import ReservedError
from quorate.base.common.limits import LOADED_BYTES_PER_ELEMENT, ORDERED
from quorate.base.common.reply import WRONG_TYPE, CommandError, NeedsLogError
from quorate.base.datatypes.pages.head import Head
from quorate.base.datatypes.streams import Group, Stream
from quorate.base.datatypes.values import (
    PAGED,
    Entry,
    Hash,
    Set,
    SortedSet,
    V,
    Value,
    Whole,
    decode_entry,
    due_of,
    encode_entry,
    value_bytes,
)
from quorate.node.store.runs import RUN_COUNT, Runs
from quorate.node.store.state.core import StoreCore
from quorate.node.store.state.footprint import CHANGED_KEY_BYTES, OVERHEADS, changed_collection_bytes, decoded_bytes
from quorate.node.store.state.load_budget import load_count_of

T = TypeVar("T")
Store: TypeAlias = StoreCore["Space"]
"""A store, as its commands and parts see it."""


SERVICE_PREFIX: Final = b"quorate:"
"""The keys of queues, workflows, schedules and all other services begin with it, in database 0."""
SERVICE_END: Final = b"quorate;"


class Flushed(IntEnum):
    """Which keys a flush removes. A higher value includes the lower ones."""

    NOTHING = 0
    EXCEPT_SERVICES = 1
    ALL = 2

    def covers(self, key: bytes) -> bool:
        """Return whether a key is among them."""
        return self is Flushed.ALL or (self is Flushed.EXCEPT_SERVICES and not key.startswith(SERVICE_PREFIX))

    def spared(self, items: dict[bytes, T]) -> dict[bytes, T]:
        """Return the items whose keys are not among them; the same object if that is all of them."""
        if self is Flushed.NOTHING:
            return items
        if self is Flushed.ALL:
            return {}
        return {key: value for key, value in items.items() if key.startswith(SERVICE_PREFIX)}


class WrongTypeError(CommandError):
    """The key holds a value of another type."""

    def __init__(self) -> None:
        super().__init__(WRONG_TYPE.code, WRONG_TYPE.text)


class _Ledger(Protocol):
    changed: dict[bytes, None]

    def note_flush(self) -> None: ...


class Space:
    """The keys of one database.

    Invariants: `table` maps a key to None if it does not exist although the base may still have it; every key in
    `dirty` is in `table`; `count` is the number of live keys, including expired ones that are not yet removed;
    every key in `old_expiries` is in `dirty`.
    """

    def __init__(self, store: Store, db: int) -> None:
        self.store = store
        self.slices = store.slices
        self.db = db
        self.prefix = bytes((db,))
        # Loads of these keys are not counted. The node, SQL and services must not wait behind long commands.
        self._exempt_prefix = b"" if db == store.limits.system_database else SERVICE_PREFIX
        self.table: dict[bytes, Entry[Value] | None] = {}
        # Keys changed since the last freeze, in the order of their first change, with their heap; and its total.
        self.dirty: dict[bytes, int] = {}
        self.dirty_bytes = 0
        self.count = 0
        # Live keys with an expiry; keys with `SERVICE_PREFIX`; keys with both.
        self.expiring_count = self.service_count = self.service_expiring_count = 0
        # The number of keys in the last checkpoint, and how many of them have an expiry.
        self.stored_count = self.stored_expiring_count = 0
        # For the keys whose expiry has changed since the last freeze: the expiry at that time, or 0.
        self.old_expiries: dict[bytes, int] = {}
        # Which keys in the base to ignore, because the database was flushed since the last checkpoint / because the
        # checkpoint in progress deletes them.
        self.flushed = Flushed.NOTHING
        self.flushing = Flushed.NOTHING
        # Keys that may not be stored yet: unsorted ones, and sorted ones. Duplicates are harmless.
        self.fresh: list[bytes] = []
        self.runs = Runs()
        # While a checkpoint is in progress: keys still to be encoded, their table, and the encoded values.
        self.frozen: dict[bytes, int] | None = None
        self.frozen_table: dict[bytes, Entry[Value] | None] = {}
        self.encoded: dict[bytes, bytes | None] = {}
        # Set while the database has a `maxmemory`.
        self.ledger: _Ledger | None = None
        # `old_expiries` and `dirty_bytes` of that checkpoint.
        self.frozen_expiries: dict[bytes, int] = {}
        self.frozen_bytes = 0

    @property
    def hidden(self) -> Flushed:
        """Which keys in the base to ignore."""
        return max(self.flushed, self.flushing)

    def expiry_of(self, key: bytes) -> int:
        """Return the expiry of a live key without decoding its value; 0: never."""
        entry = self.table.get(key)
        return due_of(self.store.base.get(self.prefix + key)) if entry is None else entry.expires_ms

    def find(self, key: bytes) -> Entry[Value] | None:
        """Return the entry of a key; None if it does not exist or has expired.

        Raises:
            NeedsLogError: in a query, if the key has expired only by the wall clock.
            NeedsSlicesError: in a query or an undo block; see `load_budget.py`.

        Complexity: O(1), plus a read of the base if the key is not in memory.
        """
        if self.slices.is_running:
            self.slices.count()
        entry = self.table.get(key)
        if entry is None and key not in self.table:
            entry = self._load(key)
        budget = self.store.load_budget
        if budget is not None and key not in budget.paid and not key.startswith(self._exempt_prefix):
            budget.pay(key, load_count_of(entry))
        if entry is None:
            return None
        if entry.expires_ms and entry.expires_ms <= self.store.horizon_ms:
            self._handle_expired(key, entry)
            return None
        return entry

    def find_in_passing(self, key: bytes) -> Entry[Value] | None:
        """Like `find`, for reading all keys once: a query does not let stored strings displace the cached values."""
        if key in self.table or not self.store.is_querying:
            return self.find(key)
        entry = self._load(key, keeps_string=False)
        if entry is not None and 0 < entry.expires_ms <= self.store.horizon_ms:
            self._handle_expired(key, entry)
            return None
        return entry

    def peek(self, key: bytes) -> Entry[Value] | None:
        """Return the entry of a key, even if it has expired."""
        return self.table[key] if key in self.table else self._load(key)

    def is_reserved(self, key: bytes) -> bool:
        """Return whether a key must not change, because the parked command uses it."""
        return self.store.reserved is not None and self.store.reserved.has(self.prefix + key)

    def _require_free(self, key: bytes) -> None:
        if self.is_reserved(key):
            raise ReservedError(self.prefix + key)

    def note_absent(self, key: bytes) -> None:
        """Record that the base certainly does not have a key, so that `find` and `put` need not search it."""
        self.table.setdefault(key, None)

    def find_as(self, key: bytes, kind: type[V]) -> Entry[V] | None:
        """Return the entry of a key, or None; raise WrongTypeError if the value has another type."""
        entry = self.find(key)
        if entry is not None and type(entry.value) is not kind and not isinstance(entry.value, PAGED.get(kind, ())):
            raise WrongTypeError
        return entry  # type: ignore[return-value]  # `cast` is a call, and this is a hot path

    def value(self, key: bytes, kind: type[V]) -> V:
        """Return the value of a key, an empty one if there is no such key; raise WrongTypeError for another type.

        For a large collection this is the head that stands in for `kind`.
        """
        entry = self.find(key)
        if entry is None:
            return kind()  # type: ignore[call-arg]  # `kind` is never a head or a page
        if type(entry.value) is not kind and not isinstance(entry.value, PAGED.get(kind, ())):
            raise WrongTypeError
        return entry.value  # type: ignore[return-value]  # as in `find_as`

    def mutable(self, key: bytes, kind: type[V]) -> V:
        """Like `value`, for a collection that the caller modifies in place and then passes to `save`.

        The caller must record its modifications with `keep` or `on_undo_of`; of a stream only the pending entries.
        """
        if self.store.reserved is not None and not self.store.is_querying:
            self._require_free(key)
        value = self.value(key, kind)
        if self.frozen is not None and key in self.frozen:
            self.encode_frozen(key)
        undo = self.store.undo
        if undo is not None and isinstance(value, (Stream, Head)):
            budget = self.store.load_budget
            if budget is not None and value.is_paged and not key.startswith(self._exempt_prefix):
                budget.pay(key, 1)  # changing a tree takes as long as a load, even if its pages are cached
            if id(value) not in undo.streams:
                undo.streams.add(id(value))
                undo.steps.append(value.restorer())
        return value

    def on_undo(self, step: Callable[..., object], *args: object) -> None:
        """Record the call that takes back a modification, if a transaction or script is running."""
        if self.store.undo is not None:
            self.store.undo.steps.append(partial(step, *args))

    def on_undo_of(self, value: Whole, step: Callable[..., object], *args: object) -> None:
        """Like `on_undo`, for a modification of a collection. A paged one is restored without it."""
        if self.store.undo is not None and not value.is_paged:
            self.store.undo.steps.append(partial(step, *args))

    def keep(self, value: Hash | Set | SortedSet | Group, members: Iterable[Any]) -> None:
        """Record the state of members that are about to change, if a transaction or script is running."""
        if self.store.undo is not None and not value.is_paged:
            self.store.undo.steps += map(value.restorer, self.slices.paced(members))

    def _keep_entry(self, key: bytes) -> None:
        entry = self.table.get(key)
        self.on_undo(self._restore_entry, key, entry and msgspec.structs.replace(entry))

    def _restore_entry(self, key: bytes, entry: Entry[Value] | None) -> None:
        current = self.table.get(key)
        added_count = (current is None) - (entry is None)
        self.count += added_count
        if key.startswith(SERVICE_PREFIX):
            self.service_count += added_count
        self._count_expiring(key, current.expires_ms if current else 0, entry.expires_ms if entry else 0)
        if current is None:
            self.fresh.append(key)
            if len(self.fresh) >= RUN_COUNT:
                self.sort_fresh()
        self.table[key] = entry

    def save(self, key: bytes, value: Whole, grown_bytes: int | None = None, *, may_page: bool = True) -> None:
        """Record that a value from `mutable` was modified; remove the key if the value is empty.

        `grown_bytes` is the exact change of its `value_bytes`. Without it, all elements are counted.
        Unless `may_page` is false, a value that has become large is moved to pages, so the caller must be done with it.
        """
        entry = self.table.get(key)
        if entry is None:
            if value:
                self.put(key, self.store.pages.fitted(value, value_bytes(value)) if may_page else value)
        elif (count := len(value)) or value:  # a stream stays although it is empty
            store, size_bytes = self.store, entry.size_bytes
            if store.undo is not None:
                self._keep_entry(key)
            if size_bytes is not None:
                size_bytes = entry.size_bytes = None if grown_bytes is None else size_bytes + grown_bytes
            entry.version, limits = store.revision + 1, store.pages.limits
            if size_bytes is None or size_bytes > limits.whole_bytes_max or count > limits.whole_count_max:
                if may_page and not value.is_paged and store.is_paging:
                    self._fit(key, entry, value)
            elif (
                self.ledger is None
                and not (store.on_change and store.is_watched(self.db, key))
                and (overheads := OVERHEADS.get(type(value)))
            ):
                # As in `put`.
                changed_bytes = CHANGED_KEY_BYTES + 2 * size_bytes + overheads[0] + overheads[1] * count
                self.dirty_bytes += changed_bytes - self.dirty.get(key, 0)
                self.dirty[key], store.is_changed = changed_bytes, True
                return
            self.note_change(key, "put")
        else:
            self.remove(key)

    def _fit(self, key: bytes, entry: Entry[Value], value: Whole) -> None:
        if entry.size_bytes is None and type(value) is not Stream:
            entry.size_bytes = value_bytes(value)
        fitted = self.store.pages.fitted(value, entry.size_bytes or 0)
        if isinstance(fitted, Head):
            entry.value, entry.size_bytes = fitted, None
            self.store.pages.own(self.db, key, fitted)

    def put(self, key: bytes, value: Value, expires_ms: int | None = 0, size_bytes: int | None = None) -> None:
        """Set the value of a key.

        Args:
            key: the key.
            value: owned by the store from now on.
            expires_ms: expiry in ms since 1970; 0: never; None: that of the old value.
            size_bytes: see `Entry`.
        """
        store, old = self.store, self.find(key)
        if store.reserved is not None:
            self._require_free(key)
        if expires_ms is None:
            expires_ms = 0 if old is None else old.expires_ms
        if old is None:
            limits = store.limits
            if len(key) > limits.key_bytes_max:
                raise CommandError("TOOLARGE", f"key is longer than {limits.key_bytes_max} bytes")
            self.count += 1
            if key.startswith(SERVICE_PREFIX):
                self.service_count += 1
            self.fresh.append(key)
            if len(self.fresh) >= RUN_COUNT:
                self.sort_fresh()
        if self.frozen is not None and key in self.frozen:
            self.encode_frozen(key)
        if store.undo is not None:
            self._keep_entry(key)
        if old is not None and type(old.value) is not bytes and isinstance(old.value, Head):
            store.pages.release(old.value)
        self.table[key] = Entry(value, store.revision + 1, expires_ms, size_bytes)
        if expires_ms or (old is not None and old.expires_ms):
            self.move_expiry(key, 0 if old is None else old.expires_ms, expires_ms)
        if type(value) is not bytes:
            if isinstance(value, Head):
                store.pages.own(self.db, key, value)
        elif self.ledger is None and not (store.on_change and store.is_watched(self.db, key)):
            # The same as `note_change` without its calls, which would take a third of the time of a SET.
            changed_bytes, store.is_changed = CHANGED_KEY_BYTES + 2 * (len(key) + len(value)), True
            if grown_bytes := changed_bytes - self.dirty.get(key, 0):
                self.dirty_bytes += grown_bytes
                self.dirty[key] = changed_bytes
            return
        self.note_change(key, "put")

    def rewrite(self, key: bytes, entry: Entry[bytes] | None, value: bytes) -> None:
        """Set a string and keep its expiry. The entry is what `find_as` has just returned for the key."""
        store = self.store
        is_observed = store.undo or (store.on_change and store.is_watched(self.db, key))
        if entry is None or self.frozen is not None or self.ledger is not None or is_observed:
            self.put(key, value, None)
            return
        is_counted = len(value) == len(entry.value) and key in self.dirty
        entry.value, entry.version, entry.size_bytes, store.is_changed = value, store.revision + 1, None, True
        if not is_counted:
            self.mark_dirty(key)

    def maybe_overwrite(self, key: bytes, value: bytes) -> bool:
        """Do all that SET does to a string without an expiry that has already changed; return False for other keys.

        It ends the command too, because replicas that take the long way must get the same revisions. The caller makes
        sure that the value is allowed, and that nothing observes or undoes the change.
        """
        entry = self.table.get(key)
        if entry is None or entry.expires_ms or type(old := entry.value) is not bytes or key not in self.dirty:
            return False
        if self.frozen is not None and key in self.frozen:
            self.encode_frozen(key)
        store = self.store
        entry.value, entry.size_bytes, store.is_changed = value, None, False
        entry.version = store.revision = store.revision + 1
        if len(value) != len(old):
            self.mark_dirty(key)
        return True

    def set_expiry(self, key: bytes, expires_ms: int) -> None:
        """Change the expiry of an existing key; 0: never."""
        if self.store.reserved is not None:
            self._require_free(key)
        if self.frozen is not None and key in self.frozen:
            self.encode_frozen(key)
        entry = self.table[key]
        assert entry is not None, "the key exists"
        self._keep_entry(key)
        self.move_expiry(key, entry.expires_ms, expires_ms)
        entry.expires_ms = expires_ms
        entry.version = self.store.revision + 1
        self.note_change(key, "put")

    def remove(self, key: bytes, kind: ChangeKind = "delete") -> None:
        """Remove an existing key."""
        if self.store.reserved is not None:
            self._require_free(key)
        old = self.table[key]
        assert old is not None, "the key exists"
        if old.expires_ms:
            self.move_expiry(key, old.expires_ms, 0)
        if self.frozen is not None and key in self.frozen:
            self.encode_frozen(key)
        if self.store.undo is not None:
            self._keep_entry(key)
        if type(old.value) is not bytes and isinstance(old.value, Head):
            self.store.pages.release(old.value)
        self.store.removals.note(key, old.version)
        if key not in self.dirty:  # until the next checkpoint, searches in key order have to pass the stored key
            self.store.applied_element_count += 2 * ORDERED
        self.table[key] = None
        self.count -= 1
        if key.startswith(SERVICE_PREFIX):
            self.service_count -= 1
        self.store.has_removals = True
        self.note_change(key, kind)

    def move_expiry(self, key: bytes, old_ms: int, new_ms: int) -> None:
        """Update the expiry index for a key that the caller changes; 0: never, or no such key."""
        if old_ms != new_ms:
            self.old_expiries.setdefault(key, old_ms)
            self._count_expiring(key, old_ms, new_ms)
            if new_ms:
                self.store.expiries.add(new_ms, self.db, key)

    def _count_expiring(self, key: bytes, old_ms: int, new_ms: int) -> None:
        added_count = (not old_ms) - (not new_ms)
        self.expiring_count += added_count
        if added_count and key.startswith(SERVICE_PREFIX):
            self.service_expiring_count += added_count

    def mark_dirty(self, key: bytes) -> None:
        """Record that the next checkpoint must write a key of the table."""
        entry, last_bytes = self.table[key], self.dirty.get(key, 0)
        if entry is None:
            size_bytes = CHANGED_KEY_BYTES + 2 * len(key)
        elif type(entry.value) is bytes:
            size_bytes = CHANGED_KEY_BYTES + 2 * (len(key) + len(entry.value))  # a checkpoint encodes a copy
        else:
            size_bytes = changed_collection_bytes(entry, last_bytes)
        if size_bytes != last_bytes:
            self.dirty[key] = size_bytes
            self.dirty_bytes += size_bytes - last_bytes

    def note_change(self, key: bytes, kind: ChangeKind) -> None:
        """Record a change for the next checkpoint, and report it to `on_change`."""
        store = self.store
        self.mark_dirty(key)
        store.is_changed = True
        if self.ledger is not None:
            self.ledger.changed[key] = None
        if store.on_change is not None and not (store.moves.hidden and store.moves.hides(self.db, key)):
            store.on_change(Change(store.revision + 1, self.db, key, kind, store.args))

    def signal(self, name: bytes) -> None:
        """Wake the clients that watch a name. It is not a key, but they receive a put, as in all releases."""
        store = self.store
        if store.on_change is not None:
            store.on_change(Change(store.revision + 1, self.db, name, "put", is_signal=True))

    def delete(self, key: bytes) -> bool:
        """Remove a key; return whether it existed."""
        if self.find(key) is None:
            return False
        self.remove(key)
        return True

    def flush(self, what: Flushed = Flushed.ALL) -> None:
        """Remove keys; the caller must call the change hook.

        Complexity: O(1), and O(changed keys) if some are spared. The next checkpoint deletes the stored keys, and
        `tidy` frees the memory.
        """
        store = self.store
        if store.reserved is not None and store.reserved.touches(self.db):
            raise ReservedError
        if store.undo is not None:
            self.on_undo(self._restore_all, copy(self), len(store.waste))
        if self.ledger is not None:
            self.ledger.note_flush()
        if self.count:
            store.removals.note_all(store.revision)
            store.pages.release_all(self.db)
            store.has_removals = True
        if self.table is not self.frozen_table:
            store.waste.append(self.table)
        # Spared keys stay in memory unless the base has them. They get new entries, because a checkpoint in progress
        # and the undo log still use the old table.
        table, unstored = self.table, [*what.spared(self.encoded), *what.spared(self.frozen or {})]
        self.dirty = {key: CHANGED_KEY_BYTES for key in unstored if key in table} | what.spared(self.dirty)
        self.dirty_bytes = sum(self.dirty.values())
        self.table = {key: (entry := table[key]) and msgspec.structs.replace(entry) for key in self.dirty}
        self.old_expiries = what.spared(self.old_expiries)
        self.fresh = list(self.table)
        self.runs = Runs()
        self.flushed = max(self.flushed, what)
        if what is Flushed.ALL:
            self.service_count = self.service_expiring_count = 0
        self.count, self.expiring_count = self.service_count, self.service_expiring_count
        store.is_changed = True

    def _restore_all(self, old: "Space", waste_count: int) -> None:
        for name, value in vars(old).items():
            setattr(self, name, value)
        del self.store.waste[waste_count:]

    def sort_fresh(self) -> None:
        """Move the unsorted keys to the sorted ones."""
        self.runs.add(self.fresh)
        self.fresh = []
        if len(self.runs) > 1024 + 2 * len(self.table):
            # Keys that are repeatedly created and deleted must not fill the lists.
            self.runs = Runs(self.table)

    def is_frozen(self, key: bytes) -> bool:
        """Return whether a checkpoint in progress still needs the value in the table."""
        return self.frozen is not None and (key in self.frozen or key in self.encoded)

    def encode_frozen(self, key: bytes) -> int:
        """Encode a frozen value for the checkpoint in progress, before it changes; return its size in bytes."""
        assert self.frozen is not None, "a checkpoint is in progress"
        del self.frozen[key]
        entry = self.frozen_table[key]
        if entry is None:
            self.encoded[key] = None
            return 0
        data = self.encoded[key] = encode_entry(entry)
        return len(data)

    def _load(self, key: bytes, *, keeps_string: bool = True) -> Entry[Value] | None:
        if (self.flushed or self.flushing) and self.hidden.covers(key):
            return None
        data = self.store.base.get(self.prefix + key)
        entry = None if data is None else decode_entry(data)
        if (self.store.is_querying or self.slices.is_running) and not key.startswith(self._exempt_prefix):
            self.store.note_loaded(load_count_of(entry))
        if data is None or entry is None:
            return None
        if type(entry.value) is not bytes and isinstance(entry.value, Head):
            entry.value.bind(self.store.pages.for_heads)
        self.store.element_count += len(data) // LOADED_BYTES_PER_ELEMENT
        if keeps_string or type(entry.value) is not bytes:
            self.table[key] = entry
            self.store.cache.note_clean(self.db, key, decoded_bytes(entry.value, len(data)))
        return entry

    def _handle_expired(self, key: bytes, entry: Entry[Value]) -> None:
        """Remove an expired key, or raise NeedsLogError if a query cannot treat it as expired yet."""
        store = self.store
        if store.is_querying:
            if entry.expires_ms > store.time_ms:
                raise NeedsLogError
            self._require_free(key)  # the parked command began earlier, and may extend the key
            return
        self.remove(key, "expire")
