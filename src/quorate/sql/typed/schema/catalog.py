"""One version of a schema, as typed connections see it. It depends only on the stored definitions and the hints."""

import contextlib
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property, lru_cache
from typing import Final, TypeAlias

import apsw
from msgspec.structs import replace

from quorate.sql.typed.late_terms import computed_columns
from quorate.sql.typed.schema.columns import old_type, relation_of
from quorate.sql.typed.schema.index_texts import (
    HELPER,
    NULLS_PREFIX,
    complete_term_indexes,
    null_target,
    stored_targets,
)
from quorate.sql.typed.schema.stored import read_index, read_table, read_view
from quorate.sql.typed.schema.stored_keys import stored_keys
from quorate.sqlbase.core import SchemaEntry, SchemaListing, Tokens, folded, quoted
from quorate.sqlbase.syntax.relations import IndexOutline, Relation
from quorate.sqlbase.syntax.routine_model import StoredRoutines
from quorate.sqlbase.syntax.schema_model import (
    ColumnDefinition,
    ConstraintDefinition,
    IndexDefinition,
    NamedDefinition,
    StoredColumn,
    TableDefinition,
    listed,
)
from quorate.sqlbase.syntax.schema_texts import INTERNAL, QUERY_PREFIX, note_after, with_renamed_columns
from quorate.sqlbase.values import library

Hints: TypeAlias = Callable[[str, str], str | None]
"""Returns the type that the model of an ORM has for a column of a table."""
IS_JSON_CHECK: Final = re.compile(r"""\A\(*json_valid\(("[^"]+")\) or \1 is null\)*""", re.IGNORECASE).fullmatch


class Catalog:
    """Names are compared as SQLite does, without the case of ASCII letters."""

    def __init__(self, entries: Iterable[SchemaEntry] | SchemaListing, hints: Hints | None = None) -> None:
        self.listing = entries if isinstance(entries, SchemaListing) else SchemaListing(enumerate(entries))
        self.entries = list(self.listing.rows.values())
        self.hints = hints or (lambda *_: None)
        # See `SchemaListing`.
        self.by_name = self.listing.by_name
        self.special = self.listing.special.values()
        # Folded, as the keys of `by_name` are.
        self.temporary_names: frozenset[str] = frozenset()
        self._tables: dict[str, TableDefinition] = {}
        self._relations: dict[str, Relation] = {}

    def names(self) -> list[str]:
        """Return the names of the application's tables and views."""
        found = (one.name for one in self.by_name.values() if one.kind != "index")
        return sorted(name for name in found if not name.startswith((INTERNAL, "sqlite_")) or self._is_typed(name))

    def is_view(self, name: str) -> bool:
        """Return whether one of `names` is a view, which may be materialized."""
        return self.by_name[folded(name)].kind == "view" or folded(QUERY_PREFIX + name) in self.by_name

    def _is_typed(self, name: str) -> bool:
        return (entry := self.by_name[folded(name)]).root_page > 0 and read_table(entry.sql)[0].is_typed

    def attached(self, table: str, kind: str) -> list[SchemaEntry]:
        """Return the indexes or triggers of a table, except those that its own definition implies."""
        return [one for one in self.listing.by_table.get(folded(table), {}).values() if one.kind == kind and one.sql]

    def describe(self, name: str) -> TableDefinition | None:
        """Return a table or view."""
        if (entry := self.by_name.get(key := folded(name))) is None or entry.kind == "index":
            return None
        if key not in self._tables:
            if entry.kind == "view":
                self._tables[key] = self._view(entry)
            else:
                self._tables[key] = (
                    self._table(entry) if entry.root_page else TableDefinition(entry.name, "virtual", is_typed=False)
                )
        return self._tables[key]

    def index(self, name: str) -> IndexDefinition | None:
        """Return an index, which may be that of a constraint."""
        entry = self.by_name.get(folded(name))
        table = entry and self.describe(entry.table)
        return next((one for one in table.all_indexes if one.name == entry.name), None) if entry and table else None

    def referrers(self, name: str) -> Iterator[tuple[TableDefinition, ConstraintDefinition]]:
        """Yield the foreign keys to a table, each with its own table."""
        for entry in self.mentioning(name, "table"):
            if folded(name) in _parents_of(entry) and (child := self.describe(entry.name)) is not None:
                yield from ((child, one) for one in child.constraints if folded(one.parent) == folded(name))

    def constraints_named(self, name: str) -> list[tuple[str, ConstraintDefinition]]:
        """Return the constraints that have a name, each with that of its table."""
        found = (one for one in self.entries if one.kind == "table" and one.root_page)
        owners = [one.name for one in found if any(key.name == name for key in read_table(one.sql)[0].constraints)]
        owners += [entry.table] if (entry := self.by_name.get(folded(name))) else []
        tables = filter(None, map(self.describe, dict.fromkeys(owners)))
        return [(table.name, one) for table in tables for one in table.constraints if one.name == name]

    @cached_property
    def has_deferrable_reference(self) -> bool:
        """Whether some foreign key is deferrable, but not deferred."""
        tables = (read_table(one.sql)[0] for one in self.mentioning("deferrable", "table") if one.root_page)
        return any(one.is_deferrable and not one.is_deferred for table in tables for one in table.constraints)

    @cached_property
    def has_inserting_trigger(self) -> bool:
        """Whether a trigger of the application may insert rows."""
        return any(not HELPER.fullmatch(one.name) for one in self.mentioning("into", "trigger"))

    def mentioning(self, name: str, *kinds: str) -> list[SchemaEntry]:
        """Return the entries whose definition may contain a name."""
        return self.listing.mentioning(name, *kinds)

    def named(self, kind: str) -> dict[str, NamedDefinition]:
        """Return the objects of the kind "type", "collation" or "extension". Each is stored as a view."""
        views = (one for one in self.special if one.kind == "view" and one.name.startswith(f"{INTERNAL}{kind}_"))
        return {found.name: found for one in views if (found := note_after(Tokens(one.sql), 2, NamedDefinition))}

    @cached_property
    def routines(self) -> StoredRoutines:
        """The functions, and the triggers that call them."""
        return StoredRoutines(self.special)

    def enums(self) -> dict[str, tuple[str, ...]]:
        """Return the labels of each enum type."""
        return {name: one.values for name, one in self.named("type").items()}

    def extensions(self) -> list[str]:
        """Return those that were created."""
        return sorted(self.named("extension"))

    def relation(self, name: str) -> Relation | None:
        """See `Relations`."""
        if name not in self._relations and (table := self.describe(name)) is not None:
            bare = relation_of(table)
            keys = [one for one in table.constraints if one.kind in ("primary key", "unique") and not one.is_deferrable]
            unique = {one.name: one.columns for one in keys}
            for index in table.indexes:
                if index.is_unique and not index.condition and len(index.columns) == len(index.parts):
                    unique[index.name] = index.columns
            doubled = (one for one in table.all_indexes if folded(NULLS_PREFIX + one.name) in self.by_name)
            nulls = {one.name: null_target(one, bare) for one in doubled}
            self._relations[name] = bare._replace(
                term_indexes=complete_term_indexes(table.indexes, bare, self.attached(name, "trigger")),
                has_expression_index=any(
                    one.condition or len(one.columns) < len(one.parts) for one in table.all_indexes
                ),
                conflict_targets={one.name: listed(one.columns) for one in keys}
                | {key: one[1] for key, one in nulls.items()},
                null_targets=dict(nulls.values()),
                stored_targets=stored_targets(table.all_indexes, bare, self.by_name),
                composite_keys={
                    key: frozenset(map(folded, columns))
                    for key, columns in unique.items()
                    if len(columns) > 1 and key not in nulls
                },
                exclusions=tuple(
                    one.name for one in table.constraints if one.kind == "exclude" and not one.is_deferrable
                ),
                indexes=tuple(_outlines(table)),
                computed_in_indexes=computed_columns(
                    text
                    for one in table.all_indexes
                    for text in (one.condition, *(part.expression for part in one.parts))
                ),
                definition=self.by_name[folded(name)].sql,
                unique_keys=tuple(frozenset(map(folded, one.columns)) for one in keys),
                stored_keys=stored_keys(table.all_indexes, bare._replace(is_typed=table.is_typed), self.by_name),
                hides_another=folded(name) in self._hidden,
                key=tuple(map(folded, table.primary_key)),
                is_typed=table.is_typed,
                is_materialized=bool(table.materialized_query),
                is_populated=table.is_populated,
                query=table.query if table.is_typed else "",
            )
        return self._relations.get(name)

    @cached_property
    def _hidden(self) -> set[str]:
        if len(self.by_name) + len(self.mentioning("", "trigger")) == len(self.entries):
            return set()
        counts = Counter(folded(one.name) for one in self.entries if one.kind != "trigger")
        return {name for name, count in counts.items() if count > 1}

    def _table(self, entry: SchemaEntry) -> TableDefinition:
        table, renames = read_table(entry.sql)
        if view := self.describe(QUERY_PREFIX + entry.name):
            table = replace(table, materialized_query=view.query, is_populated=view.is_populated)
        stored = [one for one in self.attached(entry.name, "index") if not one.name.startswith(NULLS_PREFIX)]
        indexes = [read_index(one.sql) for one in stored]
        indexes = [with_renamed_columns(one, renames) if renames and one.is_typed else one for one in indexes]
        json_names = {one.columns[0] for one in table.constraints if one.columns and IS_JSON_CHECK(one.check)}
        return replace(
            table,
            columns=tuple(self._hinted(table.name, one, "jsonb" * (one.name in json_names)) for one in table.columns),
            constraints=(
                *map(self._with_parent_key, table.constraints),
                *(_constraint_of(one) for one in indexes if one.constraint),
            ),
            indexes=tuple(one for one in indexes if not one.constraint),
        )

    def _hinted(self, table: str, column: ColumnDefinition, fallback: str = "") -> ColumnDefinition:
        if column.is_typed:
            return column
        return replace(column, type=old_type(column.stored.declared, self.hints(table, column.name) or fallback))

    def _with_parent_key(self, one: ConstraintDefinition) -> ConstraintDefinition:
        parent = None if one.parent_columns else self.by_name.get(folded(one.parent))
        if parent is None or parent.kind != "table" or not parent.root_page:
            return one
        return replace(one, parent_columns=read_table(parent.sql)[0].primary_key)

    def _view(self, entry: SchemaEntry) -> TableDefinition:
        """A column of an untyped view has the type of the column that it shows, or else that of the hint."""
        if (view := read_view(entry.sql)).is_typed:
            return view
        columns = []
        for name, table_name, origin in _shown_columns(self._definitions, entry.name):
            column = self.describe(table_name or "") or TableDefinition("")
            found = column.column(origin or "") or self._hinted(entry.name, ColumnDefinition(name, is_typed=False))
            stored = StoredColumn(found.stored.declared, found.stored.collation)
            columns.append(
                replace(found, name=name, is_nullable=True, default="", generated="", identity="", stored=stored)
            )
        return replace(view, columns=tuple(columns))

    @cached_property
    def _definitions(self) -> tuple[str, ...]:
        return tuple(one.sql for one in self.entries if one.kind in ("table", "view"))


@lru_cache(8192)
def _parents_of(entry: SchemaEntry) -> set[str]:
    """A short name occurs in the texts of most tables, and describing them all would be slow."""
    if not entry.root_page or "references" not in folded(entry.sql):
        return set()
    return {folded(one.parent) for one in read_table(entry.sql)[0].constraints}


def _outlines(table: TableDefinition) -> Iterator[IndexOutline]:
    for key in table.constraints:
        if key.kind in ("primary key", "unique") and key.index is None:
            yield IndexOutline(tuple(map(folded, key.columns)), is_unique=True)
    for index in table.all_indexes:
        expressions = filter(None, (index.condition, *(one.expression for one in index.parts)))
        yield IndexOutline(tuple(folded(one.column) for one in index.parts), index.is_unique, tuple(expressions))


def _constraint_of(index: IndexDefinition) -> ConstraintDefinition:
    found = ConstraintDefinition(index.name, index.constraint, index.columns, index=index, comment=index.comment)
    return replace(found, is_deferrable=index.is_deferrable, is_deferred=index.is_deferred)


@lru_cache(32)
def _shown_columns(definitions: tuple[str, ...], view: str) -> list[tuple[str, str | None, str | None]]:
    """Return the name of each column of a view, and the table and column that it comes from; none if SQLite fails."""
    from apsw.ext import query_info

    with contextlib.closing(apsw.Connection(":memory:")) as engine, contextlib.suppress(apsw.Error):
        library.install(engine)
        for text in definitions:
            with contextlib.suppress(apsw.Error):  # only the first statement, as when SQLite reads a schema
                engine.execute(query_info(engine, text).first_query)
        return [
            (row[0], row[3], row[4])
            for row in query_info(engine, f"SELECT * FROM {quoted(view)}").description_full or ()
        ]
    return []
