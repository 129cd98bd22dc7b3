"""Exclusion constraints and deferrable unique ones, which SQLite lacks.

Triggers check each written row. A replay runs no triggers, so it runs their query for the rows of its log. The index
that has the constraint's name has the parts that must be equal, and writers lock its entries as if it were unique.
"""

from functools import lru_cache
from typing import Final, NamedTuple

import apsw

from quorate.base.common.sql_errors import IntegrityError
from quorate.sqlbase.core.error_codes import with_code
from quorate.sqlbase.core.tokens import Tokens

EXCLUSION_PREFIX: Final = "quorate_exclude_insert_"
"""Before the name of a constraint: that of its trigger for new rows."""
DEFERS: Final = "quorate_defers"
"""The function by which a trigger asks whether the connection will check a row later."""


class Exclusion(NamedTuple):
    """A constraint that no two rows may conflict in."""

    name: str
    # Has a result if the row with the rowid ?1 has a conflict.
    query: str
    # The names in the query.
    words: frozenset[str]
    is_deferrable: bool
    is_deferred: bool
    message: str

    def is_broken_by(self, engine: apsw.Connection, rowid: int) -> bool:
        """Return whether a row exists and has a conflict."""
        return bool(engine.execute(self.query, (rowid,)).fetchall())

    def error(self) -> Exception:
        """Return the error that its triggers have."""
        return with_code(IntegrityError(self.message), apsw.SQLITE_CONSTRAINT_TRIGGER)


@lru_cache(256)
def exclusion_of(trigger: str, definition: str) -> Exclusion:
    """Read a trigger: `WHEN EXISTS (query) BEGIN SELECT RAISE(ABORT, message) [WHERE NOT DEFERS(…, is_deferred)]`."""
    tokens = Tokens(definition)
    end = tokens.closing[start := tokens.find(("(",))]
    for place in range(start, end):
        if tokens.has(place, "new ."):
            tokens.texts[place : place + 3] = [" ?1", "", ""]
        elif tokens.has(place, "select _rowid_ as"):  # outside of the trigger, a temporary table could hide its own
            origin = next(at for at in tokens.level(place) if tokens[at] == "from" and tokens[at - 1] != "distinct")
            tokens.texts[origin] += " main."
    is_deferrable = DEFERS in tokens.words[end:]
    return Exclusion(
        trigger.removeprefix(EXCLUSION_PREFIX),
        tokens.text(start + 1, end) + " LIMIT 1",
        frozenset(map(tokens.name, range(start, end))),
        is_deferrable,
        is_deferred=is_deferrable and tokens.has(len(tokens) - 4, "1 ) ; end"),
        message=tokens.spelled(tokens.words.index("abort", end) + 2),
    )
