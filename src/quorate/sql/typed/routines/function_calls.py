"""Compiles the calls of stored functions.

SQLite calls a function that only reads. One that writes needs statements of its own, which cannot begin inside another
one. So it runs *early*, before a statement that would call it exactly once, or *late*, for each row of a result.
"""

import contextlib
import sqlite3
from collections import Counter
from collections.abc import Iterator
from typing import Final, NamedTuple

from quorate.sql.typed.effects import read_tables
from quorate.sql.typed.enum_casts import require_labels
from quorate.sql.typed.facts import Mark, Role
from quorate.sql.typed.local_times import with_literals_in
from quorate.sql.typed.operands import BYTEWISE, Value, coerced, is_convertible
from quorate.sql.typed.routines.built_in_names import refuse_built_in
from quorate.sql.typed.routines.grammar import program_of
from quorate.sql.typed.routines.reach import Reach, reach_of
from quorate.sql.typed.routines.state import CALL, DEPTH, PACK
from quorate.sql.typed.routines.variables import column_for, in_collation, value_of
from quorate.sql.typed.routines.visibility import check_visibility, has_set, volatility_with_views
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.scopes import Scope
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.parser import Parser
from quorate.sqlbase.syntax.reader import literal, unsupported
from quorate.sqlbase.syntax.relations import TypedColumn
from quorate.sqlbase.syntax.routine_model import FunctionDefinition
from quorate.sqlbase.syntax.tree_search import children_of, named_tables, walk
from quorate.sqlbase.values import ALIAS_TYPES, INT4, TEXT, SqlType, sql_error

_ADVICE: Final = "call it in a statement of its own, in VALUES, or as a whole column of a plain SELECT"
_VOID: Final = TypedColumn("", TEXT, announced=SqlType("void"))


class EarlyCall(NamedTuple):
    """A function, and a query for its arguments after one unused column. Its result is the next parameter.

    If that query has no row, the statement does not need the call.
    """

    function: FunctionDefinition
    arguments: str


class _CommonRead(NamedTuple):
    """A query of WITH that an INSERT reads, unless the source before it is empty."""

    query: nodes.Query
    earlier: nodes.FromItem | nodes.Join | None


def _common_read(tree: object) -> _CommonRead | None:
    """PostgreSQL computes a table of WITH when a row needs it. In other forms, that is not known beforehand."""
    match tree:
        case nodes.Change(common=[table], rows=nodes.Query(nodes.Select(where=None, having=None) as body, [], _, None)):
            own = folded(table.name)
            match body.origin:
                case nodes.FromItem(str(name), "") if folded(name) == own:
                    return _CommonRead(table.query, None)
                case nodes.Join(nodes.FromItem(str(name), ""), _, "inner", None) if folded(name) == own:
                    return _CommonRead(table.query, None)
                case nodes.Join(earlier, nodes.FromItem(str(name), ""), "inner", None) if folded(name) == own:
                    if own not in named_tables(earlier):
                        return _CommonRead(table.query, earlier)
    return None


def _certain_calls(tree: object) -> Iterator[nodes.FunctionCall]:
    """Yield the calls that are computed exactly once, in that order. See `_CommonRead` for the exception."""
    parts: list[object] = []
    match tree:
        case nodes.Change() if read := _common_read(tree):
            parts = [read.query]
        case nodes.Change(rows=rows):
            parts = [rows]
        case nodes.FunctionCall() if tree.condition:
            parts = [tree.condition]
        case nodes.Query(body, [], [], None, None) | nodes.Query(
            nodes.Select() as body, [], [], nodes.Constant(1 | 2), None
        ):
            parts = [body]
        case nodes.Select([(nodes.FunctionCall(_, terms) as call, _)], None, where=None, having=None):
            if not has_set(terms):
                parts = [call]
        case nodes.Select(items, None, where=None, having=None) if not has_set(items):
            parts = [items]
        case nodes.Select(origin=nodes.FromItem(nodes.FunctionCall() as call), where=None):
            parts = [call]
        case nodes.Operation(name, terms) if name == "row" or nodes.Constant(None) in terms:
            pass  # PostgreSQL may have the result without some of these operands
        case nodes.Operation("and" | "or" | "in", terms) | nodes.FunctionCall("coalesce", terms):
            parts = [terms[:1]]
        case nodes.Operation() | nodes.FunctionCall() | nodes.Cast() | nodes.ValueRows() | list() | tuple():
            parts = children_of(tree)
    for part in parts:
        yield from _certain_calls(part)
    if isinstance(tree, nodes.FunctionCall):
        yield tree


def _result_calls(tree: object) -> Iterator[nodes.FunctionCall]:
    """Yield the calls that are computed once for each row of a result, and that nothing else depends on."""
    match tree:
        case nodes.Query(nodes.Select(items, is_distinct=False, distinct_on=[], group=[]), order=order, offset=None):
            for term, alias in items:
                # Beside a set, PostgreSQL calls a function once more than there are rows.
                if isinstance(term, nodes.FunctionCall) and (has_set(term) or not has_set(items)):
                    own = (term, nodes.Reference("", alias or term.name))
                    if not any(key.term in own or isinstance(key.term, nodes.Constant) for key in order):
                        yield term


def _is_passed_as(given: SqlType, wanted: SqlType) -> bool:
    if (given.name, wanted.name) == (TEXT.name, "name"):
        return True
    return is_convertible(given.name, wanted.name) or (given.name == "oid" and wanted.name in ALIAS_TYPES)


class FunctionCalls:
    """Those of one statement, or without a tree those of an expression that a definition computes at once."""

    def __init__(self, tree: nodes.Query | nodes.Change | None, catalog: Catalog, marks: Iterator[str]) -> None:
        self.is_used = False
        # What the functions may read.
        self.tables: set[str] = set()
        self._tree = tree
        self._catalog = catalog
        self._functions = catalog.routines.functions
        # All by the ids of their nodes. BETWEEN has one node twice.
        counts = Counter(id(one) for one in walk(tree) if self._writes(one))
        self._marks = {id(one): next(marks) for one in _certain_calls(tree) if counts[id(one)] == 1}
        self._early: dict[int, EarlyCall] = {}
        self._late = {id(one): one for one in _result_calls(tree) if self._writes(one) and id(one) not in self._marks}

    def _reach(self, function: FunctionDefinition) -> Reach:
        return reach_of(program_of(function), self._catalog.routines)

    def _writes(self, node: object) -> bool:
        function = self._functions.get(folded(node.name)) if isinstance(node, nodes.FunctionCall) else None
        return function is not None and self._reach(function).writes

    def knows(self, name: str) -> bool:
        """See `StoredFunctions`."""
        return name in self._functions or name == DEPTH

    def compile(self, call: nodes.FunctionCall, given: list[Value], scope: Scope) -> Value:
        """See `StoredFunctions`."""
        if folded(call.name) == DEPTH:
            return Value(f"{DEPTH}({', '.join(one.sql for one in given)})", INT4)
        self.is_used = True
        function = self._functions[folded(call.name)]
        declared = [one.enum or ("varchar" if one.is_varchar else one.type.name) for one in function.arguments]
        refuse_built_in(call, [one.type.name for one in given], declared)
        # A function takes the collation of its arguments. That is passed before them.
        collation = next((one.collation for one in given if one.collation in BYTEWISE), "")
        texts = [literal(collation), *(one.sql for one in self._arguments(function, given, scope))]
        arguments = "".join(f", {one}" for one in texts)
        reach = self._reach(function)
        self.tables |= reach.tables
        result = _VOID
        if function.result:
            result = in_collation(column_for(function.result, self._catalog), collation)
        runs_first = id(call) in self._marks and _common_read(self._tree)
        if isinstance(self._tree, nodes.Change) and not runs_first:
            check_visibility(self._tree, call, function, scope, self._catalog)
        if id(call) in self._marks:
            self._early[id(call)] = EarlyCall(function, f"SELECT 0{arguments}")
            return value_of(result, self._marks[id(call)])
        name = literal(folded(function.name))
        if id(call) in self._late:
            return value_of(result, "").renamed(f"{PACK}({name}{arguments})")
        if reach.writes:
            raise unsupported(f"a call of {function.name}(), which writes or locks, in this place", _ADVICE)
        if volatility := self._volatility(function, reach):
            scope.unit.facts.note_mark(call, Mark(volatility, scope.level))
        return value_of(result, f"{CALL}({name}, {_mention(reach.tables, scope)}{arguments})")

    def _arguments(self, function: FunctionDefinition, given: list[Value], scope: Scope) -> list[Value]:
        if function.is_for_triggers:
            raise sql_error("0A000", "trigger functions can only be called as triggers")
        columns = [column_for(one, self._catalog) for one in function.arguments]
        omitted = function.arguments[len(given) :]
        fits = all(_is_passed_as(one.type, own.type) for one, own in zip(given, columns, strict=False))
        if not fits or len(given) > len(columns) or not all(one.default for one in omitted):
            types = ", ".join(one.type.name for one in given)
            wanted = ", ".join(one.type.name for one in columns)
            raise sql_error("42883", f"function {function.name}({types}) does not exist; it takes ({wanted})")
        defaults = []
        with with_literals_in(function.zone):
            for one, column in zip(omitted, columns[len(given) :], strict=True):
                default = Scope(scope.unit).value(Parser(one.default).expression())
                defaults.append(coerced(default, column.type, "assignment"))
        pairs = list(zip(given + defaults, columns, strict=True))
        for value, column in pairs:
            require_labels([value_of(column, "NULL"), value], scope.unit)
        return [coerced(value, column.type, "assignment") for value, column in pairs]

    def _volatility(self, function: FunctionDefinition, reach: Reach) -> Role:
        roles = volatility_with_views(reach, self._catalog)
        if reach.has_raise and function.volatility == "volatile":
            roles |= Role.EFFECT
        return roles

    def early_calls(self, scope: Scope) -> list[EarlyCall]:
        """Return them after the compilation. Nothing else in the statement may depend on when they run."""
        if not (self._marks or self._late):
            return []
        others = list(walk(self._tree, lambda node: id(node) == next(iter(self._marks), None)))
        tables = set()
        for node in others:
            if isinstance(node, nodes.FunctionCall) and folded(node.name) in self._functions and not self._writes(node):
                tables |= self._reach(self._functions[folded(node.name)]).tables
            elif self._marks and isinstance(node, nodes.FromItem) and node is not getattr(self._tree, "target", None):
                tables.add(folded(str(node.origin)))
        has_effects = any(scope.unit.facts.is_marked(one, Role.EFFECT) for one in others)
        # With EXECUTE, a stable function also runs early or late. It must not see what another one has written.
        called = [self._functions[folded(one.name)] for one in walk(self._tree) if self._writes(one)]
        is_mixed = len({one.volatility == "volatile" for one in called}) > 1
        if has_effects or is_mixed or self._sees_session(others, called) or read_tables(tables, [], self._catalog):
            raise unsupported("a function that writes beside a query or another effect", "use two statements")
        condition = self._early_condition(scope)
        calls = [self._early[key] for key in self._marks]
        return [EarlyCall(one.function, one.arguments + condition) for one in calls]

    def _sees_session(self, others: list[object], writers: list[FunctionDefinition]) -> bool:
        """Return whether some nodes read a sequence or a setting that the writing functions may change."""
        names = {folded(one.name) for one in others if isinstance(one, nodes.FunctionCall) and not self._writes(one)}
        for name in names & self._functions.keys():
            names |= self._reach(self._functions[name]).calls
        may_set = any("set_config" in one.calls or one.has_unknown_tables for one in map(self._reach, writers))
        return "currval" in names or "lastval" in names or (may_set and "current_setting" in names)

    def _early_condition(self, scope: Scope) -> str:
        """Return WHERE for the arguments, if the statement may have no row that needs the calls."""
        read = _common_read(self._tree)
        if read is None or read.earlier is None:
            return ""
        if scope.unit.facts.has(read.earlier, Role.RANDOM):
            raise unsupported("a function that writes beside random rows", "use two statements")
        rows = nodes.Query(nodes.Select([(nodes.Constant(1), "")], read.earlier))
        return f" WHERE {scope.inner().value(nodes.Subquery(rows, 'exists')).sql}"

    def late_places(self, scope: Scope) -> list[int]:
        """Return the columns of the result that have a name and arguments in place of their values."""
        if not self._late or not isinstance(self._tree, nodes.Query):
            return []
        return [
            place for place, one in enumerate(scope.unit.outputs[id(self._tree.body)]) if id(one.term) in self._late
        ]


def _mention(tables: set[str], scope: Scope) -> str:
    """Return an expression that opens some tables. From that the driver learns that they have to be current."""
    tests = ["0"]
    for table in sorted(tables):
        schema, _, name = table.rpartition(".")
        select = nodes.Select([(nodes.Constant(1), "")], nodes.FromItem(name, schema))
        with contextlib.suppress(sqlite3.ProgrammingError):  # it is an item of WITH, or the function will report it
            tests.append(
                Scope(scope.unit).value(nodes.Subquery(nodes.Query(select, limit=nodes.Constant(0)), "exists")).sql
            )
    return " + ".join(tests)
