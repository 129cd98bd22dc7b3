"""The sequences that a transaction has locked. Their steps are among its changes, but must outlast a rollback.

As in PostgreSQL, a step belongs to one *life* of its sequence. RESTART, other options and DROP end that life, and a
rollback of these returns to its last position. So the positions for a savepoint are the present ones, traced back
through the later definitions. `kept_steps.py` stores them again.
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypeAlias

import apsw

from quorate.sql.concurrent.row_keys import key_of_named_row
from quorate.sqlbase.core import messages

SEQUENCES: Final = "quorate_sequences"
IDS: Final = "sqlite_sequence"


class SequenceName(NamedTuple):
    """A sequence, or a table with generated ids."""

    # SEQUENCES or IDS.
    home: str
    name: str

    @property
    def table(self) -> str:
        """The table that a transaction has to share before it takes a value."""
        return self.name if self.home == IDS else SEQUENCES

    @property
    def keys(self) -> tuple[str, ...]:
        """Each of them gives it to a branch."""
        if self.home == IDS:
            return (messages.DATABASE, IDS, self.name)
        return (messages.DATABASE, SEQUENCES, key_of_named_row(SEQUENCES, self.name))


class SequencePosition(NamedTuple):
    """The last value, and whether that is used."""

    last: int
    is_called: int = 1


SequencePositions: TypeAlias = dict[SequenceName, SequencePosition]


class _Ended(NamedTuple):
    name: SequenceName
    position: SequencePosition | None


class _Renamed(NamedTuple):
    name: SequenceName
    new_name: SequenceName


def read_positions(engine: apsw.Connection, home: str, name: str | None = None) -> SequencePositions:
    """Return all in SEQUENCES or IDS, or only that of one name."""
    if not engine.table_exists("main", home):
        return {}
    columns = "coalesce(CAST(seq AS INT), 0)" if home == IDS else "last, is_called"
    query = f"SELECT name, {columns} FROM main.{home}"
    rows: Any = engine.execute(query) if name is None else engine.execute(f"{query} WHERE name = ?", (name,))
    return {SequenceName(home, row[0]): SequencePosition(*row[1:]) for row in rows}


def write_position(engine: apsw.Connection, sequence: SequenceName, position: SequencePosition) -> None:
    """Move a sequence that exists."""
    home, name = sequence
    if home == SEQUENCES:
        engine.execute(f"UPDATE main.{home} SET last = ?, is_called = ? WHERE name = ?", (*position, name))
    elif read_positions(engine, home, name):
        engine.execute(f"UPDATE main.{home} SET seq = ? WHERE name = ?", (position.last, name))
    else:
        engine.execute(f"INSERT INTO main.{home} VALUES (?, ?)", (name, position.last))


class OwnSequences:
    """Those of one connection."""

    def __init__(self, engine: apsw.Connection) -> None:
        # Commits positions on a second connection. None in SQLite's dialect, where a rollback undoes everything.
        self.commit_apart: Callable[[SequencePositions], None] | None = None
        # Whether the ids of rows count too. Under the released names they follow SQLite.
        self.includes_ids = False
        self.may_have_moved = False
        self.definitions: list[_Ended | _Renamed] = []
        # What the calls of the running statement have set. SQLite undoes that if it fails.
        self.of_statement: SequencePositions = {}
        self._engine = engine

    def note_call(self, sequence: SequenceName, position: SequencePosition) -> None:
        """Handle `nextval` or `setval`, after it has run in the transaction."""
        if sequence.home == SEQUENCES or self.includes_ids:
            self.may_have_moved = True
            self.of_statement[sequence] = position

    def note_end(self, sequence: SequenceName) -> None:
        """Handle a definition that is about to end the life of a sequence."""
        self.definitions.append(_Ended(sequence, read_positions(self._engine, *sequence).get(sequence)))

    def note_rename(self, sequence: SequenceName, new_name: str) -> None:
        """Handle one that has renamed it."""
        self.definitions.append(_Renamed(sequence, SequenceName(sequence.home, new_name)))

    def positions_for(self, definition_count: int) -> SequencePositions:
        """Return those that count once the later definitions are undone."""
        positions = read_positions(self._engine, SEQUENCES) | read_positions(self._engine, IDS)
        for one in reversed(self.definitions[definition_count:]):
            position = one.position if isinstance(one, _Ended) else positions.pop(one.new_name, None)
            positions.pop(one.name, None)
            if position is not None:
                positions[one.name] = position
        return {name: one for name, one in positions.items() if name.home == SEQUENCES or self.includes_ids}

    def clear(self) -> None:
        """End a transaction."""
        self.may_have_moved = False
        self.definitions.clear()
