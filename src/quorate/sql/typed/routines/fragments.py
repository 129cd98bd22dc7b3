"""The SQL inside a routine. An expression is kept as a query, as in PostgreSQL."""

from collections.abc import Callable
from dataclasses import fields, is_dataclass, replace
from typing import Any, Final

from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.parser import Parser
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.syntax.strict_rules import with_strict_rules
from quorate.sqlbase.syntax.tree_search import walk
from quorate.sqlbase.values import sql_error

# The parser makes a call of `($1).name`.
_FIELD: Final = " of a record"
TRIGGER_ARGUMENTS: Final = "tg_argv from 1"
"""The variable behind TG_ARGV, whose subscripts begin at 0. No other array can have that bound."""


def rewritten(tree: Any, change: Callable[[Any], Any]) -> Any:
    """Return a copy of a tree. Each node passes through a function, after its children."""
    if type(tree) in (list, tuple):
        return type(tree)(rewritten(one, change) for one in tree)
    if isinstance(tree, dict):
        return {name: rewritten(one, change) for name, one in tree.items()}
    if not is_dataclass(tree) or isinstance(tree, type):
        return tree
    return change(replace(tree, **{one.name: rewritten(getattr(tree, one.name), change) for one in fields(tree)}))


def _at_most(limit: nodes.Term | None, count: int) -> nodes.Term:
    match limit:
        case None:
            return nodes.Constant(count)
        case nodes.Constant(int(own)):
            return nodes.Constant(min(own, count))
    return nodes.FunctionCall("least", [limit, nodes.Constant(count)])


class Fragment:
    """A query or a write. A query may get a lower limit, so that it neither computes nor locks unused rows."""

    def __init__(self, text: str, *, row_count_max: int = 0) -> None:
        parser = Parser(text)
        with with_strict_rules(are_on=True):
            parsed = parser.statement()
        self._parameters = list(parser.parameters)
        self.text = text
        self.tree: nodes.Query | nodes.Change = rewritten(parsed, self._with_variables)
        if row_count_max and isinstance(self.tree, nodes.Query):
            self.tree.limit = _at_most(self.tree.limit, row_count_max)
            self.text += f" LIMIT {row_count_max}"
        # What it computes, if it is just one expression.
        self.term: nodes.Term | None = None
        match self.tree:
            case nodes.Query(nodes.Select([(term, _)], None, where=None, having=None), limit=None, offset=None):
                self.term = term
        # PostgreSQL runs any other expression as a query, which sets ROW_COUNT.
        self.is_simple = self.term is not None and not any(isinstance(one, nodes.Subquery) for one in walk(self.term))
        # The folded names that may be variables, each with the fields that follow it. None stands for the whole.
        self.names: dict[str, dict[str | None, None]] = {}
        self.tables: set[str] = set()
        self.calls: set[str] = set()
        self.needs_locks = isinstance(self.tree, nodes.Change)
        for node in walk(self.tree):
            self._note(node)
        if "tg_argv" in self.names:
            raise unsupported("this use of TG_ARGV", "use a subscript, ANY, FOREACH or TG_NARGS")

    def _with_variables(self, node: object) -> object:
        arguments = nodes.Reference("", TRIGGER_ARGUMENTS)
        match node:
            case nodes.Parameter(number):
                if isinstance(key := self._parameters[number], str):
                    raise sql_error("42601", f"syntax error at or near ':{key}'")
                return nodes.Reference("", f"${key + 1}")
            case nodes.Operation("subscript", [nodes.Reference("", "tg_argv"), place]):
                return nodes.Operation("subscript", [arguments, nodes.Operation("+", [place, nodes.Constant(1)])])
            case nodes.Quantified(right=nodes.Reference("", "tg_argv")):
                return replace(node, right=arguments)
            case nodes.FunctionCall(name, [nodes.Reference("", row)]) if name.endswith(_FIELD):
                return nodes.Reference(row, name.removesuffix(_FIELD))
            case nodes.Reference("", "tg_relid"):
                return Parser("('public.' || quote_ident(tg_table_name))::regclass::oid").expression()
        return node

    def _note(self, node: object) -> None:
        match node:
            case nodes.Reference("", name) | nodes.Star(name) if name:
                self.names.setdefault(folded(name), {})[None] = None
            case nodes.Reference(table, name):
                self.names.setdefault(folded(table), {})[folded(name)] = None
            case nodes.FromItem(str(name), schema):
                self.tables.add(folded(f"{schema}.{name}" if schema not in ("", "main") else name))
            case nodes.FunctionCall(name):
                self.calls.add(folded(name))
            case nodes.Query(locking=clause) if clause:
                self.needs_locks = True


def expression(text: str) -> Fragment:
    """Return the query for an expression."""
    return Fragment(f"SELECT {text}")
