"""Locks the rows of a statement that changes too many for its keys to be in memory at once.

The keys are computed from the log and requested in parts, and the coordinator packs them. Unlike a small statement, a
large one takes all its locks even if the first answer says that a row has changed, and keeps them for its next run.
Each run is expensive, and after that the rows of this one can no longer change.

*A row is deleted while the statement waits.* Its key is then in a pack, and cannot be released alone. So each run puts
all its keys into packs of its own, and those of earlier runs are released when the statement ends. No other transaction
can take a row in between, because both packs have it. As in PostgreSQL, a row that still exists after the wait stays
locked although it no longer matches, if the other commit has listed its keys; see `keep_awaited`.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum, auto
from itertools import islice
from typing import Final

import apsw

from quorate.base.common.sql_errors import SerializationFailure
from quorate.kernel import marks
from quorate.sql.concurrent.following import MissingLogError, commits_between
from quorate.sql.concurrent.foreign_definitions import SchemaDifference, listing_of
from quorate.sql.concurrent.holder import describe_wait
from quorate.sql.concurrent.key_uses import KeyParts, KeyUses
from quorate.sql.concurrent.new_ids import lowest_new_id
from quorate.sql.concurrent.packs import in_parts
from quorate.sql.concurrent.row_keys import key_of_row, merge
from quorate.sql.concurrent.runs import StatementRun
from quorate.sql.concurrent.side_views import side_view
from quorate.sql.concurrent.transaction import PACK_KEY_COUNT, RowTransaction, current_head
from quorate.sql.concurrent.visits import RunConstraints
from quorate.sql.databases.errors import lock_timeout
from quorate.sqlbase.core import Head, RowDiffersError, View, messages

ROW_COUNT_MIN: Final = 4_000
PART_ROW_COUNT: Final = 2_500
_NEWCOMER_ROUND_COUNT: Final = 5


def is_large(run: StatementRun, obstacles: KeyParts) -> bool:
    """Return whether a run has to be locked in parts."""
    for keys in (obstacles, *run.guards.values()):
        if keys.earlier is not None:
            return True
    return len(run.changes) + len(obstacles.latest) >= ROW_COUNT_MIN


class RunValidity(Enum):
    """What the coordinator knows about the keys of a run since its snapshot."""

    UNCHANGED = auto()
    # The run took longer than the coordinator remembers, or another commit was too large to list its keys.
    UNKNOWN = auto()
    CHANGED = auto()


class LargeRunLocks:
    """Those of one run. It adds the ordinary locks that the statement has to keep to `kept`."""

    def __init__(self, tx: RowTransaction, run: StatementRun, kept: messages.Keys) -> None:
        self.validity = RunValidity.UNCHANGED
        # All answers as one: the latest head, and every changed key.
        self.answer = messages.LockAnswer(messages.Verdict.GRANTED)
        self.uses = KeyUses()
        self._tx = tx
        self._run = run
        self._kept = kept
        # The ordinary locks that are needed only if this run counts.
        self._own: messages.Keys = {}

    def maybe_get_ids(self) -> bool:
        """Get as many ids as the run has guessed. Return whether they are the same."""
        space = self._tx.space
        locks = self._tx.locks
        is_right = True
        for table, supply in self._run.ids.items():
            trail_count = len(locks.trail)
            known = space.head
            while supply.guessed:
                request = messages.LockRequest(snapshot=known.tag, keys={table.name: messages.SHARE})
                request.wanted_ids[table.name] = (min(len(supply.guessed), PART_ROW_COUNT), supply.lowest)
                answer = locks.ask_packed(request)
                self._note(answer)
                if answer.ids:
                    is_right &= supply.grant(answer.ids[table.name], answer.era)
                    space.planner.likely_ids[table.name] = supply.granted[-1] + 1
                else:  # the coordinator does not know which ids were used since that version
                    known = self._tx.head_in(answer)
                    with side_view(space.session, View(known)) as engine:
                        supply.lowest = max(supply.lowest, lowest_new_id(engine, table))
                if not answer.is_packed and len(locks.held) > messages.HELD_COUNT_MAX:
                    # The coordinator never gives an id twice. The rows are locked later, and then as a table.
                    locks.release(trail_count)
                    supply.is_locked = False
            self._kept.update(locks.trail[trail_count:])
        return is_right

    def lock_changes(self, others: messages.Keys) -> None:
        """Lock the keys of the changed rows, and some others with the same requests."""
        for keys, deferred in self._parts():
            self.lock(others | keys)
            self.uses.add({key: messages.WRITE for key in keys if "\0" not in key}, deferred)

    def lock(self, keys: messages.Keys, patience: messages.Patience = messages.Patience.WAIT) -> messages.Keys:
        """Lock some keys, which include their groups. Return busy ones if it has not got them all."""
        locks = self._tx.locks
        trail_count = len(locks.trail)
        busy: messages.Keys = {}
        for answer in self._tx.lock_part(keys, self._tx.space.head.tag, patience):
            if answer.busy and patience is messages.Patience.NOWAIT:
                raise lock_timeout(f"NOWAIT did not get {describe_wait(answer)}")
            busy |= answer.busy
            self._note(answer)
        self._own.update(locks.trail[trail_count:])
        self.note_needed(keys)
        return busy

    def note_needed(self, keys: messages.Keys) -> None:
        """Note that the run depends on some keys, which an earlier run may have locked."""
        held = self._tx.locks.held
        self._own.update((key, mode) for key, mode in keys.items() if key in held)

    def keep(self) -> KeyUses:
        """Make its locks outlast the statement, and return their uses."""
        assert self._own.keys() <= self._tx.locks.held.keys(), "a run releases none of its own locks"
        self._kept.update(self._own)
        return self.uses

    def keep_awaited(self) -> None:
        """Keep only the rows that were changed during a wait, and that the shown version still has."""
        if self.answer.has_waited and (rows := self._run.remaining_rows(self.answer.changed or {})):
            self._own = {}
            self.lock(rows)
            self.keep()

    def lock_free_rows(self, parts: KeyParts, patience: messages.Patience) -> messages.Keys:
        """Lock rows without waiting, and return the keys that the next run has to skip.

        It goes on after a refusal. Beside other writers, each new run would otherwise find another row busy.
        """
        skipped: messages.Keys = {}
        for part in parts:
            keys = part
            while busy := self.lock(keys, patience):
                skipped |= busy
                if any("\0" not in key for key in busy):
                    return skipped
                keys = _without_rows(keys, busy)
        return skipped

    def _note(self, answer: messages.LockAnswer) -> None:
        changed = answer.changed or {}
        if answer.busy or any("\0" in key for key in changed):
            self.validity = RunValidity.CHANGED
        elif answer.head is not None and self.validity is RunValidity.UNCHANGED:
            self.validity = RunValidity.UNKNOWN
        assert self.answer.changed is not None, "it begins empty"
        merge(self.answer.changed, changed)
        self.answer.busy |= answer.busy
        self.answer.has_waited |= answer.has_waited
        if answer.head is not None:
            self.answer.head = answer.head

    def _parts(self) -> Iterator[tuple[messages.Keys, messages.Keys]]:
        space = self._tx.space
        supplies = {table.name: supply for table, supply in self._run.ids.items()}
        changes = iter(self._run.changes)
        conflicts = iter(self._run.conflicts)
        conflict = next(conflicts, None)
        for start in range(0, len(self._run.changes), PART_ROW_COUNT):
            part = list(islice(changes, PART_ROW_COUNT))
            found = {}
            while conflict is not None and conflict[0] < start + len(part):
                found[conflict[0] - start] = conflict[1]
                conflict = next(conflicts, None)
            keys, deferred = space.keys_of(part, found)
            for one in part:
                if one.old is None and one.table in supplies and supplies[one.table].has_lock_of(one.new_rowid):
                    keys.pop(messages.row_key(one.table, one.new_rowid), None)
            yield keys, deferred


def _without_rows(keys: messages.Keys, busy: messages.Keys) -> messages.Keys:
    """Leave out the rows that have a busy key. The keys of referenced values follow that of their row."""
    rows: list[messages.Keys] = [{}]
    for key, mode in keys.items():
        if "\0\0" in key:
            rows.append({})
        rows[-1][key] = mode
    groups = {key: mode for key, mode in keys.items() if "\0" not in key}
    return groups | {key: mode for row in rows if row.keys().isdisjoint(busy.keys()) for key, mode in row.items()}


def lock_newcomers(tx: RowTransaction, run: StatementRun, snapshot: Head) -> None:
    """Lock the rows that others have written since a run began, in its tables, and show a version that has them.

    The next run also finds rows that have begun to match since then. If the application changes each new row again
    soon, as when an order is placed and then paid, every run would find one of them changed. Locking the table would be
    a deadlock with the writers that already wait for this statement. Rows that do not match are released at its end.
    """
    marks.hit("sql: a large statement locked new rows in advance")
    space = tx.space
    for _ in range(_NEWCOMER_ROUND_COUNT):
        keys: messages.Keys = {}
        if space.head.schema != snapshot.schema:
            return
        with suppress(MissingLogError):
            for _, changes in commits_between(space.session, snapshot.sequence, space.head.sequence):
                if len(keys) > PACK_KEY_COUNT:  # an import, whose rows are unlikely to change again
                    break
                for one in changes:
                    if one.new is not None and one.table in run.changes.tables and one.table in tx.locks.held:
                        table = space.schema.table(space.engine, one.table)
                        keys[key_of_row(table, one.new_rowid, one.new)] = messages.LOCK
        snapshot = space.head
        groups = {messages.group_of(key): messages.SHARE for key in keys}
        answers = [
            tx.locks.ask(messages.LockRequest(snapshot=snapshot.tag, keys=groups | part)) for part in in_parts(keys)
        ]
        if all(one.head is None for one in answers):
            return
        tx.show_current()


def maybe_carry_over(tx: RowTransaction, run: StatementRun) -> bool:
    """Validate a run that has all its locks by the values of its rows, and continue on the current version.

    Another run would take as long, so the coordinator would again know nothing about its snapshot.
    """
    space = tx.space
    head = current_head(space.session)
    if not (run.plan.logs_all_locks and run.can_be_moved):
        return False
    if head.schema != space.head.schema:
        difference = SchemaDifference(space.planner.schema.listing, listing_of(space.session, head))
        if difference.replaced_functions & tx.functions.called:
            return False
        if difference.concerns([*run.plan.tables, *run.changes.tables]):
            return False
    constraints = RunConstraints(space, run)
    try:
        run.show_on(head)
        constraints.check()
    except SerializationFailure, sqlite3.IntegrityError, apsw.ConstraintError, RowDiffersError:
        return False
    marks.hit("sql: a large statement was validated by its rows")
    return True
