"""Writes tickets outside of any transaction, for a caller that has no idle connection to PostgreSQL.

Taking one from the application's pool could wait for the caller's own session. And a connection of Django would stay
open in each thread or greenlet that has ever published. So this uses the one connection on which the process
offers its tickets.
"""

import functools
import logging
import math
import time
from typing import Final

from quorate.celery.broker import Broker
from quorate.client import fork_count
from quorate.kernel.errors import UsageError
from quorate.services import tickets

log = logging.getLogger("quorate.celery")

# After a failure, messages go directly to the cluster for this time.
_PAUSE_S: Final = 1.0


class _TicketWriter:
    def __init__(self, broker: Broker, source: tickets.TicketSource) -> None:
        self._broker = broker
        self._source = source
        self._failed_at = -math.inf
        self._has_warned = False

    def write(self, ticket: tickets.NewTicket) -> bool:
        if time.monotonic() < self._failed_at + _PAUSE_S:
            return False
        outbox = tickets.Outbox(self._source)
        outbox.add(ticket)
        try:
            outbox.insert(self._run)
        except (tickets.SourceError, UsageError) as error:
            if not self._has_warned:
                log.warning("messages outside of transactions get no tickets in %s: %s", self._source.title, error)
            self._has_warned = True
            self._failed_at = time.monotonic()
            self._source.wake(())
            return False
        self._has_warned = False
        outbox.on_commit()
        return True

    def _run(self, statement: str, *parameters: object) -> tickets.Rows:
        return self._broker.run(self._source.shared_link().fetch(statement, *parameters))


@functools.cache
def _writer_of(broker: Broker, source: tickets.TicketSource, _fork_count: int) -> _TicketWriter:
    return _TicketWriter(broker, source)


def write_own_ticket(broker: Broker, source: tickets.TicketSource, ticket: tickets.NewTicket) -> bool:
    """Commit a ticket. Return False if that may have failed. Its job can then be put, because it has the same key."""
    return _writer_of(broker, source, fork_count()).write(ticket)
