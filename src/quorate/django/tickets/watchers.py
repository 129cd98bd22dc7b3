"""Follows the transactions of a connection, for which Django has no signals.

A connection counts *ticks*: one for each transaction and each savepoint that it begins. What happens at a tick is
undone by a rollback to a savepoint with that tick or an earlier one.

Django's connections belong to threads, so a coroutine cannot see the transaction in which `sync_to_async` writes its
rows. But asgiref carries context variables between threads and coroutines, in both directions. So each tick is also
stored in the context. A coroutine then knows the transactions that it or its callers have begun. It does not know
those of other coroutines, nor their savepoints, although these use the same connection.
"""

import contextvars
import threading
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from django.db import connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from quorate.django import internals
from quorate.django.tickets import hooks
from quorate.django.tickets.outbox import DjangoOutbox


class _Waiting(NamedTuple):
    tick: int
    function: Callable[[], None]


class TransactionWatcher:
    """Wraps some methods of one DatabaseWrapper. `postpone`, `on_rollback` and `is_open_at` are for any thread."""

    def __init__(self, wrapper: BaseDatabaseWrapper) -> None:
        self.wrapper = wrapper
        self.outbox: DjangoOutbox | None = None
        self.tick = 0
        self._lock = threading.Lock()
        # The first tick of the open transaction. None once nothing can join that transaction from a coroutine.
        self._begun_at: int | None = None
        # A savepoint that is not listed is older than this object.
        self._savepoint_ticks: dict[str, int] = {}
        self._postponed: list[_Waiting] = []
        self._undoings: list[_Waiting] = []
        internals.watch_transactions(
            wrapper,
            before_begin=self._begin,
            around_commit=self._commit,
            around_hooks=hooks.run_hooks,
            before_rollback=self._roll_back,
            before_rollback_to=self._roll_back_to,
            before_savepoint=self._note_savepoint,
        )

    def is_open_at(self, tick: int) -> bool:
        """Return whether a tick belongs to the open transaction."""
        begun_at = self._begun_at
        return begun_at is not None and tick >= begun_at

    def postpone(self, function: Callable[[], None], tick: int) -> bool:
        """Call a function before the commit, on the connection's thread. Return False if that is too late."""
        with self._lock:
            if is_open := self.is_open_at(tick):
                self._postponed.append(_Waiting(tick, function))
        return is_open

    def on_rollback(self, function: Callable[[], None], tick: int) -> None:
        """Call a function if a rollback undoes a tick."""
        with self._lock:
            self._undoings.append(_Waiting(tick, function))

    def note_open_transaction(self) -> None:
        """Handle a transaction that has begun without `atomic`, or before this object."""
        if self._begun_at is None:
            self._begun_at = self.tick

    def catch_up(self) -> None:
        """Call the postponed functions now, unless a savepoint has begun since. So later tasks do not pass them."""
        with self._lock:
            if any(waiting.tick != self.tick for waiting in self._postponed):
                return
            postponed = self._postponed
            self._postponed = []
        for waiting in postponed:
            waiting.function()

    def prepare_commit(self) -> None:
        """Call the postponed functions, and give the hooks that publish their tickets. It may be repeated."""
        with self._lock:
            self._begun_at = None
            postponed = self._postponed
            self._postponed = []
        hooks.wrap_proved(self.wrapper)
        if postponed or hooks.has_unprepared(self.wrapper):
            with transaction.atomic(self.wrapper.alias, savepoint=False):  # Django has already left the last block
                for waiting in postponed:
                    waiting.function()
                hooks.prepare_all(self.wrapper)
            self.wrapper.validate_no_broken_transaction()

    def _advance(self) -> None:
        self.tick += 1
        if self.wrapper in connections.all(initialized_only=True):
            _ticks.set({**_ticks.get(), self.wrapper.alias: (self, self.tick)})

    def _begin(self) -> None:
        self._advance()
        self._begun_at = self.tick

    def _note_savepoint(self, savepoint: str) -> None:
        self._advance()
        self.note_open_transaction()
        self._savepoint_ticks[savepoint] = self.tick

    def _commit(self, commit: Callable[[], None]) -> None:
        try:
            self.prepare_commit()
        except BaseException:
            self.wrapper.rollback()  # Django does that only after an error of the database
            raise
        if self.outbox is None:
            commit()  # after a failure, Django rolls back
        else:
            self.outbox.commit(commit)
        self._undoings = []
        self._savepoint_ticks = {}

    def _roll_back(self) -> None:
        self._begun_at = None
        self._savepoint_ticks = {}
        self._undo(0)
        if self.outbox is not None:
            self.outbox.forget()

    def _roll_back_to(self, savepoint: str) -> None:
        self._undo(self._savepoint_ticks.get(savepoint, 0))
        if self.outbox is not None:
            self.outbox.drop_waiting()

    def _undo(self, first_tick: int) -> None:
        with self._lock:
            undone = [waiting for waiting in self._undoings if waiting.tick >= first_tick]
            self._undoings = [waiting for waiting in self._undoings if waiting.tick < first_tick]
            self._postponed = [waiting for waiting in self._postponed if waiting.tick < first_tick]
        for waiting in undone:
            waiting.function()


# The latest tick that the calling context has seen, by alias.
_ticks: Final[contextvars.ContextVar[Mapping[str, tuple[TransactionWatcher, int]]]] = contextvars.ContextVar(
    "transactions",
    default={},  # noqa: B039  (it is replaced, and never changed)
)


def watcher_of(wrapper: BaseDatabaseWrapper) -> TransactionWatcher:
    """Return the watcher of a connection, and begin to watch if it has none."""
    watcher: TransactionWatcher | None = vars(wrapper).get("_transaction_watcher")
    if watcher is None:
        watcher = wrapper._transaction_watcher = TransactionWatcher(wrapper)  # type: ignore[attr-defined]
    return watcher


def existing_outbox(wrapper: BaseDatabaseWrapper) -> DjangoOutbox | None:
    """Return the outbox of a connection; None if it has never had a ticket."""
    watcher: TransactionWatcher | None = vars(wrapper).get("_transaction_watcher")
    return None if watcher is None else watcher.outbox


def watch_new_connection(connection: BaseDatabaseWrapper, **_signal: object) -> None:
    """Receive `connection_created`. The first task may come from a coroutine or a hook, which is too late."""
    if not hasattr(connection, "_join"):
        watcher_of(connection)
    if internals.has_test_environment():
        internals.hide_from_captured_hooks(hooks.UncountedHook)


def ticks_of_context() -> dict[BaseDatabaseWrapper, int]:
    """Return the connections on which the calling context has an open transaction, with its latest ticks."""
    return {
        watcher.wrapper: tick
        for watcher, tick in _ticks.get().values()
        if watcher.is_open_at(tick) and not internals.is_in_test_case(watcher.wrapper)
    }
