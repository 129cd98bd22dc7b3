"""Put and linearizable Range over gRPC (8-byte keys, 256-byte values), on Quorate and on etcd.

The client writes prepared frames, because a gRPC library in Python would be slower than both servers.
"""

import asyncio
import contextlib
import statistics
import struct
import time
from collections.abc import Sequence
from typing import NamedTuple

import hpack

from benchmarks.distance import start_cluster
from quorate.base.env import Address
from quorate.kernel import NodeId
from quorate.lab.systems.etcd import EtcdPortSystem
from quorate.lab.systems.process_system import StartedSystem
from quorate.node.doors.etcd import grpc
from quorate.node.doors.etcd.codec import to_protobuf
from quorate.node.doors.etcd.grpc import frame
from quorate.node.store.etcd import messages as m

_KEYS = [b"%08d" % number for number in range(999)]
_BODIES = {
    "Put": [to_protobuf(m.Put(key, bytes(256))) for key in _KEYS],
    "Range": [to_protobuf(m.Range(key)) for key in _KEYS],
}


class Figures(NamedTuple):
    """The successful calls of one system."""

    per_second: float
    p99_ms: float
    # Processor time of all three servers per call.
    cpu_us: float


class Row(NamedTuple):
    """The medians of one case."""

    method: str
    depth: int
    ours: Figures
    theirs: Figures
    # The median of the paired ratios of the rates.
    ratio: float


async def call_times(address: Address, method: str, depth: int, length_s: float) -> list[float]:
    """Keep some calls in flight on one connection, as etcd's own client does; return the seconds of each success."""
    reader, writer = await asyncio.open_connection(*address)
    encoder, path = hpack.Encoder(), f"/etcdserverpb.KV/{method}"
    headers: dict[bytes | str, bytes | str] = {
        ":method": "POST",
        ":scheme": "http",
        ":path": path,
        ":authority": "a",
        "content-type": "application/grpc",
    }
    blocks = [encoder.encode(headers), encoder.encode(headers)]
    output = [grpc.PREFACE, frame(grpc.SETTINGS, 0, 0), frame(grpc.WINDOW_UPDATE, 0, 0, (1 << 30).to_bytes(4))]
    sent_at: list[float] = []
    latencies: dict[int, float] = {}
    data, done_count, now = bytearray(), 0, time.monotonic()
    ends_at = now + length_s
    with contextlib.closing(writer):
        while now < ends_at or done_count < len(sent_at):
            for number in range(len(sent_at), done_count + depth if now < ends_at else 0):
                body, stream = _BODIES[method][number % len(_KEYS)], 2 * number + 1
                output.append(frame(grpc.HEADERS, grpc.END_HEADERS, stream, blocks[number > 0]))
                output.append(frame(grpc.DATA, grpc.END_STREAM, stream, len(body).to_bytes(5) + body))
                sent_at.append(now)
            writer.write(b"".join(output))
            output = []
            data += await reader.read(1 << 20)
            assert not reader.at_eof(), "the server keeps the connection"
            now = time.monotonic()
            while len(data) >= (end := 9 + int.from_bytes(data[:3])):
                kind, flags, stream = struct.unpack_from(">BBI", data, 3)
                if kind == grpc.DATA:
                    latencies[stream] = now - sent_at[stream // 2]
                elif kind == grpc.HEADERS:
                    done_count += flags & grpc.END_STREAM
                elif kind in (grpc.PING, grpc.SETTINGS) and not flags:
                    output.append(frame(kind, grpc.ACK, 0, data[9:end] if kind == grpc.PING else b""))
                del data[:end]
    return list(latencies.values())


async def _measure(system: StartedSystem, method: str, depth: int, length_s: float) -> Figures:
    address = system.door((await system.leader()).node or NodeId(1))
    cpu_s, started_at = system.cpu_s(), time.monotonic()
    times = await call_times(address, method, depth, length_s)
    count, cpu_s, elapsed_s = len(times), system.cpu_s() - cpu_s, time.monotonic() - started_at
    assert count, "some calls succeed"
    return Figures(count / elapsed_s, 1e3 * sorted(times)[count * 99 // 100], 1e6 * cpu_s / count)


async def etcd_rows(round_count: int = 5, length_s: float = 0.8, depths: Sequence[int] = (128,)) -> list[Row]:
    """Measure the leaders of both systems in alternation; return a row for each method and number of calls."""
    rows = []
    async with contextlib.AsyncExitStack() as stack:
        systems = [await start_cluster("quorate", stack, EtcdPortSystem()), await start_cluster("etcd", stack)]
        for method in _BODIES:
            for depth in depths:
                rounds = [[await _measure(one, method, depth, length_s) for one in systems] for _ in range(round_count)]
                ours, theirs = (
                    Figures(*map(statistics.median, zip(*side, strict=True))) for side in zip(*rounds, strict=True)
                )
                ratio = statistics.median(first.per_second / second.per_second for first, second in rounds)
                rows.append(Row(method, depth, ours, theirs, ratio))
    return rows


async def compare_etcd(round_count: int, length_s: float) -> list[str]:
    """Return a line per case."""
    figures = "{:7,.0f}/s, p99 {:5.1f} ms, {:4.0f} µs of processor time"
    return [
        f"{row.method:5} {row.depth:3} calls   Quorate {figures.format(*row.ours)}   "
        f"etcd {figures.format(*row.theirs)}   ratio {row.ratio:.2f}"
        for row in await etcd_rows(round_count, length_s, (128, 1))
    ]
