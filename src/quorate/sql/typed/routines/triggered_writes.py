"""Runs a write that fires triggers, in PostgreSQL's order (chapter 39.1 of its manual, and `trigger.c`).

1. A query locks the rows and computes their new values. Only this step sees the changes of concurrent transactions.
2. Each row passes its BEFORE triggers, and is written. Rows wait for a batch, unless a trigger could notice that.
3. A queue runs the foreign keys and the AFTER triggers of each row, and then those of the statement. A referential
   action is such a write again, and adds to the end of the same queue.
"""

import sqlite3
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import groupby
from typing import Any, Final, NamedTuple

from quorate.sql.concurrent.spooled import RowLog
from quorate.sql.concurrent.spooled_rows import CallQueue, CollectedRows, RowsByNumber, SpooledRows
from quorate.sql.dbapi.results import Outcome
from quorate.sql.typed.dependencies import StatementDependencies
from quorate.sql.typed.facts import Role
from quorate.sql.typed.local_times import in_zone
from quorate.sql.typed.referential_actions import KeyLink
from quorate.sql.typed.routines.bindings import late_mark, transition_table
from quorate.sql.typed.routines.firing import EventKind, TriggerEvent, fire, is_deferred, is_due, reaches_of, watches
from quorate.sql.typed.routines.row_checks import checks_of, given_row
from quorate.sql.typed.routines.row_writes import (
    RowSteps,
    WrittenRow,
    hold_definition,
    reserve_ids,
    run_query,
    transaction_of,
    write_rows,
)
from quorate.sql.typed.routines.site import Services
from quorate.sql.typed.routines.variables import TransitionTable
from quorate.sql.typed.routines.write_plans import NEXT_ID, ROWID, WritePlan
from quorate.sql.typed.row_notes import affected_twice
from quorate.sql.typed.schema.errors import violation
from quorate.sql.typed.schema.identities import rowid_column
from quorate.sqlbase.core import RowChange, Values, folded, quoted
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.syntax.routine_model import TriggerDefinition
from quorate.sqlbase.syntax.schema_model import TableDefinition, listed
from quorate.sqlbase.syntax.schema_texts import mentioned
from quorate.sqlbase.values import sql_error

_BATCH_COUNT: Final = 1_000
# In PostgreSQL, foreign keys are triggers too. This name gives them their place among the others.
_KEY_TRIGGERS: Final = "RI_ConstraintTrigger"


def require_plain_rows(table: TableDefinition) -> None:
    """Refuse a table whose rows cannot be written one by one."""
    if "rowid" in table.stored or table.column(ROWID) or any(one.stored.is_virtual for one in table.columns):
        raise unsupported(f'a trigger function that concerns "{table.name}", which has virtual columns or no rowid,')


@dataclass(eq=False, slots=True)
class _Changed:
    """The rows of one table and verb. Later actions add to them, until a trigger has seen them."""

    changes: RowLog = field(default_factory=RowLog)
    has_begun: bool = False
    # The number of statements and actions that have ended.
    write_count: int = 0
    seen: tuple[TransitionTable, TransitionTable] | None = None


class TriggerQueue:
    """Step 3, for one statement."""

    def __init__(self, services: Services, dependencies: StatementDependencies) -> None:
        self.services = services
        self.dependencies = dependencies
        self.schema = dependencies.schema
        self._waiting = CallQueue()
        self._changed: dict[tuple[str, str], _Changed] = {}

    def run(self, plan: WritePlan, values: Sequence[Any]) -> Outcome:
        """Run a statement with all that follows from it."""
        engine = self.services.space.engine
        outcome = _TableWrite(self, plan, values).run()
        last_id = engine.last_insert_rowid()
        while self._waiting:
            self._waiting.run_next()
        engine.set_last_insert_rowid(last_id)
        return outcome

    def changed(self, table: str, verb: str) -> _Changed:
        """Return what a write adds its rows to."""
        if (table, verb) not in self._changed or self._changed[table, verb].seen:
            self._changed[table, verb] = _Changed()
        return self._changed[table, verb]

    def add_events(self, events: list[TriggerEvent], changed: _Changed) -> None:
        """Add the AFTER triggers of a row."""
        for trigger, table, verb, old, new in events:
            kind = EventKind(trigger, table, verb)
            if is_deferred(self.services, trigger):
                transaction_of(self.services).trigger_events.add(kind, old, new)
            else:
                self._waiting.add(self._fire, (kind, changed), old, new)

    def end_write(self, events: Iterable[TriggerEvent], changed: _Changed) -> None:
        """Add the AFTER STATEMENT triggers. They replace those of earlier actions that have not fired."""
        changed.write_count += 1
        for event in events:
            kind = EventKind(event.trigger, event.table, event.verb)
            self._waiting.add(self._fire_if_last, (kind, changed), (changed.write_count,))

    def _fire_if_last(self, subject: tuple[EventKind, _Changed], write: Values) -> None:
        _, changed = subject
        if write == (changed.write_count,):
            self._fire(subject, None, None)

    def _fire(self, subject: tuple[EventKind, _Changed], old: Values | None, new: Values | None) -> None:
        kind, changed = subject
        trigger = kind.trigger
        tables = {}
        if trigger.old_table or trigger.new_table:
            columns = kind.table.columns.values()
            parts = self.services.state.transition_parts
            changed.seen = changed.seen or (
                transition_table(columns, (one.old for one in changed.changes if one.old), parts),
                transition_table(columns, (one.new for one in changed.changes if one.new), parts),
            )
            tables = {folded(trigger.old_table): changed.seen[0], folded(trigger.new_table): changed.seen[1]}
        fire(self.services, kind.event(old, new), tables)

    def add_duplicates(self, rows: Mapping[str, Iterable[int]]) -> None:
        """Add the check of deferrable unique constraints."""
        for constraint, rowids in rows.items():
            self._waiting.add(self._check_duplicates, constraint, tuple(rowids))

    def _check_duplicates(self, constraint: str, rowids: Values) -> None:
        space = self.services.space
        space.deferrals.check(space.engine, {constraint: set(rowids)}, with_deferred=False)

    def add_keys(self, change: RowChange) -> None:
        """Add the actions and checks of the foreign keys for a row."""
        links = self.schema.links.of_table(change.table)
        for link, old, new in links.removed_keys(change.old, change.new):
            self._waiting.add(self._act, link, old, new)
        for link, values in links.added_references(change.old, change.new):
            self._waiting.add(self._check, link, values)

    def _act(self, link: KeyLink, old: Values, new: Values | None) -> None:
        action = link.constraint.on_delete if new is None else link.constraint.on_update
        if action == "restrict":
            self._refuse_rows(link, link.has_child, old)
            return
        if action != "no action":
            with self.services.in_trigger():
                _TableWrite(self, self._action_plan(link, action, is_deleted=new is None), old + (new or ())).run()
        # PostgreSQL would leave an orphan if a trigger skips the action. The nodes accept no such commit.
        self._check(link, old)

    def _action_plan(self, link: KeyLink, action: str, *, is_deleted: bool) -> WritePlan:
        child = self.schema.relation(folded(link.key.child))
        assert child is not None, "it has the key"
        if action == "cascade" and is_deleted:
            return WritePlan(child, "delete", f"SELECT {ROWID}, * {_children(link)} FOR UPDATE")
        names = tuple(map(folded, link.constraint.columns))
        values = {
            "cascade": [late_mark(len(names) + place) for place in range(len(names))],
            "set null": ["NULL"] * len(names),
            "set default": [child.columns[name].default for name in names],
        }
        query = f"SELECT {ROWID}, *, {', '.join(values[action])} {_children(link)} FOR NO KEY UPDATE"
        with in_zone(self.services.companion.settings.time_zone):
            checks = checks_of(child.name, frozenset(names), self.schema.catalog)
        return WritePlan(child, "update", query, names, checks=checks)

    def _check(self, link: KeyLink, values: Values) -> None:
        if self.services.space.is_immediate(link.key):
            self._refuse_rows(link, link.has_orphan, values)

    def _refuse_rows(self, link: KeyLink, query: str, values: Values) -> None:
        """The write has locked the key, so the shown version has all its children. Others may be removing them."""
        engine = self.services.space.engine
        if engine.execute(query, values).get:
            run_query(self.services, f"SELECT 1 {_children(link)} LIMIT 1 FOR SHARE", values)
            if engine.execute(query, values).get:
                raise self.schema.links.violation(link.key)


def _children(link: KeyLink) -> str:
    pairs = enumerate(zip(link.constraint.columns, link.key.parent_columns, strict=True))
    equal = [f"{quoted(name)} = {late_mark(at)} COLLATE {quoted(like.collation)}" for at, (name, like) in pairs]
    return f"FROM {quoted(link.key.child)} WHERE {' AND '.join(equal)}"


class _Row(NamedTuple):
    """A row that is about to be written."""

    verb: str
    rowid: int | None
    old: Values | None
    new: Values | None
    # See `WritePlan.source`.
    carried: Values = ()


def _batches(rows: Iterator[_Row], count_max: int, *, is_last_alone: bool) -> Iterator[list[_Row]]:
    batch: list[_Row] = []
    for row in rows:
        if len(batch) == count_max:
            yield batch
            batch = []
        batch.append(row)
    if is_last_alone and len(batch) > 1:
        yield batch[:-1]
        yield batch[-1:]
    elif batch:
        yield batch


class _TableWrite:
    """Steps 1 and 2, for a statement or for one referential action."""

    def __init__(self, queue: TriggerQueue, plan: WritePlan, values: Sequence[Any]) -> None:
        self._queue = queue
        self._services = queue.services
        self._plan = plan
        self._values = values
        self._table = plan.table
        self._names = list(plan.table.columns)
        self._routines = queue.schema.catalog.routines
        definition = queue.schema.catalog.describe(plan.table.name)
        assert definition is not None, "the statement was compiled for it"
        require_plain_rows(definition)
        self._definition = definition
        self._generated = {place for place, one in enumerate(definition.columns) if one.generated}
        self._verbs = [plan.verb, "update"] if plan.conflict_source else [plan.verb]
        self._triggers = {verb: self._triggers_for(verb) for verb in self._verbs}
        self._changed = {verb: queue.changed(plan.table.name, verb) for verb in self._verbs}
        reaches = [own for some in self._triggers.values() for one in some for own in reaches_of(one, self._routines)]
        self._has_writing_trigger = any(one.writes for one in reaches)
        is_watched = self._has_writing_trigger or any(one.tables or Role.EFFECT in one.volatility for one in reaches)
        self._batch_count = 1 if is_watched or plan.conflict_source else _BATCH_COUNT
        self._written = RowsByNumber()
        self._returned = SpooledRows()
        self._count = 0

    def _triggers_for(self, verb: str) -> list[TriggerDefinition]:
        triggers = self._routines.fired_by(self._table.name, verb)
        if verb != "update":
            return triggers
        updated = set(self._plan.assigned)
        may_change_any = any(one.timing == "before" and one.is_for_rows for one in triggers)
        for column in self._definition.columns:
            if column.generated and (may_change_any or updated & mentioned(column.generated)):
                updated.add(folded(column.name))
        return [one for one in triggers if watches(one, self._table, updated)]

    def _of_kind(self, verb: str, timing: str, *, is_for_rows: bool) -> list[TriggerDefinition]:
        return [one for one in self._triggers[verb] if one.timing == timing and one.is_for_rows == is_for_rows]

    def _due_events(self, verb: str, timing: str, *rows: Values | None) -> Iterator[TriggerEvent]:
        for trigger in self._of_kind(verb, timing, is_for_rows=bool(rows)):
            if is_due(self._services, event := TriggerEvent(trigger, self._table, verb, *rows)):
                yield event

    def run(self) -> Outcome:
        plan = self._plan
        second = None
        locks = transaction_of(self._services).locks
        lock_count = len(locks.held)
        hold_definition(self._services, self._table.name)
        if plan.insert:
            second = _TableWrite(self._queue, plan.insert, self._values)
            hold_definition(self._services, plan.insert.table.name)
        self._queue.dependencies.check()
        if len(locks.held) > lock_count:  # it may have waited for a definition
            self._queue.dependencies.check_snapshot(reads_head=True)
        # The statement must not see what its own triggers write.
        reads_first = self._has_writing_trigger and plan.reads_tables
        if not reads_first:
            self._begin()
        use_counts = self._services.companion.last_values.use_counts
        earlier_counts = use_counts.copy()
        found = run_query(
            self._services, plan.source, self._values, reads_tables=plan.reads_tables, has_effects=plan.has_effects
        )
        self._queue.dependencies.check()
        sequences = {name: use_counts[name] for name in use_counts - earlier_counts}
        if second is None:
            return self._write_found(found, sequences)
        split = 1 + second._plan.width
        outcome = self._write_found((one[split:] for one in found if not one[0]), sequences)
        second._write_found((one[1:split] for one in found if one[0]), sequences)
        return outcome

    def _require_unused(self, sequences: dict[str, int]) -> None:
        """PostgreSQL would compute the next row only now. So the sequences of step 1 must be as that has left them."""
        for name, count in sequences.items():
            if self._services.companion.last_values.use_counts[name] != count:
                what = (
                    f'a use of the sequence "{name}" in both the rows of a write and its BEFORE triggers or RETURNING'
                )
                raise unsupported(what, "use it in one of them, or write one row at a time")

    def _write_found(self, found: Iterable[Values], sequences: dict[str, int]) -> Outcome:
        self._begin()
        # The last row is a batch of its own, so that the check follows all others.
        for batch in _batches(self._rows_in(found), self._batch_count, is_last_alone=bool(sequences)):
            self._require_unused(sequences)
            self._run_batch(self._with_ids(batch))
        for verb in reversed(self._verbs):
            self._queue.end_write(self._due_events(verb, "after"), self._changed[verb])
        return Outcome(self._returned, (), self._count)

    def _rows_in(self, found: Iterable[Values]) -> Iterator[_Row]:
        seen = RowsByNumber()
        for one in found:
            if self._plan.verb == "insert":
                yield _Row("insert", None, None, one)
            elif one[0] not in seen:  # a row may have several matches in FROM
                seen[one[0]] = ()
                yield self._found_row(self._plan.verb, one)

    def _begin(self) -> None:
        for verb, changed in self._changed.items():
            if not changed.has_begun:
                changed.has_begun = True
                for event in self._due_events(verb, "before"):
                    fire(self._services, event)

    def _found_row(self, verb: str, found: Values) -> _Row:
        old = found[1 : 1 + len(self._names)]
        rest = found[1 + len(self._names) :]
        if verb == "delete":
            return _Row(verb, found[0], old, None, rest)
        given = dict(zip(self._plan.assigned, rest, strict=False))
        return _Row(verb, found[0], old, tuple(map(given.get, self._names, old)), rest[len(given) :])

    def _with_ids(self, rows: list[_Row]) -> list[_Row]:
        """Give new rows their generated ids, if a trigger, a check or `excluded` sees them before they are written."""
        if self._plan.verb != "insert" or (key := rowid_column(self._definition)) is None:
            return rows
        place = self._names.index(folded(key.name))
        lacking = {at: one.new for at, one in enumerate(rows) if one.new and one.new[place] == NEXT_ID}
        ids: Sequence[int | None] = [None] * len(lacking)
        if lacking and (
            self._plan.conflict_source or self._plan.checks or self._of_kind("insert", "before", is_for_rows=True)
        ):
            ids = reserve_ids(self._services, self._table.name, len(lacking))
        for (at, new), number in zip(lacking.items(), ids, strict=True):
            rows[at] = rows[at]._replace(new=(*new[:place], number, *new[place + 1 :]))
        return rows

    def _run_batch(self, rows: list[_Row]) -> None:
        passed = []
        try:
            for row in rows:
                accepted = self._after_triggers(row)
                if accepted is not None:
                    passed.append(accepted)
        except sqlite3.Error:
            self._write(passed)  # the error of an earlier row comes first
            raise
        self._write(passed)

    def _after_triggers(self, row: _Row) -> _Row | None:
        """Return a row as its BEFORE triggers leave it; None if one of them skips it."""
        self._require_unchanged(row)
        triggers = self._of_kind(row.verb, "before", is_for_rows=True)
        for trigger in triggers:
            new = row.new and tuple(None if at in self._generated else one for at, one in enumerate(row.new))
            event = TriggerEvent(trigger, self._table, row.verb, row.old, new)
            if not is_due(self._services, event):
                continue
            if (result := fire(self._services, event)) is None:
                return None
            if row.new is not None:
                row = row._replace(new=result)
        self._require_unchanged(row)
        if row.new is not None:
            if triggers:
                self._require_identities(row.new)
            for check in self._plan.checks:
                check.require(self._services.space.engine, row.new)
        return row

    def _require_identities(self, new: Values) -> None:
        for column, value in zip(self._table.columns.values(), new, strict=True):
            if value is None and column.identity:  # SQLite would generate one
                text = f'null value in column "{column.name}" violates not-null constraint'
                raise violation("23502", text, self._table.name, column=column.name)

    def _require_unchanged(self, row: _Row) -> None:
        if self._has_writing_trigger and row.old is not None:
            query = f"SELECT * FROM {quoted(self._table.name)} WHERE {ROWID} = ?"
            if self._services.space.engine.execute(query, (row.rowid,)).fetchall() != [row.old]:
                text = f"tuple to be {row.verb}d was already modified by an operation triggered by the current command"
                raise sql_error("27000", f"{text}; change other rows in an AFTER trigger")

    # -- writing --------

    def _written_places(self, row: _Row) -> list[int]:
        if row.new is None:
            return []
        places = [place for place in range(len(row.new)) if place not in self._generated]
        if row.old is None:
            return places
        differing = [at for at in places if self._names[at] in self._plan.assigned or row.old[at] != row.new[at]]
        return differing or places

    def _write(self, rows: list[_Row]) -> None:
        for places, group in groupby(rows, self._written_places):
            alike = list(group)
            verb = alike[0].verb
            names = [self._names[at] for at in places]
            items = [[one.new[at] for at in places] if one.new else [] for one in alike]
            if verb != "insert":
                items = [[*item, one.rowid] for item, one in zip(items, alike, strict=True)]
            guards = [one.guard(verb) for one in self._routines.on_table(self._table.name)]
            steps = RowSteps(self._services, guards, postpones_keys=self._concerns_keys(verb, names))
            results = write_rows(self._services, self._statement(verb, names), items, steps)
            for row, written in zip(alike, results, strict=True):
                if written.conflict is not None:
                    self._update_conflicting(row, written.conflict)
                else:
                    self._on_written(row, written, with_keys=steps.postpones_keys)

    def _statement(self, verb: str, names: list[str]) -> str:
        table = quoted(self._table.name)
        marks = ", ".join(["?"] * len(names))
        if verb == "insert":
            alias = f" AS {quoted(self._plan.alias)}" if self._plan.conflict else ""
            return f"INSERT INTO {table}{alias} {listed(names)} VALUES ({marks}){self._plan.conflict}"
        if verb == "update":
            return f"UPDATE {table} SET {listed(names)} = ({marks}) WHERE {ROWID} = ?"
        return f"DELETE FROM {table} WHERE {ROWID} = ?"

    def _concerns_keys(self, verb: str, names: list[str]) -> bool:
        """Return whether SQLite could check a foreign key or run its action, which would be too early."""
        space = self._services.space
        links = self._queue.schema.links.of_table(self._table.name)
        written = {*names, *(self._names[place] for place in self._generated)}
        keys = [one.key for one in links.references if written.intersection(map(folded, one.constraint.columns))]
        for link in () if verb == "insert" else links.referrers:
            if verb == "delete" or written.intersection(map(folded, link.constraint.parent_columns)):
                if {link.constraint.on_delete, link.constraint.on_update} != {"no action"}:
                    return space.has_foreign_keys
                keys.append(link.key)
        return space.has_foreign_keys and any(map(space.is_immediate, keys))

    def _update_conflicting(self, proposed: _Row, rowid: int) -> None:
        assert proposed.new is not None, "it was to be inserted"
        if rowid in self._written:
            raise affected_twice()
        new = proposed.new
        if self._generated:
            (new,) = self._services.space.engine.execute(given_row(self._definition), new)
        found = self._run_piece(self._plan.conflict_source, (*new, rowid))
        self._run_batch([self._found_row("update", one) for one in found])

    def _run_piece(self, query: str, values: Values) -> CollectedRows:
        return run_query(self._services, query, [*self._values, *values], reads_tables=self._plan.reads_late)

    def _on_written(self, row: _Row, written: WrittenRow, *, with_keys: bool) -> None:
        queue = self._queue
        for other in written.others if with_keys else ():
            queue.add_keys(other)
        if (change := written.change) is None:
            return
        self._count += 1
        self._written[change.new_rowid] = ()
        changed = self._changed[row.verb]
        changed.changes.add(change)
        events = list(self._due_events(row.verb, "after", change.old, change.new))
        queue.add_events([one for one in events if one.trigger.name < _KEY_TRIGGERS], changed)
        if with_keys:
            queue.add_keys(change)
        if written.duplicates:
            queue.add_duplicates(written.duplicates)
        queue.add_events([one for one in events if one.trigger.name >= _KEY_TRIGGERS], changed)
        if self._plan.returning:
            self._returned.add_all(
                self._run_piece(self._plan.returning, (change.new or change.old or ()) + row.carried)
            )
