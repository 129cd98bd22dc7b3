"""Jobs, runs and events that commit with the rows of a real PostgreSQL; see docs/decisions/0052-tickets.md.

calls, marks, statements    what is stored in a ticket and in the cluster, and all SQL
sources, binding            a database with tickets, as an adapter presents it, and the cluster that it belongs to
relay, visits, offers       from the table to the cluster
links, pruning              our own connections; the removal of receipts and marks
gate, jobs, evidence        what a worker checks before a job or a step
duties                      the transaction of a handler
"""

from typing import TYPE_CHECKING

from quorate.kernel import maybe_defer_imports

if TYPE_CHECKING or not maybe_defer_imports(__name__):
    from quorate.services.tickets import statements
    from quorate.services.tickets.binding import bind
    from quorate.services.tickets.calls import NewTicket, PutCall
    from quorate.services.tickets.duties import Duty, current_duty, reaches_tables, sqlstate_of, warn_once
    from quorate.services.tickets.gate import needs_sweeps
    from quorate.services.tickets.links import ThreadLink, in_read_committed
    from quorate.services.tickets.sources import (
        Outbox,
        Rows,
        RunStatement,
        SourceError,
        SourceLink,
        TicketSource,
        outbox_of,
        registry,
        source_named,
    )
    from quorate.services.tickets.summary import summarize

__all__ = [
    "Duty",
    "NewTicket",
    "Outbox",
    "PutCall",
    "Rows",
    "RunStatement",
    "SourceError",
    "SourceLink",
    "ThreadLink",
    "TicketSource",
    "bind",
    "current_duty",
    "in_read_committed",
    "needs_sweeps",
    "outbox_of",
    "reaches_tables",
    "registry",
    "source_named",
    "sqlstate_of",
    "statements",
    "summarize",
    "warn_once",
]
