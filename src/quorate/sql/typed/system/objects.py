"""The relations and constraints of one version of a schema, as PostgreSQL would have them, with their OIDs."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from functools import cache, cached_property, lru_cache
from typing import Any, Final, NamedTuple, TypeAlias

from msgspec.structs import replace

from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.identities import rowid_column, sequence_of
from quorate.sql.typed.sequences import Run, SequenceRow, new_sequence
from quorate.sql.typed.system.layouts import system_tables
from quorate.sql.typed.type_oids import PG_TYPES, OidKind, TypeNumbers, assigned_oids, enum_types, numbers_of
from quorate.sqlbase.core import folded, quoted
from quorate.sqlbase.syntax.reader import Reader
from quorate.sqlbase.syntax.relations import Relation
from quorate.sqlbase.syntax.routine_model import FunctionDefinition, TriggerDefinition
from quorate.sqlbase.syntax.schema_model import (
    ColumnDefinition,
    ConstraintDefinition,
    IndexDefinition,
    IndexPart,
    TableDefinition,
)
from quorate.sqlbase.syntax.schema_texts import chosen_name
from quorate.sqlbase.values import DYNAMIC, TEXT, SqlType, quote_ident

Row: TypeAlias = dict[str, Any]
"""See `CatalogSource.rows`."""
PUBLIC: Final = "public"
TEMPORARY: Final = "pg_temp_1"
NAMESPACES: Final = {"pg_catalog": 11, PUBLIC: 2200, "information_schema": 13207, TEMPORARY: 16390}
TABLE, VIEW, MATERIALIZED, INDEX, SEQUENCE = "r", "v", "m", "i", "S"
OWNER_OID: Final = 10
"""That of the session's user. There are no rights on single objects, so each user has those of an owner."""
LANGUAGES: Final = {"internal": 12, "sql": 14, "plpgsql": 13563}
DEFAULT_COLLATION: Final = 100
COLLATIONS: Final = {"default": DEFAULT_COLLATION, "C": 950, "POSIX": 951, "ucs_basic": 12340, "C.utf8": 12341}


@dataclass(eq=False, slots=True)
class PgRelation:
    """What has a row in pg_class."""

    name: str
    kind: str
    schema: str
    # Its own definition, or that of its owner.
    table: TableDefinition
    oid: int = 0
    # The table of an index or of a sequence, and the reverse.
    owner: "PgRelation | None" = None
    dependents: "list[PgRelation]" = field(default_factory=list)
    # Those of a table. A constraint trigger is among both.
    constraints: tuple[ConstraintDefinition, ...] = ()
    triggers: tuple[TriggerDefinition, ...] = ()
    # An index, and the constraint that it stands for.
    index: IndexDefinition | None = None
    constraint: ConstraintDefinition | None = None
    # A sequence, and the column that owns it.
    sequence: SequenceRow | None = None
    column: ColumnDefinition | None = None

    @property
    def has_rows(self) -> bool:
        """Whether it is a table or a view."""
        return self.kind not in (INDEX, SEQUENCE)

    @property
    def qualified(self) -> str:
        """Its name as SQL, with its schema."""
        return f"{self.schema.replace(TEMPORARY, 'pg_temp')}.{quote_ident(self.name)}"

    def number_of(self, column: str) -> int:
        """Return the position of a column in its table, from 1; else 0."""
        return next((at for at, one in enumerate(self.table.columns, 1) if folded(one.name) == folded(column)), 0)


class PgConstraint(NamedTuple):
    """What has a row in pg_constraint."""

    relation: PgRelation
    definition: ConstraintDefinition


@cache
def _system_relations() -> list[PgRelation]:
    found = []
    for table in system_tables().values():
        columns = tuple(
            ColumnDefinition(one.name, one.type, one.is_varchar, collation="C" if one.collation else "")
            for one in table.relation.columns.values()
        )
        definition = TableDefinition(table.relation.name, columns=columns)
        kind = VIEW if table.kind == "view" else TABLE
        found.append(PgRelation(definition.name, kind, table.schema, definition, table.oid))
    return found


@lru_cache(2048)
def _sequence_of_ids(table: str, key: ColumnDefinition) -> SequenceRow:
    kind = key.type.name if key.is_typed else "int8"
    return new_sequence(key.ids_name or chosen_name(table, [key.name], "seq"), f"AS {kind} {key.identity_options}")


def _lasting_key(relation: PgRelation) -> str:
    """Return what the OID is a hash of. The name of a primary key stays when its table is renamed."""
    key = next((one.name for one in relation.constraints if one.kind == "primary key"), "")
    return f"key {key}" if key else f"{relation.kind} {relation.name}"


def _kind_of(table: TableDefinition) -> str:
    if table.materialized_query:
        return MATERIALIZED
    return VIEW if table.kind == "view" else TABLE


def column_origin(table: TableDefinition, column: str) -> tuple[int, int]:
    """Return the OID of a table and the number of its column, for the description of a result.

    A query must not pay for reading all other tables, so this assumes that none of them has the same hash.
    """
    relation = PgRelation(table.name, _kind_of(table), PUBLIC, table, constraints=table.constraints)
    (oid,) = assigned_oids(OidKind.RELATION, [_lasting_key(relation)]).values()
    return oid, relation.number_of(column)


class SchemaObjects:
    """See the module."""

    def __init__(
        self, catalog: Catalog, sequences: Mapping[str, SequenceRow], temporary: Collection[str], run: Run
    ) -> None:
        self.catalog = catalog
        self.sequences = sequences
        self.labels = catalog.enums()
        self.enums = enum_types(self.labels)
        # What an expression of a definition can see, apart from its own table.
        self.relations = Relation("", {}, enum_types=self.labels)
        self.schemas = [name for name in NAMESPACES if name != TEMPORARY or temporary]
        # The tables and views by their folded names, and all relations of the application.
        self.tables: dict[str, PgRelation] = {}
        self.own: list[PgRelation] = []
        for table in filter(None, map(catalog.describe, catalog.names())):
            self._add_table(table, TEMPORARY if table.name in temporary else PUBLIC, run)
        self._add_sequences(temporary)
        keyed: dict[str, PgRelation] = {}
        # A new table with the former name of another has a key with the same name. The older table keeps its OID.
        for relation in sorted(self.own, key=lambda one: _lasting_key(one) == f"key {one.name}_pkey"):
            key = _lasting_key(relation)
            while key in keyed:
                key += "+"
            keyed[key] = relation
        for key, oid in assigned_oids(OidKind.RELATION, keyed).items():
            keyed[key].oid = oid
        self.by_oid = {one.oid: one for one in self.own + _system_relations()}
        self.by_name: dict[str, list[PgRelation]] = {}
        for relation in self.by_oid.values():
            self.by_name.setdefault(relation.name, []).append(relation)

    def _add_table(self, table: TableDefinition, schema: str, run: Run) -> None:
        if table.kind == "virtual":
            names = [row[1] for row in run(f"PRAGMA table_info({quoted(table.name)})")]
            table = replace(table, columns=tuple(map(ColumnDefinition, names)))
        relation = PgRelation(table.name, _kind_of(table), schema, table)
        relation.triggers = tuple(self.catalog.routines.on_table(table.name))
        relation.constraints = table.constraints + tuple(
            ConstraintDefinition(one.name, "trigger", is_deferrable=one.is_deferrable, is_deferred=one.is_deferred)
            for one in relation.triggers
            if one.is_constraint
        )
        self.tables[folded(table.name)] = relation
        self.own.append(relation)
        for key in table.constraints:
            if key.kind in ("primary key", "unique", "exclude"):
                parts = tuple(map(IndexPart, key.columns))
                index = key.index or IndexDefinition(key.name, table.name, parts, is_unique=True)
                self._attach(relation, key.name, INDEX, index=index, constraint=key)
        for index in table.indexes:
            self._attach(relation, index.name, INDEX, index=index)

    def _attach(self, owner: PgRelation, name: str, kind: str, **parts: Any) -> None:
        dependent = PgRelation(name, kind, owner.schema, owner.table, owner=owner, **parts)
        owner.dependents.append(dependent)
        self.own.append(dependent)

    def _add_sequences(self, temporary: Collection[str]) -> None:
        owners = {name: one.values for name, one in self.catalog.named("sequence_owner").items() if one.values}
        for key, relation in self.tables.items():
            if ids := rowid_column(relation.table):
                row = _sequence_of_ids(relation.name, ids)
                self._attach(relation, row.name, SEQUENCE, sequence=row, column=ids)
            for column in relation.table.columns:
                if column.identity and column.default and (spelled := sequence_of(column)):
                    owners[Reader(spelled).table_name()] = (key, column.name)
        for name, row in self.sequences.items():
            table_name, column_name = owners.get(name, ("", ""))
            if owner := self.tables.get(table_name):
                self._attach(owner, name, SEQUENCE, sequence=row, column=owner.table.column(column_name))
            else:
                schema = TEMPORARY if name in temporary else PUBLIC
                self.own.append(PgRelation(name, SEQUENCE, schema, TableDefinition(name), sequence=row))

    # -- the parts of tables --------

    @cached_property
    def _constraint_oids(self) -> dict[str, int]:
        keys = (f"{table.oid} {one.name}" for table in self.tables.values() for one in table.constraints)
        return assigned_oids(OidKind.CONSTRAINT, keys)

    def constraint_oid(self, table: PgRelation, name: str) -> int:
        """Return the OID of a constraint."""
        return self._constraint_oids[f"{table.oid} {name}"]

    @cached_property
    def constraints(self) -> dict[int, PgConstraint]:
        """All by their OIDs."""
        pairs = (PgConstraint(table, one) for table in self.tables.values() for one in table.constraints)
        return {self.constraint_oid(one.relation, one.definition.name): one for one in pairs}

    def index_of(self, table: PgRelation, key: ConstraintDefinition) -> PgRelation | None:
        """Return the index of a constraint, or the one that a foreign key refers to."""
        if (parent := self.tables.get(folded(key.parent))) is None:
            return next((one for one in table.dependents if one.constraint is key), None)
        wanted = sorted(map(folded, key.parent_columns))
        for one in parent.dependents:
            is_key = one.index and one.index.is_unique and not one.index.condition
            if one.index and is_key and sorted(folded(part.column) for part in one.index.parts) == wanted:
                return one
        return None

    @cached_property
    def _default_oids(self) -> dict[str, int]:
        keys = (
            f"{one.oid} {own.name}" for one in self.tables.values() for own in one.table.columns if has_default(own)
        )
        rules = (str(one.oid) for one in self.tables.values() if one.kind != TABLE)
        return assigned_oids(OidKind.DEFAULT, [*keys, *rules])

    def rule_oid(self, view: PgRelation) -> int:
        """Return the OID of a row of pg_rewrite. Those share their numbers with the defaults."""
        return self._default_oids[str(view.oid)]

    def default_oid(self, table: PgRelation, column: ColumnDefinition) -> int:
        """Return the OID of a row of pg_attrdef."""
        return self._default_oids[f"{table.oid} {column.name}"]

    @cached_property
    def operator_classes(self) -> frozenset[str]:
        """Those that indexes name, each after its method."""
        indexes = (one.index for one in self.own if one.index)
        return frozenset(
            f"{one.method} {part.operator_class}" for one in indexes for part in one.parts if part.operator_class
        )

    @cached_property
    def trigger_oids(self) -> dict[str, int]:
        """By `TriggerDefinition.key`."""
        return assigned_oids(OidKind.TRIGGER, (one.key for one in self.catalog.routines.triggers))

    @cached_property
    def functions(self) -> dict[int, FunctionDefinition]:
        """The stored ones by their OIDs."""
        functions = self.catalog.routines.functions
        return {oid: functions[name] for name, oid in assigned_oids(OidKind.FUNCTION, functions).items()}

    # -- types and collations --------

    def type_of(self, column: ColumnDefinition) -> SqlType:
        """Return the type of a column, with its name in pg_type. One without a fixed type counts as text."""
        name, modifiers = column.type.element
        if column.enum or column.labels:  # a view has only the labels
            name = column.enum or next((key for key, own in self.labels.items() if own == column.labels), name)
        elif name == TEXT.name and (modifiers or column.is_varchar):
            name = "varchar"
        elif name not in PG_TYPES:
            name = TEXT.name
        return SqlType(f"{name}[]" if column.type.is_array else name, modifiers)

    def numbers_of(self, column: ColumnDefinition) -> TypeNumbers:
        """Return the same as numbers."""
        kind = self.type_of(column)
        return numbers_of(kind, enum=self.enums.get(kind.element.name))

    @cached_property
    def collations(self) -> dict[str, int]:
        """The OIDs of the usual ones, of those that were created, and of the other names that the schema uses."""
        names = {*self.catalog.named("collation"), "und-x-icu", "en-x-icu", "en-US-x-icu"}
        for relation in self.tables.values():
            names.update(one.shown_collation for one in relation.table.columns if one.collation)
            names.update(part.collation for one in relation.table.all_indexes for part in one.parts if part.collation)
        return COLLATIONS | assigned_oids(OidKind.COLLATION, names - COLLATIONS.keys())

    def collation_of(self, column: ColumnDefinition) -> int:
        """Return an OID, or 0 if the type has no collations."""
        if column.collation:
            return self.collations[column.shown_collation]
        kind = PG_TYPES.get(self.type_of(column).element.name)
        return DEFAULT_COLLATION if kind and kind.category == "S" and column.type != DYNAMIC else 0


def has_default(column: ColumnDefinition) -> bool:
    """Return whether PostgreSQL would have an expression for a column. An identity has none."""
    if column.identity:
        return column.identity == "serial"
    return bool(column.generated) or column.default.lower() not in ("", "null")
