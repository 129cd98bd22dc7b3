"""Matches the earlier definition of a table with its present one, and creates a dropped table again."""

from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final, TypeAlias

import apsw

from quorate.kernel.errors import UsageError
from quorate.sql.plain.schema import catalog_of
from quorate.sql.typed import sequences
from quorate.sql.typed.compiler import compile_expression
from quorate.sql.typed.routines.fragments import expression
from quorate.sql.typed.routines.reach import reach_of
from quorate.sql.typed.schema.columns import INTEGER_BITS, typed_column
from quorate.sql.typed.schema.index_texts import HELPER, names_in
from quorate.sql.typed.schema.sequence_owners import owned_sequences, owner_view
from quorate.sqlbase.core import Schema, SchemaEntry, Tokens, folded, formats, quoted
from quorate.sqlbase.syntax.reader import Reader
from quorate.sqlbase.syntax.routine_model import FUNCTION_PREFIX
from quorate.sqlbase.syntax.schema_model import ColumnDefinition
from quorate.sqlbase.syntax.schema_texts import INTERNAL
from quorate.sqlbase.values import BOOL, DYNAMIC

StoredRow: TypeAlias = tuple[Any, ...]
"""The values of all columns, and then those of `TableFacts.identity`."""

_ROW: Final = "quorate_undone"
_MIGRATE: Final = "make a copy with `quorate backup copy`, migrate it, and give it with --from"


class TableVersion:
    """A table in the version of the database that an engine shows."""

    def __init__(self, engine: apsw.Connection, name: str) -> None:
        self.engine = engine
        self.catalog = catalog_of(engine)
        definition = self.catalog.describe(name)
        if definition is None or definition.kind != "table" or definition.name not in self.catalog.names():
            raise UsageError(f"{name!r} was not an ordinary table at that time, or is something else now")
        if definition.materialized_query:
            raise UsageError(f"{name!r} is a materialized view; restore the tables that it reads, and refresh it")
        self.definition = definition
        self.name = definition.name
        self.facts = Schema(engine).table(engine, self.name)
        self.places = {folded(one.name): one.place for one in self.facts.columns}
        self.key = sorted(folded(one.name) for one in self.facts.columns if one.key_rank)
        values = [*(quoted(one.name) for one in self.facts.columns), *self.facts.identity]
        self._select = f"SELECT {', '.join(values)} FROM {quoted(self.name)}"
        self._has_key = " AND ".join(f"{quoted(one)} = ?" for one in self.key)
        self.has_identity = " AND ".join(f"{one} = ?" for one in self.facts.identity)

    def rows(self, condition: str) -> Iterator[StoredRow]:
        """Yield the rows that a condition selects. It has the dialect that `quorate sql` uses for the database."""
        if not condition:
            return self.engine.execute(self._select)
        if ";" in Tokens(condition).words:
            raise UsageError(f"--where must be one condition without a semicolon, got {condition!r}")
        if self.engine.pragma("application_id") in formats.MARKED_FORMATS:
            relation = self.catalog.relation(folded(self.name))
            assert relation is not None, "the table exists"
            value = compile_expression(condition, relation, row=_ROW, relations=self.catalog, allows_subqueries=True)
            if value.type not in (BOOL, DYNAMIC):
                raise UsageError(f"--where must have the type boolean, not {value.type}")
            return self.engine.execute(f"{self._select} AS {_ROW} WHERE {value.sql}")
        return self.engine.execute(f"{self._select} WHERE ({condition}\n)")

    def values(self, row: StoredRow, columns: Sequence[str]) -> tuple[Any, ...]:
        """Return those of some columns, whose names are folded."""
        return tuple([row[self.places[one]] for one in columns])

    def identity(self, row: StoredRow) -> tuple[Any, ...]:
        """Return the parameters for `has_identity`."""
        return row[len(self.places) :]

    def with_key(self, key: tuple[Any, ...]) -> StoredRow | None:
        """Return the row that has a primary key."""
        if None in key:
            raise UsageError(f"a row of {self.name} has NULL in its primary key; leave it out with --where")
        return self._one(self._has_key, key)

    def with_identity(self, identity: tuple[Any, ...]) -> StoredRow | None:
        """Return the row that is stored at a place."""
        return self._one(self.has_identity, identity)

    def _one(self, condition: str, values: tuple[Any, ...]) -> StoredRow | None:
        rows = self.engine.execute(f"{self._select} WHERE {condition}", values).fetchall()
        return rows[0] if rows else None

    def sequence_names(self) -> set[str]:
        """Return the sequences that it owns, or that its defaults use."""
        names = set(owned_sequences(self.catalog, self.name))
        for column in self.definition.columns:
            tokens = Tokens(column.default)
            for place in range(len(tokens)):
                if tokens.has(place, "nextval (") and tokens[place + 2].startswith("'"):
                    names.add(Reader(tokens.spelled(place + 2)).table_name())
        return names

    def application_triggers(self) -> list[SchemaEntry]:
        """Return its triggers, except those that maintain an index, a constraint or a virtual table such as FTS5."""
        virtual = {key for key, one in self.catalog.by_name.items() if one.kind == "table" and not one.root_page}
        triggers = self.catalog.attached(self.name, "trigger")
        return [one for one in triggers if not one.name.startswith(INTERNAL) and virtual.isdisjoint(names_in(one))]

    @contextmanager
    def without_application_triggers(self) -> Iterator[None]:
        """Remove them for a part of a transaction. After an error, its rollback brings them back."""
        removed = self.application_triggers()
        removed += [
            one for one in self.catalog.attached(self.name, "trigger") if one.name.startswith(formats.GUARD_PREFIX)
        ]
        for one in removed:
            self.engine.execute(f"DROP TRIGGER {quoted(one.name)}")
        yield
        if removed:  # all are created again, because their order decides which runs first
            for one in self.catalog.attached(self.name, "trigger"):
                self.engine.execute(f"DROP TRIGGER IF EXISTS {quoted(one.name)}")
                self.engine.execute(one.sql)


def restored_columns(past: TableVersion, present: TableVersion, skipped: Collection[str]) -> list[str]:
    """Return the folded names of the columns that get their earlier values. Refuse to lose or misread a value."""
    if past.key != present.key:
        raise UsageError(f"the primary key of {past.name} has changed since; {_MIGRATE}")
    names = []
    for old in past.definition.columns:
        name = folded(old.name)
        new = present.definition.column(name)
        if name in skipped and name in past.key:
            raise UsageError(f"{past.name}.{old.name} is a part of the primary key, and cannot be skipped")
        if name in skipped or (new or old).generated:
            continue
        advice = f"give --skip-column {old.name}, or {_MIGRATE}"
        if new is None:
            raise UsageError(f"{past.name}.{old.name} was dropped or renamed since; add it again, {advice}")
        if _stored_meaning(old) != _stored_meaning(new):
            raise UsageError(f"{past.name}.{old.name} was {old.type}, and is now stored as {new.type}; {advice}")
        names.append(name)
    return names


def check_defaults(present: TableVersion, restored: Collection[str]) -> None:
    """Raise UsageError if an added row would lack a value that the table now requires."""
    for one in present.definition.columns:
        has_default = folded(one.stored.default).strip("()") not in ("", "null")
        if not (folded(one.name) in restored or one.is_nullable or one.generated or has_default):
            raise UsageError(
                f"the missing rows have no value for {present.name}.{one.name}; set a default, or {_MIGRATE}"
            )


def _stored_meaning(column: ColumnDefinition) -> object:
    """Return what decides the meaning of a stored value. Checks enforce lengths and ranges."""
    kind = column.type
    form = typed_column(column).form
    if kind.name in INTEGER_BITS:
        return "integer"
    if kind.name == "text":
        return "text"
    if kind.name == "numeric":
        return kind.name, kind.modifiers[1:], form is None
    return kind, form


def create_again(past: TableVersion, engine: apsw.Connection) -> None:
    """Create a table without rows, with its indexes and triggers, and the sequences and types that it lacks."""
    catalog = past.catalog
    mark = past.engine.pragma("application_id")
    if formats.MARKED_FORMATS.get(mark, 1) > formats.MARKED_FORMATS.get(engine.pragma("application_id"), 1):
        engine.pragma("application_id", mark)
    indexes = catalog.attached(past.name, "index")
    index_names = {one.name for one in indexes}
    shared = {f"{INTERNAL}type_{one.enum}" for one in past.definition.columns if one.enum}
    shared |= {f"{INTERNAL}extension_{one.type.element.name}" for one in past.definition.columns}
    for trigger in catalog.routines.on_table(past.name):
        calls = expression(f"{quoted(trigger.function)}({trigger.condition})")
        shared.update(FUNCTION_PREFIX + name for name in reach_of(calls, catalog.routines).calls)
    owners = {owner_view(name) for name in owned_sequences(catalog, past.name)}
    for name in sorted(owners):  # a drop leaves a note without an owner
        engine.execute(f"DROP VIEW IF EXISTS {quoted(name)}")
    if past.sequence_names():
        shared.add(sequences.TABLE)
    existing = catalog_of(engine).by_name
    for key, entry in catalog.by_name.items():
        helper = HELPER.fullmatch(entry.name)
        has_terms = entry.kind == "table" and helper is not None and helper[1] in index_names
        if entry.name == past.name or has_terms or (entry.name in shared | owners and key not in existing):
            engine.execute(entry.sql)
    for entry in (*indexes, *catalog.attached(past.name, "trigger")):
        engine.execute(entry.sql)
    for name in sorted(past.sequence_names()):
        for row in past.engine.execute(f"SELECT * FROM {sequences.TABLE} WHERE name = ?", (name,)):
            engine.execute(f"INSERT OR IGNORE INTO {sequences.TABLE} VALUES ({', '.join('?' * len(row))})", row)
