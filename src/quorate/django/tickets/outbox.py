"""Writes tickets with the transactions of a connection of Django."""

import re
from collections.abc import Callable
from typing import Any, Final

from django.db import NotSupportedError
from django.db.backends.base.base import BaseDatabaseWrapper

from quorate.django import internals
from quorate.services import tickets

_READS_LASTVAL: Final = re.compile(r"\blastval\s*\(\s*\)", re.IGNORECASE).search
_MAY_TAKE_ID: Final = re.compile(r"\b(?:insert|nextval)\b", re.IGNORECASE).search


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
            return list(cursor.fetchall()) if cursor.description else []
        finally:
            cursor.close()


class DjangoOutbox(tickets.Outbox):
    """Django has no signal before a commit, so this wraps some methods of one DatabaseWrapper."""

    def __init__(self, source: tickets.TicketSource, wrapper: BaseDatabaseWrapper) -> None:
        super().__init__(source)
        self._wrapper = wrapper
        # That of the last ticket, until the application may have used a sequence of its own.
        self._last_number: int | None = None
        internals.watch_transactions(
            wrapper, around_commit=self._commit, before_rollback=self.forget, before_rollback_to=self.drop_waiting
        )
        wrapper.execute_wrappers.insert(0, self._execute)  # a block of `execute_wrapper` removes the last one

    def add(self, ticket: tickets.NewTicket) -> None:
        """Add a ticket to the transaction. In autocommit it is a transaction by itself."""
        self._wrapper.validate_no_broken_transaction()
        self._wrapper.close_if_health_check_failed()
        is_alone = self._wrapper.get_autocommit()
        super().add(ticket)
        if is_alone:
            self.flush()
            self.on_commit()

    def flush(self) -> None:
        """Insert the tickets that wait."""
        self.insert(self._run_insert)

    def _run_insert(self, statement: str, *parameters: object) -> tickets.Rows:
        rows = run_on(self._wrapper, f"{statement} RETURNING number", *parameters)
        self._last_number = rows[-1][0]
        return rows

    def _execute(self, execute: Callable[..., Any], statement: object, *args: object) -> Any:
        if self.waiting or self._last_number is not None:
            self._before(str(statement))
        return execute(statement, *args)

    def _before(self, statement: str) -> None:
        """Insert the tickets. Their numbers come from a sequence, and `lastval()` must not return one of them.

        So they wait until after a single statement with that call, which cannot be a savepoint.
        """
        reads_lastval = _READS_LASTVAL(statement)
        if not reads_lastval or ";" in statement.rstrip("; \n"):
            self.flush()
        if reads_lastval and self._last_number and run_on(self._wrapper, "SELECT lastval()") == [(self._last_number,)]:
            raise NotSupportedError("lastval() would return the number of a task's ticket; use RETURNING or currval()")
        if _MAY_TAKE_ID(statement):
            self._last_number = None

    def _commit(self, commit: Callable[[], None]) -> None:
        self.flush()
        commit()
        self.on_commit()
