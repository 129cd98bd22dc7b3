"""The same Celery on our transport and on one Redis that syncs its writes.

One process publishes, while one `celery worker` with its defaults runs two tasks at a time. No results are stored.
A ratio is the median of the ratios of alternating rounds.
"""

import asyncio
import contextlib
import json
import os
import shutil
import signal
import statistics
import sys
import tempfile
import time
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import Callable
from pathlib import Path

from benchmarks.tasks import start_postgres
from quorate.kernel import NodeId
from quorate.lab.bench.comparison import start_cluster
from quorate.services.tickets.statements import GRACE_S

_TIMEOUT_S = 180
_WARM_UP_COUNT = 50
_KINDS = {"early": "acknowledged early", "late": "`acks_late`"}


class _Project:
    def __init__(self, stack: contextlib.AsyncExitStack, broker: str, database: dict[str, object] | None) -> None:
        self._stack = stack
        self._folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self._environment = {**os.environ, "CELERY_PROJECT": json.dumps([broker, database]), "C_FORCE_ROOT": "1"}
        self._started = self._folder / "started"
        shutil.copy(Path(__file__).with_name("celery_project.py"), self._folder)

    async def _run(self, *args: str, output: int) -> Process:
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            *args,
            cwd=self._folder,
            env=self._environment,
            stdin=PIPE,
            stdout=output,
            start_new_session=True,
        )
        self._stack.push_async_callback(_kill, process)
        return process

    async def start_worker(self) -> Process:
        options = ("--concurrency=2", "--loglevel=error")
        return await self._run("-m", "celery", "-A", "celery_project", "worker", *options, output=DEVNULL)

    async def start(self) -> Process:
        """Start the producer and a worker, and return the worker."""
        self._producer = await self._run("-c", "import celery_project; celery_project.produce()", output=PIPE)
        await self.publish("late", 0)
        worker = await self.start_worker()
        await self.rate("early", _WARM_UP_COUNT)
        return worker

    async def publish(self, kind: str, count: int, pause_s: float = 0) -> None:
        assert self._producer.stdin, "it has pipes"
        assert self._producer.stdout, "it has pipes"
        self._started.write_text("")
        self._producer.stdin.write(json.dumps([kind, count, pause_s]).encode() + b"\n")
        if not await self._producer.stdout.readline():
            raise RuntimeError("the producer has failed")

    async def last_start(self, count: int) -> float:
        """Wait until some tasks have started since the last publication, and return the time of the last one."""
        async with asyncio.timeout(_TIMEOUT_S):
            while len(times := self._started.read_text().split("\n")[:-1]) < count:  # noqa: ASYNC110
                await asyncio.sleep(0.1)
        return max(map(float, times))

    async def rate(self, kind: str, count: int) -> float:
        began = time.monotonic()
        await self.publish(kind, count)
        return count / (await self.last_start(count) - began)


async def _kill(process: Process) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    await process.wait()


async def _compare_rates(
    urls: tuple[str, str], database: dict[str, object] | None, task_count: int, round_count: int
) -> list[str]:
    rows = []
    async with contextlib.AsyncExitStack() as stack:
        ours, theirs = (_Project(stack, url, database) for url in urls)
        for project in (ours, theirs):
            await project.start()
        for kind, title in _KINDS.items():
            rounds = []
            for _ in range(round_count):
                our_rate = await ours.rate(kind, task_count)
                await asyncio.sleep(GRACE_S + 1.5 if database else 0)  # the sweep must not slow down the other side
                rounds.append((our_rate, await theirs.rate(kind, task_count)))
            rates = " | ".join(f"{statistics.median(side):,.0f}" for side in zip(*rounds, strict=True))
            ratio = statistics.median(our_rate / their_rate for our_rate, their_rate in rounds)
            place = "each with a row in PostgreSQL" if database else "no database"
            rows.append(f"| {title}, {place} | {rates} | {ratio:.2f} |")
    return rows


async def _restart_s(url: str) -> float:
    """Return the seconds from the death of a worker until another one starts its task."""
    async with contextlib.AsyncExitStack() as stack:
        project = _Project(stack, url, None)
        first = await project.start()
        await project.publish("late", 1, _TIMEOUT_S)
        await project.last_start(1)
        await project.start_worker()
        killed_at = time.monotonic()
        await _kill(first)
        return await project.last_start(2) - killed_at


async def compare_celery(show: Callable[[str], None], *, node_count: int, task_count: int, round_count: int) -> None:
    """Show the rates, and the longest time after which the task of a dead worker has started again."""
    async with contextlib.AsyncExitStack() as stack:
        cluster = await start_cluster("quorate", stack, node_count=node_count)
        url = f"quorate://{cluster.door((await cluster.leader()).node or NodeId(1))}"
        redis_url = f"redis://{(await start_cluster('redis', stack, node_count=1)).door(NodeId(1))}"
        _, database = await start_postgres(stack, 1)
        show("| tasks per s | Quorate | Redis | ratio |\n|---|--:|--:|--:|")
        for name, rows in (("plain", None), ("rows", database)):
            show("\n".join(await _compare_rates((f"{url}/{name}", redis_url), rows, task_count, round_count)))
        restart_s = max([await _restart_s(f"{url}/kill{number}") for number in range(min(round_count, 3))])
        show(f"\nThe task of a dead worker started again after at most {restart_s:.1f} s.")
