"""Keeps clients from timing out while a long command holds up their requests.

A client that sent CLIENT MAINT_NOTIFICATIONS ON begins a longer timeout at each message MIGRATING, and returns to its
own at MIGRATED. Redis' managed services send them while they move a shard. At first both are sent together, once a
second, so that a connection never returns to its pool with unread bytes or a changed timeout.

But redis-py goes one call deeper for each message before a reply, and Python allows 1,000 calls. So after a minute, a
client gets only MIGRATING, just often enough for the longer timeout, and MIGRATED follows its reply. After 80 more
minutes it gets nothing, and times out as it would with Redis.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from quorate.kernel import SECOND, Instant, seconds
from quorate.node.doors.resp.connection import Connection
from quorate.node.doors.resp.output import discard

# With a sequence number; the first also has the seconds until the maintenance begins.
_BEGUN: Final = b">3\r\n$9\r\nMIGRATING\r\n:%d\r\n:0\r\n"
_ENDED: Final = b">2\r\n$8\r\nMIGRATED\r\n:%d\r\n"
_PAIRED_COUNT_MAX: Final = 120
_MESSAGE_COUNT_MAX: Final = 720
_LONG_INTERVAL: Final = seconds(7.5)
"""The longer timeout of redis-py is ten seconds, and messages are sent only once a second."""


@dataclass
class _Wait:
    """The messages that a connection has got since its last request."""

    requested_ns: int
    message_count: int = 0
    # When the last MIGRATING without a MIGRATED was sent.
    relaxed_at: Instant | None = None


def _accepts_messages(connection: Connection) -> bool:
    session, output = connection.session, connection.output
    if session is None or output.append is discard:
        return False
    return session.wants_maintenance and output.protocol == 3 and not session.is_subscriber


def _push(connection: Connection, data: bytes) -> None:
    connection.output.push(data)
    connection.flush_soon()


class TimeoutExtensions:
    """The messages to the waiting connections of one port."""

    def __init__(self) -> None:
        self._waits: dict[Connection, _Wait] = {}

    def extend(self, held_up: Iterable[Connection], now: Instant) -> None:
        """Make the given clients begin their timeout again if they wait for a reply; called once a second."""
        number = 2 * (now // SECOND)
        self._end_answered(number + 1)
        for connection in held_up:
            if not connection.pipeline.count or not _accepts_messages(connection):
                continue
            wait = self._waits.setdefault(connection, _Wait(connection.last_received_ns))
            is_due = wait.relaxed_at is None or now - wait.relaxed_at >= _LONG_INTERVAL
            if wait.message_count < _PAIRED_COUNT_MAX:
                wait.message_count += 2
                _push(connection, _BEGUN % number + _ENDED % (number + 1))
            elif wait.message_count < _MESSAGE_COUNT_MAX and is_due:
                wait.message_count, wait.relaxed_at = wait.message_count + 1, now
                _push(connection, _BEGUN % number)

    def _end_answered(self, number: int) -> None:
        for connection, wait in list(self._waits.items()):
            if not _accepts_messages(connection):
                del self._waits[connection]
            elif not connection.pipeline.count or connection.last_received_ns != wait.requested_ns:
                del self._waits[connection]
                if wait.relaxed_at is not None:
                    _push(connection, _ENDED % number)
