"""Runs CREATE, ALTER and DROP SEQUENCE, with their effects on tables, views and the session."""

from msgspec.structs import replace

from quorate.sql.typed.last_values import LastValues
from quorate.sql.typed.schema import views
from quorate.sql.typed.schema.alterations import Alteration
from quorate.sql.typed.schema.class_renames import follow_rename
from quorate.sql.typed.schema.editor import DefinitionSite, Editor
from quorate.sql.typed.schema.identities import TemporaryStore, rowid_column, table_of_ids
from quorate.sql.typed.schema.sequence_owners import (
    nextval_places,
    run_sequence_definition,
    sequence_users,
    views_with_sequences,
)
from quorate.sql.typed.schema.stored import read_view
from quorate.sql.typed.schema.tables import separate_ids
from quorate.sql.typed.sequences import all_sequences
from quorate.sqlbase.syntax.reader import Reader, unsupported
from quorate.sqlbase.syntax.schema_model import ColumnDefinition
from quorate.sqlbase.syntax.schema_texts import chosen_name
from quorate.sqlbase.values import sql_error


def run_for_sequence(site: DefinitionSite, text: str, last_values: LastValues) -> None:
    """Run one statement."""
    reader = Reader(text)
    dropped = reader.listed(reader.table_name) if reader.take("drop sequence if exists", "drop sequence") else []
    cascades = reader.word == "cascade"
    dropped_ids = []
    for name in dropped:
        is_sequence = name in TemporaryStore(Editor(site, text)).read() or name in all_sequences(site.run)
        if not is_sequence and _maybe_drop_ids(Editor(site, text), name, cascades=cascades):
            dropped_ids.append(name)
    ended = run_sequence_definition(
        site, text, lambda name: table_of_ids(site.catalog(), name), separate_ids, dropped_ids
    )
    for old, new in ended.items():
        if new:
            last_values.copy_value(old, new)
            follow_rename(Editor(site, text), text)
        elif cascades:
            _drop_sequence_users(Editor(site, text), old)
        if site.is_strict:  # a rollback does not bring the value back
            last_values.forget_sequence(old)


def _maybe_drop_ids(editor: Editor, sequence: str, *, cascades: bool) -> bool:
    """If a name is that of the ids of a serial key, make that an ordinary column."""
    table = table_of_ids(editor.catalog, sequence)
    if table is None or (key := rowid_column(editor.find(table))) is None:
        return False
    if key.identity != "serial" or not cascades:
        _refuse_drop(editor, sequence, key)
        return False
    if not (editor.site.is_strict or key.ids_name) and _may_have_taken_name(editor, table):
        return False
    editor.lock(table)
    if rowid_column(editor.find(table)) != key:  # the lock has shown a later schema
        return _maybe_drop_ids(editor, sequence, cascades=cascades)
    Alteration(editor, table).drop_ids(key)
    return True


def _may_have_taken_name(editor: Editor, table: str) -> bool:
    """Return whether PostgreSQL may have another name for the ids of a table, because of a rename.

    A migration for f88801c7 that removes the sequence of a replaced table must not end the ids of its successor.
    Primary keys keep their names, and so they show such a history.
    """
    usual = chosen_name(table, (), "primary key")
    own = next(one.name for one in editor.find(table).constraints if one.kind == "primary key")
    has_predecessor = any(owner != table for owner, _ in editor.catalog.constraints_named(usual))
    return has_predecessor or (own != usual and own.endswith("_pkey"))


def _refuse_drop(editor: Editor, sequence: str, column: ColumnDefinition) -> None:
    """Programs for f88801c7 may drop such a sequence just before its table."""
    if editor.site.is_strict:
        raise sql_error("2BP01", f'cannot drop sequence {sequence} because the column "{column.name}" requires it')


def _drop_sequence_users(editor: Editor, sequence: str) -> None:
    """Finish DROP SEQUENCE with CASCADE."""
    for table, column in sequence_users(editor.catalog, sequence):
        if column.identity not in ("", "serial"):
            _refuse_drop(editor, sequence, column)
        elif nextval_places(column.default, sequence, is_bound=True):
            editor.lock(table.name)
            Alteration(editor, table.name).set_default(replace(column, identity=""), "")
    entries = views_with_sequences(editor.catalog)
    names = [one.name for one in entries if nextval_places(read_view(one.sql).query, sequence, is_bound=True)]
    views.drop_views(editor, names, cascades=True)
    for function in editor.catalog.routines.functions.values():
        if any(nextval_places(one, sequence, is_bound=True) for one in function.bound_texts):
            raise unsupported(f"dropping a sequence that the function {function.name} uses", "drop that first")
