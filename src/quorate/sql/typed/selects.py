"""Compiles one SELECT with its ORDER BY. Nearly all become one SELECT of SQLite; the others need `Stages`."""

from contextlib import closing

from quorate.sql.typed.early_ends import refuse_limited_window
from quorate.sql.typed.facts import Role
from quorate.sql.typed.fast.clauses import fast_group, fast_order, merges_by_index
from quorate.sql.typed.fast.ties import conditions_of, expression_lookups, with_own_index
from quorate.sql.typed.grouping import check_distinct, check_distinct_on, check_grouped
from quorate.sql.typed.late_terms import IMMOVABLE, delayed, late_terms
from quorate.sql.typed.operands import Value
from quorate.sql.typed.pushdown import push_conditions
from quorate.sql.typed.scopes import ONLY_ROW, UNLIMITED, Output, Rows, Scope
from quorate.sql.typed.sorting import QueryKey, compile_key, first_of_each, sorted_rows
from quorate.sql.typed.sources import compile_origin
from quorate.sql.typed.stages import Stages, from_clause
from quorate.sql.typed.terms import compile_filter, names_one_row, row_count
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.syntax.tree_search import walk
from quorate.sqlbase.values import INT8, sql_error


def compile_outputs(items: nodes.Items, scope: Scope) -> list[Output]:
    """Compile the columns of a result."""
    outputs = []
    for term, alias in items:
        if isinstance(term, nodes.Star):
            outputs += scope.expanded(term)
            continue
        value = scope.value(term)
        if alias or not value.name:
            value = value._replace(name=alias or "?column?")
        outputs.append(Output(term, value))
    return outputs


def compile_select(select: nodes.Select, query: nodes.Query, outer: Scope) -> Rows:
    """Compile the body of a query, and its ORDER BY."""
    clauses = _Clauses(select, query, outer.inner())
    if push_conditions(select.origin, select.where, clauses.scope):
        clauses = _Clauses(select, query, outer.inner())
    clauses.check()
    outer.unit.outputs[id(select)] = clauses.outputs
    outer.unit.partitions[id(select)] = clauses.partitions()
    has_one_row = not (select.origin or select.group) or (clauses.is_grouped and not select.group)
    if select.where and Role.EFFECT in clauses.facts.roles:
        has_one_row = has_one_row or names_one_row(select.where, clauses.scope)
    has_one_row = has_one_row and not clauses.scope.sets
    if outer.unit.has_fast_forms:
        clauses.use_fast_forms()
    rows = clauses.in_stages() if clauses.needs_stages() else clauses.at_once()
    return rows._replace(has_one_row=has_one_row and not select.distinct_on)


def _terms(columns: list[QueryKey] | list[Output]) -> list[nodes.Term]:
    return [one.term for one in columns]


class _Clauses:
    """The compiled clauses of a SELECT, and the two ways to put them together."""

    def __init__(self, select: nodes.Select, query: nodes.Query, scope: Scope) -> None:
        self.select = select
        self.query = query
        self.scope = scope
        self.facts = scope.unit.facts
        # A locking clause also applies to the subqueries of FROM, but would not reach the tables of a kept one.
        scope.unit.has_locking_clause |= bool(query.locking)
        reads_all = not (query.limit or scope.unit.has_locking_clause)
        scope.keeps_subqueries = reads_all and isinstance(select.origin, nodes.Join)
        scope.is_joined = isinstance(select.origin, nodes.Join)
        self.origin = ""
        if select.origin:
            self.origin = compile_origin(select.origin, scope)
        else:
            scope.row_column = f"{ONLY_ROW}._0"
        self.where = f" WHERE {compile_filter(select.where, scope)}" if select.where else ""
        if select.is_distinct and Role.EFFECT in self.facts.roles:
            self._keep_outer_joins()
        scope.windows = select.windows
        scope.sets = {}
        scope.has_groups = bool(select.group)
        self.outputs = compile_outputs(select.items, scope)
        self.selects_aggregate = scope.has_aggregate
        keys = [one for term in select.group for one in nodes.fields_of(term)]
        self.group = [compile_key(one, self.outputs, scope, prefers_input=True) for one in keys]
        self.having = self._having("HAVING")
        self.order = [compile_key(one.term, self.outputs, scope) for one in query.order]
        self.distinct = [compile_key(one, self.outputs, scope) for one in select.distinct_on]
        self.is_equated = False
        if scope.uses_row_column:
            self.origin = f"(SELECT 1 AS _0) AS {ONLY_ROW}"
        self.is_grouped = bool(self.group or self.having or scope.has_aggregate)
        # The terms that are computed last, and all that are computed after GROUP BY.
        self.results = _terms(self.outputs) + _terms(self.order + self.distinct)
        self.after_grouping = [self.results, select.having, select.windows]

    def _keep_outer_joins(self) -> None:
        """Use a column of each joined subquery, because under DISTINCT SQLite drops an unused one with its effects."""
        for source in self.scope.sources:
            if source.is_optional and source.columns and source.relation is None:
                self.where += " AND" if self.where else " WHERE"
                self.where += f" typeof({source.columns[0].sql}) <> ''"

    def _having(self, keyword: str) -> str:
        if self.select.having is None:
            return ""
        if self.facts.has(self.select.having, Role.EFFECT):
            return f" {keyword} {compile_filter(self.select.having, self.scope)}"
        return f" {keyword} {self.scope.value(nodes.Operation('and', [self.select.having])).sql}"

    def _own(self, tree: object, roles: Role) -> list[nodes.FunctionCall]:
        return self.facts.find(tree, roles, self.scope.level)

    def _volatile(self, terms: list[nodes.Term]) -> list[nodes.Term]:
        return [one for one in terms if self.facts.has(one, Role.VOLATILE)]

    def partitions(self) -> list[list[nodes.Term]]:
        """See `Unit`."""
        found = [_terms(self.distinct)] if self.distinct else []
        for call in self._own(self.results, Role.WINDOW):
            window = call.window
            assert window is not None, "it has the role of a window function"
            while window.base:
                window = self.select.windows[window.base]
            found.append(window.partition)
        return found

    def check(self) -> None:
        """Refuse what PostgreSQL refuses, and SQLite would answer."""
        select = self.select
        if self._own(_terms(self.group), Role.AGGREGATE):
            raise sql_error("42803", "aggregate functions are not allowed in GROUP BY")
        if self._own([_terms(self.group), select.having], Role.WINDOW):
            raise sql_error("42P20", "window functions are not allowed in GROUP BY or HAVING")
        refuse_limited_window(self.query, select, self.scope)
        self.scope.refuse_sets(select.having, "HAVING")
        if self.query.locking and (self.is_grouped or self.scope.has_window or select.is_distinct or self.distinct):
            raise unsupported("FOR UPDATE with DISTINCT, GROUP BY, UNION, aggregates or window functions")
        check_distinct_on(_terms(self.distinct), _terms(self.order), self.facts)
        if not all(one.is_typed for one in self.scope.unit.tables):  # programs with SQLite's tables rely on its rules
            return
        if select.is_distinct:
            check_distinct(_terms(self.outputs), _terms(self.order), self.facts)
        if self.is_grouped:
            check_grouped(self.after_grouping, _terms(self.group), self.scope)

    def use_fast_forms(self) -> None:
        """Choose the cheapest way to find, merge and sort the rows."""
        scope = self.scope
        conditions = conditions_of(self.select.origin, self.select.where, scope)
        lookups = expression_lookups([one for one in scope.sources if not one.is_optional], conditions, scope)
        if lookups:
            self.where = " AND ".join([self.where or " WHERE 1", *lookups])
        else:
            self.origin = with_own_index(self.origin, conditions, self.query, scope)
        if self.group and not merges_by_index(_terms(self.group), self.order, self.query, scope):
            self.group = fast_group(self.group)
        if self.select.is_distinct and not merges_by_index(_terms(self.outputs), self.order, self.query, scope):
            self.is_equated = True
            self.order = [one._replace(position=0) for one in self.order]  # a position has the collation of its column
        may_use_index = not (self.group and all(one.fast and not one.value.form for one in self.group))
        self.order = fast_order(self.order, self.query, scope, may_use_index=may_use_index)
        self.distinct = fast_order(self.distinct, self.query, scope, may_use_index=may_use_index)

    # -- in one SELECT --------

    def at_once(self) -> Rows:
        """Return one SELECT with all clauses."""
        columns = [self._column(one) for one in self.outputs]
        after = from_clause(self.origin, self.scope) + self.where + _group_by(self.group) + self.having
        rows = Rows(columns, after=after, is_plain=not any(one.position for one in self.group))
        if self.is_grouped and not (self.group or self.selects_aggregate):
            rows = _as_one_group(self._distinct(rows)).wrapped()
            return rows._replace(columns=rows.columns[:-1])
        return self._sorted(self._distinct(rows), self.order, self.distinct)

    def _column(self, output: Output) -> Value:
        """SQLite copies the column of a subquery into the conditions around it, and mixes those with WHERE."""
        is_inner = self.query is not self.scope.unit.tree
        if is_inner and self.where and not self.is_grouped and not self.scope.has_window:
            is_movable = not self.facts.has(output.term, IMMOVABLE)
            if is_movable and any(late_terms(output.term, self.scope)):
                return delayed(output.value)
        return output.value

    def _distinct(self, rows: Rows) -> Rows:
        if self.select.is_distinct:
            return rows._replace(before="SELECT DISTINCT ", is_plain=False, is_equated=self.is_equated)
        return rows

    def _sorted(self, rows: Rows, order: list[QueryKey], distinct: list[QueryKey]) -> Rows:
        if distinct:
            return first_of_each(rows, distinct, order, self.query.order)
        return sorted_rows(rows, order, self.query.order)

    # -- in stages --------

    def needs_stages(self) -> bool:
        """Return whether one SELECT of SQLite would compute something at the wrong time, or too often."""
        scope = self.scope
        is_merged = self.is_grouped or scope.has_window or bool(self.distinct)
        if scope.lends_results or (scope.sets and is_merged):
            return True
        if scope.has_window and self.is_grouped and not self.group:  # SQLite overlooks an aggregate inside a window
            return True
        if not self.facts.has([self.after_grouping, _terms(self.group)], Role.VOLATILE):
            return False
        if is_merged or self.select.is_distinct:
            return True
        if self.facts.has(_terms(self.order), Role.EFFECT) and not self.query.locking:  # SQLite may not need a key
            return True
        if self.query.locking and Role.EFFECT not in self.facts.roles:  # nothing changes what the functions read
            return False
        sorted_positions = {one.position for one in self.order}
        unsorted = [one.term for at, one in enumerate(self.outputs, 1) if at not in sorted_positions]
        return bool(self.order or self.query.offset) and self.facts.has(unsorted, Role.EFFECT | Role.READING)

    def in_stages(self) -> Rows:
        """Return nested queries: for the groups, the windows, the keys, the order, and the rest of the select list."""
        everything = [self.after_grouping, _terms(self.group)]
        keys = _terms(self.order + self.distinct)
        has_effects = self.facts.has(self.results, Role.EFFECT)
        with closing(Stages(self.scope, self.origin, self.where, everything)) as stages:
            stages.share(_terms(self.group), everything)
            if not self.select.is_distinct:
                stages.share(keys, self.results)
            if self.is_grouped:
                self._add_groups(stages, everything)
            stages.compute(self._own(self.results, Role.WINDOW), self.results)
            # Without a sort that they could follow, all columns are computed before duplicates are removed.
            if self.select.is_distinct or (self.distinct and not self.order):
                keys = self.results
            if self.query.locking:  # a stage would lock all rows, so the sort computes the keys that only it needs
                selected = list(walk(_terms(self.outputs)))
                keys = [key for key in keys if any(self.facts.is_same(key, one) for one in selected)]
            if self.query.locking and (self._volatile(keys) or self._own(self.results, Role.SET)):
                raise unsupported("FOR UPDATE with these volatile functions", "lock the rows in a subquery")
            if self._own(keys, Role.SET):
                stages.compute(self._own(self.results, Role.SET), self.results)
            stages.compute(self._volatile(keys), self.results)
            outputs = _terms(self.outputs)
            early = [one for one in outputs if not self._follows_sort(one)]
            if self.query.locking or (self.order and len(early) < len(outputs)):
                stages.end(self._sorted_again(stages.begin(early, outputs)), self._needed_rows())
                return stages.rows(self._columns_again())._replace(is_locked=True)
            rows = self._distinct(stages.rows(self._columns_again()))
            if self.select.is_distinct and has_effects and not self.order:  # so that LIMIT does not stop it early
                return rows._replace(after=rows.after + " ORDER BY 1", is_part=False)
            return self._sorted_again(rows)

    def _follows_sort(self, term: nodes.Term) -> bool:
        """Return whether a column is computed after the sort. PostgreSQL delays a subquery only if there is a LIMIT."""
        level = None if self.query.limit else self.scope.level
        return self.facts.has(term, Role.VOLATILE, level) or bool(self._own(term, Role.SET))

    def _add_groups(self, stages: Stages, everything: object) -> None:
        for call in self._own(self.after_grouping, Role.AGGREGATE):
            for key in call.order:  # one that repeats an argument has its value
                stages.share([one for one in call.arguments if self.facts.is_same(one, key.term)], key.term)
        if self._own(_terms(self.group), Role.SET):
            stages.compute(self._own(everything, Role.SET), everything)
        aggregates = self._own(self.after_grouping, Role.AGGREGATE)
        arguments = [one for call in aggregates if call.condition is None for one in call.arguments]
        stages.compute(self._volatile(_terms(self.group) + arguments), everything)
        for call in self._own(self.after_grouping, Role.FOREIGN):
            if not self._own(call, Role.AGGREGATE | Role.WINDOW | Role.SET):
                aggregates.append(call)
        rows = stages.begin(aggregates, self.after_grouping)
        if self.group:
            keys = self._keys_again(self.group)
            if any(one.fast for one in self.group):
                keys = fast_group(keys)
            stages.end(rows._replace(after=rows.after + _group_by(keys)))
        else:
            stages.end(_as_one_group(rows))
        stages.where = self._having("WHERE")

    def _columns_again(self) -> list[Value]:
        return [self.scope.value(one.term)._replace(name=one.value.name) for one in self.outputs]

    def _keys_again(self, keys: list[QueryKey]) -> list[QueryKey]:
        return [QueryKey(one.term, self.scope.value(one.term)) for one in keys]

    def _sorted_again(self, rows: Rows) -> Rows:
        return self._sorted(rows, self._keys_again(self.order), self._keys_again(self.distinct))

    def _needed_rows(self) -> str:
        """Return the clauses by which the sort keeps and locks only the rows that LIMIT and OFFSET will read."""
        query = self.query
        if query.limit is None or self._own(self.results, Role.SET):
            return UNLIMITED + query.locking
        limit = row_count(query.limit, -1, self.scope)
        offset = row_count(query.offset, 0, self.scope)
        if not self.facts.has([query.limit, query.offset], Role.VOLATILE):
            total = f"CAST(nullif({limit}, -1) + {offset} AS INTEGER)"
            return f" LIMIT coalesce({total}, -1) OFFSET 0{query.locking}"
        if query.locking:
            raise unsupported("FOR UPDATE with these volatile functions", "lock the rows in a subquery")
        return UNLIMITED


def _group_by(keys: list[QueryKey]) -> str:
    return " GROUP BY " + ", ".join(text for one in keys for text in one.texts) if keys else ""


def _as_one_group(rows: Rows) -> Rows:
    """Without GROUP BY, SQLite merges the rows only for an aggregate in the select list."""
    return rows._replace(columns=[*rows.columns, Value("count(*)", INT8)])
