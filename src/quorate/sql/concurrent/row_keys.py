"""The keys that row changes have to lock. Two values have the same key if SQLite takes them for equal.

A row has a key, and so has each of its unique values. A value that children can refer to has another one: children
share it, and only a transaction that deletes its row, changes a unique column of it, or locks it FOR UPDATE, needs it
alone. So the update of a parent's other columns does not wait for new children, as in PostgreSQL.
"""

import contextlib
from collections.abc import Callable, Iterable, Mapping
from hashlib import blake2b
from operator import itemgetter
from typing import Any, Final, NamedTuple

import apsw

from quorate.sql.concurrent.overlap_keys import Overlap, read_overlap
from quorate.sqlbase.core import (
    TERMS_PREFIX,
    ColumnFacts,
    Exclusion,
    ForeignKey,
    RowChange,
    Schema,
    TableFacts,
    Tokens,
    Values,
    added_references,
    folded,
    identity_of,
    messages,
    picked,
    pragma_rows,
    quoted,
    removed_parents,
)

_PLAIN_LENGTH_MAX: Final = 40
KEY_SHARERS: Final = messages.REMOVALS + messages.REFERENCES
"""After the name of a table: a group without keys, which FOR KEY SHARE shares. See `Branch._outwait_key_locks`."""


class UniqueIndex(NamedTuple):
    """A unique index, other than the one that identifies rows; or the index of an exclusion."""

    name: str
    # The columns on which its entry depends.
    columns: list[ColumnFacts]
    collations: list[str]
    # For one with expressions or a condition: computes the entry from these columns.
    query: str
    # Its operands follow the entry in the result of the query.
    overlap: Overlap | None = None


class RowKeys:
    """Computes the keys for one version of a schema."""

    def __init__(self, schema: Schema) -> None:
        self._schema = schema
        self._indexes: dict[str, list[UniqueIndex]] = {}
        self._key_columns: dict[str, list[ColumnFacts]] = {}
        self._referable: dict[str, list[tuple[ColumnFacts, ...]]] = {}
        self._watched: dict[str, Callable[[Values], object]] = {}

    def unique_indexes(self, engine: apsw.Connection, table: TableFacts) -> list[UniqueIndex]:
        """Return the unique indexes of a table."""
        if (found := self._indexes.get(table.name)) is None:
            found = self._indexes[table.name] = [
                self._read_index(engine, table, name, is_partial=is_partial)
                for _, name, is_unique, origin, is_partial in reversed(pragma_rows(engine, "index_list", table.name))
                if is_unique and not (origin == "pk" and table.primary_key)
            ] + [
                self._read_index(engine, table, one.name, one, is_partial=True)
                for one in table.exclusions
                if folded(one.name) in self._schema.entries
            ]
        return found

    def key_columns(self, engine: apsw.Connection, table: TableFacts) -> list[ColumnFacts]:
        """Return the columns that a foreign key could refer to."""
        if (found := self._key_columns.get(table.name)) is None:
            found = [column for column in table.columns if column.key_rank]
            found += [column for one in self.unique_indexes(engine, table) if not one.query for column in one.columns]
            self._key_columns[table.name] = found
        return found

    def add_referable(self, keys: messages.Keys, engine: apsw.Connection, table: TableFacts, row: Values) -> None:
        """Add the keys of FOR UPDATE for the values to which no foreign key refers yet.

        A migration may add the first one while the row is locked. The new children then have to wait.
        """
        if (found := self._referable.get(table.name)) is None:
            unique = [one.columns for one in self.unique_indexes(engine, table) if _is_referable(one)]
            primary = [column for column in table.columns if column.key_rank]
            known = {key.parent_columns for key in table.referrers}
            candidates = (tuple(sorted(columns)) for columns in (primary, *unique) if columns)
            found = self._referable[table.name] = [one for one in candidates if one not in known]
        for columns in found:
            if None not in (values := picked(columns, row)):
                _add_value(keys, table.name, columns, values, messages.LOCK)

    def _read_watched(self, engine: apsw.Connection, table: TableFacts) -> Callable[[Values], object]:
        """Return what picks the values whose change needs more keys than that of the row."""
        columns = [column for one in self.unique_indexes(engine, table) for column in one.columns]
        columns += [column for key in table.references for column in key.child_columns]
        columns += self.key_columns(engine, table)
        self._watched[table.name] = itemgetter(*(one.place for one in columns)) if columns else len
        return self._watched[table.name]

    def keeps_keys(self, engine: apsw.Connection, table: TableFacts, old: Values, new: Values | None) -> bool:
        """Return whether a row remains, with the same values in `key_columns`."""
        columns = self.key_columns(engine, table)
        return new is not None and picked(columns, old) == picked(columns, new)

    def _read_index(
        self,
        engine: apsw.Connection,
        table: TableFacts,
        name: str,
        exclusion: Exclusion | None = None,
        *,
        is_partial: bool,
    ) -> UniqueIndex:
        parts = [row for row in pragma_rows(engine, "index_xinfo", name) if row[5]]
        collations = [folded(row[4]) for row in parts]
        if not is_partial and all(row[1] >= 0 for row in parts):
            return UniqueIndex(name, [table.columns[row[1]] for row in parts], collations, "")
        tokens = Tokens(self._schema.entries[folded(name)].sql)
        opening = tokens.find(("(",))
        named = {tokens.name(place) for place in range(opening, len(tokens))}
        overlap = None
        if exclusion is not None:
            named |= exclusion.words
            overlap = read_overlap(exclusion, self._schema.entries[folded(name)].sql)
        columns = [column for column in table.columns if folded(column.name) in named] or table.columns[:1]
        values = [
            tokens.text(start, end - (tokens[end - 1] in ("asc", "desc"))) for start, end in tokens.items(opening)
        ]
        if overlap is not None:
            values += overlap.operands
        row = ", ".join(f"? COLLATE {quoted(column.collation)} AS {quoted(column.name)}" for column in columns)
        condition = tokens.text(tokens.closing[opening] + 1)
        query = f"SELECT {', '.join(values)} FROM (SELECT {row}) AS {quoted(table.name)} {condition}"
        return UniqueIndex(name, columns, collations, query, overlap)

    def of_changes(
        self,
        engine: apsw.Connection,
        changes: Iterable[RowChange],
        *,
        with_references: bool,
        is_immediate: Callable[[ForeignKey], bool] = bool,
        conflicts: Mapping[int, messages.Keys] | None = None,
    ) -> tuple[messages.Keys, messages.Keys]:
        """Return the keys to lock now, and those of deferred foreign keys, which are locked at the commit.

        The keys are in the order of the rows, so that statements with sorted rows cannot be in a deadlock. That is why
        those of `StatementRun.conflicts` are added here.
        """
        now: messages.Keys = {}
        later: messages.Keys = {}
        for position, change in enumerate(changes):
            if conflicts and position in conflicts:
                merge(now, conflicts[position])
            table, old, new = self._schema.table(engine, change.table), change.old, change.new
            if change.is_lock or change.table.startswith(TERMS_PREFIX):
                continue
            if table.owner:
                now[table.owner] = messages.WRITE
                continue
            now[table.name] = messages.SHARE
            if old is not None:
                now[key_of_row(table, change.old_rowid, old)] = messages.WRITE
            if old and new and change.old_rowid == change.new_rowid:
                watched = self._watched.get(table.name) or self._read_watched(engine, table)
                if watched(old) == watched(new):
                    continue
            if old is not None and (
                new is None or identity_of(table, change.old_rowid, old) != identity_of(table, change.new_rowid, new)
            ):
                now[table.name + messages.REMOVALS] = messages.SHARE
            if table.referrers and old is not None and not self.keeps_keys(engine, table, old, new):
                removal = RowChange(table.name, change.old_rowid, old, 0, None)
                add_referenced(now, removed_parents(table, removal), messages.WRITE)
            if new is not None and (old is None or table.primary_key or change.new_rowid != change.old_rowid):
                now[key_of_row(table, change.new_rowid, new)] = messages.WRITE
            for index in self.unique_indexes(engine, table):
                if old is None or new is None or picked(index.columns, old) != picked(index.columns, new):
                    for row in filter(None, (old, new)):
                        merge(now, _entry_keys(engine, table, index, row))
                    if old is not None:
                        now[table.name + messages.REMOVALS] = messages.SHARE
            for pair in added_references(table, change) if with_references and table.references else ():
                add_referenced(now if is_immediate(pair[0]) else later, [pair], messages.SHARE)
        return now, later


def _is_referable(index: UniqueIndex) -> bool:
    """In a collation of the application all texts have one key, so FOR UPDATE of different rows would wait."""
    collations = (column.collation for column in index.columns)
    return not index.query and all(one in ("binary", "nocase", "rtrim") or one.startswith("pg_") for one in collations)


def key_of_row(table: TableFacts, rowid: int, values: Values) -> str:
    """Return the key of a row."""
    columns = table.primary_key
    identity = _text(picked(columns, values), [one.collation for one in columns]) if columns else rowid
    return messages.row_key(table.name, identity)


def key_of_named_row(table: str, name: str) -> str:
    """Like `key_of_row`, for a table without a rowid whose primary key is one text without a collation."""
    return messages.row_key(table, _text([name], ["binary"]))


def add_referenced(keys: messages.Keys, references: Iterable[tuple[ForeignKey, Values]], mode: int) -> None:
    """Add the keys of values in parents."""
    for foreign_key, values in references:
        _add_value(keys, foreign_key.parent, foreign_key.parent_columns, values, mode)


def _add_value(keys: messages.Keys, parent: str, columns: tuple[ColumnFacts, ...], values: Values, mode: int) -> None:
    group = parent + messages.REFERENCES
    first = columns[0]
    if len(values) == 1 and type(values[0]) is int and "int" in first.declared_type:  # the same key, sooner
        key = f"{group}\0[{first.place}]\0{values[0]}"
    else:
        text = _text(map(as_stored, columns, values), [one.collation for one in columns])
        key = f"{group}\0{[one.place for one in columns]}\0{text}"
    keys[group], keys[key] = messages.SHARE, max(mode, keys.get(key, 0))


def merge(keys: messages.Keys, more: messages.Keys) -> None:
    """Add keys to others, and keep the higher mode of each."""
    for key, mode in more.items():
        if mode > keys.get(key, 0):
            keys[key] = mode


def _entry_keys(engine: apsw.Connection, table: TableFacts, index: UniqueIndex, row: Values) -> messages.Keys:
    entry = picked(index.columns, row)
    if index.query:
        try:
            entry = next(iter(engine.execute(index.query, entry).fetchall()), (None,))
        except apsw.SQLError:  # its condition names the rowid or the schema; one key then stands for all entries
            entry = ()
    width = len(index.collations)
    if None in entry[:width]:
        return {}
    key = f"{table.name}\0{index.name}\0{_text(entry[:width], index.collations)}"
    if index.overlap is not None and entry:
        return index.overlap.keys(key, entry[width:])
    return {key: messages.WRITE}


def as_stored(column: ColumnFacts, value: Any) -> Any:
    """Apply the affinity of a column (sqlite.org/datatype3.html, section 3.1)."""
    declared = column.declared_type
    if "int" not in declared and ("char" in declared or "clob" in declared or "text" in declared):
        return str(value) if isinstance(value, int | float) else value
    if isinstance(value, str) and ("int" in declared or (declared and "blob" not in declared)):
        for number in (int, float):
            with contextlib.suppress(ValueError):
                return number(value)
    return value


def _text(values: Iterable[Any], collations: list[str]) -> str:
    text = ",".join(map(_comparable, values, collations))
    return text if len(text) <= _PLAIN_LENGTH_MAX else blake2b(text.encode(), digest_size=12).hexdigest()


def _comparable(value: Any, collation: str) -> str:
    if type(value) is float and value.is_integer():
        value = int(value)
    elif type(value) is str and collation.startswith("pg_"):
        from quorate.sqlbase.values import library

        value = library.equality_key(collation, value)
    elif type(value) is str and collation != "binary":
        # In a collation of the application, any two texts may be equal.
        value = folded(value) if collation == "nocase" else value.rstrip(" ") if collation == "rtrim" else ""
    return ascii(value)  # `repr` depends on the version of Unicode
