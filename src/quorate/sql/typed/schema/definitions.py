"""Runs CREATE, ALTER, DROP, TRUNCATE, REFRESH, COMMENT and SET CONSTRAINTS for a typed connection."""

import sqlite3
from functools import partial
from typing import Final

from msgspec.structs import replace

from quorate.sql.concurrent.deferrals import ALL, reference_name
from quorate.sql.concurrent.options import READ_COMMITTED
from quorate.sql.concurrent.transaction import current_head
from quorate.sql.typed.routines import function_definitions, trigger_definitions
from quorate.sql.typed.schema import indexes, named, tables, views
from quorate.sql.typed.schema.alterations import Alteration
from quorate.sql.typed.schema.class_renames import follow_rename
from quorate.sql.typed.schema.editor import DefinitionSite, Editor
from quorate.sql.typed.schema.grammar import DefinitionParser
from quorate.sql.typed.schema.materialized_views import (
    alter_materialized,
    create_materialized,
    find_materialized,
    refresh,
)
from quorate.sql.typed.schema.namesakes import refuse_namesakes
from quorate.sql.typed.schema.resolution import column_in, with_column
from quorate.sql.typed.schema.sequence_owners import protect_ids_names
from quorate.sql.typed.schema.upgrade import run_upgrade
from quorate.sqlbase.core import folded, quoted
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.syntax.schema_texts import QUERY_PREFIX, with_note
from quorate.sqlbase.values import needs_postgresql, sql_error

_NAMED: Final = ("type", "collation", "extension")
_OF_ROUTINES: Final = {
    "alter function": function_definitions.alter_function,
    "drop function": function_definitions.drop_functions,
    "comment on function": function_definitions.comment_on_function,
    "alter trigger": trigger_definitions.alter_trigger,
    "comment on trigger": trigger_definitions.comment_on_trigger,
}


def run_definition(site: DefinitionSite, text: str) -> None:
    """Run one statement. After an error, the caller rolls back to its savepoint."""
    parser = DefinitionParser(text)
    if parser.has("create virtual table"):
        site.run(text)
        return
    runners = {"create": _create, "alter": _alter, "drop": _drop, "truncate": tables.truncate}
    runners |= {"comment on": _comment, "set constraints": _set_constraints, "refresh materialized view": refresh}
    runners = {"alter database upgrade": lambda editor, _: run_upgrade(editor)} | runners
    runners = {**_OF_ROUTINES, **runners}
    had_snapshot = site.driver.tx is not None and site.driver.tx.has_snapshot
    editor = Editor(site, text)
    verb = parser.expect(*runners)
    refuse_namesakes(editor, text, heeds_case=site.is_strict)
    with function_definitions.keeping_bound_names(editor, parser.words):
        runners[verb](editor, parser)
    parser.expect_end()
    if verb == "set constraints":  # as in PostgreSQL, the snapshot begins with the first query
        editor.tx.has_snapshot = had_snapshot
    follow_rename(editor, text)
    if verb in ("create", "alter") and editor.tx.space.has_definitions:  # it may have compiled a view or a trigger
        indexes.remove_lookups_from_triggers(editor)
        if not {"table", "view"}.isdisjoint(parser.words[:4]):
            protect_ids_names(editor)


def _refusal(parser: DefinitionParser) -> Exception:
    if parser.word == "schema":
        return needs_postgresql(f"{parser.words[0].upper()} SCHEMA", "a database has only the schema public")
    if parser.word in ("procedure", "aggregate"):
        return unsupported(f"a stored {parser.word}", "use CREATE FUNCTION, or `create_aggregate`")
    return unsupported(
        parser.source(0, parser.place + 1 + (parser.word in ("materialized", "constraint", "text"))).upper()
    )


def _create(editor: Editor, parser: DefinitionParser) -> None:
    replaces, is_temporary = (
        bool(parser.take("or replace")),
        bool(parser.take("temp", "temporary", "local temporary", "global temporary")),
    )
    if parser.take("table", "unlogged table"):
        tables.create_table(editor, parser, is_temporary=is_temporary)
    elif kind := parser.take("index", "unique index"):
        indexes.create_index(editor, parser, is_unique=kind != "index")
    elif not (replaces or is_temporary) and parser.take("materialized view"):
        create_materialized(editor, parser)
    elif parser.take("view"):
        views.create_view(editor, parser, replaces=replaces, is_temporary=is_temporary)
    elif parser.take("function"):
        function_definitions.create_function(editor, parser, replaces=replaces)
    elif ";" not in parser.words and (kind := parser.take("trigger", "constraint trigger")):
        trigger_definitions.create_trigger(editor, parser, replaces=replaces, is_constraint=kind != "trigger")
    elif parser.take("trigger"):
        views.create_trigger(editor, parser, is_temporary=is_temporary)
    elif kind := parser.take(*_NAMED):
        named.create_named(editor, parser, kind)
    elif not parser.take("schema if not exists public"):
        raise _refusal(parser)


def _lock_owners(editor: Editor, names: list[str], kind: str = "") -> None:
    """Lock some tables, or those of some indexes or triggers."""
    keys = {*map(folded, names)}
    for _ in range(1 if editor.tx.writes_pages else 2):  # the first lock may show a later schema
        if kind == "trigger":
            found = [one for one in editor.catalog.special if one.kind == kind and folded(one.name) in keys]
        else:
            found = [one for one in map(editor.catalog.by_name.get, sorted(keys)) if one]
        editor.lock(*(one.table for one in found))


def _alter(editor: Editor, parser: DefinitionParser) -> None:
    if not (kind := parser.take("table", "materialized view", "index", "type")):
        raise _refusal(parser)
    if kind == "type":
        named.alter_type(editor, parser)
        return
    may_lack, _, name = parser.take("if exists"), parser.take("only"), parser.table_name()
    if parser.has("validate constraint") and "," not in parser.words and editor.schema_of(name) == "main":
        editor.lock()  # writers obey the constraint already, so they can go on
    else:
        _lock_owners(editor, [name])
    if kind == "index" and (owners := [table for table, _ in editor.catalog.constraints_named(name)]):
        editor.lock(owners[0])
        Alteration(editor, owners[0]).relabel(name, name=parser.expect("rename to") and parser.name())
    elif kind == "table" and folded(name) not in editor.catalog.by_name and parser.take("rename to"):
        _rename_sequence(editor, name, parser.name(), may_lack=bool(may_lack))
    elif may_lack and folded(name) not in editor.catalog.by_name:
        parser.place = parser.words.index("")
    elif kind == "materialized view" or editor.catalog.describe(QUERY_PREFIX + name):
        alter_materialized(editor, parser, name)
        views.follow_whole_rows(editor, name)
    elif kind == "table":
        parser.listed(partial(Alteration(editor, name).run, parser))
        views.follow_whole_rows(editor, name)
    elif (index := indexes.find_index(editor, name)) and not parser.maybe_tuning():
        indexes.relabel_index(editor, index, replace(index, name=parser.expect("rename to") and parser.name()))


def _rename_sequence(editor: Editor, old: str, new: str, *, may_lack: bool) -> None:
    """After they have renamed a table, migration tools rename its sequence with ALTER TABLE too."""
    try:
        editor.define_sequence(f"ALTER SEQUENCE {quoted(old)} RENAME TO {quoted(new)}")
    except sqlite3.ProgrammingError as error:
        if getattr(error, "sqlstate", "") != "42P01":
            raise
        if not may_lack:
            raise sql_error("42P01", f'relation "{old}" does not exist') from None


def _drop(editor: Editor, parser: DefinitionParser) -> None:
    if not (kind := parser.take("table", "index", "view", "materialized view", "trigger", *_NAMED)):
        if "exists" not in parser.words[2:5] or parser.word in ("schema", "database"):
            raise _refusal(parser)
        parser.place = parser.words.index("")  # nothing of that kind can exist
        return
    is_concurrent = parser.take("concurrently")
    may_lack, names = parser.take("if exists"), parser.listed(parser.table_name)
    table, cascades = parser.table_name() if kind == "trigger" and parser.take("on") else "", parser.cascades()
    if table and (trigger := trigger_definitions.find_trigger(editor, table, names[0])):
        trigger_definitions.remove_trigger(editor, trigger)
        return
    if may_lack and not _existing(editor, kind, names, table) and _shows_current_schema(editor):
        return  # a lock would make the rest of the transaction a migration, as often before CREATE TEMP TABLE
    if not (is_concurrent and _maybe_spare_writers(editor, names)):
        _lock_owners(editor, names, kind)
    existing = _existing(editor, kind, names, table)
    if not may_lack and (missing := [name for name in names if folded(name) not in existing]):
        raise sql_error(
            "42P01" if kind.endswith(("table", "view")) else "42704", f'{kind} "{missing[0]}" does not exist'
        )
    names = [name for name in dict.fromkeys(names) if folded(name) in existing]
    if kind == "table":
        tables.drop_tables(editor, names, cascades=cascades)
    elif kind == "materialized view":
        views.drop_views(
            editor, [QUERY_PREFIX + find_materialized(editor, one).name for one in names], cascades=cascades
        )
    elif kind == "view":
        views.drop_views(editor, names, cascades=cascades)
    else:
        for name in names:
            _drop_one(editor, kind, name, cascades=cascades)


def _shows_current_schema(editor: Editor) -> bool:
    space = editor.tx.space
    if editor.tx.level == READ_COMMITTED:
        return True
    return editor.guarded(lambda: current_head(space.session)).schema == space.head.schema


def _existing(editor: Editor, kind: str, names: list[str], table: str) -> set[str]:
    """Return those of some names that DROP finds, folded. The table is that of a trigger, if it was given."""
    wanted = set(map(folded, names))
    if kind == "trigger":
        triggers = (one for one in editor.catalog.special if one.kind == kind)
        return wanted & {folded(one.name) for one in triggers if folded(table) in ("", folded(one.table))}
    if kind in _NAMED:
        return wanted.intersection(map(folded, editor.catalog.named(kind)))
    return editor.catalog.by_name.keys() & wanted


def _maybe_spare_writers(editor: Editor, names: list[str]) -> bool:
    """Begin to drop indexes without a lock on their tables, unless they decide which rows a write has."""
    for name in names:
        editor.lock_definition_of(name)
    entries = filter(None, (editor.catalog.by_name.get(folded(name)) for name in names))
    return all(
        one.sql.upper().startswith("CREATE INDEX") and not indexes.helpers_of(editor, one.name) for one in entries
    )


def _drop_one(editor: Editor, kind: str, name: str, *, cascades: bool) -> None:
    if kind == "trigger":
        editor.run(f"DROP TRIGGER {quoted(name)}")
    elif kind in _NAMED:
        named.drop_named(editor, kind, name, cascades=cascades)
    elif (index := indexes.find_index(editor, name)).constraint:
        raise sql_error("2BP01", f'cannot drop index "{name}" because a constraint requires it; drop the constraint')
    else:
        if index.is_unique:
            Alteration(editor, index.table).release_key(index.name, cascades=cascades)
        indexes.drop_index(editor, index.name)


def _comment(editor: Editor, parser: DefinitionParser) -> None:
    if kind := parser.take("schema", *_NAMED):
        named.comment_on_named(editor, parser, kind)
        return
    if not (kind := parser.take("table", "view", "materialized view", "column", "index", "constraint")):
        raise _refusal(parser)
    parser.take("public .")
    name = part = parser.name()
    if kind == "column" and parser.expect("."):
        part = parser.name()
    elif kind == "constraint" and parser.expect("on"):
        name = parser.table_name()
    text = "" if parser.expect("is null", "is") == "is null" else parser.string()
    editor.lock_definition_of(name)
    if kind == "constraint":
        Alteration(editor, name).relabel(part, comment=text)
    elif kind == "index":
        indexes.relabel_index(editor, index := indexes.find_index(editor, name), replace(index, comment=text))
    else:
        table = editor.find(name, "table", "view")
        table = (
            with_column(table, replace(column_in(table, part), comment=text))
            if kind == "column"
            else replace(table, comment=text)
        )
        if table.kind == "view":
            editor.rewrite(table.name, with_note(editor.catalog.by_name[folded(name)].sql, table.name, table))
        else:
            editor.rewrite_table(table)


def _set_constraints(editor: Editor, parser: DefinitionParser) -> None:
    names = [] if parser.take("all") else parser.listed(parser.table_name)
    is_deferred, space = parser.expect("deferred", "immediate") == "deferred", editor.tx.space
    modes = dict(space.deferrals.modes) if names else {ALL: is_deferred}
    for name in names:
        triggers = [one for one in editor.catalog.routines.triggers if one.is_constraint and one.name == name]
        if is_deferred and not all(one.is_deferrable for one in triggers):
            raise sql_error("42809", f'constraint "{name}" is not deferrable')
        if triggers:
            modes[name] = is_deferred
        if not (found := editor.catalog.constraints_named(name)) and not triggers:
            raise sql_error("42704", f'constraint "{name}" does not exist')
        for table, one in found:
            if is_deferred and not one.is_deferrable:
                raise sql_error("42809", f'constraint "{name}" is not deferrable')
            modes[reference_name(table, one.columns) if one.parent else one.name] = is_deferred
    editor.guarded(partial(editor.tx.set_constraints, modes))
    if editor.tx.trigger_events:
        editor.site.routines().fire_deferred(is_commit=False)
    # SQLite can only defer all foreign keys. The transaction then checks the others after each statement.
    if is_deferred and editor.catalog.has_deferrable_reference:
        editor.site.run("PRAGMA defer_foreign_keys = ON")
