"""Spans for the requests of a client, through the OpenTelemetry API of the program.

A request has a span only inside a span that is being recorded, so polls and renewals begin no traces.
"""

import contextlib
import sys
from collections.abc import Iterator, Sequence
from typing import Any

from quorate.base.common.key_positions import operation_name
from quorate.base.env import Address, TraceContext


def is_tracing() -> bool:
    """Return whether the program records a span now."""
    # Another thread may be in the middle of the import.
    current = getattr(sys.modules.get("opentelemetry.trace"), "get_current_span", None)
    return current is not None and current().is_recording()


def to_span_context(context: TraceContext, *, is_remote: bool = True) -> Any:
    """Return a context as OpenTelemetry's `SpanContext`."""
    from opentelemetry import trace

    state = None
    if context.state:
        # Its constructor knows only the keys of level 1, and would drop and log other valid ones.
        state = trace.TraceState()
        vars(state)["_dict"] = dict(member.split("=") for member in context.state.split(","))
    return trace.SpanContext(context.trace_id, context.span_id, is_remote, trace.TraceFlags(context.flags), state)


@contextlib.contextmanager
def program_span(name: str, kind: str, **options: Any) -> Iterator[TraceContext]:
    """Record a block as a span. It gets only the type of an error, because the message may contain data."""
    from opentelemetry import trace

    with trace.get_tracer("quorate").start_as_current_span(
        name, kind=trace.SpanKind[kind], record_exception=False, set_status_on_exception=False, **options
    ) as span:
        context = span.get_span_context()
        try:
            yield TraceContext(context.trace_id, context.span_id, context.trace_flags, context.trace_state.to_header())
        except Exception as error:
            span.set_attribute("error.type", type(error).__name__)
            span.set_status(trace.StatusCode.ERROR)
            raise


def request_span(args: Sequence[bytes], node: Address | None = None) -> contextlib.AbstractContextManager[TraceContext]:
    """Record one attempt of a request."""
    name = operation_name(args) or "quorate"
    attributes: dict[str, str | int] = {"db.system.name": "quorate", "db.operation.name": name}
    if node is not None:
        attributes |= {"server.address": node.host, "server.port": node.port}
    return program_span(name, "CLIENT", attributes=attributes)
