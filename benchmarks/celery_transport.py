"""The same Celery on our transport and on a Redis that syncs each write, or once in a second.

One process publishes, while one `celery worker` with its defaults runs the tasks. No results are stored.
A ratio is the median of the ratios of alternating rounds.
"""

import asyncio
import contextlib
import itertools
import json
import os
import shutil
import signal
import statistics
import sys
import tempfile
import time
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import NamedTuple

import redis

from benchmarks.distance import start_cluster
from benchmarks.tasks import start_postgres
from quorate.kernel import NodeId
from quorate.services.tickets.statements import GRACE_S

_TIMEOUT_S = 180
_WARM_UP_COUNT = 50
_BACKLOG_BATCH_COUNT = 100
_KINDS = {"early": "default", "late": "`acks_late`"}


class CeleryOptions(NamedTuple):
    """Those of the command."""

    only: str | None
    node_count: int
    child_count: int
    task_count: int
    round_count: int


class CeleryProject:
    """The processes of `celery_project.py` for one broker."""

    def __init__(
        self, stack: contextlib.AsyncExitStack, broker: str, database: dict[str, object] | None, child_count: int = 2
    ) -> None:
        self._stack = stack
        self._folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        settings = json.dumps([broker, database, child_count])
        self._environment = {**os.environ, "CELERY_PROJECT": settings, "C_FORCE_ROOT": "1"}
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
        self._stack.push_async_callback(kill, process)
        return process

    async def start_worker(self) -> Process:
        """Start `celery worker`."""
        return await self._run("-m", "celery", "-A", "celery_project", "worker", "--loglevel=error", output=DEVNULL)

    async def purge(self) -> None:
        """Run `celery purge`."""
        if await (await self._run("-m", "celery", "-A", "celery_project", "purge", "--force", output=DEVNULL)).wait():
            raise RuntimeError("the purge has failed")

    async def start_producer(self) -> None:
        """Start the producer, and wait until it has made its tables."""
        self._producer = await self._run("-c", "import celery_project; celery_project.produce()", output=PIPE)
        await self.publish("late", 0)

    async def start(self) -> Process:
        """Start the producer and a worker, and return the worker."""
        await self.start_producer()
        worker = await self.start_worker()
        await self.rate("early", _WARM_UP_COUNT)
        return worker

    async def call(self, name: str, *args: object) -> None:
        """Call a function of the project in its producer."""
        assert self._producer.stdin, "it has pipes"
        assert self._producer.stdout, "it has pipes"
        self._producer.stdin.write(json.dumps([name, *args]).encode() + b"\n")
        if not await self._producer.stdout.readline():
            raise RuntimeError("the producer has failed")

    async def publish(self, kind: str, count: int, pause_s: float = 0, *, batch_count: int = 1) -> None:
        """Return when the producer has published some tasks."""
        self._started.write_text("")
        await self.call("publish", kind, count, pause_s, batch_count)

    async def starts(self, count: int) -> list[float]:
        """Wait until some tasks have started since the last publication, and return their times in order."""
        async with asyncio.timeout(_TIMEOUT_S):
            while len(times := self._started.read_text().split("\n")[:-1]) < count:  # noqa: ASYNC110
                await asyncio.sleep(0.1)
        return sorted(map(float, times))

    async def drain_rate(self, kind: str, count: int) -> float:
        """Return the tasks per second with which the worker empties a backlog, without its first and last tenth."""
        await self.call("cancel_consumer")
        await self.publish(kind, count, batch_count=_BACKLOG_BATCH_COUNT)
        await self.call("add_consumer")
        times = (await self.starts(count))[count // 10 : count - count // 10]
        return (len(times) - 1) / (times[-1] - times[0])

    async def rate(self, kind: str, count: int) -> float:
        """Return the tasks per second from the first `delay` to the last start."""
        began = time.monotonic()
        await self.publish(kind, count)
        return count / ((await self.starts(count))[-1] - began)


async def kill(process: Process) -> None:
    """End a process of a project with its children."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    await process.wait()


async def _compare_rates(
    urls: list[str], database: dict[str, object] | None, options: CeleryOptions
) -> AsyncIterator[str]:
    """The first URL is ours."""
    async with contextlib.AsyncExitStack() as stack:
        projects = [CeleryProject(stack, url, database, options.child_count) for url in urls]
        for project in projects:
            await project.start()
        works = {"one producer, no database": CeleryProject.rate}
        if database:
            works = {"one producer, a row for each task": CeleryProject.rate, "a backlog": CeleryProject.drain_rate}
        for (work, measure), (kind, title) in itertools.product(works.items(), _KINDS.items()):
            rounds = []
            for _ in range(options.round_count):
                our_rate = await measure(projects[0], kind, options.task_count)
                await asyncio.sleep(GRACE_S + 1.5 if database else 0)  # the sweep must not slow down the other side
                rounds.append([our_rate, *[await measure(one, kind, options.task_count) for one in projects[1:]]])
            cells = [f"{statistics.median(side):,.0f}" for side in zip(*rounds, strict=True)]
            for place in range(1, len(projects)):
                ratios = [rates[0] / rates[place] for rates in rounds]
                cells.append(f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")
            yield f"| {work}; {title} | {' | '.join(cells)} |"


async def _start_redis(stack: contextlib.AsyncExitStack, appendfsync: str) -> str:
    door = (await start_cluster("redis", stack, node_count=1)).door(NodeId(1))
    with redis.Redis(door.host, door.port) as client:
        client.config_set("appendfsync", appendfsync)
    return f"redis://{door}"


async def _restart_s(url: str) -> float:
    """Return the seconds from the death of a worker until another one starts its task."""
    async with contextlib.AsyncExitStack() as stack:
        project = CeleryProject(stack, url, None)
        first = await project.start()
        await project.publish("late", 1, _TIMEOUT_S)
        await project.starts(1)
        await project.start_worker()
        killed_at = time.monotonic()
        await kill(first)
        return (await project.starts(2))[-1] - killed_at


async def compare_celery(show: Callable[[str], None], options: CeleryOptions) -> None:
    """Show the rates, and the longest time after which the task of a dead worker has started again."""
    async with contextlib.AsyncExitStack() as stack:
        cluster = await start_cluster("quorate", stack, node_count=options.node_count)
        url = f"quorate://{cluster.door((await cluster.leader()).node or NodeId(1))}"
        redis_urls = [await _start_redis(stack, appendfsync) for appendfsync in ("always", "everysec")]
        _, database = await start_postgres(stack, 1)
        show(
            "| tasks per s | Quorate | Redis, `always` | Redis, `everysec` | ratio to `always` | to `everysec` |\n"
            f"|---|{'--:|' * 5}"
        )
        for name, rows in (("plain", None), ("rows", database)):
            if options.only in (None, name):
                async for row in _compare_rates([f"{url}/{name}", *redis_urls], rows, options):
                    show(row)
        if options.only in (None, "kill"):
            restart_s = max([await _restart_s(f"{url}/kill{number}") for number in range(min(options.round_count, 3))])
            show(f"\nThe task of a dead worker started again after at most {restart_s:.1f} s.")
