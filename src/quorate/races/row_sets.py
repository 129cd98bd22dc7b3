"""Sets of rows, described by the values that their columns can have."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final, TypeAlias

from quorate.races.shapes import TableShape, comparable

Possible: TypeAlias = dict[str, frozenset[object]]
"""Column → its possible values other than NULL. A column that is missing can have any value."""

# More rows than this are described together, so that a conflict stays cheap to find.
_SEPARATE_COUNT_MAX: Final = 50


def both(one: Possible, other: Possible) -> Possible:
    """Return the rows that are in two sets."""
    return one | other | {column: one[column] & other[column] for column in one.keys() & other.keys()}


def either(sets: list[Possible]) -> Possible:
    """Return a set with the rows of one or more sets."""
    known = [column for column in sets[0] if all(column in one for one in sets)]
    return {column: frozenset().union(*(one[column] for one in sets)) for column in known}


@dataclass(eq=False)
class RowImage:
    """One or more rows."""

    values: Possible = field(default_factory=dict)
    # For a new row: the column whose value the database has chosen. In another order it may choose another one.
    drawn: str = ""
    # The columns by which a card names the row.
    key: tuple[str, ...] = ()


@dataclass(eq=False)
class RowFilter:
    """The rows that a statement looks for, whether they exist or not. So a phantom matches too."""

    values: Possible = field(default_factory=dict)
    # Whether all its ids were already taken, so that no further row can get one of them.
    has_taken_ids: bool = False

    def matches(self, row: RowImage) -> bool:
        """Return False only if the row is certainly not one of them."""
        for column, wanted in self.values.items():
            if column == row.drawn:
                if self.has_taken_ids and wanted.isdisjoint(row.values.get(column, ())):
                    return False
            elif wanted.isdisjoint(row.values.get(column, wanted)):
                return False
        return True


def merged(rows: list[RowImage]) -> list[RowImage]:
    """Return a short list with at least the same rows."""
    if len(rows) <= _SEPARATE_COUNT_MAX:
        return rows
    return [
        RowImage(either([row.values for row in rows if row.drawn == drawn]), drawn, rows[0].key)
        for drawn in sorted({row.drawn for row in rows})
    ]


class KnownRows:
    """Each row that a table has had in this run, with each value that it has had.

    Nothing is ever removed. So it covers what any transaction can see, whatever its snapshot and whether others
    commit. It tells that `WHERE id = 1` and `WHERE name = 'bob'` are different rows, without a query to the database,
    which could take locks or fail.
    """

    def __init__(self, shape: TableShape, fixtures: Iterable[Mapping[str, object]]) -> None:
        self.shape = shape
        self.rows: list[RowImage] = []
        for row in fixtures:
            values = {name.lower(): comparable(value, shape.kinds.get(name.lower())) for name, value in row.items()}
            self.rows.append(RowImage({name: value for name, value in values.items() if value is not None}))
        self.taken_ids = {value for row in self.rows for value in row.values.get(shape.id_column, ())}

    def forget(self) -> None:
        """Handle a write whose rows are not known. From now on the table may have any row."""
        self.rows = [RowImage()]
        self.release_ids()

    def release_ids(self) -> None:
        """Handle that rows may have been deleted."""
        if self.shape.reuses_ids:
            self.taken_ids.clear()

    def filter(self, values: Possible) -> RowFilter:
        """Return the filter for some rows."""
        return RowFilter(values, self.taken_ids.issuperset(values.get(self.shape.id_column, ())))

    def find(self, values: Possible) -> list[tuple[RowImage, RowImage]]:
        """Return each row that may match, with what it is if it does."""
        found = filter(self.filter(values).matches, self.rows)
        return [(row, RowImage(both(row.values, values), row.drawn, self.shape.primary_key)) for row in found]
