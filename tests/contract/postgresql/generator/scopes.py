"""Random choices, and the names that a place in a statement can use."""

import itertools
from dataclasses import dataclass, replace
from random import Random
from typing import NamedTuple


class Dice(Random):
    def __init__(self, seed):
        super().__init__(seed)
        self.numbers = itertools.count(1)

    def chance(self, share):
        return self.random() < share

    def some(self, items, most):
        """Return between one and `most` different items."""
        return self.sample(items, self.randint(1, min(most, len(items))))

    def times(self, least, most):
        return range(self.randint(least, most))

    def name(self, prefix):
        return f"{prefix}{next(self.numbers)}"


class Forms:
    """The forms that one part of SQL can have. `@forms.add(weight)` adds a function that takes a scope."""

    def __init__(self):
        self._weights = {}

    def add(self, weight):
        def register(form):
            self._weights[form] = weight
            return form

        return register

    def __call__(self, scope, *arguments):
        """Generate one of the forms. A form returns None if the scope lacks something that it needs."""
        while True:
            (form,) = scope.dice.choices(list(self._weights), list(self._weights.values()))
            if (made := form(scope, *arguments)) is not None:
                return made


class Relation(NamedTuple):
    """A table, a view or a query of WITH, with the type of each column. Every table has the key `id`."""

    name: str
    columns: dict
    is_table: bool = False


class Operand(NamedTuple):
    """A column, or another value that terms are built from."""

    sql: object
    type: str
    # The name through which a subquery reaches it, unless the subquery uses that name itself. None if it cannot.
    through: str | None = None


def columns_of(relation, alias=None):
    alias = alias or relation.name
    return tuple(Operand(f"{alias}.{name}", datatype, alias) for name, datatype in relation.columns.items())


@dataclass(frozen=True)
class Scope:
    dice: Dice
    types: tuple
    relations: tuple = ()
    own: tuple = ()
    outer: tuple = ()
    # How deep terms and queries can still be nested.
    term_depth: int = 2
    query_depth: int = 2

    @property
    def tables(self):
        return [one for one in self.relations if one.is_table]

    def any_type(self):
        """Return a type, mostly that of an operand."""
        if self.own and self.dice.chance(0.8):
            return self.dice.choice(self.own).type
        return self.dice.choice(self.types)

    def seeing(self, operands):
        """Return the scope with these as its own operands, without the outer ones that they hide."""
        names = {one.through for one in operands}
        names |= {one.sql.partition(".")[2] for one in operands if isinstance(one.sql, str)}
        return replace(self, own=tuple(operands), outer=tuple(one for one in self.outer if one.through not in names))

    def with_relation(self, relation):
        """Add a relation several times, so that it is likely to be used."""
        others = [one for one in self.relations if one.name != relation.name]
        return replace(self, relations=(*others, relation, relation, relation))

    def for_operand(self):
        return replace(self, term_depth=self.term_depth - 1)

    def for_subquery(self):
        outer = self.outer + tuple(one for one in self.own if one.through)
        return replace(self, own=(), outer=outer, term_depth=1, query_depth=self.query_depth - 1)

    def local(self):
        """Return the scope of a small term without subqueries and outer columns."""
        return replace(self, outer=(), term_depth=1, query_depth=0)
