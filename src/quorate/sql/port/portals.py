"""The prepared statements and the portals of a session. A cursor is a portal that DECLARE has made."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final, Generic, NamedTuple, TypeVar

from quorate.sql.port.statements import PortStatement
from quorate.sql.typed.wire.declared_parameters import StoredParameters
from quorate.sql.typed.wire.statements import NO_PARAMETERS, StatementShape
from quorate.sql.typed.wire.values import WireColumn
from quorate.sqlbase.syntax.reader import Reader
from quorate.sqlbase.values import sql_error

T = TypeVar("T")


class DescribedStatement(NamedTuple):
    """A prepared statement, and the types that its client has been promised."""

    statement: PortStatement
    shape: StatementShape


@dataclass
class Portal:
    """A statement with its parameters, and then its result."""

    statement: PortStatement
    parameters: StoredParameters = NO_PARAMETERS
    # None until it runs, if it has not been described.
    columns: Sequence[WireColumn] | None = None
    # For each column. None: all are text.
    binary: Sequence[bool] | None = None
    # None until it runs.
    rows: Iterator[Any] | None = None
    # See `PortStatement.tag`.
    tag: str = ""
    # The number of rows that it has given.
    position: int = 0
    has_failed: bool = False
    # Whether it outlives a commit, and the savepoints that were open at its start; None after that commit.
    is_held: bool = False
    savepoints: Sequence[object] | None = ()
    # Whether the client may rely on `columns`.
    is_promised: bool = True

    @property
    def formats(self) -> Sequence[bool]:
        """Whether each column is binary."""
        return self.binary or [False] * len(self.columns or ())

    def take(self, count: int | None, skipped_count: int = 0) -> Iterator[Any]:
        """Yield some rows, or all that are left."""
        assert self.rows is not None, "it has run"
        if self.has_failed:
            raise sql_error("55000", "the portal cannot be run after its error")
        try:
            for _ in islice(self.rows, skipped_count):
                self.position += 1
            for row in islice(self.rows, count):
                self.position += 1
                yield row
        except Exception:
            self.has_failed = True
            raise


class NameRules(NamedTuple):
    """The limits and the errors of one kind of things."""

    what: str
    count_max: int
    bytes_max: int
    missing_sqlstate: str
    duplicate_sqlstate: str


STATEMENTS: Final = NameRules("prepared statement", 10_000, 16 << 20, "26000", "42P05")
PORTALS: Final = NameRules("cursor", 200, 128 << 20, "34000", "42P03")


class NamedItems(Generic[T]):
    """Things of one kind. The one with the empty name is replaced by the next, and counts towards no limit."""

    def __init__(self, rules: NameRules) -> None:
        self.items: dict[str, T] = {}
        self._rules = rules
        self._sizes: dict[str, int] = {}
        self._total_bytes = 0

    def get(self, name: str) -> T:
        """Return one, or raise PostgreSQL's error."""
        if name not in self.items:
            raise sql_error(self._rules.missing_sqlstate, f'{self._rules.what} "{name}" does not exist')
        return self.items[name]

    def add(self, name: str, item: T, size_bytes: int) -> None:
        """Add one, or raise an error."""
        rules = self._rules
        if name:
            size_bytes += len(name)
            if name in self.items:
                raise sql_error(rules.duplicate_sqlstate, f'{rules.what} "{name}" already exists')
            if len(self._sizes) >= rules.count_max or self._total_bytes + size_bytes > rules.bytes_max:
                limit = f"{rules.count_max} {rules.what}s with {rules.bytes_max >> 20} MiB together"
                raise sql_error("54000", f"a session can have at most {limit}; close some")
            self._sizes[name] = size_bytes
            self._total_bytes += size_bytes
        self.items[name] = item

    def discard(self, *names: str) -> None:
        """Remove some, if they exist."""
        for name in names:
            self.items.pop(name, None)
            self._total_bytes -= self._sizes.pop(name, 0)

    def remove_named_by(self, reader: Reader) -> bool:
        """Run the rest of CLOSE or DEALLOCATE. Return whether it says ALL."""
        is_all = bool(reader.take("all"))
        names = [name for name in self.items if name] if is_all else [reader.name()]
        reader.expect_end()
        for name in names:
            self.get(name)
            self.discard(name)
        return is_all


class CursorMove(NamedTuple):
    """What FETCH or MOVE says."""

    cursor: str
    direction: str
    # None for all rows.
    distance: int | None

    @classmethod
    def read(cls, reader: Reader) -> "CursorMove":
        """Read the statement after its verb."""
        direction = reader.take("next", "prior", "first", "last", "absolute", "relative", "forward", "backward")
        distance: int | None = 1
        if direction in ("absolute", "relative") or reader.word in ("-", "+") or reader.word.isdigit():
            distance = min(reader.integer(), 2**62)
        elif reader.take("all"):
            distance = None
        reader.take("from", "in")
        move = cls(reader.name(), direction, distance)
        reader.expect_end()
        return move

    def rows_of(self, cursor: Portal, *, is_fetch: bool) -> Iterator[Any]:
        """Return the rows that the statement gives or counts."""
        distance = self.distance
        if distance is not None and self.direction in ("first", "absolute"):
            distance -= cursor.position
        repeats_row = distance == 0 and cursor.position > 0
        if self.direction in ("prior", "last", "backward") or (distance or 0) < 0 or (repeats_row and is_fetch):
            raise sql_error("55000", "cursor can only scan forward")
        if repeats_row:
            return iter([()])
        if distance and self.direction in ("absolute", "relative"):
            return cursor.take(1, skipped_count=distance - 1)
        return cursor.take(distance)
