"""What one thread of an application feels: `quorate.sync` beside redis-py, and workflows beside DBOS on PostgreSQL.

Each system has one node, and syncs every write.
"""

import asyncio
import contextlib
import functools
import importlib
import json
import statistics
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import quorate.sync
from benchmarks.distance import start_cluster
from benchmarks.timing import Paired
from quorate.kernel import NodeId
from quorate.kernel.errors import Unreachable, UsageError
from quorate.lab.processes import NotInstalled
from quorate.lab.systems.postgres import PostgresSystem
from quorate.services import step, workflow

STEP_COUNT = 10
_NODE = NodeId(1)
_WORKFLOW = "a workflow of ten steps, one at a time"

Round = Callable[[], Awaitable[list[float]]]
"""Makes calls one after another for a while, and returns the seconds that each took."""


@step
async def _echo(number: int) -> int:
    return number


@workflow
async def _ten_steps() -> None:
    for number in range(STEP_COUNT):
        await _echo(number)


def _in_thread(call: Callable[[], object], span_s: float) -> Round:
    def measure() -> list[float]:
        times: list[float] = []
        end = time.perf_counter() + span_s
        while (began := time.perf_counter()) < end or not times:
            call()
            times.append(time.perf_counter() - began)
        return times

    return functools.partial(asyncio.to_thread, measure)


async def _pair(work: str, peer: str, ours: Round, theirs: Round, round_count: int) -> Paired:
    _warm_up, *rounds = [(await ours(), await theirs()) for _ in range(1 + round_count)]
    rates = [[len(times) / sum(times) for times in both] for both in rounds]
    our_rate, their_rate = map(statistics.median, zip(*rates, strict=True))
    calls = [sorted(one for times in side for one in times) for side in zip(*rounds, strict=True)]
    our_p99, their_p99 = (1000 * times[len(times) * 99 // 100] for times in calls)
    return Paired(work, peer, statistics.median(a / b for a, b in rates), (our_rate, their_rate), (our_p99, their_p99))


async def compare_sync_calls(round_count: int = 9) -> list[Paired | str]:
    """Compare `get` and `put` with redis-py on the same node. Without redis-py, return a line that says so."""
    # The speed of the disk changes within a second, so the two clients take many short turns.
    span_s, round_count = 0.025, 32 * round_count
    try:
        redis = importlib.import_module("redis")
    except ImportError:
        return ["quorate.sync beside redis-py is left out: redis-py is not installed"]
    async with contextlib.AsyncExitStack() as stack:
        address = (await start_cluster("quorate", stack, node_count=1)).door(_NODE)
        db = stack.enter_context(quorate.sync.connect(f"quorate://{address}"))
        other = stack.enter_context(redis.Redis(address.host, address.port))
        cases = {
            "put": (lambda: db.put("key", "value"), lambda: other.set("key", "value")),
            "get": (lambda: db.get("key"), lambda: other.get("key")),
        }
        rows: list[Paired | str] = []
        for name, (ours, theirs) in cases.items():
            work, peer = f"`quorate.sync` {name}, one thread", "redis-py on the same node"
            rows.append(await _pair(work, peer, _in_thread(ours, span_s), _in_thread(theirs, span_s), round_count))
        return rows


async def compare_single_workflows(dbos: Path | None, round_count: int = 5, span_s: float = 1.0) -> list[Paired | str]:
    """Compare workflows with DBOS, which runs in the Python `dbos`. Without a peer, return a line that says so."""
    if dbos is None:
        return [f"{_WORKFLOW} is left out: --dbos must name a Python that has dbos"]
    async with contextlib.AsyncExitStack() as stack:
        try:
            postgres = await start_cluster("postgres", stack, PostgresSystem(is_synchronous=False), node_count=1)
        except NotInstalled as cause:
            return [f"{_WORKFLOW} is left out: {cause}"]
        theirs = await _start_dbos(dbos, f"postgresql://postgres@{postgres.door(_NODE)}/postgres", span_s, stack)
        address = (await start_cluster("quorate", stack, node_count=1)).door(_NODE)
        db = stack.enter_context(quorate.sync.connect(f"quorate://{address}"))
        db.workflow_worker(_ten_steps)
        ours = _in_thread(lambda: db.start(_ten_steps).result(), span_s)
        return [await _pair(_WORKFLOW, "DBOS on PostgreSQL", ours, theirs, round_count)]


async def _start_dbos(python: Path, url: str, span_s: float, stack: contextlib.AsyncExitStack) -> Round:
    program, pipe = Path(__file__).with_name("dbos_workflows.py"), asyncio.subprocess.PIPE
    try:
        process = await asyncio.create_subprocess_exec(
            python, "-P", program, url, str(STEP_COUNT), stdin=pipe, stdout=pipe, limit=1 << 24
        )
    except OSError as cause:
        raise UsageError(f"--dbos must name a Python that has dbos: {cause}") from cause

    async def stop() -> None:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()

    async def measure() -> list[float]:
        assert process.stdin is not None, "it is a pipe"
        assert process.stdout is not None, "it is a pipe"
        process.stdin.write(b"%f\n" % span_s)
        if not (line := await process.stdout.readline()):
            raise Unreachable(f"{program.name} has ended; does {python} have dbos?")
        times: list[float] = json.loads(line)
        return times

    stack.push_async_callback(stop)
    return measure
