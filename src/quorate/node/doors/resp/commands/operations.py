"""Commands for operators: DEBUG, WAIT, SHUTDOWN and others, many of them refused."""

from typing import Final

from quorate.kernel import MILLISECOND, SECOND, Duration
from quorate.node.doors.resp.connection import Connection
from quorate.node.doors.resp.table import NO_REPLY, NOT_YET, Container, InMulti, NoReply, always, door_command
from quorate.node.doors.resp.version import REDIS_VERSION
from quorate.node.doors.resp.wire import DoorReply, Verbatim
from quorate.node.store import OK, Command, ReplyError

_WAIT_INTERVAL: Final = Duration(5 * MILLISECOND)


@door_command("TIME", 1, "Returns this node's wall clock: seconds and microseconds since 1970.", "fast loading stale")
def _time(connection: Connection, _args: list[bytes]) -> DoorReply:
    microseconds = connection.server.clock.wall_ns() // 1000
    return [b"%d" % (microseconds // 1_000_000), b"%d" % (microseconds % 1_000_000)]


@door_command("LASTSAVE", 1, "Returns the current time, because every write is saved.", "fast loading stale")
def _lastsave(connection: Connection, _args: list[bytes]) -> DoorReply:
    return connection.server.clock.wall_ns() // SECOND


@door_command(
    "QUORATE.ERASE",
    2,
    "Erases all keys, and also all jobs, workflows, files and other data of services: QUORATE.ERASE SERVICES.",
    "admin noscript",
    in_multi=InMulti.REFUSE,
)
def _erase(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    if args[1].upper() != b"SERVICES":
        return ReplyError("ERR", "syntax error; to erase all keys and all services, send QUORATE.ERASE SERVICES")
    if not connection.pipeline.begin(is_write=True):
        return NOT_YET
    system_db = connection.server.settings.database_count  # it follows the databases of clients
    connection.server.backend.write(Command(system_db, [b"FLUSHALL"]), connection)
    return NO_REPLY


@door_command("LOLWUT", -1, "Returns the version of Redis that this server follows.", "fast readonly")
def _lolwut(_connection: Connection, _args: list[bytes]) -> DoorReply:
    return Verbatim(f"Redis ver. {REDIS_VERSION}\n".encode())


@door_command("DEBUG", -2, "Supports only subcommands that change nothing.", "noscript loading stale")
def _debug(_connection: Connection, args: list[bytes]) -> DoorReply:
    word = args[1].upper()
    if word in (b"SET-ACTIVE-EXPIRE", b"JMAP", b"STRINGMATCH-LEN", b"QUICKLIST-PACKED-THRESHOLD", b"LISTPACK"):
        return OK
    text = args[1][:64].decode("utf-8", "replace")
    return ReplyError("ERR", f"DEBUG {text} is not supported")


function = Container("FUNCTION", "Reports that there are no functions: use EVAL.", "noscript")
function("FLUSH", -2, "Accepted without effect: there are no functions.")(always(OK))
function("LIST", -2, "Returns nothing: there are no functions.")(always([]))
function("LOAD", -3, "Not supported.")(always(ReplyError("ERR", "FUNCTION LOAD is not supported: use SCRIPT LOAD")))

_REFUSED: Final = {
    "SHUTDOWN": "send SIGTERM to the node's process",
    "MONITOR": "it would show the data of all clients to one client",
    "SAVE": "every write is on the disks of a majority before it is acknowledged",
    "BGSAVE": "every write is on the disks of a majority before it is acknowledged; see QUORATE.SNAPSHOT",
    "BGREWRITEAOF": "the log is compacted automatically; see QUORATE.SNAPSHOT",
    "REPLICAOF SLAVEOF": "use QUORATE.MEMBERS to change the members",
    "FAILOVER": "use QUORATE.TRANSFER to change the leader",
    "PSYNC SYNC": "nodes use their own replication protocol",
    "FCALL FCALL_RO": "use EVAL or EVALSHA",
}
for _names, _reason in _REFUSED.items():
    for _name in _names.split():
        door_command(_name, -1, f"Not supported: {_reason}.", "noscript loading stale", in_multi=InMulti.REFUSE)(
            always(ReplyError("ERR", f"{_name} is not supported: {_reason}"))
        )


def _held_count(connection: Connection, index: int) -> int:
    """Return the minimum number of other nodes that hold all acknowledged writes up to an index.

    A majority holds them, except in designs with views. The leader also knows about further nodes.
    """
    info = connection.server.backend.info()
    majority = (sum(not peer.is_learner for peer in info.peers) + (info.role != "learner")) // 2 + 1
    known = sum(peer.match_index >= index for peer in info.peers) if info.role == "leader" else 0
    return known if info.in_sync else max(majority - 1, known)


@door_command(
    "WAIT",
    3,
    "Returns how many other nodes hold the writes of this connection; a majority always does.",
    "blocking noscript",
    barrier=True,
)
def _wait(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    if not args[1].removeprefix(b"-").isdigit() or not args[2].removeprefix(b"-").isdigit():
        return ReplyError("ERR", "value is not an integer or out of range")
    wanted, timeout_ms = int(args[1][:18]), int(args[2][:18])
    if timeout_ms < 0:
        return ReplyError("ERR", "timeout is negative")
    info = connection.server.backend.info()
    count = _held_count(connection, info.commit_index)
    session = connection.session
    is_queued = session is not None and session.queue is not None
    # Do not wait for more nodes than exist, or for progress that only the leader can see.
    if count >= wanted or wanted > len(info.peers) or info.role != "leader" or is_queued or connection.is_waiting:
        return count
    clock = connection.server.clock
    deadline = clock.now() + timeout_ms * MILLISECOND if timeout_ms else None

    def look() -> None:
        is_deposed = connection.server.backend.info().term != info.term  # the index may now be another entry
        held = count if is_deposed else _held_count(connection, info.commit_index)
        if connection.transport is None:
            return
        if held >= wanted or is_deposed or (deadline is not None and clock.now() >= deadline):
            connection.set_waiting(is_waiting=False)
            connection.reply(held)
            connection.flush()
        else:
            clock.call_after(_WAIT_INTERVAL, look)

    connection.set_waiting(is_waiting=True)
    clock.call_after(_WAIT_INTERVAL, look)
    return NO_REPLY
