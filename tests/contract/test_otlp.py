"""A real node with the real OTLP exporter."""

import asyncio
import contextlib

import pytest
import redis.asyncio
from aiohttp import test_utils, web
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from quorate.kernel.errors import ConfigError
from quorate.node.process.running import serve_real
from quorate.node.process.tracing import open_tracer
from quorate.node.server.config.loader import parse

NODE = 'node = 1\ndata = "%s"\npeers.1 = "127.0.0.1:1"\nlisten = {peer = "", http = "", redis = "127.0.0.1:0"}\n'


@pytest.mark.slow
@pytest.mark.real
def test_spans_reach_a_collector_that_has_hung_and_failed_before(tmp_path, monkeypatch):
    async def main():
        received, statuses = asyncio.Queue(), asyncio.Queue()

        async def collect(request):
            received.put_nowait((request.path, ExportTraceServiceRequest.FromString(await request.read())))
            return web.Response(status=await statuses.get())

        async with asyncio.timeout(120), test_utils.RawTestServer(collect) as collector:
            variables = {"EXPORTER_OTLP_ENDPOINT": collector.make_url(""), "BSP_MAX_EXPORT_BATCH_SIZE": 5}
            variables |= {"SERVICE_NAME": "db", "TRACES_SAMPLER": "parentbased_always_off", "BSP_SCHEDULE_DELAY": 10**6}
            for name, value in variables.items():
                monkeypatch.setenv(f"OTEL_{name}", str(value))
            server = await serve_real(parse(NODE % tmp_path))
            async with redis.asyncio.from_url(f"redis://{server.redis_address}") as client:
                for status in (400, 200):
                    pipeline = client.pipeline().execute_command("QUORATE.TRACE", f"00-{7:032x}-{9:016x}-01", "a=1")
                    await pipeline.set("secret", "secret").execute()
                    path, message = await received.get()
                    assert await client.set("k", 1)
                    statuses.put_nowait(status)
            await server.stop()
        (resource,) = message.resource_spans
        spans = {span.name: span for span in resource.scope_spans[0].spans}
        assert (path, server.node.tracer.lost_count) == ("/v1/traces", 5)
        assert {one.key: one.value.string_value for one in resource.resource.attributes}["service.name"] == "db"
        assert (spans["EXEC"].parent_span_id, spans["EXEC"].trace_state) == ((9).to_bytes(8), "a=1")
        assert spans["log.sync"].parent_span_id == spans["commit"].span_id
        assert "secret" not in str(message)

    asyncio.run(main())


@pytest.mark.parametrize(
    "line", ["SDK_DISABLED=true", "TRACES_EXPORTER=none", "EXPORTER_OTLP_PROTOCOL=grpc", "TRACES_SAMPLER=x"]
)
def test_variables_turn_tracing_off_but_never_stop_a_node(line, monkeypatch):
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", "http://collector")
    monkeypatch.setenv(*f"OTEL_{line}".split("="))
    assert open_tracer(None, parse(NODE), contextlib.ExitStack()) is None


@pytest.mark.parametrize("line", ["sample = nan", "own_per_second_max = 0", "endpoint = 'collector:4318'"])
def test_invalid_settings_are_refused(line):
    with pytest.raises(ConfigError, match=line.split()[0]):
        parse(f"{NODE}tracing.{line}")
