"""The sequences of the serial and identity columns of temporary tables. They need no lock and no request.

A definition is the note of a temporary view, so a rollback undoes it. A position is in memory, so no rollback gives a
value twice. It belongs to one *life* of its sequence. CREATE and RESTART begin a new life, and a rollback of these
returns to the earlier one, as in PostgreSQL.
"""

import itertools
import json
from functools import lru_cache
from typing import Final, NamedTuple

from quorate.sql.concurrent.workspace import Workspace
from quorate.sql.typed.sequences import SequenceRow, exhausted
from quorate.sqlbase.core import Tokens, quoted
from quorate.sqlbase.syntax.reader import unsupported
from quorate.sqlbase.syntax.schema_model import NamedDefinition
from quorate.sqlbase.syntax.schema_texts import INTERNAL, note_after, noted
from quorate.sqlbase.values import sql_error

_PREFIX: Final = f"{INTERNAL}temporary_sequence_"


class _Definition(NamedTuple):
    life: int
    # With a position that counts until the first step of that life.
    row: SequenceRow


def _view(name: str) -> str:
    return _PREFIX + name.encode().hex()


@lru_cache(256)
def _definition(view_text: str) -> _Definition:
    note = note_after(Tokens(view_text), 2, NamedDefinition)
    assert note is not None, "only `statements_for` makes such a view"
    life, *fields = map(json.loads, note.values)
    return _Definition(life, SequenceRow(*fields))


def _definitions(space: Workspace) -> dict[str, _Definition]:
    entries = space.schema_of("temp").entries if space.has_temporary else {}
    found = (_definition(entry.sql) for name, entry in entries.items() if name.startswith(_PREFIX))
    return {one.row.name: one for one in found}


def _next_value(row: SequenceRow) -> int:
    value = row.last + row.increment if row.is_called else row.last
    if row.lowest <= value <= row.highest:
        return value
    if not row.cycles:
        raise exhausted(row.name)
    return row.lowest if row.increment > 0 else row.highest


class TemporarySequences:
    """Those of one connection."""

    def __init__(self) -> None:
        self._lives = itertools.count()
        # For each life: the last value, and whether that is used.
        self._positions: dict[int, tuple[int, bool]] = {}
        # The names that no stored table uses, each with the schemas for which that is known.
        self._unambiguous: dict[str, tuple[bytes, int]] = {}

    def rows(self, space: Workspace) -> dict[str, SequenceRow]:
        """Return all by their names."""
        return {name: self._current(one) for name, one in _definitions(space).items()}

    def _current(self, definition: _Definition) -> SequenceRow:
        life, row = definition
        last, is_called = self._positions.get(life, (row.last, row.is_called))
        return row._replace(last=last, is_called=is_called)

    def statements_for(self, space: Workspace, name: str, row: SequenceRow | None, *, restarts: bool) -> list[str]:
        """Return what creates or replaces a sequence, or for None drops it."""
        known = _definitions(space)
        if not space.has_definitions:  # no rollback can bring another life back
            lives = {one.life for one in known.values()}
            self._positions = {life: position for life, position in self._positions.items() if life in lives}
        self._unambiguous.clear()
        statements = [f"DROP VIEW temp.{quoted(_view(name))}"] if name in known else []
        if row is not None:
            life = known[name].life if name in known and not restarts else next(self._lives)
            note = NamedDefinition(row.name, tuple(map(json.dumps, (life, *row))))
            statements.append(f"CREATE TEMP VIEW {noted(_view(row.name), note)} AS SELECT 1 WHERE 0")
        return statements

    def step(self, space: Workspace, name: str, position: tuple[int, ...]) -> int | None:
        """Run `nextval`, or `setval` for a position. Return None if no temporary sequence has the name."""
        if (definition := _definitions(space).get(name)) is None:
            return None
        self._refuse_stored_users(space, name)
        row = self._current(definition)
        value, is_called = position or (_next_value(row), True)
        if not row.lowest <= value <= row.highest:
            raise sql_error("22003", f'setval: value {value} is out of bounds for sequence "{name}"')
        self._positions[definition.life] = (value, bool(is_called))
        return value

    def _refuse_stored_users(self, space: Workspace, name: str) -> None:
        """A default has only the name of its sequence, which another connection may have given to a stored one."""
        schemas = (space.head.schema, space.definition_count)
        if self._unambiguous.get(name) != schemas:
            for entry in space.schema.listing.mentioning("nextval", "table"):
                if any(spelled in entry.sql for spelled in (f"'{name}'", f".{name}'", f"{quoted(name)}'")):
                    what = f'the sequence "{name}" for both a temporary table and the permanent "{entry.name}"'
                    raise unsupported(what, "give that table a permanent sequence, or create the temporary table again")
            self._unambiguous[name] = schemas
