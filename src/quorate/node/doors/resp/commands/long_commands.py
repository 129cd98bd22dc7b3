"""Commands that a node answers beside a long command; see `node/server/long_control.py`."""

from quorate.node.doors.resp import access
from quorate.node.doors.resp.commands.operations import function
from quorate.node.doors.resp.commands.sql import Asker
from quorate.node.doors.resp.connection import Connection
from quorate.node.doors.resp.table import NO_REPLY, NOT_YET, InMulti, NoReply, door_command
from quorate.node.doors.resp.wire import DoorReply
from quorate.node.store import COMMANDS, ReplyError, commands, wrong_arity


def kill_scripts(connection: Connection) -> bool:
    """Pass SCRIPT KILL to the node; return False if it must wait for earlier requests."""
    if connection.pipeline.count > 0:
        return False
    connection.server.backend.admin(b"KILL", [b"SCRIPTS"], Asker(connection))
    return True


@function("KILL", 2, "Ends a long script and undoes it, like SCRIPT KILL.")
def _kill_function(connection: Connection, _args: list[bytes]) -> DoorReply | NoReply:
    session = connection.session
    is_in_transaction = session is not None and session.is_executing
    if is_in_transaction or not connection.server.has_long_command():
        return commands.NOT_BUSY
    return NO_REPLY if kill_scripts(connection) else NOT_YET


@door_command(
    "QUORATE.KILL",
    1,
    "Undoes the long writes of the cluster, and ends the long reads of this node; returns in how many groups.",
    "admin noscript",
    barrier=True,
    in_multi=InMulti.REFUSE,
)
def _kill(connection: Connection, _args: list[bytes]) -> DoorReply | NoReply:
    connection.server.backend.admin(b"KILL", [], Asker(connection))
    return NO_REPLY


@door_command(
    "QUORATE.KEEP",
    -5,
    "Renews tenures during a long command; returns their epochs, or 0: QUORATE.KEEP name holder lease-ms slots ....",
    "write noscript",
    barrier=True,
    in_multi=InMulti.REFUSE,
)
def _keep(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    count, rest = divmod(len(args) - 1, 4)
    if rest:
        return wrong_arity(b"quorate.keep")
    if count > commands.MANY_COUNT_MAX:
        return ReplyError("TOOLARGE", f"one command may name at most {commands.MANY_COUNT_MAX} locks, got {count}")
    for start in range(1, len(args), 4):
        take = [b"QUORATE.TAKE", *args[start : start + 4]]
        if (refusal := access.denial(connection, take, COMMANDS[take[0]])) is not None:
            return refusal
    if connection.server.is_paused(is_write=True):
        return NOT_YET
    connection.server.backend.admin(b"KEEP", args[1:], Asker(connection))
    return NO_REPLY
