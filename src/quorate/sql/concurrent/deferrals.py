"""The deferrable constraints of a transaction: when it checks them, and which rows are in doubt.

See `sqlbase/core/exclusions.py`. Of two rows that conflict, the triggers report the one that was written later. A row
stays in doubt until the transaction ends, because ROLLBACK TO can bring its conflict back.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Final, cast

import apsw

from quorate.sql.concurrent.spooled_rows import RowidSet
from quorate.sqlbase.core import DEFERS, EXCLUSION_PREFIX, Exclusion, ForeignKey, exclusion_of, folded

ALL: Final = ""
_TRIGGER: Final = "SELECT name, sql FROM main.sqlite_schema WHERE type = 'trigger' AND name = ?"


def reference_name(child: str, columns: Iterable[str]) -> str:
    """Return what stands for a foreign key in `Deferrals.modes`. SQLite does not know its name."""
    return "\0".join([folded(child), *sorted(map(folded, columns))])


class Deferrals:
    """The part of one connection. The engine refers to it."""

    def __init__(self, engine: apsw.Connection) -> None:
        # Whether there is a transaction. Without one, the triggers refuse a conflict at once.
        self.is_open = False
        # What SET CONSTRAINTS has said: a name or ALL → whether it is deferred. It is replaced, and never changed.
        self.modes: Mapping[str, bool] = {}
        # Constraints and rowids, for the end of the transaction and for that of the statement.
        self.late: defaultdict[str, RowidSet] = defaultdict(RowidSet)
        self._soon: defaultdict[str, RowidSet] = defaultdict(RowidSet)
        engine.create_scalar_function(DEFERS, self._note, 3, flags=apsw.SQLITE_INNOCUOUS)  # type: ignore[arg-type]

    def _note(self, name: str, rowid: int, is_deferred: int) -> bool:
        if self.is_open:
            rows = self.late if self.is_deferred(name, default=bool(is_deferred)) else self._soon
            rows[name].add(rowid)
        return self.is_open

    def is_deferred(self, name: str, *, default: bool) -> bool:
        """Return whether a deferrable constraint waits for the commit."""
        return self.modes.get(name, self.modes.get(ALL, default))

    def is_immediate(self, constraint: Exclusion | ForeignKey) -> bool:
        """Return whether each statement has to leave a constraint satisfied."""
        if isinstance(constraint, Exclusion):
            name = constraint.name
        else:
            name = reference_name(constraint.child, (one.name for one in constraint.child_columns))
        return not (constraint.is_deferrable and self.is_deferred(name, default=constraint.is_deferred))

    def check_statement(self, engine: apsw.Connection) -> None:
        """Raise IntegrityError if the latest statement has left a conflict that is not deferred."""
        if self._soon:
            self.check(engine, self.take_due(), with_deferred=False)

    def take_due(self) -> Mapping[str, Iterable[int]]:
        """Return the rows that `check_statement` would check, for a caller whose own statement ends later."""
        rows = dict(self._soon)
        self._soon.clear()
        return rows

    def check(self, engine: apsw.Connection, rows: Mapping[str, Iterable[int]], *, with_deferred: bool) -> None:
        """Raise IntegrityError if one of some rows has a conflict."""
        for name, rowids in rows.items():
            for trigger in engine.execute(_TRIGGER, (EXCLUSION_PREFIX + name,)).fetchall():
                exclusion = exclusion_of(*cast("tuple[str, ...]", trigger))
                is_due = with_deferred or self.is_immediate(exclusion)
                if is_due and any(exclusion.is_broken_by(engine, rowid) for rowid in rowids):
                    raise exclusion.error()

    def clear(self) -> None:
        """End a transaction."""
        self.is_open = False
        self.modes = {}
        self.late.clear()
        self._soon.clear()
