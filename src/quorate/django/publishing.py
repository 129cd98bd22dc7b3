"""The transactions of Django, as the transport for Celery uses them; see `Framework` in `celery/broker.py`."""

import functools
from collections.abc import Callable, Sequence

from django.apps import apps
from django.db import DEFAULT_DB_ALIAS, Error, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from quorate.django import internals, locations
from quorate.django.tickets import obstacles
from quorate.django.tickets.blocks import is_in_transaction
from quorate.django.tickets.outages import connection_failure
from quorate.django.tickets.source import declare_sources
from quorate.django.tickets.tasks import never_commits, outbox_for
from quorate.django.tickets.transactions import TransactionChoice, choose_transaction
from quorate.django.tickets.withdrawals import on_rollback
from quorate.services import tickets


def _identity_of(wrapper: BaseDatabaseWrapper) -> object:
    return internals.outermost_block(wrapper) or wrapper


class _OpenTransaction:
    def __init__(self, location: locations.Location, choice: TransactionChoice) -> None:
        self._location = location
        self._choice = choice

    def add(self, ticket: tickets.NewTicket, send: Callable[[], None]) -> Callable[[], bool]:
        wrapper = self._choice.wrapper
        outbox = None
        if hasattr(wrapper, "_join"):
            tickets.warn_once(
                "on the embedded tables, Celery's tasks are published after the commit; a crash can lose them"
            )
        else:
            outbox = outbox_for(self._location, wrapper, is_required=False)
        if outbox is None:
            return self._send_after_commit(send)
        outbox.add(ticket)
        if isinstance(ticket.call, tickets.PutCall) and ticket.call.delay_ms:
            outbox.flush()  # the delay counts from the insert
        if never_commits(wrapper):  # for `captureOnCommitCallbacks`
            wrapper.on_commit(send)
        self._withdraw_with_others(functools.partial(outbox.withdraw, ticket.id))
        return functools.partial(outbox.has_added, ticket.id)

    def _send_after_commit(self, send: Callable[[], None]) -> Callable[[], bool]:
        wrapper = self._choice.wrapper
        if not wrapper.in_atomic_block:  # without a block, Django has no hook
            send()
            return lambda: False
        block = _identity_of(wrapper)
        is_waiting = True

        def withdraw() -> None:
            nonlocal is_waiting
            is_waiting = False

        def send_unless_withdrawn() -> None:
            if is_waiting:
                withdraw()
                send()

        wrapper.on_commit(send_unless_withdrawn)
        self._withdraw_with_others(withdraw)
        return lambda: is_waiting and _identity_of(wrapper) is block

    def _withdraw_with_others(self, withdraw: Callable[[], None]) -> None:
        choice = self._choice
        for other in choice.others:
            tickets.warn_once(
                f"a task commits with the database {choice.wrapper.alias!r}, but a transaction is also open on "
                f"{other.alias!r}; it runs even if that one rolls back later. To choose, publish it in "
                "`with quorate.celery.commit_with(ALIAS)`"
            )
            if other.in_atomic_block:  # without one, a rollback is also the usual end of a read
                on_rollback(other, withdraw)


class DjangoTransactions:
    """Creating it declares the databases, in case only Celery's own settings have the URL."""

    def __init__(self, url: str) -> None:
        self._url = url
        locations.broker_urls.append(url)
        if apps.is_installed("quorate.django"):
            declare_sources()

    @property
    def location(self) -> locations.Location:
        """Where the queues are. The test runner changes it."""
        return locations.locate_service(self._url)

    def open_transactions(self) -> list[object]:
        """See `Framework`."""
        return [
            _identity_of(wrapper) for wrapper in connections.all(initialized_only=True) if is_in_transaction(wrapper)
        ]

    def find_transaction(self, alias: str | None, ignored: Sequence[object]) -> _OpenTransaction | None:
        """See `Framework`."""
        if alias is None and not self.open_transactions():
            return None
        location = self.location
        choice = choose_transaction(location, alias)
        if not is_in_transaction(choice.wrapper) or _identity_of(choice.wrapper) in ignored:
            return None
        return _OpenTransaction(location, choice)

    def source_for(self, alias: str | None) -> tickets.TicketSource | None:
        """See `Framework`. A test may be forbidden to use the database."""
        source = tickets.source_named(alias or DEFAULT_DB_ALIAS)
        if source is None or not source.is_postgresql or locations._is_testing():
            return None
        if obstacles.obstacle_in_settings(connections[source.alias]) or obstacles.obstacle_in_location(self.location):
            return None
        return source

    def commit_alone(self, ticket: tickets.NewTicket, alias: str | None) -> bool:
        """See `Framework`."""
        wrapper = connections[alias or DEFAULT_DB_ALIAS]
        if wrapper.connection is None or is_in_transaction(wrapper):
            return False
        if (outbox := outbox_for(self.location, wrapper, is_required=False)) is None:
            return False
        try:
            outbox.add(ticket)
        except Error:
            outbox.forget()
            return False
        return True

    def interruption_of(self, error: BaseException) -> tickets.Interruption | None:
        """See `Framework`."""
        failure = connection_failure(error)
        return None if failure is None else failure.interruption
