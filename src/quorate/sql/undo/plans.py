"""Compares the earlier rows of a table with its present ones. The differences are kept in a temporary file."""

import marshal
from collections import Counter
from collections.abc import Collection, Iterator
from enum import StrEnum
from itertools import islice
from typing import Any, Final, NamedTuple

import apsw

from quorate.sql.plain.schema import catalog_of
from quorate.sql.undo.tables import StoredRow, TableVersion, check_defaults, restored_columns
from quorate.sqlbase.core import folded

_EXAMPLE_COUNT: Final = 5
_SHOWN_LENGTH_MAX: Final = 60


class RowAction(StrEnum):
    """What an undo does with a row that differs."""

    ADD = "add"
    CHANGE = "change"
    REMOVE = "remove"


class UndoOptions(NamedTuple):
    """Which differences are undone."""

    removes_later: bool = False
    keeps_changed: bool = False
    # Folded names.
    skipped_columns: Collection[str] = ()


def packed(values: tuple[Any, ...] | None) -> bytes:
    """Return bytes that are equal only for identical values. Python's own comparison takes 1 for 1.0."""
    return marshal.dumps(values, 2)  # later versions depend on which objects are shared


class TablePlan:
    """The differences of one table. `compare` needs an open snapshot on both engines."""

    def __init__(self, past: TableVersion, engine: apsw.Connection, options: UndoOptions) -> None:
        self.past = past
        self.is_dropped = catalog_of(engine).describe(past.name) is None
        # A dropped table gets its earlier definition.
        self.present = past if self.is_dropped else TableVersion(engine, past.name)
        self.columns = restored_columns(past, self.present, options.skipped_columns)
        self.counts = Counter[RowAction]()
        self.has_restarted_ids = False
        self._kept: dict[RowAction, int] = {}
        self._options = options
        self._file = apsw.Connection("")
        self._file.execute(
            "BEGIN; CREATE TABLE differences (action, identity UNIQUE, past, present);"
            "CREATE TABLE unmatched (content, present); CREATE INDEX by_content ON unmatched (content)"
        )

    def close(self) -> None:
        """Remove the file."""
        self._file.close()

    def compare(self, condition: str) -> None:
        """Find the differences among the rows that meet a condition now, or have met it then."""
        if self.is_dropped:
            for old in self.past.rows(condition):
                self._note(RowAction.ADD, old, None)
        elif self.past.key:
            self._compare_by_key(condition)
        else:
            self._compare_by_content(condition)
        for action, count in self._file.execute("SELECT action, count(*) FROM differences GROUP BY action"):
            self.counts[RowAction(action)] = count
        if self.counts[RowAction.ADD]:
            check_defaults(self.present, self.columns)
        if not self._options.removes_later:
            self._kept[RowAction.REMOVE] = self.counts.pop(RowAction.REMOVE, 0)
        if self._options.keeps_changed:
            self._kept[RowAction.CHANGE] = self.counts.pop(RowAction.CHANGE, 0)

    def _compare_by_key(self, condition: str) -> None:
        key = self.past.key
        for old in self.past.rows(condition):
            self._compare_pair(old, self.present.with_key(self.past.values(old, key)))
        for new in self.present.rows(condition):
            self._compare_pair(self.past.with_key(self.present.values(new, key)), new)

    def _compare_pair(self, old: StoredRow | None, new: StoredRow | None) -> None:
        if new is None:
            self._note(RowAction.ADD, old, None)
        elif old is None:
            self._note(RowAction.REMOVE, None, new)
        elif packed(self.past.values(old, self.columns)) != packed(self.present.values(new, self.columns)):
            self._note(RowAction.CHANGE, old, new)

    def _compare_by_content(self, condition: str) -> None:
        """Pair equal rows one by one. A rowid would not do, because SQLite gives that of a deleted row again."""
        rows = ((packed(self.present.values(new, self.columns)), packed(new)) for new in self.present.rows(condition))
        self._file.executemany("INSERT INTO unmatched VALUES (?, ?)", rows)
        take = "DELETE FROM unmatched WHERE rowid = (SELECT rowid FROM unmatched WHERE content = ?)"
        for old in self.past.rows(condition):
            self._file.execute(take, (packed(self.past.values(old, self.columns)),))
            if not self._file.changes():
                self._note(RowAction.ADD, old, None)
        for (stored,) in self._file.execute("SELECT present FROM unmatched"):
            self._note(RowAction.REMOVE, None, marshal.loads(stored))

    def _note(self, action: RowAction, old: StoredRow | None, new: StoredRow | None) -> None:
        identity = None if new is None else packed(self.present.identity(new))
        row = (action.value, identity, packed(old), packed(new))
        self._file.execute("INSERT OR IGNORE INTO differences VALUES (?, ?, ?, ?)", row)

    def rows(self, action: RowAction) -> Iterator[tuple[StoredRow, StoredRow]]:
        """Yield the earlier and the present form of the rows with an action. A form that does not exist is empty."""
        if self.counts[action]:
            query = "SELECT past, present FROM differences WHERE action = ?"
            for old, new in self._file.execute(query, (action.value,)):
                yield marshal.loads(old) or (), marshal.loads(new) or ()

    def describe(self, included: Collection[str]) -> Iterator[str]:
        """Yield the lines of the preview. `included` has the names of all tables of the undo."""
        yield f"{self.past.name}: " + ", ".join(f"{self.counts[action]:,} to {action}" for action in RowAction)
        for action in RowAction:
            for old, new in islice(self.rows(action), _EXAMPLE_COUNT):
                yield f"  {action:6}  {self._example(old, new)}"
            if self.counts[action] > _EXAMPLE_COUNT:
                yield f"  {action:6}  and {self.counts[action] - _EXAMPLE_COUNT:,} more"
        if count := self._kept.get(RowAction.REMOVE):
            yield f"  later rows that stay: {count:,} (--remove-later removes them)"
        if count := self._kept.get(RowAction.CHANGE):
            yield f"  changed rows that stay: {count:,}"
        if self.counts or self.is_dropped:
            yield from (f"  note: {note}" for note in self._notes(included))

    def _example(self, old: StoredRow, new: StoredRow) -> str:
        parts = []
        for name in self.columns:
            sides = ((self.present, new), (self.past, old))
            values = [row[version.places[name]] for version, row in sides if row]
            if repr(values[0]) != repr(values[-1]):
                parts.append(f"{name}: {_shown(values[0])} -> {_shown(values[1])}")
            elif len(values) == 1 or name in self.past.key:
                parts.append(f"{name}={_shown(values[0])}")
        return ", ".join(parts)

    def _notes(self, included: Collection[str]) -> Iterator[str]:
        facts = self.present.facts
        if self.is_dropped:
            yield "the table is created again, without the views and foreign keys that DROP ... CASCADE has removed"
            yield "ids that were given between that time and the DROP may repeat"
        elif not self.past.key:
            yield "it has no primary key, so a changed row counts as a missing row and a later one"
        if facts.alias and not facts.is_autoincrement and self.counts[RowAction.CHANGE]:
            yield "it lacks AUTOINCREMENT, so a row to change may be a later one that got the id of a deleted row"
        elif self.has_restarted_ids:
            yield "its ids have restarted, so a row to change may be a later one, which is lost; see --keep-changed"
        if others := [one.name for one in facts.columns if not (one.is_generated or folded(one.name) in self.columns)]:
            yield f"these columns stay as they are, and get their defaults in added rows: {', '.join(others)}"
        triggers = [one.name for one in self.present.application_triggers()]
        triggers += [one.name for one in self.present.catalog.routines.on_table(self.present.name)]
        if triggers:
            yield f"these triggers do not run: {', '.join(triggers)}"
        children = sorted({key.child for key in self.past.facts.referrers}.difference(included))
        if children and self.counts[RowAction.ADD]:
            yield f"a delete may have cascaded; to undo that too, add --table {' --table '.join(children)}"


def _shown(value: object) -> str:
    text = "NULL" if value is None else repr(value)
    return text if len(text) <= _SHOWN_LENGTH_MAX else f"{text[:_SHOWN_LENGTH_MAX]}..."
