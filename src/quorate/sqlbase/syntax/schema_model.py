"""What a schema consists of. Expressions are source texts, except in the fields that are named `stored`.

Where `is_typed` is false, a connection without a dialect has made the definition, and its texts have SQLite's meaning.
"""

from collections.abc import Iterable
from typing import Final

import msgspec

from quorate.sqlbase.core import folded, quoted
from quorate.sqlbase.values import DYNAMIC, EXTENSION_TYPES, SqlType

DECLARED_C: Final = "Posix"
"""What a column with COLLATE "C" stores: a spelling of its synonym, which every release accepts.

"C" itself is what the option `collation=C` stores, and what earlier releases stored for that option and for
the clause alike. Those columns know the case of all letters, as with "C.utf8", and their programs rely on it.
"""
EXTENSIONS: Final = (
    *("bloom", "btree_gin", "btree_gist", "pg_trgm", "pgcrypto", "plpgsql", "unaccent", "uuid-ossp"),
    *EXTENSION_TYPES,
)
"""What exists of these is always there, but a column needs the extension of its type."""


def listed(names: Iterable[str]) -> str:
    """Return names as SQL, in parentheses."""
    return f"({', '.join(map(quoted, names))})"


class Part(msgspec.Struct, frozen=True, omit_defaults=True):
    """A part of a schema. Notes store the names of the fields, so these belong to the SQL format."""


class StoredColumn(Part, frozen=True):
    """What SQLite has for a column."""

    declared: str = ""
    collation: str = "binary"
    default: str = ""
    generated: str = ""
    is_virtual: bool = False
    # SQLite's ON CONFLICT clause after NOT NULL.
    on_null: str = ""


class ColumnDefinition(Part, frozen=True):
    """A column."""

    name: str
    type: SqlType = DYNAMIC
    # Whether text without a length was declared as VARCHAR, which Alembic compares.
    is_varchar: bool = False
    is_nullable: bool = True
    default: str = ""
    generated: str = ""
    # "by default", "always" or "serial".
    identity: str = ""
    # As in CREATE SEQUENCE.
    identity_options: str = ""
    # For a rowid: the name of its sequence, unless that follows from the names of the table and the column.
    # f88801c7 ignores it, and drops it when it alters the table. See `protect_ids_names`.
    ids_name: str = ""
    # As the definition names it, and whether that stands for the order of bytes.
    collation: str = ""
    is_bytewise: bool = False
    # The name and the labels of its enum type. Then `type` is text, or an array of text.
    enum: str = ""
    labels: tuple[str, ...] = ()
    comment: str = ""
    is_typed: bool = True
    # Whether some rows may be older than the column. SQLite reads the stored default for those.
    is_sparse: bool = False
    stored: StoredColumn = StoredColumn()

    @property
    def zoned_default(self) -> str:
        """Its default. A constant time has an offset, because the source may rely on the zone of its session."""
        stored = self.stored.default
        if (
            self.is_typed
            and self.default
            and self.type.name == "timestamptz"
            and stored.startswith("'")
            and "infinity" not in stored
        ):
            return stored.removesuffix("'") + "+00'"
        return self.default

    @property
    def shown_collation(self) -> str:
        """The name of its collation in PostgreSQL."""
        return "C" if self.collation == DECLARED_C else self.collation


class IndexPart(Part, frozen=True):
    """A column or else an expression in an index."""

    column: str = ""
    expression: str = ""
    collation: str = ""
    operator_class: str = ""
    is_descending: bool = False
    # "first" or "last", if the definition says so.
    nulls: str = ""
    # In an exclusion constraint.
    operator: str = ""

    @property
    def value(self) -> str:
        """The column or expression as SQL."""
        return quoted(self.column) if self.column else f"({self.expression})"

    @property
    def source(self) -> str:
        """Its text in a definition."""
        words = [self.value, self.collation and f"COLLATE {quoted(self.collation)}", self.operator_class]
        words += ["DESC" * self.is_descending, self.nulls and f"NULLS {self.nulls.upper()}"]
        return " ".join(filter(None, [*words, self.operator and f"WITH {self.operator}"]))


class IndexDefinition(Part, frozen=True):
    """An index, which may stand for a constraint."""

    name: str
    table: str = ""
    parts: tuple[IndexPart, ...] = ()
    method: str = "btree"
    is_unique: bool = False
    are_nulls_distinct: bool = True
    condition: str = ""
    include: tuple[str, ...] = ()
    # Such as "fillfactor=70". They have no effect.
    options: tuple[str, ...] = ()
    # "unique" or "exclude".
    constraint: str = ""
    is_deferrable: bool = False
    is_deferred: bool = False
    comment: str = ""
    is_typed: bool = True

    @property
    def columns(self) -> tuple[str, ...]:
        """The parts that are plain columns."""
        return tuple(part.column for part in self.parts if part.column)

    @property
    def source(self) -> str:
        """The statement that creates it, or for a constraint the text after its name."""
        parts = f"({', '.join(part.source for part in self.parts)})"
        parts += f" INCLUDE {listed(self.include)}" if self.include else ""
        nulls = "" if self.are_nulls_distinct else " NULLS NOT DISTINCT"
        rest = f" WITH ({', '.join(self.options)})" if self.options else ""
        rest += f" WHERE ({self.condition})" if self.condition else ""
        if self.constraint:
            return (f"UNIQUE{nulls}" if self.is_unique else f"EXCLUDE USING {self.method}") + f" {parts}{rest}"
        head = f"CREATE {'UNIQUE ' * self.is_unique}INDEX {quoted(self.name)} ON {quoted(self.table)}"
        return f"{head} USING {self.method} {parts}{nulls}{rest}"


class ConstraintDefinition(Part, frozen=True):
    """A constraint. One that was defined without a name has the name that PostgreSQL would choose."""

    name: str
    # "primary key", "unique", "foreign key", "check" or "exclude".
    kind: str = ""
    # For a check, those that it mentions.
    columns: tuple[str, ...] = ()
    check: str = ""
    parent: str = ""
    parent_columns: tuple[str, ...] = ()
    on_delete: str = "no action"
    on_update: str = "no action"
    is_deferrable: bool = False
    is_deferred: bool = False
    is_valid: bool = True
    # That of a typed unique or exclusion constraint.
    index: IndexDefinition | None = None
    comment: str = ""
    is_typed: bool = True
    # The expression of a check, or the list and the ON CONFLICT clause of a key.
    stored: str = ""

    @property
    def source(self) -> str:
        """Its text after `CONSTRAINT name`."""
        text = f"CHECK ({self.check})" if self.check else f"{self.kind.upper()} {listed(self.columns)}"
        if self.index is not None:
            text = self.index.source
        if self.parent:
            text += f" REFERENCES {quoted(self.parent)}" + f" {listed(self.parent_columns)}" * bool(self.parent_columns)
            for event, action in (("UPDATE", self.on_update), ("DELETE", self.on_delete)):
                text += f" ON {event} {action.upper()}" * (action != "no action")
        text += " DEFERRABLE" * self.is_deferrable + " INITIALLY DEFERRED" * self.is_deferred
        return text + " NOT VALID" * (not self.is_valid)


class NamedDefinition(Part, frozen=True):
    """An enum type with its labels, a collation with its locale, or an extension."""

    name: str
    values: tuple[str, ...] = ()
    # Only in SQL format 3. None keeps the comment that PostgreSQL supplies.
    comment: str | None = None
    # Once a label was added; see `sort_orders`. f88801c7 ignores them, and drops them when it alters the type.
    orders: tuple[float, ...] = ()

    @property
    def sort_orders(self) -> tuple[float, ...]:
        """What pg_enum has for its labels."""
        return self.orders or tuple(map(float, range(1, len(self.values) + 1)))


class TableDefinition(Part, frozen=True):
    """A table or view."""

    name: str
    # "table", "view" or "virtual". Only SQLite knows the columns of a virtual table.
    kind: str = "table"
    columns: tuple[ColumnDefinition, ...] = ()
    constraints: tuple[ConstraintDefinition, ...] = ()
    # Those that do not stand for a constraint.
    indexes: tuple[IndexDefinition, ...] = ()
    # That of a view.
    query: str = ""
    comment: str = ""
    is_typed: bool = True
    # WITHOUT ROWID and STRICT.
    stored: str = ""
    # If the table has the rows of a materialized view: its query, and whether it was last refreshed WITH DATA.
    materialized_query: str = ""
    is_populated: bool = True

    def column(self, name: str) -> ColumnDefinition | None:
        """Return the column that has a name."""
        name = folded(name)
        return next((one for one in self.columns if folded(one.name) == name), None)

    @property
    def primary_key(self) -> tuple[str, ...]:
        """The names of its columns."""
        return next((one.columns for one in self.constraints if one.kind == "primary key"), ())

    @property
    def all_indexes(self) -> tuple[IndexDefinition, ...]:
        """Its indexes, with those of constraints."""
        return (*(one.index for one in self.constraints if one.index), *self.indexes)
