"""Describes the parts of a table as SQLAlchemy's PostgreSQL dialect does."""

import re
from typing import Any, Final

from sqlalchemy import Index, UniqueConstraint, types
from sqlalchemy.dialects import postgresql
from sqlalchemy.dialects.postgresql.base import PGDialect

from quorate.base.sqlcore import TYPED_SOURCE, Tokens
from quorate.sql.typed.schema.model import (
    ColumnDefinition,
    ConstraintDefinition,
    IndexDefinition,
    IndexPart,
    TableDefinition,
)
from quorate.sql.typed.sequences import new_sequence

_SPELLINGS: Final = {"bool": "BOOLEAN", "int2": "SMALLINT", "int4": "INTEGER", "int8": "BIGINT", "bpchar": "CHAR",
                     "float4": "REAL", "float8": "DOUBLE_PRECISION", "timestamptz": "TIMESTAMP"}  # fmt: skip


def _type_of(column: ColumnDefinition) -> Any:
    name, modifiers = column.type.element
    spelled = _SPELLINGS.get(name, name.upper())
    declared = "" if column.is_typed else column.stored.declared.upper().partition("(")[0]
    if name == "text" and (modifiers or column.is_varchar):
        spelled = "VARCHAR"
    if name in ("int8", "float8", "text", "jsonb") and declared in postgresql.__all__:
        spelled = declared
    kind: Any = getattr(postgresql, spelled, types.NullType)
    if column.enum:
        found = postgresql.ENUM(*column.labels, name=column.enum)
    elif spelled == "DOUBLE_PRECISION":
        found = kind(53)
    elif name.startswith("time"):
        found = kind(name == "timestamptz", *modifiers)
    else:
        found = kind(
            *modifiers,
            **({"collation": column.shown_collation} if column.collation and issubclass(kind, types.String) else {}),
        )
    return postgresql.ARRAY(found) if column.type.is_array else found


def _identity_of(column: ColumnDefinition) -> dict[str, Any]:
    row = new_sequence(column.name, f"AS {column.type} {column.identity_options}")
    cache = re.search(r"cache\s+(\d+)", column.identity_options, re.IGNORECASE)
    return {
        "always": column.identity == "always",
        "start": row.start,
        "increment": row.increment,
        "minvalue": row.lowest,
        "maxvalue": row.highest,
        "cycle": row.cycles,
        "cache": int(cache[1]) if cache else 1,
    }


def _column(column: ColumnDefinition) -> dict[str, Any]:
    # With this cast, Alembic would look for the sequence in pg_class.
    default = "" if column.identity else column.default.replace("'::regclass)", "')")
    found = {
        "name": column.name,
        "type": _type_of(column),
        "nullable": column.is_nullable,
        "default": default or None,
        "autoincrement": bool(column.identity)
        or (default.startswith("nextval(") and column.type.name.startswith("int")),
        "comment": column.comment or None,
    }
    if column.generated:
        found["computed"] = {"sqltext": column.generated, "persisted": True}
    if column.is_typed and column.identity in ("always", "by default"):
        found["identity"] = _identity_of(column)
    return found


def columns(table: TableDefinition) -> list[dict[str, Any]]:
    """Describe the columns."""
    return list(map(_column, table.columns))


def _constraints(table: TableDefinition, kind: str) -> list[tuple[ConstraintDefinition, dict[str, Any]]]:
    found = sorted((one for one in table.constraints if one.kind == kind), key=lambda one: one.name)
    return [(one, {"name": one.name, "comment": one.comment or None}) for one in found]


def _given(**options: Any) -> dict[str, Any]:
    return {name: value for name, value in options.items() if value}


def _bare(expression: str) -> str:
    tokens = Tokens(expression, TYPED_SOURCE)
    return _bare(tokens.text(1, -1).strip()) if tokens.closing.get(0) == len(tokens) - 1 else expression


def primary_key(table: TableDefinition) -> dict[str, Any]:
    """Describe the primary key, also if there is none."""
    named = next((common for _, common in _constraints(table, "primary key")), {"name": None})
    return named | {"constrained_columns": list(table.primary_key)}


def foreign_keys(table: TableDefinition) -> list[dict[str, Any]]:
    """Describe the foreign keys."""
    return [
        {
            **common,
            "constrained_columns": list(one.columns),
            "referred_schema": None,
            "referred_table": one.parent,
            "referred_columns": list(one.parent_columns),
            "options": _given(
                onupdate=one.on_update != "no action" and one.on_update.upper(),
                ondelete=one.on_delete != "no action" and one.on_delete.upper(),
                deferrable=one.is_deferrable,
                initially=one.is_deferred and "DEFERRED",
            ),
        }
        for one, common in _constraints(table, "foreign key")
    ]


def _known(kind: type, options: dict[str, Any]) -> dict[str, Any]:
    """Leave out the options that the installed SQLAlchemy would refuse."""
    accepted = dict[type, Any](PGDialect.construct_arguments or ()).get(kind, ())
    return {name: value for name, value in options.items() if name.removeprefix("postgresql_") in accepted}


def unique_constraints(table: TableDefinition) -> list[dict[str, Any]]:
    """Describe the unique constraints."""
    found = []
    for one, common in _constraints(table, "unique"):
        index = one.index or IndexDefinition(one.name)
        options = {
            "postgresql_include": list(index.include),
            "postgresql_nulls_not_distinct": not index.are_nulls_distinct,
        }
        found.append(common | {"column_names": list(one.columns), "dialect_options": _known(UniqueConstraint, options)})
    return found


def checks(table: TableDefinition) -> list[dict[str, Any]]:
    """Describe the check constraints."""
    return [
        common | _given(sqltext=_bare(one.check), dialect_options=_given(postgresql_not_valid=not one.is_valid))
        for one, common in _constraints(table, "check")
    ]


def _sorting(part: IndexPart) -> tuple[str, ...]:
    is_unusual = part.nulls == ("last" if part.is_descending else "first")
    return ("desc",) * part.is_descending + (f"nulls_{part.nulls}",) * is_unusual


def _index(index: IndexDefinition) -> dict[str, Any]:
    texts = [part.column or _bare(part.expression) for part in index.parts]
    parts = dict(zip(texts, index.parts, strict=True))
    options = _given(
        postgresql_using=index.method != "btree" and index.method,
        postgresql_where=index.condition,
        postgresql_with=dict(option.partition("=")[::2] for option in index.options),
        postgresql_ops={text: part.operator_class for text, part in parts.items() if part.operator_class},
        postgresql_nulls_not_distinct=not index.are_nulls_distinct,
    )
    options = _known(Index, options)
    return {
        "name": index.name,
        "unique": index.is_unique,
        "column_names": [part.column or None for part in index.parts],
        "dialect_options": options | {"postgresql_include": list(index.include)},
    } | _given(
        expressions=len(index.columns) < len(texts) and texts,
        column_sorting={text: _sorting(part) for text, part in parts.items() if _sorting(part)},
        duplicates_constraint=index.constraint and index.name,
    )


def indexes(table: TableDefinition) -> list[dict[str, Any]]:
    """Describe the indexes, with those of unique and exclusion constraints."""
    return [_index(one) for one in sorted(table.all_indexes, key=lambda one: one.name)]
