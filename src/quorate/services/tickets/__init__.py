"""Jobs, runs and events that commit with the rows of a real PostgreSQL; see docs/decisions/0052-tickets.md.

calls, marks, statements    what is stored in a ticket and in the cluster, and all SQL
sources, grants, schemas    a database with tickets, as an adapter presents it; its roles, and its schemas
drivers                     whether a connection of the application can take a statement of ours
binding, destinations       the deployment to which a database belongs, and the one for which a ticket was written
originals, rivals           a copy on another server that passes for the same deployment
relay, visits, offers       from the table to the cluster
names                       the stored names of the services in a ticket
sweeps                      which due tickets a process visits
lanes, holds                the order of a process's own offers; tickets that wait for a commit hook
links, pruning              our own connections; the removal of receipts and marks
gates, gate, search         how workers find a ticket or receipt
jobs, evidence, witnesses   what a worker checks before a job or a step, and after a tick or an event
fences                      work that waits for the switch of a move
duties                      the transaction of a handler
outages, interruptions      whether its failure counts
counters                    counts that outlive a process
restores                    adoption by the restore of a cluster with its PostgreSQL
summary                     what people see
"""

from typing import TYPE_CHECKING

from quorate.kernel import maybe_defer_imports

if TYPE_CHECKING or not maybe_defer_imports(__name__):
    from quorate.services.tickets import (
        calls,
        counters,
        duties,
        fences,
        gate,
        gates,
        interruptions,
        jobs,
        links,
        marks,
        outages,
        sources,
        statements,
    )
    from quorate.services.tickets.binding import bind
    from quorate.services.tickets.calls import NewTicket, PutCall, line_of
    from quorate.services.tickets.drivers import finish_statement, is_busy
    from quorate.services.tickets.duties import Duty, current_duty, warn_once
    from quorate.services.tickets.gates import needs_sweeps
    from quorate.services.tickets.grants import Access, grant_for, probe_session
    from quorate.services.tickets.holds import Settlement, TicketHold, collected_tickets, hold_for, unless_killed
    from quorate.services.tickets.interruptions import (
        READ_ONLY,
        Interruption,
        is_own_timeout,
        is_server_gone,
        sqlstate_of,
    )
    from quorate.services.tickets.jobs import ShiftTickets
    from quorate.services.tickets.links import ThreadLink, in_read_committed
    from quorate.services.tickets.originals import address_in
    from quorate.services.tickets.sources import (
        KeyClaim,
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
    from quorate.services.tickets.summary import count_tickets, summarize

__all__ = [
    "READ_ONLY",
    "Access",
    "Duty",
    "Interruption",
    "KeyClaim",
    "NewTicket",
    "Outbox",
    "PutCall",
    "Rows",
    "RunStatement",
    "Settlement",
    "ShiftTickets",
    "SourceError",
    "SourceLink",
    "ThreadLink",
    "TicketHold",
    "TicketSource",
    "address_in",
    "bind",
    "calls",
    "collected_tickets",
    "count_tickets",
    "counters",
    "current_duty",
    "duties",
    "fences",
    "finish_statement",
    "gate",
    "gates",
    "grant_for",
    "hold_for",
    "in_read_committed",
    "interruptions",
    "is_busy",
    "is_own_timeout",
    "is_server_gone",
    "jobs",
    "line_of",
    "links",
    "marks",
    "needs_sweeps",
    "outages",
    "outbox_of",
    "probe_session",
    "registry",
    "source_named",
    "sources",
    "sqlstate_of",
    "statements",
    "summarize",
    "unless_killed",
    "warn_once",
]
