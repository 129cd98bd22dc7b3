"""Sends the spans of a node to a collector, with the batch processor and the OTLP exporter of OpenTelemetry's SDK.

The event loop only appends to a bounded queue. A thread encodes and sends; what it cannot send is lost.
"""

import logging
import threading
from collections.abc import Callable, Sequence
from typing import Final

from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter, SpanExportResult
from opentelemetry.sdk.util.instrumentation import InstrumentationScope
from opentelemetry.trace import SpanContext, SpanKind, Status, StatusCode

from quorate.base.env import Span
from quorate.client import to_span_context

log = logging.getLogger("quorate.tracing")

_SCOPE: Final = InstrumentationScope("quorate")
_CLOSE_S_MAX: Final = 2.0


class Collector(SpanExporter):
    """The connection to a collector. The OTEL_ variables replace `resource`, and provide a `url` that is None."""

    def __init__(self, url: str | None, resource: dict[str, str]) -> None:
        # Called in the thread, with the number of spans in a failed request.
        self.on_lost: Callable[[int], None] = lambda _count: None
        self._resource = Resource.create(resource).merge(OTELResourceDetector().detect())
        self._exporter = OTLPSpanExporter(url)
        self._processor = BatchSpanProcessor(self)
        self._is_failing = False

    def add(self, span: Span) -> None:
        """Queue a span. The SDK's own tracer would choose other ids, and costs several times as much."""
        trace_id = span.context.trace_id
        self._processor.on_end(
            ReadableSpan(
                span.name,
                to_span_context(span.context, is_remote=False),
                SpanContext(trace_id, span.parent_id, is_remote=span.kind == "SERVER") if span.parent_id else None,
                self._resource,
                span.attributes | ({"error.type": span.error} if span.error else {}),
                kind=SpanKind[span.kind],
                status=Status(StatusCode.ERROR if span.error else StatusCode.UNSET),
                start_time=span.start_ns,
                end_time=span.start_ns + span.duration_ns,
                instrumentation_scope=_SCOPE,
            )
        )

    def export(self, spans: Sequence[ReadableSpan]) -> SpanExportResult:
        """Send spans; log only the beginning and the end of an outage."""
        result = self._exporter.export(spans)
        was_failing, self._is_failing = self._is_failing, result is not SpanExportResult.SUCCESS
        if self._is_failing:
            self.on_lost(len(spans))
        if self._is_failing != was_failing:
            log.warning("the collector %s", "accepts spans again" if was_failing else "does not accept spans")
        return result

    def shutdown(self) -> None:
        """Close the connection; called by the processor."""
        self._exporter.shutdown()  # type: ignore[no-untyped-call]

    def close(self) -> None:
        """Send the remaining spans, but do not wait long for a collector that is down."""
        closing = threading.Thread(target=self._processor.shutdown, name="send the last spans", daemon=True)
        closing.start()
        closing.join(_CLOSE_S_MAX)
