"""Reports the rollback of a block on another database than the one whose transaction a task follows."""

from collections.abc import Callable

from django.db.backends.base.base import BaseDatabaseWrapper

from quorate.django import internals


class _RollbackWatcher:
    """The functions that wait in the open transaction of one connection, in the order of their arrival."""

    def __init__(self, wrapper: BaseDatabaseWrapper) -> None:
        self.functions: list[Callable[[], None]] = []
        # How many of them precede each savepoint. One that is not listed precedes them all.
        self._counts: dict[str, int] = {}
        internals.watch_transactions(
            wrapper,
            around_commit=self._commit,
            before_rollback=self._roll_back,
            before_rollback_to=self._roll_back_to,
            before_savepoint=self._note_savepoint,
        )

    def _commit(self, commit: Callable[[], None]) -> None:
        commit()  # after a failure, Django rolls back
        self.functions = []
        self._counts = {}

    def _note_savepoint(self, savepoint: str) -> None:
        if self.functions:
            self._counts[savepoint] = len(self.functions)

    def _roll_back(self) -> None:
        self._counts = {}
        self._roll_back_to("")

    def _roll_back_to(self, savepoint: str) -> None:
        count = self._counts.get(savepoint, 0)
        undone = self.functions[count:]
        del self.functions[count:]
        for function in undone:
            function()


def on_rollback(wrapper: BaseDatabaseWrapper, function: Callable[[], None]) -> None:
    """Call a function if the transaction of a connection rolls back, or one of its savepoints that exist now."""
    watcher: _RollbackWatcher | None = vars(wrapper).get("_rollback_watcher")
    if watcher is None:
        watcher = wrapper._rollback_watcher = _RollbackWatcher(wrapper)  # type: ignore[attr-defined]
    watcher.functions.append(function)
