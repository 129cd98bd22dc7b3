"""QUORATE.KEYSPACES and QUORATE.LEVEL: lists keyspaces, and sets how many replicas must answer."""

from typing import Final

from quorate.node.doors.resp.connection import Connection
from quorate.node.doors.resp.table import InMulti, door_command
from quorate.node.doors.resp.wire import DoorReply
from quorate.node.store import OK, ReplyError, keyspace_reply, leaderless

_WRITE_ONLY: Final = ("NONE", "ANY", "EACH_QUORUM")
"""Levels that are valid only for writes."""


@door_command(
    "QUORATE.KEYSPACES",
    1,
    "Returns one map per declared keyspace: name, design, database, prefix, conflicts, consistency, counters.",
    "fast loading stale",
)
def _keyspaces(connection: Connection, _args: list[bytes]) -> DoorReply:
    return [keyspace_reply(one) for one in connection.server.backend.info().keyspaces]


@door_command(
    "QUORATE.LEVEL",
    -1,
    "Sets how many replicas must answer on this connection: QUORATE.LEVEL [READ level] [WRITE level].",
    "fast loading stale",
    barrier=True,
    in_multi=InMulti.REFUSE,
)
def _level(connection: Connection, args: list[bytes]) -> DoorReply:
    levels = connection.get_session().levels
    if len(args) == 1:
        return [b"read", levels.get(b"READ", b"DEFAULT"), b"write", levels.get(b"WRITE", b"DEFAULT")]
    if len(args) % 2 == 0:
        return ReplyError("ERR", "syntax error")
    if not any(one.by == "leaderless" for one in connection.server.backend.info().keyspaces):
        return ReplyError("ERR", "QUORATE.LEVEL applies only to leaderless keyspaces, and this node has none")
    wanted: dict[bytes, str] = {}
    for name, text in zip(args[1::2], args[2::2], strict=True):
        word = "" if text.upper() == b"DEFAULT" else leaderless.level_of(text)
        if word is None or name.upper() not in (b"READ", b"WRITE"):
            return ReplyError(
                "ERR", "QUORATE.LEVEL [READ level] [WRITE level]; a level is a name or a number of replicas"
            )
        if name.upper() == b"READ" and word in _WRITE_ONLY:
            return ReplyError("ERR", f"{word} is only valid as a write level")
        wanted[name.upper()] = word
    for name, word in wanted.items():
        levels.pop(name, None)
        if word:
            levels[name] = word.encode()
    return OK
