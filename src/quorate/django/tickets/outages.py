"""Recognizes an outage of PostgreSQL in the errors and the connections of Django."""

import math
import time
from typing import NamedTuple

from django.db import DEFAULT_DB_ALIAS, InterfaceError, InternalError, OperationalError, connections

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
    if tickets.sqlstate_of(cause) == tickets.READ_ONLY:
        return ConnectionFailure(tickets.Interruption.READ_ONLY, tickets.source_named(DEFAULT_DB_ALIAS))
    for wrapper in connections.all(initialized_only=True):
        if wrapper.vendor != "postgresql" or hasattr(wrapper, "_join") or not wrapper.errors_occurred:
            continue
        if wrapper.connection is None:
            return ConnectionFailure(tickets.Interruption.UNREACHABLE, tickets.source_named(wrapper.alias))
        if wrapper.connection.closed:
            return ConnectionFailure(tickets.Interruption.DISCONNECTED, tickets.source_named(wrapper.alias))
    return None


def close_stale_connections() -> None:
    """Close the connections that this thread has kept through an outage. Their next statement would fail."""
    for wrapper in connections.all(initialized_only=True):
        source = tickets.source_named(wrapper.alias)
        if source is None or not source.is_postgresql or wrapper.in_atomic_block:
            continue
        if vars(wrapper).get("_outage_checked_at", -math.inf) < source.failed_at:
            wrapper.close()
        wrapper._outage_checked_at = time.monotonic()  # type: ignore[attr-defined]
