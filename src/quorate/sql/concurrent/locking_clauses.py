"""Rewrites FOR UPDATE and its relatives, which SQLite does not have.

A query with such a clause also selects the identity of each row that it is to lock. In the outermost query the driver
takes these columns off again. A subquery is wrapped, and passes them to the function LOCK. With SKIP LOCKED, the
function IS_FREE hides the rows of other transactions before LIMIT counts them.

Two cases follow PostgreSQL's plans. The rows that OFFSET skips are locked too, so such a query is always wrapped, with
its OFFSET outside. A plain subquery in FROM is part of the query around it, so it only hands its identities to that.
"""

import re
from collections.abc import Iterator
from functools import cached_property
from itertools import pairwise
from typing import Final, NamedTuple

import apsw

from quorate.base.common.sql_errors import NotSupportedError, OperationalError
from quorate.sql.concurrent.locked_views import VIEW_QUERY, LockedView
from quorate.sql.concurrent.temporary_names import means_temporary, temporary_names
from quorate.sqlbase.core import Schema, TableFacts, Tokens, messages, quoted

LOCK: Final = "quorate_lock"
IS_FREE: Final = "quorate_is_free"
MAY_HAVE_CLAUSE: Final = re.compile(r"\bfor\b[\s/-]", re.IGNORECASE).search

# The mode for the row, and that for the values which children can refer to; 0 for none.
_STRENGTHS: Final = {
    "for update": (messages.LOCK, messages.LOCK),
    "for no key update": (messages.LOCK, 0),
    "for share": (messages.SHARE, 0),
    "for key share": (0, messages.SHARE),
}
_PATIENCES: Final = {"nowait": messages.Patience.NOWAIT, "skip locked": messages.Patience.SKIP}
_MERGING: Final = ("union", "intersect", "except", "group", "having")
_AGGREGATE: Final = re.compile(
    r"count|sum|avg|total|min|max|group_concat|string_agg|jsonb?_group_\w+|median|percentile\w*"
)
_AFTER_WHERE: Final = ("order", "limit", "window", "returning")
# SQLite neither flattens a subquery that ends with this, nor moves conditions into it (sqlite.org/optoverview.html).
_FENCE: Final = "LIMIT -1 OFFSET 0"
_NOT_AN_ALIAS: Final = re.compile(r",|on|using|join|natural|left|right|full|inner|cross|indexed|not")


class Target(NamedTuple):
    """One table of a query whose rows are locked."""

    table: TableFacts
    row_mode: int
    reference_mode: int
    patience: messages.Patience
    # Whether these are the rows that an upsert finds. See `upserts.py`.
    is_conflict: bool = False


class _Clause(NamedTuple):
    modes: tuple[int, int]
    # After OF.
    names: list[str]
    patience: messages.Patience


def has_clause(tokens: Tokens) -> bool:
    """Return whether a statement has a locking clause."""
    return any(_strength_at(tokens, place) for place, word in enumerate(tokens.words) if word == "for")


def _strength_at(tokens: Tokens, place: int) -> str | None:
    return next((one for one in _STRENGTHS if tokens.has(place, one)), None) if tokens[place] == "for" else None


def without_clauses(sql: str) -> str:
    """Return a statement for a transaction that has the whole database."""
    tokens = Tokens(sql)
    for place in range(len(tokens)):
        _take_clause(tokens, place)
    return tokens.text()


def _take_clause(tokens: Tokens, start: int) -> _Clause | None:
    """Remove the clause at a place from the text."""
    if (strength := _strength_at(tokens, start)) is None:
        return None
    end, names = start + len(strength.split()), list[str]()
    while tokens[end] == ("," if names else "of"):
        names.append(tokens.name(end + 1))
        end += 2
    option = next((one for one in _PATIENCES if tokens.has(end, one)), "")
    for place in range(start, min(end + len(option.split()), len(tokens))):
        tokens.texts[place] = ""
    return _Clause(_STRENGTHS[strength], names, _PATIENCES.get(option, messages.Patience.WAIT))


class LockingRewrite:
    """Edits the tokens of one statement."""

    def __init__(self, engine: apsw.Connection, schema: Schema, tokens: Tokens, verb_place: int) -> None:
        # The functions get the position of a target, and the identity of a row.
        self.targets: list[Target] = []
        # The positions of those whose identities follow the columns of the result.
        self.outer: list[int] = []
        # If there are any, the rewrite is incomplete, and the caller has to replace them first.
        self.views: list[LockedView] = []
        self._engine, self._schema, self._tokens = engine, schema, tokens
        self._prefix = without_clauses(tokens.text(0, verb_place))
        self._common_tables = list(_common_tables(tokens))
        self._view_spans = [
            range(opening, end) for opening, end in tokens.closing.items() if tokens.has(end + 1, f"as {VIEW_QUERY}")
        ]
        # The opening parentheses of the subqueries that were rewritten with the query around them.
        self._merged: set[int] = set()
        for place in range(len(tokens)):
            if tokens[place] == "select" and tokens[place + 1] == "distinct":
                self._keep_left_joins(place)
        self._visit(0, len(tokens), [])

    def _keep_left_joins(self, select: int) -> None:
        """Use a column of each subquery that locks, because SQLite drops an unused left join of SELECT DISTINCT."""
        tokens = self._tokens
        ends = (")", "union", "intersect", "except", "group", "having", *_AFTER_WHERE)
        last = tokens.find(ends, select)
        origin = self._origin(select, last)
        where = tokens.find(("where",), origin, last)
        uses = []
        for place, alias in self._sources(origin + 1, where):
            if "left" in tokens.words[origin:place] and (column := self._locking_column(place)):
                qualifier = "" if alias == "(" else f"{quoted(alias)}."
                uses.append(f"typeof({qualifier}{column}) <> ''")
        if uses and where < last:
            tokens.texts[where] += f" {' AND '.join(uses)} AND "
        elif uses:
            tokens.texts[last - 1] += f" WHERE {' AND '.join(uses)} "

    def _locking_column(self, place: int) -> str | None:
        """Return the first column of a subquery or a common table, if that may lock rows."""
        tokens = self._tokens
        opening = place
        if tokens[place] != "(":
            if (name := self._definition_of(place)) is None:
                return None
            if tokens[name + 1] == "(":
                return quoted(tokens.name(name + 2))
            opening = tokens.find(("(",), name)
        end = tokens.closing[opening]
        if not any(_strength_at(tokens, at) or self._definition_of(at) for at in range(opening, end)):
            return None
        query = without_clauses(tokens.text(opening + 1, end))
        return self._shown_names(tokens.find(("select",), opening + 1, end), end, query)[0]

    def _definition_of(self, place: int) -> int | None:
        """Return the place at which WITH defines the name at a place."""
        tokens = self._tokens
        found = (at for at, scope in self._common_tables if place in scope and tokens.name(at) == tokens.name(place))
        return None if tokens[place - 1] == "." else max(found, default=None)

    def _visit(self, start: int, end: int, inherited: list[_Clause]) -> list[int]:
        """Rewrite the query in a span, if it is one, and those inside it. Return its own targets."""
        tokens = self._tokens
        original = tokens.text(start, end)
        own = {place: clause for place in tokens.level(start, end) if (clause := _take_clause(tokens, place))}
        select, passed = tokens.find(("select",), start, end), dict[int, list[_Clause]]()
        if own and (select == end or tokens.find(("insert", "replace"), start, select) < select):
            raise NotSupportedError("FOR UPDATE must end a SELECT; in a write, put that SELECT in parentheses")
        numbers: list[int] = []
        if select < end and (own or inherited):
            numbers = self._rewrite(select, min(own, default=end), [*own.values(), *inherited], passed)
            if start == 0 and self._limit_with_offset(select, end) is None:
                self.outer = numbers
            elif numbers and start - 1 not in self._merged:
                self._wrap(start, end, without_clauses(original), numbers)
        self._visit_inside(start, end, passed)
        return numbers

    def _visit_inside(self, start: int, end: int, passed: dict[int, list[_Clause]]) -> None:
        tokens = self._tokens
        for place in tokens.level(start, end):
            if place in self._merged:
                continue
            if tokens[place] == "(" and tokens[place + 1] in ("select", "with"):
                self._visit(place + 1, tokens.closing[place], passed.get(place, []))
            elif tokens[place] == "(":
                self._visit_inside(place + 1, tokens.closing[place], passed)

    def _rewrite(self, select: int, end: int, clauses: list[_Clause], passed: dict[int, list[_Clause]]) -> list[int]:
        """Add the identities to a query, and return its targets. Clauses for its subqueries go into `passed`."""
        tokens = self._tokens
        numbers: list[int] = []
        filters: list[str] = []
        origin = self._origin(select, end)
        if (
            tokens[select + 1] == "distinct"
            or tokens.find(_MERGING, select, end) < end
            or self._aggregates(select, origin)
        ):
            raise NotSupportedError(
                "FOR UPDATE is not allowed with DISTINCT, GROUP BY, UNION, aggregates or window functions"
            )
        last = tokens.find(_AFTER_WHERE, origin, end)
        where = tokens.find(("where",), origin, last)
        sources = list(self._sources(origin + 1, where))
        if unknown := {name for clause in clauses for name in clause.names} - {alias for _, alias in sources}:
            raise OperationalError(f"the table {min(unknown)} after FOR UPDATE OF is not in the FROM clause")
        items = self._items(select, origin)
        has_star = any(tokens[after - 1] == "*" for _, after in items)
        # A star also selects the identities of a merged subquery, and these have to be the last columns.
        may_merge = not has_star or len(items) == len(sources) == 1
        if not may_merge and self._maybe_spell_stars(select, origin, sources):
            may_merge = True
            has_star = False
        added: list[str] = []
        for place, alias in sources:
            mine = [clause._replace(names=[]) for clause in clauses if not clause.names or alias in clause.names]
            if tokens[place] == "(" and mine and may_merge and self._is_plain(place):
                self._merged.add(place)
                inner = self._visit(place + 1, tokens.closing[place], mine)
                numbers += inner
                if not has_star:
                    added += [name for number in inner for name in self._hidden_names(number)]
            elif tokens[place] == "(":
                passed[place] = mine
            elif mine and (view := self._view_at(place, where)) is not None:
                self.views.append(view)
            elif mine and (table := self._table_at(place)) is not None:
                identity = "".join(f", {quoted(alias)}.{name}" for name in table.identity)
                patience = min((clause.patience for clause in mine if clause.patience), default=messages.Patience.WAIT)
                filters += [f"{IS_FREE}({len(self.targets)}{identity})"] * (patience is messages.Patience.SKIP)
                modes = [max(clause.modes[side] for clause in mine) for side in (0, 1)]
                numbers.append(len(self.targets))
                self.targets.append(Target(table, modes[0], modes[1], patience))
                pairs = zip(table.identity, self._hidden_names(numbers[-1]), strict=True)
                added += [f"{quoted(alias)}.{name} AS {hidden}" for name, hidden in pairs]
        tokens.texts[origin - 1] += "".join(f", {column} " for column in added)
        if filters:
            if where < last:
                tokens.texts[where] += " ("
            tokens.texts[last - 1] += f"{') AND' if where < last else ' WHERE'} {' AND '.join(filters)} "
        return numbers

    def _origin(self, select: int, end: int) -> int:
        """Return the place of FROM, or else the end."""
        tokens = self._tokens
        froms = (at for at in tokens.level(select, end) if tokens[at] == "from" and tokens[at - 1] != "distinct")
        return next(froms, end)

    def _items(self, select: int, origin: int) -> list[tuple[int, int]]:
        """Return the spans of a select list."""
        commas = [place for place in self._tokens.level(select, origin) if self._tokens[place] == ","]
        return [(before + 1, after) for before, after in pairwise([select, *commas, origin])]

    def _is_plain(self, opening: int) -> bool:
        """Return whether a subquery only joins, filters and computes. That of a view may also sort."""
        tokens = self._tokens
        end = tokens.closing[opening]
        if self._is_in_view(opening):
            rest = tokens.words[tokens.find(("limit", "for"), opening + 1, end) : end]
            return tokens[opening + 1] in ("select", "with") and "".join(rest) in ("", "".join(_FENCE.lower().split()))
        return tokens[opening + 1] == "select" and tokens.find(("order", "limit", "for"), opening + 1, end) == end

    def _is_in_view(self, place: int) -> bool:
        return any(place in span for span in self._view_spans)

    def _maybe_spell_stars(self, select: int, origin: int, sources: list[tuple[int, str]]) -> bool:
        """Replace the stars of a query with the columns of its views. Return False if it has other subqueries."""
        tokens = self._tokens
        columns = {alias: f"{quoted(alias)}.*" for _, alias in sources}
        subqueries = [(place, alias) for place, alias in sources if tokens[place] == "("]
        if not subqueries or len(columns) < len(sources):
            return False
        for place, alias in subqueries:
            if tokens[place + 2] != VIEW_QUERY:
                return False
            items = self._items(place + 1, self._origin(place + 1, tokens.closing[place]))
            columns[alias] = ", ".join(f"{quoted(alias)}.{quoted(tokens.spelled(after - 1))}" for _, after in items)
        stars = [after - 1 for _, after in self._items(select, origin) if tokens[after - 1] == "*"]
        joins = (at for at in range(origin, tokens.find((")",), origin)) if tokens[at] in ("using", "natural"))
        shares_columns = any(all(not place < at < tokens.closing[place] for place, _ in subqueries) for at in joins)
        for star in stars:
            if tokens[star - 1] != "." and shares_columns:
                return False
            if tokens[star - 1] == "." and tokens.name(star - 2) not in columns:
                return False
        for star in stars:
            if tokens[star - 1] == ".":
                tokens.texts[star - 2 : star + 1] = ["", "", f" {columns[tokens.name(star - 2)]} "]
            else:
                tokens.texts[star] = f" {', '.join(columns.values())} "
        return True

    def _limit_with_offset(self, select: int, end: int) -> int | None:
        """Return the place of LIMIT if it has an offset, which SQLite also takes before a comma."""
        tokens = self._tokens
        limit = tokens.find(("limit",), select, end)
        return limit if tokens[tokens.find(("offset", ",", "for"), limit, end)] in ("offset", ",") else None

    def _hidden_names(self, number: int) -> list[str]:
        return [f"quorate_{number}_{at}" for at in range(len(self.targets[number].table.identity))]

    @cached_property
    def _aggregate_names(self) -> set[str]:
        return {name for name, _, kind, *_ in self._engine.execute("PRAGMA function_list") if kind != "s"}

    def _aggregates(self, start: int, end: int) -> bool:
        tokens = self._tokens
        for place in tokens.level(start, end):
            if tokens[place] == "(" and tokens[place + 1] not in ("select", "with"):
                name, closing = tokens[place - 1], tokens.closing[place]
                is_known = _AGGREGATE.fullmatch(name) or (self._is_in_view(place) and name in self._aggregate_names)
                is_scalar = not is_known or (name in ("min", "max") and len(tokens.items(place)) > 1)
                if not is_scalar or tokens[closing + 1] == "over" or self._aggregates(place + 1, closing):
                    return True
        return False

    def _sources(self, start: int, end: int) -> Iterator[tuple[int, str]]:
        """Yield the place of each table or subquery in a FROM clause, and the name by which the query knows it."""
        tokens = self._tokens
        for first in tokens.level(start, end):
            if first != start and tokens[first - 1] not in (",", "join"):
                continue
            if tokens[first] == "(" and tokens[first + 1] not in ("select", "with", "values"):
                yield from self._sources(first + 1, tokens.closing[first])
                continue
            place = first + 2 * (tokens[first + 1] == ".")
            after = tokens.closing.get(place, tokens.closing.get(place + 1, place)) + 1
            after += tokens[after] == "as"
            yield place, tokens.name(place if after >= end or _NOT_AN_ALIAS.fullmatch(tokens[after]) else after)

    def _view_at(self, place: int, end: int) -> LockedView | None:
        """Return the view that a FROM clause names at a place."""
        tokens = self._tokens
        name = tokens.name(place)
        is_temporary = means_temporary(self._engine, tokens, place)
        entry = (Schema(self._engine, "temp") if is_temporary else self._schema).entries.get(name)
        if entry is None or entry.kind != "view" or self._definition_of(place) is not None:
            return None
        has_alias = place + 1 < end and tokens[place + 1] != ")" and not _NOT_AN_ALIAS.fullmatch(tokens[place + 1])
        hidden = {tokens.name(at) for at, scope in self._common_tables if place in scope}
        if not is_temporary:
            hidden |= temporary_names(self._engine) & self._schema.entries.keys()
        return LockedView(place, has_alias, entry, is_temporary, hidden)

    def _table_at(self, place: int) -> TableFacts | None:
        """Return None for what PostgreSQL does not lock either: a common table expression, or a function."""
        name = self._tokens.name(place)
        if self._definition_of(place) is not None or name not in self._schema.entries:
            return None
        if means_temporary(self._engine, self._tokens, place):
            return None
        if (stored := self._schema.stored_table(name)) is None:
            raise NotSupportedError(
                f"FOR UPDATE cannot lock the virtual table {name}; select from tables, or name those after OF"
            )
        return self._schema.table(self._engine, stored)

    def _shown_names(self, select: int, end: int, original: str) -> list[str]:
        """Return the names of the columns of a query."""
        from apsw.ext import query_info

        try:
            described = query_info(self._engine, f"{self._prefix} SELECT * FROM ({original})").description
            return [quoted(name) for name, _ in described]
        except apsw.SQLError:  # it refers to the query around it
            names: list[str] = []
            for _, after in self._items(select, self._origin(select, end)):
                name = self._tokens.name(after - 1)
                names.append(f"{name}:{len(names)}" if name in names else name)
            return list(map(quoted, names))

    def _wrap(self, start: int, end: int, original: str, numbers: list[int]) -> None:
        """Make a query a common table, and select from that the rows which have passed through LOCK."""
        tokens = self._tokens
        select = tokens.find(("select",), start, end)
        name = f"quorate_rows_{numbers[0]}"
        hidden = {number: ", ".join(self._hidden_names(number)) for number in numbers}
        if tokens[start - 2] == "exists":
            shown = "1"
            declared = name
        else:
            shown = ", ".join(self._shown_names(select, end, original))
            declared = f"{name} ({shown}, {', '.join(hidden.values())})"
        calls = " AND ".join(f"{LOCK}({number}, {names})" for number, names in hidden.items())
        locking = f"SELECT {shown} FROM {name} WHERE {calls}"
        lead = "," if tokens[start] == "with" else "WITH"
        if (limit := self._limit_with_offset(select, end)) is None:
            tokens.texts[select] = f"{lead} {declared} AS MATERIALIZED ({tokens.texts[select]}"
            tokens.texts[end] = f") {locking} {_FENCE}{tokens.texts[end]}"
        else:  # SQLite computes the rows one by one, until the outer LIMIT has enough
            tokens.texts[select] = f"{lead} {declared} AS NOT MATERIALIZED ({tokens.texts[select]}"
            tokens.texts[limit] = f" {_FENCE}) {locking} {tokens.texts[limit]}"


def _common_tables(tokens: Tokens) -> Iterator[tuple[int, range]]:
    """Yield the place of the name of each common table, and the places at which it hides a stored one."""
    for start in (place for place, word in enumerate(tokens.words) if word == "with"):
        verb = tokens.find(("select", "values", "insert", "replace", "update", "delete"), start)
        scope = range(start, tokens.find((")",), start))
        for place in tokens.level(start, verb):
            if tokens[place] in ("with", "recursive", ","):
                yield place + 1, scope


def is_impatient(text: str) -> bool:
    """Return whether a statement with a locking clause says NOWAIT or SKIP LOCKED."""
    tokens = Tokens(text)
    return any(tokens.has(place, option) for place in range(len(tokens)) for option in _PATIENCES)
