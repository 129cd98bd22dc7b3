"""Spans and metrics of the services, with the real OpenTelemetry SDK."""

import asyncio
from typing import Any

import pytest
from opentelemetry import metrics, trace
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import quorate
from quorate.services import Drop, Job, telemetry


@pytest.mark.real
def test_the_span_of_a_job_links_to_its_put_and_both_are_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    spans, reader, tracers = InMemorySpanExporter(), InMemoryMetricReader(), TracerProvider()
    tracers.add_span_processor(SimpleSpanProcessor(spans))
    # The global providers can be set only once per process.
    monkeypatch.setattr(trace, "get_tracer", tracers.get_tracer)
    monkeypatch.setattr(metrics, "get_meter", MeterProvider([reader]).get_meter)
    monkeypatch.setattr(telemetry, "_durations", telemetry._durations.__wrapped__)

    async def main() -> None:
        async with quorate.open(":memory:") as db:
            seen = asyncio.Event()
            await db.queue("mail").put(1)

            @db.queue("mail").worker()
            async def handle(_job: Job[int]) -> None:
                seen.set()
                raise Drop

            await seen.wait()

    asyncio.run(main())
    request, put, process = spans.get_finished_spans()
    assert (request.name, request.parent) == ("QUORATE.QPUT", put.context)
    assert [link.context.span_id for link in process.links] == [put.context.span_id]
    data: Any = reader.get_metrics_data()
    points = data.resource_metrics[0].scope_metrics[0].metrics[0].data.data_points
    found = [(one.attributes["quorate.operation"], one.attributes.get("error.type"), one.count) for one in points]
    assert found == [("queue.put", None, 1), ("queue.process", "Drop", 1)]


def test_a_block_without_a_provider_only_passes_on_its_parent(monkeypatch):
    monkeypatch.setattr(trace, "get_tracer", lambda _name: trace.NoOpTracer())
    monkeypatch.setattr(metrics, "get_meter_provider", metrics.NoOpMeterProvider)
    monkeypatch.setattr(telemetry, "_durations", lambda: metrics.NoOpHistogram("none"))
    assert telemetry.observe("queue.put", "mail") is telemetry._NOTHING
    assert telemetry.observe("rpc.serve", "mail", parent=f"00-{'1' * 32}-{'2' * 16}-01") is not telemetry._NOTHING
    monkeypatch.setattr(metrics, "get_meter_provider", MeterProvider)
    assert telemetry.observe("queue.put", "mail") is not telemetry._NOTHING


@pytest.mark.real
def test_jobs_run_beside_a_version_that_takes_no_buckets(monkeypatch):
    """An application may pin any version of OpenTelemetry without our extra."""

    class OldMeter(metrics.NoOpMeter):
        def create_histogram(self, name, unit="", description=""):
            return super().create_histogram(name, unit, description)

    monkeypatch.setattr(metrics, "get_meter", OldMeter)
    monkeypatch.setattr(telemetry, "_durations", telemetry._durations.__wrapped__)

    async def main():
        async with quorate.open(":memory:") as db:
            squares = db.queue("squares", keep_results="1m")

            @squares.worker()
            async def square(job: Job[int]) -> int:
                return job.payload**2

            return await squares.result(await squares.put(7))

    assert asyncio.run(main()) == 49
