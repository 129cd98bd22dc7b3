"""What the compiler of statements knows about tables and views."""

from collections.abc import Callable, Mapping
from typing import NamedTuple, Protocol

from quorate.sqlbase.core import SchemaEntry
from quorate.sqlbase.values import SqlType


class StoredForm(NamedTuple):
    """How a column stores values in another form than expressions have them. Each text has `{0}` for one operand."""

    read: str
    write: str
    # Turns any value into one that compares with the stored ones as the values do. Empty if those have another order.
    probe: str = ""
    # Whether it stores JSON as it was given, and whether `read` then sorts its keys; see `spelled_json`.
    keeps_spelling: bool = False
    sorts_keys: bool = False


class TypedColumn(NamedTuple):
    """A column of a table or view."""

    name: str
    type: SqlType
    form: StoredForm | None = None
    # The collation of its values, if that is not the one of its type; see also `BYTEWISE`.
    collation: str = ""
    # The collation that SQLite has for it, and uses in its indexes.
    stored_collation: str = "binary"
    is_nullable: bool = True
    # What SQLite stores if a statement says DEFAULT.
    default: str = "NULL"
    is_generated: bool = False
    # Whether SQLite has another default, so that an INSERT has to name the column.
    has_old_default: bool = False
    # "always" if a statement cannot give its value. With any other text, SQLite would generate one in place of NULL.
    identity: str = ""
    # Whether it is text that was declared as VARCHAR.
    is_varchar: bool = False
    # For a column of a result; see `Value`.
    announced: SqlType | None = None
    table_column: tuple[str, str] | None = None
    # Whether a check of its table keeps the values of other types out.
    is_typed: bool = False
    # The column that has all its digits; see `exported_decimals.py`.
    exact_column: str = ""


class TermIndex(NamedTuple):
    """A table with the columns `term` and `row`, which triggers keep current. It stands for a GIN or GiST index."""

    table: str
    # Returns the indexed expression, compiled for the name that SQLite has for the table in a statement.
    expression_for: Callable[[str], str]
    # One of "tsvector", "trigram", "array", "jsonb" and "hstore".
    kind: str


class StoredKey(NamedTuple):
    """A key or the condition of an index: as a query compiles it, and as SQLite has it."""

    compiled: str
    stored: str
    collation: str
    # Whether it is text from a document, whose numbers and objects the index may have in another spelling.
    respells_json: bool = False


class IndexOutline(NamedTuple):
    """What an index or a key can serve."""

    # The folded column of each part, or the empty text for an expression.
    columns: tuple[str, ...]
    is_unique: bool
    # The sources of its expressions and of its condition.
    expressions: tuple[str, ...] = ()


class Relation(NamedTuple):
    """A table or view."""

    name: str
    # By their folded names, in their order. Empty if only SQLite knows them, as for a virtual table.
    columns: Mapping[str, TypedColumn]
    term_indexes: tuple[TermIndex, ...] = ()
    has_expression_index: bool = False
    # The name of each unique constraint → what ON CONFLICT takes for it, with the parentheses.
    conflict_targets: Mapping[str, str] = {}
    # The same for the keys of each unique index in which NULL equals NULL.
    null_targets: Mapping[frozenset[str], str] = {}
    # The same for the keys and the condition of each index whose stored text may differ; see `stored_targets`.
    stored_targets: Mapping[tuple[frozenset[str], str], str] = {}
    # The name of each unique constraint or plain unique index on several columns → their folded names.
    composite_keys: Mapping[str, frozenset[str]] = {}
    # The enum types of its columns.
    enum_types: Mapping[str, tuple[str, ...]] = {}
    # The folded names of its primary key, and whether a typed connection has defined it.
    key: tuple[str, ...] = ()
    is_typed: bool = False
    # The source of a typed view.
    query: str = ""
    # The names of its exclusion constraints that are not deferrable.
    exclusions: tuple[str, ...] = ()
    # The folded columns of each primary key or unique constraint.
    unique_keys: tuple[frozenset[str], ...] = ()
    stored_keys: tuple[StoredKey, ...] = ()
    indexes: tuple[IndexOutline, ...] = ()
    # See `computed_columns`.
    computed_in_indexes: frozenset[str] = frozenset()
    # The statement that SQLite has stored for it.
    definition: str = ""
    # Whether it is temporary, and a permanent one has its name.
    hides_another: bool = False
    # See `TableDefinition`.
    is_materialized: bool = False
    is_populated: bool = True

    def relation(self, _name: str, /) -> None:
        """See `Relations`. The expressions in its own definition see no other table."""

    def enums(self) -> Mapping[str, tuple[str, ...]]:
        """See `Relations`."""
        return self.enum_types


class Effects(NamedTuple):
    """How a write could see its own effects; see `effects.py`. The defaults leave the whole write to SQLite."""

    # A name for the rowid of its table.
    rowid: str = ""
    # Whether its referential actions have to wait for its last row.
    acts_late: bool = False
    # The folded names of the tables that RETURNING reads, and of those among them that the write may change.
    read_by_returning: tuple[str, ...] = ()
    stale_in_returning: frozenset[str] = frozenset()
    # The tables, views and items of WITH that ON CONFLICT names, and whose rows the write may change.
    stale_in_conflicts: tuple[str, ...] = ()
    # The triggers whose statements have to be followed, and the tables on which they upsert several rows.
    triggers: tuple[SchemaEntry, ...] = ()
    upserted_by_triggers: frozenset[str] = frozenset()
    # Whether one of them depends on the late actions; see `trigger_stand_ins.py`.
    triggers_wait: bool = False


class Relations(Protocol):
    """One version of a schema."""

    def relation(self, name: str, /) -> Relation | None:
        """Return what has a folded name."""
        ...

    def enums(self) -> Mapping[str, tuple[str, ...]]:
        """Return the labels of each enum type."""
        ...
