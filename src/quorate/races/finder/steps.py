"""Which rows a recorded statement reads and writes, as far as its text and its parameters show.

Nothing here knows the schema. Only an equality with a value narrows a set of rows, so a set may be too large.
"""

import functools
import re
import uuid
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from quorate.races.statements import Reading, first_change
from quorate.sqlbase.core import POSTGRESQL, Tokens
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.tree_search import walk

ANY_TABLE: Final = "*"
_PLACEHOLDER: Final = re.compile(r"%(?:\((\w+)\))?[sbt]|%%")
_LOCAL_VERBS: Final = ("", "begin", "start", "savepoint", "release", "rollback", "commit", "set", "show", "pragma")


class Rows(NamedTuple):
    """Some rows of a table."""

    table: str
    # Column → the values that it can have, as text.
    equal: Mapping[str, frozenset[str]] = {}
    # The columns that are read or assigned; None for all.
    columns: frozenset[str] | None = None
    # Whether they are new, with ids that no other request knows yet.
    has_generated_ids: bool = False

    def may_change(self, read: "Rows") -> bool:
        """Return False if a write of these rows certainly does not affect a read."""
        if ANY_TABLE in (self.table, read.table):
            return True
        if self.table != read.table or (self.has_generated_ids and "id" in read.equal):
            return False
        if self.columns is not None and read.columns is not None and self.columns.isdisjoint(read.columns):
            return False
        return all(not values.isdisjoint(read.equal.get(column, values)) for column, values in self.equal.items())


@dataclass
class Step:
    """A statement, or another use of shared state."""

    line: str
    # Such as "select", "lock" for a locking query, or "update".
    verb: str
    reads: list[Rows] = field(default_factory=list)
    write: Rows | None = None
    # Whether it may do more than these show, as a trigger, a task or a callback of `on_commit` does.
    is_opaque: bool = False
    # Whether it starts code that the test may never run: a task, or such a callback.
    is_deferred: bool = False
    # For an update or a delete: whether it is known to wait for another writer of its row, and then to go on.
    is_read_committed: bool = False
    # Equal for the steps of one transaction.
    transaction: object = field(default_factory=object)
    # For a query: its number of rows, and the integers in its first row that are not ids.
    numbers: tuple[int, ...] = ()
    # For an insert: the id of its first row, as text.
    new_id: str = ""
    # For an update: the line that calls `save`, if a model has such a method.
    saved_by: str = ""
    # For a statement: its text without the values of its parameters.
    text: str = ""
    # When it has ended, by the clock of its test, which may be frozen.
    time_s: float = 0.0
    # For a query: its first rows.
    rows: Sequence[Mapping[str, object]] = ()
    # For a write: the value of each column. That of an expression is the tuple of its constants and parameters.
    assigned: Mapping[str, object] = field(default_factory=dict)
    # For a step that may write: the functions of the application that lead to it; see `Operation`.
    functions: str = ""

    @functools.cached_property
    def name(self) -> str:
        """What stays the same when the same code runs for other rows."""
        return f"{self.line} {self.form} {self.saved_by}"

    @property
    def tables(self) -> set[str]:
        """Those that it reads or writes."""
        return {rows.table for rows in [*self.reads, self.write] if rows}

    @property
    def form(self) -> str:
        """What stays the same when that code also moves."""
        reads = [f"{rows.table}{sorted(rows.equal)}" for rows in self.reads]
        write = self.write and f"{self.write.table}{sorted(self.write.columns or ())}"
        return f"{self.verb} {reads} {write}"


class _Pattern(NamedTuple):
    """`Rows` before the values of the parameters are known."""

    table: str
    equal: dict[str, list[nodes.Term]]
    columns: frozenset[str] | None


class Shape:
    """A statement without the values of its parameters."""

    def __init__(self, sql: str, *, has_parameters: bool) -> None:
        self._text = sql
        self._keys: list[str | int] = []
        if has_parameters:
            sql = _PLACEHOLDER.sub(self._numbered, sql)
        if not self._keys:  # asyncpg has the placeholders of PostgreSQL itself
            self._keys = list(range(sql.count("$")))
        reading = Reading.of(sql, self._keys, POSTGRESQL)
        self._parameters = reading.parameters
        self.verb = reading.verb
        tokens = Tokens(sql, POSTGRESQL)
        self.calls = {tokens.name(place - 1).lower() for place in tokens.closing}
        # To choose an isolation level protects a transaction, as a lock does.
        self.is_local = self.verb in _LOCAL_VERBS and "isolation" not in reading.words
        self._reads: list[_Pattern] = []
        self._write: _Pattern | None = None
        self._is_opaque = False
        self._has_generated_ids = False
        self._assigned: dict[str, list[nodes.Term]] = {}
        if reading.tree is not None:
            self._read_tree(reading.tree, reading.parts)
        elif self.verb in _LOCAL_VERBS:
            self.verb = "lock"
        else:
            self._read_tokens(tokens)

    def _numbered(self, placeholder: re.Match[str]) -> str:
        if placeholder[0] == "%%":
            return "%"
        self._keys.append(placeholder[1] or len(self._keys))
        return f"${len(self._keys)}"

    def _read_tokens(self, tokens: Tokens) -> None:
        if self.verb in ("select", "lock"):
            self._reads = [_Pattern(word, {}, None) for word in _tables_in(tokens)]
            return
        self._is_opaque = True
        if table := first_change(tokens)[1]:
            self._write = _Pattern(table, {}, None)
            self._reads = [_Pattern(word, {}, None) for word in (table, *_tables_in(tokens))]

    def _read_tree(self, tree: nodes.Query | nodes.Change, parts: Sequence[Any]) -> None:
        selects = [part for part in parts if isinstance(part, nodes.Select)]
        has_star = any(isinstance(term, nodes.Star) for select in selects for term, _ in select.items)
        columns = None if has_star else frozenset(part.column for part in parts if isinstance(part, nodes.Reference))
        for select in selects:
            self._reads += _patterns_of(nodes.items_of(select.origin), select.where, columns)
        if not isinstance(tree, nodes.Change):
            return
        if tree.verb == "insert":
            self._assigned = _inserted_values(tree)
            # An upsert may change a row with other values.
            self._write = _Pattern(str(tree.target.origin).lower(), {} if tree.conflicts else self._assigned, None)
            names = tree.target.column_names
            self._has_generated_ids = not tree.conflicts and "id" not in names and bool(names or not tree.rows)
            if tree.conflicts:
                self._reads.append(_Pattern(self._write.table, {}, None))
            return
        target, *others = _patterns_of([tree.target, *nodes.items_of(tree.origin)], tree.where, None)
        self._reads += [target, *others]
        self._assigned = {name: [term] for names, term in tree.assignments for name in names}
        assigned = frozenset(self._assigned)
        kept = {column: terms for column, terms in target.equal.items() if column not in assigned}
        self._write = _Pattern(target.table, kept, assigned or None)

    def step(self, line: str, parameters: Any) -> Step:
        """Return one execution. Without parameters, as for `executemany`, their values are not known."""
        step = Step(line, self.verb, [self._rows(read, parameters) for read in self._reads], is_opaque=self._is_opaque)
        if self._write is not None:
            step.write = self._rows(self._write, parameters)._replace(has_generated_ids=self._has_generated_ids)
        step.text = self._text
        step.assigned = {column: self._assigned_value(terms, parameters) for column, terms in self._assigned.items()}
        return step

    def _rows(self, pattern: _Pattern, parameters: Any) -> Rows:
        equal = {}
        for column, terms in pattern.equal.items():
            values = frozenset(self._value(term, parameters) for term in terms)
            if "" not in values:
                equal[column] = values
        return Rows(pattern.table, equal, pattern.columns)

    def _value(self, term: nodes.Term, parameters: Any) -> str:
        return comparable(self._given(_without_casts(term), parameters))

    def _assigned_value(self, terms: list[nodes.Term], parameters: Any) -> object:
        if len(terms) == 1 and isinstance(term := _without_casts(terms[0]), nodes.Constant | nodes.Parameter):
            return self._given(term, parameters)
        parts = (part for part in walk(terms) if isinstance(part, nodes.Constant | nodes.Parameter))
        return tuple(self._given(part, parameters) for part in parts)

    def _given(self, term: nodes.Term, parameters: Any) -> object:
        """Return the value of a constant or a parameter; `Ellipsis` if it is not known."""
        if isinstance(term, nodes.Constant):
            return term.value
        if isinstance(term, nodes.Parameter):
            key: Any = self._parameters.get(term.number)
            if isinstance(parameters, Mapping):
                return parameters.get(key, ...)
            if isinstance(parameters, Sequence) and isinstance(key, int) and key < len(parameters):
                return parameters[key]
        return ...


def _without_casts(term: nodes.Term) -> nodes.Term:
    while isinstance(term, nodes.Cast):
        term = term.term
    return term


def comparable(value: object) -> str:
    """Return a text that is equal for values that a database may find equal; the empty text if there is no such."""
    if isinstance(value, bool):
        return ""
    if isinstance(value, int):
        return str(int(value))
    if isinstance(value, uuid.UUID):
        return value.hex
    if isinstance(value, str):
        return value.lower().replace("-", "", 4) if len(value) == len(str(uuid.UUID(int=0))) else value.lower()
    return ""


@functools.lru_cache(4096)
def shape_of(sql: str, *, has_parameters: bool) -> Shape:
    """Return the shape of a statement in the spelling of a driver."""
    return Shape(sql, has_parameters=has_parameters)


def _tables_in(tokens: Tokens) -> Iterator[str]:
    for place, word in enumerate(tokens.words):
        if word in ("from", "join") and tokens[place + 1] != "(":
            yield tokens.name(place + 3 if tokens[place + 2] == "." else place + 1).lower()


def _patterns_of(
    items: list[nodes.FromItem], where: nodes.Term | None, columns: frozenset[str] | None
) -> Iterator[_Pattern]:
    conditions = nodes.conjuncts_of(where) if where else []
    for item in items:
        if not isinstance(item.origin, str):
            continue
        names = [item.alias or item.origin, *([""] if len(items) == 1 else [])]
        equal = {}
        for condition in conditions:
            match condition:
                case nodes.Operation("=" | "in", [nodes.Reference(table, column), *choices]) if table in names:
                    equal[column] = choices
                case nodes.Operation("=", [choice, nodes.Reference(table, column)]) if table in names:
                    equal[column] = [choice]
        yield _Pattern(item.origin.lower(), equal, columns)


def _inserted_values(insert: nodes.Change) -> dict[str, list[nodes.Term]]:
    names = insert.target.column_names
    if insert.rows and isinstance(insert.rows.body, nodes.ValueRows) and names:
        return dict(zip(names, map(list, zip(*insert.rows.body.rows, strict=False)), strict=False))
    return {}
