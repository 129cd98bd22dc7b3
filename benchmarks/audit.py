"""Durable appends of 100 bytes to the audit log (PBFT, four nodes), next to SET on Raft (three nodes)."""

import asyncio
import contextlib
import statistics
import time

from quorate.base.runtime.network import RealStreams
from quorate.client import Connection
from quorate.kernel import NodeId
from quorate.lab.bench.comparison import start_cluster
from quorate.lab.systems.quorate import QuorateSystem


async def _rate(connection: Connection, args: list[bytes], inflight_count: int, length_s: float) -> float:
    count, started_at = 0, time.monotonic()
    while time.monotonic() < started_at + length_s:
        replies = await asyncio.gather(*(connection.send([*args, bytes(100)]) for _ in range(inflight_count)))
        count += sum(isinstance(reply, int) or reply == b"OK" for reply in replies)
    return count / (time.monotonic() - started_at)


async def compare_audit(round_count: int, length_s: float) -> list[str]:
    """Measure both in alternation, at their leaders; return the medians for each number of commands in flight."""
    async with contextlib.AsyncExitStack() as stack:
        loads, lines = [], []
        for system, args in (
            (QuorateSystem(design="pbft", settings="audit = true\n"), [b"QUORATE.APPEND"]),
            (QuorateSystem(), [b"SET", b"key"]),
        ):
            await start_cluster("audit", stack, system)
            door = system.door((await system.leader()).node or NodeId(1))
            loads.append((await Connection.open(RealStreams(), door), args))
        for count in (1, 64, 512):
            rounds = [[await _rate(*load, count, length_s) for load in loads] for _ in range(round_count)]
            audit, raft = map(statistics.median, zip(*rounds, strict=True))
            lines.append(f"{count:3} in flight: audit log {audit:7,.0f}/s   Raft {raft:7,.0f}/s")
    return lines
