"""What the names in one part of a statement refer to."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from itertools import count
from typing import Any, Final, NamedTuple

import apsw

from quorate.sql.typed import nodes
from quorate.sql.typed.operands import Value, column_value
from quorate.sql.typed.relations import Relation, Relations
from quorate.sql.typed.syntax import literal
from quorate.sqlcore import ROWID_NAMES, folded, quoted
from quorate.sqlvalues import DYNAMIC, INT8, SqlType, library, same, sql_error

MARK: Final = "\0"
"""Stands before and after the number of a parameter in compiled text. No statement can contain it."""
_MARKED: Final = re.compile(f"{MARK}(\\d+){MARK}")
_NUMBERED: Final = re.compile(f"{MARK}\\d+{MARK}|quorate_from_\\d+")
_IS_VOLATILE: Final = re.compile(r"\b(?:random|pg_(?:random_uuid|clock_time|nextval|setval|advisory|sleep))\(").search


def computed_once(query: str) -> str:
    """Return a query for FROM. Without OFFSET, SQLite would call `random()` or `nextval()` for each use of a column."""
    return f"SELECT * FROM ({query}) LIMIT -1 OFFSET 0" if _IS_VOLATILE(query) else query


class Rows(NamedTuple):
    """A compiled query, whose list of columns can still be changed. SQLite knows them as `_0`, `_1` and so on."""

    columns: list[Value]
    before: str = "SELECT "
    after: str = ""
    # Whether other columns would leave its rows and their order as they are, and whether UNION can follow it.
    is_plain: bool = True
    is_part: bool = True
    has_one_row: bool = False
    may_lock: bool = False

    def text(self, items: Sequence[str] = (), names: Sequence[str] = ()) -> str:
        """Return the query, by default with its own columns."""
        shown = enumerate(items or [one.collated for one in self.columns])
        return (
            self.before
            + ", ".join(f"{one} AS {quoted(names[at]) if names else f'_{at}'}" for at, one in shown)
            + self.after
        )

    def wrapped(self) -> Rows:
        """Return a plain query that selects from this one."""
        columns = [one.renamed(f"_{at}") for at, one in enumerate(self.columns)]
        return Rows(columns, after=f" FROM ({computed_once(self.text())})", has_one_row=self.has_one_row)

    def plain(self) -> Rows:
        """Return a plain query with the same rows."""
        return self if self.is_plain else self.wrapped()


class _Mention(NamedTuple):
    """A column that a query uses after GROUP BY, and outside of its aggregates."""

    source: Source
    name: str
    # The column, and each expression around it.
    texts: list[str]


@dataclass(slots=True)
class Unit:
    """The compilation of one statement."""

    relations: Relations | None
    compile_term: Callable[[nodes.Term, Scope], Value]
    compile_query: Callable[[nodes.Query, Scope], Rows]
    # The type of each parameter, or None for NULL; and its encoded value.
    types: Sequence[SqlType | None] = ()
    values: Sequence[Any] = ()
    # What the text assumes about the values: a parameter and a function of it → the result.
    pinned: dict[tuple[int, Callable[[Any], Any]], Any] = field(default_factory=dict)
    tables: list[Relation] = field(default_factory=list)
    numbers: Iterator[int] = field(default_factory=count)
    mentions: list[_Mention] = field(default_factory=list)

    def inlined(self, sql: str, kind: type = str) -> str:
        """Replace the parameters of a kind by their values. An index on an expression is found by its text."""

        def shown(found: re.Match[str]) -> str:
            if not isinstance(value := self.values[number := int(found[1])], kind):
                return found[0]
            self.pinned[number, same] = value
            return literal(self.values[number])

        return _MARKED.sub(shown, sql)

    def is_text_with(self, sql: str, test: Callable[[str], bool]) -> bool:
        """Return whether an expression is a literal or a parameter whose text passes a test."""
        if (found := _MARKED.fullmatch(sql)) and isinstance(value := self.values[int(found[1])], str):
            return bool(self.pinned.setdefault((int(found[1]), test), test(value)))
        return sql.startswith("'") and test(sql[1:-1])

    def computed(self, sql: str) -> str:
        """Return the result of a constant expression as a literal."""
        if sql.isdigit() or _MARKED.fullmatch(sql):
            return sql
        with closing(apsw.Connection(":memory:")) as engine:
            library.install(engine)
            return literal(engine.execute(f"SELECT {self.inlined(sql, object)}").get)

    @staticmethod
    def shape_of(sql: str) -> str:
        """Return a text without the numbers of its parameters and aliases."""
        return _NUMBERED.sub("?", sql)

    def new_alias(self) -> str:
        """Return a name that the statement does not use."""
        return f"quorate_from_{next(self.numbers)}"


class Source:
    """A table, a subquery or a function in FROM. The qualifier is the name that SQLite has for it."""

    def __init__(self, name: str, columns: list[Value], relation: Relation | None = None, qualifier: str = "") -> None:
        self.name, self.relation, self.qualifier = folded(name), relation, qualifier
        self.columns = columns
        # Whether an outer join can make its columns NULL, and whether they need its name before them.
        self.is_optional = self.needs_name = False
        self._places: dict[str, list[int]] = {}
        for place, column in enumerate(columns):
            self._places.setdefault(folded(column.name), []).append(place)

    @classmethod
    def of(cls, relation: Relation, name: str, qualifier: str) -> Source:
        """Return a table or a view."""
        return cls(name, [column_value(one, qualifier) for one in relation.columns.values()], relation, qualifier)

    def shown(self, name: str | None = None) -> list[Value]:
        """Return the columns with a folded name, or all."""
        found = self.columns if name is None else [self.columns[at] for at in self._places.get(name, ())]
        return [one._replace(is_nullable=True) for one in found] if self.is_optional else found

    def hidden(self, name: str) -> list[Value]:
        """Return the rowid, or what may be a hidden column of a virtual table."""
        if self.relation is None or (name not in ROWID_NAMES and any(one.type != DYNAMIC for one in self.columns)):
            return []
        sql = f"{quoted(self.qualifier or self.name)}.{quoted(name)}"
        return [Value(sql, INT8 if name in ROWID_NAMES else DYNAMIC, name=name)]


@dataclass(slots=True)
class Scope:
    """One SELECT, WITH or change."""

    unit: Unit
    outer: Scope | None = None
    sources: list[Source] = field(default_factory=list)
    # The columns of USING, which stand for those of both sides.
    merged: dict[str, Value] = field(default_factory=dict)
    # For each table of WITH, the name that SQLite has for it, and its columns.
    common: dict[str, tuple[str, list[Value]]] = field(default_factory=dict)
    windows: dict[str, nodes.Window] = field(default_factory=dict)
    has_aggregate: bool = False
    has_window: bool = False
    # The calls that return sets, with their aliases in FROM. None where no such call may be.
    sets: dict[str, str] | None = None

    def inner(self, *sources: Source) -> Scope:
        """Return a scope inside this one."""
        return Scope(self.unit, self, list(sources))

    def value(self, term: nodes.Term) -> Value:
        """Compile an expression."""
        start, value = len(self.unit.mentions), self.unit.compile_term(term, self)
        for mention in self.unit.mentions[start:]:
            mention.texts.append(value.sql)
        return value

    def _mentioned(self, column: Value) -> Value:
        if self.sets is not None:
            owners = (
                one for one in self.sources if any(own.sql == column.sql for own in one.shown(folded(column.name)))
            )
            self.unit.mentions += [_Mention(one, column.name, [column.sql]) for one in owners]
        return column

    def take_mentions(self, start: int = 0) -> list[_Mention]:
        """Remove and return the mentions of its own columns, from a place in `Unit.mentions` on."""
        found = self.unit.mentions[start:]
        self.unit.mentions[start:] = [one for one in found if one.source not in self.sources]
        return [one for one in found if one.source in self.sources]

    def rows(self, query: nodes.Query) -> Rows:
        """Compile a subquery."""
        return self.unit.compile_query(query, self)

    def chain(self) -> Iterator[Scope]:
        """Yield it, and the scopes around it."""
        scope: Scope | None = self
        while scope is not None:
            yield scope
            scope = scope.outer

    def own_columns(
        self, table: str, name: str, how: Callable[[Source, str], list[Value]] = Source.shown
    ) -> list[Value]:
        """Return what folded names can mean in this scope itself."""
        if not table and name in self.merged:
            return [self.merged[name]]
        return [
            one
            for source in self.sources
            if (source.name == table if table else not source.needs_name)
            for one in how(source, name)
        ]

    def column(self, reference: nodes.Reference) -> Value:
        """Return what a name refers to."""
        table, name = folded(reference.table), folded(reference.column)
        for how in (Source.shown, Source.hidden):
            for scope in self.chain():
                if len(found := scope.own_columns(table, name, how)) > 1:
                    raise sql_error("42702", f'column reference "{reference.column}" is ambiguous')
                if found:
                    return scope._mentioned(found[0])
        named = [source for scope in self.chain() for source in scope.sources if source.name == (table or name)]
        if table and not named:
            raise sql_error("42P01", f'missing FROM-clause entry for table "{reference.table}"')
        if named and not table:
            if named[0].qualifier:
                raise sql_error("0A000", f'the whole row "{name}" cannot be a value; name its columns')
            return named[0].shown()[0]._replace(name=reference.column)
        raise sql_error("42703", f'column {reference.table}{"." * bool(table)}"{reference.column}" does not exist')

    def expanded(self, star: nodes.Star) -> list[Value]:
        """Return what `*` stands for."""
        sources = [one for one in self.sources if folded(star.table) in ("", one.name)]
        if not sources or not all(one.columns for one in sources):
            raise sql_error("42P01", f"the columns of {star.table}{'.' * bool(star.table)}* are unknown; name them")
        merged = {} if star.table else self.merged
        return [
            *merged.values(),
            *(self._mentioned(one) for source in sources for one in source.shown() if folded(one.name) not in merged),
        ]
