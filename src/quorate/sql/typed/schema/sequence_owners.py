"""CACHE, and OWNED BY, which makes a sequence restart with a table, and disappear with a column.

The table of sequences has no place for an owner. So the owner is stored as an enum type is, in the note of a view
without rows. Earlier releases ignore that view, as they ignore OWNED BY. CACHE has a view of its own.

Programs for those releases drop such a sequence themselves, after its table. To keep them working, a sequence that
was dropped with its owner leaves a note without an owner, and one DROP SEQUENCE succeeds for that note.
"""

from collections.abc import Callable, Mapping
from typing import Final

from msgspec.structs import replace

from quorate.sql.concurrent.own_sequences import SequenceName
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.editor import DefinitionSite, Editor
from quorate.sql.typed.schema.identities import (
    TemporaryStore,
    alter_ids,
    ids_name,
    rename_ids,
    rowid_column,
    sequence_of,
    tables_with_ids,
)
from quorate.sql.typed.schema.resolution import column_in, with_column, with_compiled_values
from quorate.sql.typed.schema.stored import read_view
from quorate.sql.typed.schema.views import recompile
from quorate.sql.typed.sequences import (
    DEFINITION,
    TABLE,
    IdsChange,
    SequenceChange,
    SequenceRow,
    SequenceStore,
    all_sequences,
    define_sequence,
    key_of_sequence,
)
from quorate.sqlbase.core import SchemaEntry, Tokens, folded, quoted
from quorate.sqlbase.syntax.reader import Reader, literal, unsupported
from quorate.sqlbase.syntax.schema_model import ColumnDefinition, NamedDefinition, TableDefinition
from quorate.sqlbase.syntax.schema_texts import INTERNAL, note_after, noted, shortened, with_note, with_words_replaced
from quorate.sqlbase.values import sql_error

_KIND: Final = "sequence_owner"
_CALLS: Final = tuple(f"{name} ({rest}" for name in ("nextval", "currval") for rest in (" cast (", " (", ""))
_DROPPED: Final = ()


def _owners(catalog: Catalog) -> dict[str, tuple[str, ...]]:
    """Return the folded names of the table and the column for each sequence that has a note, or `_DROPPED`."""
    return {name: one.values for name, one in catalog.named(_KIND).items()}


def owner_view(sequence: str) -> str:
    """Return the name of the view that has the note of a sequence."""
    # The names of sequences can differ only in their case, and those of views cannot.
    return f"{INTERNAL}{_KIND}_{sequence.encode().hex()}"


def _set_owner(editor: Editor, sequence: str, owner: tuple[str, ...] | None) -> None:
    view = owner_view(sequence)
    editor.lock()
    editor.run(f"DROP VIEW IF EXISTS {quoted(view)}")
    if owner is not None:
        editor.run(f"CREATE VIEW {noted(view, NamedDefinition(sequence, owner))} AS SELECT 1 WHERE 0")


def _cache_view(sequence: str) -> str:
    return f"{INTERNAL}sequence_cache_{sequence.encode().hex()}"


def stored_cache_count(entries: Mapping[str, SchemaEntry], sequence: str) -> int:
    """Return the CACHE of a sequence."""
    view = entries.get(_cache_view(sequence))
    note = None if view is None else note_after(Tokens(view.sql), 2, NamedDefinition)
    return 1 if note is None else int(note.values[0])


def _set_cache_count(editor: Editor, sequence: str, count: int) -> None:
    if sequence and count != stored_cache_count(editor.catalog.by_name, sequence):
        view = _cache_view(sequence)
        editor.lock()
        editor.run(f"DROP VIEW IF EXISTS {quoted(view)}")
        if count > 1:
            editor.run(f"CREATE VIEW {noted(view, NamedDefinition(sequence, (str(count),)))} AS SELECT 1 WHERE 0")


def owned_sequences(catalog: Catalog, *names: str) -> list[str]:
    """Return the sequences that OWNED BY has given to a table, or to a table and column."""
    wanted = tuple(map(folded, names))
    return [sequence for sequence, owner in _owners(catalog).items() if owner[: len(wanted)] == wanted]


class _StoredSequences:
    """See `SequenceStore`."""

    def __init__(self, editor: Editor) -> None:
        self._editor = editor
        self.is_strict = editor.site.is_strict

    def read(self) -> dict[str, SequenceRow]:
        return all_sequences(self._editor.site.run)

    def maybe_lock(self, *names: str) -> bool:
        editor = self._editor
        was_defining = editor.tx.writes_pages
        editor.lock(keys=map(key_of_sequence, names))
        if TABLE not in editor.catalog.by_name:
            editor.run(DEFINITION)
        return was_defining

    def write(self, name: str, row: SequenceRow | None, *, restarts: bool) -> None:
        query = self._editor.query
        own = self._editor.tx.space.sequences
        options = [one[1:-2] for one in query(f"SELECT * FROM {TABLE} WHERE name = ?", (name,))]
        if row is None or restarts or options != [row[1:-2]]:
            own.note_end(SequenceName(TABLE, name))
        else:
            own.note_rename(SequenceName(TABLE, name), row.name)
        (current,) = query(f"DELETE FROM {TABLE} WHERE name = ? RETURNING last, is_called", (name,)) or [None]
        if row is not None:
            position = row[-2:] if current is None or restarts else current
            query(f"INSERT INTO {TABLE} VALUES ({', '.join('?' * len(row))})", (*row[:-2], *position))


def _store_for(editor: Editor, text: str) -> SequenceStore:
    reader = Reader(text)
    reader.expect("create sequence", "alter sequence", "drop sequence")
    reader.take("if exists", "if not exists")
    temporary = TemporaryStore(editor)
    kinds = {name in temporary.read() for name in reader.listed(reader.table_name)}
    if len(kinds) > 1:
        raise unsupported("one statement for temporary and permanent sequences", "use one statement for each")
    return temporary if True in kinds else _StoredSequences(editor)


def run_sequence_definition(
    site: DefinitionSite,
    text: str,
    table_of: Callable[[str], str | None],
    separate_ids: Callable[[Editor, str], None],
    dropped_ids: list[str],
) -> dict[str, str]:
    """Like `define_sequence`, and keep owners and defaults current.

    Return the names that no longer exist, each with the new one or the empty text. For `separate_ids`, see `tables.py`.
    `dropped_ids` are the sequences of keys that the caller has already ended for this DROP.
    """
    ended = {}
    dropped = dropped_ids + [name for name, owner in _owners(site.catalog()).items() if owner == _DROPPED]
    store = _store_for(Editor(site, text), text)
    for change in define_sequence(store, text, table_of, dropped):
        editor = Editor(site, text)
        if isinstance(change, IdsChange):
            if change.new_name is not None and _stores_name(editor, editor.find(change.table)):
                ended[_give_ids_name(editor, change.table, change.new_name)] = change.new_name
            elif _needs_sequence(editor, change):
                separate_ids(editor, change.table)
                site.define(text)
            else:
                alter_ids(editor, change)
            continue
        if isinstance(store, TemporaryStore):
            ended |= _follow_temporary(editor, change)
            continue
        cache_count = change.cache_count or stored_cache_count(editor.catalog.by_name, change.old_name)
        _set_cache_count(editor, change.name, cache_count)
        if change.old_name != change.name:
            _set_cache_count(editor, change.old_name, 1)
            if change.old_name:
                ended[change.old_name] = change.name
        before = _owners(editor.catalog)
        owner = before.get(change.old_name) or None
        if change.old_name and change.name not in ("", change.old_name):
            _rename_in_defaults(editor, change.old_name, change.name, is_bound=True)
            _rename_in_queries(editor, change.old_name, change.name)
        if change.owned_by is not None:
            owner = _new_owner(editor, change.name, change.owned_by)
        if change.old_name != change.name and change.old_name in before:
            _set_owner(editor, change.old_name, None)
        if change.name and owner != before.get(change.name):
            _set_owner(editor, change.name, owner)
    return ended


def _follow_temporary(editor: Editor, change: SequenceChange) -> dict[str, str]:
    """Like the rest of `run_sequence_definition`. A temporary sequence has no stored notes."""
    if change.owned_by is not None and _new_owner(editor, change.name, change.owned_by):
        raise sql_error("55000", "sequence must be in same schema as table it is linked to")
    if change.name == change.old_name:
        return {}
    if change.name:
        _rename_in_defaults(editor, change.old_name, change.name, is_bound=True)
        _rename_in_queries(editor, change.old_name, change.name)
    return {change.old_name: change.name}


def _needs_sequence(editor: Editor, change: IdsChange) -> bool:
    """Return whether the ids of rows cannot follow ALTER SEQUENCE."""
    table = editor.find(change.table)
    if (key := rowid_column(table)) is None:
        return False
    if change.new_name is not None:
        # Such a name usually comes just before the same one for the table, which the ids follow by themselves.
        return not change.new_name.endswith(f"_{key.name}_seq")
    if change.owned_by is not None and [*map(folded, change.owned_by)] != [folded(table.name), folded(key.name)]:
        return True
    return change.is_irregular


def _stores_name(editor: Editor, table: TableDefinition) -> bool:
    """Return whether the name of the ids is independent of their table. Programs for f88801c7 expect it to follow."""
    key = rowid_column(table)
    return key is not None and (editor.site.is_strict or bool(key.ids_name))


def _give_ids_name(editor: Editor, table_name: str, new: str) -> str:
    """Run ALTER SEQUENCE with RENAME for a rowid, and return the old name."""
    editor.lock(table_name)
    editor.require_free(new)
    if new in all_sequences(editor.query) or tables_with_ids(editor.catalog, new):
        raise sql_error("42P07", f'relation "{new}" already exists')
    table = editor.find(table_name)
    if (key := rowid_column(table)) is None:
        raise sql_error("42P01", f'the key of "{table.name}" no longer has a sequence')
    old = ids_name(table, key)
    rename_ids(editor, table, new)
    _rename_in_defaults(editor, old, new, is_bound=True)
    _rename_in_queries(editor, old, new)
    protect_ids_names(editor)
    return old


def follow_ids(editor: Editor, old: TableDefinition, new: TableDefinition) -> None:
    """Keep the users of the ids of a table, which has a new name or a new name for its key."""
    if not ((before := rowid_column(old)) and (after := rowid_column(new))):
        return
    name = ids_name(old, before)
    derived = ids_name(new, after)
    if name == derived:
        rename_ids(editor, new, name)  # the note may no longer need it
        return
    if name in all_sequences(editor.query):
        return
    if tables_with_ids(editor.catalog, name):  # see `table_of_ids`
        return
    if _stores_name(editor, old) or len(tables_with_ids(editor.catalog, derived)) > 1:
        rename_ids(editor, new, name)
        return
    if sequence_users(editor.catalog, name):
        _rename_in_defaults(editor, name, derived)
    _rename_in_queries(editor, name, derived)


def protect_ids_names(editor: Editor) -> None:
    """Raise the format if f88801c7 would take a stored name of ids for another table, or miss it in a default or view.

    Elsewhere that release reports an error for such a name, so a plain rename keeps its clients working.
    """
    catalog = editor.catalog
    entries = catalog.mentioning("ids_name", "table")
    if not (entries and editor.site.is_strict and editor.tx.writes_pages) or editor.has_format_3:
        return
    tables = [catalog.describe(one.name) for one in entries if folded(one.name) not in catalog.temporary_names]
    for table in filter(None, tables):
        if (key := rowid_column(table)) is None or not key.ids_name:
            continue
        is_mistaken = tables_with_ids(catalog, ids_name(table, replace(key, ids_name="")))
        is_in_view = any(
            nextval_places(read_view(one.sql).query, key.ids_name) for one in views_with_sequences(catalog)
        )
        if is_mistaken or is_in_view or sequence_users(catalog, key.ids_name):
            editor.require_format_3(f'the sequence "{key.ids_name}" of the table "{table.name}"')
            return


def allow_drop(editor: Editor, sequence: str) -> None:
    """Accept one DROP SEQUENCE for the ids of a serial key, which have ended with its default."""
    if sequence not in all_sequences(editor.query):
        _set_owner(editor, sequence, _DROPPED)


def _new_owner(editor: Editor, sequence: str, names: tuple[str, ...]) -> tuple[str, ...] | None:
    """Check the names after OWNED BY, and take the sequence from the serial column that has created it."""
    if sequence not in TemporaryStore(editor).read():
        editor.lock()
    owner = None
    if names:
        column_in(editor.find(names[0], "table", "view"), names[1])
        if editor.schema_of(names[0]) != "temp":  # the note would outlast the table
            owner = tuple(map(folded, names))
    for table, column in sequence_users(editor.catalog, sequence):
        if not sequence_of(column):
            continue
        if owner == (folded(table.name), folded(column.name)):
            return None
        if column.identity != "serial":
            raise sql_error("0A000", f'cannot change the owner of the identity sequence "{sequence}"')
        editor.lock(table.name)
        editor.rewrite_table(with_column(table, replace(column, identity="")))
    return owner


def sequence_users(catalog: Catalog, sequence: str) -> list[tuple[TableDefinition, ColumnDefinition]]:
    """Return the columns whose defaults take values from a sequence."""
    entries = dict.fromkeys(catalog.mentioning("nextval", "table") + catalog.mentioning("currval", "table"))
    tables = filter(None, (catalog.describe(one.name) for one in entries))
    return [(table, column) for table in tables for column in table.columns if nextval_places(column.default, sequence)]


def views_with_sequences(catalog: Catalog) -> list[SchemaEntry]:
    """Return the views that may use a sequence."""
    return list(dict.fromkeys(catalog.mentioning("pg_nextval", "view") + catalog.mentioning("pg_currval", "view")))


def nextval_places(default: str, sequence: str, *, is_bound: bool = False) -> list[int]:
    """Return where a default has the name of a sequence as the argument of `nextval` or `currval`.

    A name that is cast to text is not bound: PostgreSQL looks it up in each call.
    """
    reader = Reader(default)
    places = []
    while reader.word:
        if not reader.take(*_CALLS):
            reader.next()
        elif reader.is_string and sequence in (name := Reader(reader.string()).table_name(), shortened(name)):
            is_text = reader.has(":: text") or reader.has("as text")
            if not (is_bound and is_text):
                places.append(reader.place - 1)
    return places


def _rename_in_defaults(editor: Editor, old: str, new: str, *, is_bound: bool = False) -> None:
    """Without this, a column would take its values from the next sequence that gets the old name."""
    if new not in TemporaryStore(editor).read():
        editor.lock()
    for user, column in sequence_users(editor.catalog, old):
        editor.lock(user.name)
        table = editor.find(user.name)
        default = with_words_replaced(
            column.default, nextval_places(column.default, old, is_bound=is_bound), literal(quoted(new))
        )
        editor.rewrite_table(with_column(table, with_compiled_values(editor, table, replace(column, default=default))))


def _rename_in_queries(editor: Editor, old: str, new: str) -> None:
    """Do the same for views, and for the parts of functions that PostgreSQL reads when they are defined."""
    for function in editor.catalog.routines.functions.values():
        if any(nextval_places(one, old) for one in function.bound_texts):
            raise unsupported(f"renaming a sequence that the function {function.name} uses", "drop that first")
    for entry in views_with_sequences(editor.catalog):
        view = read_view(entry.sql)
        if places := nextval_places(view.query, old, is_bound=True):
            changed = replace(view, query=with_words_replaced(view.query, places, literal(quoted(new))))
            recompile(editor, [entry._replace(sql=with_note(entry.sql, entry.name, changed))])


def drop_owned(editor: Editor, *names: str) -> None:
    """Drop the sequences of a table or column that is gone. One that another column needs only loses its owner."""
    for sequence in owned_sequences(editor.catalog, *names):
        if sequence_users(editor.catalog, sequence):
            _set_owner(editor, sequence, None)
        else:
            editor.site.define(f"DROP SEQUENCE IF EXISTS {quoted(sequence)}")
            _set_owner(editor, sequence, _DROPPED)


def rename_owner(editor: Editor, old: tuple[str, ...], new: tuple[str, ...]) -> None:
    """Follow a table, or a table and column, to a new name."""
    owners = _owners(editor.catalog)
    for sequence in owned_sequences(editor.catalog, *old):
        _set_owner(editor, sequence, (*map(folded, new), *owners[sequence][len(new) :]))
