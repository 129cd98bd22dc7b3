"""Put and linearizable Range over gRPC (8-byte keys, 256-byte values), on Quorate and on etcd.

The client writes prepared frames, because a gRPC library in Python would be slower than both servers.
"""

import asyncio
import contextlib
import statistics
import struct
import time

import hpack

from quorate.doors.etcd import grpc
from quorate.doors.etcd.codec import to_protobuf
from quorate.doors.etcd.grpc import frame
from quorate.env import Address
from quorate.kernel import NodeId
from quorate.lab.bench.comparison import start_cluster
from quorate.lab.systems.etcd import EtcdPortSystem
from quorate.store.etcd import messages as m

_KEYS = [b"%08d" % number for number in range(999)]
_BODIES = {
    "Put": [to_protobuf(m.Put(key, bytes(256))) for key in _KEYS],
    "Range": [to_protobuf(m.Range(key)) for key in _KEYS],
}


async def _rate(address: Address, method: str, depth: int, length_s: float) -> float:
    """Keep some calls in flight on one connection, as etcd's own client does; return successful calls per second."""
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
    sent_count = done_count = 0
    data, answered, started_at = bytearray(), set(), time.monotonic()
    with contextlib.closing(writer):
        while (is_running := time.monotonic() < started_at + length_s) or done_count < sent_count:
            while is_running and sent_count < done_count + depth:
                body, stream = _BODIES[method][sent_count % len(_KEYS)], 2 * sent_count + 1
                output.append(frame(grpc.HEADERS, grpc.END_HEADERS, stream, blocks[sent_count > 0]))
                output.append(frame(grpc.DATA, grpc.END_STREAM, stream, len(body).to_bytes(5) + body))
                sent_count += 1
            writer.write(b"".join(output))
            output = []
            data += await reader.read(1 << 20)
            assert not reader.at_eof(), "the server keeps the connection"
            while len(data) >= (end := 9 + int.from_bytes(data[:3])):
                kind, flags, stream = struct.unpack_from(">BBI", data, 3)
                if kind in (grpc.PING, grpc.SETTINGS) and not flags:
                    output.append(frame(kind, grpc.ACK, 0, data[9:end] if kind == grpc.PING else b""))
                elif kind == grpc.DATA:
                    answered.add(stream)
                done_count += kind == grpc.HEADERS and flags & grpc.END_STREAM
                del data[:end]
    return len(answered) / (time.monotonic() - started_at)


async def compare_etcd(round_count: int, length_s: float) -> list[str]:
    """Measure both leaders in alternation; return a line per case, with the median of paired ratios."""
    lines = []
    async with contextlib.AsyncExitStack() as stack:
        systems = [await start_cluster("quorate", stack, EtcdPortSystem()), await start_cluster("etcd", stack)]
        leaders = [system.door((await system.leader()).node or NodeId(1)) for system in systems]
        for method in _BODIES:
            for depth in (128, 1):
                rounds = [[await _rate(one, method, depth, length_s) for one in leaders] for _ in range(round_count)]
                ours, theirs = map(statistics.median, zip(*rounds, strict=True))
                ratio = statistics.median(first / second for first, second in rounds)
                lines.append(
                    f"{method:5} {depth:3} calls   Quorate {ours:7,.0f}/s   etcd {theirs:7,.0f}/s   ratio {ratio:.2f}"
                )
    return lines
