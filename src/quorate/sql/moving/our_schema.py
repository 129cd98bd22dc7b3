"""Reads the blueprint of one of our databases."""

import contextlib
import sqlite3

from msgspec.structs import replace

from quorate.sql.moving.blueprints import PROGRESS_TABLE, Blueprint, Definition, fits_serial, sequence_options, zoned
from quorate.sql.typed.compiler import compile_statement
from quorate.sql.typed.routines.sources import function_source, trigger_source
from quorate.sql.typed.schema.catalog import IS_JSON_CHECK, Catalog
from quorate.sql.typed.schema.editor import ENTRIES
from quorate.sql.typed.schema.identities import first_id, rowid_column, sequence_of
from quorate.sql.typed.schema.index_texts import HELPER
from quorate.sql.typed.schema.resolution import with_column
from quorate.sql.typed.schema.sequence_owners import owned_sequences
from quorate.sql.typed.sequences import TABLE, Run, SequenceRow, all_sequences
from quorate.sql.typed.stored_views import zone_of_literals
from quorate.sql.typed.system.view_texts import query_text
from quorate.sql.typed.system.view_trees import stored_text
from quorate.sqlbase.core import TERMS_PREFIX, SchemaEntry, folded, quoted
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.parser import Parser
from quorate.sqlbase.syntax.reader import Reader, literal
from quorate.sqlbase.syntax.schema_model import ColumnDefinition, TableDefinition, listed
from quorate.sqlbase.syntax.schema_texts import chosen_name
from quorate.sqlbase.values import DYNAMIC, SqlType


def our_catalog(run: Run, other: Blueprint) -> Catalog:
    """Return the schema. Columns that were made without a dialect take their types from the other side."""
    types = {(table.name, one.name): str(one.type) for table in other.tables.values() for one in table.columns}
    return Catalog(map(SchemaEntry._make, run(ENTRIES.format("main"))), lambda *column: types.get(column))


def _column(run: Run, table: str, column: ColumnDefinition) -> ColumnDefinition:
    if column.type == DYNAMIC:
        stored = {kind for (kind,) in run(f"SELECT DISTINCT typeof({quoted(column.name)}) FROM {quoted(table)}")}
        types = {"integer": "int8", "real": "float8", "blob": "bytea"}
        column = replace(column, type=SqlType(types.get("".join(stored - {"null"}), "text")))
    if not column.is_typed:
        is_truth = column.type.name == "bool" and column.default.isdigit()
        column = replace(column, default=literal(column.default) if is_truth else column.default)
        column = replace(column, collation=column.stored.collation.removeprefix("binary"))
    return replace(
        column,
        default="" if column.identity else column.zoned_default,
        collation="C" if column.is_bytewise and column.collation != "C.utf8" else column.collation,
    )


def _ids(run: Run, catalog: Catalog, table: str, column: str) -> SequenceRow:
    """Return the position of a rowid, as a sequence without a name."""
    used = run(f"SELECT max({quoted(column)}) FROM {quoted(table)}")
    used += (
        run("SELECT seq FROM sqlite_sequence WHERE name = ?", (table,)) if "sqlite_sequence" in catalog.by_name else []
    )
    last = max(value or 0 for (value,) in used)
    return SequenceRow("", last=max(last, 1), is_called=last > 0)


def _add_table(plan: Blueprint, run: Run, table: TableDefinition) -> None:
    columns = tuple(_column(run, table.name, one) for one in table.columns)
    keys = tuple(one for one in table.constraints if one.kind == "primary key")
    # A renamed table keeps the name of its key. Unlike PostgreSQL, we give that name to a new table too.
    taken = {folded(key.name) for other in plan.tables.values() for key in other.constraints}
    named = keys
    if keys and folded(keys[0].name) in taken:
        named = (replace(keys[0], name=chosen_name(table.name, (), "primary key", taken)),)
    plan.add_table(replace(table, columns=columns, constraints=named))
    for one in (*named, *(other for other in table.constraints if other not in keys)):
        plan.add_comment(table.name, f"CONSTRAINT {quoted(one.name)} ON {quoted(table.name)}", one.comment)
    for one in table.constraints:
        if one not in keys and not IS_JSON_CHECK(one.check):
            plan.add_constraint(table.name, one.name, one.source, zone_of_literals(one.stored))


def _current_query(catalog: Catalog, view: TableDefinition) -> str:
    """Return the source of a view, unless its `*` or one of its names would find a column that was added later."""
    source = view.query or view.materialized_query
    with contextlib.suppress(sqlite3.Error):
        if stored_text(view, catalog).endswith(compile_statement(source, catalog).text):
            return source
    return query_text(catalog, view).removesuffix(";")


def _add_view(plan: Blueprint, catalog: Catalog, view: TableDefinition) -> None:
    try:
        rest = f"{listed(one.name for one in view.columns)} AS {_current_query(catalog, view)}"
    except sqlite3.NotSupportedError as error:
        plan.losses.append(f"view {view.name}: {error}")
        return
    if view.materialized_query:
        plan.add_materialized(view.name, rest, is_populated=view.is_populated)
        plan.add_comments("MATERIALIZED VIEW", view)
    else:
        plan.add_named("view", view.name, rest)
        plan.add_comments("VIEW", view)


def _default_sequence(column: ColumnDefinition) -> str:
    """Return the sequence whose next value is the whole default of a column, or the empty text."""
    if column.is_typed and column.default:
        match Parser(column.default).expression():
            case nodes.FunctionCall("nextval", [nodes.Constant(str(name)) | nodes.Cast(nodes.Constant(str(name)))]):
                return Reader(name).table_name()
    return ""


def _add_counters(
    plan: Blueprint, run: Run, catalog: Catalog, table: TableDefinition, sequences: dict[str, SequenceRow]
) -> None:
    """Add where the columns of a table get their numbers. Remove the sequences that a column creates itself."""
    owns_sequences = bool(owned_sequences(catalog, table.name))
    for column, planned in zip(table.columns, plan.tables[table.name].columns, strict=True):
        if owns_sequences:
            for name in owned_sequences(catalog, table.name, column.name):
                plan.add_ownership(name, table.name, column.name)
        if column == rowid_column(table):
            plan.counters[table.name, column.name] = _ids(run, catalog, table.name, column.name)
            if column.identity == "serial" and first_id(column) != 1:
                plan.add_serial_options(table.name, column.name, f"START WITH {first_id(column)}")
        elif own := sequence_of(column):
            # After ALTER SEQUENCE, only the sequence has the current options.
            row = sequences.pop(Reader(own).table_name())
            plan.counters[table.name, column.name] = row
            if column.identity != "serial":
                current = replace(planned, identity_options=sequence_options(row))
                plan.tables[table.name] = with_column(plan.tables[table.name], current)
            elif not fits_serial(row):
                plan.add_serial_options(table.name, column.name, f"AS {row.type} {sequence_options(row)} RESTART")
        elif used := sequences.get(_default_sequence(column)):
            plan.counters[table.name, column.name] = used


def our_blueprint(run: Run, catalog: Catalog) -> Blueprint:
    """Return the blueprint. `run` takes statements of SQLite."""
    plan, sequences = Blueprint(), all_sequences(run)
    for name in sorted({*catalog.extensions()} - {"plpgsql"}):
        plan.add_named("extension", name)
    for name, labels in catalog.enums().items():
        plan.add_enum(name, labels)
    for name, collation in catalog.named("collation").items():
        locale = collation.values[0]
        plan.add_named("collation", name, f"(locale = {literal(locale)}{', provider = icu' * ('-' in locale[:4])})")
    hidden = {
        TABLE,
        PROGRESS_TABLE,
        *(name for (name,) in run("SELECT name FROM pragma_table_list WHERE type = 'shadow'")),
    }
    stored = {
        one.name
        for one in catalog.entries
        if one.kind == "table" and not one.name.startswith(("sqlite_", TERMS_PREFIX))
    }
    for table in filter(None, map(catalog.describe, sorted(stored.union(catalog.names()) - hidden))):
        if table.materialized_query:
            _add_view(plan, catalog, table)
        elif table.kind == "table":
            _add_table(plan, run, table)
            _add_counters(plan, run, catalog, table, sequences)
        elif table.is_typed:
            _add_view(plan, catalog, table)
        else:
            plan.losses.append(f"{table.name}: only SQLite knows what this view or virtual table means")
        for index in table.indexes:
            zone = zone_of_literals(catalog.by_name[folded(index.name)].sql)
            plan.after_tables.append(Definition(table.name, f"index {index.name}", zoned(index.source, zone)))
            plan.add_comment(table.name, f"INDEX {quoted(index.name)}", index.comment)
    for row in sequences.values():
        plan.add_sequence(row)
    for function in catalog.routines.functions.values():
        plan.add_function(function.name, function_source(function), function.comment)
    for trigger in catalog.routines.triggers:
        plan.add_trigger(trigger.table, trigger.name, trigger_source(trigger), trigger.state, trigger.comment)
    triggers = (one for one in catalog.entries if one.kind == "trigger" and not HELPER.fullmatch(one.name))
    plan.losses += [f"trigger {one.name} of {one.table}: PostgreSQL needs a stored function for it" for one in triggers]
    return plan
