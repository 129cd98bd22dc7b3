"""Reads the keys and constraints of a table from its definition, as SQLite stores it or as PostgreSQL prints it."""

import contextlib
import uuid
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from quorate.sqlbase.core import Tokens
from quorate.sqlbase.syntax.schema_model import ColumnDefinition, IndexDefinition
from quorate.sqlbase.syntax.schema_texts import note_after

# The types in which equal values are easy to recognize. A condition on any other column may match every row.
KINDS: Final = {
    **dict.fromkeys(("int", "integer", "smallint", "bigint", "int2", "int4", "int8"), "integer"),
    **dict.fromkeys(("bool", "boolean"), "boolean"),
    **dict.fromkeys(("text", "varchar", "character"), "text"),
    "uuid": "uuid",
}
_EXACT_COLLATIONS: Final = ("binary", "pg_text")
_CONSTRAINTS: Final = ("constraint", "primary", "unique", "check", "foreign")


def comparable(value: object, kind: str | None) -> frozenset[object] | None:
    """Return a set that all equal values of a column share, or None if that is not known. NULL equals nothing."""
    if kind is None:
        return None
    if value is None:
        return frozenset()
    with contextlib.suppress(ValueError):
        if (kind == "integer" and isinstance(value, int | str)) or (kind == "boolean" and isinstance(value, int)):
            return frozenset([int(value)])
        if kind == "uuid" and isinstance(value, str | uuid.UUID):
            return frozenset([str(uuid.UUID(str(value)))])
        if kind == "text" and isinstance(value, str) and not value.startswith(("{", "[")):  # it may be JSON
            return frozenset([value.rstrip(" ")])
    return None


class UniqueKey(NamedTuple):
    """Two rows can collide only if they are equal in these columns."""

    columns: tuple[str, ...]
    # Whether no other column matters, as it would in an expression or a condition.
    is_plain: bool


class ParentKey(NamedTuple):
    """A foreign key."""

    columns: tuple[str, ...]
    parent: str
    # Empty for the primary key.
    parent_columns: tuple[str, ...]
    # Whether a change of the parent changes the children, and whether it can give them their default.
    has_action: bool
    sets_default: bool


@dataclass
class TableShape:
    """What decides whether two statements on a table use the same rows."""

    columns: list[str] = field(default_factory=list)
    kinds: dict[str, str] = field(default_factory=dict)
    generated: set[str] = field(default_factory=set)
    primary_key: tuple[str, ...] = ()
    unique_keys: list[UniqueKey] = field(default_factory=list)
    parent_keys: list[ParentKey] = field(default_factory=list)
    sequences: set[str] = field(default_factory=set)
    # The column that gets a new id if an insert gives none, and whether that may be the id of a deleted row.
    id_column: str = ""
    reuses_ids: bool = True
    # False if a statement can change other rows than those that it names.
    is_regular: bool = True

    @classmethod
    def of(cls, definition: str) -> "TableShape":
        """Read CREATE TABLE."""
        shape = cls()
        tokens = Tokens(definition)
        if not tokens.has(0, "create table") or tokens[3] != "(":
            return cls(is_regular=False)
        with_default = set()
        for start, end in tokens.items(3):
            column = ""
            if tokens.has(start, "exclude using"):
                shape.unique_keys.append(UniqueKey((), is_plain=False))
                continue
            if tokens[start] not in _CONSTRAINTS:
                column = shape._read_column(tokens, start, end)
                if "default" in tokens.words[start:end] and {"nextval", "identity"}.isdisjoint(tokens.words[start:end]):
                    with_default.add(column)
            shape._read_keys(tokens, column, start, end)
        for place, word in enumerate(tokens.words):
            if word in ("nextval", "pg_nextval"):
                shape.sequences.add(tokens.name(place + 2).strip('"'))
            if word in ("autoincrement", "nextval", "identity"):
                shape.reuses_ids = False
            if tokens.has(place, "on conflict"):
                shape.is_regular = False
        if len(set(shape.columns)) < len(shape.columns):  # they differ only in case
            shape.is_regular = False
        if [shape.kinds.get(one) for one in shape.primary_key] == ["integer"] and with_default.isdisjoint(
            shape.primary_key
        ):
            shape.id_column = shape.primary_key[0]
        return shape

    def _read_column(self, tokens: Tokens, start: int, end: int) -> str:
        name = tokens.name(start)
        self.columns.append(name)
        note = note_after(tokens, start, ColumnDefinition)
        kind = KINDS.get(note.type.name if note else tokens[start + 1])
        for place in tokens.level(start + 1, end):
            if tokens.has(place, "as ("):
                self.generated.add(name)
                kind = None
            elif tokens[place] == "[]" or (
                tokens[place] == "collate" and tokens.name(place + 1) not in _EXACT_COLLATIONS
            ):
                kind = None
        if kind:
            self.kinds[name] = kind
        return name

    def _read_keys(self, tokens: Tokens, column: str, start: int, end: int) -> None:
        for place in tokens.level(start, end):
            if tokens[place] not in ("primary", "unique", "references"):
                continue
            key = UniqueKey((column,), is_plain=True) if column else _key_in(tokens, start, end)
            if tokens[place] == "references":
                parent = place + 3 if tokens[place + 2] == "." else place + 1
                others = _key_in(tokens, parent, end).columns if tokens[parent + 1] == "(" else ()
                rest = {tokens[one] for one in tokens.level(parent + 1, end)}
                has_action = "cascade" in rest or "set" in rest
                self.parent_keys.append(
                    ParentKey(key.columns, tokens.name(parent), others, has_action, "default" in rest)
                )
                continue
            self.unique_keys.append(key)
            if tokens[place] == "primary" and key.is_plain:
                self.primary_key = key.columns

    def add_index(self, definition: str) -> None:
        """Read CREATE INDEX."""
        tokens = Tokens(definition)
        if tokens[1] == "unique":
            self.unique_keys.append(_key_in(tokens, 0, len(tokens)))
        elif (note := note_after(tokens, 2, IndexDefinition)) and (note.is_unique or note.constraint):
            self.unique_keys.append(UniqueKey((), is_plain=False))


def _key_in(tokens: Tokens, start: int, end: int) -> UniqueKey:
    """Read the first list of columns in a span."""
    words = {tokens[place] for place in tokens.level(start, end)}
    if "distinct" in words:  # NULLS NOT DISTINCT
        return UniqueKey((), is_plain=False)
    parts = tokens.items(tokens.find(["("], start, end))
    plain = [first for first, last in parts if {*tokens.words[first + 1 : last]} <= {"asc", "desc", "autoincrement"}]
    return UniqueKey(tuple(map(tokens.name, plain)), is_plain=len(plain) == len(parts) and "where" not in words)
