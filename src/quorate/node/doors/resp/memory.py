"""The memory that clients use on this node, and its limits: per client and for all clients together."""

from typing import Final, Protocol

from quorate.node.doors.resp.config import RespConfig
from quorate.node.doors.resp.session import Session
from quorate.node.store import ReplyError

_UNANSWERED_BYTES_MAX: Final = 4 * 1024 * 1024


class Holder(Protocol):
    """A connection that holds memory."""

    def report_memory(self) -> None:
        """Call `ClientMemory.update`."""

    def end(self, error: ReplyError) -> None:
        """Release everything and close with an error."""


class ClientMemory:
    """Adds up the memory use that connections report, and disconnects those that use too much.

    Counted are unanswered requests, commands queued by MULTI, watched keys, subscriptions, and unread replies and
    messages.
    """

    def __init__(self, config: RespConfig) -> None:
        self.config = config
        self._held: dict[Holder, int] = {}
        self._is_making_room = False
        self.used_bytes = 0
        # Bytes of unanswered requests above which the server stops reading from a client.
        self.unanswered_bytes_max = _UNANSWERED_BYTES_MAX
        # Connections closed since the start because one client, or all clients together, used too much.
        self.client_limit_count = 0
        self.node_limit_count = 0
        # Requests refused because of the memory limits of their connection.
        self.refused_count = 0

    def update(self, connection: Holder, held_bytes: int) -> None:
        """Record the memory use of a connection. Close it, or the largest ones, if a limit is exceeded.

        Complexity: O(1); O(connections that use memory) when the limit of the node is reached.
        """
        self.used_bytes += held_bytes - self._held.pop(connection, 0)
        if held_bytes:
            self._held[connection] = held_bytes
        is_scarce = self.used_bytes > self.config.all_clients_bytes_max // 2
        self.unanswered_bytes_max = 0 if is_scarce else _UNANSWERED_BYTES_MAX
        if held_bytes > self.config.client_bytes_max:
            self.client_limit_count += 1
            self._end(
                connection, f"this client uses more than {self.config.client_bytes_max} bytes of the node's memory"
            )
        elif self.used_bytes > self.config.all_clients_bytes_max and not self._is_making_room:
            self._make_room()

    def name_limit_error(self, session: Session) -> ReplyError | None:
        """Return an error if watched keys and subscriptions exceed their memory limit, else None."""
        limit = self.config.kept_name_bytes_max
        if session.kept_name_bytes <= limit:
            return None
        self.refused_count += 1
        return ReplyError("ERR", f"watched keys and subscriptions of this connection take more than {limit} bytes")

    def recount(self) -> None:
        """Update all memory counts, because connections do not report when they release memory."""
        for connection in list(self._held):
            connection.report_memory()

    def _make_room(self) -> None:
        self._is_making_room = True
        self.recount()
        while self.used_bytes > self.config.all_clients_bytes_max:
            self.node_limit_count += 1
            largest = max(self._held, key=self._held.__getitem__)
            self._end(largest, "clients use too much of the node's memory, and this one uses the most")
        self._is_making_room = False

    def _end(self, connection: Holder, reason: str) -> None:
        self.used_bytes -= self._held.pop(connection, 0)
        connection.end(ReplyError("OVERLOADED", reason + "; the connection is closed"))
