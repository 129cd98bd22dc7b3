"""Writes tickets with the transactions of a connection of Django."""

from collections.abc import Callable
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper

from quorate.django.tickets import round_trips
from quorate.django.tickets.session_trust import SessionTrust
from quorate.services import tickets


def is_busy(wrapper: BaseDatabaseWrapper) -> bool:
    """Return whether a connection to PostgreSQL is in the middle of a COPY or a stream. A statement would hang."""
    driver = wrapper.connection
    is_postgresql = wrapper.vendor == "postgresql" and not hasattr(wrapper, "_join")
    return driver is not None and is_postgresql and tickets.is_busy(driver)


def run_on(wrapper: BaseDatabaseWrapper, statement: str, *parameters: object) -> tickets.Rows:
    """Run a statement of ours. It is not among the queries that Django logs and tests count."""
    wrapper.validate_no_broken_transaction()
    wrapper.validate_thread_sharing()
    wrapper.close_if_health_check_failed()
    wrapper.ensure_connection()
    with wrapper.wrap_database_errors:
        cursor = wrapper.create_cursor()
        try:
            cursor.execute(statement, parameters or None)
            while hasattr(cursor, "pgresult") and cursor.nextset():  # only psycopg 3 keeps the earlier results
                pass
            return list(cursor.fetchall()) if cursor.description else []
        except Exception:
            tickets.finish_statement(wrapper.connection)
            raise
        finally:
            cursor.close()


class DjangoOutbox(tickets.Outbox):
    """That of one DatabaseWrapper. Its `TransactionWatcher` reports the ends of transactions."""

    def __init__(self, source: tickets.TicketSource, wrapper: BaseDatabaseWrapper) -> None:
        super().__init__(source)
        self._wrapper = wrapper
        # The tickets of the open transaction by the ids of their tasks. Several calls with one key share an id.
        self.task_tickets: dict[str, list[str]] = {}
        self.trust = SessionTrust()
        # The answer of `current_schema()`, until the next statement or the end of the transaction.
        self.current_schema = ""
        wrapper.execute_wrappers.insert(0, self._execute)  # a block of `execute_wrapper` removes the last one

    def add(self, ticket: tickets.NewTicket) -> None:
        """Add a ticket to the transaction. In autocommit it is a transaction by itself."""
        self._wrapper.validate_no_broken_transaction()
        self._wrapper.close_if_health_check_failed()
        is_alone = self._wrapper.get_autocommit()
        if not is_alone:
            super().add(ticket)
            return
        try:
            super().add(ticket)
            self.flush()
            self.on_commit()
        finally:
            self.forget()

    def flush(self) -> None:
        """Insert the tickets that wait."""
        self.insert(self._run)

    def forget(self) -> None:
        """See `Outbox`."""
        super().forget()
        self.task_tickets = {}
        self.current_schema = ""

    def _run(self, statement: str, *parameters: object) -> tickets.Rows:
        return run_on(self._wrapper, statement, *parameters)

    def _execute(self, execute: Callable[..., Any], statement: object, *args: object) -> Any:
        self.flush()
        self.current_schema = ""
        self.trust.note_statement(self._wrapper.connection, statement)
        return execute(statement, *args)

    def commit(self, commit: Callable[[], None]) -> None:
        """Commit the transaction with its tickets, and offer them."""
        self.delete_withdrawn(self._run)
        may_join = self.waiting and round_trips.can_join_statements(self._wrapper)
        self.insert(self._run, round_trips.AND_COMMIT if may_join else "")
        commit()
        self.on_commit()
