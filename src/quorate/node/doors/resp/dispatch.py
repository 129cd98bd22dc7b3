"""Dispatches requests that cannot take the fast path of `Connection`."""

from typing import Final

from quorate.kernel import milliseconds
from quorate.node.doors.resp import access
from quorate.node.doors.resp.commands.long_commands import kill_scripts
from quorate.node.doors.resp.connection import Connection
from quorate.node.doors.resp.parser import Request, size_bytes
from quorate.node.doors.resp.session import Session
from quorate.node.doors.resp.table import NO_REPLY, NOT_YET, DoorCommand, InMulti, find_command
from quorate.node.doors.resp.tracing import TRACE, note_context, take_traced
from quorate.node.doors.resp.waiters import StreamWaiter
from quorate.node.store import (
    COMMANDS,
    QUEUED,
    Command,
    CommandError,
    CommandSpec,
    ReplyError,
    leaderless,
    maxmemory,
    stream_read,
    unknown_command,
)
from quorate.node.store import (
    commands as store_commands,
)

_NOAUTH: Final = ReplyError("NOAUTH", "Authentication required.")
# Sent by a browser when a web page makes it connect to this port. The connection is closed without a reply.
_WEB_WORDS: Final = (b"POST", b"HOST:")
_BLOCK_MS_MAX: Final = 10**12


def take(connection: Connection, request: Request, spec: CommandSpec | None) -> bool:
    """Start a request; return False if it must wait.

    Args:
        connection: the client's connection.
        request: name and arguments.
        spec: the command, if already looked up.
    """
    if connection.is_closing:
        return True
    if connection.is_waiting or connection.is_congested or connection.has_used_turn():
        return False
    account = connection.account
    if not account.rate:
        return _take(connection, request, spec)
    if is_started := not account.must_wait(connection) and _take(connection, request, spec):
        account.charge()
    return is_started


def _take(connection: Connection, request: Request, spec: CommandSpec | None) -> bool:
    spec = spec or find_command(request[0])
    is_allowed = connection.parser.is_authenticated or (isinstance(spec, DoorCommand) and spec.is_before_auth)
    if (spec is None or not is_allowed) and request[0].upper() in _WEB_WORDS:
        connection.close_after(b"")
        return True
    if not is_allowed:
        connection.reply(_NOAUTH)
        return True
    session = connection.session
    if spec is TRACE:
        note_context(connection, request)
    elif session is not None and session.trace is not None:
        return take_traced(connection, request, spec, _take)
    refusal = _refusal(connection, request, spec)
    if refusal is None and spec is not None and connection.account.confines_scripts:
        try:
            request = access.confine(connection, request, spec)
            spec = COMMANDS.get(request[0], spec)
        except CommandError as cause:
            refusal = cause.reply
    if refusal is not None:
        if spec is not None and spec.name == "exec":
            refusal = ReplyError("EXECABORT", f"Transaction discarded because of: {refusal.text}")
            if session is not None:
                session.end_transaction()
                connection.update_plain()
        elif session is not None and session.queue is not None:
            session.is_dirty = True
        connection.reply(refusal)
        return True
    assert spec is not None, "an unknown command is refused"
    if spec.name == "flushdb":
        request = store_commands.sparing_services(request)
    if connection.server.users.trail is not None and isinstance(spec, DoorCommand):
        access.record(connection, request, spec)
    if session is not None:
        if not _settle_skip(connection, session):
            return False
        if session.queue is not None and _queue(connection, session, request, spec):
            return True
        if session.is_tracking:
            return _begin_tracked(connection, request, spec)
    return _begin(connection, request, spec)


def _begin_tracked(connection: Connection, request: Request, spec: CommandSpec) -> bool:
    connection.server.tracking.note(connection, request, spec)
    if is_started := _begin(connection, request, spec):
        connection.server.tracking.note_started(connection, spec)
    return is_started


def _refusal(connection: Connection, request: Request, spec: CommandSpec | None) -> ReplyError | None:
    """Return why a request is refused; None if it is valid."""
    if spec is None:
        return unknown_command(request)
    refusal = spec.refusal(request) or access.denial(connection, request, spec)
    if refusal is not None:
        return refusal
    session = connection.session
    if (
        session is None
        or not session.is_resp2_subscriber
        or (isinstance(spec, DoorCommand) and spec.is_for_subscribers)
    ):
        return None
    return ReplyError(
        "ERR",
        f"Can't execute '{spec.name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed"
        " in this context",
    )


def _settle_skip(connection: Connection, session: Session) -> bool:
    """Implement CLIENT REPLY SKIP: mute the next request. Return False if this request must wait."""
    if not (session.skips_next or session.is_skipping):
        return True
    if connection.pipeline.count > 0:
        return False
    session.is_skipping, session.skips_next = session.skips_next, False
    connection.output.mute(is_muted=session.is_skipping or session.is_muted)
    connection.update_plain()
    return True


def _queue(connection: Connection, session: Session, request: Request, spec: CommandSpec) -> bool:
    """Queue a request until EXEC; return False if it must run immediately."""
    assert session.queue is not None, "only between MULTI and EXEC"
    if isinstance(spec, DoorCommand):
        if spec.in_multi is InMulti.NOW:
            return False
        if spec.in_multi is InMulti.REFUSE:
            session.is_dirty = True
            connection.reply(ReplyError("ERR", f"Command '{spec.name}' is not allowed inside a transaction"))
            return True
        if spec.name == "select":
            # Later commands run in that database. An invalid number causes an error at EXEC and changes nothing.
            db = connection.server.database_number(request[1])
            session.queue_db = db if db is not None else session.queue_db
    else:
        request[0] = spec.upper_name
        limits = connection.server.settings.limits
        # Requests in flight may still free memory. The store checks again at EXEC.
        if limits and not connection.pipeline.count and limits.lacks_memory(Command(session.queue_db, request)):
            session.is_dirty = True
            connection.reply(maxmemory.OUT_OF_MEMORY)
            return True
    if not session.is_dirty:  # EXEC refuses the whole transaction
        session.queue_bytes += size_bytes(request)
        limit = connection.server.config.request_bytes_max
        if session.queue_bytes > limit:
            session.queue, session.queue_bytes, session.is_dirty = [], 0, True
            connection.server.memory.refused_count += 1
            connection.reply(
                ReplyError("ERR", f"a transaction may take at most {limit} bytes; EXEC will refuse this one")
            )
            return True
        session.queue.append((session.queue_db, request, spec))
    connection.reply(QUEUED)
    return True


def _begin(connection: Connection, request: Request, spec: CommandSpec) -> bool:
    """Run a request; return False if it must wait."""
    if isinstance(spec, DoorCommand):
        if spec.is_barrier and connection.pipeline.count > 0:
            return False
        reply = spec.handler(connection, request)
        if reply is NOT_YET:
            return False
        if reply is not NO_REPLY:
            connection.reply(reply)
        connection.update_plain()
        return True
    if (
        spec.name == "script"
        and len(request) == 2
        and request[1].upper() == b"KILL"
        and connection.server.has_long_command()
    ):
        return kill_scripts(connection)
    if connection.server.is_paused(is_write=spec.is_write):
        return False
    if "blocking" in spec.flags and (read := stream_read(request)) and read.block_ms is not None:
        if connection.pipeline.count > 0:
            return False
        timeout = milliseconds(min(read.block_ms, _BLOCK_MS_MAX))
        connection.server.blocking.begin(StreamWaiter(connection, request, read), timeout)
        return True
    session = connection.session
    if session is not None and session.levels and spec.upper_name not in leaderless.WRAPPERS:
        levels = [part for level in session.levels.items() for part in level]
        request = [leaderless.DO if spec.is_write else leaderless.ASK, *levels, spec.upper_name, *request[1:]]
        spec = COMMANDS[request[0]]
    return connection.issue(Command(connection.db, request), spec)
