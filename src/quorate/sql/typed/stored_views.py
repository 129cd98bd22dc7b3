"""Compares the stored text of a view with what its source means now, in this session."""

import sqlite3
from collections import Counter
from collections.abc import Callable, Mapping
from typing import NamedTuple

from quorate.sql.typed.local_times import ZONE, in_zone
from quorate.sql.typed.operands import Value
from quorate.sql.typed.own_functions import foreign_calls, with_own_functions
from quorate.sql.typed.scopes import Rows, Scope, Unit
from quorate.sql.typed.trigram_thresholds import TRIGRAM_TESTS
from quorate.sql.typed.volatility import nodes_of_source
from quorate.sqlbase.core import Tokens, folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.parser import Parser
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.syntax.relations import Relation, Relations


def _columns_in(tokens: Tokens) -> Counter[tuple[str, str]]:
    return Counter((tokens.name(at - 1), tokens.name(at + 1)) for at, word in enumerate(tokens.words) if word == ".")


class EarlierTables:
    """The `Relations` that a view was compiled for. They lack the columns that its `*` must not find."""

    def __init__(self, catalog: Relations, definition: str) -> None:
        tokens = Tokens(definition)
        self._catalog = catalog
        # A compiled text has a qualifier before each column. That is the name of a table, or an alias after it.
        self._read = _columns_in(tokens)
        self._aliases = [
            (tokens.name(at - 1), tokens.name(at + 1)) for at, word in enumerate(tokens.words) if word == "as"
        ]

    def relation(self, name: str) -> Relation | None:
        """See `Relations`."""
        if (table := self._catalog.relation(name)) is None:
            return None
        qualifiers = {name, *(alias for origin, alias in self._aliases if origin == name)}
        columns = list(table.columns.items())
        # New columns come last.
        while len(columns) > 1 and not any((one, columns[-1][0]) in self._read for one in qualifiers):
            columns.pop()
        return table._replace(columns=dict(columns), query="", term_indexes=())

    def enums(self) -> Mapping[str, tuple[str, ...]]:
        """See `Relations`."""
        return self._catalog.enums()


class _ChangedTables(NamedTuple):
    """`Relations` in which each table is replaced by a variant."""

    catalog: Relations
    change: Callable[[Relation], Relation]

    def relation(self, name: str) -> Relation | None:
        table = self.catalog.relation(name)
        return None if table is None else self.change(table)

    def enums(self) -> Mapping[str, tuple[str, ...]]:
        return self.catalog.enums()


def without_nulls(table: Relation) -> Relation:
    """Return a table as if all its columns were NOT NULL."""
    return table._replace(columns={name: column._replace(is_nullable=False) for name, column in table.columns.items()})


def _rows_now(view: Relation, outer: Unit) -> Rows | None:
    try:
        query = Parser(view.query).query()
        unit = Unit(outer.relations, outer.compile_term, outer.compile_query, tree=query, is_stored=True)
        with with_own_functions(foreign_calls(view.definition)):
            rows = Scope(unit).rows(query)
    except sqlite3.ProgrammingError, sqlite3.NotSupportedError, sqlite3.DataError:
        return None
    if any(one.hides_another for one in unit.tables):
        return None
    return rows


def _text_now(view: Relation, outer: Unit) -> str | None:
    rows = _rows_now(view, outer)
    return None if rows is None else rows.subquery([one.name for one in rows.columns])


def with_announced_types(columns: list[Value], view: Relation, outer: Unit) -> list[Value]:
    """Add `Value.announced` to the columns of a view. They are stored with the scale that remains after `max`."""
    if not (view.query and any(one.type.modifiers for one in columns)):
        return columns
    rows = _rows_now(view, outer)
    if rows is None or len(rows.columns) != len(columns):
        return columns
    return [one._replace(announced=own.announced) for one, own in zip(columns, rows.columns, strict=True)]


def tables_as_created(view: Relation, outer: Unit) -> Relations | None:
    """Return the `EarlierTables` of a view, unless its stored text has left out a column that its source names."""
    assert outer.relations is not None, "the view was found there"
    tables = EarlierTables(outer.relations, view.definition)
    text = _text_now(view, Unit(tables, outer.compile_term, outer.compile_query))
    if text is None:
        return None
    if _takes_other_column(text, view.definition):
        raise _missed_rename(view)
    return tables


def _takes_other_column(text: str, definition: str) -> bool:
    """Return whether a text has replaced a column of a stored definition by a namesake, or by one of its table."""
    own = _columns_in(Tokens(text))
    stored = _columns_in(Tokens(definition))
    known = {table for table, _ in stored}
    gained = [(table, name) for table, name in own - stored if table in known]
    # Subqueries number their columns.
    lost = [(table, name) for table, name in stored.keys() - own.keys() if not name.startswith("_")]
    return any(table == other or name == new for table, name in lost for other, new in gained)


def _missed_rename(view: Relation) -> sqlite3.Error:
    what = f'this use of the view "{view.name}", whose source has not followed a rename,'
    return unsupported(what, "create the view again")


def is_as_stored(view: Relation, outer: Unit) -> bool:
    """Return whether the source of a view still compiles to its text. A new column can change what a name means."""
    text = _text_now(view, outer)
    return text is not None and view.definition.endswith(text)


def _text_with(tables: Relations, view: Relation, outer: Unit) -> str | None:
    return _text_now(view, Unit(tables, outer.compile_term, outer.compile_query))


def needs_primary_key(view: Relation, table: str, outer: Unit) -> bool:
    """Return whether a view groups by the primary key of a table, and shows other columns of that table."""

    def without_key(relation: Relation) -> Relation:
        return relation._replace(key=()) if folded(relation.name) == folded(table) else relation

    assert outer.relations is not None, "the view was found there"
    tables = tables_as_created(view, outer) or outer.relations
    is_valid = _text_with(tables, view, outer) is not None
    return is_valid and _text_with(_ChangedTables(tables, without_key), view, outer) is None


def handles_more_nulls(text: str, stored: str) -> bool:
    """Return whether a text has more of what the compiler writes for NULL than a stored one."""
    own, other = Tokens(text), Tokens(stored)
    has_more_tests = any(own.words.count(word) > other.words.count(word) for word in ("nulls", "coalesce", "iif"))
    return has_more_tests or bool(_columns_in(own) - _columns_in(other))


def _was_miscompiled(node: object) -> bool:
    """Return whether releases before 0.5 may have stored a wrong text for a node."""
    match node:
        case nodes.CommonTable(may_recurse=True, query=nodes.Query(nodes.Compound("union all", [*_, last]))):
            return isinstance(last.body, nodes.Select) and last.body.is_distinct
        case nodes.Window(frame=["range", *bounds]):
            return not all(isinstance(bound, str) for bound in bounds)
        case nodes.Constant(has_plus=True) | nodes.Reference(has_plus=True):
            return True
    return False


def is_outdated(view: Relation, outer: Unit) -> bool:
    """Return whether the stored text of a view may be wrong: it relies on a dropped NOT NULL, or has an old fault."""
    assert outer.relations is not None, "the view was found there"
    if not view.query or is_as_stored(view, outer):
        return False
    try:
        tables = tables_as_created(view, outer) or outer.relations
    except sqlite3.NotSupportedError:  # its source has missed a rename, so only its text is right
        return False
    text = _text_with(tables, view, outer)
    if text is not None:
        if view.definition.endswith(text):
            return False
        if any(map(_was_miscompiled, nodes_of_source(view.query))):
            return True
        if not handles_more_nulls(text, view.definition):
            return False
    return _text_with(_ChangedTables(tables, without_nulls), view, outer) not in (text, None)


def refuse_captured_names(view: Relation, outer: Unit) -> None:
    """Raise an error if a name or a NATURAL join in the source of a view would now find a column that came later."""
    assert outer.relations is not None, "the view was found there"
    earlier = Unit(EarlierTables(outer.relations, view.definition), outer.compile_term, outer.compile_query)
    old_text = _text_now(view, earlier)
    new_text = _text_now(view, outer)
    if old_text is None or new_text is None:
        return
    old = Tokens(old_text)
    new = Tokens(new_text)
    has_further_key = "natural" in Parser(view.query).words and new.words.count("=") > old.words.count("=")
    if has_further_key or _columns_in(old) - _columns_in(new):
        what = f'this use of the view "{view.name}", one of whose names now also fits a newer column,'
        raise unsupported(what, "create the view again, with the name of a table before each column")


def depends_on_session(view: Relation, outer: Unit) -> bool:
    """Return whether the stored text may have another time zone, or other thresholds of trigrams, than the session."""
    words = Tokens(view.definition).words if view.query else []
    if any(word.endswith("_similarity") for word in words) and TRIGRAM_TESTS.keys() & Parser(view.query).words:
        return True
    if any(word.startswith("pg_zone_") for word in words):
        return not is_as_stored(view, outer)
    if not (view.query and ZONE.get()):
        return False
    unit = Unit(tables_as_created(view, outer) or outer.relations, outer.compile_term, outer.compile_query)
    with in_zone(""):
        in_utc = _text_now(view, unit)
    if in_utc is None and _has_lost_names(view, unit):
        raise _missed_rename(view)
    return _text_now(view, unit) != in_utc


def _has_lost_names(view: Relation, unit: Unit) -> bool:
    """The release f88801c7 left a source as it was if a renamed column was in USING, or got an ambiguous name."""
    try:
        Scope(unit).rows(Parser(view.query).query())
    except sqlite3.Error as error:
        is_about_column = getattr(error, "sqlstate", "") in ("42702", "42703")
        return is_about_column and not any(one.hides_another for one in unit.tables)
    return False


def zone_of_literals(definition: str) -> str:
    """Return the zone in which a stored definition has read its times in quotes, as SQL. Empty for UTC."""
    tokens = Tokens(definition)
    ends = (closing for opening, closing in tokens.closing.items() if tokens[opening - 1] == "pg_zone_read")
    return next((tokens.texts[end - 1].strip() for end in ends), "")
