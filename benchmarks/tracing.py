"""The cost of tracing for writes: clusters with and without it, in alternating measurements."""

import contextlib
import os
import statistics
from unittest import mock

from aiohttp import test_utils, web

from quorate.lab.bench.comparison import BenchOptions, measure, start_cluster
from quorate.lab.systems import QuorateSystem

_VARIANTS = {"1 %": "sample = 0.01", "1 % without the limit": "sample = 0.01\nown_per_second_max = 10000"}


async def _accept(request: web.BaseRequest) -> web.Response:
    await request.read()
    return web.Response()


async def compare_tracing(client_count: int, round_count: int, length_s: float) -> list[str]:
    """Return a line for each variant, with the medians of its ratios to a cluster without tracing."""
    options, lines = BenchOptions(measure_s=length_s), []
    async with contextlib.AsyncExitStack() as stack:
        collector = await stack.enter_async_context(test_utils.RawTestServer(_accept))
        # Export often, so that this work falls into the measurement that caused it.
        stack.enter_context(mock.patch.dict(os.environ, OTEL_BSP_SCHEDULE_DELAY="1000"))
        tables = [f'\n[tracing]\nendpoint = "{collector.make_url("")}"\n{keys}\n' for keys in _VARIANTS.values()]
        clusters = [await start_cluster("quorate", stack, QuorateSystem(extra=extra)) for extra in ("", *tables)]
        rounds = [
            [await measure(cluster, "quorate", "write", client_count, number, options) for cluster in clusters]
            for number in range(round_count)
        ]
    for place, name in enumerate(_VARIANTS, 1):
        rates = [one[place].load.per_second / one[0].load.per_second for one in rounds]
        costs = [one[place].server_cpu / one[0].server_cpu / rate for one, rate in zip(rounds, rates, strict=True)]
        lines.append(f"{name}: rate × {statistics.median(rates):.3f}, CPU per write × {statistics.median(costs):.3f}")
    return lines
