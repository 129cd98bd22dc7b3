"""Sends a statement in one message with BEGIN or COMMIT, where the driver allows that.

psycopg 3 asks the connection whether a transaction is open, so it sends no BEGIN or COMMIT of its own after ours.
psycopg2 keeps its own record, and parameters that the server binds allow only one statement in a message.
"""

import selectors
from typing import Any, Final

from django.db.backends.base.base import BaseDatabaseWrapper

AND_COMMIT: Final = "; COMMIT"
"""PostgreSQL skips the rest of a message after an error, so this commits only if the statement before it succeeds."""


def can_join_statements(wrapper: BaseDatabaseWrapper) -> bool:
    """Return whether a cursor of an open connection accepts several statements in one text."""
    driver = wrapper.connection
    client_cursor = getattr(wrapper.Database, "ClientCursor", None)  # type: ignore[attr-defined]
    if driver is None or client_cursor is None or driver.closed or driver.pgconn.pipeline_status:
        return False
    return isinstance(driver.cursor_factory, type) and issubclass(driver.cursor_factory, client_cursor)


def begin_with(wrapper: BaseDatabaseWrapper, statement: str) -> None:
    """Begin the transaction of a block with a statement that has no parameters and no rows.

    A cursor would first send BEGIN alone, so this uses `psycopg.pq`. It waits in a selector, where gevent can switch.
    """
    driver = wrapper.connection
    psycopg: Any = wrapper.Database  # type: ignore[attr-defined]
    link = driver.pgconn
    with wrapper.wrap_database_errors, driver.lock, selectors.DefaultSelector() as selector:
        link.send_query(f"{_begin_statement(driver)}; {statement}".encode())
        socket = link.socket
        selector.register(socket, selectors.EVENT_READ)
        while link.flush():
            selector.select(0.01)
            link.consume_input()
        failure = ""
        while True:
            while link.is_busy():
                selector.select()
                link.consume_input()
            if (result := link.get_result()) is None:
                break
            if result.status != psycopg.pq.ExecStatus.COMMAND_OK:
                failure = failure or result.error_message.decode(errors="replace")
        if failure:
            raise psycopg.OperationalError(failure)


def _begin_statement(driver: Any) -> str:
    words = ["BEGIN"]
    if driver.isolation_level is not None:
        words.append(f"ISOLATION LEVEL {driver.isolation_level.name.replace('_', ' ')}")
    if driver.read_only is not None:
        words.append("READ ONLY" if driver.read_only else "READ WRITE")
    if driver.deferrable is not None:
        words.append("DEFERRABLE" if driver.deferrable else "NOT DEFERRABLE")
    return " ".join(words)
