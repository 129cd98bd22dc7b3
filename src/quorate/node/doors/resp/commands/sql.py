"""Passes the requests of SQL connections to the node; see `node/server/sql`."""

from typing import Any

from quorate.node.doors.resp import access
from quorate.node.doors.resp.connection import Connection
from quorate.node.doors.resp.table import NO_REPLY, NOT_YET, InMulti, NoReply, door_command
from quorate.node.doors.resp.wire import DoorReply
from quorate.node.store import COMMANDS, CommandError, ReplyError


class Asker:
    """Holds the later requests of a connection until this one is answered."""

    defers_reads = False

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        connection.set_waiting(is_waiting=True)

    def complete(self, reply: Any) -> None:
        """Send the reply."""
        if self._connection.transport is not None:
            self._connection.set_waiting(is_waiting=False)
            self._connection.reply(reply)

    def flush(self) -> None:
        """Write it, and continue with the later requests."""
        # A waiting request must not reach the coordinator while that is still answering this one.
        if self._connection.backlog_count or self._connection.is_closing:
            self._connection.flush_soon()
        elif self._connection.output.parts:
            self._connection.output.write()


def _permitted(connection: Connection, body: bytes) -> bytes | ReplyError:
    """Treat the commands that commit with rows as if the user had sent them in QUORATE.EXEC."""
    request, spec = [b"QUORATE.EXEC", body], COMMANDS[b"QUORATE.EXEC"]
    if (refusal := access.denial(connection, request, spec)) is not None:
        return refusal
    try:
        return access.confine(connection, request, spec)[1] if connection.account.confines_scripts else body
    except CommandError as cause:
        return cause.reply


@door_command(
    "QUORATE.SQLINFO",
    3,
    "Reports or lists the open transactions of a database: QUORATE.SQLINFO turn message.",
    "readonly",
    keys=(1, 1, 1),
    barrier=True,
    in_multi=InMulti.REFUSE,
    right=b"read",
)
@door_command(
    "QUORATE.SQL",
    -3,
    "Locks or commits rows: QUORATE.SQL turn message [message for a lost connection [body of EXEC]].",
    "write",
    keys=(1, 1, 1),
    barrier=True,
    in_multi=InMulti.REFUSE,
    right=b"write",
)
def _sql(connection: Connection, args: list[bytes], *, right: bytes) -> DoorReply | NoReply:
    if connection.db or len(args) > 5 or len(b"".join(args[3:4])) > 100:
        return ReplyError("ERR", "SQL databases are in database 0, and take one message and a short last one")
    if connection.server.is_paused(is_write=right == b"write"):
        return NOT_YET
    server, user = connection.server, connection.account.user.name.encode()
    attached = _permitted(connection, args[4]) if len(args) == 5 else b""
    if isinstance(attached, ReplyError):
        return attached
    if len(args) >= 4:
        server.last_messages[connection.id] = [args[1], args[3], user, right]
    server.backend.admin(b"SQL", [args[1], args[2], user, right, attached], Asker(connection))
    return NO_REPLY


@door_command(
    "QUORATE.SQLKILL",
    3,
    "Ends an SQL transaction of any user: QUORATE.SQLKILL turn id.",
    "admin",
    barrier=True,
    in_multi=InMulti.REFUSE,
)
def _kill(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    from quorate.sqlbase.core import messages  # it loads SQLite

    message = messages.encode(messages.Termination(args[2].decode(errors="replace")))
    return _sql(connection, [*args[:2], message], right=b"admin")
