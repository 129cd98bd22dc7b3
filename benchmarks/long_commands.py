"""How long other clients wait beside a long command whose keys are not cached.

Each case loads its keys into new nodes, and restarts them. Two more clients of the same node then send a request every
2 ms. PING waits only for the event loop. SET also waits while the group applies nothing.
"""

import asyncio
import contextlib
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple
from zlib import crc32

from quorate.base.runtime import RealStreams
from quorate.client import Connection
from quorate.kernel import NodeId, errors
from quorate.lab.bench.comparison import start_cluster
from quorate.lab.systems.quorate import QuorateSystem

Request = list[bytes]
_BATCH_COUNT = 100


def _keys(count: int) -> list[bytes]:
    """Return names whose order is unrelated to that in the state file, like the ids of RQ."""
    return [b"job:%08x" % crc32(number.to_bytes(4)) for number in range(count)]


def _jobs(keys: list[bytes]) -> list[Request]:
    return [[b"HSET", key, b"data", b"x" * 200, b"status", b"queued", b"origin", b"default"] for key in keys]


def _sorted_sets(keys: list[bytes]) -> list[Request]:
    pairs = [b"%d" % (number // 2) for number in range(1_000)]
    return [[b"ZADD", key, *pairs] for key in keys]


def _strings(keys: list[bytes]) -> list[Request]:
    value = b"x" * 200_000
    return [[b"SET", key, value] for key in keys]


def _fields(keys: list[bytes]) -> list[Request]:
    return [[b"HSET", b"hash", key, b"x" * 1_000] for key in keys]


def _popping(call: bytes, _keys: list[bytes]) -> list[Request]:
    source = b"while true do local k = redis.call('lpop', 'ids') if not k then return end redis.call(%s, k) end"
    return [[b"EVAL", source % call, b"0"]]


def _in_batches(_keys: list[bytes]) -> list[Request]:
    source = b"while true do local k = redis.call('lpop', 'ids', 900) if not k then return end %s end"
    return [[b"EVAL", source % b"redis.call('del', unpack(k))", b"0"]]


def _reading(_keys: list[bytes]) -> list[Request]:
    return [[b"EVAL_RO", b"for _, k in ipairs(redis.call('lrange', 'ids', 0, -1)) do redis.call('type', k) end", b"0"]]


def _multi(keys: list[bytes]) -> list[Request]:
    return [[b"MULTI"], *([b"DEL", key] for key in keys), [b"EXEC"]]


def _unlink(keys: list[bytes]) -> list[Request]:
    return [[b"UNLINK", *keys]]


def _mset(keys: list[bytes]) -> list[Request]:
    return [[b"MSET", *(word for key in keys for word in (key, b"1"))]]


def _sort(_keys: list[bytes]) -> list[Request]:
    return [[b"SORT", b"ids", b"BY", b"*->status", b"ALPHA", b"STORE", b"sorted"]]


class Case(NamedTuple):
    """The functions return the requests that create some keys, and those to measure."""

    key_count: int
    fill: Callable[[list[bytes]], list[Request]]
    use: Callable[[list[bytes]], list[Request]]


CASES = {
    "script": Case(30_000, _jobs, partial(_popping, b"'del'")),
    "script-batches": Case(200_000, _jobs, _in_batches),
    "script-sorted-sets": Case(4_000, _sorted_sets, partial(_popping, b"'del'")),
    "script-strings": Case(2_000, _strings, partial(_popping, b"'del'")),
    "script-fields": Case(30_000, _fields, partial(_popping, b"'hdel', 'hash'")),
    "script-loop": Case(0, _jobs, lambda _keys: [[b"EVAL", b"for i = 1, 5e6 do end", b"0"]]),
    "read": Case(30_000, _jobs, _reading),
    "read-sorted-sets": Case(4_000, _sorted_sets, _reading),
    "multi": Case(30_000, _jobs, _multi),
    "unlink": Case(60_000, _jobs, _unlink),
    "unlink-sorted-sets": Case(4_000, _sorted_sets, _unlink),
    "mset-sorted-sets": Case(4_000, _sorted_sets, _mset),
    "sort": Case(15_000, _jobs, _sort),
}


class _Nodes(QuorateSystem):
    async def restart(self, node: NodeId) -> None:
        """Restart a node after a checkpoint, so that no replay of its log fills the cache."""
        async with asyncio.timeout(120):
            while True:
                with contextlib.suppress(errors.TimedOut):
                    await self.administer(node, "QUORATE.SNAPSHOT")
                    break
            await self.stop(node, "terminate")
            while self._children.is_running(node):  # noqa: ASYNC110 - it is another process
                await asyncio.sleep(0.05)
        await self.start(node)


async def _connect(system: QuorateSystem, stack: contextlib.AsyncExitStack) -> Connection:
    """Return a connection to the first node, once that accepts writes."""
    async with asyncio.timeout(60):
        while True:
            with contextlib.suppress(errors.OperationError, OSError):
                connection = await Connection.open(RealStreams(), system.door(NodeId(1)))
                stack.callback(connection.close)
                await connection.request([b"SET", b"probe", b"1"])
                return connection
            await asyncio.sleep(0.1)


async def _send(connection: Connection, requests: list[Request]) -> None:
    for first in range(0, len(requests), _BATCH_COUNT):
        await asyncio.gather(*map(connection.request, requests[first : first + _BATCH_COUNT]))


async def _waits_ms(connection: Connection, request: Request, work: asyncio.Task[None]) -> list[float]:
    waits_ms = []
    while not work.done():
        began = time.monotonic()
        with contextlib.suppress(errors.TimedOut):
            await connection.request(request)
        waits_ms.append(1e3 * (time.monotonic() - began))
        await asyncio.sleep(0.002)
    return waits_ms


async def _measure(case: Case, node_count: int) -> str:
    keys = _keys(case.key_count)
    async with contextlib.AsyncExitStack() as stack:
        system = _Nodes()
        await start_cluster("quorate", stack, system, node_count=node_count)
        ids = [[b"RPUSH", b"ids", *keys[first : first + _BATCH_COUNT]] for first in range(0, len(keys), _BATCH_COUNT)]
        await _send(await _connect(system, stack), case.fill(sorted(keys)) + ids)
        for node in map(NodeId, range(1, node_count + 1)):
            await system.restart(node)
        client, pinger, writer = [await _connect(system, stack) for _ in range(3)]
        *queued, last = case.use(keys)
        await _send(client, [[b"EVAL", b"return 1", b"0"], *queued])  # the first script imports the interpreter
        began = time.monotonic()
        work = asyncio.create_task(_send(client, [last]))
        pings, writes = await asyncio.gather(
            _waits_ms(pinger, [b"PING"], work), _waits_ms(writer, [b"SET", b"probe", b"1"], work)
        )
        try:
            await work
            length = f"{time.monotonic() - began:.1f}"
        except errors.OperationError as cause:
            length = cause.code
        return f"{length} | {max(pings):,.0f} | {max(writes):,.0f} | {max(writes[-2:]):,.0f}"


async def measure_long_commands(names: Sequence[str], node_count: int, report: Callable[[str], None]) -> None:
    """Report a Markdown table, row by row."""
    report(
        "| case | keys | command, s | longest PING, ms | longest SET, ms | SET at its end, ms |\n" + "|---" * 6 + "|"
    )
    for name in names:
        report(f"| {name} | {CASES[name].key_count:,} | {await _measure(CASES[name], node_count)} |")
