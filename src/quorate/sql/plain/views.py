"""The views of a plain file, in which SQLite's own functions stand for ours, and floats for decimals.

Each sum, difference and product is rounded to the places that it has as a decimal. So it is exact up to 15 digits.
"""

import contextlib
import sqlite3
from typing import Final

from quorate.sql.typed.compiler import compile_statement
from quorate.sql.typed.operands import INTEGERS, Value
from quorate.sql.typed.queries import compile_query
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.stored import read_view
from quorate.sql.typed.scopes import Scope, Unit
from quorate.sql.typed.terms import compile_term
from quorate.sqlbase.core import Tokens
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.parser import Parser
from quorate.sqlbase.values import SqlType

# The float for 2.675 is slightly less than that, and would be rounded down.
_ROUND: Final = "round({0} * (1 + 4e-16), {1})"
_CALLS: Final = {
    **dict.fromkeys(("numeric_of_real", "real_probe", *INTEGERS), "({0})"),
    "numeric_sum": "sum({0})",
    "numeric_avg": "avg({0})",
    "numeric_add": "({0} + {1})",
    "numeric_subtract": "({0} - {1})",
    "numeric_multiply": "({0} * {1})",
    "numeric_divide": "(1.0 * {0} / {1})",
    "integer_divide": "({0} / {1})",
}
_STARTS: Final = {"'year'": "%Y-01-01 00", "'month'": "%Y-%m-01 00", "'day'": "%Y-%m-%d 00", "'hour'": "%Y-%m-%d %H"}


class _NeedsLibraryError(Exception):
    """SQLite has nothing in place of a function or collation."""


def plain_view(definition: str, catalog: Catalog) -> str | None:
    """Return the definition of a view for a plain file, if there is one."""
    with contextlib.suppress(_NeedsLibraryError):
        return _without_library(definition, None)
    with contextlib.suppress(_NeedsLibraryError, sqlite3.Error):
        view = read_view(definition)
        # The text differs if it was made in another time zone, or when `*` stood for other columns.
        if view.is_typed and definition.endswith(stored := compile_statement(view.query, catalog).text):
            unit = Unit(catalog, _Floats().compile, compile_query)
            query = Scope(unit).rows(Parser(view.query).query()).text()
            return definition.removesuffix(stored) + _without_library(query, unit)
    return None


class _Floats:
    """Compiles the expressions of one view, and gives each decimal the scale that follows from its operands."""

    def __init__(self) -> None:
        self._operands: list[Value] = []

    def compile(self, term: nodes.Term, scope: Scope) -> Value:
        outer, self._operands = self._operands, []
        value = compile_term(term, scope)
        is_column = isinstance(term, nodes.Reference | nodes.Subquery) or id(term) in scope.unit.facts.replaced
        if value.type.name == "numeric" and not is_column:
            scale = self._scale(term, value)
            sql = f"CAST({f'round({value.sql}, {scale})' if scale else value.sql} AS NUMERIC)"
            value = value.renamed(sql)._replace(type=SqlType("numeric", () if scale is None else (1000, scale)))
        elif isinstance(term, nodes.Cast) and value.sql.endswith(" AS TEXT)"):  # any other such cast makes a decimal
            value = value.renamed(value.sql.removesuffix("TEXT)") + "CLOB)")
        self._operands = [*outer, value]
        return value

    def _scale(self, term: nodes.Term, value: Value) -> int | None:
        if isinstance(term, nodes.Constant):
            return len(value.sql.strip("'").partition(".")[2])
        name = term.name if isinstance(term, nodes.Operation | nodes.FunctionCall) else ""
        types = [one.type for one in self._operands if one.type.name in ("numeric", "unknown") and one.sql != "NULL"]
        if name in ("/", "avg") or not all(one.modifiers for one in types):
            return None
        scales = [max(one.modifiers[1], 0) for one in types]
        return sum(scales) if name == "*" else max(scales, default=0)


def _without_library(text: str, unit: Unit | None) -> str:
    """Without a unit, only the order of text is replaced."""
    tokens = Tokens(text)
    for place in reversed(range(len(tokens))):
        name = tokens.name(place)
        if unit and tokens.has(place, "as text )"):
            tokens.texts[place + 1] = " NUMERIC"
        elif name.startswith("pg_") and tokens[place - 1] == "collate":
            if name != "pg_text" and not (unit and name == "pg_numeric"):
                raise _NeedsLibraryError
            tokens.texts[place] = " binary"
        elif name.startswith("pg_") and tokens[place + 1] == "(":
            if unit is None:
                raise _NeedsLibraryError
            arguments, end = [tokens.text(*span).strip() for span in tokens.items(place + 1)], tokens.closing[place + 1]
            tokens.texts[place : end + 1] = [f" {_call(name[3:], arguments, unit)} ", *[""] * (end - place)]
    return tokens.text()


def _call(name: str, arguments: list[str], unit: Unit) -> str:
    match name, *arguments:
        case "numeric_round", value, *places if (scale := "".join(places) or "0").isdigit():
            return _ROUND.format(value, scale)
        case "date_trunc", part, value if part in _STARTS:  # SQLite would round the fraction
            return f"coalesce(strftime('{_STARTS[part]}:00:00', substr({value}, 1, 19)), {value})"
        case "cast", value, description:
            return _cast(value, description, unit)
    if name not in _CALLS:
        raise _NeedsLibraryError
    return _CALLS[name].format(*arguments)


def _cast(value: str, description: str, unit: Unit) -> str:
    match description.strip("'").split()[1:]:
        case "unknown", target, *_ if value[0] == "'" and target != "interval":
            constant = unit.computed(f"pg_cast({value}, {description})")
            return f"CAST({constant} AS NUMERIC)" if target == "numeric" else constant
        case "numeric", "numeric", _, scale if scale.isdigit():
            return _ROUND.format(value, scale)
        case "date", "timestamp" | "timestamptz":
            return f"coalesce(datetime({value}), {value})"
    raise _NeedsLibraryError
