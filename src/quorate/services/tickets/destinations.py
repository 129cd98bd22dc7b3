"""Which deployment a ticket is for.

A preview or a developer's machine may write to the database of production. Its own relay refuses that database, but the
sweeps of production would offer its tickets. So a ticket records the name and the cluster of its producer.

A process learns the id of its cluster only when it connects, and a transaction never waits for that. So its first
tickets may lack the id. If its relay then finds that the database belongs to another cluster, it adds the id, within
the time for which sweeps leave a new ticket alone. A producer that never reaches its cluster cannot be told from one
whose cluster is down, and its name alone decides.
"""

from collections.abc import AsyncIterator, Callable, Sequence

import msgspec

from quorate.kernel.errors import BadPayload
from quorate.services.tickets import statements
from quorate.services.tickets.calls import Destination, decode_call, encode_call
from quorate.services.tickets.schemas import SchemaLink
from quorate.services.tickets.sources import Rows
from quorate.services.tickets.statements import TicketState


def is_for(recorded: Destination | None, own: Destination) -> bool:
    """Return whether a ticket belongs to a deployment.

    Equal addresses count as the same cluster. After a restore or a loss of data, a process that is still running
    records the former id.
    """
    if recorded is None:
        return True
    if recorded.name != own.name:
        return False
    has_same_addresses = bool(own.addresses) and recorded.addresses == own.addresses
    return recorded.cluster in ("", own.cluster) or has_same_addresses


async def unoffered_pages(tables: SchemaLink) -> AsyncIterator[Rows]:
    """Yield the id, call and state of all new and refused tickets."""
    last_id = ""
    while page := await tables.fetch(statements.READ_CALLS_AFTER, last_id):
        last_id = page[-1][0]
        yield [row for row in page if row[2] in (TicketState.NEW, TicketState.REFUSED)]


async def readdress(
    tables: SchemaLink, rows: Rows, destination: Destination, is_chosen: Callable[[Destination], bool]
) -> None:
    """Give another destination to some tickets, chosen by their present one. Each row begins with an id and a call."""
    calls = {}
    for ticket_id, data, *_ in rows:
        try:
            call = decode_call(bytes(data))
        except BadPayload:  # the sweep shows that on the ticket
            continue
        if call.destination is not None and is_chosen(call.destination):
            calls[ticket_id] = encode_call(msgspec.structs.replace(call, destination=destination))
    if calls:
        await tables.fetch(statements.REPLACE_CALLS, list(calls.values()), list(calls), list(calls))


async def add_cluster_id(tables: SchemaLink, ticket_ids: Sequence[str], own: Destination) -> None:
    """Complete the tickets that this process has written before it knew its cluster."""
    incomplete = msgspec.structs.replace(own, cluster="")
    await readdress(tables, await tables.fetch(statements.READ_CALLS, list(ticket_ids)), own, incomplete.__eq__)
