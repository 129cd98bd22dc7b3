"""Describes statements without running them, and runs them without turning their values into objects of Python."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import chain, islice
from typing import Any, Final, NamedTuple

from quorate.sql.concurrent.results import PART_COUNT
from quorate.sql.databases.connection import Database
from quorate.sql.typed.local_times import in_zone
from quorate.sql.typed.prepared import Parsed, Prepared, TypedSchema, parse
from quorate.sql.typed.type_oids import PG_TYPES, enum_types, type_with_oid
from quorate.sql.typed.wire.binary_values import OBJECT_TYPES
from quorate.sql.typed.wire.declared_parameters import DeclaredType, StoredParameters
from quorate.sql.typed.wire.values import WireColumn, text_column, wire_column
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.syntax.relations import TypedColumn
from quorate.sqlbase.values import FORMS, TEXT, UNKNOWN, SqlType, are_labels, enum_collation, labels_of, sql_error

_PARAMETER_COUNT_MAX: Final = 65_535
_OPEN_OIDS: Final = (0, PG_TYPES["unknown"].oid)
_VARCHAR: Final = PG_TYPES["varchar"]
NO_PARAMETERS: Final = StoredParameters((), [])


class StatementShape(NamedTuple):
    """The types of the parameters of a statement, from $1 on, and of its result."""

    parameters: Sequence[WireColumn] = ()
    columns: Sequence[WireColumn] = ()
    # The place and the type of each parameter that is used, in the order of the compiler.
    used: Sequence[tuple[int, DeclaredType]] = ()

    def bound(self, connection: Database, values: Sequence[Any]) -> StoredParameters:
        """Return what the statement takes for the forms of all parameters."""
        types = [_type_for(kind, values[place]) for place, kind in self.used]
        return StoredParameters(
            tuple(types), [_looked_up(connection, kind.type, values[place]) for place, kind in self.used]
        )


def _type_for(kind: DeclaredType, form: Any) -> DeclaredType:
    if form is None:
        return replace(kind, is_null=True)
    if kind.collation:
        _check_labels(kind, form)
    return kind


def _looked_up(connection: Database, kind: SqlType, value: Any) -> Any:
    if value is None or kind.element.name not in OBJECT_TYPES:
        return value
    return next(run_stored(connection, f"SELECT CAST($1 AS {kind})", StoredParameters((UNKNOWN,), [value])).rows)[0]


def _check_labels(enum: DeclaredType, form: str) -> None:
    is_valid = are_labels(form, enum.collation) if enum.type.is_array else form in labels_of(enum.collation)
    if not is_valid:
        raise sql_error("22P02", f'invalid input value for an enum: "{form:.200}"')


def _declared(oid: int, schema: TypedSchema) -> DeclaredType:
    if oid in _OPEN_OIDS:
        return DeclaredType()
    if (kind := type_with_oid(oid)) is not None and kind.name in FORMS:
        return DeclaredType(kind, is_varchar=oid in (_VARCHAR.oid, _VARCHAR.array_oid))
    for name, enum in enum_types(schema.enums()).items():
        if oid in (enum.oid, enum.array_oid):
            kind = TEXT if oid == enum.oid else TEXT.array
            return DeclaredType(kind, enum_collation(schema.enums()[name], is_array=kind.is_array))
    raise unsupported(f"a parameter of the type with the OID {oid}")


def _parameter_types(parsed: Parsed, oids: tuple[int, ...], schema: TypedSchema) -> list[DeclaredType]:
    if any(isinstance(key, str) for key in parsed.keys):
        raise sql_error("42601", "syntax error: parameters must be written as $1, $2 and so on")
    if parsed.position_count > _PARAMETER_COUNT_MAX:
        raise sql_error("54000", f"a statement can have at most {_PARAMETER_COUNT_MAX} parameters")
    types = [_declared(oid, schema) for oid in oids]
    types += [DeclaredType() for _ in range(len(oids), parsed.position_count)]
    used: list[Any] = [types[int(key)] for key in parsed.keys]
    if any(one.type == UNKNOWN for one in used):
        schema.compiled(parsed, used, [None] * len(used))
    for one in used:
        one.decide(TEXT, "", is_varchar=False)
    for number, one in enumerate(types, 1):
        if one.type == UNKNOWN:
            raise sql_error("42P18", f"could not determine data type of parameter ${number}")
    return types


def describe(connection: Database, parsed: Parsed, oids: tuple[int, ...] = ()) -> StatementShape:
    """Return the shape of a statement in the current schema. A parameter without an OID gets the type of its use."""

    def shape_in(schema: TypedSchema) -> StatementShape:
        with in_zone(connection._typed._settings.time_zone):
            types = _parameter_types(parsed, oids, schema)
            used: list[Any] = [types[int(key)] for key in parsed.keys]
            compiled, _ = schema.compiled(parsed, used, [None] * len(used))
        parameters = [TypedColumn("", one.type, collation=one.collation, is_varchar=one.is_varchar) for one in types]
        return StatementShape(
            [wire_column(one, schema.catalog) for one in parameters],
            Prepared(connection.engine, parsed, compiled).wire_columns(schema),
            list(zip(map(int, parsed.keys), used, strict=True)),
        )

    with connection._using():
        if (text := connection._typed.with_short_names(parsed.text)) != parsed.text:
            parsed = parse(text)
        shape: StatementShape = connection._typed.with_schema(lambda schema: schema.kept(parsed.text, oids, shape_in))
    return shape


class StoredResult(NamedTuple):
    """Rows of forms. They are computed as they are read."""

    rows: Iterator[Any]
    columns: Sequence[WireColumn]
    changed_count: int


def run_stored(connection: Database, text: str, parameters: StoredParameters | tuple[()] = ()) -> StoredResult:
    """Run one statement. A query or a change needs parameters, if only NO_PARAMETERS."""
    with connection._using():
        try:
            outcome = connection._typed.execute(text, parameters)
        finally:
            connection._watch.stop()
    columns = [one if isinstance(one, WireColumn) else text_column(one[0]) for one in outcome.columns or ()]
    return StoredResult(chain.from_iterable(_parts(connection, outcome.rows)), columns, outcome.changed_count)


def _parts(connection: Database, rows: Iterable[Any]) -> Iterator[list[Any]]:
    rest = iter(rows)
    while True:
        with connection._using():
            part = list(islice(rest, PART_COUNT))
        yield part
        if len(part) < PART_COUNT:
            return
