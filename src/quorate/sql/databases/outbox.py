"""Keeps the commands of services with the transaction of SQLite that they belong to.

SQLite tells a virtual table about savepoints and rollbacks. So a command is added through a statement on one. The
statement changes no row, but takes the turn and commits as any write does.
"""

# The names of the methods are those of apsw.
# ruff: noqa: N802

from typing import Any, Final

import apsw

from quorate.sql.databases.keys import Step

_TABLE: Final = "quorate_outbox"
ADD: Final = f"DELETE FROM main.{_TABLE}"
"""The statement that adds `Outbox.waiting` to the transaction."""


class Outbox:
    """The module, its only table, and the cursor of that table."""

    def __init__(self, engine: apsw.Connection, steps: list[Step]) -> None:
        self.waiting: list[Step] = []
        self._steps = steps
        # For each savepoint, the number of steps before it.
        self._counts: dict[int, int] = {}
        engine.create_module(_TABLE, self, iVersion=2, eponymous_only=True)  # type: ignore[arg-type]

    def Connect(self, *_args: object) -> tuple[str, Any]:
        """Return the table."""
        return "CREATE TABLE x (unused)", self

    def Open(self) -> Any:
        """Return the cursor."""
        return self

    def Filter(self, *_args: object) -> None:
        """Add the waiting steps, when the statement runs."""
        self._steps += self.waiting
        self.waiting.clear()

    def Eof(self) -> bool:
        """Return True: the table has no rows."""
        return True

    def Savepoint(self, level: int) -> None:
        """Note a savepoint."""
        self._counts[level] = len(self._steps)

    def Release(self, level: int) -> None:
        """Forget a savepoint and the later ones."""
        self._counts = {kept: count for kept, count in self._counts.items() if kept < level}

    def RollbackTo(self, level: int) -> None:
        """Take back the steps after a savepoint. An unknown one is older than the first step."""
        del self._steps[self._counts.get(level, 0) :]
        self.Release(level + 1)

    def Begin(self) -> None:
        """Forget the savepoints of earlier transactions."""
        self._counts.clear()

    def Rollback(self) -> None:
        """Take back all steps."""
        self._steps.clear()

    def _ignore(self, *_args: object) -> None:
        pass

    BestIndex = Close = Disconnect = Sync = Commit = _ignore
