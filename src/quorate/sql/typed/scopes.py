"""What the names in one part of a statement refer to."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from itertools import count
from typing import Any, Final, NamedTuple, Protocol

import apsw

from quorate.sql.typed.facts import Facts, Mark, Role
from quorate.sql.typed.namespaces import JoinAlias, Namespace, Source, Visible
from quorate.sql.typed.operands import Value
from quorate.sql.typed.wire.declared_parameters import DeclaredType
from quorate.sqlbase.core import folded, quoted
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.reader import literal, require_spelling, unsupported
from quorate.sqlbase.syntax.relations import Relation, Relations
from quorate.sqlbase.values import SqlType, library, same, sql_error, uncertain

MARK: Final = "\0"
"""Stands before and after the number of a parameter in compiled text. No statement can contain it."""
_MARKED: Final = re.compile(f"{MARK}(\\d+){MARK}")
UNLIMITED: Final = " LIMIT -1 OFFSET 0"
"""SQLite neither merges a subquery with OFFSET into the query around it, nor moves conditions into it."""
ONLY_ROW: Final = "quorate_row"
"""The source that a SELECT without FROM gets if it needs a column. See `Scope.row_columns`."""


class Output(NamedTuple):
    """A column of a result."""

    term: nodes.Term
    value: Value


class Rows(NamedTuple):
    """A compiled query, whose list of columns can still be changed. SQLite knows them as `_0`, `_1` and so on."""

    columns: list[Value]
    before: str = "SELECT "
    after: str = ""
    # Whether other columns would leave its rows and their order as they are, and whether UNION can follow it.
    is_plain: bool = True
    is_part: bool = True
    has_one_row: bool = False
    # Whether a subquery in it already has the locking clause of the query.
    is_locked: bool = False
    volatility: Role = Role.NONE
    # Whether DISTINCT or UNION compares its columns as `Value.equated`.
    is_equated: bool = False

    def text(self, items: Sequence[str] = (), names: Sequence[str] = ()) -> str:
        """Return the query, by default with its own columns."""
        shown = enumerate(items or [one.equated if self.is_equated else one.collated for one in self.columns])
        return (
            self.before
            + ", ".join(f"{one} AS {quoted(names[at]) if names else f'_{at}'}" for at, one in shown)
            + self.after
        )

    def subquery(self, names: Sequence[str] = ()) -> str:
        """Return its text for FROM, in which each volatile column is computed once for each row that is read.

        SQLite would copy the expression of a column to each of its uses, and drop a column that has none.
        """
        text = self.text(names=names)
        if self.volatility:
            text = f"SELECT * FROM ({text}){UNLIMITED}"
        if Role.EFFECT in self.volatility:
            columns = [quoted(one) for one in names] or [f"_{at}" for at in range(len(self.columns))]
            text = f"SELECT * FROM ({text}) WHERE typeof(coalesce(NULL, {', '.join(columns)})) <> ''"
        return text

    def wrapped(self) -> Rows:
        """Return a plain query that selects from this one."""
        columns = [one.renamed(f"_{at}") for at, one in enumerate(self.columns)]
        return Rows(columns, after=f" FROM ({self.subquery()})", has_one_row=self.has_one_row)

    def kept(self, unit: Unit) -> Rows:
        """Return a query whose volatile rows are computed once, however often SQLite copies it or reads it."""
        if not self.volatility:
            return self
        alias = unit.new_alias()
        source = f"WITH {alias} AS MATERIALIZED ({self.text()}) SELECT * FROM {alias}"
        return self.wrapped()._replace(after=f" FROM ({source})")

    def plain(self) -> Rows:
        """Return a plain query with the same rows."""
        return self if self.is_plain and not self.volatility else self.wrapped()


class StoredFunctions(Protocol):
    """The functions that CREATE FUNCTION has defined."""

    def knows(self, name: str) -> bool:
        """Return whether one has a folded name."""

    def compile(self, call: nodes.FunctionCall, given: list[Value], scope: Scope) -> Value:
        """Compile a call."""


@dataclass(slots=True)
class Unit:
    """The compilation of one statement."""

    relations: Relations | None
    compile_term: Callable[[nodes.Term, Scope], Value]
    compile_query: Callable[[nodes.Query, Scope], Rows]
    # The type of each parameter, or None for NULL; and its encoded value.
    types: Sequence[SqlType | DeclaredType | None] = ()
    values: Sequence[Any] = ()
    # What the text assumes about the values: a parameter and a function of it → the result.
    pinned: dict[tuple[int, Callable[[Any], Any]], Any] = field(default_factory=dict)
    tables: list[Relation] = field(default_factory=list)
    numbers: Iterator[int] = field(default_factory=count)
    tree: nodes.Query | nodes.Change | None = None
    # Whether the text goes into the schema, and whether SQLite takes subqueries in that place.
    is_stored: bool = False
    allows_subqueries: bool = True
    has_locking_clause: bool = False
    # See the package `fast`.
    has_fast_forms: bool = False
    sum_numbers: Iterator[int] = field(default_factory=count)
    unsearched: set[int] | None = None
    # See `fast/aggregates.py`.
    allows_lists: bool = False
    has_lists: bool = False
    # The query of each subquery or expanded view in FROM, and the columns of each SELECT, by the ids of their nodes.
    subqueries: dict[int, nodes.Query] = field(default_factory=dict)
    outputs: dict[int, list[Output]] = field(default_factory=dict)
    # The keys of DISTINCT ON and those of each PARTITION BY, for each SELECT.
    partitions: dict[int, list[list[nodes.Term]]] = field(default_factory=dict)
    functions: StoredFunctions | None = None
    # The words such as `user` that have found a column. In PostgreSQL they are always functions.
    keyword_columns: list[nodes.Reference] = field(default_factory=list)
    # The names that have found a typed table or its column in another case, each with that spelling.
    other_spellings: list[tuple[nodes.FromItem | nodes.Reference, str]] = field(default_factory=list)
    # What is compiled in place of a query, by its id. See `Query.has_outer_order`.
    enclosing_queries: dict[int, nodes.Query] = field(default_factory=dict)
    # Each table of WITH RECURSIVE, by the id of the body of its query.
    recursive_tables: dict[int, nodes.CommonTable] = field(default_factory=dict)
    facts: Facts = field(init=False)

    def __post_init__(self) -> None:
        self.facts = Facts(self.values, self.pinned)

    def inlined(self, sql: str, kind: type = str) -> str:
        """Replace the parameters of a kind by their values. An index on an expression is found by its text."""

        def shown(found: re.Match[str]) -> str:
            if not isinstance(value := self.values[number := int(found[1])], kind):
                return found[0]
            self.pinned[number, same] = value
            return literal(self.values[number])

        return _MARKED.sub(shown, sql)

    def is_spelled(self, sql: str, wanted: str) -> bool:
        """Return whether an expression has some text with the values of its parameters. Only a near miss pins them."""
        pieces = sql.split(MARK)[::2]
        is_near = pieces[0] and wanted.startswith(pieces[0]) and all(one in wanted for one in pieces)
        return bool(is_near) and self.inlined(sql, object) == wanted

    def refused_text(self, sql: str, test: Callable[[str], bool]) -> str | None:
        """Return the text of a literal or a parameter if it fails a test."""
        if found := _MARKED.fullmatch(sql):
            text = self.values[int(found[1])]
            return text if isinstance(text, str) and not self.is_text_with(sql, test) else None
        text = sql[1:-1].replace("''", "'")
        return text if literal(text) == sql and not test(text) else None

    def is_text_with(self, sql: str, test: Callable[[str], bool]) -> bool:
        """Return whether an expression is a literal or a parameter whose text passes a test."""
        if (found := _MARKED.fullmatch(sql)) and isinstance(value := self.values[int(found[1])], str):
            return bool(self.pinned.setdefault((int(found[1]), test), test(value)))
        return sql.startswith("'") and test(sql[1:-1])

    def computed(self, sql: str) -> str:
        """Return the result of a constant expression as a literal."""
        if sql.isdigit() or _MARKED.fullmatch(sql):
            return sql
        if MARK in self.inlined(sql, object):
            raise unsupported("a variable in this place", "use a constant")
        with closing(apsw.Connection(":memory:")) as engine:
            library.install(engine)
            return literal(engine.execute(f"SELECT {self.inlined(sql, object)}").get)

    @property
    def heeds_case(self) -> bool:
        """Whether the exact spelling decides between two names. Programs with SQLite's tables rely on its rules."""
        return all(one.is_typed for one in self.tables)

    def is_stored_function(self, name: str) -> bool:
        """See `StoredFunctions`."""
        return self.functions is not None and self.functions.knows(name)

    def new_alias(self) -> str:
        """Return a name that the statement does not use."""
        return f"quorate_from_{next(self.numbers)}"


@dataclass(slots=True)
class Scope:
    """One SELECT, WITH or change."""

    unit: Unit
    outer: Scope | None = None
    sources: list[Source] = field(default_factory=list)
    # For each table of WITH, the name that SQLite has for it, and its columns.
    common: dict[str, tuple[str, list[Value]]] = field(default_factory=dict)
    # Their names as the statement spells them.
    common_names: dict[str, str] = field(default_factory=dict)
    # Those of them that stand for a stored table.
    copies: tuple[str, ...] = ()
    # Around the source of a view: the tables without the columns that were added after it.
    earlier_tables: Relations | None = None
    windows: dict[str, nodes.Window] = field(default_factory=dict)
    # The comparisons that USING stands for, by the id of each join.
    using: dict[int, list[nodes.Term]] = field(default_factory=dict)
    has_aggregate: bool = False
    has_window: bool = False
    # Whether its terms are computed after GROUP BY from now on.
    has_groups: bool = False
    # The calls that return sets, with their aliases in FROM. None where no such call may be.
    sets: dict[str, str] | None = None
    # Whether a subquery uses one of its aggregates or window functions, which must then be computed first.
    lends_results: bool = False
    # Whether the volatile subqueries in its FROM are computed whole and kept, and not row by row as they are read.
    keeps_subqueries: bool = True
    is_joined: bool = False
    # Whether it is that of the condition of an outer join.
    is_outer_join: bool = False
    # See `row_columns`.
    row_column: str = ""
    uses_row_column: bool = False
    # The qualifiers of the outer sources that it has used. SQLite would prefer a later source with such a name.
    outer_qualifiers: set[str] = field(default_factory=set)
    # The sources as names see them: those in a join are visible only through that join.
    namespaces: list[Namespace] = field(init=False)
    # The number of scopes around it.
    level: int = field(init=False)

    def __post_init__(self) -> None:
        self.namespaces = list(self.sources)
        self.level = 0 if self.outer is None else self.outer.level + 1

    def add(self, source: Source) -> None:
        """Add a source of FROM."""
        source.number = len(self.sources)
        self.sources.append(source)
        self.namespaces.append(source)

    def inner(self, *sources: Source) -> Scope:
        """Return a scope inside this one."""
        return Scope(self.unit, self, list(sources))

    def value(self, term: nodes.Term) -> Value:
        """Compile an expression."""
        value = self.unit.compile_term(term, self)
        self.unit.facts.note_value(term, value)
        return value

    def rows(self, query: nodes.Query) -> Rows:
        """Compile a subquery."""
        return self.unit.compile_query(query, self)

    def chain(self) -> Iterator[Scope]:
        """Yield it, and the scopes around it."""
        scope: Scope | None = self
        while scope is not None:
            yield scope
            scope = scope.outer

    def move_into_subquery(self, tree: object) -> None:
        """Note that compiled terms are put into a subquery, whose rows an aggregate among them must not count."""
        if self.unit.facts.has(tree, Role.AGGREGATE | Role.WINDOW, self.level):
            self.lends_results = True

    def refuse_sets(self, tree: object, place: str) -> None:
        """Raise an error if compiled terms call a function that returns a set."""
        if self.sets and self.unit.facts.has(tree, Role.SET, self.level):
            raise unsupported(f"a function that returns a set in {place}", "put it into FROM")

    def row_columns(self) -> list[str]:
        """Return a column of each source. SQLite computes an expression that names them again for each row."""
        if self.row_column:
            self.uses_row_column = True
            return [self.row_column]
        columns = [one.columns[0] for one in self.sources if one.columns and not one.needs_name]
        if self.sources and not columns and self.outer is not None:
            return self.outer.row_columns()
        return [one.stored or one.sql for one in columns]

    # -- names --------

    def tables(self) -> list[Source | JoinAlias]:
        """Return what a qualified name can begin with, in this scope itself."""
        return [one for namespace in self.namespaces for one in namespace.tables()]

    def own_columns(self, name: str | None) -> list[Visible]:
        """Return what a folded name without a table can mean in this scope itself, or all such columns."""
        unqualified = (one for one in self.namespaces if not (isinstance(one, Source) and one.needs_name))
        return [column for one in unqualified for column in one.shown(name)]

    def table(self, name: str) -> tuple[Scope, Source | JoinAlias] | None:
        """Return the innermost table with a folded name, which hides all others, and its scope."""
        for scope in self.chain():
            for table in scope.tables():
                if table.name == name:
                    return scope, table
        return None

    def _required_table(self, name: str) -> tuple[Scope, Source | JoinAlias]:
        if (found := self.table(folded(name))) is None:
            raise sql_error("42P01", f'missing FROM-clause entry for table "{name}"')
        _, table = found
        spellings = (one.spelled_name for scope in self.chain() for one in scope.sources)
        if isinstance(table, Source) and name in spellings and self.unit.heeds_case:
            require_spelling(name, table.spelled_name)
        return found

    def exact_columns(self, name: str) -> list[Visible]:
        """Like `own_columns`, for a name with its case."""
        return [one for one in self.own_columns(folded(name)) if one.value.name == name]

    def _meanings(self, reference: nodes.Reference) -> Iterator[tuple[Scope, list[Visible]]]:
        """Yield what a name can mean, in the order of preference."""
        name = folded(reference.column)
        if reference.table:
            scope, table = self._required_table(reference.table)
            if reference.has_schema:
                scope, table = _past_aliases(scope, table, name)
            yield scope, table.shown(name)
            if isinstance(table, Source):
                yield scope, table.hidden(name)
            return
        scopes = list(self.chain())
        tables = (one for scope in scopes[:-1] for one in scope.sources)
        if self.unit.functions and any(one.spelled_name == reference.column for one in tables):
            scopes.pop()  # it has the variables of a routine, which even a whole row hides
        if self.unit.heeds_case:
            for scope in scopes:
                yield scope, scope.exact_columns(reference.column)
        for scope in scopes:
            yield scope, scope.own_columns(name)
        for scope in self.chain():
            sources = [one for one in scope.tables() if isinstance(one, Source) and not one.needs_name]
            yield scope, [column for one in sources for column in one.hidden(name)]
        if found := self.table(name):
            row = self.value(star := nodes.Star(reference.column))
            yield found[0], [Visible(row, self.unit.facts.mark(star).origins)]

    def column(self, reference: nodes.Reference) -> Value:
        """Return what a name refers to."""
        if reference.is_keyword and not any(one.own_columns(reference.column) for one in self.chain()):
            return self.value(nodes.FunctionCall(reference.column, []))
        if reference.is_keyword:
            self.unit.keyword_columns.append(reference)
        for owner, found in self._meanings(reference):
            if len(found) > 1:
                raise sql_error("42702", f'column reference "{reference.column}" is ambiguous')
            if found:
                self._note_spelling(reference, found[0])
                return self.bind(reference, found[0], owner)
        if reference.column in ("xmin", "xmax", "cmin", "cmax", "tableoid"):
            raise unsupported(f"the system column {reference.column}", "keep that value in a column of your own")
        table = f"{reference.table}." if reference.table else ""
        error = sql_error("42703", f'column {table}"{reference.column}" does not exist')
        reads_catalog = any(one.oid for scope in self.chain() for one in scope.sources)
        may_be_call = reference.table and reference.column in ("to_json", "to_jsonb", "row_to_json", "count", "concat")
        raise uncertain(error) if reads_catalog or may_be_call else error

    def _note_spelling(self, reference: nodes.Reference, column: Visible) -> None:
        name = column.value.name
        if name != reference.column and folded(name) == folded(reference.column):
            sources = [one.source for one in column.origins if one.source.item is not None]
            if sources and self.unit.heeds_case:
                self.unit.other_spellings.append((reference, name))

    def bind(self, term: nodes.Term, column: Visible, owner: Scope) -> Value:
        """Record that a term stands for a column of this scope, or of one around it."""
        self.unit.facts.note_mark(term, Mark(Role.COLUMN, owner.level, column.origins))
        self.unit.facts.note_value(term, column.value)
        for scope in self.chain():
            if scope is owner:
                break
            scope.outer_qualifiers.update(folded(one.source.qualifier) for one in column.origins)
        return column.value

    def expanded(self, star: nodes.Star) -> list[Output]:
        """Return what `*` stands for, with a new term for each column."""
        tables = [one for one in self.tables() if folded(star.table) in ("", one.name)]
        if not tables or not all(one.columns for one in tables):
            spelled = f"{star.table}.*" if star.table else "*"
            raise sql_error("42P01", f"the columns of {spelled} are unknown; name them")
        outputs = []
        for column in tables[0].shown() if star.table else self.own_columns(None):
            term = nodes.Reference(star.table, column.value.name)
            if not star.table and len(self.own_columns(folded(term.column))) > 1:
                term.table = column.origins[0].source.name
            outputs.append(Output(term, self.bind(term, column, self)))
        return outputs


def _is_alias(table: Source | JoinAlias, scope: Scope) -> bool:
    item = table.item if isinstance(table, Source) else None
    return (
        item is None or bool(item.alias) or (not item.schema and any(table.name in one.common for one in scope.chain()))
    )


def _past_aliases(scope: Scope, table: Source | JoinAlias, column: str) -> tuple[Scope, Source | JoinAlias]:
    """In PostgreSQL, `public.t.a` passes over an alias or an item of WITH that has the name `t`."""
    if not _is_alias(table, scope) or scope.outer is None or (outer := scope.outer.table(table.name)) is None:
        return scope, table
    owner, found = _past_aliases(*outer, column)
    if isinstance(found, JoinAlias) or (found.item is not None and _is_alias(found, owner)):
        return scope, table
    if isinstance(table, Source) and table.qualifier == found.qualifier and table.shown(column):  # SQLite would take it
        raise unsupported(f'a schema before "{table.name}", which is also an alias,', "choose another alias")
    return owner, found
