"""Reads and writes the definitions in `sqlite_schema`. SQLite has accepted those that are read."""

from functools import lru_cache
from typing import Any, Final

from msgspec.structs import replace

from quorate.sql.typed.schema.columns import FITS, type_check
from quorate.sqlbase.core import Tokens, folded, quoted
from quorate.sqlbase.syntax.schema_model import (
    ColumnDefinition,
    ConstraintDefinition,
    IndexDefinition,
    IndexPart,
    StoredColumn,
    TableDefinition,
    listed,
)
from quorate.sqlbase.syntax.schema_texts import chosen_name, mentioned, name_place, note_after, noted, renamed

_OF_TABLE: Final = ("constraint", "primary", "unique", "check", "foreign")
_OF_COLUMN: Final = (*_OF_TABLE, "references", "not", "null", "default", "collate", "generated", "as")
# SQLite has no table without columns.
NO_COLUMN: Final = "quorate_no_column"


class _TableReader:
    """Reads CREATE TABLE. The constraints of columns become those of the table, in the same order."""

    def __init__(self, text: str) -> None:
        self.tokens = tokens = Tokens(text)
        self.columns: dict[str, ColumnDefinition] = {}
        self.constraints: list[ConstraintDefinition] = []
        self.renames: dict[str, str] = {}
        for start, end in tokens.items(3):
            if tokens[start] in _OF_TABLE:
                self._read_clauses("", start, end)
            elif tokens[start] != NO_COLUMN:
                self._read_column(start, end)

    def _text(self, start: int, end: int) -> str:
        """Leave out the comments before it."""
        return (
            self.tokens.texts[start][-len(self.tokens[start]) :] + self.tokens.text(start + 1, end)
            if start < end
            else ""
        )

    def _names(self, opening: int) -> tuple[str, ...]:
        return tuple(self.tokens.spelled(start) for start, _ in self.tokens.items(opening))

    def _read_column(self, start: int, end: int) -> None:
        name, first = self.tokens.spelled(start), self.tokens.find(_OF_COLUMN, start + 1, end)
        facts = self._read_clauses(name, first, end)
        stored = StoredColumn(self._text(start + 1, first), **facts)
        if folded(stored.declared) == "integer" and self.tokens.find(("desc",), first, end) < end:
            stored = replace(stored, declared="int")  # it is not the rowid, but would become it with the key moved
        column = note_after(self.tokens, start, ColumnDefinition)
        column = column or ColumnDefinition(name, default=stored.default, is_typed=False, is_sparse=True)
        if not column.is_typed:
            column = replace(column, generated=stored.generated)
        if column.name != name:
            self.renames[folded(column.name)] = name
        self.columns[folded(name)] = replace(column, name=name, is_nullable="on_null" not in facts, stored=stored)

    def _on_conflict(self, place: int) -> str:
        return f" ON CONFLICT {self.tokens[place + 2]}" if self.tokens.has(place, "on conflict") else ""

    def _read_clauses(self, column: str, start: int, end: int) -> dict[str, Any]:
        """Add the constraints in a span, and return fields of `StoredColumn`."""
        tokens, facts = self.tokens, dict[str, Any]()
        for at in tokens.level(start, end):
            word = tokens[at]
            if tokens.has(at, "not null"):
                facts["on_null"] = self._on_conflict(at + 2)
            elif word == "default" and tokens[at - 1] != "set":
                facts["default"] = self._text(at + 1, tokens.closing.get(at + 1, at + 1 + (tokens[at + 1] in "+-")) + 1)
            elif word == "collate":
                facts["collation"] = tokens.name(at + 1)
            elif word == "as":
                closing = tokens.closing[at + 1]
                facts.update(generated=self._text(at + 2, closing), is_virtual=tokens[closing + 1] != "stored")
            elif word in _OF_TABLE[1:] or (word == "references" and column):
                self._read_constraint(column, at, end)
            if self.constraints and (fields := self._of_reference(at)):
                self.constraints[-1] = replace(self.constraints[-1], **fields)
        return facts

    def _of_reference(self, at: int) -> dict[str, Any]:
        tokens = self.tokens
        if tokens[at] == "references":
            return {
                "parent": tokens.spelled(at + 1),
                "parent_columns": self._names(at + 2) if tokens[at + 2] == "(" else (),
            }
        if tokens[at] in ("delete", "update"):
            return {f"on_{tokens[at]}": " ".join(tokens.words[at + 1 : at + 2 + (tokens[at + 1] in ("set", "no"))])}
        if tokens[at] == "deferrable" and tokens[at - 1] != "not" and self.constraints[-1].parent:
            return {"is_deferrable": True, "is_deferred": tokens.has(at + 1, "initially deferred")}
        return {}

    def _read_constraint(self, column: str, at: int, end: int) -> None:
        tokens, stored = self.tokens, ""
        name = tokens.spelled(at - 1) if tokens[at - 2] == "constraint" else ""
        kind = {"primary": "primary key", "unique": "unique", "check": "check"}.get(tokens[at], "foreign key")
        found = note_after(tokens, at - 1, ConstraintDefinition) if name else None
        found = found or ConstraintDefinition(name, is_typed=False)
        after = at + len(kind.split())
        if kind == "check":
            stored = self._text(after + 1, tokens.closing[after])
            found = replace(found, check=found.check if found.is_typed else stored)
        elif column:
            found, order = replace(found, columns=(column,)), tokens[after] in ("asc", "desc")
            counts = kind == "primary key" and "autoincrement" in tokens.words[at:end]
            parts = quoted(column) + " DESC" * (tokens[after] == "desc")
            stored = f"({parts}{' AUTOINCREMENT' * counts}){self._on_conflict(after + order)}"
        else:
            found, closing = replace(found, columns=self._names(after)), tokens.closing[after]
            stored = self._text(after, closing + 1) + self._on_conflict(closing + 1)
        if not name.startswith(FITS):
            self.constraints.append(replace(found, name=name, kind=kind, stored=stored))

    def table(self) -> TableDefinition:
        tokens, columns, constraints = self.tokens, self.columns, []
        name, taken = tokens.spelled(2), {folded(one.name) for one in self.constraints}
        options = " ".join(tokens.words[tokens.closing[3] + 1 :])
        for one in self.constraints:
            check = renamed(one.check, self.renames) if one.is_typed and self.renames else one.check
            keys = filter(mentioned(check).__contains__, columns) if check else map(folded, one.columns)
            names = tuple(columns[key].name for key in keys if key in columns)
            own_name = one.name or chosen_name(name, names, one.kind, taken)
            taken.add(folded(own_name))
            constraints.append(replace(one, name=own_name, check=check, columns=names))
            if one.kind == "primary key" and len(one.columns) == 1 and "rowid" not in options:
                key = columns[folded(names[0])]
                if folded(key.stored.declared) == "integer":
                    columns[folded(key.name)] = replace(key, identity=key.identity or "by default", is_nullable=False)
        for key_name, column in columns.items() if self.renames else ():
            if column.is_typed:
                columns[key_name] = replace(column, generated=renamed(column.generated, self.renames))
        table = note_after(tokens, 2, TableDefinition) or TableDefinition(name, is_typed=False)
        return replace(table, name=name, columns=(*columns.values(),), constraints=(*constraints,), stored=options)


@lru_cache(2048)
def read_table(text: str) -> tuple[TableDefinition, dict[str, str]]:
    """Return a table without its indexes, and the columns that were renamed since its notes were written."""
    reader = _TableReader(text)
    return reader.table(), reader.renames


@lru_cache(8192)
def read_index(text: str) -> IndexDefinition:
    """Return an index."""
    place = name_place(tokens := Tokens(text))
    index = note_after(tokens, place, IndexDefinition) or IndexDefinition("", is_typed=False)
    if not index.is_typed:
        parts = tuple(_read_part(tokens, *span) for span in tokens.items(place + 3))
        condition = tokens.text(tokens.closing[place + 3] + 2).strip()
        index = replace(index, parts=parts, condition=condition, is_unique=tokens[1] == "unique")
    return replace(index, name=tokens.spelled(place), table=tokens.spelled(place + 2))


def _read_part(tokens: Tokens, start: int, end: int) -> IndexPart:
    part = IndexPart(is_descending=tokens[end - 1] == "desc")
    end -= tokens[end - 1] in ("asc", "desc")
    if tokens[end - 2] == "collate":
        part, end = replace(part, collation=tokens.name(end - 1)), end - 2
    while tokens.closing.get(start) == end - 1:
        start, end = start + 1, end - 1
    if end - start == 1:
        return replace(part, column=tokens.spelled(start))
    return replace(part, expression=tokens.text(start, end).strip())


@lru_cache(1024)
def read_view(text: str) -> TableDefinition:
    """Return a view, or a trigger. The query of a typed trigger is what follows its name."""
    tokens = Tokens(text)
    query = tokens.text(tokens.find(("as",)) + 1).strip()
    return note_after(tokens, 2, TableDefinition) or TableDefinition(
        tokens.spelled(2), "view", query=query, is_typed=False
    )


def table_text(table: TableDefinition) -> str:
    """Return what follows CREATE TABLE."""
    items = [*map(_column_text, table.columns)] or [NO_COLUMN]
    items += [_constraint_text(one) for one in table.constraints if one.index is None]
    name = noted(table.name, TableDefinition("", comment=table.comment, is_typed=table.is_typed))
    return f"{name} (\n  " + ",\n  ".join(items) + f"\n) {table.stored}".rstrip()


def _column_text(column: ColumnDefinition) -> str:
    stored = column.stored
    words = [noted(column.name, replace(column, is_nullable=True, stored=StoredColumn())), stored.declared]
    words += [f"COLLATE {quoted(stored.collation)}" * (stored.collation != "binary")]
    words += [
        "NULL" if column.is_nullable else f"NOT NULL{stored.on_null}",
        stored.default and f"DEFAULT {stored.default}",
    ]
    if stored.generated:
        words += [f"AS ({stored.generated})", "STORED" * (not stored.is_virtual)]
    if check := type_check(column):
        kind = f"enum {column.enum}" if column.enum else str(column.type)
        words.append(f"CONSTRAINT {quoted(FITS + kind)} CHECK ({check})")
    return " ".join(filter(None, words))


def _constraint_text(one: ConstraintDefinition) -> str:
    note = ConstraintDefinition("", check=one.check, is_valid=one.is_valid, comment=one.comment, is_typed=one.is_typed)
    if one.parent:
        text = replace(one, is_valid=True).source
    else:
        text = f"CHECK ({one.stored})" if one.check else f"{one.kind.upper()} {one.stored or listed(one.columns)}"
    return f"CONSTRAINT {noted(one.name, note)} {text}"
