"""The tables and joins of FROM, and the names by which their columns are visible."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import NamedTuple, TypeAlias

from quorate.sql.typed.operands import Value, column_value
from quorate.sqlbase.core import ROWID_NAMES, folded, quoted
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.relations import Relation
from quorate.sqlbase.values import DYNAMIC, INT8, SqlType

ROW_PLACE = "ctid"
"""Statements use it to find a row again, for which the rowid serves as well."""


class Origin(NamedTuple):
    """A column of a source. A hidden one has no place."""

    source: Source
    place: int | None


class Visible(NamedTuple):
    """What the name of a column means. Only a column that a full join has merged has several origins."""

    value: Value
    origins: tuple[Origin, ...]


class Source:
    """A table, a subquery or a function in FROM. The qualifier is the name that SQLite has for it."""

    def __init__(self, name: str, columns: list[Value], relation: Relation | None = None, qualifier: str = "") -> None:
        self.name, self.relation, self.qualifier = folded(name), relation, qualifier
        self.spelled_name = name
        self.columns = columns
        # The table whose rows it has. A copy of a table has its primary key, but not its rowid or its indexes.
        self.original = relation
        # Whether an outer join can make its columns NULL, and whether they need its name before them.
        self.is_optional = self.needs_name = False
        # The conditions of the outer joins that show its rows only where they match.
        self.join_conditions: list[nodes.Term] = []
        # Whether it is a variable whose whole row is NULL, as OLD is in an insert.
        self.is_null = False
        # Its place among the sources of its query, and what FROM says about it.
        self.number = 0
        self.item: nodes.FromItem | None = None
        # That of a table of pg_catalog, for its column `tableoid`.
        self.oid = 0
        self._places: dict[str, list[int]] = {}
        for place, column in enumerate(columns):
            self._places.setdefault(folded(column.name), []).append(place)

    @classmethod
    def of(cls, relation: Relation, name: str, qualifier: str) -> Source:
        """Return a table or a view."""
        return cls(
            name,
            [column_value(one, qualifier, relation.name) for one in relation.columns.values()],
            relation,
            qualifier,
        )

    def shown(self, name: str | None = None) -> list[Visible]:
        """Return the columns with a folded name, or all."""
        found = []
        for place in range(len(self.columns)) if name is None else self._places.get(name, ()):
            value = self.columns[place]
            if self.is_optional:
                value = value._replace(is_nullable=True)
            found.append(Visible(value, (Origin(self, place),)))
        return found

    def hidden(self, name: str) -> list[Visible]:
        """Return the rowid, or what may be a hidden column of a virtual table."""
        if name == "tableoid" and self.oid:
            sql = f"iif({self.columns[0].sql} IS NULL, NULL, {self.oid})"
            return [Visible(Value(sql, SqlType("oid"), name=name), (Origin(self, None),))]
        if self.relation is None:
            return []
        if name == ROW_PLACE and self.relation.is_typed and not self.relation.query:
            free = next((one for one in sorted(ROWID_NAMES) if one not in self.relation.columns), "")
            return [one._replace(value=one.value._replace(name=name)) for one in self.hidden(free)]
        may_be_virtual = not self.relation.is_typed and all(one.type == DYNAMIC for one in self.columns)
        if name not in ROWID_NAMES and not may_be_virtual:
            return []
        sql = f"{quoted(self.qualifier or self.name)}.{quoted(name)}"
        return [Visible(Value(sql, INT8 if name in ROWID_NAMES else DYNAMIC, name=name), (Origin(self, None),))]

    def tables(self) -> Iterator[Source | JoinAlias]:
        """Yield what a qualified name can begin with."""
        yield self

    def with_values(self, convert: Callable[[Value], Value]) -> Source:
        """Return a copy in which the same names mean other values."""
        return Source(self.spelled_name, [convert(one.value) for one in self.shown()], qualifier=self.qualifier)


@dataclass(slots=True)
class JoinAlias:
    """A name for the columns of a join, or for those of its USING. It does not show the tables that they come from."""

    name: str
    columns: list[Visible]

    def shown(self, name: str | None = None) -> list[Visible]:
        """See `Source`."""
        return [one for one in self.columns if name in (None, folded(one.value.name))]

    def tables(self) -> Iterator[Source | JoinAlias]:
        """See `Source`."""
        yield self

    def with_values(self, convert: Callable[[Value], Value]) -> JoinAlias:
        """See `Source`."""
        return JoinAlias(self.name, [one._replace(value=convert(one.value)) for one in self.columns])


@dataclass(slots=True)
class Joined:
    """A join. The columns of USING come first, and hide those with their names in its own two sides."""

    left: Namespace
    right: Namespace
    merged: JoinAlias

    def shown(self, name: str | None = None) -> list[Visible]:
        """See `Source`."""
        merged = self.merged.shown(name)
        hidden = {folded(one.value.name) for one in merged}
        sides = self.left.shown(name) + self.right.shown(name)
        return merged + [one for one in sides if folded(one.value.name) not in hidden]

    def tables(self) -> Iterator[Source | JoinAlias]:
        """See `Source`."""
        yield from self.left.tables()
        yield from self.right.tables()
        if self.merged.name:
            yield self.merged

    def with_values(self, convert: Callable[[Value], Value]) -> Joined:
        """See `Source`."""
        return Joined(self.left.with_values(convert), self.right.with_values(convert), self.merged.with_values(convert))


Namespace: TypeAlias = Source | JoinAlias | Joined
