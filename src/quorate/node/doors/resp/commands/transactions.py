"""MULTI, EXEC, DISCARD, WATCH, UNWATCH: queued on the connection, applied by the store as one command.

WATCH reads the versions of keys, and EXEC sends them with the queued commands. The store applies all commands, or none
if a version has changed. So transactions work on every node, even if the leader changes.
"""

from functools import partial
from typing import Final, cast

from quorate.node.doors.resp.connection import Connection
from quorate.node.doors.resp.session import QueuedCommand
from quorate.node.doors.resp.table import NO_REPLY, NOT_YET, DoorCommand, InMulti, NoReply, door_command
from quorate.node.doors.resp.wire import DoorReply
from quorate.node.store import COMMANDS, OK, Command, Reply, ReplyError, transaction

_VERSIONS: Final = COMMANDS[b"QUORATE.VERSIONS"]
_declare = partial(door_command, flags="fast loading noscript stale", in_multi=InMulti.NOW)


@_declare("MULTI", 1, "Starts a transaction.")
def _multi(connection: Connection, _args: list[bytes]) -> DoorReply:
    session = connection.get_session()
    if session.queue is not None:
        return ReplyError("ERR", "MULTI calls can not be nested")
    session.queue = []
    session.queue_db = connection.db
    session.is_dirty = False
    return OK


@_declare("DISCARD", 1, "Discards the commands queued since MULTI and all watched keys.")
def _discard(connection: Connection, _args: list[bytes]) -> DoorReply:
    session = connection.session
    if session is None or session.queue is None:
        return ReplyError("ERR", "DISCARD without MULTI")
    session.end_transaction()
    return OK


@_declare("WATCH", -2, "Makes the next EXEC fail if one of these keys changes.", keys=(1, -1, 1))
def _watch(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    session = connection.get_session()
    if session.queue is not None:
        return ReplyError("ERR", "WATCH inside MULTI is not allowed")
    refusal = connection.server.memory.name_limit_error(session)
    if refusal is not None:
        return refusal
    db, keys, generation = connection.db, args[1:], session.watch_generation

    def note(reply: Reply) -> DoorReply:
        session.watch_pending_count -= 1
        if not isinstance(reply, list):
            return cast("DoorReply", reply)
        if generation == session.watch_generation:
            for key, version in zip(keys, reply, strict=True):
                # Keep the first version: the client may already have acted on it.
                session.add_name(session.watches, (db, key), cast("int", version))
        return OK

    session.watch_pending_count += 1
    if not connection.issue(Command(db, [b"QUORATE.VERSIONS", *keys]), _VERSIONS, note):
        session.watch_pending_count -= 1
        return NOT_YET
    return NO_REPLY


@door_command("UNWATCH", 1, "Forgets all watched keys.", "fast loading noscript stale")
def _unwatch(connection: Connection, _args: list[bytes]) -> DoorReply:
    if connection.session is not None:
        connection.session.forget_watches()
    return OK


@door_command("EXEC", 1, "Executes the queued commands atomically.", "loading noscript stale", in_multi=InMulti.NOW)
def _exec(connection: Connection, _args: list[bytes]) -> DoorReply | NoReply:
    session = connection.session
    if session is None or session.queue is None:
        return ReplyError("ERR", "EXEC without MULTI")
    if session.is_dirty:
        session.end_transaction()
        return ReplyError("EXECABORT", "Transaction discarded because of previous errors.")
    if session.watch_pending_count > 0 or connection.server.is_paused(is_write=True):
        return NOT_YET
    queue = session.queue
    commands = [Command(db, request) for db, request, spec in queue if not isinstance(spec, DoorCommand)]
    watches = [(db, key, version) for (db, key), version in session.watches.items()]
    if not commands and not watches:
        if connection.pipeline.count > 0:
            return NOT_YET
        session.end_transaction()
        return _merge(connection, queue, [])

    def finish(reply: Reply) -> DoorReply:
        if isinstance(reply, ReplyError) and reply.code == "OOM":
            return ReplyError("EXECABORT", f"Transaction discarded because of: {reply}")
        return _merge(connection, queue, reply) if isinstance(reply, list) else cast("DoorReply", reply)

    if not connection.pipeline.begin(is_write=True, hook=finish):
        return NOT_YET
    session.end_transaction()
    connection.server.backend.write(transaction(connection.db, watches, commands), connection)
    return NO_REPLY


def _merge(connection: Connection, queue: list[QueuedCommand], replies: list[Reply]) -> DoorReply:
    """Return the replies of all queued commands in order; run those that the server executes itself."""
    merged: list[DoorReply] = []
    remaining, session = iter(replies), connection.get_session()
    session.is_executing = True
    for _, request, spec in queue:
        if not isinstance(spec, DoorCommand):
            merged.append(next(remaining))
            continue
        reply = spec.handler(connection, request)
        # Only commands that reply immediately can be queued.
        merged.append(None if isinstance(reply, NoReply) else reply)
    session.is_executing = False
    connection.update_plain()
    return merged
