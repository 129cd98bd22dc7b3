"""Steps per second in one Python process, next to the least that any durable engine does: one write per step."""

import contextlib
import statistics

import quorate
from benchmarks.locks import _leader_address, _rate
from quorate.services import step, workflow

STEP_COUNT = 10


@step
async def _echo(number: int) -> int:
    return number


@workflow(keep="10s")
async def _count() -> None:
    for number in range(STEP_COUNT):
        await _echo(number)


async def compare_workflows(round_count: int, length_s: float) -> str:
    """Measure both in alternation; return the median rates and the median of paired ratios."""
    async with contextlib.AsyncExitStack() as stack:
        db = await stack.enter_async_context(quorate.connect(f"quorate://{await _leader_address('quorate', stack)}"))
        db.workflow_worker(_count)

        async def run(_: bytes) -> None:
            await (await db.start(_count))

        rounds = [
            (STEP_COUNT * await _rate(run, length_s), await _rate(lambda key: db.put(key, 1), length_s))
            for _ in range(round_count)
        ]
    steps, writes = map(statistics.median, zip(*rounds, strict=True))
    return f"{steps:,.0f} steps/s   {writes:,.0f} writes/s   ratio {statistics.median(a / b for a, b in rounds):.2f}"
