"""Chooses the transaction that a task follows, among those that the calling thread or coroutine has open."""

from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from django.db import DEFAULT_DB_ALIAS, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from quorate.django.cluster_wrapper import ClusterWrapper
from quorate.django.locations import Location
from quorate.django.reports import is_for_reports
from quorate.django.tickets.tasks import never_commits
from quorate.django.tickets.watchers import ticks_of_context, watcher_of
from quorate.kernel.errors import UsageError
from quorate.services import running_loop, tickets

_IDLE: Final = 0  # a transaction status of libpq


class TransactionChoice(NamedTuple):
    """Where a task commits."""

    # It need not be in a transaction.
    wrapper: BaseDatabaseWrapper
    # Whether its database is in the cluster, and its open transaction can put the job itself.
    can_put: bool
    # The other open transactions. The task is withdrawn if a block of one of them rolls back first.
    others: list[BaseDatabaseWrapper]
    # For a coroutine: these connections belong to another thread; see `watchers.py`.
    ticks: Mapping[BaseDatabaseWrapper, int]

    def on_rollback_of_others(self, withdraw: Callable[[], None]) -> None:
        """Call a function if one of the other transactions rolls back, or one of its savepoints that exist now."""
        for other in self.others:
            if other.in_atomic_block:  # without one, a rollback is also the usual end of a read
                watcher = watcher_of(other)
                watcher.on_rollback(withdraw, self.ticks.get(other, watcher.tick))


def transactions_of_coroutine() -> dict[BaseDatabaseWrapper, int]:
    """Return the connections of other threads that have the rows of the calling coroutine, with its ticks."""
    if running_loop() is None:
        return {}
    own = connections.all(initialized_only=True)
    ticks = {wrapper: tick for wrapper, tick in ticks_of_context().items() if wrapper not in own}
    return {wrapper: ticks[wrapper] for wrapper in sorted(ticks, key=lambda one: one.alias != DEFAULT_DB_ALIAS)}


def open_transactions() -> list[BaseDatabaseWrapper]:
    """Return the connections of this thread that are in a transaction, the default one first."""
    found = [
        one
        for one in connections.all(initialized_only=True)
        if one.in_atomic_block
        or (isinstance(one, ClusterWrapper) and one.connection and (one._is_joined or not one.autocommit))
    ]
    return sorted(found, key=lambda one: one.alias != DEFAULT_DB_ALIAS)


def choose_transaction(location: Location, alias: str | None) -> TransactionChoice:
    """Return the connection that the caller has named, or else the first one that is in a transaction."""
    if alias is not None and alias not in connections.settings:
        raise UsageError(f"database must be one of {', '.join(connections.settings)}, got {alias!r}")
    ticks = transactions_of_coroutine()
    transactions = [
        wrapper
        for wrapper in (*open_transactions(), *ticks)
        if alias == wrapper.alias or (alias is None and not is_for_reports(wrapper))
    ]
    in_cluster = [
        wrapper
        for wrapper in transactions
        if isinstance(wrapper, ClusterWrapper) and wrapper.location.can_commit_queues_of(location)
    ]
    blocks = [wrapper for wrapper in transactions if wrapper.in_atomic_block or wrapper in ticks]
    chosen = next(iter(in_cluster + blocks), None) or connections[alias or DEFAULT_DB_ALIAS]
    others = []
    if alias is None:
        candidates = transactions + _manual_transactions()
        others = [wrapper for wrapper in candidates if wrapper is not chosen and not never_commits(wrapper)]
    return TransactionChoice(chosen, bool(in_cluster), others, ticks)


def _manual_transactions() -> list[BaseDatabaseWrapper]:
    """Return the connections to PostgreSQL that have begun a transaction without `atomic`."""
    return [
        wrapper
        for wrapper in connections.all(initialized_only=True)
        if wrapper.connection is not None
        and not (wrapper.in_atomic_block or wrapper.autocommit or isinstance(wrapper, ClusterWrapper))
        and wrapper.vendor == "postgresql"
        and not is_for_reports(wrapper)
        and wrapper.connection.info.transaction_status != _IDLE
    ]


def check_several(choice: TransactionChoice, remedy: str, *, is_required: bool | None) -> None:
    """Refuse a task that could outlive the rollback of another open transaction, or log that if it is declared."""
    others = [wrapper for wrapper in choice.others if not wrapper.settings_dict["TEST"].get("MIRROR")]
    if not others:
        return
    text = (
        f"a task commits with the database {choice.wrapper.alias!r}, but a transaction is also open on "
        f"{' and '.join(repr(wrapper.alias) for wrapper in others)}; it would run even if that one rolls back later. "
        f"To choose, {remedy}"
    )
    if is_required is not False and not choice.can_put:
        raise UsageError(text)
    tickets.warn_once(text)
