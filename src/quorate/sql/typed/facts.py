"""What the compiler has found out about the nodes of one tree.

Connections share a parsed tree, and its names mean other things in another schema. So the facts are kept beside the
tree, by the identity of each node. They are known only after the node was compiled.
"""

from collections.abc import Callable, Sequence
from enum import Flag, auto
from typing import Any, Final, NamedTuple

from quorate.sql.typed.namespaces import Origin
from quorate.sql.typed.operands import Value
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.tree_search import children_of, walk
from quorate.sqlbase.values import library, same


class Role(Flag):
    """Why it matters where, when or how often a node is computed."""

    NONE = 0
    COLUMN = auto()
    AGGREGATE = auto()
    WINDOW = auto()
    SET = auto()
    # A function of SQLite or of the application. It may be an aggregate.
    FOREIGN = auto()
    # Each call has another result, but a call whose result is dropped cannot be noticed.
    RANDOM = auto()
    # It reads what an effect can change during the statement.
    READING = auto()
    EFFECT = auto()
    VOLATILE = RANDOM | READING | EFFECT


_VOLATILE: Final = {
    **dict.fromkeys(("random", "gen_random_bytes", "gen_random_uuid", "uuid_generate_v4"), Role.RANDOM),
    **dict.fromkeys(("clock_timestamp", "currval", "lastval"), Role.READING),
    **dict.fromkeys(("nextval", "setval", "set_config", "set_limit", "pg_sleep"), Role.EFFECT),
}


def volatility_of(function: str) -> Role:
    """Return the role that a volatile function has, by its folded name."""
    if function.startswith(("pg_advisory_", "pg_try_advisory_")):
        return Role.EFFECT
    return _VOLATILE.get(function, Role.NONE)


class Mark(NamedTuple):
    """The role of a node, and the `Scope.level` of the query to which it belongs."""

    role: Role
    level: int = 0
    # See `Visible`.
    origins: tuple[Origin, ...] = ()


_UNMARKED: Final = Mark(Role.NONE)


class Facts:
    """See the module. It refers to the nodes that it knows, so that their ids are not used again."""

    def __init__(self, parameters: Sequence[Any], pinned: dict[tuple[int, Callable[[Any], Any]], Any]) -> None:
        # The nodes that a subquery has already computed, by their ids. They compile to its columns.
        self.replaced: dict[int, Value] = {}
        # All roles in the statement so far. Most statements have so few that no tree is ever searched.
        self.roles = Role.NONE
        self.has_volatile = False
        # The text assumes that these pairs of parameters are equal, or that they are not.
        self.equalities: dict[tuple[int, int], bool] = {}
        # See `Unit`.
        self._parameters = parameters
        self._pinned = pinned
        self._marks: dict[int, tuple[object, Mark]] = {}
        self._values: dict[int, tuple[nodes.Term, Value]] = {}

    def note_mark(self, node: object, mark: Mark) -> None:
        """Record the role of a node."""
        self._marks[id(node)] = (node, mark)
        if mark.role not in self.roles:
            self.roles |= mark.role
            self.has_volatile = bool(self.roles & Role.VOLATILE)

    def note_value(self, term: nodes.Term, value: Value) -> None:
        """Record what a term was compiled to."""
        self._values[id(term)] = (term, value)

    def mark(self, node: object) -> Mark:
        """Return the role of a node itself."""
        return self._marks.get(id(node), (node, _UNMARKED))[1]

    def is_compiled(self, term: nodes.Term) -> bool:
        """Return whether a term has a `value`. A row or a range has none of its own."""
        return id(term) in self._values

    def value(self, term: nodes.Term) -> Value:
        """Return what a term was last compiled to."""
        return self._values[id(term)][1]

    def is_marked(self, node: object, roles: Role, level: int | None = None) -> bool:
        """Return whether a node has one of some roles, at one level or at any, and still has to be computed."""
        mark = self.mark(node)
        return bool(mark.role & roles) and level in (None, mark.level) and id(node) not in self.replaced

    def _may_have(self, roles: Role) -> bool:
        return bool(self.roles._value_ & roles._value_)  # the operators of Flag are slow, and every statement asks

    def find(self, tree: object, roles: Role, level: int | None = None) -> list[Any]:
        """Return the nodes of a tree for which `is_marked` holds."""
        if not self._may_have(roles):
            return []
        remaining = walk(tree, lambda node: id(node) in self.replaced)
        return [node for node in remaining if self.is_marked(node, roles, level)]

    def has(self, tree: object, roles: Role, level: int | None = None) -> bool:
        """Return whether `find` finds anything."""
        return bool(self.find(tree, roles, level))

    def volatility(self, tree: object) -> Role:
        """Return the roles of all volatile functions in a tree."""
        roles = Role.NONE
        for node in self.find(tree, Role.VOLATILE):
            roles |= self.mark(node).role
        return roles

    def column_levels(self, tree: object, level_max: int) -> set[int]:
        """Return the levels of the columns that a tree uses, apart from those of its own subqueries."""
        marks = map(self.mark, walk(tree))
        return {one.level for one in marks if one.role is Role.COLUMN and one.level <= level_max}

    def has_for_each_row(self, tree: object, roles: Role, level: int) -> bool:
        """Like `has`, but without the subqueries that use no column from outside, and therefore run only once."""

        def runs_once(node: object) -> bool:
            return isinstance(node, nodes.Subquery) and not self.column_levels(node, level)

        if not self._may_have(roles):
            return False
        remaining = walk(tree, lambda node: id(node) in self.replaced or runs_once(node))
        return any(self.is_marked(node, roles) for node in remaining)

    def is_same(self, first: Any, second: Any) -> bool:
        """Return whether two expressions of one query mean the same, as GROUP BY and DISTINCT require it."""
        if first is second:
            return True
        is_compiled = id(first) in self._values and id(second) in self._values
        if is_compiled and self.value(first).sql == self.value(second).sql:  # as with a cast that changes nothing
            return True
        if isinstance(first, nodes.Parameter) and isinstance(second, nodes.Parameter):
            is_equal = self._parameters[first.number] == self._parameters[second.number]
            return self.equalities.setdefault((first.number, second.number), is_equal)
        given = nodes.Parameter | nodes.Constant
        if isinstance(first, given) and isinstance(second, given):
            return self._given(first) == self._given(second)
        if type(first) is not type(second):
            return False
        if isinstance(first, nodes.Reference):
            return self._identity(first) == self._identity(second)
        parts = children_of(first)
        others = children_of(second)
        if not parts:
            return bool(first == second)
        return len(parts) == len(others) and all(map(self.is_same, parts, others))

    def _given(self, term: nodes.Parameter | nodes.Constant) -> object:
        if isinstance(term, nodes.Constant):
            return library.encode(term.value)
        return self._pinned.setdefault((term.number, same), self._parameters[term.number])

    def _identity(self, reference: nodes.Reference) -> object:
        mark = self.mark(reference)
        return folded(reference.column), mark.level, [(one.source.number, one.place) for one in mark.origins]
