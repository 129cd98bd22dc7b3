"""The parked command of a store, and the commands that must wait for it.

State       At most one parked command, its reserved keys, and the halted origins. All are rows, so they travel with
            checkpoints, snapshots and backups. Only the draft belongs to one node.
Invariants  A reserved key does not change until the command ends. The command changes the state only in COMMIT. After
            a deferred command, no command of its origin runs before an entry with RESUME.
"""

from collections.abc import Callable, Sequence
from copy import deepcopy
from functools import partial
from typing import Final

import msgspec

from quorate.base.common.commands import Command, TransactionBody, transaction_body
from quorate.base.common.deferrals import Reason, ReservedError, deferred
from quorate.base.common.reply import RESERVED, Reply, ReplyError
from quorate.kernel import marks
from quorate.node.store import decisions
from quorate.node.store.command import all_keys
from quorate.node.store.commands.tenures import fenced, is_held
from quorate.node.store.parking import records
from quorate.node.store.parking.draft import Draft
from quorate.node.store.parking.entries import adopt
from quorate.node.store.parking.records import Parked, Progress
from quorate.node.store.parking.spans import KeySpan, KeySpans, single
from quorate.node.store.state.eviction_ledger import write_row
from quorate.node.store.state.parts import StoreParts
from quorate.node.store.state.slices import NeedsSlicesError
from quorate.node.store.state.space import Space

# An origin is one run of a node. One that has stopped never resumes, so the oldest are forgotten.
_HALTED_COUNT_MAX: Final = 256
_AWAITED_COUNT_MAX: Final = 1_000
_GRACE_MS: Final = 1_000
_UNRESERVED: Final = ReplyError("ERR", "the command was undone, because the leader had not reserved all of its keys")


def _conditions(command: Command) -> TransactionBody:
    body = transaction_body(command.args) if command.args[0] == b"QUORATE.EXEC" else None
    return body or TransactionBody([], [])


class Parking:
    """See the module."""

    def __init__(self, store: StoreParts) -> None:
        self._store = store
        self.parked: Parked | None = None
        self.progress = Progress()
        # Whether the remaining commands of the current entry are skipped.
        self.is_skipping = False
        # The nodes that have reported a complete draft. No result depends on them, so they are not stored.
        self.ready_nodes: list[int] = []
        self._draft: Draft | None = None

    def open(self) -> None:
        """Read the rows from the last checkpoint."""
        store = self._store
        if store.limits.system_database is None:
            return
        if data := store.system_space.value(records.PROGRESS_ROW, bytes):
            self.progress = msgspec.msgpack.decode(data, type=Progress)
        if data := store.system_space.value(records.PARKED_ROW, bytes):
            self.parked = msgspec.msgpack.decode(data, type=Parked)
            store.reserved = self.progress.reserved

    def _save(self, name: bytes, record: Parked | Progress | None) -> None:
        system = self._store.system_space
        data = None if record is None else msgspec.msgpack.encode(record)
        write_row(system, name, data, existed=system.peek(name) is not None)

    @property
    def parked_id(self) -> int:
        """The id of the parked command; 0 if there is none."""
        return 0 if self.parked is None else self.parked.id

    def draft(self) -> Draft:
        """Return this node's run of the parked command."""
        assert self.parked is not None, "a command is parked"
        if self._draft is None:
            self._draft = Draft(self._store, self.parked, self.progress)
        return self._draft

    def discard_draft(self) -> None:
        """Free the draft, if there is one."""
        if self._draft is not None:
            self._draft.discard()
            self._draft = None

    # -- commands of clients --------

    def begin_entry(self, commands: Sequence[Command]) -> None:
        """Decide whether the commands of an entry run. Call it before the entry changes any key."""
        store = self._store
        if self.parked is not None and store.log_time.step_count != self.parked.log_time.step_count:
            self.run_again()
        halted_index = self.progress.halted.get(store.origin)
        self.is_skipping = halted_index is not None
        if halted_index is None:
            return
        if Command(store.system_space.db, records.step(records.RESUME, halted_index)) in commands:
            self.is_skipping = False
            del self.progress.halted[store.origin]
            self._save(records.PROGRESS_ROW, self.progress)

    def defer(self, reason: Reason) -> Reply:
        """Halt the origin of the entry, and return the reply for the current command."""
        halted = self.progress.halted
        if not self.is_skipping:
            self.is_skipping = True
            halted[self._store.origin] = self._store.applied_index
            if len(halted) > _HALTED_COUNT_MAX:
                del halted[next(iter(halted))]
            self._save(records.PROGRESS_ROW, self.progress)
        return deferred(reason, self.parked_id, halted[self._store.origin])

    def skip(self, command: Command) -> Reply:
        """Return the reply for a command of a halted origin.

        One that names a reserved key is told so now. Otherwise each of many such clients would halt the origin again.
        """
        store = self._store
        if command.db == store.system_space.db:
            if command.args[:1] == [decisions.ADVANCE]:  # restores rely on each one in the log, and it may be repeated
                store.run(command)
        elif self.parked is not None and command.key is None and command.args and 0 <= command.db < len(store.spaces):
            for key in all_keys(command):
                if self.progress.reserved.has(stored_key := bytes((command.db,)) + key):
                    return self.wait(command, ReservedError(stored_key))
        return self.defer(Reason.SKIPPED)

    def wait(self, command: Command, cause: ReservedError) -> Reply:
        """Return the reply for a command that needs a reserved key."""
        marks.hit("store: a write met a reserved key")
        stored_key, awaited = cause.stored_key, self.progress.awaited
        if stored_key is not None and len(awaited) < _AWAITED_COUNT_MAX and stored_key not in awaited:
            entry = self._store.spaces[stored_key[0]].peek(stored_key[1:])
            if entry is not None and entry.expires_ms > self._store.time_ms:
                awaited.append(stored_key)
                self._save(records.PROGRESS_ROW, self.progress)
        return self.defer(Reason.RESERVED) if command.key is None else RESERVED

    def park(self, command: Command) -> Reply:
        """Return the reply for a command that is too expensive for one piece, and park it if it is its turn."""
        store = self._store
        if self.parked is not None or store.log_time.sweeps:  # a sweep would change the expiry of reserved keys
            return self.defer(Reason.QUEUED) if command.key is None else RESERVED
        self.parked = Parked(
            store.applied_index,
            command,
            store.time_ms,
            deepcopy(store.log_time),
            [(space.count - space.service_count, space.service_count) for space in store.spaces],
            [db for db in store.eviction.ledgers if store.eviction.is_full(db)],
        )
        for watch in _conditions(command).watches:
            self.progress.reserved.add(single(bytes((watch.db,)) + watch.key))
        store.reserved = self.progress.reserved
        self._save(records.PARKED_ROW, self.parked)
        store.on_parked_step()
        return self.defer(Reason.RUNNING)

    # -- commands of nodes --------

    def run(self, args: list[bytes]) -> Reply:
        """Apply a `records.STEP`; return 1 if it had an effect. COMMIT becomes the long command of the store."""
        store, parked = self._store, self.parked
        if parked is None or args[2:3] != [b"%d" % parked.id]:
            return 0
        match [args[1], *args[3:]]:
            # While removals are behind, the span may hold keys that readers have seen expire since the command was
            # parked. They would be alive in the draft, so the leader has to ask again.
            case [records.RESERVE, start, end] if start < end and not store.is_expiry_behind:
                self.progress.reserved.add(KeySpan(start, end))
                self._save(records.PROGRESS_ROW, self.progress)
            case [records.READY, node]:
                self.ready_nodes.append(int(node))
            case [records.ABANDON, code, text]:
                self._answer(parked, partial(ReplyError, code.decode(), text.decode()))
            case [records.COMMIT] if store.slices.is_running:
                self._answer(parked, partial(self._commit, parked))
            case [records.COMMIT]:
                raise NeedsSlicesError
            case _:
                return 0
        store.on_parked_step()
        return 1

    def _commit(self, parked: Parked) -> Reply:
        store = self._store
        for hold in _conditions(parked.command).holds:
            if not is_held(store.system_space, hold.name, hold.epoch):
                return fenced(hold.name, hold.epoch).reply
        draft = self.draft()
        while draft.can_step:
            draft.step()
            store.slices.pause()
        if not draft.is_complete:
            return _UNRESERVED
        if not draft.is_undone:
            store.reserved = None
            draft.commit()
        return draft.reply

    def _answer(self, parked: Parked, run: Callable[[], Reply]) -> None:
        """End the command. If its session is gone or has a later request, `run` is not called."""
        store, key = self._store, parked.command.key
        self._end(parked, run() if key is None else store.sessions.apply_once(key, run, store.format))

    def run_again(self) -> None:
        """Undo the parked command, if there is one, because its inputs change. Its node submits it again."""
        if self.parked is not None:
            self._end(self.parked, deferred(Reason.QUEUED))

    def _end(self, parked: Parked, reply: Reply) -> None:
        store = self._store
        store.reserved = None
        for stored_key in self.progress.awaited:
            self._keep_alive(store.spaces[stored_key[0]], stored_key[1:])
        store.expiries.release()
        self.discard_draft()
        self.parked = None
        self.ready_nodes = []
        self.progress.reserved = KeySpans()
        self.progress.awaited = []
        self._save(records.PARKED_ROW, None)
        self._save(records.PROGRESS_ROW, self.progress)
        store.on_parked_end(parked.id, parked.command, reply)

    def _keep_alive(self, space: Space, key: bytes) -> None:
        """Give the write that has waited for a key the time to find it. It may be the renewal of a lock."""
        entry = space.peek(key)
        until_ms = self._store.time_ms + _GRACE_MS
        if entry is not None and 0 < entry.expires_ms < until_ms:
            adopt(space, key, msgspec.structs.replace(entry, expires_ms=until_ms), entry.expires_ms)

    def check_invariants(self) -> None:
        """Assert what holds between two commands."""
        store, bounds = self._store, self.progress.reserved.bounds
        assert bounds == sorted(set(bounds)) and len(bounds) % 2 == 0, "the reserved spans are disjoint"
        if self.parked is None:
            assert not bounds and store.reserved is None, "only a parked command reserves keys"
            assert self._draft is None, "a draft belongs to a parked command"
        else:
            assert store.reserved is self.progress.reserved or store.slices.is_active, "writes meet the reservations"
            assert not store.log_time.sweeps, "no sweep changes reserved keys"
