"""Recognizes an outage of PostgreSQL in the errors and the connections of Django."""

import math
import time
from typing import Any, NamedTuple

from django.db import DEFAULT_DB_ALIAS, InterfaceError, InternalError, OperationalError, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from quorate.services import tickets


class ConnectionFailure(NamedTuple):
    """What has happened to a connection, and the source of its database if that is known."""

    interruption: tickets.Interruption
    source: tickets.TicketSource | None


def connection_failure(error: BaseException) -> ConnectionFailure | None:
    """Return the failure of a connection of this thread that an error reports; None for any other error."""
    cause = error if isinstance(error, OperationalError | InterfaceError | InternalError) else error.__cause__
    if not isinstance(cause, OperationalError | InterfaceError | InternalError) or tickets.is_own_timeout(error):
        return None
    if tickets.interruptions.is_of_fence(cause):
        return ConnectionFailure(tickets.Interruption.FENCED, tickets.source_named(DEFAULT_DB_ALIAS))
    if tickets.sqlstate_of(cause) == tickets.READ_ONLY:
        return ConnectionFailure(tickets.Interruption.READ_ONLY, tickets.source_named(DEFAULT_DB_ALIAS))
    if not tickets.is_server_gone(cause):  # such as a timeout, beside a connection that has failed earlier
        return None
    for wrapper in connections.all(initialized_only=True):
        if not (_is_postgresql(wrapper) and wrapper.errors_occurred):
            continue
        if wrapper.connection is None:
            return ConnectionFailure(tickets.Interruption.UNREACHABLE, tickets.source_named(wrapper.alias))
        if wrapper.connection.closed:
            return ConnectionFailure(tickets.Interruption.DISCONNECTED, tickets.source_named(wrapper.alias))
    return None


def close_stale_connections() -> None:
    """Close the connections that this thread has kept through an outage. Their next statement would fail."""
    for wrapper in connections.all(initialized_only=True):
        if not _is_postgresql(wrapper) or wrapper.in_atomic_block:
            continue
        # A server that has vanished closes nothing. Only the connections of our own have noticed that.
        source = tickets.source_named(wrapper.alias)
        has_failed = source is not None and vars(wrapper).get("_outage_checked_at", -math.inf) < source.failed_at
        if wrapper.connection is not None and (has_failed or _has_server_closed(wrapper.connection)):
            wrapper.close()
        wrapper._outage_checked_at = time.monotonic()  # type: ignore[attr-defined]


def _is_postgresql(wrapper: BaseDatabaseWrapper) -> bool:
    return wrapper.vendor == "postgresql" and not hasattr(wrapper, "_join")


def _has_server_closed(connection: Any) -> bool:
    """Read what has arrived, without a round trip. The server's last error may precede the end of the stream."""
    read = connection.pgconn.consume_input if hasattr(connection, "pgconn") else connection.poll
    try:
        read()
        read()
    except connection.Error:
        return True
    return False
