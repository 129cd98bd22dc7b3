"""The transactions of Django, as the transport for Celery uses them; see `Framework` in `celery/broker.py`."""

from collections.abc import Callable, Sequence

from django.db import DEFAULT_DB_ALIAS, Error, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from quorate.django import internals, locations
from quorate.django.tickets import obstacles, on_commit
from quorate.django.tickets.blocks import is_in_transaction
from quorate.django.tickets.hooks import report_if_in_hook
from quorate.django.tickets.outages import connection_failure
from quorate.django.tickets.publications import Publication
from quorate.django.tickets.source import declare_broker
from quorate.django.tickets.tasks import never_commits, outbox_for
from quorate.django.tickets.transactions import (
    TransactionChoice,
    check_several,
    choose_transaction,
    transactions_of_coroutine,
)
from quorate.django.tickets.watchers import watcher_of
from quorate.services import tickets


def _identity_of(wrapper: BaseDatabaseWrapper) -> object:
    return internals.outermost_block(wrapper) or wrapper


class _OpenTransaction:
    is_implicit = False

    def __init__(self, location: locations.Location, choice: TransactionChoice) -> None:
        self._location = location
        self._choice = choice

    def add(
        self, ticket: tickets.NewTicket, send: Callable[[], None], *, is_required: bool | None
    ) -> Callable[[], bool]:
        check_several(self._choice, "publish it in `with quorate.celery.commit_with(ALIAS)`", is_required=is_required)
        publication = Publication(
            location=self._location, choice=self._choice, ticket=ticket, send=send, is_required=is_required
        )
        publication.start()
        return publication.state.is_pending

    def on_rollback(self, function: Callable[[], None]) -> None:
        wrapper = self._choice.wrapper
        if not never_commits(wrapper):
            watcher = watcher_of(wrapper)
            watcher.on_rollback(function, self._choice.ticks.get(wrapper, watcher.tick))


class DjangoTransactions:
    """Creating it declares the databases, in case only Celery's own settings have the URL."""

    def __init__(self, url: str) -> None:
        self._url = url
        declare_broker(url)
        on_commit.replace_methods()

    @property
    def location(self) -> locations.Location:
        """Where the queues are. The test runner changes it."""
        return locations.locate_service(self._url)

    def open_transactions(self) -> list[object]:
        """See `Framework`."""
        return [
            _identity_of(wrapper) for wrapper in connections.all(initialized_only=True) if is_in_transaction(wrapper)
        ]

    def can_follow(self, choice: object) -> bool:
        """See `Framework`."""
        return isinstance(choice, str)

    def find_transactions(self, choice: object, ignored: Sequence[object]) -> list[_OpenTransaction]:
        """See `Framework`. `add` checks the other databases of Django."""
        found = self._find_transaction(choice, ignored) if isinstance(choice, str | None) else None
        return [] if found is None else [found]

    def _find_transaction(self, alias: str | None, ignored: Sequence[object]) -> _OpenTransaction | None:
        if alias is None and not (self.open_transactions() or transactions_of_coroutine()):
            return None
        location = self.location
        choice = choose_transaction(location, alias)
        is_open = choice.wrapper in choice.ticks or is_in_transaction(choice.wrapper)
        if not is_open or _identity_of(choice.wrapper) in ignored:
            return None
        return _OpenTransaction(location, choice)

    def report_if_in_hook(self, task_name: str) -> None:
        """See `Framework`."""
        name = task_name.rpartition(".")[2]
        report_if_in_hook(
            task_name, f"{name}.delay(…), or {name}.delay_on_commit(…) to keep its place among the hooks,"
        )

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
            return False
        return True

    def interruption_of(self, error: BaseException) -> tickets.Interruption | None:
        """See `Framework`."""
        failure = connection_failure(error)
        return None if failure is None else failure.interruption
