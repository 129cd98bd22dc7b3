"""Spans and metrics of the services, through OpenTelemetry. Nothing is recorded unless the program has imported it."""

import asyncio
import contextlib
import functools
import sys
from collections.abc import Iterator
from typing import Any, Final

_NOTHING: Final = contextlib.nullcontext()
_BUCKETS_S: Final = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 60, 600)


def _is_enabled() -> bool:
    return "opentelemetry.trace" in sys.modules


def traceparent() -> str:
    """Return the W3C trace context of the current span, to store with a message; "" if there is no span."""
    carrier: dict[str, str] = {}
    if _is_enabled():
        from opentelemetry import propagate

        propagate.inject(carrier)
    return carrier.get("traceparent", "")


def observe(operation: str, name: str, *, parent: str = "", link: str = "") -> contextlib.AbstractContextManager[None]:
    """Record a block as a span, and in the histogram `quorate.operation.duration`.

    Args:
        operation: Service and verb, such as "queue.process".
        name: Name of the queue, workflow or service. Never an id, because every name is a series of the metric.
        parent: The `traceparent` of a caller that waits for this block.
        link: The `traceparent` of a producer that does not wait for it.
    """
    return _record(operation, name, parent, link) if _is_enabled() else _NOTHING


@functools.cache
def _instruments() -> tuple[Any, Any]:
    from opentelemetry import metrics, trace

    return trace.get_tracer("quorate"), metrics.get_meter("quorate").create_histogram(
        "quorate.operation.duration",
        unit="s",
        description="Duration of operations of Quorate's services.",
        explicit_bucket_boundaries_advisory=_BUCKETS_S,
    )


@contextlib.contextmanager
def _record(operation: str, name: str, parent: str, link: str) -> Iterator[None]:
    from opentelemetry import propagate, trace

    tracer, durations = _instruments()
    attributes = {"quorate.operation": operation, "quorate.name": name}
    context = propagate.extract({"traceparent": parent}) if parent else None
    links = []
    if link:
        links.append(trace.Link(trace.get_current_span(propagate.extract({"traceparent": link})).get_span_context()))
    loop = asyncio.get_running_loop()
    started_at = loop.time()
    try:
        with tracer.start_as_current_span(f"{operation} {name}", context, attributes=attributes, links=links):
            yield
    except BaseException as error:
        attributes["error.type"] = type(error).__name__
        raise
    finally:
        durations.record(loop.time() - started_at, attributes)
