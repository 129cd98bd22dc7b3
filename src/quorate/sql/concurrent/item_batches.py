"""Runs the items of `executemany` in batches, with the outcome of running them one by one."""

import sqlite3
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

import apsw

_ITEM_COUNT: Final = 1_000
_OF_ONE_ITEM: Final = (
    apsw.ConstraintError,
    apsw.MismatchError,
    apsw.SQLError,
    apsw.BindingsError,
    sqlite3.IntegrityError,
    sqlite3.ProgrammingError,
    KeyError,
    OverflowError,
)


class ItemBatches:
    """One call. `run` returns the number of changed rows; `was_undone` tells whether a failed one has left nothing."""

    def __init__(self, run: Callable[[Sequence[Any]], int], was_undone: Callable[[], bool]) -> None:
        self.changed_count = 0
        self._run, self._was_undone = run, was_undone
        self._waiting: list[Any] = []

    def run_all(self, items: Iterable[Any]) -> None:
        """Run all items, or those before an error."""
        try:
            for item in items:
                self._waiting.append(item)
                if len(self._waiting) >= _ITEM_COUNT:
                    self.flush()
        except Exception:
            self.flush()
            raise
        self.flush()

    def flush(self) -> None:
        """Run the items so far. That is also needed when their generator uses the connection."""
        items, self._waiting = self._waiting, []
        if items:
            self._run_some(items)

    def _run_some(self, items: list[Any]) -> None:
        try:
            self.changed_count += self._run(items)
        except _OF_ONE_ITEM:
            if len(items) == 1 or not self._was_undone():
                raise
        else:
            return
        self._run_some(items[: len(items) // 2])
        self._run_some(items[len(items) // 2 :])
