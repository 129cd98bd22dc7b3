"""Typed views and triggers. Their notes have their sources, so that they can follow the changes of their tables."""

import contextlib
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain, combinations, islice, pairwise, zip_longest
from typing import Final, TypeVar

import apsw
from msgspec.structs import replace

from quorate.sql.typed.compiler import Compiled, compile_statement, compile_tree
from quorate.sql.typed.local_times import in_zone, with_literals_in
from quorate.sql.typed.loose_names import loose_names_of, refuse_loose_names
from quorate.sql.typed.old_views import (
    CURRENT_PARSE,
    NESTED_JOINS,
    are_in_place,
    has_nested_using,
    is_misread,
    needs_current_parse,
    outdated_view,
)
from quorate.sql.typed.operands import ASCII, BYTEWISE
from quorate.sql.typed.own_functions import foreign_calls, with_own_functions
from quorate.sql.typed.prepared import NeedsEngineError, TypedSchema
from quorate.sql.typed.queries import compile_query
from quorate.sql.typed.routines.fragments import Fragment
from quorate.sql.typed.routines.variables import as_announced
from quorate.sql.typed.schema.class_constants import with_printed_classes
from quorate.sql.typed.schema.column_lists import with_column_lists
from quorate.sql.typed.schema.columns import relation_of
from quorate.sql.typed.schema.editor import Editor
from quorate.sql.typed.schema.grammar import DefinitionParser
from quorate.sql.typed.schema.index_texts import HELPER
from quorate.sql.typed.schema.indexes import drop_index
from quorate.sql.typed.schema.stored import read_view
from quorate.sql.typed.scopes import Unit
from quorate.sql.typed.stored_views import (
    EarlierTables,
    is_outdated,
    needs_primary_key,
    refuse_captured_names,
    zone_of_literals,
)
from quorate.sql.typed.system.values import storable_type
from quorate.sql.typed.terms import compile_term
from quorate.sql.typed.volatility import nodes_of_source
from quorate.sqlbase.core import TYPED_SOURCE, SchemaEntry, Tokens, folded, quoted
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.parser import Parser
from quorate.sqlbase.syntax.reader import literal, unsupported
from quorate.sqlbase.syntax.relations import Relation, TypedColumn
from quorate.sqlbase.syntax.routine_model import unstorable_call
from quorate.sqlbase.syntax.schema_model import DECLARED_C, ColumnDefinition, StoredColumn, TableDefinition, listed
from quorate.sqlbase.syntax.schema_texts import INTERNAL, QUERY_PREFIX, mentioned, noted, renamed, with_note
from quorate.sqlbase.values import TEXT, UNKNOWN, labels_of, sql_error

T = TypeVar("T")

_ATTEMPT_COUNT_MAX: Final = 64
# Apart from whole rows, a source without these words has the same text for columns with and without NOT NULL.
_NULL_SENSITIVE_WORDS: Final = frozenset(
    ("order", "distinct", "greatest", "least", "any", "some", "all", "lag", "lead")
)


def _compiled(editor: Editor, text: str, rows: Mapping[str, Relation] | None = None) -> Compiled:
    return compiled_for(TypedSchema(b"", 0, editor.catalog), editor, text, rows)


def compiled_for(
    schema: TypedSchema, editor: Editor, text: str, rows: Mapping[str, Relation] | None = None
) -> Compiled:
    """Compile a statement of a definition."""
    functions = editor.catalog.routines.functions
    if functions and (called := Fragment(text).calls.intersection(functions)):
        raise unstorable_call(min(called))
    return _learning(schema, editor, lambda: compile_statement(text, schema, rows))


def running_text(editor: Editor, query: str) -> str:
    """Compile a query that a definition runs at once, and does not store."""
    schema = TypedSchema(b"", 0, editor.catalog)
    with in_zone(editor.site.time_zone):
        return _learning(schema, editor, lambda: compile_tree(Parser(query).statement(), schema, (), ())).text


def _learning(schema: TypedSchema, editor: Editor, compile_once: Callable[[], T]) -> T:
    while True:
        try:
            return compile_once()
        except NeedsEngineError as missing:
            schema.learn(editor.engine, missing.args[0])


def compiled_query(
    editor: Editor, query: str, names: tuple[str, ...], *, is_view: bool = False
) -> tuple[str, tuple[ColumnDefinition, ...]]:
    """Return a query for SQLite, and its columns. The first ones get the given names."""
    compiled = _compiled(editor, query)
    if not is_view:  # a table would round its later rows to a scale that only these have
        compiled = compiled._replace(columns=list(map(as_announced, compiled.columns)))
    if len(names) > len(compiled.columns):
        raise sql_error("42601", "there are more column names than columns")
    names += tuple(one.name for one in compiled.columns[len(names) :])
    if len({*map(folded, names)}) < len(names):
        raise sql_error("42701", "a column is specified more than once")
    return compiled.text, tuple(map(_shown, names, compiled.columns))


def _shown(name: str, column: TypedColumn) -> ColumnDefinition:
    kind, stored = (
        TEXT if column.type == UNKNOWN else storable_type(column.type),
        StoredColumn("text", column.stored_collation),
    )
    is_bytewise = column.collation in BYTEWISE and not kind.is_array
    return ColumnDefinition(
        name,
        kind,
        is_varchar=column.is_varchar and not kind.modifiers,
        collation=DECLARED_C if is_bytewise and column.collation == ASCII else "",
        is_bytewise=is_bytewise,
        labels=labels_of(column.collation),
        stored=stored,
    )


def _view_text(editor: Editor, view: TableDefinition) -> str:
    text, columns = compiled_query(editor, view.query, tuple(one.name for one in view.columns), is_view=True)
    return _with_head(replace(view, columns=columns), text)


def _with_head(view: TableDefinition, text: str) -> str:
    if has_nested_using(view.query):
        text = f"{NESTED_JOINS} {text}"
    if needs_current_parse(view.query):
        text = f"{CURRENT_PARSE} {text}"
    return f"{noted(view.name, view)} {listed(one.name for one in view.columns)} AS {text}"


def check_new_query(editor: Editor, query: str) -> None:
    """Check the names in the query of a definition, as those of any other statement are."""
    if editor.site.is_strict:
        refuse_loose_names(loose_names_of(_compiled(editor, query).unit))


def _new_view_text(editor: Editor, view: TableDefinition) -> str:
    view = replace(view, query=with_printed_classes(view.query))
    check_new_query(editor, view.query)
    zone = editor.site.time_zone
    with with_literals_in(zone and literal(zone)):
        return editor.storable(_view_text(editor, view))


def add_view(editor: Editor, view: TableDefinition) -> None:
    """Create a permanent view."""
    editor.run(f"CREATE VIEW {_new_view_text(editor, view)}")
    editor.query(f"SELECT * FROM {quoted(view.name)} LIMIT 0")


def _with_comments(definition: str, old: TableDefinition) -> str:
    view = read_view(definition)
    comments = {one.name: one.comment for one in old.columns}
    columns = tuple(replace(one, comment=comments.get(one.name, "")) for one in view.columns)
    return with_note(definition, view.name, replace(view, columns=columns, comment=old.comment))


def _may_replace(old: ColumnDefinition, new: ColumnDefinition) -> bool:
    """A view keeps a length or a scale that PostgreSQL has dropped, as after `max`."""
    is_comparable = old.type.modifiers and new.type.modifiers
    return (old.name, old.type.name) == (new.name, new.type.name) and (old.type == new.type or not is_comparable)


def create_view(editor: Editor, parser: DefinitionParser, *, replaces: bool, is_temporary: bool) -> None:
    """Run CREATE VIEW."""
    may_exist, name = parser.take("if not exists"), parser.table_name()
    columns = tuple(map(ColumnDefinition, parser.names() if parser.word == "(" else ()))
    _, start, _ = parser.expect("as"), parser.place, parser.query()
    if is_temporary:
        editor.begin_temporary()
    else:
        editor.lock()
    if may_exist and folded(name) in editor.catalog.by_name:
        return
    text = _new_view_text(editor, TableDefinition(name, "view", columns, query=parser.source(start)))
    if replaces and folded(name) in editor.catalog.by_name:
        old = editor.find(name, "view")
        after = read_view(f"CREATE VIEW {text}").columns
        if old.is_typed and (len(after) < len(old.columns) or not all(map(_may_replace, old.columns, after))):
            raise sql_error(
                "42P16", f'the columns of the view "{name}" cannot be dropped, renamed or given other types'
            )
        editor.rewrite(old.name, _with_comments(f"CREATE VIEW {text}", old))
        if old.is_typed and any(
            (one.type, one.is_bytewise) != (new.type, new.is_bytewise)
            for one, new in zip(old.columns, after, strict=False)
        ):
            recompile_users(editor, old.name)
        follow_whole_rows(editor, old.name)
        refuse_unpopulated_in_triggers(editor)
    else:
        editor.require_free(name, is_temporary=is_temporary)
        editor.run(f"CREATE {'TEMP ' * is_temporary}VIEW {text}")
    editor.query(f"SELECT * FROM {quoted(name)} LIMIT 0")


def _trigger_text(editor: Editor, trigger: TableDefinition) -> str:
    parser = DefinitionParser(trigger.query)
    while not parser.take("on"):
        parser.next()
    head, table = parser.source(0), editor.find(parser.table_name(), "table", "view")
    editor.refuse_materialized(table.name)
    rows, pieces = dict.fromkeys(("old", "new"), relation_of(table)), [head, quoted(table.name)]
    parser.take("for each row")
    if parser.take("when"):
        query = f"SELECT 1 WHERE {parser.expression_text()}"
        pieces.append(f"WHEN ({_compiled(editor, query, rows).text})")
    pieces.append(parser.expect("begin").upper())
    while not parser.take("end"):
        start = parser.place
        while parser.next() != ";":
            pass
        pieces.append(_compiled(editor, parser.source(start), rows).text + ";")
    parser.expect_end()
    return " ".join([noted(trigger.name, trigger), *pieces, "END"])


def create_trigger(editor: Editor, parser: DefinitionParser, *, is_temporary: bool) -> None:
    """Run CREATE TRIGGER, in the syntax of SQLite."""
    may_exist, name, start = parser.take("if not exists"), parser.table_name(), parser.place
    while not parser.take("on"):
        parser.next()
    editor.lock(parser.table_name())
    parser.place = parser.words.index("")
    text = editor.storable(_trigger_text(editor, TableDefinition(name, "trigger", query=parser.source(start))))
    editor.run(f"CREATE {'TEMP ' * is_temporary}TRIGGER {may_exist} {text}")
    refuse_unpopulated_in_triggers(editor)


def refuse_unpopulated_in_triggers(editor: Editor) -> None:
    """Raise an error if a trigger in SQLite's syntax uses a materialized view without data. It would seem empty."""
    for entry in editor.catalog.special:
        if entry.kind != "view" or not entry.name.startswith(QUERY_PREFIX):
            continue
        if editor.find(entry.name, "view").is_populated:
            continue
        names = [entry.name.removeprefix(QUERY_PREFIX)]
        for name in names:
            for user in users_of(editor, name):
                if user.kind == "trigger":
                    what = f'WITH NO DATA for {_described(entry)}, which the trigger "{user.name}" uses,'
                    raise unsupported(what, "keep the view populated, or use a trigger function")
                if user.name not in names:
                    names.append(user.name)


def users_of(editor: Editor, table: str, column: str = "") -> list[SchemaEntry]:
    """Return the application's views and triggers that name a table, and may use a column of it."""
    found = []
    for entry in editor.catalog.mentioning(table, "view", "trigger"):
        names = {*map((tokens := Tokens(entry.sql)).name, range(3, len(tokens)))}
        if folded(table) in names and not HELPER.fullmatch(entry.name):
            if entry.kind == "trigger":
                found += [entry] * (not column or folded(column) in names)
            elif _is_read_by(editor, entry.name, table, column):
                found.append(entry)
    return found


def _is_read_by(editor: Editor, view: str, table: str, column: str) -> bool:
    from apsw.ext import query_info

    before = editor.engine.authorizer
    try:
        actions = query_info(editor.engine, f"SELECT * FROM {quoted(view)}", actions=True).actions or ()
    except apsw.SQLError:  # it needs what this connection lacks
        return True
    finally:
        editor.engine.authorizer = before
    if column:
        return any((one.table_name, one.column_name) == (table, column) for one in actions)
    return view != table and any(
        folded(table) in map(folded, (one.table_name or "", one.trigger_or_view or "")) for one in actions
    )


def refuse_dependent(what: str, dependent: str) -> sqlite3.Error:
    """Return the error for a DROP without CASCADE."""
    return sql_error("2BP01", f"cannot drop {what} because {dependent} depends on it; CASCADE drops that too")


def drop_users(editor: Editor, table: str, column: str = "", *, cascades: bool) -> None:
    """Drop the views that use a table or column, and the triggers that use the column."""
    for entry in users_of(editor, table, column):
        if entry.kind == "view" or (column and folded(entry.table) == folded(table) and _uses_row(entry.sql, column)):
            if not cascades:
                raise refuse_dependent(f'"{column or table}"', _described(entry))
            if entry.kind == "view":
                _drop_view(editor, entry.name, cascades=True)
            else:
                editor.run(f"DROP TRIGGER IF EXISTS {quoted(entry.name)}")
    if column:
        _drop_from_column_lists(editor, table, column)


def _view_has(editor: Editor, entry: SchemaEntry, test: Callable[[Relation, Unit], bool]) -> bool:
    """Return the result of a test for a typed view, and False for any other entry."""
    view = editor.catalog.relation(folded(entry.name)) if entry.kind == "view" else None
    if view is None or not view.query:
        return False
    schema = TypedSchema(b"", 0, editor.catalog)
    return _learning(schema, editor, lambda: test(view, Unit(schema, compile_term, compile_query)))


def drop_key_users(editor: Editor, table: str, key: str, *, cascades: bool) -> None:
    """Drop the views that need the primary key of a table. Without it, they would show any one row of a group."""
    for entry in users_of(editor, table):
        if _view_has(editor, entry, lambda view, unit: needs_primary_key(view, table, unit)):
            if not cascades:
                raise refuse_dependent(f'"{key}"', _described(entry))
            _drop_view(editor, entry.name, cascades=True)


def _drop_from_column_lists(editor: Editor, table: str, column: str) -> None:
    place = [folded(one.name) for one in editor.find(table).columns].index(folded(column))
    for entry in editor.catalog.mentioning(table, "view"):
        is_note = entry.name.removeprefix(QUERY_PREFIX).startswith(INTERNAL)
        if not is_note and (view := read_view(entry.sql)).is_typed:
            query = with_column_lists(view.query, table, lambda names: names[:place] + names[place + 1 :])
            if query != view.query:
                editor.rewrite(entry.name, with_note(entry.sql, entry.name, replace(view, query=query)))


def _described(entry: SchemaEntry) -> str:
    if entry.name.startswith(QUERY_PREFIX):
        return f'the materialized view "{entry.name.removeprefix(QUERY_PREFIX)}"'
    return f'the {entry.kind} "{entry.name}"'


def _drop_view(editor: Editor, name: str, *, cascades: bool) -> None:
    """Drop a view, unless a cascade has already done so. With the query of a materialized view, drop its table too."""
    shown = name.removeprefix(QUERY_PREFIX)
    drop_users(editor, shown, cascades=cascades)
    editor.run(f"DROP VIEW IF EXISTS {quoted(name)}")
    if shown != name and (table := editor.catalog.describe(shown)):
        editor.lock(shown)
        for index in table.indexes:
            drop_index(editor, index.name)
        editor.run(f"DROP TABLE {quoted(shown)}")


def drop_views(editor: Editor, names: list[str], *, cascades: bool) -> None:
    """Drop views, which may use each other."""
    names = [editor.find(name, "view").name for name in names]
    users = {
        one.name for name in names for one in users_of(editor, name.removeprefix(QUERY_PREFIX)) if one.kind == "view"
    }
    for name in names:
        _drop_view(editor, name, cascades=cascades or users <= {*names})


def _uses_row(trigger: str, column: str) -> bool:
    names = [*map((tokens := Tokens(trigger)).name, range(len(tokens)))]
    return any(names[at : at + 3] == [row, ".", folded(column)] for at in range(len(names)) for row in ("old", "new"))


def _compiler_of(entry: SchemaEntry) -> Callable[[Editor, TableDefinition], str]:
    return _view_text if entry.kind == "view" else _trigger_text


def recompile_users(editor: Editor, table: str, column: str = "") -> None:
    """Compile the typed views and triggers again that use a changed column."""
    recompile(editor, users_of(editor, table, column))


def follow_nullable_column(editor: Editor, table: str, column: str) -> None:
    """Compile the views and triggers again whose texts may rely on the NOT NULL that a column has lost."""
    for entry in users_of(editor, table, column):
        if entry.kind == "trigger":
            words = Tokens(read_view(entry.sql).query, TYPED_SOURCE).words
            has_whole_row = "pg_record" in entry.sql or (".", "*") in pairwise(words)
            if has_whole_row or not _NULL_SENSITIVE_WORDS.isdisjoint(words):
                recompile(editor, [entry])
        elif _view_has(editor, entry, is_outdated):
            try:
                recompile(editor, [entry])
            except sqlite3.NotSupportedError:  # its * or one of its names may now find a later column
                _recompile_as_created(editor, entry)


def _recompile_as_created(editor: Editor, entry: SchemaEntry) -> None:
    view = read_view(entry.sql)
    if is_misread(view.query, entry.sql):  # queries use its source anyway
        return
    schema = TypedSchema(b"", 0, editor.catalog)
    with with_literals_in(zone_of_literals(entry.sql)), with_own_functions(foreign_calls(entry.sql)):
        compiled = _learning(schema, editor, lambda: compile_statement(view.query, EarlierTables(schema, entry.sql)))
    if len(compiled.columns) != len(view.columns):
        raise unsupported(f"this change of a column that {_described(entry)} uses", "its * has other columns now")
    editor.lock(entry.table)
    editor.rewrite(entry.name, editor.storable(f"CREATE VIEW {_with_head(view, compiled.text)}"))


def refuse_materialized_users(editor: Editor, table: str, column: str = "") -> None:
    """Raise an error if a new type of a column could reach a materialized view, whose table would keep the old one."""
    for entry in users_of(editor, table, column):
        if entry.name.startswith(QUERY_PREFIX):
            raise unsupported(f"another type for a column that {_described(entry)} uses", "drop that view first")
        if entry.kind == "view":
            refuse_materialized_users(editor, entry.name)


def follow_whole_rows(editor: Editor, name: str) -> None:
    """Give the views and triggers that use whole rows the current columns of a table or view."""
    if users := editor.catalog.mentioning("pg_record", "view", "trigger"):
        recompile(editor, [one for one in users_of(editor, name) if one in users and _may_use_row(one, name)])


def _listed_stars(query: str) -> list[nodes.Star]:
    """Return the stars of a view that stand for the columns which their tables had at its creation."""
    lists = [[term for term, _ in one.items] for one in nodes_of_source(query) if isinstance(one, nodes.Select)]
    lists += [one.operands for one in nodes_of_source(query) if isinstance(one, nodes.Operation) and one.name == "row"]
    return [term for terms in lists for term in terms if isinstance(term, nodes.Star)]


def _may_use_row(entry: SchemaEntry, table: str) -> bool:
    query = read_view(entry.sql).query
    listed_ids = set(map(id, _listed_stars(query)))
    aliases = set()
    values = set()
    for node in nodes_of_source(query):
        match node:
            case nodes.FromItem(str(name), alias=alias) if folded(name) == folded(table):
                aliases.add(folded(alias or name))
            case nodes.Reference("", name) | nodes.Star(name) if id(node) not in listed_ids:
                values.add(folded(name))
    return entry.kind == "trigger" or bool(aliases & values)


def recompile(editor: Editor, entries: list[SchemaEntry]) -> None:
    """Compile some views and triggers again, and those that use them."""
    for entry in entries:
        if not (old := read_view(entry.sql)).is_typed:
            continue
        if entry.kind == "view" and (view := editor.catalog.relation(folded(entry.name))):
            refuse_captured_names(view, Unit(editor.catalog, compile_term, compile_query))
        try:
            with with_literals_in(zone_of_literals(entry.sql)), with_own_functions(foreign_calls(entry.sql)):
                text = editor.storable(f"CREATE {entry.kind.upper()} {_compiler_of(entry)(editor, old)}")
        except (sqlite3.ProgrammingError, sqlite3.DataError) as cause:
            raise unsupported(f"this change of a column that {_described(entry)} uses", str(cause)) from None
        if entry.kind == "view" and is_misread(old.query, entry.sql):
            names = [one.name for one in _compiled(editor, old.query).columns]
            if not are_in_place([one.name for one in old.columns], names):
                raise outdated_view(entry.name)
        has_star = _listed_stars(old.query) if entry.kind == "view" else "*" in Tokens(old.query, TYPED_SOURCE).words
        if has_star and {*_read_names(text)} != {*_read_names(entry.sql)}:
            raise unsupported(f"this change of a column that {_described(entry)} uses", "its * has other columns now")
        if entry.kind == "view":
            text = _with_comments(text, old)
        if text != entry.sql:
            editor.lock(entry.table)
            editor.rewrite(entry.name, text, kind=entry.kind)
            if entry.kind == "view":
                recompile_users(editor, entry.name)


def _read_names(definition: str) -> list[str]:
    tokens = Tokens(definition)
    return [tokens.name(place + 1) for place, word in enumerate(tokens.words) if word == "."]


def rename_in_sources(editor: Editor, users: list[SchemaEntry], table: TableDefinition, old: str, new: str) -> None:
    """Follow SQLite, which has renamed a table or its column in the compiled texts of some views and triggers."""
    names = {(one.kind, one.name) for one in users}
    for entry in [one for one in editor.catalog.entries if (one.kind, one.name) in names]:
        user = read_view(entry.sql)
        if not user.is_typed or (entry in users and folded(new) not in mentioned(user.query, with_qualifiers=True)):
            continue
        sources = chain(_renamed_sources(user.query, old, new), _with_old_columns(editor, entry, table))
        changed = _closest(editor, entry, (replace(user, query=one) for one in sources))
        if changed and changed != user:
            editor.rewrite(entry.name, with_note(entry.sql, entry.name, changed), kind=entry.kind)


def _renamed_sources(query: str, old: str, new: str) -> Iterator[str]:
    """Other tables may have a column of that name. So this tries its occurrences, beginning with all of them."""
    count = [*map((tokens := Tokens(query, TYPED_SOURCE)).name, range(len(tokens)))].count(folded(old))
    choices = (some for size in range(count, -1, -1) for some in combinations(range(count), size))
    for some in islice(choices, _ATTEMPT_COUNT_MAX):
        yield renamed(query, {folded(old): new}, some)
    # An alias or an item of WITH may have the new name already.
    yield renamed(query, {folded(new): old, folded(old): new})


def _with_old_columns(editor: Editor, view: SchemaEntry, table: TableDefinition) -> Iterator[str]:
    """Yield a source in which FROM gives the columns their old names. One may be a key of JSON, or be in USING."""
    known = EarlierTables(editor.catalog, view.sql).relation(folded(table.name))
    if known is not None and not _may_use_row(view, table.name):  # a whole row of the table takes the new name
        names = [one.name for one in table.columns[: len(known.columns)]]
        yield with_column_lists(read_view(view.sql).query, table.name, lambda given: given + names[len(given) :])


def _closest(editor: Editor, entry: SchemaEntry, choices: Iterable[TableDefinition]) -> TableDefinition | None:
    """Return the first source that compiles, and whose columns and constants differ least from a stored text."""
    stored = _outline(entry.sql)
    by_distance: dict[tuple[int, ...], TableDefinition] = {}
    for choice in choices:
        with contextlib.suppress(sqlite3.Error), with_literals_in(zone_of_literals(entry.sql)):
            pairs = zip(_outline(_text_as_created(editor, entry, choice)), stored, strict=True)
            distance = tuple(len([a for a, b in zip_longest(*pair) if a != b]) for pair in pairs)
            if not any(distance):
                return choice
            by_distance.setdefault(distance, choice)
    return by_distance[min(by_distance)] if by_distance else None


def _outline(text: str) -> tuple[list[str], list[str], list[str]]:
    """Return the columns, constants and qualifiers of a compiled text. Constants include positions and keys of JSON."""
    tokens = Tokens(text)
    constants = [word for word in tokens.words if word.isdigit() or word.startswith("'")]
    qualifiers = [tokens.name(place - 1) for place, word in enumerate(tokens.words) if word == "."]
    return _read_names(text), constants, qualifiers


def _text_as_created(editor: Editor, entry: SchemaEntry, user: TableDefinition) -> str:
    if entry.kind == "view":
        with contextlib.suppress(sqlite3.Error):  # see `view_tree`
            return compile_statement(user.query, EarlierTables(editor.catalog, entry.sql)).text
    return _compiler_of(entry)(editor, user)
