"""Finds the rows that an upgrade would change or could not store, and names them."""

import contextlib
import hashlib
import sqlite3
from array import array
from collections.abc import Generator, Iterator, Mapping, Sequence
from decimal import Decimal
from functools import partial
from typing import Any

from quorate.sql.typed.compiler import compile_expression
from quorate.sql.typed.schema.columns import relation_of, typed_column
from quorate.sql.typed.schema.editor import Editor
from quorate.sql.typed.schema.index_texts import condition_sql
from quorate.sql.typed.schema.old_values import is_same_value
from quorate.sql.typed.schema.resolution import column_in
from quorate.sqlbase.core import folded, quoted
from quorate.sqlbase.syntax.schema_model import ColumnDefinition, IndexDefinition, IndexPart, TableDefinition
from quorate.sqlbase.syntax.schema_texts import columns_of
from quorate.sqlbase.values import sql_error


def row_key(table: TableDefinition) -> list[str]:
    """Return the quoted columns by which a user finds a row."""
    return [*map(quoted, table.primary_key)] or ["rowid"]


def unfit_row(
    table: TableDefinition, key: Sequence[Any], column: str, reason: str, sqlstate: str = "22000"
) -> Exception:
    """Return the error for the row that has some values in its `row_key`."""
    row = " AND ".join(f"{name} = {value!r:.80}" for name, value in zip(row_key(table), key, strict=True))
    place = f'a row of "{table.name}" does not fit: where {row}, column "{column}"'
    return sql_error(sqlstate, f"nothing was upgraded, because {place} {reason}")


def check_conversion(editor: Editor, old: TableDefinition, new: TableDefinition, values: Mapping[str, str]) -> None:
    """Raise an error unless the SQL in `values` keeps each value, and the rows satisfy the new definition."""
    respelled = set()
    for name, sql in values.items():
        if not column_in(old, name).is_typed:
            compare = partial(_compare_column, editor, old, column_in(new, name), sql)
            if editor.guarded(compare):
                respelled.add(folded(name))
    columns = [f"{values.get(one.name, quoted(one.name))} AS {quoted(one.name)}" for one in old.columns]
    keys = {f"quorate_key_{place}": name for place, name in enumerate(row_key(old))}
    columns += [f"{name} AS {alias}" for alias, name in keys.items()]
    query = f"SELECT {', '.join(keys)} FROM (SELECT {', '.join(columns)} FROM {quoted(old.name)})"
    _check_constraints(editor, new, query, respelled)


def _compare_column(editor: Editor, table: TableDefinition, new: ColumnDefinition, sql: str) -> bool:
    """Return whether some value is stored in another way afterwards."""
    old = column_in(table, new.name)
    has_model = bool(editor.catalog.hints(table.name, new.name))
    form = typed_column(new).form
    read = form.read.format(sql) if form else sql
    is_respelled = False
    # Two cursors go through the same rows. If the conversion fails, the first one still has the key of its row.
    origin = f"FROM {quoted(table.name)} NOT INDEXED WHERE {quoted(new.name)} IS NOT NULL"
    origin += f" ORDER BY {', '.join(row_key(table)) if 'rowid' in table.stored else '_rowid_'}"
    with (
        contextlib.closing(_rows(editor, f"SELECT {quoted(new.name)}, {', '.join(row_key(table))} {origin}")) as rows,
        contextlib.closing(_rows(editor, f"SELECT {read} {origin}")) as results,
    ):
        for stored, *key in rows:
            try:
                (value,) = next(results)
                is_kept = is_same_value(old, stored, value, has_model=has_model)
            except sqlite3.Error as cause:
                sqlstate = getattr(cause, "sqlstate", None) or ""
                if not sqlstate.startswith(("22", "0A", "54")):
                    raise
                raise unfit_row(table, key, new.name, f"has {stored!r:.80}: {cause}", sqlstate) from None
            if not is_kept:
                raise unfit_row(table, key, new.name, f"has {stored!r:.80}, which would become {value!r:.80}")
            if stored != value:
                is_respelled = True
    return is_respelled


def _rows(editor: Editor, query: str) -> Generator[Any, None, None]:
    with contextlib.closing(editor.engine.execute(query, can_cache=False)) as cursor:
        yield from cursor


def _check_constraints(editor: Editor, table: TableDefinition, query: str, respelled: set[str]) -> None:
    """Name a row that violates a constraint once it is converted. The copy would find it too, but not its key."""
    relation = relation_of(table)
    indexes = [one for one in table.all_indexes if one.is_unique]
    for one in table.constraints:
        if one.check and one.is_typed and one.is_valid:
            for key in editor.query(f"{query} WHERE NOT ({condition_sql(one.check, relation)}) LIMIT 1"):
                raise unfit_row(table, key, '", "'.join(one.columns), f'violates the check "{one.name}"', "23514")
        elif one.kind in ("primary key", "unique") and one.index is None:
            indexes.append(IndexDefinition(one.name, parts=tuple(map(IndexPart, one.columns))))
    for index in indexes:
        is_plain = len(index.columns) == len(index.parts) and not index.condition
        if not index.is_typed or (is_plain and respelled.isdisjoint(columns_of(index))):
            continue
        parts = [compile_expression(one.value, relation) for one in index.parts]
        conditions = [f"{one.sql} IS NOT NULL" for one in parts]
        if index.condition:
            conditions.append(condition_sql(index.condition, relation))
        groups = f"GROUP BY {', '.join(one.ordered for one in parts)} HAVING count(*) > 1"
        for key in editor.query(f"{query} WHERE {' AND '.join(conditions)} {groups} LIMIT 1"):
            names = '", "'.join(one.name for one in table.columns if folded(one.name) in columns_of(index))
            raise unfit_row(
                table, key, names, f'would equal that of another row, which "{index.name}" forbids', "23505"
            )


def _fingerprint(value: Any) -> int:
    if isinstance(value, Decimal):
        value = value.as_integer_ratio()
    return int.from_bytes(hashlib.blake2b(repr(value).encode(), digest_size=8).digest())


@contextlib.contextmanager
def keeping_generated_values(connection: Any, advice: str) -> Iterator[None]:
    """Raise an error if a block changes what an untyped generated column reads. The caller has the database.

    A copy computes these columns again, from rounded operands or by PostgreSQL's rules. This takes 8 bytes per value.
    """

    def rows(table: TableDefinition, column: str) -> Any:
        key = ", ".join(row_key(table))
        order = key if "rowid" in table.stored else "rowid"
        query = f"SELECT {quoted(column)}, {key} FROM {quoted(table.name)} ORDER BY {order}"
        return contextlib.closing(connection.execute(query))

    catalog = connection._catalog()
    before = []
    for table in filter(None, map(catalog.describe, catalog.names())):
        for column in table.columns:
            if column.generated and not column.is_typed:
                with rows(table, column.name) as cursor:
                    before.append((table, column.name, array("Q", (_fingerprint(row[0]) for row in cursor))))
    yield
    for table, name, fingerprints in before:
        with rows(table, name) as cursor:
            for expected, (value, *key) in zip(fingerprints, cursor, strict=True):
                if _fingerprint(value) != expected:
                    raise unfit_row(table, key, name, f"is generated, and would change to {value!s:.80}; {advice}")
