"""Spans and metrics of the services, through OpenTelemetry. Nothing is recorded unless the program has imported it."""

import asyncio
import contextlib
import functools
import sys
from collections.abc import Iterator
from typing import Any, Final

from quorate.base.env import TraceContext
from quorate.client import program_span, to_span_context

_NOTHING: Final = contextlib.nullcontext()
_BUCKETS_S: Final = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 60, 600)
# Their classes record nothing.
_API_MODULES: Final = ("opentelemetry.trace", "opentelemetry.metrics")
_MESSAGING: Final = ("PRODUCER", "CONSUMER")
_KINDS: Final = {
    **dict.fromkeys(("queue.put", "stream.append"), "PRODUCER"),
    **dict.fromkeys(("queue.process", "stream.process"), "CONSUMER"),
    **dict.fromkeys(("rpc.call", "actor.call", "http.request"), "CLIENT"),
    "rpc.serve": "SERVER",
}


def _is_enabled() -> bool:
    return "opentelemetry.trace" in sys.modules


@contextlib.contextmanager
def untraced() -> Iterator[None]:
    """Keep instrumented libraries from making spans in a block. Each poll would otherwise begin a trace."""
    if not _is_enabled():
        yield
        return
    from opentelemetry import context, trace

    # Not all instrumentations read the key. The default sampler drops the children of a span that is not sampled.
    unsampled = trace.set_span_in_context(trace.NonRecordingSpan(trace.SpanContext(1, 1, is_remote=False)))
    key = getattr(context, "_SUPPRESS_INSTRUMENTATION_KEY", "suppress_instrumentation")
    token = context.attach(context.set_value(key, value=True, context=unsampled))
    try:
        yield
    finally:
        context.detach(token)


def trace_headers() -> dict[str, str]:
    """Return the `traceparent` and `tracestate` of the current span, if it has them."""
    carrier: dict[str, str] = {}
    if _is_enabled():
        _propagator().inject(carrier)
    return carrier


def traceparent() -> str:
    """Return the W3C trace context of the current span, to store with a message; "" if there is no span."""
    return trace_headers().get("traceparent", "")


def tracestate() -> str:
    """Return the vendors' data that belongs to `traceparent`."""
    return trace_headers().get("tracestate", "")


@functools.cache
def _propagator() -> Any:
    # Not the program's own, which may use another format.
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    return TraceContextTextMapPropagator()


def observe(
    operation: str, name: str, *, parent: str = "", state: str = "", link: str = ""
) -> contextlib.AbstractContextManager[None]:
    """Record a block as a span, and in the histogram `quorate.operation.duration`.

    Args:
        operation: Service and verb, such as "queue.process".
        name: Name of the queue, workflow or service. Never an id, because every name is a series of the metric.
        parent: The `traceparent` of a caller that waits for this block.
        state: Its `tracestate`.
        link: The `traceparent` of a producer that does not wait for it.
    """
    # Many libraries import OpenTelemetry. Without a provider, a block can only pass on the context of its caller.
    is_needed = (parent and _is_enabled()) or is_recorded()
    return _record(operation, name, parent, state, link) if is_needed else _NOTHING


def is_recorded() -> bool:
    """Return whether the program has a provider of spans or of metrics."""
    if not _is_enabled():
        return False
    trace, metrics = _api()
    found = (trace.get_tracer("quorate"), metrics.get_meter_provider(), _durations())
    return not all(type(one).__module__.startswith(_API_MODULES) for one in found)


@functools.cache
def _api() -> tuple[Any, Any]:
    from opentelemetry import metrics, trace

    return trace, metrics


@functools.cache
def _durations() -> Any:
    from opentelemetry import metrics

    create = functools.partial(
        metrics.get_meter("quorate").create_histogram,
        "quorate.operation.duration",
        unit="s",
        description="Duration of operations of Quorate's services.",
    )
    try:
        return create(explicit_bucket_boundaries_advisory=_BUCKETS_S)
    except TypeError:  # the program chooses the version, and those before 1.30 take no buckets
        return create()


@contextlib.contextmanager
def _record(operation: str, name: str, parent: str, state: str, link: str) -> Iterator[None]:
    from opentelemetry import trace

    kind = _KINDS.get(operation, "INTERNAL")
    attributes = {"quorate.operation": operation, "quorate.name": name}
    caller, producer = TraceContext.parse(parent.encode(), state.encode()), TraceContext.parse(link.encode())
    context = trace.set_span_in_context(trace.NonRecordingSpan(to_span_context(caller))) if caller else None
    more = {"messaging.system": "quorate", "messaging.destination.name": name} if kind in _MESSAGING else {}
    links = [trace.Link(to_span_context(producer))] if producer else []
    loop = asyncio.get_running_loop()
    started_at = loop.time()
    try:
        with program_span(f"{operation} {name}", kind, context=context, attributes=attributes | more, links=links):
            yield
    except BaseException as error:
        attributes["error.type"] = type(error).__name__
        raise
    finally:
        _durations().record(loop.time() - started_at, attributes)
