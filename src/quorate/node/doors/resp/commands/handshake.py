"""HELLO, AUTH, PING, ECHO, SELECT, QUIT, RESET."""

import hmac
from functools import partial
from typing import Final

from quorate.base.common.port_channel import CONNECTION_NAME
from quorate.node.doors.resp.access import authenticate
from quorate.node.doors.resp.connection import Connection
from quorate.node.doors.resp.table import NO_REPLY, InMulti, NoReply, door_command
from quorate.node.doors.resp.version import REDIS_VERSION
from quorate.node.doors.resp.wire import DoorReply, encode
from quorate.node.store import OK, PONG, ReplyError, SimpleString, wrong_arity

_PORT_NAME: Final = CONNECTION_NAME.encode()
_NO_PASSWORD: Final = ReplyError(
    "ERR",
    "AUTH <password> called without any password configured for the default user. Are you sure your configuration is"
    " correct?",
)
_HELLO_NOAUTH: Final = ReplyError(
    "NOAUTH",
    "HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option"
    " can be used to authenticate the client and select the RESP protocol version at the same time",
)
BAD_NAME: Final = ReplyError("ERR", "Client names cannot contain spaces, newlines or special characters.")
_declare = partial(door_command, flags="fast loading noscript stale no_auth", barrier=True, before_auth=True)


def is_name(text: bytes) -> bool:
    """Return whether a text is a valid client name: printable ASCII without spaces."""
    return all(0x21 <= byte <= 0x7E for byte in text)


@_declare("AUTH", -2, "Authenticates the client.", in_multi=InMulti.REFUSE)
def _auth(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    if len(args) > 3:
        return ReplyError("ERR", "syntax error")
    if len(args) == 2 and connection.get_session().task is None and connection.server.users.anonymous():
        return _NO_PASSWORD
    user, password = (b"default", args[1]) if len(args) == 2 else (args[1], args[2])
    return authenticate(connection, user, password) or OK


@_declare("HELLO", -1, "Selects the RESP version and returns information about the server.", in_multi=InMulti.REFUSE)
def _hello(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    protocol = connection.output.protocol
    if len(args) > 1:
        if not args[1].isdigit() or len(args[1]) > 9:
            return ReplyError("ERR", "Protocol version is not an integer or out of range")
        protocol = int(args[1])
        if protocol not in (2, 3):
            return ReplyError("NOPROTO", "unsupported protocol version")
    name: bytes | None = None
    credentials: tuple[bytes, bytes] | None = None
    offset = 2
    while offset < len(args):
        word = args[offset].upper()
        if word == b"AUTH" and offset + 2 < len(args):
            credentials = args[offset + 1], args[offset + 2]
            offset += 3
        elif word == b"SETNAME" and offset + 1 < len(args):
            name = args[offset + 1]
            offset += 2
        else:
            text = args[offset].decode("utf-8", "replace")
            return ReplyError("ERR", f"Syntax error in HELLO option '{text}'")
    if name is not None and not is_name(name):
        return BAD_NAME
    if name is not None and name.startswith(_PORT_NAME + b":"):
        own_name = connection.server.users.port_connection_name.encode()
        connection.get_session().is_of_port = hmac.compare_digest(name, own_name)
        name = _PORT_NAME  # without the secret
    if credentials is not None:
        refusal = authenticate(connection, *credentials)
        if refusal is not None:
            return refusal
    if not connection.parser.is_authenticated:
        return _HELLO_NOAUTH
    if name is not None:
        connection.get_session().name = name
    connection.output.protocol = protocol
    info = connection.server.backend.info()
    return {
        b"server": b"redis",
        b"version": REDIS_VERSION.encode(),
        b"proto": protocol,
        b"id": connection.id,
        b"mode": b"standalone",
        b"role": b"master" if info.role == "leader" else b"replica",
        b"modules": [],
        **({} if info.cluster_id == "0" else {b"cluster_id": info.cluster_id.encode()}),
    }


@door_command("PING", -1, "Checks the connection: returns PONG or the argument.", "fast", subscribers=True)
def _ping(connection: Connection, args: list[bytes]) -> DoorReply:
    if len(args) > 2:
        return wrong_arity(b"ping")
    session = connection.session
    if session is not None and session.is_resp2_subscriber:
        return [b"pong", args[1] if len(args) == 2 else b""]
    return args[1] if len(args) == 2 else PONG


@door_command("ECHO", 2, "Returns its argument.", "fast loading stale")
def _echo(_connection: Connection, args: list[bytes]) -> DoorReply:
    return args[1]


@door_command("SELECT", 2, "Selects the database of the connection.", "fast loading stale")
def _select(connection: Connection, args: list[bytes]) -> DoorReply:
    db = connection.server.database_number(args[1])
    if db is None:
        is_number = args[1].removeprefix(b"-").isdigit()
        return ReplyError("ERR", "DB index is out of range" if is_number else "value is not an integer or out of range")
    connection.db = db
    return OK


@_declare("QUIT", -1, "Closes the connection.", in_multi=InMulti.NOW, subscribers=True)
def _quit(connection: Connection, _args: list[bytes]) -> NoReply:
    connection.close_after(encode(OK, connection.output.protocol))
    return NO_REPLY


@_declare("RESET", 1, "Resets the connection to its initial state.", in_multi=InMulti.NOW, subscribers=True)
def _reset(connection: Connection, _args: list[bytes]) -> DoorReply:
    if connection.session is not None:
        connection.end_subscriptions()
        connection.session = None
    connection.output.mute(is_muted=False)
    connection.output.protocol = 2
    connection.db = 0
    connection.server.accounts.log_out(connection)
    return SimpleString("RESET")
