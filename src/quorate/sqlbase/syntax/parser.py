"""Parses queries, and statements that change rows."""

from functools import reduce
from typing import Final, NamedTuple, TypeAlias

from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.nodes import FromItem, Join, Query, Term
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.syntax.term_parser import QUERY_STARTS, RESERVED, TermParser
from quorate.sqlbase.syntax.tree_search import named_tables
from quorate.sqlbase.values import needs_postgresql, sql_error

_CHANGES: Final = ("insert", "replace", "update", "delete")
_JOINS: Final = ("join", "inner", "cross", "left", "right", "full", "natural")
_NOT_ALIASES: Final = RESERVED | {*_JOINS, "set", "indexed", "not", "with", "tablesample"}
_LOCKS: Final = ("for update", "for no key update", "for share", "for key share")


def _selected_from(query: Query) -> Query:
    return Query(nodes.Select([(nodes.Star(), "")], FromItem(query)))


def _merged(inner: Query, outer: Query) -> Query:
    """Move the clauses of `outer`, which selects from `inner`, into that query.

    PostgreSQL reads `(… LIMIT 3) OFFSET 2` as one query with three rows. It refuses a clause that stands on both
    sides of the parenthesis. Earlier releases applied such a clause to the inner result, so that meaning stays.
    """
    if (inner.order and outer.order) or (inner.limit and outer.limit) or (inner.offset and outer.offset):
        return outer
    inner.has_outer_order |= bool(outer.order)
    inner.order = inner.order or outer.order
    inner.limit = inner.limit or outer.limit
    inner.offset = inner.offset or outer.offset
    inner.locking += outer.locking
    return inner


def _factors(joins: FromItem | Join, first: FromItem | Join) -> list[FromItem | Join]:
    """Return the sources in a chain of CROSS JOIN that begins with `first`, or none for any other joins."""
    later = []
    while joins is not first:
        assert isinstance(joins, Join), "the chain begins with that source"
        if joins.kind != "inner" or joins.condition or joins.using or joins.is_natural:
            return []
        later.append(joins.right)
        joins = joins.left
    return [first, *reversed(later)]


class _CommonInsert(NamedTuple):
    name: str
    change: nodes.Change


_CommonItems: TypeAlias = list[nodes.CommonTable | _CommonInsert]


def _write_in_with(verb: str) -> Exception:
    return needs_postgresql(f"{verb.upper()} inside WITH", "run it as a statement of its own")


def _only_insert(items: _CommonItems, main: nodes.Change) -> nodes.Change | None:
    """Return the INSERT in the WITH of a write. Its name and its place must not matter, since the tree lacks them."""
    insert = None
    for place, item in enumerate(items):
        if isinstance(item, _CommonInsert):
            later = {folded(one.name) for one in items[place + 1 :]}
            is_read = folded(item.name) in named_tables(main)
            if insert or item.change.returning or is_read or later & named_tables(item.change):
                raise _write_in_with("insert")
            insert = item.change
    return insert


class Parser(TermParser):
    """The parser of one statement."""

    # Whether it has grouped joins or limits in another way than f88801c7 did. See `old_views.py`.
    has_regrouped = False

    def statement(self) -> Query | nodes.Change:
        """Read the rest of the text."""
        items = self._common_items()
        tree: Query | nodes.Change
        if self.word in _CHANGES:
            tree = self._change([one for one in items if isinstance(one, nodes.CommonTable)])
            tree.insert = _only_insert(items, tree)
        else:
            tree = self._query_with(items)
        self.expect_end()
        return tree

    # -- queries --------

    def query(self) -> Query:
        """Read a query."""
        return self._query_with(self._common_items())

    def _query_with(self, items: _CommonItems) -> Query:
        common = [one for one in items if isinstance(one, nodes.CommonTable)]
        if len(common) < len(items):
            raise _write_in_with("insert")
        query = self._query_after(self._simple_query())
        query.common[:0] = common
        return query

    def _common_items(self) -> _CommonItems:
        def read() -> nodes.CommonTable | _CommonInsert:
            name, columns, _ = self.name(), self._names(), self.expect("as")
            how, _ = self.take("materialized", "not materialized"), self.expect("(")
            if self.word == "insert":
                change = self._change([])
                self.expect(")")
                return _CommonInsert(name, change)
            if self.word in _CHANGES:
                raise _write_in_with(self.word)
            query, _ = self.query(), self.expect(")")
            return nodes.CommonTable(name, columns, how, query, word != "with")

        word = self.take("with recursive", "with")
        return self.listed(read) if word else []

    def _names(self) -> list[str]:
        return self.enclosed(self.name) if self.word == "(" and self.peek() not in (*QUERY_STARTS, "(") else []

    def _compound(self, left: Query, *operators: str) -> Query:
        while operator := self.take(*operators):
            operator += " all" * (self.take("all", "distinct") == "all")
            right = self._simple_query()
            right = self._compound(right, "intersect") if "union" in operators else right
            if left.is_bare and isinstance(left.body, nodes.Compound) and left.body.operator == operator:
                left.body.parts.append(right)
            else:
                left = Query(nodes.Compound(operator, [left, right]))
        return left

    def _query_after(self, first: Query) -> Query:
        query = self._compound(self._compound(first, "intersect"), "union", "except")
        if self.word in ("order", "limit", "offset", "fetch") and (query.limit or query.offset):
            merged = _merged(query, self._last_clauses(_selected_from(query)))
            self.has_regrouped |= merged is query
            return merged
        return self._last_clauses(query)

    def _last_clauses(self, query: Query) -> Query:
        """Read the order, the limits and the locks of a query."""
        query.order = self._order() or query.order
        while word := self.take("limit", "offset", "fetch first", "fetch next", *_LOCKS):
            if word == "limit":
                query.limit = None if self.take("all") else self.expression()
            elif word == "offset":
                query.offset, _ = self.expression(), self.take("rows", "row")
            elif word in _LOCKS:
                start = self.place
                if self.take("of"):
                    self.listed(self.name)
                self.take("nowait", "skip locked")
                query.locking += f" {word.upper()} {self.source(start)}"
            else:
                query.limit = nodes.Constant(1) if self.word in ("row", "rows") else self.expression()
                self.expect("row", "rows")
                if self.expect("only", "with ties") != "only":
                    raise unsupported("WITH TIES", "filter by rank() in a subquery")
        return query

    def _simple_query(self) -> Query:
        word = self.expect("select", "values", "(")
        if word == "(":
            query, _ = self.query(), self.expect(")")
            return query
        if word == "values":
            return Query(nodes.ValueRows(self.listed(lambda: self.enclosed(self.expression))))
        select = nodes.Select([])
        if self.take("distinct on"):
            select.distinct_on = self.enclosed(self.expression)
        select.is_distinct = self.take("distinct", "all") == "distinct"
        if self.word == "from" and self.words[self.place - 3 : self.place] == ["exists", "(", "select"]:
            select.items = [(nodes.Constant(1), "")]
        else:
            select.items = self.listed(self._item)
        select.origin, select.where = self._origin("from"), self._condition("where")
        if self.take("group by"):
            if word := self.take("rollup (", "cube (", "grouping sets ("):
                raise unsupported(word[:-2].upper(), "combine one query for each grouping with UNION ALL")
            select.group = self.listed(self.expression)
        select.having = self._condition("having")
        for name, window in self.listed(self._named_window) if self.take("window") else ():
            if select.windows.setdefault(name, window) is not window:
                raise sql_error("42P20", f'window "{name}" is already defined')
        return Query(select)

    def _named_window(self) -> tuple[str, nodes.Window]:
        name, _ = self.name(), self.expect("as")
        return name, self._window()

    def _condition(self, word: str) -> Term | None:
        return self.expression() if self.take(word) else None

    def _item(self) -> tuple[Term, str]:
        return self.expression(), self._alias()

    def _alias(self) -> str:
        return self.name() if self.take("as") or (self.is_name and self.word not in _NOT_ALIASES) else ""

    # -- FROM --------

    def _origin(self, word: str) -> FromItem | Join | None:
        if not self.take(word):
            return None
        origin = self._joins(self._from_item())
        while self.take(","):
            origin = Join(origin, self._joins(self._from_item()))
        return origin

    def _joins(self, left: FromItem | Join, *, is_nested: bool = False) -> FromItem | Join:
        may_nest = True
        while self.word in _JOINS:
            is_natural, kind = bool(self.take("natural")), self.take("left", "right", "full") or "inner"
            needs_condition = self.take("outer", "inner", "cross") != "cross" and not is_natural
            self.expect("join")
            right = self._from_item()
            if may_nest and needs_condition and self.word in _JOINS:
                first = right
                right = self._nested_joins(first)
                if kind == "inner" and self.word == "on" and (factors := _factors(right, first)):
                    # Both groupings have the same rows, but SQLite cannot rename a column in a nested join of a view.
                    right = factors.pop()
                    left = reduce(Join, factors, left)
                elif right is not first:
                    self.has_regrouped = True
                may_nest = self.word not in _JOINS  # a chain without conditions would take exponential time
            if is_nested and not needs_condition:  # ON or USING belongs to the enclosing join
                left = Join(left, right, kind, is_natural=is_natural)
                continue
            condition = None if self._is_at_upsert() else self._condition("on")
            left = Join(left, right, kind, condition, is_natural=is_natural)
            if not (is_nested and condition) and self.take("using"):
                left.using = self.enclosed(self.name)
                left.using_alias = self.name() if self.take("as") else ""
        return left

    def _is_at_upsert(self) -> bool:
        """Return whether ON CONFLICT follows. The condition of a join can also begin with the name `conflict`."""
        if not self.has("on conflict ("):
            return self.has("on conflict do") or self.has("on conflict on constraint")
        # After a call of a function with that name, DO can only come after another ON.
        return next((word for word in self.words[self.place + 1 :] if word in ("do", "on")), "") == "do"

    def _nested_joins(self, first: FromItem | Join) -> FromItem | Join:
        """Read the right side of `a JOIN b JOIN c ON … ON …`. Without the second ON, SQLite joins from the left."""
        before = (self.place, self.position_count, self.mark_count)
        nested = self._joins(first, is_nested=True)
        if self.word in ("on", "using") and not self._is_at_upsert():
            return nested
        self.place, self.position_count, self.mark_count = before
        return first

    def _from_item(self) -> FromItem | Join:
        if self.take("lateral") and self.word == "(":
            raise needs_postgresql("a LATERAL subquery", "use a correlated subquery, or row_number()")
        if not self.take("("):
            item = self._table()
            if self.word == "(":
                item.origin = self._call(str(item.origin))
                item.origin.schema = item.schema
                item.has_ordinality = bool(self.take("with ordinality"))
        else:
            inner = FromItem(self.query()) if self.word in QUERY_STARTS else self._joins(self._from_item())
            if isinstance(inner, FromItem) and isinstance(inner.origin, Query):
                inner.origin = self._query_after(inner.origin)
            self.expect(")")
            if isinstance(inner, Join):
                if alias := self._alias():
                    inner.alias = alias
                    inner.column_names = self._names()
                return inner
            item = inner
        if alias := self._alias():
            item.alias, item.column_names = alias, self._names()
        if self.word == "tablesample":
            raise unsupported("TABLESAMPLE", "use a condition such as random() < 0.1")
        start = self.place
        if self.take("not indexed", "indexed by") == "indexed by":
            self.name()
        item.hint = self.source(start)
        return item

    def _table(self) -> FromItem:
        self.take("only")
        name = self.name()
        return FromItem(self.name(), "main" if name == "public" else name) if self.take(".") else FromItem(name)

    # -- changes --------

    def _change(self, common: list[nodes.CommonTable]) -> nodes.Change:
        verb = self.expect("insert", "replace", "update", "delete from").split()[0]
        resolution = self.take("or rollback", "or abort", "or replace", "or fail", "or ignore")
        if verb == "replace":
            verb, resolution = "insert", "or replace"
        if verb == "insert":
            self.expect("into")
        change = nodes.Change(verb, resolution, self._table(), common)
        if verb == "insert":
            change.target.alias = self.name() if self.take("as") else ""
            change.target.column_names = self._names()
            change.overrides_identity = bool(self.take("overriding system value"))
            change.rows = None if self.take("default values") else self.query()
            while self.take("on conflict"):
                change.conflicts.append(self._conflict(change.target))
        else:
            change.target.alias = self._alias()
            change.assignments = self._assignments(change.target) if verb == "update" else []
            change.origin = self._origin("from" if verb == "update" else "using")
            change.where = self._condition("where")
        change.returning = self.listed(self._item) if self.take("returning") else []
        return change

    def _conflict(self, target: FromItem) -> nodes.OnConflict:
        conflict = nodes.OnConflict()
        if self.take("on constraint"):
            conflict.constraint = self.name()
        elif self.word == "(":
            conflict.keys, conflict.key_condition = self.enclosed(self.expression), self._condition("where")
        if self.expect("do nothing", "do update") == "do update":
            conflict.assignments, conflict.where = self._assignments(target), self._condition("where")
        return conflict

    def _assignments(self, target: FromItem) -> nodes.Assignments:
        self.expect("set")
        whole: nodes.Assignments = []
        # The columns of which parts are assigned, each with its new value.
        edited: dict[str, Term] = {}
        while not (whole or edited) or self.take(","):
            names, part = self._names() or [self.name()], None
            if self.word == "[" and len(names) == 1:
                part = self._suffix(
                    edited.get(names[0]) or nodes.Reference(target.alias or str(target.origin), names[0])
                )
            _, value = self.expect("="), self.expression()
            if isinstance(part, nodes.Operation):
                edited[names[0]] = nodes.FunctionCall(
                    f"with_{part.name}", [part.operands[0], value, *part.operands[1:]]
                )
            else:
                whole.append((names, value))
        return whole + [([name], value) for name, value in edited.items()]
