"""Finds the rows that a parsed statement reads, locks and writes. Where it cannot tell, it names more."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeAlias

from quorate.races.row_sets import KnownRows, Possible, RowFilter, RowImage, both, either, merged
from quorate.races.shapes import KINDS, comparable
from quorate.sqlbase.syntax import nodes

_Assigned: TypeAlias = dict[str, frozenset[object] | None]
"""Column → its new value, or None if that is not known."""


@dataclass
class _Source:
    """A table in FROM, and the conditions without which one of its rows cannot affect the result."""

    item: nodes.FromItem
    known: KnownRows
    conditions: list[nodes.Term]
    values: Possible = field(default_factory=dict)

    def column_of(self, term: nodes.Term) -> str:
        """Return the comparable column of this table that a term is, or the empty name."""
        if not isinstance(term, nodes.Reference) or term.table not in ("", self.item.alias or self.item.origin):
            return ""
        column = term.column.lower()
        return column if column in self.known.shape.kinds else ""


def table_of(item: nodes.FromItem) -> str:
    """Return the name of a table or function in FROM; the empty name for a subquery."""
    if isinstance(item.origin, nodes.FunctionCall):
        return item.origin.name.lower()
    return item.origin.lower() if isinstance(item.origin, str) else ""


class RowUse:
    """The rows of one statement, by table. Its writes are also added to the known rows."""

    def __init__(self, known: Mapping[str, KnownRows], parameters: Mapping[int, object]) -> None:
        self._known = known
        self._parameters = parameters
        self.reads: defaultdict[str, list[RowFilter]] = defaultdict(list)
        # The rows for whose locks it may wait, also in the checks of keys.
        self.waits: defaultdict[str, list[RowFilter]] = defaultdict(list)
        self.locks: defaultdict[str, list[RowImage]] = defaultdict(list)
        # Each row before and after its change.
        self.writes: defaultdict[str, list[RowImage]] = defaultdict(list)
        # The tables in which it may free an id for a later insert.
        self.freed: set[str] = set()
        self._inserted: list[RowImage] = []

    def add(self, tree: nodes.Query | nodes.Change, parts: Sequence[Any], *, is_locking: bool) -> None:
        """Add the rows of a statement with its `parts`. Call it again after a wait, in which rows may have appeared."""
        narrowed: dict[int, Possible] = {}
        if not any(isinstance(one, nodes.CommonTable) and one.name.lower() in self._known for one in parts):
            for part in parts:
                if isinstance(part, nodes.Select):
                    narrowed |= self._narrow(part.origin, part.where)
                elif isinstance(part, nodes.Change) and part.verb != "insert":
                    origin = nodes.Join(part.target, part.origin) if part.origin else part.target
                    narrowed |= self._narrow(origin, part.where)
        target = tree.target if isinstance(tree, nodes.Change) else None
        for item in parts:
            if isinstance(item, nodes.FromItem) and item is not target and (table := table_of(item)):
                values = narrowed.get(id(item), {})
                self.reads[table].append(self._filter(table, values))
                if is_locking:
                    self._lock(table, values)
        if isinstance(tree, nodes.Change):
            table = table_of(tree.target)
            if tree.verb == "insert":
                self._insert(table, tree)
            else:
                self._change(table, narrowed.get(id(target), {}), self._assigned(table, tree.assignments))

    def learn_ids(self, tree: nodes.Change, returned: Sequence[Sequence[Any]]) -> None:
        """Take the ids of the inserted rows from RETURNING, so that later statements on them stay apart."""
        if tree.conflicts or not returned or not self._inserted or not all(row.drawn for row in self._inserted):
            return
        known = self._known[table_of(tree.target)]
        names: list[str] = []
        for term, _ in tree.returning:
            if isinstance(term, nodes.Star):
                names += known.shape.columns
            else:
                names.append(term.column.lower() if isinstance(term, nodes.Reference) else "")
        if (column := known.shape.id_column) in names:
            ids = frozenset(row[names.index(column)] for row in returned)
            if all(type(one) is int for one in ids):
                known.taken_ids |= ids
                for row in self._inserted:
                    row.values[column] = ids

    # -- conditions --------

    def _narrow(self, origin: nodes.FromItem | nodes.Join | None, where: nodes.Term | None) -> dict[int, Possible]:
        """Return the rows that matter in each table of a FROM, by the `id` of its item.

        A table without a condition of its own is limited to the partners of a table that has one. That is safe
        because whatever gives that table another partner conflicts with the statement anyway.
        """
        sources = list(self._sources(origin, [where] if where else []))
        for source in sources:
            source.values = self._allowed(source, nodes.Operation("and", source.conditions))
        limited = [one for one in sources if one.values]
        for partner in limited:
            for source in sources:
                if not source.values and (values := self._partners(source, partner)):
                    source.values = values
                    limited.append(source)
        return {id(one.item): one.values for one in sources}

    def _sources(self, origin: nodes.FromItem | nodes.Join | None, conditions: list[nodes.Term]) -> Iterator[_Source]:
        if isinstance(origin, nodes.FromItem):
            if isinstance(origin.origin, str) and table_of(origin) in self._known and not origin.column_names:
                yield _Source(origin, self._known[table_of(origin)], conditions)
        elif origin and not (origin.using or origin.is_natural or origin.alias):  # these rename or merge columns
            joined = [*conditions, origin.condition] if origin.condition else conditions
            yield from self._sources(origin.left, joined if origin.kind in ("inner", "right") else conditions)
            yield from self._sources(origin.right, joined if origin.kind in ("inner", "left") else conditions)

    def _partners(self, source: _Source, partner: _Source) -> Possible:
        for term in nodes.conjuncts_of(nodes.Operation("and", source.conditions)):
            if isinstance(term, nodes.Operation) and term.name == "=":
                for left, right in (term.operands, term.operands[::-1]):
                    own = source.column_of(left)
                    other = partner.column_of(right)
                    if own and other and source.known.shape.kinds[own] == partner.known.shape.kinds[other]:
                        rows = [row.values for _, row in partner.known.find(partner.values)]
                        if all(other in row for row in rows):
                            return {own: frozenset().union(*(row[other] for row in rows))}
        return {}

    def _allowed(self, source: _Source, term: nodes.Term) -> Possible:
        """Only equality counts. It never holds for NULL, so it also holds for no row that an outer join has added."""
        match term:
            case nodes.Operation("and", operands):
                values: Possible = {}
                for operand in operands:
                    values = both(values, self._allowed(source, operand))
                return values
            case nodes.Operation("or", operands):
                return either([self._allowed(source, one) for one in operands])
            case nodes.Operation("=", [left, right]):
                return self._among(source, left, [right]) or self._among(source, right, [left])
            case nodes.Operation("in", [left, *choices]):
                return self._among(source, left, choices)
            case nodes.Quantified("=", left, nodes.Operation("array", choices), is_all=False):
                return self._among(source, left, choices)
        return {}

    def _among(self, source: _Source, term: nodes.Term, choices: list[nodes.Term]) -> Possible:
        column = source.column_of(term)
        values = [self._value(one, source.known.shape.kinds.get(column)) for one in choices]
        if not column or None in values:
            return {}
        return {column: frozenset().union(*filter(None, values))}

    def _value(self, term: nodes.Term, kind: str | None) -> frozenset[object] | None:
        if isinstance(term, nodes.Constant):
            return comparable(term.value, kind)
        if isinstance(term, nodes.Parameter) and term.number in self._parameters:
            return comparable(self._parameters[term.number], kind)
        if isinstance(term, nodes.Cast) and KINDS.get(term.type.name) == kind:
            value = self._value(term.term, kind)
            if all(len(str(one)) <= length for one in value or () for length in term.type.modifiers):
                return value
        return None

    # -- writes --------

    def _filter(self, table: str, values: Possible) -> RowFilter:
        return self._known[table].filter(values) if table in self._known else RowFilter()

    def _lock(self, table: str, values: Possible) -> None:
        self.waits[table].append(self._filter(table, values))
        if table in self._known:
            self.locks[table] += merged([row for _, row in self._known[table].find(values)])
        else:
            self.locks[table].append(RowImage())

    def _assigned(self, table: str, assignments: nodes.Assignments) -> _Assigned:
        shape = self._known[table].shape
        assigned: _Assigned = {}
        for names, term in assignments:
            for name in map(str.lower, names):
                assigned[name] = self._value(term, shape.kinds.get(name)) if len(names) == 1 else None
        return assigned

    def _insert(self, table: str, tree: nodes.Change) -> None:
        known = self._known[table]
        if not self._inserted:
            self._inserted = merged(list(self._new_rows(known, tree)))
            known.rows += self._inserted
        for row in self._inserted:
            self._write(table, RowImage(dict(row.values), row.drawn, row.key), set(known.shape.columns))
            for conflict in tree.conflicts:
                for key in known.shape.unique_keys if conflict.assignments else ():
                    if row.drawn not in key.columns:
                        self._change(table, _part(row, key.columns), self._assigned(table, conflict.assignments))

    def _new_rows(self, known: KnownRows, tree: nodes.Change) -> Iterator[RowImage]:
        shape = known.shape
        names = [name.lower() for name in tree.target.column_names]
        if tree.rows and not names:
            if shape.generated:  # SQLite skips these in VALUES, and PostgreSQL does not
                yield RowImage()
                return
            names = shape.columns
        lists = tree.rows.body.rows if tree.rows and isinstance(tree.rows.body, nodes.ValueRows) else [[]]
        for terms in lists:
            given = dict(zip(names, terms, strict=False))
            values = {name: self._value(term, shape.kinds.get(name)) for name, term in given.items()}
            is_drawn = (
                shape.id_column not in names
                or values.get(shape.id_column) == frozenset()
                or given.get(shape.id_column) == nodes.Operation("default", [])
            )
            drawn = shape.id_column if is_drawn else ""
            certain = {name: value for name, value in values.items() if value is not None and name != drawn}
            yield RowImage(certain, drawn, shape.primary_key)

    def _change(self, table: str, values: Possible, assigned: _Assigned) -> None:
        """Update some rows, or delete them if nothing is assigned. Follow the actions of foreign keys."""
        changes = [(table, values, assigned)]
        for change in changes:
            for following in self._change_one_table(*change):
                if following not in changes:
                    changes.append(following)

    def _change_one_table(
        self, table: str, values: Possible, assigned: _Assigned
    ) -> Iterator[tuple[str, Possible, _Assigned]]:
        known = self._known[table]
        shape = known.shape
        columns = {*assigned, *shape.generated} if assigned else set(shape.columns)
        self.reads[table].append(known.filter(values))
        self.waits[table].append(known.filter(values))
        old_rows = []
        new_rows = []
        for stored, old in known.find(values):
            old_rows.append(old)
            if assigned:
                if stored.drawn in assigned:
                    stored.drawn = ""
                new = {name: value for name, value in (old.values | assigned).items() if value is not None}
                new_rows.append(RowImage(new, stored.drawn, old.key))
                stored.values = either([stored.values, new])
        for row in merged(old_rows) + merged(new_rows):
            self._write(table, row, columns)
        if old_rows and shape.id_column in columns and shape.reuses_ids:
            known.release_ids()
            self.freed.add(table)
        for child, other in self._known.items() if old_rows else ():
            for key in other.shape.parent_keys:
                targets = key.parent_columns or shape.primary_key
                if key.parent == table and key.has_action and columns.intersection(targets or columns):
                    parents = either([row.values for row in old_rows])
                    children = self._carried(parents, table, child, zip(targets, key.columns, strict=False))
                    yield child, children, {}  # this covers SET NULL too, because NULL matches no filter
                    if assigned or key.sets_default:
                        yield child, children, dict.fromkeys(key.columns)

    def _write(self, table: str, row: RowImage, columns: set[str]) -> None:
        shape = self._known[table].shape
        self.locks[table].append(row)
        self.writes[table].append(row)
        for unique in shape.unique_keys:
            is_new_id = row.drawn in unique.columns and row.drawn not in row.values
            if not is_new_id and (columns.intersection(unique.columns) or not unique.is_plain):
                self.waits[table].append(self._filter(table, _part(row, unique.columns)))
        # PostgreSQL checks even an unchanged foreign key, if the transaction has written the row before.
        for key in shape.parent_keys:
            parents: Possible = {}
            if key.parent in self._known:
                targets = key.parent_columns or self._known[key.parent].shape.primary_key
                parents = self._carried(row.values, table, key.parent, zip(key.columns, targets, strict=False))
            self.waits[key.parent].append(self._filter(key.parent, parents))

    def _carried(self, values: Possible, table: str, other: str, pairs: Iterator[tuple[str, str]]) -> Possible:
        """Return the rows at the other end of a foreign key."""
        kinds = self._known[table].shape.kinds
        other_kinds = self._known[other].shape.kinds
        return {far: values[near] for near, far in pairs if near in values and kinds[near] == other_kinds.get(far)}


def _part(row: RowImage, columns: Sequence[str]) -> Possible:
    return {column: row.values[column] for column in columns if column in row.values}
