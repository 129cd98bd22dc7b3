"""Writes a database of SQL format 2 as a plain file, and builds the database again from such a file.

The table `_quorate_schema` of the file has the original definitions, so nothing is lost.
"""

from collections.abc import Callable
from typing import Final

import apsw

from quorate.kernel.errors import UsageError
from quorate.sql.plain.schema import PlainObject, as_number, catalog_of, create, plain_objects
from quorate.sql.typed.exported_decimals import EXACT
from quorate.sql.typed.sequences import set_last_id
from quorate.sqlbase.core import TERMS_PREFIX, formats, quoted
from quorate.sqlbase.syntax.schema_model import TableDefinition, listed
from quorate.sqlbase.values import library

_DEFINITIONS: Final = """SELECT iif(type = 'table' AND NOT rootpage, 'virtual', type), name, sql FROM sqlite_schema
WHERE name NOT GLOB 'sqlite_*' ORDER BY rowid"""
# The first row of `_quorate_schema` for format 3. Earlier releases take it for a table, and fail to create it.
_FORMAT_3: Final = ("table", "SQL format 3", "needs_a_later_version_of_quorate", None)
_ADVICE: Final = "To import it as an ordinary SQLite file, drop its table _quorate_schema. Nothing was changed"


def write_plain(source: apsw.Connection, file: apsw.Connection, progress: Callable[[int, int], object]) -> None:
    """Fill an empty file from the open snapshot of a database. Progress is an estimate, in bytes of the database."""
    objects, _ = plain_objects(source)
    total_bytes = source.pragma("page_count") * source.pragma("page_size")
    has_ids = "sqlite_sequence" in catalog_of(source).by_name
    last_ids = {row[0]: row[1] for row in (source.execute("SELECT * FROM sqlite_sequence") if has_ids else ())}
    with file:
        file.pragma("user_version", source.pragma("user_version"))
        file.execute("CREATE TABLE _quorate_schema (kind text, name text, definition text, last_id int)")
        rows = [(*row, last_ids.get(row[1])) for row in source.execute(_DEFINITIONS)]
        if source.pragma("application_id") == formats.EXTENDED_MARK:
            rows.insert(0, _FORMAT_3)
        file.executemany("INSERT INTO _quorate_schema VALUES (?, ?, ?, ?)", rows)
        for count, one in enumerate(objects, 1):
            create(file, one.kind, one.name, one.definition)
            if one.kind == "table":
                one.copy_rows(source, file)
            progress(total_bytes * count // len(objects), total_bytes)


def restore_typed(file: apsw.Connection, target: apsw.Connection) -> None:
    """Fill an empty local database from a file that `write_plain` has made. Its rows may have been edited."""
    library.install(target)
    # A check that reads a clock has held when its row was written. With NULL, it holds now too.
    for name in ("pg_now", "pg_statement_time", "pg_clock_time"):
        target.create_scalar_function(name, lambda *_: None, deterministic=True)
    with file, target:
        target.pragma("application_id", formats.TYPED_MARK)
        target.pragma("user_version", file.pragma("user_version"))
        entries = list(file.execute("SELECT kind, name, definition, last_id FROM _quorate_schema ORDER BY rowid"))
        if _FORMAT_3 in entries:
            entries.remove(_FORMAT_3)
            target.pragma("application_id", formats.EXTENDED_MARK)
        tables = [one for one in entries if one[0] == "table"]
        for entry in tables + [one for one in entries if one[0] == "trigger" and one[1].startswith(TERMS_PREFIX)]:
            create(target, *entry[:3])
        catalog, found = catalog_of(target), catalog_of(file)
        known = {one[1] for one in entries} | {"_quorate_schema"}
        if added := [name for name in found.names() if name not in known]:
            raise UsageError(f"{added[0]} was added to the file after the export. {_ADVICE}")
        for one in plain_objects(target)[0]:
            if one.kind == "table" and (table := catalog.describe(one.name)):
                _restore_rows(file, target, one, table)
        for kind, name, definition, last_id in sorted(entries, key=lambda one: one[0] == "trigger"):
            if kind != "table" and not name.startswith(TERMS_PREFIX):
                create(target, kind, name, definition)
            if last_id is not None:
                set_last_id(lambda *call: target.execute(*call).fetchall(), name, last_id)


def _restore_rows(file: apsw.Connection, target: apsw.Connection, plain: PlainObject, table: TableDefinition) -> None:
    name = quoted(table.name)
    present = {column for (column,) in file.execute("SELECT name FROM pragma_table_info(?)", (table.name,))}
    if (present ^ plain.values.keys()) - {plain.rowid}:
        raise UsageError(f"the columns of {table.name} were changed after the export. {_ADVICE}")
    sources = {plain.rowid: plain.rowid} if plain.rowid else {}
    for column in (one for one in table.columns if not one.generated):
        sources[column.name] = column.name + EXACT * bool(number := as_number(column))
        if number:
            library.install(file)
            shown, exact = quoted(column.name), quoted(sources[column.name])
            is_far = f"abs({shown} - {number.format(exact)}) > abs({shown} * 1e-15)"
            differs = f"coalesce({is_far}, ({shown} IS NULL) <> ({exact} IS NULL))"
            if file.execute(f"SELECT 1 FROM {name} WHERE {differs} LIMIT 1").fetchall():
                raise UsageError(f"{shown} and {exact} differ in a row of {table.name}; edit both. Nothing was changed")
    target.pragma("ignore_check_constraints", any(one.check and not one.is_valid for one in table.constraints))
    rows = file.execute(f"SELECT {', '.join(map(quoted, sources.values()))} FROM {name}")
    target.executemany(f"INSERT OR ABORT INTO {name} {listed(sources)} VALUES ({', '.join('?' * len(sources))})", rows)
