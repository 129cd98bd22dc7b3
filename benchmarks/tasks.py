"""Django's tasks, beside Celery on Redis and Procrastinate on PostgreSQL.

One process commits rows with tasks, while one worker command runs eight tasks at a time. Each system syncs its writes,
and keeps the outcomes of tasks. Celery has its rows in PostgreSQL, and always one Redis.
"""

import asyncio
import contextlib
import json
import os
import shutil
import statistics
import sys
import tempfile
import time
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import Callable
from pathlib import Path

from benchmarks.distance import start_cluster
from benchmarks.writers import _Postgres
from quorate.base.system.operating_system import processor_s
from quorate.kernel import NodeId
from quorate.lab.processes.supervisor import descendants
from quorate.lab.systems.process_system import StartedSystem

_DELAY = "median ms from commit to start"
# The task, the number of tasks, those in each transaction, and the pause after it.
_CASES = {
    "empty tasks per s, 1 in each commit": ("empty", 300, 1, 0),
    "empty tasks per s, 50 in each commit": ("empty", 1_000, 50, 0),
    "atomic tasks with a row per s, 50 in each commit": ("row", 300, 50, 0),
    _DELAY: ("empty", 40, 1, 0.03),
}
_TIMEOUT_S = 120


class _Project:
    def __init__(self, stack: contextlib.AsyncExitStack) -> None:
        self._stack = stack
        self._folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        shutil.copy(Path(__file__).with_name("task_project.py"), self._folder)

    async def start(self, python: Path | str, *settings: object) -> None:
        async def run(role: str, output: int) -> Process:
            command = (python, "-c", "import task_project; task_project.main()", role)
            environment = {**os.environ, "TASK_PROJECT": json.dumps(settings)}
            process = await asyncio.create_subprocess_exec(
                *command, cwd=self._folder, env=environment, stdin=PIPE, stdout=output
            )
            self._stack.push_async_callback(process.wait)
            self._stack.callback(process.terminate)
            return process

        self._producer = await run("producer", PIPE)
        await self._ask(b"")
        self._worker = await run("worker", DEVNULL)
        await self.measure(("row", 50, 50, 0))

    def cpu_s(self) -> float:
        """Return the processor time of the producer and the workers so far."""
        return sum(map(processor_s, [self._producer.pid, self._worker.pid, *descendants(self._worker.pid)]))

    async def _ask(self, line: bytes) -> None:
        assert self._producer.stdin, "it has pipes"
        assert self._producer.stdout, "it has pipes"
        self._producer.stdin.write(line)
        if not await self._producer.stdout.readline():
            raise RuntimeError("the producer has failed")

    def _times(self, name: str) -> dict[str, float]:
        lines = (self._folder / name).read_text().split("\n")[:-1]
        return {number: float(at) for number, at in map(str.split, lines)}

    async def measure(self, case: tuple[str, int, int, float]) -> float:
        """Return the rate; for a case with pauses, the delay."""
        for name in ("started", "committed"):
            (self._folder / name).write_text("")
        began = time.monotonic()
        async with asyncio.timeout(_TIMEOUT_S):
            await self._ask(json.dumps(case).encode() + b"\n")
            while len(started := self._times("started")) < case[1]:  # noqa: ASYNC110
                await asyncio.sleep(0.1)
        if case[3]:
            return 1000 * statistics.median(started[number] - at for number, at in self._times("committed").items())
        return case[1] / (max(started.values()) - began)


async def start_postgres(stack: contextlib.AsyncExitStack, node_count: int) -> tuple[StartedSystem, dict[str, object]]:
    """Start PostgreSQL. Return it, and its entry for DATABASES."""
    system = await start_cluster("postgres", stack, _Postgres(), node_count=node_count)
    host, port = system.door(NodeId(1))
    login = {"NAME": "postgres", "USER": "postgres", "HOST": host, "PORT": port}
    return system, {"ENGINE": "django.db.backends.postgresql", **login}


async def compare_tasks(peers: Path | None, show: Callable[[str], None], *, node_count: int, round_count: int) -> None:
    """Show the medians of alternating rounds."""
    async with contextlib.AsyncExitStack() as stack:
        system = await start_cluster("quorate", stack, node_count=node_count)
        url = f"quorate://{system.door((await system.leader()).node or NodeId(1))}/app"
        projects = {"Quorate": _Project(stack)}
        await projects["Quorate"].start(
            sys.executable, "quorate", {"ENGINE": "quorate.django.postgresql", "NAME": url}, ""
        )
        if peers is not None:
            broker = f"redis://{(await start_cluster('redis', stack, node_count=1)).door(NodeId(1))}"
            _, database = await start_postgres(stack, node_count)
            for name in ("Celery", "Procrastinate"):
                projects[name] = _Project(stack)
                await projects[name].start(peers, name.lower(), database, broker)
        show(f"| | {' | '.join(projects)} |\n|---|{'--:|' * len(projects)}")
        for title, case in _CASES.items():
            rounds = [[await one.measure(case) for one in projects.values()] for _ in range(round_count)]
            cells = [f"{statistics.median(side):,.{int(title == _DELAY)}f}" for side in zip(*rounds, strict=True)]
            show(f"| {title} | {' | '.join(cells)} |")
