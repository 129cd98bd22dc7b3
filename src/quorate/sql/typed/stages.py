"""Computes one SELECT in several nested ones, in the order in which PostgreSQL computes its clauses.

Inside one SELECT, SQLite chooses when an expression is computed and how often. It computes the select list before it
sorts, and a key of GROUP BY twice. Also, an aggregate or a window function cannot move into a subquery. So each stage
computes some nodes of the tree, and the later stages see those as plain columns.
"""

from collections.abc import Sequence

from quorate.sql.typed.facts import Role
from quorate.sql.typed.operands import Value
from quorate.sql.typed.scopes import UNLIMITED, Rows, Scope
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.tree_search import walk
from quorate.sqlbase.values import INT4


def from_clause(origin: str, scope: Scope) -> str:
    """Return FROM for some sources, with the sets that the select list has called for."""
    origins = [origin] if origin else []
    sets = scope.sets or {}
    if len(sets) > 1:  # they advance together, and the shorter ones end in NULL
        rows = scope.unit.new_alias()
        origins.append(f"json_each(pg_side_by_side({', '.join(sets)})) AS {rows}")
        sets = {f"json_array({rows}.value -> {place})": alias for place, alias in enumerate(sets.values())}
    origins += [f"json_each({call}) AS {alias}" for call, alias in sets.items()]
    return " FROM " + " CROSS JOIN ".join(origins) if origins else ""


class Stages:
    """The stages of one SELECT whose terms were compiled before. `begin` and `end` alternate, and `close` follows."""

    def __init__(self, scope: Scope, origin: str, where: str, terms: object) -> None:
        # The condition of the next stage, with its keyword.
        self.where = where
        self._scope = scope
        self._facts = scope.unit.facts
        self._origin = origin
        # The ids of the nodes that the next stage gets as columns.
        self._inputs: set[int] = set()
        # The nodes that the current stage passes on, each with the place of its column.
        self._passed: list[tuple[nodes.Term, int]] = []
        # The id of a node → the key that it repeats.
        self._keys: dict[int, nodes.Term] = {}
        scope.sets = {}
        for column in self._facts.find(terms, Role.COLUMN, scope.level):
            self._replace(column, self._facts.value(column))

    def share(self, keys: Sequence[nodes.Term], terms: object) -> None:
        """Give each repetition of a volatile key the result of that key. It must precede the first stage."""

        def is_apart(node: object) -> bool:
            return isinstance(node, nodes.Subquery) or self._facts.is_marked(node, Role.AGGREGATE)

        for key in keys:
            if self._facts.has(key, Role.VOLATILE):
                for node in walk(terms, is_apart):
                    if self._facts.is_same(node, key):
                        self._keys.setdefault(id(node), key)

    def begin(self, computed: Sequence[nodes.Term], later: object) -> Rows:
        """Return a query that computes some nodes, and passes on what the later terms need."""
        wanted = {id(self._keys.get(id(one), one)) for one in computed}

        def is_passed(node: object) -> bool:
            return id(node) in self._inputs or id(self._keys.get(id(node), node)) in wanted

        columns: list[Value] = []
        places: dict[object, int] = {}
        self._passed = []
        for node in filter(is_passed, walk(later, is_passed)):
            value = self._scope.value(node)
            identity: object = value.collated
            if self._facts.has(node, Role.VOLATILE) and not self._facts.is_marked(node, Role.SET):
                identity = id(self._keys.get(id(node), node))
            if identity not in places:
                places[identity] = len(columns)
                columns.append(value)
            self._passed.append((node, places[identity]))
        return self.rows(columns or [Value("NULL", INT4)])

    def rows(self, columns: list[Value]) -> Rows:
        """Return a query on the latest stage."""
        return Rows(columns, after=from_clause(self._origin, self._scope) + self.where)

    def end(self, rows: Rows, limit: str = UNLIMITED) -> None:
        """Make the query of `begin`, to which clauses may have been added, the source of the next stage."""
        alias = self._scope.unit.new_alias()
        self.close()
        for node, place in self._passed:
            self._replace(node, self._facts.value(node).renamed(f"{alias}._{place}"))
        self._origin = f"({rows.text()}{limit}) AS {alias}"
        self.where = ""
        self._scope.sets = {}
        self._scope.row_column = f"{alias}._0"

    def compute(self, computed: Sequence[nodes.Term], later: object) -> None:
        """Add a stage without clauses, if there is anything to compute."""
        if computed:
            self.end(self.begin(computed, later))

    def close(self) -> None:
        """Give the nodes their own meaning again. A query around this one may compile them once more."""
        while self._inputs:
            del self._facts.replaced[self._inputs.pop()]

    def _replace(self, node: nodes.Term, value: Value) -> None:
        self._inputs.add(id(node))
        self._facts.replaced[id(node)] = value
