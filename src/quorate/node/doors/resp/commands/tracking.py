"""CLIENT TRACKING, CACHING, GETREDIR, TRACKINGINFO."""

from itertools import pairwise
from typing import Final

from quorate.node.doors.resp.commands.client import client
from quorate.node.doors.resp.connection import Connection
from quorate.node.doors.resp.tracking import TrackingMode
from quorate.node.doors.resp.wire import DoorReply
from quorate.node.store import OK, ReplyError, ReplySet

_SYNTAX: Final = ReplyError("ERR", "syntax error")
_MODES: Final = (b"bcast", b"optin", b"optout")
_PREFIX_COUNT_MAX: Final = 100


@client("TRACKING", -3, "Reports changed keys: ON|OFF [REDIRECT id] [BCAST [PREFIX text ...] | OPTIN | OPTOUT].")
def _tracking(connection: Connection, args: list[bytes]) -> DoorReply:
    server, mode, prefixes = connection.server, TrackingMode([]), []
    words = iter(args[3:])
    for word in map(bytes.lower, words):
        if word in (*_MODES, b"noloop"):
            mode.flags = sorted({*mode.flags, word})
        elif word not in (b"prefix", b"redirect") or (value := next(words, None)) is None:
            return _SYNTAX
        elif word == b"prefix":
            prefixes.append(value)
        elif value.isdigit() and len(value) < 19 and int(value) in server.connections:
            mode.redirect = int(value)
            if server.connections[mode.redirect].account is not connection.account:
                return ReplyError("NOPERM", "invalidations can be redirected only to a client of the same user")
        else:
            return ReplyError("ERR", "The client ID you want redirect to does not exist")
    if args[2].upper() == b"OFF":
        server.tracking.leave(connection)
        return OK
    if args[2].upper() != b"ON":
        return _SYNTAX
    session = connection.get_session()
    if b"bcast" in mode.flags:
        prefixes = [prefix for prefix in prefixes or [b""] if prefix not in session.tracked]
    if problem := _problem(connection, mode, prefixes):
        return ReplyError("ERR", problem)
    server.tracking.begin(connection, mode, prefixes)
    return OK


def _problem(connection: Connection, mode: TrackingMode, prefixes: list[bytes]) -> str | None:
    server = connection.server
    if any(keyspace.by != "raft" for keyspace in server.backend.info().keyspaces):
        return "CLIENT TRACKING is not supported in clusters with leaderless keyspaces or ranges"
    if sum(flag in _MODES for flag in mode.flags) > 1:
        return "You can't use more than one of BCAST, OPTIN and OPTOUT"
    earlier = server.tracking.modes.get(connection, mode)
    flags = {*earlier.flags, *mode.flags}
    if (b"bcast" in earlier.flags) != (b"bcast" in mode.flags) or {b"optin", b"optout"} <= flags:
        return "You can't switch BCAST, OPTIN or OPTOUT mode before disabling tracking for this client"
    if b"bcast" not in mode.flags:
        return "PREFIX option requires BCAST mode to be enabled" if prefixes else None
    together = [*connection.get_session().tracked, *prefixes]
    if len(together) > _PREFIX_COUNT_MAX:
        return f"a client may track at most {_PREFIX_COUNT_MAX} prefixes, got {len(together)}"
    for short, long in pairwise(sorted(together)):
        if long.startswith(short):
            return f"Prefix {repr(long[:64])[1:]} overlaps with the prefix {repr(short[:64])[1:]} of the same client"
    return None


@client("CACHING", 3, "Chooses whether the next command is tracked: YES with OPTIN, NO with OPTOUT.")
def _caching(connection: Connection, args: list[bytes]) -> DoorReply:
    mode = connection.server.tracking.modes.get(connection)
    needed = {b"YES": b"optin", b"NO": b"optout"}.get(args[2].upper())
    if mode is None:
        return ReplyError("ERR", "CLIENT CACHING can be called only when the client is in tracking mode")
    if needed is None:
        return _SYNTAX
    if needed not in mode.flags:
        word, name = args[2].decode().upper(), needed.decode().upper()
        return ReplyError("ERR", f"CLIENT CACHING {word} is only valid when tracking is enabled in {name} mode.")
    mode.is_reversed = True
    return OK


@client("GETREDIR", 2, "Returns the id that receives invalidations; 0: this connection; -1: tracking is off.")
def _getredir(connection: Connection, _args: list[bytes]) -> DoorReply:
    mode = connection.server.tracking.modes.get(connection)
    return -1 if mode is None else mode.redirect


@client("TRACKINGINFO", 2, "Returns the tracking options of the connection.")
def _trackinginfo(connection: Connection, args: list[bytes]) -> DoorReply:
    mode = connection.server.tracking.modes.get(connection)
    flags = [b"off"] if mode is None else [b"on", *mode.flags]
    if mode is not None and mode.is_reversed:
        flags.append(b"caching-yes" if b"optin" in flags else b"caching-no")
    if mode is not None and connection.server.tracking.target_of(connection) is None:
        flags.append(b"broken_redirect")
    prefixes = sorted(connection.get_session().tracked) if b"bcast" in flags else []
    return {b"flags": ReplySet(flags), b"redirect": _getredir(connection, args), b"prefixes": prefixes}
