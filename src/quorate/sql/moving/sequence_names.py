"""Gives the sequence of a new column its name in the source. If that is taken, `drift.py` reports the difference."""

from collections.abc import Callable

from quorate.sql.typed.schema.editor import DefinitionSite, Editor
from quorate.sql.typed.schema.identities import rename_ids, rowid_column, sequence_of, tables_with_ids
from quorate.sql.typed.sequences import Run, all_sequences
from quorate.sqlbase.core import quoted
from quorate.sqlbase.syntax.reader import literal


def _rename(attempt: Callable[[str], str], spelled: str | None, name: str) -> None:
    if spelled and spelled.rpartition(".")[2] not in (name, quoted(name)):
        attempt(f"ALTER SEQUENCE {spelled} RENAME TO {quoted(name)}")


def name_their_sequence(run: Run, attempt: Callable[[str], str], table: str, column: str, name: str) -> None:
    """Do so in PostgreSQL."""
    [(spelled,)] = run(f"SELECT pg_get_serial_sequence({literal(quoted(table))}, {literal(column)})")
    _rename(attempt, spelled, name)


def name_our_sequence(site: DefinitionSite, attempt: Callable[[str], str], table: str, column: str, name: str) -> None:
    """Do so in the transaction that has created the table."""
    editor = Editor(site, "ALTER SEQUENCE")
    definition = editor.find(table)
    if (own := definition.column(column)) is None or tables_with_ids(editor.catalog, name):
        return
    if own != rowid_column(definition):
        _rename(attempt, sequence_of(own), name)
    elif name not in all_sequences(editor.query):
        rename_ids(editor, definition, name)
