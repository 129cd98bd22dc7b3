"""Keeps clients from timing out while a long command holds up their requests.

A client that sent CLIENT MAINT_NOTIFICATIONS ON begins a longer timeout at each message MIGRATING, and returns to its
own at MIGRATED. Redis' managed services send them while they move a shard. Here both are sent together, once a second,
so that a connection never returns to its pool with unread bytes or a changed timeout.
"""

from typing import Final

from quorate.doors.resp.connection import Connection
from quorate.doors.resp.output import discard

# With a sequence number; the first also has the seconds until the maintenance begins.
_BEGUN: Final = b">3\r\n$9\r\nMIGRATING\r\n:%d\r\n:0\r\n"
_ENDED: Final = b">2\r\n$8\r\nMIGRATED\r\n:%d\r\n"


def extend_timeout(connection: Connection, number: int) -> None:
    """Make a client begin its timeout again, if it accepts that and waits for a reply."""
    session, output = connection.session, connection.output
    is_waiting = connection.pipeline.count and output.append is not discard
    if is_waiting and session and session.wants_maintenance and output.protocol == 3 and not session.is_subscriber:
        output.push(_BEGUN % (2 * number) + _ENDED % (2 * number + 1))
        connection.flush_soon()
