"""CLIENT: lists, configures and disconnects clients."""

from collections.abc import Callable
from typing import Final

from quorate.kernel import MILLISECOND, SECOND, Duration
from quorate.node.doors.resp.commands.handshake import BAD_NAME, is_name
from quorate.node.doors.resp.connection import Connection
from quorate.node.doors.resp.session import Session
from quorate.node.doors.resp.table import NO_REPLY, NOT_YET, Container, NoReply
from quorate.node.doors.resp.wire import DoorReply, Verbatim
from quorate.node.store import OK, ReplyError

_SYNTAX: Final = ReplyError("ERR", "syntax error")
_TYPES: Final = (b"normal", b"master", b"replica", b"slave", b"pubsub")

client = Container("CLIENT", "Lists, configures and disconnects clients.", "loading noscript stale")


def _text(data: bytes) -> str:
    return data.decode("utf-8", "replace")


def _session(connection: Connection) -> Session:
    """Return the session state for reading, without storing it for connections that have none."""
    return connection.session or Session(connection.output)


def type_of(connection: Connection) -> bytes:
    """Return the client type for CLIENT LIST TYPE and CLIENT KILL TYPE."""
    session = connection.session
    return b"pubsub" if session is not None and session.subscription_count else b"normal"


def _address(connection: Connection, name: str) -> str:
    transport = connection.transport
    found = transport.get_extra_info(name) if transport is not None else None
    if not found:
        return "?:0"
    host = f"[{found[0]}]" if ":" in str(found[0]) else found[0]
    return f"{host}:{found[1]}"


def _describe(connection: Connection) -> bytes:
    """Return the CLIENT LIST line of a connection."""
    session = _session(connection)
    output = connection.output
    now = connection.server.clock.now()
    transport = connection.transport
    input_bytes = connection.parser.buffered_bytes
    output_bytes = output.unsent_bytes + (transport.get_write_buffer_size() if transport is not None else 0)
    flags = ("P" if session.subscription_count else "") + ("x" if session.queue is not None else "")
    fields = {
        "id": connection.id,
        "addr": _address(connection, "peername"),
        "laddr": _address(connection, "sockname"),
        "fd": -1,
        "name": session.name.decode(),
        "age": (now - connection.opened_ns) // SECOND,
        "idle": (now - connection.last_received_ns) // SECOND,
        "flags": flags or "N",
        "db": connection.db,
        "sub": len(session.channels),
        "psub": len(session.patterns),
        "ssub": len(session.shard_channels),
        "multi": len(session.queue) if session.queue is not None else -1,
        "qbuf": input_bytes,
        "qbuf-free": 0,
        "argv-mem": 0,
        "multi-mem": session.queue_bytes,
        "rbs": 0,
        "rbp": 0,
        "obl": 0,
        "oll": len(output.unsent or ()),
        "omem": output_bytes,
        "tot-mem": input_bytes + session.kept_bytes + output_bytes,
        "events": "r",
        "cmd": _text(connection.last_command).lower(),
        "user": connection.account.user.name,
        "redir": connection.server.tracking.modes[connection].redirect if session.is_tracking else -1,
        "resp": output.protocol,
        "lib-name": session.library_name.decode(),
        "lib-ver": session.library_version.decode(),
    }
    return " ".join(f"{key}={value}" for key, value in fields.items()).encode()


@client("ID", 2, "Returns the id of the connection.")
def _id(connection: Connection, _args: list[bytes]) -> DoorReply:
    return connection.id


@client("INFO", 2, "Returns information about the connection.")
def _info(connection: Connection, _args: list[bytes]) -> DoorReply:
    return Verbatim(_describe(connection) + b"\n")


@client("LIST", -2, "Returns information about all connections: CLIENT LIST [TYPE type] [ID id ...].")
def _list(connection: Connection, args: list[bytes]) -> DoorReply:
    chosen = list(connection.server.connections.values())
    match [args[2].upper(), *args[3:]] if len(args) > 2 else []:
        case []:
            pass
        case [b"TYPE", kind]:
            if kind.lower() not in _TYPES:
                return ReplyError("ERR", f"Unknown client type '{_text(kind)}'")
            chosen = [other for other in chosen if type_of(other) == kind.lower()]
        case [b"ID", _, *_]:
            if not all(text.isdigit() and len(text) < 19 for text in args[3:]):
                return ReplyError("ERR", "Invalid client ID")
            wanted = [int(text) for text in args[3:]]
            chosen = [other for other in chosen if other.id in wanted]
        case _:
            return _SYNTAX
    return Verbatim(b"".join(_describe(other) + b"\n" for other in chosen))


@client("SETNAME", 3, "Sets the name of the connection.")
def _setname(connection: Connection, args: list[bytes]) -> DoorReply:
    if not is_name(args[2]):
        return BAD_NAME
    connection.get_session().name = args[2]
    return OK


@client("GETNAME", 2, "Returns the name of the connection.")
def _getname(connection: Connection, _args: list[bytes]) -> DoorReply:
    return _session(connection).name or None


@client("MAINT_NOTIFICATIONS", -3, "Extends timeouts during long commands: CLIENT MAINT_NOTIFICATIONS ON|OFF.")
def _maintenance(connection: Connection, args: list[bytes]) -> DoorReply:
    if args[2].upper() not in (b"ON", b"OFF") or len(args) % 2 == 0:  # its options are about moves to other addresses
        return _SYNTAX
    connection.get_session().wants_maintenance = args[2].upper() == b"ON"
    return OK


@client("SETINFO", 4, "Sets the name or version of the client library: CLIENT SETINFO LIB-NAME|LIB-VER text.")
def _setinfo(connection: Connection, args: list[bytes]) -> DoorReply:
    if not is_name(args[3]):
        return ReplyError("ERR", f"{_text(args[2])} cannot contain spaces, newlines or special characters.")
    match args[2].upper():
        case b"LIB-NAME":
            connection.get_session().library_name = args[3]
        case b"LIB-VER":
            connection.get_session().library_version = args[3]
        case _:
            return ReplyError("ERR", f"Unrecognized option '{_text(args[2])}'")
    return OK


@client(
    "KILL",
    -3,
    "Closes connections: CLIENT KILL address, or filters ID, ADDR, LADDR, TYPE, USER, MAXAGE, SKIPME.",
    needs_admin=True,
)
def _kill(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    is_old_form = len(args) == 3
    skips_me = not is_old_form
    if is_old_form:
        args = [*args[:2], b"ADDR", args[2]]
    elif len(args) % 2:
        return _SYNTAX
    chosen = list(connection.server.connections.values())
    for word, value in zip(args[2::2], args[3::2], strict=True):
        if word.upper() == b"SKIPME" and value.upper() in (b"YES", b"NO"):
            skips_me = value.upper() == b"YES"
            continue
        matches = _filter(word.upper(), value)
        if isinstance(matches, ReplyError):
            return matches
        chosen = [other for other in chosen if matches(other)]
    if is_old_form and not chosen:
        return ReplyError("ERR", "No such client")
    if skips_me and connection in chosen:
        chosen.remove(connection)
    for other in chosen:
        if other is not connection:
            other.abort()
    reply: DoorReply = OK if is_old_form else len(chosen)
    if connection not in chosen:
        return reply
    connection.reply(reply)
    connection.close_after(b"")
    return NO_REPLY


def _filter(word: bytes, value: bytes) -> Callable[[Connection], bool] | ReplyError:
    """Return a filter of CLIENT KILL as a function."""
    match word:
        case b"ID" | b"MAXAGE":
            if not value.isdigit() or len(value) > 18 or (word == b"ID" and int(value) == 0):
                return ReplyError("ERR", "client-id should be greater than 0") if word == b"ID" else _SYNTAX
            if word == b"ID":
                return lambda other: other.id == int(value)
            return lambda other: other.server.clock.now() - other.opened_ns >= int(value) * SECOND
        case b"ADDR":
            return lambda other: _address(other, "peername").encode() == value
        case b"LADDR":
            return lambda other: _address(other, "sockname").encode() == value
        case b"TYPE":
            if value.lower() not in _TYPES:
                return ReplyError("ERR", f"Unknown client type '{_text(value)}'")
            return lambda other: type_of(other) == value.lower()
        case b"USER":
            return lambda other: other.account.user.name.encode() == value
        case _:
            return _SYNTAX


@client(
    "PAUSE",
    -3,
    "Holds commands of all clients of this node: CLIENT PAUSE milliseconds [WRITE|ALL].",
    needs_admin=True,
)
def _pause(connection: Connection, args: list[bytes]) -> DoorReply:
    mode = args[3].upper() if len(args) == 4 else b"ALL"
    if mode not in (b"WRITE", b"ALL") or len(args) > 4:
        return _SYNTAX
    if not args[2].isdigit() or len(args[2]) > 12:
        return ReplyError("ERR", "timeout is not an integer or out of range")
    connection.server.pause(Duration(int(args[2]) * MILLISECOND), holds_reads=mode == b"ALL")
    return OK


@client("UNPAUSE", 2, "Resumes commands held by CLIENT PAUSE.", needs_admin=True)
def _unpause(connection: Connection, _args: list[bytes]) -> DoorReply:
    connection.server.unpause()
    return OK


@client("REPLY", 3, "Chooses whether replies are sent: CLIENT REPLY ON|OFF|SKIP.")
def _reply(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    if connection.pipeline.count > 0:
        return NOT_YET
    session = connection.get_session()
    match args[2].upper():
        case b"ON":
            session.is_muted = session.skips_next = False
            connection.output.mute(is_muted=False)
            return OK
        case b"OFF":
            session.is_muted = True
            connection.output.mute(is_muted=True)
        case b"SKIP":
            session.skips_next = not session.is_muted
        case _:
            return _SYNTAX
    return NO_REPLY


@client("NO-EVICT", 3, "Accepted without effect: clients are never evicted.")
@client("NO-TOUCH", 3, "Accepted without effect: the access time of keys is not recorded.")
def _switch(_connection: Connection, args: list[bytes]) -> DoorReply:
    return OK if args[2].upper() in (b"ON", b"OFF") else _SYNTAX


@client("UNBLOCK", -3, "Ends a blocking command of another client: CLIENT UNBLOCK id [TIMEOUT|ERROR].")
def _unblock(connection: Connection, args: list[bytes]) -> DoorReply:
    word = args[3].upper() if len(args) == 4 else b"TIMEOUT"
    if len(args) > 4 or word not in (b"TIMEOUT", b"ERROR"):
        return ReplyError("ERR", "CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    if not args[2].isdigit() or len(args[2]) > 18:
        return ReplyError("ERR", "value is not an integer or out of range")
    other = connection.server.connections.get(int(args[2]))
    return int(other is not None and other.server.blocking.release(other, is_error=word == b"ERROR"))
