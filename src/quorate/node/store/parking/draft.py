"""The private store in which one node runs a parked command, and from which a commit copies the changes.

Invariant: the result depends only on `Parked` and on reserved keys, which do not change. So it is the same on every
replica, whenever that begins the draft, and wherever its slices end.
"""

from collections.abc import Callable, Iterator
from copy import deepcopy
from functools import partial
from itertools import islice
from typing import Final

from msgspec.structs import replace

from quorate.base.common.backend import Change
from quorate.base.common.commands import Command, transaction, transaction_body
from quorate.base.common.reply import Reply, ReplyError
from quorate.base.datatypes.values import Entry, due_of, encode_entry
from quorate.kernel import LogIndex
from quorate.node.storage import MemoryBase
from quorate.node.store.parking.entries import adopt, encoded_entry
from quorate.node.store.parking.records import Parked, Progress
from quorate.node.store.parking.spans import KeySpan, single, thirds
from quorate.node.store.state.eviction import Eviction
from quorate.node.store.state.ordered_keys import DELETED, walk_all
from quorate.node.store.state.page_space import PAGE_DB
from quorate.node.store.state.parts import StoreParts
from quorate.node.store.state.space import Space

# The revision of the commit is not known yet. So a draft counts from this one, and the commit shifts its versions.
_FIRST_REVISION: Final = 1 << 62
_LISTED_COUNT: Final = 128


class _ReservedKeys(MemoryBase):
    """The base of a draft: the current keys of the state. `require` returns when a span is reserved."""

    def __init__(self, state: StoreParts, require: Callable[[KeySpan], None]) -> None:
        super().__init__()
        self._spaces = {space.db: space for space in state.all_spaces}
        self._require = require
        # The expiry time of each key that was found.
        self.expiries: dict[bytes, int] = {}

    def get(self, key: bytes) -> bytes | None:
        if key[0] == PAGE_DB:  # a page is reached only through its key, which is reserved
            return encoded_entry(self._spaces[PAGE_DB], key[1:])
        self._require(single(key))
        data = encoded_entry(self._spaces[key[0]], key[1:])
        if data is not None:
            self.expiries[key] = due_of(data)
        return data

    def scan(self, start: bytes, end: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys with their expiry times but with empty values, which is all that listings use."""
        assert end is not None and not reverse, "a draft only lists the keys of a database"
        if start[0] == PAGE_DB:  # only a flush lists pages, and the commit repeats it in the state
            return
        self._require(KeySpan(start, end))
        space = self._spaces[start[0]]
        position = start[1:]
        while True:
            # Other keys change between two slices, so no walk of the state stays open.
            walk = walk_all(space, position, end[1:] or None)
            rows = list(islice((row for row in walk if row[1] != DELETED), _LISTED_COUNT))
            del walk
            for key, expires_ms in rows:
                yield space.prefix + key, encode_entry(Entry(b"", 0, expires_ms))
            if len(rows) < _LISTED_COUNT:
                return
            position = rows[-1][0] + b"\0"


class _FixedMemory(Eviction):
    """Refuses writes to the databases that were full. The commit counts the changes, and makes room for them."""

    def __init__(self, store: StoreParts, full_databases: list[int]) -> None:
        super().__init__(store)
        self._full_databases = full_databases
        self.is_on = bool(full_databases)

    def is_full(self, db: int) -> bool:
        return db in self._full_databases


def _without_conditions(command: Command) -> Command:
    """The first attempt has compared the watched keys, which are reserved since. The commit checks the locks."""
    if command.args[0] == b"QUORATE.EXEC" and (body := transaction_body(command.args)) is not None:
        return transaction(command.db, [], body.commands, is_atomic=body.is_atomic)
    return command


def _shifted(version: int, shift: int) -> int:
    return version + shift if version >= _FIRST_REVISION else version


class Draft:
    """One run of a parked command."""

    def __init__(self, state: StoreParts, parked: Parked, progress: Progress) -> None:
        self.is_complete = False
        # Whether the command has failed in a way that must leave no change.
        self.is_undone = False
        self.reply: Reply = None
        self._state = state
        self._parked = parked
        self._progress = progress
        self._wanted: KeySpan | None = None
        # The counts of the state on which those of the draft are based.
        self._key_counts = list(parked.key_counts)
        # What observers learn at the commit.
        self._events: list[Change | Callable[[], object]] = []
        self._base = _ReservedKeys(state, self._require)
        self._store = self._make_store()
        self._store.slices.begin_write(partial(self._store.run, _without_conditions(parked.command)))

    def _make_store(self) -> StoreParts:
        parked = self._parked
        store = self._state.sibling(MemoryBase())
        store.base = self._base
        store.format = self._state.format
        store.applied_index = LogIndex(parked.id)
        store.revision = _FIRST_REVISION
        store.time_ms = store.horizon_ms = parked.time_ms
        store.log_time = deepcopy(parked.log_time)
        store.moves = self._state.moves  # their records do not change while a command is parked
        store.eviction = _FixedMemory(store, parked.full_databases)
        store.pages.number_from(self._progress.next_file_id)
        for space, (client_count, service_count) in zip(store.spaces, parked.key_counts, strict=True):
            space.count = client_count + service_count
            space.service_count = service_count
        store.on_change = self._events.append
        store.on_publish = lambda channel, message: self.defer(partial(self._publish, channel, message))
        store.draft = self
        return store

    def _require(self, span: KeySpan) -> None:
        while not self._progress.reserved.covers(span):
            self._wanted = span
            self._store.slices.pause()

    def defer(self, report: Callable[[], object]) -> None:
        """Call a function at the commit."""
        self._events.append(report)

    def count_keys(self, space: Space, *, with_services: bool) -> None:
        """Reserve a database, and count the keys that other clients have added or removed until then."""
        before, services, after = thirds(space.db)
        current = self._state.spaces[space.db]
        old_client_count, old_service_count = self._key_counts[space.db]
        self._require(before)
        self._require(after)
        service_count = old_service_count
        if with_services or space.service_count <= 0:  # a flush that finds none to spare removes all keys
            self._require(services)
            service_count = current.service_count
        client_count = current.count - current.service_count
        space.service_count += service_count - old_service_count
        space.count += client_count - old_client_count + service_count - old_service_count
        self._key_counts[space.db] = (client_count, service_count)

    @property
    def wanted(self) -> KeySpan | None:
        """The span that must be reserved before the draft can continue."""
        if self._wanted is None or self._progress.reserved.covers(self._wanted):
            return None
        return self._wanted

    @property
    def can_step(self) -> bool:
        """Whether `step` would make progress."""
        return not self.is_complete and self.wanted is None

    def step(self) -> None:
        """Run one slice."""
        slices = self._store.slices
        slices.step_beside_others()
        if not slices.is_active:
            (self.reply,) = slices.continue_write()
            self.is_complete = True
            if self.is_undone and not isinstance(self.reply, ReplyError):
                self.reply = ReplyError("ERR", "transaction undone, because of an internal error in one of its scripts")

    def discard(self) -> None:
        """End the run, and free its memory."""
        self._store.slices.abandon()
        for space in self._store.all_spaces:
            self._state.discard(space.table, space.dirty)
        self._state.discard(self._base.expiries)
        self._events.clear()

    def commit(self) -> None:
        """Copy the changes into the state. It runs as the long command of the state, so that it can pause."""
        state, store = self._state, self._store
        shift = state.revision - _FIRST_REVISION
        self._report(shift)  # first, because the observers of a flush list the keys that it removes
        for source, target in zip(store.spaces, state.spaces, strict=True):
            self._copy_keys(source, target, shift)
        state.removals.merge({bucket: _shifted(version, shift) for bucket, version in store.removals.items()})
        self._progress.next_file_id = state.pages.adopt_all(store.pages)
        state.log_time.dates |= store.log_time.dates
        state.revision = store.revision + shift
        state.is_changed = False
        state.command_element_count = store.slices.entry_element_count

    def _copy_keys(self, source: Space, target: Space, shift: int) -> None:
        if source.flushed:
            target.flush(source.flushed)
        for key in self._state.slices.paced(source.dirty):
            entry = source.table[key]
            if entry is not None:
                entry.version = _shifted(entry.version, shift)
            old_expiry_ms = self._base.expiries.get(source.prefix + key)
            if source.flushed and source.flushed.covers(key):
                old_expiry_ms = None
            adopt(target, key, entry, old_expiry_ms)
            if target.ledger is not None:
                target.ledger.changed[key] = None

    def _publish(self, channel: bytes, message: bytes) -> None:
        if self._state.on_publish is not None:
            self._state.on_publish(channel, message)

    def _report(self, shift: int) -> None:
        state = self._state
        for event in state.slices.paced(self._events):
            if not isinstance(event, Change):
                event()
            elif state.on_change is not None:
                state.on_change(replace(event, revision=event.revision + shift))
