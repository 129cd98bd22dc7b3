"""Prints the query of a view as PostgreSQL 15 does (`ruleutils.c`), with all columns named and qualified."""

import sqlite3
from collections.abc import Sequence
from contextlib import suppress
from itertools import chain, count
from typing import Final

from quorate.sql.typed.compiler import compile_statement
from quorate.sql.typed.facts import Role
from quorate.sql.typed.local_times import in_zone, with_literals_in
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.scopes import Output, Scope, Unit
from quorate.sql.typed.stored_views import zone_of_literals
from quorate.sql.typed.system.expressions import LINE, Piece, Shape, TermPrinter, common_type, indented, with_lines
from quorate.sql.typed.system.objects import PgRelation
from quorate.sql.typed.system.view_trees import ViewTree, stored_text, view_tree
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.reader import Reader, unsupported
from quorate.sqlbase.syntax.schema_model import TableDefinition
from quorate.sqlbase.syntax.tree_search import walk
from quorate.sqlbase.values import BOOL, TEXT, UNKNOWN, quote_ident

_BOUND_TO_QUERY: Final = (nodes.Reference, nodes.FunctionCall, nodes.Subquery, nodes.Quantified)
_INDENT: Final = 8
_NO_NAME: Final = "?column?"


def view_text(catalog: Catalog, view: PgRelation, *, is_pretty: bool = False) -> str | None:
    """Return the query of a relation, if it has one."""
    if not ((view.table.query or view.table.materialized_query) and view.has_rows):
        return None
    return query_text(catalog, view.table, is_pretty=is_pretty)


def query_text(catalog: Catalog, view: TableDefinition, *, is_pretty: bool = False) -> str:
    """Return the query of a view. One with a rare form is shown as it was written, if that has the same columns."""
    source = view.query or view.materialized_query
    names = [one.name for one in view.columns]
    if tree := view_tree(view, catalog):
        zone = zone_of_literals(stored_text(view, catalog))
        with suppress(sqlite3.Error), in_zone(""), with_literals_in(zone):
            printer = _QueryPrinter(tree, catalog, Reader(source).words, is_pretty=is_pretty)
            return with_lines(printer.query(tree.query, names)) + ";"
    current = names
    if view.is_typed:
        with suppress(sqlite3.Error):  # it reads a table that only SQLite knows
            current = [one.name for one in compile_statement(source, catalog).columns]
    if len(current) != len(names):
        raise unsupported(f'showing the view "{view.name}", whose * has other columns now,', "create it again")
    if current != names:
        return f" SELECT * FROM ({source}) {quote_ident(view.name)}{_names(names)};"
    return f" {source};"


def _names(names: Sequence[str]) -> str:
    return f"({', '.join(map(quote_ident, names))})" if names else ""


def _clause(head: str, text: str) -> str:
    return f"{LINE}{head} {indented(text, _INDENT)}" if text else ""


class _QueryPrinter(TermPrinter):
    """Each method returns its text for the outermost level, and the caller indents it."""

    def __init__(self, tree: ViewTree, catalog: Catalog, words: list[str], *, is_pretty: bool) -> None:
        self._tree = tree
        self._facts = tree.unit.facts
        self._outputs = tree.unit.outputs
        # The names of the sources around the current place, by the ids of their nodes.
        self._sources: dict[int, str] = {}
        # Those of the columns of compound queries, which a literal takes from the other parts.
        self._literal_types: dict[int, str] = {}
        # The base class compiles terms to learn their types. Those that need their query keep their first results.
        unit = Unit(catalog, tree.unit.compile_term, tree.unit.compile_query, is_stored=True)
        for node in tree.terms():
            if isinstance(node, _BOUND_TO_QUERY) and self._facts.is_compiled(node):
                unit.facts.replaced[id(node)] = self._facts.value(node)
        super().__init__(Scope(unit), catalog.enums(), words, is_pretty=is_pretty)

    # -- terms --------

    def piece(self, term: nodes.Term) -> Piece:
        match term:
            case nodes.Reference(is_keyword=False) | nodes.Star():
                return Piece(self._column(term), self._type(term))
            case nodes.Subquery(query, "exists"):
                return Piece(f"(EXISTS ({self.query(query)}))", BOOL.name, Shape.OPERATOR)
            case nodes.Subquery(query, use):
                head = "ARRAY" if use == "array" else ""
                return Piece(f"{head}({self.query(query)})", self._type(term), Shape.OPERATOR)
            case nodes.Quantified(operator, left, nodes.Subquery(query, "value"), is_all):
                test = f"{operator} {'ALL' if is_all else 'ANY'}"
                if test == "= ANY":
                    test = "IN"
                return Piece(f"({self._as_operand(left)} {test} ({self.query(query)}))", BOOL.name, Shape.OPERATOR)
            case nodes.FunctionCall() if self._facts.mark(term).role & (Role.AGGREGATE | Role.WINDOW):
                return Piece(self._aggregate(term), self._type(term))
        return super().piece(term)

    def _text(self, term: nodes.Term | None, kind: str = TEXT.name) -> str:
        if term is None:
            return ""
        piece = self.piece(term)
        return self.converted(piece, kind).text if piece.type == UNKNOWN.name else piece.text

    def _as_operand(self, term: nodes.Term) -> str:
        piece = self.piece(term)
        return self.converted(piece, TEXT.name).text if piece.type == "varchar" else piece.text

    def _column(self, term: nodes.Reference | nodes.Star) -> str:
        match self._facts.mark(term).origins:
            case [(source, int(place))] if id(source.item) in self._sources and isinstance(term, nodes.Reference):
                column = source.columns[place]
                if len(source.shown(folded(term.column))) == 1 and column.type == self._scope.value(term).type:
                    return f"{quote_ident(self._sources[id(source.item)])}.{quote_ident(column.name)}"
        raise unsupported("printing this column")

    def _aggregate(self, call: nodes.FunctionCall) -> str:
        if " " in call.name:
            raise unsupported("printing WITHIN GROUP")
        text = "*"
        if call.name in ("min", "max", "string_agg"):
            text = ", ".join(
                self._text(one) if isinstance(one, nodes.Constant) else self._as_operand(one) for one in call.arguments
            )
        elif call.arguments != [nodes.Star()]:
            text = ", ".join(self.piece(one).text for one in call.arguments)
        if call.is_distinct:
            text = f"DISTINCT {text}"
        if call.order:
            text += f" ORDER BY {self._order(call.order)}"
        text = f"{call.name}({text})"
        if call.condition:
            text += f" FILTER (WHERE {self._text(call.condition, BOOL.name)})"
        if call.window is None:
            return text
        if call.window.base and call.window == nodes.Window(call.window.base):
            return f"{text} OVER {quote_ident(call.window.base)}"
        return f"{text} OVER {self._window(call.window)}"

    def _window(self, window: nodes.Window) -> str:
        words = [quote_ident(window.base)] if window.base else []
        if window.partition:
            words += ["PARTITION BY", ", ".join(map(self._key, window.partition))]
        if window.order:
            words += ["ORDER BY", self._order(window.order)]
        frame = window.frame[:-2] if "no others" in window.frame else window.frame
        words += [one.upper() if isinstance(one, str) else self.piece(one).text for one in frame]
        return f"({' '.join(words)})"

    def _key(self, term: nodes.Term, outputs: Sequence[Output] = ()) -> str:
        term = self._tree.key_term(term, outputs)
        if not any(isinstance(one, nodes.Reference | nodes.FunctionCall) for one in walk(term)):
            raise unsupported("printing a constant key")
        text = self._text(term)
        is_call = isinstance(term, nodes.FunctionCall | nodes.Cast) and getattr(term, "name", "") != "coalesce"
        return f"({text})" if is_call or (self._is_pretty and not isinstance(term, nodes.Reference)) else text

    def _order(self, keys: list[nodes.SortKey], outputs: Sequence[Output] = ()) -> str:
        return ", ".join(self._key(one.term, outputs) + _direction(one) for one in keys)

    # -- queries --------

    def query(self, query: nodes.Query, names: Sequence[str] = ()) -> str:
        if query.locking:
            raise unsupported("printing a locking clause")
        outer = dict(self._sources)
        if isinstance(query.body, nodes.Select):
            for item in nodes.items_of(query.body.origin):
                own = item.alias or str(getattr(item.origin, "name", item.origin))
                choices = chain([own], (f"{own}_{number}" for number in count(1)))
                self._sources[id(item)] = next(one for one in choices if one not in self._sources.values())
        text = self._common(query.common) + self._body(query, names)
        self._sources = outer
        return (
            text
            + _clause(" OFFSET", self._text(query.offset, "int8"))
            + _clause(" LIMIT", self._text(query.limit, "int8"))
        )

    def _common(self, tables: list[nodes.CommonTable]) -> str:
        if not tables:
            return ""
        texts = []
        for one in tables:
            head = f"{quote_ident(one.name)}{_names(one.column_names)} AS {one.materialization.upper()}"
            texts.append(f"{head.rstrip()} ({LINE}{self.query(one.query)}{LINE})")
        verb = "WITH RECURSIVE" if tables[0].may_recurse else "WITH"
        return f" {verb} {indented(', '.join(texts), _INDENT)}{LINE}"

    def _body(self, query: nodes.Query, names: Sequence[str]) -> str:
        body = query.body
        if isinstance(body, nodes.Select) and id(body) in self._outputs:
            outputs = self._outputs[id(body)]
            return self._select(body, outputs, names) + _clause("  ORDER BY", self._order(query.order, outputs))
        if isinstance(body, nodes.Compound) and not query.order:
            return self._compound(body, names)
        raise unsupported("printing this query")

    def _compound(self, compound: nodes.Compound, names: Sequence[str]) -> str:
        if not all(id(one.body) in self._outputs for one in compound.parts):
            raise unsupported("printing nested compound queries")
        for column in zip(*(self._outputs[id(one.body)] for one in compound.parts), strict=True):
            kind = common_type([Piece("", self._type(one.term)) for one in column])
            self._literal_types.update({id(one.term): kind for one in column})
        texts = (self.query(one, names) if one.is_bare else f"({self.query(one, names)})" for one in compound.parts)
        return f"{LINE}{compound.operator.upper()}{LINE}".join(texts)

    def _select(self, select: nodes.Select, outputs: list[Output], names: Sequence[str]) -> str:
        text = " SELECT DISTINCT" if select.is_distinct else " SELECT"
        if select.distinct_on:
            text += f" DISTINCT ON ({', '.join(self._key(one, outputs) for one in select.distinct_on)})"
        items: list[str] = []
        for (term, _), name in zip(outputs, names or [one.value.name for one in outputs], strict=True):
            item = indented(self._text(term, self._literal_types.get(id(term), TEXT.name)), _INDENT)
            if name != (term.column if isinstance(term, nodes.Reference) else _NO_NAME):
                item += f" AS {quote_ident(name)}"
            items.append(f"{LINE}    {item}" if items and not item.startswith(LINE) else item)
        text += f" {', '.join(items)}"
        if select.origin:
            text += f"{LINE}   FROM {self._listed_origin(select.origin)}"
        text += _clause("  WHERE", self._text(select.where, BOOL.name))
        text += _clause("  GROUP BY", ", ".join(self._key(one, outputs) for one in select.group))
        text += _clause(" HAVING", self._text(select.having, BOOL.name))
        windows = (f"{quote_ident(name)} AS {self._window(one)}" for name, one in select.windows.items())
        return text + _clause("  WINDOW", ", ".join(windows))

    # -- FROM --------

    def _listed_origin(self, origin: nodes.FromItem | nodes.Join) -> str:
        if (
            isinstance(origin, nodes.Join)
            and origin == nodes.Join(origin.left, origin.right)
            and "cross" not in self._words
        ):
            return f"{self._listed_origin(origin.left)},{LINE}    {self._origin(origin.right)}"
        return self._origin(origin)

    def _origin(self, origin: nodes.FromItem | nodes.Join) -> str:
        if isinstance(origin, nodes.FromItem):
            return indented(self._item(origin), _INDENT)
        if origin.is_natural or origin.alias or origin.using_alias:
            raise unsupported("printing this join")
        verb = "JOIN" if origin.kind == "inner" else f"{origin.kind.upper()} JOIN"
        right = self._origin(origin.right)
        if self._is_pretty and isinstance(origin.right, nodes.Join):
            right = f"({right})"
        if origin.using:
            right += f" USING {_names(origin.using)}"
        elif origin.condition:
            right += f" ON {indented(self._grouped(self._text(origin.condition, BOOL.name), BOOL.name).text, _INDENT)}"
        else:
            verb = "CROSS JOIN"
        return self._grouped(f"{self._origin(origin.left)}{LINE}     {verb} {right}", "").text

    def _item(self, item: nodes.FromItem) -> str:
        name = self._sources[id(item)]
        alias = quote_ident(name) + _names(item.column_names)
        match item.origin:
            case str(table):
                return f"{quote_ident(table)} {alias}" if item.alias or name != table else alias
            case nodes.Query() as query if item.alias:
                return f"({self.query(query)}) {alias}"
            case nodes.FunctionCall("generate_series" | "unnest" as function, terms) if not item.has_ordinality:
                text = f"{function}({', '.join(self.piece(one).text for one in terms)}) {quote_ident(name)}"
                if self._facts.has(terms, Role.COLUMN):
                    text = f"LATERAL {text}"
                return text + _names(item.column_names or [item.alias or function])
        raise unsupported("printing this source")


def _direction(key: nodes.SortKey) -> str:
    if key.is_descending:
        return " DESC" if key.has_nulls_first else " DESC NULLS LAST"
    return " NULLS FIRST" if key.has_nulls_first else ""
