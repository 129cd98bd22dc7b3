"""Runs a statement that writes or locks rows on the shown version, in a savepoint, and finds the keys that it needs."""

import contextlib
import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import zip_longest
from operator import attrgetter
from typing import Any, Final

import apsw
import msgspec

from quorate.sql.concurrent.busy_rows import BusyRows
from quorate.sql.concurrent.holder import LockHolder
from quorate.sql.concurrent.key_uses import PART_KEY_COUNT, KeyParts
from quorate.sql.concurrent.new_ids import IdSupply, lowest_new_id
from quorate.sql.concurrent.orphans import Orphans
from quorate.sql.concurrent.plans import Plan
from quorate.sql.concurrent.row_keys import KEY_SHARERS, add_referenced, key_of_row
from quorate.sql.concurrent.spooled import KEY_BYTES, RowLog, SpooledList
from quorate.sql.concurrent.spooled_rows import CollectedRows, RowsByNumber, collected, joined
from quorate.sql.concurrent.temporary_tables import RunUndo
from quorate.sql.concurrent.workspace import Stop, Workspace, is_about_foreign_key
from quorate.sql.dbapi.statements import Steps
from quorate.sqlbase.core import (
    Head,
    RowChange,
    Schema,
    TableFacts,
    Values,
    broken_reference,
    children_clause,
    identity_of,
    messages,
    quoted,
    read_row,
    removed_parents,
)

_REFUSAL_COUNT_MAX: Final = 20
_CONFLICTS: Final = msgspec.msgpack.Decoder(list[tuple[int, messages.Keys]])


class UnloggableError(Exception):
    """The changes of a statement cannot be recorded. It has had no effect."""


class StatementRun:
    """One statement, for each of some sets of parameters. `start` may follow `undo` any number of times."""

    def __init__(self, space: Workspace, plan: Plan, items: Sequence[Any], steps: Steps | None = None) -> None:
        self.plan = plan
        self.ids = {table: IdSupply() for table in (plan.inserted, *plan.renumbered) if table is not None}
        # The keys that SKIP LOCKED has found busy, with the modes of their holders.
        self.busy: messages.Keys = {}
        # Set once it has been refused several times.
        self.busy_rows: BusyRows | None = None
        self._refusal_count = 0
        # The outcome of the latest run.
        self.changes = RowLog()
        # Only for a mixed run; see `temporary_tables.py`.
        self.temporary_changes: RowLog | None = None
        self.rows: CollectedRows = []
        self.count = 0
        self.took_s = 0.0
        self.error: Exception | None = None
        # The keys for its locking clauses, by their patience.
        self.guards: dict[messages.Patience, KeyParts] = {}
        # The keys of the rows that an upsert has found, by the positions of their locks among the changes.
        self.conflicts = SpooledList(_CONFLICTS)
        # The rows of FOR KEY SHARE, if there are any.
        self.key_shared: RowLog | None = None
        self._space, self._items = space, items
        self._steps = steps
        self._has_run = False
        self._locked: dict[tuple[int, Values], None] = {}
        # What `undo` restores; None while there is no savepoint.
        self._before: tuple[int, int] | None = None

    def start(self, *, guesses_ids: bool = True, text: str = "") -> None:
        """Run it. An error that depends on the rows is an outcome; any other is raised."""
        space = self._space
        self._start(text, guesses_ids=guesses_ids)
        if self.error is not None and space.may_be_miscounted(self.error) and self._has_changes:
            self.undo()
            if space.holds_after(self.changes, self._has_no_orphan):
                with space.without_refusals():
                    self._start(text, guesses_ids=guesses_ids)

    @property
    def _has_changes(self) -> bool:
        return bool(self.changes or self.temporary_changes)

    def _has_no_orphan(self) -> bool:
        space = self._space
        return not broken_reference(space.engine, space.planner.schema, self.changes, space.is_immediate)

    def _start(self, text: str, *, guesses_ids: bool) -> None:
        space, engine, recorder, plan = self._space, self._space.engine, self._space.recorder, self.plan
        for table, supply in self.ids.items():
            if table is plan.inserted and plan.takes_one_id and len(supply.granted) >= len(self._items):
                supply.begin_run(0, 0)  # it will guess none
            else:
                likely = space.planner.likely_ids.get(table.name, 0) if guesses_ids else 0
                supply.begin_run(lowest_new_id(engine, table), likely)
        space.run("SAVEPOINT statement")
        self._before = (engine.last_insert_rowid(), engine.total_changes() - space.uncounted)
        self.rows, self.count, self.error, self.guards, self._locked = [], 0, None, {}, {}
        if self._has_run:
            self.changes = RowLog()
            self.conflicts.cut(0)
            self.key_shared = None
        self._has_run = True
        if plan.writes_temporary:
            self.temporary_changes = recorder.temporary_changes = RowLog()
            if space.branch is None:  # a branch never replays its own rows
                space.temporary.begin_run()
        recorder.changes, recorder.has_failed, recorder.run = self.changes, False, self
        checks_keys = self._steps is None or not self._steps.postpones_keys
        try:
            for parameters in self._items:
                first = len(self.changes)
                if self._steps is None:
                    rows = collected(engine.execute(text or plan.text, parameters))
                    count = engine.changes()
                else:
                    rows, count = self._steps(plan.text, parameters)
                if rows:
                    self.rows = joined(self.rows, rows)
                self.count += count
                space.deferrals.check_statement(engine)
                # In SQLite's count, an old orphan that goes cancels a new one.
                if checks_keys and plan.has_foreign_keys and not recorder.has_failed:
                    space.check_references(self.changes.between(first))
            if checks_keys and self.temporary_changes:
                orphans = Orphans(space)
                self.add_temporary_orphans(orphans)
                orphans.check(space.is_immediate)
            if checks_keys and space.has_own_timing and not (text or recorder.has_failed):
                space.check_immediate(self.changes)
            if plan.has_virtual_tables:  # makes their modules write what they have in memory
                last_id = engine.last_insert_rowid()
                space.run("SAVEPOINT modules; RELEASE modules")
                engine.set_last_insert_rowid(last_id)
        except (apsw.ConstraintError, apsw.SQLError, apsw.MismatchError, apsw.TooBigError, sqlite3.Error) as error:
            if space.file.failure is not None:
                raise
            self.error = error
        finally:
            recorder.changes = recorder.temporary_changes = recorder.run = None
        # The log cannot tell which rows stay after FAIL.
        if recorder.has_failed or (
            plan.may_fail_halfway and self._has_changes and isinstance(self.error, apsw.ConstraintError)
        ):
            raise UnloggableError
        if plan.renumbered:
            self._renumber()
        if plan.outer:
            self._lock_result()

    def add_temporary_orphans(self, orphans: Orphans) -> None:
        """Add the rows of temporary tables that it has left without their parents."""
        if self.temporary_changes and self._space.has_foreign_keys:
            orphans.add_from(self._space.schema_of("temp"), self.temporary_changes)

    def keep(self) -> None:
        """End its savepoint."""
        if self._before is not None:
            self._space.run("RELEASE statement")
            self._before = None
            if self.plan.writes_temporary:
                self._space.temporary.end_run()

    def stops_at(self, length: int) -> list[Stop]:
        """Return what sets its savepoint again in a replay, if its changes begin at this length of the log."""
        if self._before is None:
            return []
        return [(length, partial(self._space.run, "SAVEPOINT statement"))]

    @property
    def can_be_moved(self) -> bool:
        """Whether `show_on` works. A branch cannot restore an image of temporary tables."""
        return not self.plan.writes_temporary or self._space.branch is None

    def show_on(self, head: Head) -> None:
        """Show the log and the changes of the latest run on another version. `undo` and `keep` still apply."""
        space = self._space
        assert self.can_be_moved, "a replay would lose its changes of temporary tables"
        if self.plan.writes_temporary:
            space.reset()
        else:
            space.run("ROLLBACK TO statement; RELEASE statement")
        try:
            space.move(head)
        finally:
            if space.engine.in_transaction:
                space.run("SAVEPOINT statement")
        space.replay(self.changes)
        space.replayed_count += len(self.changes)

    def undo(self) -> None:
        """Take back the latest run, if it was not kept."""
        if self._before is not None:
            space, (last_id, count), self._before = self._space, self._before, None
            if space.temporary.run_undo is RunUndo.IMAGE:
                space.reset()
            elif space.engine.in_transaction:
                space.run("ROLLBACK TO statement; RELEASE statement")
            space.temporary.undo_run()
            space.engine.set_last_insert_rowid(last_id)
            space.uncounted = space.engine.total_changes() - count

    @property
    def is_decided_by_keys(self) -> bool:
        """Whether the outcome is the same on every version in which its keys are unchanged."""
        found_count = len(self.rows) if self.plan.outer else self.count
        return self.error is None and (self.plan.is_blind or (self.plan.is_by_key and found_count == len(self._items)))

    @property
    def has_steps(self) -> bool:
        """Whether it is more than one statement of SQLite, or a part of a write that fires triggers."""
        return self._steps is not None

    @property
    def outcome(self) -> object:
        """What the application can tell of the latest run."""
        return (self.changes, self.rows) if self.error is None else str(self.error)

    def is_repeated(self, outcome: object) -> bool:
        """Return whether a run on the shown state has the same outcome. It is taken back."""
        return self.maybe_repeat() and self.outcome == outcome

    def maybe_repeat(self) -> bool:
        """Run it with the earlier results of functions, and take it back. Return False if it needs other ones."""
        try:
            self.start()
        except LookupError:  # see `ReadLog.recorded`
            return False
        finally:
            self.undo()
        return True

    def log_entries(self) -> RowLog:
        """Return its changes, without the lock of a row that an upsert has then updated."""
        if not self.conflicts:
            return self.changes
        entries = RowLog()
        row_of = attrgetter("table", "old_rowid", "old")
        for one, after in zip_longest(self.changes, self.changes.between(1)):
            if not (one.is_lock and after is not None and row_of(one) == row_of(after)):
                entries.add(one)
        return entries

    def remaining_rows(self, among: messages.Keys) -> messages.Keys:
        """Return those of some keys whose rows the latest run has found, and that the shown version still has.

        The rows of an upsert do not count. It needs one only if the next run finds it again.
        """
        upserted = {key for _, found in self.conflicts for key in found if key in among}
        among = {key: mode for key, mode in among.items() if key not in upserted}
        engine, schema, keys = self._space.engine, self._space.planner.schema, dict[str, int]()
        for change in self.changes if among else ():
            table, old = schema.table(engine, change.table), change.old
            if old is not None and (key := key_of_row(table, change.old_rowid, old)) in among:
                with contextlib.suppress(UnicodeDecodeError):
                    if read_row(engine.cursor(), table, identity_of(table, change.old_rowid, old)):
                        keys |= {table.name: messages.SHARE, key: messages.LOCK}
        return keys

    # -- ids --------

    def new_id(self, given: Any) -> Any:
        """See `Recorder`."""
        assert self.plan.inserted is not None, "only a rewritten INSERT calls it"
        return self.ids[self.plan.inserted].take(given)

    def _renumber(self) -> None:
        tables = {table.name: table for table in self.plan.renumbered}
        moved: defaultdict[str, RowsByNumber] = defaultdict(RowsByNumber)
        renumbered = RowLog()
        first_ids = RowLog()
        for change in self.changes:
            if (table := tables.get(change.table)) is None:
                renumbered.add(change)
                continue
            if change.old is None and (new_id := self.ids[table].take(None)) not in (None, change.new_rowid):
                moved[table.name][change.new_rowid] = (new_id,)
                first_ids.add(RowChange(table.name, 0, None, change.new_rowid, ()))
            if change.old_rowid in moved.get(table.name, ()):
                (change.old_rowid,) = moved[table.name][change.old_rowid]
            if change.new_rowid in moved.get(table.name, ()):
                (change.new_rowid,) = moved[table.name][change.new_rowid]
            change.old = change.old and _with_id(table, change.old, change.old_rowid)
            change.new = change.new and _with_id(table, change.new, change.new_rowid)
            renumbered.add(change)
        self.changes = renumbered
        if not moved or self.error is not None:
            return
        if self.plan.writes_temporary:  # a rollback would lose those changes
            self._move_rows(first_ids, moved)
        else:
            self._space.run("ROLLBACK TO statement")
            self._space.replay(self.changes)

    def _move_rows(self, inserts: RowLog, moved: dict[str, RowsByNumber]) -> None:
        """Give inserted rows their new ids. All are removed first, because one may get the old id of another."""
        space = self._space
        cursor = space.engine.cursor()
        rows = RowLog()
        with space.without_effects():
            for insert in inserts:
                table = space.planner.schema.table(space.engine, insert.table)
                if (values := read_row(cursor, table, (insert.new_rowid,))) is None:
                    continue  # a cascade or REPLACE has removed it
                (new_id,) = moved[table.name][insert.new_rowid]
                cursor.execute(
                    f"DELETE FROM main.{quoted(table.name)} WHERE {table.identity[0]} = ?", (insert.new_rowid,)
                )
                rows.add(RowChange(table.name, new_id, None, new_id, _with_id(table, values, new_id)))
        space.replay(rows)

    # -- locking clauses --------

    def _lock_result(self) -> None:
        width = len(self.plan.columns)
        for row in self.rows:
            start = width
            for number in self.plan.outer:
                self.lock(number, row[start : (start := start + len(self.plan.targets[number].table.identity))])
        self.rows = collected(row[:width] for row in self.rows)

    def _guard(self, number: int, identity: Values) -> tuple[RowChange | None, messages.Keys]:
        """Return the entry of the log and the keys for a row; none for the empty side of an outer join."""
        table, row_mode, reference_mode, *_ = self.plan.targets[number]
        try:
            values = read_row(self._space.engine.cursor(), table, identity)
        except UnicodeDecodeError:
            raise UnloggableError from None
        if values is None:
            return None, {}
        entry = RowChange(table.name, 0 if table.primary_key else identity[0], values, 0, None, is_lock=True)
        keys = {table.name: messages.SHARE}
        referenced = list(removed_parents(table, entry)) if reference_mode else []
        if referenced and not row_mode:
            keys[table.name + KEY_SHARERS] = messages.SHARE
        if row_mode or not referenced:
            keys[key_of_row(table, entry.old_rowid, values)] = row_mode or messages.SHARE
        add_referenced(keys, referenced, reference_mode)
        if reference_mode == messages.LOCK:
            self._space.planner.keys.add_referable(keys, self._space.engine, table, values)
        return entry, keys

    def lock(self, number: int, identity: Values) -> bool:
        """See `Recorder`."""
        if self.plan.targets[number].is_conflict:
            entry, keys = self._guard(number, identity)
            assert entry is not None, "SQLite has just found the row"
            self.conflicts.append((len(self.changes), keys), KEY_BYTES * (3 + len(keys)))
            self.changes.add(entry)
        elif (number, identity) not in self._locked:
            entry, keys = self._guard(number, identity)
            if entry is not None:
                if len(self._locked) >= PART_KEY_COUNT:  # to lock a row twice only takes longer
                    self._locked.clear()
                self._locked[number, identity] = None
                self.guards.setdefault(self.plan.targets[number].patience, KeyParts()).add(keys)
                if self.plan.targets[number].row_mode:
                    self.changes.add(entry)
                else:  # others may change the row, except for its keys
                    self.key_shared = self.key_shared or RowLog()
                    self.key_shared.add(entry)
        return True

    def skip(self, busy: messages.Keys, locks: LockHolder) -> None:
        """Make the next run skip some rows, and wait for the tables among the keys."""
        self.busy |= {key: mode for key, mode in busy.items() if "\0" in key}
        self._refusal_count += 1
        if self._refusal_count == _REFUSAL_COUNT_MAX:
            self.busy_rows = BusyRows(locks)
        if tables := {key: messages.SHARE for key in busy if "\0" not in key}:
            locks.ask(messages.LockRequest(keys=tables))

    def is_free(self, number: int, identity: Values) -> bool:
        """See `Recorder`."""
        keys = self._guard(number, identity)[1] if self.busy else {}
        if self.busy_rows is not None:
            for key, mode in keys.items():
                self.busy |= self.busy_rows.near(key, mode)
        return not any(max(mode, self.busy[key]) >= messages.LOCK for key, mode in keys.items() if key in self.busy)

    # -- rows that are in the way --------

    def obstacles(self) -> KeyParts:
        """Return the keys of the rows that the latest run has failed or skipped for. Another one may be removing them.

        The rows that it could not update, because of a duplicate, have the mode WRITE. It needs the state before the
        statement.
        """
        space = self._space
        keys = KeyParts()
        found: Iterable[RowChange] = ()
        schema = space.planner.schema
        if self.error and is_about_foreign_key(self.error):
            found = self._children()
        elif self.plan.displacing_text:
            probe = StatementRun(space, self.plan, self._items)
            with space.without_effects(), contextlib.suppress(UnloggableError):
                uncounted = space.uncounted
                try:
                    probe.start(text=self.plan.displacing_text)
                finally:
                    probe.undo()
                    space.uncounted = uncounted
            found = (one for one in probe.changes if one.new is None and not schema.owner_of(one.table))
            # Another transaction may also be changing or deleting the row that was to be updated.
            for one in probe.changes if self.error else ():
                if one.old and one.new:
                    row = key_of_row(schema.table(space.engine, one.table), one.old_rowid, one.old)
                    keys.add({one.table: messages.SHARE, row: messages.WRITE})
            # Or it may be inserting the row that ON CONFLICT would find before the duplicate.
            if self.error and self.plan.is_lenient:
                for insert in (one for one in probe.changes if one.old is None):
                    proposed, _ = space.planner.keys.of_changes(space.engine, [insert], with_references=False)
                    keys.add(dict.fromkeys(proposed, messages.PASS))
        for one in found:
            row = key_of_row(schema.table(space.engine, one.table), one.old_rowid, one.old or ())
            keys.add({one.table: messages.PASS, row: messages.PASS})
        return keys

    def name_foreign_key(self) -> None:
        """Add the key to an error that is about one. It needs the state before the statement."""
        if self._space.file.has_library and str(self.error).startswith("FOREIGN KEY"):
            self._space.holds_after(self.changes, lambda: _name_foreign_key(self._space, self.error, self.changes))

    def _children(self) -> list[RowChange]:
        engine, schema, found = self._space.engine, self._space.planner.schema, []
        for change in self.changes.between(0, messages.ROW_COUNT_MAX):
            for key, values in removed_parents(schema.table(engine, change.table), change):
                if (child := schema.table(engine, key.child)).is_loggable:
                    query = f"SELECT {child.identity[0]}, * {children_clause(key)} LIMIT 1"
                    found += [RowChange(key.child, row[0], row[1:], 0, None) for row in engine.execute(query, values)]
        return found


def _with_id(table: TableFacts, row: Values, rowid: int) -> Values:
    if table.alias is None:
        return row
    return (*row[: table.alias.place], rowid, *row[table.alias.place + 1 :])


def _name_foreign_key(space: Workspace, error: object, changes: RowLog) -> bool:
    """Add to an error what SQLite does not say. It needs the state with the refused changes."""
    key = broken_reference(space.engine, Schema(space.engine), changes, space.deferrals.is_immediate)
    vars(error)["_foreign_keys"] = [key] if key else []
    return True


def find_foreign_key(space: Workspace, error: Exception, text: str, parameters: Any) -> None:
    """Name the key that a statement without a log has violated, by a trial run in which all keys are deferred."""

    def try_deferred() -> bool:
        recorder, changes = space.recorder, RowLog()
        space.engine.pragma("defer_foreign_keys", 1)
        recorder.changes = changes
        try:
            space.engine.execute(text, parameters).fetchall()
        finally:  # this clears SQLite's count of violations, which the rollback then restores
            recorder.changes = None
            space.engine.pragma("defer_foreign_keys", int(space.defers_all))
        return _name_foreign_key(space, error, changes)

    with space.without_effects(is_needed=False), contextlib.suppress(sqlite3.DataError):
        space.holds_after(RowLog(), try_deferred)
