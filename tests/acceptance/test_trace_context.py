"""The test harness of W3C Trace Context. No package contains it: set W3C_TRACE_CONTEXT to a clone of w3c/trace-context.

The parser of the HTTP port reads the headers. The context then travels through the log to a workflow, through RPC to
another service, and back to the harness through the balancing transport.
"""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import httpx
import pytest
from aiohttp import test_utils, web
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider

import quorate
from quorate.base.runtime import free_address
from quorate.lab.processes.programs import NotInstalled
from quorate.node.doors.http.request import RequestReader
from quorate.services.telemetry import observe
from quorate.services.workflows import step, workflow


async def run_harness(db, directory: Path) -> str:
    port = free_address().port
    await db.put("quorate:service:{harness}:a", f'{{"host": "127.0.0.1", "port": {port}}}')
    http = httpx.AsyncClient(transport=db.service("harness").transport())

    class Relay:
        async def call(self, url: str, arguments: list) -> None:
            await http.post(httpx.URL(url).copy_with(host="harness"), json=arguments)

    @step
    async def relay(call: dict) -> None:
        await db.service("relay").client(Relay).call(**call)

    @workflow
    async def relay_all(calls: list[dict]) -> None:
        for call in calls:
            await relay(call)

    async def handle(request):
        lines = [b"%b:%b\r\n" % pair for pair in request.raw_headers if pair[0] != b"Content-Length"]
        context = RequestReader().feed(b"GET / HTTP/1.1\r\n%b\r\n" % b"".join(lines)).trace
        parent, state = map(bytes.decode, context.to_headers()) if context else ("", "")
        with observe("test", "harness", parent=parent, state=state):
            await (await db.start(relay_all, await request.json()))
        return web.json_response(None)

    db.workflow_worker(relay_all)
    async with http, db.expose("relay", Relay(), drain=0), test_utils.RawTestServer(handle) as server:
        options = {"HARNESS_PORT": str(port), "HARNESS_TIMEOUT": "120", "SPEC_LEVEL": "2", "STRICT_LEVEL": "2"}
        command = [sys.executable, directory / "test" / "test.py", str(server.make_url("/"))]
        done = await asyncio.to_thread(subprocess.run, command, env=os.environ | options, capture_output=True)
    return done.stderr.decode()


@pytest.mark.long
@pytest.mark.real
def test_the_harness_passes(monkeypatch):
    if not (directory := os.environ.get("W3C_TRACE_CONTEXT")):
        raise NotInstalled("set W3C_TRACE_CONTEXT", package="w3c/trace-context (a clone)")
    monkeypatch.setattr(trace, "get_tracer", TracerProvider().get_tracer)

    async def main():
        async with quorate.open(":memory:") as db:
            return await run_harness(db, Path(directory))

    report = asyncio.run(main())
    assert report.endswith("\nOK\n"), report
    assert report.count(" ... ok") >= 41
