"""Creates, copies, empties and drops tables."""

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from quorate.sql.typed.changes import refuse_internal_table
from quorate.sql.typed.routines.trigger_definitions import refuse_pending_events
from quorate.sql.typed.schema import identities
from quorate.sql.typed.schema.columns import typed_column
from quorate.sql.typed.schema.editor import Editor
from quorate.sql.typed.schema.enum_origins import enum_types_of
from quorate.sql.typed.schema.errors import violation
from quorate.sql.typed.schema.grammar import DefinitionParser
from quorate.sql.typed.schema.indexes import add_index, drop_index, helpers_of
from quorate.sql.typed.schema.native_changes import set_aside
from quorate.sql.typed.schema.resolution import with_column, with_compiled_values, with_constraint, with_resolved_type
from quorate.sql.typed.schema.sequence_owners import drop_owned, owned_sequences
from quorate.sql.typed.schema.stored import table_text
from quorate.sql.typed.schema.views import check_new_query, compiled_query, drop_users, refuse_dependent, running_text
from quorate.sql.typed.sequences import all_sequences
from quorate.sqlbase.core import folded, quoted
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.syntax.schema_model import ColumnDefinition, ConstraintDefinition, TableDefinition, listed
from quorate.sqlbase.values import sql_error

_OLD: Final = "quorate_old_rows"


def create_table(editor: Editor, parser: DefinitionParser, *, is_temporary: bool) -> None:
    """Run CREATE TABLE."""
    may_exist, name, columns = parser.take("if not exists"), parser.table_name(), list[ColumnDefinition]()

    def read_item() -> None:
        if parser.word == "like":
            raise unsupported("CREATE TABLE with LIKE", "list the columns")
        if not parser.maybe_constraint():
            columns.append(parser.column())

    if parser.word != "as" and not parser.take("( )"):
        parser.enclosed(read_item)
    parser.storage_options()
    parser.take("on commit preserve rows")
    if clause := parser.take("partition by", "inherits", "on commit"):
        raise unsupported(f"CREATE TABLE with {clause.upper()}")
    options, query = parser.listed(lambda: parser.take("without rowid", "strict")), ""
    if parser.take("as"):
        if is_empty := parser.words[(end := parser.words.index("")) - 3 : end] == ["with", "no", "data"]:
            end -= 3
        query = parser.source(parser.place, end - 2 * (parser.words[end - 2 : end] == ["with", "data"]))
        query, parser.place = f"SELECT * FROM ({query}) AS q LIMIT 0" if is_empty else query, parser.words.index("")
    if not (may_exist and folded(name) in editor.catalog.by_name):
        if is_temporary:
            editor.begin_temporary()
        else:
            editor.lock()
    if not (may_exist and folded(name) in editor.catalog.by_name):
        editor.require_free(name, is_temporary=is_temporary)
        table = TableDefinition(name, columns=tuple(columns), stored=", ".join(options))
        if query:
            check_new_query(editor, query)
            table = replace(table, columns=columns_for(editor, query, table.columns))
        add_table(editor, table, parser.constraints, "TEMP " if is_temporary else "")
        if query:
            # Without a savepoint, this definition is its whole transaction.
            insert_rows(editor, editor.find(name), query, may_rebuild=bool(editor.tx.savepoints))


def columns_for(editor: Editor, query: str, named: tuple[ColumnDefinition, ...]) -> tuple[ColumnDefinition, ...]:
    """Return the columns of a table for the rows of a query. The first ones get the given names."""
    _, shown = compiled_query(editor, query, tuple(one.name for one in named))
    return tuple(
        ColumnDefinition(
            one.name,
            one.type,
            is_varchar=one.is_varchar,
            collation=one.collation or ("C" if one.is_bytewise else ""),
            enum=enum,
            labels=one.labels,
        )
        for one, enum in zip(shown, enum_types_of(editor, query, shown), strict=True)
    )


def add_table(editor: Editor, table: TableDefinition, constraints: list[ConstraintDefinition], temp: str) -> None:
    """Create a table without rows."""
    columns = table.columns
    if len({folded(one.name) for one in columns}) < len(columns):
        raise sql_error("42701", "a column is specified more than once")
    table = replace(table, columns=tuple(with_resolved_type(editor, one) for one in columns))
    table = replace(table, columns=tuple(with_compiled_values(editor, table, one) for one in table.columns))
    for one in sorted(constraints, key=lambda one: (bool(one.parent), one.kind != "primary key")):
        is_plain_key = one.source == f"UNIQUE {listed(table.primary_key)}" or any(
            one.index and one.source == other.source for other in table.constraints
        )
        if one.name or not is_plain_key:  # as in PostgreSQL, a repeated key gets no second index
            table = with_constraint(editor, table, replace(one, is_valid=True))
    table = identities.with_identities(editor, table, is_new_temporary=bool(temp))
    editor.run(f"CREATE {temp}TABLE {editor.storable(table_text(table))}")
    for index in table.all_indexes:
        add_index(editor, replace(index, table=table.name))
    if (key := identities.rowid_column(table)) and key.identity_options:
        identities.restart(editor, table, key)


def insert_rows(editor: Editor, table: TableDefinition, query: str, *, may_rebuild: bool = False) -> None:
    """Fill a table whose columns have the types of a query. See `Branch.may_rebuild`."""
    forms = map(typed_column, table.columns)
    values = ", ".join((one.form.write if one.form else "{0}").format(quoted(one.name)) for one in forms)
    rows = f"WITH quorate_rows {listed(one.name for one in table.columns)} AS ({running_text(editor, query)})"
    if (branch := editor.tx.branch) is not None:
        branch.may_rebuild = may_rebuild
    editor.tx.may_rebuild = may_rebuild
    try:
        editor.site.run(f"INSERT INTO {quoted(table.name)} {rows} SELECT {values} FROM quorate_rows")
    finally:
        editor.tx.may_rebuild = True
        if branch is not None:
            branch.may_rebuild = True
    if editor.schema_of(table.name) == "temp":  # after FOR UPDATE, the latest change may be that of a replay
        [(editor.site.selected_count,)] = editor.query(f"SELECT count(*) FROM temp.{quoted(table.name)}")
    else:
        editor.site.selected_count = editor.site.driver.space.engine.changes()


def rebuild(editor: Editor, table: TableDefinition, values: Mapping[str, str] | None = None) -> None:
    """Copy the rows of a locked table into a new definition. `values` has SQL for the columns that are not copied.

    Its indexes, triggers, rowids and last id stay, and so do the views and foreign keys that name it.
    """
    editor.settle(table.name)
    # A column that becomes the rowid loses its sequence.
    positions = {one.name: identities.last_value(editor, one) for one in table.columns}
    old, table = editor.find(table.name), identities.with_identities(editor, table)
    name, schema, last_id = quoted(table.name), editor.schema_of(table.name), identities.last_id(editor, table.name)
    if identities.rowid_column(old) and not identities.rowid_column(table):
        identities.note_end_of_ids(editor, table.name)
    derived = [one for one in old.all_indexes if helpers_of(editor, one.name)]
    for index in derived:
        drop_index(editor, index.name, is_rebuilt=True)
    attached = [one for kind in ("index", "trigger") for one in editor.catalog.attached(table.name, kind)]
    texts = [
        one.sql.replace(
            "CREATE TRIGGER", f"CREATE {'TEMP ' * (editor.schema_of(one.name) == 'temp')}TRIGGER", one.kind == "trigger"
        )
        for one in attached
    ]
    if editor.has_row(table.name):
        set_aside(editor, table.name, _OLD)
    else:  # a rename could make SQLite parse the whole schema
        editor.run(f"CREATE TABLE {schema}.{_OLD} AS SELECT * FROM {name}")
        editor.run(f"DROP TABLE {name}")
    table = replace(table, columns=tuple(replace(one, is_sparse=False) for one in table.columns))
    valid = replace(table, constraints=tuple(one for one in table.constraints if one.is_valid))
    editor.run(f"CREATE TABLE {schema}.{editor.storable(table_text(valid))}")
    copied = {one.name: quoted(one.name) for one in table.columns if old.column(one.name) and not one.generated}
    copied |= values or {}
    if key := identities.rowid_column(table):
        identities.set_last_id(editor, table, positions[key.name] or last_id or identities.first_id(key) - 1)
        copied.setdefault(key.name, "NULL")
    elif "rowid" not in table.stored and not identities.rowid_column(editor.find(table.name)):
        copied.setdefault("_rowid_", "_rowid_")
    editor.run(
        f"INSERT OR ABORT INTO {name} {listed(copied)} SELECT {', '.join(copied.values())} FROM {_OLD} AS {name}"
    )
    for text in [f"DROP TABLE {_OLD}", *texts]:
        editor.run(text)
    editor.rewrite_table(table)
    for index in derived:
        add_index(editor, index)
    _keep_name_of_ids(editor, old, table)


def _keep_name_of_ids(editor: Editor, old: TableDefinition, new: TableDefinition) -> None:
    """If a sequence has replaced the rowid, give it the name that was not yet free at its creation."""
    key = identities.rowid_column(old)
    if key is None or (column := new.column(key.name)) is None:
        return
    name = identities.ids_name(old, key)
    if (sequence := identities.sequence_of(column)) and name not in all_sequences(editor.query):
        editor.define_sequence(f"ALTER SEQUENCE {sequence} RENAME TO {quoted(name)}")


def separate_ids(editor: Editor, name: str) -> None:
    """Give a key that is the rowid a real sequence, with the same name and position."""
    editor.lock(name)
    table = editor.find(name)
    if (key := identities.rowid_column(table)) is None:
        return
    if not key.is_typed:
        raise unsupported(f'this change of the ids of "{name}", which was made without types,', "upgrade the table")
    if editor.schema_of(name) == "temp":
        raise unsupported(f'this change of the ids of the temporary table "{name}"')
    # A rowid does not take this option, so the key also keeps its sequence in later changes.
    options = f"{key.identity_options} AS {key.type}".strip()
    rebuild(editor, with_column(table, replace(key, identity_options=options)))


def validate(editor: Editor, table: str, one: ConstraintDefinition) -> None:
    """Raise IntegrityError if a row of a locked table violates a check or a foreign key."""
    if one.check and editor.has_row(table, f"NOT ({one.stored})"):
        text = f'check constraint "{one.name}" of relation "{table}" is violated by some row'
        raise violation("23514", text, table, constraint=one.name)
    if one.parent:
        own = [f"{quoted(table)}.{quoted(name)}" for name in one.columns]
        equal = " AND ".join(f"quorate_parent.{quoted(a)} = +{b}" for a, b in zip(one.parent_columns, own, strict=True))
        lacks_parent = f"NOT EXISTS (SELECT 1 FROM {quoted(one.parent)} AS quorate_parent WHERE {equal})"
        if editor.has_row(table, " AND ".join([*(f"{name} IS NOT NULL" for name in own), lacks_parent])):
            text = f'insert or update on table "{table}" violates foreign key constraint "{one.name}"'
            raise violation("23503", text, table, constraint=one.name)


def without_constraint(table: TableDefinition, name: str) -> TableDefinition:
    """Remove a constraint from a definition."""
    return replace(table, constraints=tuple(one for one in table.constraints if one.name != name))


def drop_reference(editor: Editor, child: str, key: ConstraintDefinition, needed: str, *, cascades: bool) -> None:
    """Drop a foreign key because something that it needs is being dropped."""
    if not cascades:
        raise refuse_dependent(f'"{needed}"', f'the constraint "{key.name}" on the table "{child}"')
    editor.lock(child)
    editor.rewrite_table(without_constraint(editor.find(child), key.name))


def drop_tables(editor: Editor, names: list[str], *, cascades: bool) -> None:
    """Drop locked tables, which may refer to each other."""
    editor.refuse_materialized(*names)
    for table in [editor.find(name, "table", "virtual") for name in names]:
        refuse_pending_events(editor, table.name)
        for child, key in list(editor.catalog.referrers(table.name)):
            if folded(child.name) not in map(folded, names):
                drop_reference(editor, child.name, key, table.name, cascades=cascades)
        drop_users(editor, table.name, cascades=cascades)
        identities.note_end_of_ids(editor, table.name)
        for name in [*_term_tables(editor, table), table.name]:
            editor.run(f"DROP TABLE {quoted(name)}")
        for column in table.columns:
            identities.drop_sequence(editor, column)
    for name in names:
        drop_owned(editor, name)


def _term_tables(editor: Editor, table: TableDefinition) -> list[str]:
    indexes = (one for one in table.indexes if one.method != "btree")
    return [one.name for index in indexes for one in helpers_of(editor, index.name) if one.kind == "table"]


def truncate(editor: Editor, parser: DefinitionParser) -> None:
    """Run TRUNCATE."""
    parser.take("table only", "table", "only")
    names = parser.listed(parser.table_name)
    restarts, cascades = parser.take("restart identity", "continue identity") == "restart identity", parser.cascades()
    editor.lock(*names)
    catalog, tables = editor.catalog, {folded(name): editor.find(name) for name in names}
    while children := [one for name in tables for one, _ in catalog.referrers(name) if folded(one.name) not in tables]:
        if not cascades:
            raise unsupported(f'TRUNCATE of a table that "{children[0].name}" refers to', "name both, or add CASCADE")
        editor.lock(*(one.name for one in children))
        tables |= {folded(one.name): one for one in children}
    editor.refuse_materialized(*names)
    for table in tables.values():
        refuse_internal_table(table.name, is_typed=table.is_typed)
    triggered = [name for name in tables if editor.catalog.routines.on_table(name)]
    for name in triggered:
        refuse_pending_events(editor, name)
        editor.site.routines().fire_for_truncate(name, "before")
    emptied = [name for table in tables.values() for name in (table.name, *_term_tables(editor, table))]
    editor.run("; ".join(f"DELETE FROM {quoted(name)}" for name in emptied))
    for table in tables.values() if restarts else ():
        for column in (one for one in table.columns if one.identity):
            identities.restart(editor, table, column)
        for sequence in owned_sequences(catalog, table.name):
            editor.site.define(f"ALTER SEQUENCE IF EXISTS {quoted(sequence)} RESTART")
    for name in triggered:
        editor.site.routines().fire_for_truncate(name, "after")
