"""Gives an existing database SQL format 2, and its columns the storage and the checks of typed definitions."""

import re
import sqlite3
from typing import Any, Final

import apsw
from msgspec.structs import replace

from quorate.sql.typed.compiler import compile_expression
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.columns import INTEGER_BITS, OF_SQLITE, laid_out, typed_column
from quorate.sql.typed.schema.conversions import convert, keeps_form, untyped_user, with_typed_expressions
from quorate.sql.typed.schema.editor import Editor
from quorate.sql.typed.schema.errors import translated
from quorate.sql.typed.schema.old_forms import JSONB_FORM
from quorate.sql.typed.schema.resolution import with_column, with_resolved_type
from quorate.sql.typed.schema.upgrade_checks import check_conversion
from quorate.sqlbase.core import Schema, folded, formats, messages, quoted, without_literals
from quorate.sqlbase.syntax.reader import Reader, literal
from quorate.sqlbase.syntax.relations import Relation
from quorate.sqlbase.syntax.schema_model import ColumnDefinition, TableDefinition
from quorate.sqlbase.values import DYNAMIC, SqlType, sql_error

_NOW: Final = re.compile(
    r"\(*(?:current_(?:timestamp|date|time)|strftime\('%Y-%m-%d %H:%M:%f', 'now'\))\)*", re.IGNORECASE
)
# Only a model tells what a column with such a declaration has.
_AMBIGUOUS: Final = re.compile(r"char\(\d+\)|.*int.*|decimal|numeric|float|datetime|timestamp|json", re.IGNORECASE)


def upgrade(connection: Any) -> list[str]:
    """Upgrade the database of a typed connection, wholly or not at all. Return the tables that have changed.

    Writers wait meanwhile. A column whose type is in doubt stays as it is, and a later call with hints can change it.
    """
    query = "SELECT name, sql FROM sqlite_schema WHERE type = 'table'"
    before = {*map(tuple, connection.execute(query))}
    connection.execute("ALTER DATABASE UPGRADE")
    return sorted(name for name, _ in {*map(tuple, connection.execute(query))} - before if name != "sqlite_sequence")


def lock_database(connection: Any) -> None:
    """Make all writers wait for the open transaction of a typed connection, which is going to upgrade.

    The caller can then compare the rows before and after. A branch would let other commits in between.
    """
    driver = connection._typed.driver

    def take() -> None:
        assert driver.tx is not None, "the caller has begun one"
        if not driver.tx.writes_pages:  # fails while nodes may still return to a release without format 2
            driver.tx.locks.ask(messages.LockRequest())
        driver.expect_pages(is_write=True)

    with connection._using():
        driver.clock.start(is_schema_change=True)
        driver.guarded("ALTER DATABASE UPGRADE", take)


def untyped_columns(catalog: Catalog) -> list[str]:
    """Return the columns that an upgrade has left as they were, each after its table."""
    tables = (one for one in map(catalog.describe, catalog.names()) if one and one.kind == "table")
    return [f"{table.name}.{one.name}" for table in tables for one in table.columns if not one.is_typed]


def run_upgrade(editor: Editor) -> None:
    """Run the statement of `upgrade`."""
    editor.lock(keys=[messages.DATABASE])
    if (mark := editor.query("PRAGMA main.application_id")[0][0]) not in (0, *formats.MARKED_FORMATS):
        raise sql_error(
            "55000", f"SQL format 2 needs the application_id, which is {mark}; set it to 0 if nothing reads it"
        )
    if not mark:
        editor.run(f"PRAGMA main.application_id = {formats.TYPED_MARK}")
    schema = Schema(editor.engine)
    for name in editor.catalog.names():
        if schema.stored_table(name) and not schema.owner_of(name):
            _upgrade_table(editor, editor.find(name))


def _upgrade_table(editor: Editor, old: TableDefinition) -> None:
    candidate, values, table = with_typed_expressions(old, {folded(one.name) for one in old.columns}), {}, old
    keys = {name for one in old.constraints if one.parent for name in one.columns}
    keys |= {name for _, one in editor.catalog.referrers(old.name) for name in one.parent_columns}
    for column in old.columns:
        new = laid_out(column, has_library=True) if column.is_typed else _typed(editor, old.name, column)
        if new is None or (column.is_typed and new.stored.collation == column.stored.collation):
            continue
        if keeps_form(column, new) or not (column.name in keys or untyped_user(editor, candidate, column.name)):
            table = with_column(table, new)
            values[column.name] = compile_expression(quoted(column.name), _source(column), target=typed_column(new)).sql
    if not values:
        return
    table = replace(table, is_typed=all(one.is_typed for one in table.columns))
    table = with_typed_expressions(table, {*map(folded, values)})
    check_conversion(editor, old, table, values)
    try:
        convert(editor, table, values, is_copied=True)
    except (sqlite3.DataError, sqlite3.IntegrityError, apsw.ConstraintError) as cause:
        error = translated(cause, editor.catalog)
        text = f'nothing was upgraded, because a row of "{old.name}" does not fit: {error}'
        raise sql_error(getattr(error, "sqlstate", "22000"), text) from None


def _source(column: ColumnDefinition) -> Relation:
    """Nothing has checked the values of an untyped column, so each is converted."""
    typed = typed_column(column)
    kind = typed.type if column.is_typed else SqlType(typed.type.name) if typed.form else DYNAMIC
    if not column.is_typed and kind.name == "jsonb":
        typed = typed._replace(form=JSONB_FORM)
    elif not column.is_typed and kind.name == "inet":
        kind = DYNAMIC
    return Relation("", {folded(column.name): typed._replace(type=kind)})


def _typed(editor: Editor, table: str, column: ColumnDefinition) -> ColumnDefinition | None:
    """Return an untyped column as a typed definition would have it; None if that is not known."""
    hint, stored = editor.catalog.hints(table, column.name), column.stored
    kind, collation = Reader(hint).type() if hint else DYNAMIC, stored.collation * (stored.collation != "binary")
    if column.type.element == DYNAMIC or column.generated or (not hint and _AMBIGUOUS.fullmatch(stored.declared)):
        return None
    if collation and (collation not in OF_SQLITE or column.type.name != "text"):
        return None
    kind, default = kind if {kind.name, column.type.name} <= {*INTEGER_BITS} else column.type, column.default
    if _NOW.fullmatch(default) and kind.name.startswith(("time", "date")):
        default = "now()"
    elif default and default == stored.default:
        if re.search(r"current_|\b(?!cast\b)\w+ ?\(", folded(without_literals(default, len(default)))):
            return None
        text = compile_expression(f"CAST(CAST({quoted(column.name)} AS {kind}) AS text)", _source(column)).sql
        [(value,)] = editor.query(f"SELECT {text} FROM (SELECT {default} AS {quoted(column.name)})")
        default = "" if value is None else literal(value)
    column = replace(column, is_varchar=folded(stored.declared) == "varchar")
    return with_resolved_type(editor, replace(column, type=kind, default=default, collation=collation, is_typed=True))
