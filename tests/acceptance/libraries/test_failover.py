"""Unmodified libraries keep working, and keep what was acknowledged, while the leader fails again and again.

All libraries run at the same time, each in its own database, through one address that leads to the current leader.
With `-s` the test prints the figures of docs/redis/libraries.md. The output of all processes is in its `tmp_path`.
"""

import asyncio
import contextlib
import hashlib
import random
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from quorate.kernel import NodeId
from quorate.lab.processes import Children, Links
from quorate.lab.systems import QuorateSystem, RedisSystem
from tests.acceptance.suites import CACHE

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

HERE = Path(__file__).parent
LIBRARIES = ("celery", "rq", "arq", "dramatiq", "huey", "taskiq", "bullmq", "limits", "lock", "django")
# Celery and huey pop a task before they record it, so a worker can lose one with each broken connection. RQ keeps such
# a task, but recovers it only after more than a minute.
MAY_LOSE_ONE = ("celery", "huey", "rq")
NODES = [NodeId(1), NodeId(2), NodeId(3)]
SENDER, WORKER = NodeId(1), NodeId(2)
FAILOVER_COUNT = 3
# A task counts as lost if no further missing task has run for this time. Longer than the recovery times in apps.py.
QUIET_S = 20


def python_for(library: str) -> Path:
    """Return the interpreter of an environment with a library. arq needs an older redis-py than the others."""
    lock = HERE / ("arq.lock" if library == "arq" else "common.lock")
    home = CACHE / hashlib.sha256(lock.read_bytes()).hexdigest()[:16]
    python = home / "bin" / "python"
    if not (home / "ready").exists():
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", home], check=True)
        install = ["install", "--quiet", "--require-hashes", "-r", lock]
        subprocess.run([sys.executable, "-m", "pip", "--python", python, *install], check=True)
        (home / "ready").touch()
    return python


class Application:
    """The sender and the worker of one library."""

    def __init__(self, library: str, home: Path, url: str) -> None:
        self.library, self.home, self.url = library, home, url
        self.children = Children()
        self.exit_count = 0
        home.mkdir()
        for name in ("acknowledged", "done"):
            (home / name).touch()
        self.start(SENDER)
        self.start(WORKER)

    def start(self, process: NodeId) -> None:
        role = "send" if process == SENDER else "work"
        command = [str(python_for(self.library)), str(HERE / "apps.py"), self.library, role, self.url]
        self.children.start(process, command, log=self.home / f"{role}.log", directory=self.home)

    def supervise(self) -> None:
        """Restart a worker that has exited, as a service manager does."""
        if not self.children.is_running(WORKER):
            self.exit_count += 1
            self.start(WORKER)

    def numbers(self, name: str) -> list[str]:
        return (self.home / name).read_text().split()

    @property
    def missing(self) -> set[str]:
        return set(self.numbers("acknowledged")) - set(self.numbers("done"))


class Run:
    """Three servers, a load balancer, and all applications."""

    def __init__(self, system: QuorateSystem | RedisSystem) -> None:
        self.system = system
        self.links = Links(NODES, rng=random.Random(0))
        self.leader = NODES[0]
        self.answering_count = 0
        self.apps: list[Application] = []
        # Libraries that made no progress at some time.
        self.stuck: set[str] = set()

    async def forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async def copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
            with contextlib.closing(sink), contextlib.suppress(OSError):
                while data := await source.read(1 << 16):
                    sink.write(data)

        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.CancelledError):
            door = self.system.door(self.leader)
            replies, requests = await asyncio.open_connection(door.host, door.port)
            await asyncio.gather(copy(reader, requests), copy(replies, writer))

    async def until(self, condition: Callable[[], bool], timeout_s: float = 90) -> bool:
        """Follow the leader and supervise the workers until a condition holds; return whether it did in time."""
        deadline = time.monotonic() + timeout_s
        while time.monotonic() < deadline:
            await asyncio.sleep(0.2)
            seen = await self.system.leader()
            self.leader = seen.node or self.leader
            self.answering_count = len(seen.answered) if seen.node else 0
            for app in self.apps if seen.node else ():
                app.supervise()
            if condition():
                return True
        return False

    async def load(self, server_count: int = len(NODES)) -> None:
        """Wait until the servers are up and every sender has got 10 more acknowledgements."""
        assert await self.until(lambda: self.answering_count == server_count), self.system.trouble()
        goals = {app: len(app.numbers("acknowledged")) + 10 for app in self.apps}

        def behind() -> set[str]:
            return {app.library for app, goal in goals.items() if len(app.numbers("acknowledged")) < goal} - self.stuck

        await self.until(lambda: not behind())
        self.stuck |= behind()

    async def fail_over(self, fault: str) -> None:
        old = self.leader
        if fault == "isolated":
            self.links.partition([old], [node for node in NODES if node != old])
            await asyncio.sleep(1)
        await self.system.stop(old, "crash")
        assert await self.until(lambda: self.leader != old)
        await self.load(len(NODES) - 1)
        self.links.heal()
        await self.system.start(old)

    async def drain(self) -> None:
        """Wait for as long as the workers find acknowledged tasks."""

        def missing_count() -> int:
            return sum(len(app.missing) for app in self.apps)

        while (count := missing_count()) and await self.until(lambda: missing_count() < count, QUIET_S):
            pass

    async def main(self, home: Path, fault: str) -> None:
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(self.links.close)
            stack.push_async_callback(self.system.close)
            await self.system.setup(home, NODES, self.links)
            for node in NODES:
                await self.system.start(node)
            await self.load()
            front = await stack.enter_async_context(await asyncio.start_server(self.forward, "127.0.0.1", 0))
            for db, library in enumerate(LIBRARIES):
                url = f"redis://127.0.0.1:{front.sockets[0].getsockname()[1]}/{db}"
                self.apps.append(Application(library, home / library, url))
                stack.callback(self.apps[-1].children.close)
            await self.load()
            for _ in range(FAILOVER_COUNT):
                await self.fail_over(fault)
                await self.load()
            for app in self.apps:
                (app.home / "stop").touch()
            await self.drain()
            for app in self.apps:
                if set(app.numbers("acknowledged")[-10:]) <= app.missing:
                    self.stuck.add(app.library)
                if app.missing:  # some libraries look for abandoned tasks only when a worker starts or is gone
                    app.children.send(WORKER, signal.SIGKILL)
                    app.start(WORKER)
            await self.drain()


@pytest.mark.parametrize("fault", ["killed", "isolated"])
@pytest.mark.parametrize("server", ["quorate", "redis"])
def test_libraries_survive_failovers(server: str, fault: str, tmp_path: Path) -> None:
    """An isolated leader is cut off from the other servers, but not from clients, for a second before it is killed."""
    for library in LIBRARIES:
        python_for(library)
    run = Run(QuorateSystem() if server == "quorate" else RedisSystem())
    asyncio.run(run.main(tmp_path, fault))
    print(f"\n{server}, leader {fault} {FAILOVER_COUNT} times")
    print(f"{'':24}acknowledged  lost per failover  repeated  worker exits")
    for app in run.apps:
        verdict, done = "does not work" if app.library in run.stuck else "works", app.numbers("done")
        print(
            f"{app.library:10}{verdict:14}{len(app.numbers('acknowledged')):12}{len(app.missing) / FAILOVER_COUNT:19.1f}"
            f"{len(done) - len(set(done)):10}{app.exit_count:14}"
        )
    losing = [app.library for app in run.apps if len(app.missing) > FAILOVER_COUNT * (app.library in MAY_LOSE_ONE)]
    if server == "quorate":
        assert (run.stuck, losing) == (set(), [])
    elif fault == "isolated":
        assert losing, "the test must notice the losses of asynchronous replication"
