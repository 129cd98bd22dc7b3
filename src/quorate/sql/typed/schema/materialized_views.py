"""Materialized views. Each is a table with its rows, and a hidden view with its query.

That view makes it depend on its sources, and follow their renames, like any other view. A refresh replaces all rows in
its transaction. Readers see the earlier rows until that commits, so CONCURRENTLY needs no other method.
"""

from functools import partial
from itertools import count
from typing import Any

from msgspec.structs import replace

from quorate.sql.concurrent.options import READ_COMMITTED
from quorate.sql.typed.routines.state import VIEW_GUARD
from quorate.sql.typed.schema import tables, views
from quorate.sql.typed.schema.alterations import Alteration
from quorate.sql.typed.schema.editor import Editor
from quorate.sql.typed.schema.grammar import DefinitionParser
from quorate.sql.typed.table_locks import lock_out_writers
from quorate.sqlbase.core import folded, formats, quoted
from quorate.sqlbase.syntax.routine_model import ROW_EVENTS
from quorate.sqlbase.syntax.schema_model import ColumnDefinition, TableDefinition
from quorate.sqlbase.syntax.schema_texts import QUERY_PREFIX, with_note
from quorate.sqlbase.values import sql_error


def find_materialized(editor: Editor, name: str) -> TableDefinition:
    """Return the table of a materialized view."""
    table = editor.find(name, "table", "view", "virtual")
    if not table.materialized_query:
        raise sql_error("42809", f'"{name}" is not a materialized view')
    return table


def _wants_data(parser: DefinitionParser) -> bool:
    return parser.take("with data", "with no data") != "with no data"


def create_materialized(editor: Editor, parser: DefinitionParser) -> None:
    """Run CREATE MATERIALIZED VIEW."""
    may_exist = parser.take("if not exists")
    name = parser.table_name()
    columns = tuple(map(ColumnDefinition, parser.names() if parser.word == "(" else ()))
    parser.storage_options()
    parser.expect("as")
    start = parser.place
    parser.query()
    query = parser.source(start)
    wants_data = _wants_data(parser)
    editor.lock()
    if may_exist and folded(name) in editor.catalog.by_name:
        return
    editor.require_free(name)
    editor.require_format_3("a materialized view")
    views.add_view(editor, TableDefinition(QUERY_PREFIX + name, "view", columns, query=query, is_populated=wants_data))
    tables.add_table(editor, TableDefinition(name, columns=tables.columns_for(editor, query, columns)), [], "")
    if wants_data:
        _fill(editor, name)
    _add_guards(editor, name)


def _add_guards(editor: Editor, name: str) -> None:
    """Stop the writes of connections without the dialect. The guards keep their names when the view is renamed."""
    taken = {one.name for one in editor.catalog.entries}
    for event in ROW_EVENTS:
        guards = (f"{formats.GUARD_PREFIX}view_{number}_{event}" for number in count())
        guard = next(one for one in guards if one not in taken)
        editor.run(f"CREATE TRIGGER {guard} BEFORE {event.upper()} ON {quoted(name)} BEGIN SELECT {VIEW_GUARD}(); END")


def _fill(editor: Editor, name: str) -> None:
    tables.insert_rows(editor, editor.find(name), f"SELECT * FROM {quoted(QUERY_PREFIX + name)}")


def refresh(editor: Editor, parser: DefinitionParser) -> None:
    """Run REFRESH MATERIALIZED VIEW."""
    is_concurrent = parser.take("concurrently")
    name = parser.table_name()
    wants_data = _wants_data(parser)
    table = editor.find(name, "table", "view", "virtual")
    # An ordinary write holds up no other table. But with a fixed snapshot, it could miss the rows of another refresh.
    if wants_data and table.is_populated and editor.tx.level == READ_COMMITTED:
        editor.guarded(partial(lock_out_writers, editor.tx, table.name))
        editor = Editor(editor.site, parser.text)  # the schema may have changed during the wait
    else:
        editor.lock(name)
    table = editor.find(name, "table", "view", "virtual")
    if not table.materialized_query:
        raise sql_error("0A000", f'"{name}" is not a materialized view')
    if is_concurrent:
        _check_concurrent(table, wants_data=wants_data)
    functions: Any = editor.site.driver.companion
    state = functions.routines
    state.is_refreshing = True
    try:
        editor.site.run(f"DELETE FROM {quoted(name)}")
        if wants_data:
            _fill(editor, name)
    finally:
        state.is_refreshing = False
    if wants_data != table.is_populated:
        editor.lock(name)
        view = replace(editor.find(QUERY_PREFIX + name, "view"), is_populated=wants_data)
        editor.rewrite(view.name, with_note(editor.catalog.by_name[folded(view.name)].sql, view.name, view))
        views.refuse_unpopulated_in_triggers(editor)


def _check_concurrent(table: TableDefinition, *, wants_data: bool) -> None:
    if not table.is_populated:
        raise sql_error("0A000", "CONCURRENTLY cannot be used when the materialized view is not populated")
    if not wants_data:
        raise sql_error("42601", "CONCURRENTLY and WITH NO DATA options cannot be used together")
    if not any(one.is_unique and not one.condition and len(one.columns) == len(one.parts) for one in table.indexes):
        advice = "create a unique index without WHERE on its columns"
        raise sql_error("55000", f'cannot refresh materialized view "{table.name}" concurrently; {advice}')


def alter_materialized(editor: Editor, parser: DefinitionParser, name: str) -> None:
    """Run an action of ALTER MATERIALIZED VIEW, which ALTER TABLE can also do."""
    table = find_materialized(editor, name)
    if parser.maybe_tuning():
        return
    if parser.word != "rename":
        raise sql_error("42809", f'the materialized view "{name}" can only be renamed; drop it, and create it again')
    start = parser.place
    Alteration(editor, name).run(parser)
    if parser.words[start + 1] == "to":
        old = editor.find(QUERY_PREFIX + table.name, "view")
        new = replace(old, name=QUERY_PREFIX + DefinitionParser(parser.source(start + 2)).name())
        text = with_note(editor.catalog.by_name[folded(old.name)].sql, new.name, new)
        editor.run(f"DROP VIEW {quoted(old.name)}")
        editor.run(text)
