"""Uncontended lock and unlock from one Python process, next to plain writes, Redlock and etcd's locks."""

import asyncio
import base64
import contextlib
import statistics
import time
from collections.abc import Awaitable, Callable
from typing import Any, TypeAlias

import aiohttp

import quorate
from benchmarks.distance import start_cluster
from quorate.base.runtime.network import RealStreams
from quorate.client import Connection
from quorate.kernel import NodeId

Cycle: TypeAlias = Callable[[bytes], Awaitable[object]]

CLIENT_COUNT = 64
_UNLOCK = b"if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end"


async def _leader_address(name: str, stack: contextlib.AsyncExitStack) -> str:
    system = await start_cluster(name, stack)
    return str(system.door((await system.leader()).node or NodeId(1)))


async def _quorate(stack: contextlib.AsyncExitStack) -> dict[str, Cycle]:
    db = await stack.enter_async_context(quorate.connect(f"quorate://{await _leader_address('quorate', stack)}"))

    async def cycle(name: bytes) -> None:
        async with db.lock(name):
            pass

    return {"db.lock": cycle, "db.put": lambda name: db.put(name, "value")}


async def _redlock(stack: contextlib.AsyncExitStack) -> Cycle:
    """Return Redlock over three primaries with `appendfsync always`, through pipelined connections."""
    system = await start_cluster("redis", stack)
    primaries = [await Connection.open(RealStreams(), system.door(NodeId(node))) for node in (1, 2, 3)]
    for primary in primaries:
        await primary.request([b"REPLICAOF", b"NO", b"ONE"])

    async def cycle(name: bytes) -> None:
        for args in ([b"SET", name, b"me", b"NX", b"PX", b"15000"], [b"EVAL", _UNLOCK, b"1", name, b"me"]):
            replies = await asyncio.gather(*(primary.send(args) for primary in primaries))
            assert set(replies) <= {b"OK", 1}, replies

    return cycle


async def _etcd(stack: contextlib.AsyncExitStack) -> Cycle:
    """Return etcd's lock service through its JSON gateway, with one lease for all locks."""
    url = f"http://{await _leader_address('etcd', stack)}"
    http = await stack.enter_async_context(aiohttp.ClientSession(url, raise_for_status=True))

    async def post(path: str, **body: object) -> Any:
        async with http.post(f"/v3/{path}", json=body) as response:
            return await response.json()

    lease = (await post("lease/grant", TTL=600))["ID"]

    async def cycle(name: bytes) -> None:
        held = await post("lock/lock", name=base64.b64encode(name).decode(), lease=lease)
        await post("lock/unlock", key=held["key"])

    return cycle


async def _rate(cycle: Cycle, length_s: float) -> float:
    async def client(name: bytes) -> int:
        count = 0
        while time.monotonic() < started_at + length_s:
            await cycle(name)
            count += 1
        return count

    started_at = time.monotonic()
    counts = await asyncio.gather(*(client(b"lock-%d" % number) for number in range(CLIENT_COUNT)))
    return sum(counts) / (time.monotonic() - started_at)


async def compare_locks(round_count: int, length_s: float) -> list[str]:
    """Measure all in alternation; return a line for each, with the median rate and the median of paired ratios."""
    async with contextlib.AsyncExitStack() as stack:
        cycles = {**await _quorate(stack), "Redlock": await _redlock(stack), "etcd lock": await _etcd(stack)}
        rounds = [{name: await _rate(cycle, length_s) for name, cycle in cycles.items()} for _ in range(round_count)]
    return [
        f"{name:10} {statistics.median(rates[name] for rates in rounds):8,.0f}/s   "
        f"db.lock / this: {statistics.median(rates['db.lock'] / rates[name] for rates in rounds):.2f}"
        for name in cycles
    ]
