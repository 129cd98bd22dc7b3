"""QUORATE.TRACE gives the next command of a connection, or its transaction, a place in a trace.

It precedes the command instead of wrapping it. So permissions and replies stay the same, and a server that does not
know it still executes the command.
"""

from collections.abc import Callable
from typing import Final

from quorate.base.common.key_positions import operation_name
from quorate.base.env import Span, TraceContext, error_type
from quorate.node.doors.resp.connection import Connection
from quorate.node.doors.resp.parser import Request
from quorate.node.doors.resp.table import DOOR_COMMANDS, always, door_command
from quorate.node.store import OK, CommandSpec

door_command(
    "QUORATE.TRACE", -2, "Traces the next command: QUORATE.TRACE traceparent [tracestate].", "fast loading stale"
)(always(OK))
TRACE: Final = DOOR_COMMANDS[b"QUORATE.TRACE"]


def note_context(connection: Connection, request: Request) -> None:
    """Keep the context of a QUORATE.TRACE. An invalid one is ignored, as W3C Trace Context requires."""
    if connection.server.tracer is not None and len(request) > 1:
        connection.get_session().trace = TraceContext.parse(*request[1:3])


def take_traced(connection: Connection, request: Request, spec: CommandSpec | None, take: Callable[..., bool]) -> bool:
    """Start a request with `take`, in a span that ends with its reply."""
    server, session, pipeline = connection.server, connection.get_session(), connection.pipeline
    assert server.tracer is not None, "only a node with a tracer keeps a context"
    trace, session.trace = session.trace, None
    name = operation_name(request) or (spec.name.upper() if spec else "unknown")
    if name == "MULTI" or (session.queue is not None and name not in ("EXEC", "DISCARD", "RESET")):
        is_started = take(connection, request, spec)
        session.trace = trace
    elif span := trace if isinstance(trace, Span) else server.tracer.serve(name, trace):
        span.attributes |= {"db.system.name": "quorate", "db.operation.name": name, "db.namespace": str(connection.db)}
        pending_count, error_count = pipeline.count, server.error_count
        with span.submitting():
            is_started = take(connection, request, spec)
        if not is_started:
            session.trace = span
        elif pipeline.count > pending_count:
            pipeline.observe_last(lambda reply: span.end(error_type(reply)))
        else:
            span.end("ERR" if server.error_count > error_count else "")
    else:
        is_started = take(connection, request, spec)
    connection.update_plain()
    return is_started
