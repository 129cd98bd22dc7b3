"""Steps per second in one Python process, next to the least that any durable engine does: one write per step."""

import asyncio
import contextlib
import itertools
import statistics
import time
from collections.abc import Callable

import quorate
from benchmarks.locks import _leader_address, _rate
from quorate.services import step, workflow
from quorate.services.workflows import current_step, parallel, signal

STEP_COUNT = 10


@step
async def _echo(number: int) -> int:
    return number


@workflow(keep="10s")
async def _count() -> None:
    for number in range(STEP_COUNT):
        await _echo(number)


@workflow
async def _child(number: int) -> int:
    return number


@workflow
async def _long(shape: str, count: int) -> int:
    if shape == "steps":
        results = [await _echo(number) for number in range(count)]
    elif shape == "parallel":
        results = await parallel(_echo, range(count))
    elif shape == "children":
        results = [await _child(number) for number in range(count)]
    else:
        results = [await child for child in [_child(number) for number in range(count)]]
    await _report()
    await signal("end")
    return sum(results)


@step
async def _report() -> None:
    current_step().tx.put("waiting", 1)


async def _long_run_s(shape: str, count: int) -> tuple[float, ...]:
    """Return the processor time of a run, of its replay by another worker, and of its deletion."""
    async with quorate.open(":memory:") as db:
        times = [time.process_time()]
        worker, run = db.workflow_worker(_long, _child), await db.start(_long, shape, count, id="long")
        async for _ in db.follow("waiting"):
            break
        await worker.stop()
        times.append(time.process_time())
        db.workflow_worker(_long)
        await run.signal("end")
        assert await run == sum(range(count)), "the run has the results of all its steps"
        times.append(time.process_time())
        assert await db.execute("DEL", run._records.key(run.id, "history")) == 1, "this is what its expiry does"
        times.append(time.process_time())
    return tuple(end - start for start, end in itertools.pairwise(times))


async def compare_long_runs(step_count: int, child_count: int, report: Callable[[str], None]) -> None:
    """Report for each shape of run its processor time, and the ratio to a run of a tenth of the size (linear: 10)."""
    counts = {"steps": step_count, "parallel": child_count, "children": child_count, "children at once": child_count}
    for shape, count in counts.items():
        small, large = await _long_run_s(shape, count // 10), await _long_run_s(shape, count)
        report(
            f"{count:>7,} {shape:<16}  run {large[0]:6.2f} s, ratio {large[0] / small[0]:4.1f}   "
            f"replay {large[1]:5.2f} s, ratio {large[1] / small[1]:4.1f}   deletion {large[2]:.3f} s"
        )


_MESSAGES: dict[str, Callable[[str], object]] = {
    "texts": lambda text: text,
    "dicts": lambda text: {"role": "user", "content": text},
    "dicts with blocks": lambda text: {"role": "user", "content": [{"type": "text", "text": text}]},
}
_TURN_COUNT = 300
_TURN_BYTES = 32_000
_turn_times: list[float] = []


@step
async def _think(messages: list[object]) -> str:
    _turn_times.append(time.process_time())
    return f"{len(messages)} ".ljust(_TURN_BYTES, "x")


@workflow(keep="10s")
async def _agent(shape: str) -> None:
    messages: list[object] = []
    for _ in range(_TURN_COUNT):
        messages.append(_MESSAGES[shape](await _think(messages)))


async def compare_turns(round_count: int, report: Callable[[str], None]) -> None:
    """Report the processor time of a step of an agent in its first 20 turns, and in the 20 after 280 (9 MB)."""
    for shape in _MESSAGES:
        rounds = []
        for _ in range(round_count):
            _turn_times.clear()
            async with quorate.open(":memory:") as db:
                db.workflow_worker(_agent)
                await (await db.start(_agent, shape))
            costs = [end - start for start, end in itertools.pairwise(_turn_times)]
            rounds.append((statistics.median(costs[:20]), statistics.median(costs[-20:])))
        first_s, last_s = map(statistics.median, zip(*rounds, strict=True))
        ratio = statistics.median(last / first for first, last in rounds)
        report(f"{shape:<18} first {1000 * first_s:.2f} ms   last {1000 * last_s:.2f} ms   ratio {ratio:.1f}")


@step(attempts=1)
async def _reserve(key: str) -> None:
    tx = current_step().tx
    tx.put(key, int(await tx.get(key) or 0) + 1)


@workflow(keep="10s")
async def _checkout(key: str) -> None:
    await _reserve(key)


async def compare_contention(round_count: int, run_count: int) -> str:
    """Start `run_count` runs at once that all change one key, and a tenth as many; return the medians (linear: 10)."""
    async with contextlib.AsyncExitStack() as stack:
        db = await stack.enter_async_context(quorate.connect(f"quorate://{await _leader_address('quorate', stack)}"))
        db.workflow_worker(_checkout)

        async def one(key: str) -> None:
            await (await db.start(_checkout, key))

        async def contend_s(key: str, count: int) -> float:
            began = time.perf_counter()
            await asyncio.gather(*(one(key) for _ in range(count)))
            length_s = time.perf_counter() - began
            assert await db.get(key) == b"%d" % count, "each run has changed the key once"
            return length_s

        await contend_s("warm", run_count // 10)
        rounds = [
            (await contend_s(f"few:{number}", run_count // 10), await contend_s(f"many:{number}", run_count))
            for number in range(round_count)
        ]
    few_s, many_s = map(statistics.median, zip(*rounds, strict=True))
    ratio = statistics.median(many / few for few, many in rounds)
    return f"{run_count // 10:,} runs {few_s:.2f} s   {run_count:,} runs {many_s:.2f} s   ratio {ratio:.1f}"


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
