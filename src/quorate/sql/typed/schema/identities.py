"""Identity and serial columns. One that is the primary key is the rowid; any other has a sequence as its default."""

import re
from typing import Final

from msgspec.structs import replace

from quorate.sql.concurrent.own_sequences import IDS, SequenceName
from quorate.sql.typed import sequences
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.columns import INTEGER_BITS
from quorate.sql.typed.schema.editor import Editor
from quorate.sql.typed.schema.resolution import column_in, with_column, with_compiled_values
from quorate.sql.typed.sequences import IdsChange, SequenceRow, all_sequences
from quorate.sqlbase.core import folded, quoted
from quorate.sqlbase.syntax.reader import Reader, literal, unsupported
from quorate.sqlbase.syntax.schema_model import ColumnDefinition, TableDefinition
from quorate.sqlbase.syntax.schema_texts import chosen_name
from quorate.sqlbase.values import sql_error

_CACHE: Final = re.compile(r"\bcache\s++\d++", re.IGNORECASE)
# The options that ids of rows can follow.
_PLAIN: Final = re.compile(
    r"(?:\s*+(?:start(?: with)? ([1-9]\d*+)|increment(?: by)? 1\b|minvalue 1\b"
    r"|maxvalue (?:32767|2147483647|9223372036854775807)\b|cache \d++|no \w++))*+\s*",
    re.IGNORECASE,
)


class TemporaryStore:
    """The `SequenceStore` for the columns of temporary tables."""

    def __init__(self, editor: Editor) -> None:
        self._editor = editor
        self._sequences = editor.site.temporary_sequences
        self.is_strict = editor.site.is_strict

    def read(self) -> dict[str, SequenceRow]:
        """See `SequenceStore`."""
        return self._sequences.rows(self._editor.tx.space)

    def maybe_lock(self, *_names: str) -> bool:
        """See `SequenceStore`. No other connection has them."""
        return True

    def write(self, name: str, row: SequenceRow | None, *, restarts: bool) -> None:
        """See `SequenceStore`."""
        self._editor.begin_temporary()
        for text in self._sequences.statements_for(self._editor.tx.space, name, row, restarts=restarts):
            self._editor.run(text)


def _shown_sequences(editor: Editor) -> dict[str, SequenceRow]:
    return all_sequences(editor.query) | TemporaryStore(editor).read()


def rowid_column(table: TableDefinition) -> ColumnDefinition | None:
    """Return the column that is the rowid."""
    column = table.column(table.primary_key[0]) if len(table.primary_key) == 1 else None
    return column if column and column.identity and folded(column.stored.declared) == "integer" else None


def sequence_of(column: ColumnDefinition) -> str:
    """Return the sequence that a column owns as SQL, or the empty text."""
    reader = Reader(column.default if column.identity else "")
    return reader.string() if reader.take("nextval (") else ""


def ids_name(table: TableDefinition, key: ColumnDefinition) -> str:
    """Return the name that the ids of a rowid have as a sequence."""
    return key.ids_name or chosen_name(table.name, [key.name], "seq")


def with_ids_name(table: TableDefinition, key: ColumnDefinition, name: str) -> ColumnDefinition:
    """Return a rowid whose ids have a name."""
    key = replace(key, ids_name="")
    return key if ids_name(table, key) == name else replace(key, ids_name=name)


def tables_with_ids(catalog: Catalog, sequence: str) -> list[str]:
    """Return the tables whose ids have a name, in the order of the schema."""
    # Only a name near the limit of 63 bytes can lack the end of its table's.
    length = 14 if len(sequence.encode()) >= 60 else None
    entries = [one for one in catalog.entries if one.kind == "table" and sequence.startswith(one.name[:length])]
    names = dict.fromkeys(one.name for one in entries + catalog.mentioning("ids_name", "table"))
    tables = filter(None, map(catalog.describe, names))
    return [table.name for table in tables if (key := rowid_column(table)) and ids_name(table, key) == sequence]


def table_of_ids(catalog: Catalog, sequence: str, *, expected: str = "") -> str | None:
    """Return the table whose generated ids PostgreSQL would take from a sequence.

    One name can fit several tables that f88801c7 has made. That release took the first one in the alphabet, and
    PostgreSQL takes the oldest. The name is refused unless both agree, with each other and with `expected`.
    """
    found = tables_with_ids(catalog, sequence)
    if len(found) > 1 and (found[0] != min(found) or expected not in ("", found[0])):
        what = f'the sequence "{sequence}", whose name fits both "{found[0]}" and "{found[1]}",'
        raise unsupported(what, "rename one of the tables")
    return found[0] if found else None


def _free_name(editor: Editor, table: TableDefinition, column: ColumnDefinition) -> str:
    """Return the name that PostgreSQL gives to a new sequence of a column."""
    taken = set(map(folded, _shown_sequences(editor)))
    while tables_with_ids(editor.catalog, name := chosen_name(table.name, [column.name], "seq", taken)):
        taken.add(folded(name))
    return name


def rename_ids(editor: Editor, table: TableDefinition, name: str) -> None:
    """Store the name of the ids of a locked table."""
    if (key := rowid_column(table)) and (renamed := with_ids_name(table, key, name)) != key:
        editor.rewrite_table(with_column(table, renamed))


def last_value(editor: Editor, column: ColumnDefinition) -> int:
    """Return the number before the next one of the sequence that a column owns; 0 without one."""
    own = sequence_of(column)
    row = _shown_sequences(editor).get(Reader(own).table_name()) if own else None
    if row is None:
        return 0
    return row.last if row.is_called else row.last - 1


def first_id(column: ColumnDefinition) -> int:
    """Return where the ids of a rowid begin."""
    found = _PLAIN.fullmatch(column.identity_options)
    return int(found[1] or 1) if found else 1


def set_cache_count(editor: Editor, table: TableDefinition, column: ColumnDefinition, count: int) -> None:
    """Change the CACHE of an identity in a locked table."""
    options = f"{_CACHE.sub('', column.identity_options).strip()} CACHE {count}".strip()
    sequences.new_sequence(column.name, options)  # refuses an invalid count
    editor.rewrite_table(with_column(table, replace(column, identity_options=options)))
    if sequence := sequence_of(column):
        editor.site.define(f"ALTER SEQUENCE {sequence} CACHE {count}")


def last_id(editor: Editor, table: str) -> int:
    """Return the highest id that a table with AUTOINCREMENT has ever had."""
    schema = editor.schema_of(table)
    if not editor.query(f"PRAGMA {schema}.table_info(sqlite_sequence)"):
        return 0
    return int(editor.query(f"SELECT max(seq) FROM {schema}.sqlite_sequence WHERE name = ?", (table,))[0][0] or 0)


def set_last_id(editor: Editor, table: TableDefinition, value: int) -> None:
    """Make new rows continue after an id, or else after the highest one that exists."""
    if any("autoincrement" in folded(one.stored) for one in table.constraints if one.kind == "primary key"):
        ids = f"{editor.schema_of(table.name)}.sqlite_sequence"
        editor.run(f"DELETE FROM {ids} WHERE name = ?", (table.name,))
        if value > 0:
            editor.run(f"INSERT INTO {ids} VALUES (?, ?)", (table.name, value))


def note_end_of_ids(editor: Editor, table: str) -> None:
    """Prepare for restarting or dropping the ids of a locked table. See `own_sequences.py`."""
    if editor.schema_of(table) == "main":
        editor.guarded(lambda: editor.tx.space.sequences.note_end(SequenceName(IDS, table)))


def restart(editor: Editor, table: TableDefinition, column: ColumnDefinition, value: int | None = None) -> None:
    """Set the next value of a column; by default to its first one."""
    if sequence := sequence_of(column):
        editor.site.define(f"ALTER SEQUENCE {sequence} RESTART {'' if value is None else value}")
    else:
        note_end_of_ids(editor, table.name)
        set_last_id(editor, table, (first_id(column) if value is None else value) - 1)


def alter_ids(editor: Editor, change: IdsChange) -> None:
    """Run ALTER SEQUENCE for a rowid."""
    if change.start is not None or change.cache_count is not None:
        editor.lock(change.table)
    elif change.restarts:
        editor.lock(keys=[change.table])
    table = editor.find(change.table)
    if (key := rowid_column(table)) is None:
        raise sql_error("42P01", f'the key of "{table.name}" no longer has a sequence')
    count = change.cache_count or sequences.cache_size(key.identity_options)
    if change.start is not None:
        key = replace(key, identity_options=f"START WITH {change.start}")
        editor.rewrite_table(with_column(table, key))
    if count != sequences.cache_size(key.identity_options):
        set_cache_count(editor, table, key, count)
    if change.restarts:
        note_end_of_ids(editor, table.name)
        sequences.set_last_id(
            editor.site.run, table.name, (change.next_id or first_id(key)) - 1, editor.schema_of(table.name)
        )


def drop_sequence(editor: Editor, column: ColumnDefinition) -> None:
    """Drop the sequence that a column owns."""
    if sequence := sequence_of(column):
        editor.site.define(f"DROP SEQUENCE IF EXISTS {sequence}")


def with_identities(editor: Editor, table: TableDefinition, *, is_new_temporary: bool = False) -> TableDefinition:
    """Decide for each such column where its values come from, and create its sequence if it needs one."""
    is_temporary = is_new_temporary or editor.schema_of(table.name) == "temp"
    for column in table.columns:
        is_key = table.primary_key == (column.name,) and "rowid" not in table.stored
        if not column.is_typed:
            table = with_column(table, replace(column, identity=column.identity * is_key))
        elif column.identity:
            table = with_column(table, _with_source(editor, table, column, is_key=is_key, is_temporary=is_temporary))
        elif column.ids_name:
            table = with_column(table, replace(column, ids_name=""))
    key = table.column(table.primary_key[0]) if len(table.primary_key) == 1 else None
    if key is None or not key.is_typed:
        return table
    part = f"({quoted(key.name)}{' AUTOINCREMENT' * bool(rowid_column(table))})"
    constraints = (
        replace(one, stored=part + one.stored.rpartition(")")[2]) if one.kind == "primary key" else one
        for one in table.constraints
    )
    return replace(table, constraints=tuple(constraints))


def _suits_rowid(editor: Editor, table: TableDefinition, column: ColumnDefinition) -> bool:
    """Return whether the ids of rows can replace the sequence of a key."""
    old = editor.catalog.describe(table.name)
    if old and old.primary_key == table.primary_key and column_in(old, column.name).identity:
        return not sequence_of(column)  # an existing key stays what it is
    name = ids_name(table, column)
    row = _shown_sequences(editor).get(name)
    if not sequence_of(column):
        return row is None
    if row is None or Reader(sequence_of(column)).table_name() != name:
        return False
    unchanged = sequences.new_sequence(name, f"AS {row.type} {column.identity_options}")
    return row == unchanged._replace(last=row.last, is_called=row.is_called)


def _add_sequence(editor: Editor, table: TableDefinition, column: ColumnDefinition, *, is_temporary: bool) -> str:
    """Create the sequence of a column, and return its name."""
    options = f"AS {column.type} {column.identity_options}"
    if is_temporary:
        name = _free_name(editor, table, column)
        TemporaryStore(editor).write(name, sequences.new_sequence(name, options), restarts=True)
    else:
        editor.lock()
        name = _free_name(editor, table, column)
        editor.site.define(f"CREATE SEQUENCE {quoted(name)} {options}")
    return name


def _with_source(
    editor: Editor, table: TableDefinition, column: ColumnDefinition, *, is_key: bool, is_temporary: bool
) -> ColumnDefinition:
    if column.type.name not in INTEGER_BITS:
        raise sql_error("22023", f'the identity column "{column.name}" must be smallint, integer or bigint')
    if column.default and not sequence_of(column):
        raise sql_error("42601", f'the column "{column.name}" has both a default and an identity')
    column = replace(column, is_nullable=False)
    if is_temporary and editor.site.is_strict and editor.catalog.describe(table.name) is None:
        is_key = False  # a rollback would give the ids of rows again
    if is_key and _PLAIN.fullmatch(column.identity_options) and _suits_rowid(editor, table, column):
        old = editor.catalog.describe(table.name)
        if not sequence_of(column) and (old is None or rowid_column(old) is None):
            column = with_ids_name(table, column, _free_name(editor, table, column))
        drop_sequence(editor, column)
        return replace(column, default="", stored=replace(column.stored, declared="integer", default=""))
    if column.default:
        return column
    was_rowid = column.stored.declared == "integer"
    name = quoted(_add_sequence(editor, table, column, is_temporary=is_temporary))
    if was_rowid:
        last = last_id(editor, table.name)
        if last < sequences.new_sequence(name, column.identity_options).start:
            editor.site.define(f"ALTER SEQUENCE {name} RESTART {last + 1}")
        elif is_temporary:
            editor.site.temporary_sequences.step(editor.tx.space, Reader(name).name(), (last, True))
        else:
            sequences.move(editor.query, Reader(name).name(), last, is_called=True)
    column = replace(column, default=f"nextval({literal(name)})", stored=replace(column.stored, declared="int"))
    return with_compiled_values(editor, table, replace(column, ids_name=""))
