"""How SQLite can compute a value by itself."""

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple, TypeAlias

Doubts: TypeAlias = tuple[str, ...]
"""Conditions on a row. If one of them is true, only the exact text has the right value."""
Peek: TypeAlias = Callable[[Callable[[Any], Any]], Any]
"""Returns a function of a constant, or None if the constant is NULL or invalid. The statement then assumes it."""


class Units(NamedTuple):
    """A decimal as the integer of its digits."""

    sql: str
    scale: int
    # SQL for the number of places that the decimal shows. It is at most the scale.
    places: str
    # No absolute value is higher.
    bound: int
    doubts: Doubts = ()

    @property
    def all_doubts(self) -> Doubts:
        """Its doubts, and that of an overflow. After one, all arithmetic of SQLite gives floats."""
        if self.bound < 2**63:
            return self.doubts
        return (*self.doubts, f"typeof({self.sql}) = 'real'")


class Native(NamedTuple):
    """A value that is cheap and has no effects, so that its texts can be repeated."""

    # It may be computed in spite of a doubt, so it fails only where the exact text does.
    quick: str
    doubts: Doubts = ()
    exact: str = ""
    is_constant: bool = False
    peek: Peek | None = None
    # Whether it costs no more than a column does.
    is_column: bool = False
    # Whether an index has it as a key, or as a part of an expression or condition.
    is_indexed: bool = False
    # The exact texts of all such parts, for the indexes that name one of its columns.
    index_terms: frozenset[str] = frozenset()
    units: Units | None = None
    # For a timestamp: a cheaper text than `quick`, which may lack the fraction of the second.
    seconds: str = ""
    # For the difference of two times: its length, without doubts. Its `quick` is the exact text.
    microseconds: str = ""
    # For an age: its whole months, unless it has a doubt. Its `quick` is the exact text.
    months: Units | None = None
    # For a local time or a date: the indexed column from which it comes.
    instant: str = ""
    # For a part of a document, also as text: the whole one, and the path for SQLite's operators.
    document: str = ""
    path: str = "$"

    @property
    def guarded(self) -> str:
        """The text that is right for all rows."""
        return unless(self.doubts, self.quick, self.exact)

    @property
    def has_fixed_places(self) -> bool:
        """Whether it is a decimal whose equal values have the same text."""
        return self.units is not None and self.units.places.isdigit()

    def within(self, template: str) -> "Native":
        """Return the same value with some text around each way to compute it."""
        units = self.units and self.units._replace(sql=template.format(self.units.sql))
        quick = template.format(self.quick)
        exact = template.format(self.exact)
        microseconds = self.microseconds and template.format(self.microseconds)
        return Native(quick, self.doubts, exact, units=units, microseconds=microseconds, instant=self.instant)


def plain(sql: str) -> Native:
    """Return a value whose exact text is already quick."""
    return Native(sql, exact=sql)


def merged(groups: Iterable[Doubts]) -> Doubts:
    """Return each doubt once."""
    return tuple(dict.fromkeys(one for group in groups for one in group))


def unless(doubts: Doubts, quick: str, exact: str) -> str:
    """Return a text that chooses for each row."""
    return f"iif({' OR '.join(doubts)}, {exact}, {quick})" if doubts else quick


def derived(quick: str, operands: Iterable[Native], *doubts: str) -> Native:
    """Return a value that is made of the quick texts of others, and so has their doubts too."""
    return Native(quick, merged([*(one.doubts for one in operands), doubts]))
