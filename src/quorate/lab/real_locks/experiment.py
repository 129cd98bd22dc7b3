"""Two processes each add 1 to an outside counter under a lock. The fault hits the first while the second waits.

A holder reads the counter, checks that it still has the lock, and only then writes. A server is killed before that
check. A pause begins after it, which is the worst moment for every lock. The killed server is the leader, if there is
one, and it restarts at once with its data.
"""

import asyncio
import contextlib
import json
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterable
from typing import Any, Final, NamedTuple

from quorate.base.system.operating_system import guard_child
from quorate.kernel import NodeId, errors
from quorate.lab.processes import client_library
from quorate.lab.processes.children import die_with_parent
from quorate.lab.real_locks.clients import LEASE_S
from quorate.lab.systems import EtcdSystem, PostgresSystem, QuorateSystem, RedisSystem, StartedSystem, ZooKeeperSystem
from quorate.lab.trials import find_leader, running, wait_until_served

WAIT_S: Final = 3 * LEASE_S
"""How long the first holder is paused, or works after a restart, unless the second one gets the lock earlier."""
_QUEUE_S: Final = 0.5
_RUN_TIMEOUT_S: Final = 240


class _Fault(NamedTuple):
    pauses_holder: bool
    kills_server: bool


FAULTS: Final = {
    "holder paused": _Fault(pauses_holder=True, kills_server=False),
    "server killed": _Fault(pauses_holder=False, kills_server=True),
    "both": _Fault(pauses_holder=True, kills_server=True),
}


class _Servers(NamedTuple):
    make: Callable[[], StartedSystem]
    library: str
    node_count: int = 3
    # Redlock's servers know nothing of each other.
    cluster_count: int = 1


SERVERS: Final = {
    "quorate": _Servers(QuorateSystem, "redis"),
    "redlock": _Servers(RedisSystem, "redis", node_count=1, cluster_count=5),
    "zookeeper": _Servers(ZooKeeperSystem, "kazoo"),
    "etcd": _Servers(EtcdSystem, "httpx"),
    "postgres": _Servers(PostgresSystem, "asyncpg", node_count=1),
}


class LockResult(NamedTuple):
    """What one fault did to one lock."""

    # From the fault until the second client had the lock; None if it had to wait for the release.
    takeover_s: float | None
    # Whether the second client got the lock while the first one relied on it.
    has_overlap: bool
    lost_count: int
    # The same if the counter checks tokens; None if the lock has none.
    fenced_lost_count: int | None


class _Access(NamedTuple):
    """A read or a write of the counter."""

    client: str
    action: str
    token: int | None


def _count_lost(accesses: list[_Access], *, checks_tokens: bool) -> int:
    """Apply the accesses to a counter; return how many of the writes that it accepted are missing from its value."""
    value = 0
    accepted_count = 0
    highest_token = 0
    seen: dict[str, int] = {}
    for client, action, token in accesses:
        if checks_tokens and token is not None:
            if token < highest_token:
                continue
            highest_token = token
        if action == "read":
            seen[client] = value
        else:
            value = seen[client] + 1
            accepted_count += 1
    return accepted_count - value


class _Holder:
    """Controls a process of `holder.py`, and records its accesses in the order of their arrival."""

    def __init__(self, name: str, process: asyncio.subprocess.Process, accesses: list[_Access]) -> None:
        assert process.stdin is not None, "it was started with a pipe for its input"
        self._name = name
        self._input = process.stdin
        self._accesses = accesses
        self.process = process
        self.token: int | None = None

    async def ask(self, word: str) -> Any:
        assert self.process.stdout is not None, "it was started with a pipe for its output"
        self._input.write(f"{word}\n".encode())
        line = await self.process.stdout.readline()
        if not line:
            raise errors.Unreachable(f"the {self._name} client ended with status {await self.process.wait()}")
        return json.loads(line)

    async def enter(self) -> float:
        """Wait for the lock and read the counter; return the time."""
        self.token = await self.ask("take")
        self._accesses.append(_Access(self._name, "read", self.token))
        return time.monotonic()

    async def leave(self, *, writes: bool) -> None:
        if writes:
            await self.ask("write")
            self._accesses.append(_Access(self._name, "write", self.token))
        self._input.close()


@contextlib.asynccontextmanager
async def _started_holder(name: str, arguments: list[str], accesses: list[_Access]) -> AsyncIterator[_Holder]:
    command = [sys.executable, "-m", "quorate.lab.real_locks.holder", *arguments]
    process = await asyncio.create_subprocess_exec(
        *command,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        start_new_session=True,
        preexec_fn=die_with_parent,
    )
    guard_child(process.pid)
    try:
        yield _Holder(name, process, accesses)
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.communicate()


async def measure_lock(name: str, faults: Iterable[str] = FAULTS, *, wait_s: float = WAIT_S) -> dict[str, LockResult]:
    """Start the servers of a lock, and return the result of each fault.

    Raises:
        UsageError: The server or its client is not installed.
        Unreachable: The servers or the clients did not get far enough for a result.
    """
    servers = SERVERS[name]
    client_library(servers.library)
    systems = [servers.make() for _ in range(servers.cluster_count)]
    results = {}
    async with contextlib.AsyncExitStack() as stack:
        for system in systems:
            await stack.enter_async_context(running(system, servers.node_count))
        nodes = [NodeId(number) for number in range(1, servers.node_count + 1)]
        ports = [str(system.door(node).port) for system in systems for node in nodes]
        for fault in faults:
            try:
                async with asyncio.timeout(_RUN_TIMEOUT_S):
                    results[fault] = await _run(FAULTS[fault], systems[0], len(nodes), [name, fault, *ports], wait_s)
            except TimeoutError:
                raise errors.Unreachable(f"{fault}: the clients did not finish within {_RUN_TIMEOUT_S} s") from None
    return results


async def _run(
    fault: _Fault, system: StartedSystem, node_count: int, arguments: list[str], wait_s: float
) -> LockResult:
    accesses: list[_Access] = []
    async with contextlib.AsyncExitStack() as stack:
        first = await stack.enter_async_context(_started_holder("first", arguments, accesses))
        second = await stack.enter_async_context(_started_holder("second", arguments, accesses))
        await second.ask("ready")
        await first.enter()
        entering = asyncio.create_task(second.enter())
        stack.callback(entering.cancel)
        await asyncio.sleep(_QUEUE_S)
        if not await first.ask("check"):
            raise errors.Unreachable("the first client lost its lock before the fault; the machine may be overloaded")

        began = time.monotonic()
        if fault.pauses_holder:
            first.process.send_signal(signal.SIGSTOP)
        if fault.kills_server:
            leader = await find_leader(system)
            await system.stop(leader, "crash")
            await system.start(leader)
            await wait_until_served(system, node_count, "the system did not recover")
        await asyncio.wait([entering], timeout=wait_s)

        was_taken = entering.done()
        # A paused holder has made its check, and cannot know that time has passed since.
        relies_on_lock = fault.pauses_holder or await first.ask("check")
        first.process.send_signal(signal.SIGCONT)
        await first.leave(writes=relies_on_lock)
        entered_at = await entering
        await second.leave(writes=True)  # no other client is left
    return LockResult(
        takeover_s=entered_at - began if was_taken else None,
        has_overlap=was_taken and relies_on_lock,
        lost_count=_count_lost(accesses, checks_tokens=False),
        fenced_lost_count=None if first.token is None else _count_lost(accesses, checks_tokens=True),
    )
