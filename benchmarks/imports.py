"""How an import grows with the data: an RDB file into a new node, at one size and at ten times that size.

The time includes the comparison, but not the start of the command, which is measured with a single key. It also
includes a final checkpoint. Otherwise only the large import would pay for writing the state.
"""

import contextlib
import os
import re
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from xxhash import xxh3_64_hexdigest

from quorate.base.runtime import free_address
from quorate.kernel.errors import Refused
from quorate.node.store import rdb
from quorate.node.transfer.pieces import Name, pieces_of
from quorate.node.transfer.rdb_files import RdbWriter

_VALUE = b"v" * 100
_QUORATE = [sys.executable, "-m", "quorate"]


def _scattered(number: int) -> bytes:
    return xxh3_64_hexdigest(b"%d" % number).encode()


SHAPES: dict[str, Callable[[int], Any]] = {
    "keys": _scattered,
    "list": lambda _number: _VALUE,
    "hash": lambda number: (_scattered(number), _VALUE),
    "zset": lambda number: (_scattered(number), float(number)),
    "stream": lambda number: rdb.EntryRecord((number + 1, 0), [b"field", _VALUE]),
}


class _Cost(NamedTuple):
    length_s: float
    # Of the command and the node.
    cpu_s: float
    # The largest resident memory of the command.
    memory_mb: float


def _write(path: Path, shape: Any, count: int) -> None:
    def elements() -> Iterator[Any]:
        yield from map(SHAPES[shape], range(count))
        if shape == "stream":
            yield rdb.IdsRecord((count, 0), (0, 0), count)

    with path.open("w+b") as file:
        writer = RdbWriter(file)
        kind: rdb.Kind = "string" if shape == "keys" else shape
        for key in elements() if shape == "keys" else [b"large"]:
            for piece in pieces_of(Name(1, key), kind, 0, [_VALUE] if shape == "keys" else elements()):
                writer.add(piece)
        writer.finish()


def _cpu_s(process: subprocess.Popen[bytes]) -> float:
    fields = Path(f"/proc/{process.pid}/stat").read_text(encoding="utf-8").rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def _take_checkpoint(at: str) -> None:
    host, _, port = at.rpartition(":")
    with socket.create_connection((host, int(port)), timeout=600) as link, link.makefile("rb") as replies:
        for request in (b"AUTH admin benchmark\r\n", b"QUORATE.SNAPSHOT\r\n"):
            link.sendall(request)
            if (reply := replies.readline()).startswith(b"-"):
                raise Refused(f"the node took no checkpoint: {reply.decode().strip()}")


def _import(path: Path, at: str, node: subprocess.Popen[bytes]) -> _Cost:
    started_at, node_s, memory_kb = time.monotonic(), _cpu_s(node), 0
    with subprocess.Popen(
        [*_QUORATE, "import", path, "--at", at], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    ) as child:
        # `ru_maxrss` would include the memory of this process before the child's exec.
        while not os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT):
            status = Path(f"/proc/{child.pid}/status").read_text(encoding="utf-8")
            memory_kb = int([memory_kb, *re.findall(r"VmHWM:\s+(\d+)", status)][-1])
            time.sleep(0.02)
        _take_checkpoint(at)
        cost = _Cost(time.monotonic() - started_at, _cpu_s(child) + _cpu_s(node) - node_s, memory_kb * 1024 / 1e6)
        said = child.communicate()[0]
    if child.returncode:
        raise Refused(f"the import ended with status {child.returncode}: {said.decode()[-300:]}")
    return cost


def _measure(shape: str, count: int, *, in_ranges: bool) -> _Cost:
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-bench-import-")))
        at, peer = str(free_address()), free_address()
        config = f'node = 1\ndata = "{directory}/data"\nadmin_password = "benchmark"\n'
        config += f'[listen]\npeer = "{peer}"\nredis = "{at}"\nhttp = ""\n[peers]\n1 = "{peer}"\n'
        config += '[keyspaces.all]\ndatabase = 1\nplacement = { by = "range" }\n' * in_ranges
        (directory / "node.toml").write_text(config)
        command = [*_QUORATE, "serve", "--config", str(directory / "node.toml")]
        node = stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
        stack.callback(node.kill)
        (directory / "one.jsonl").write_text('{"type": "string", "db": 1, "key": "first", "value": ""}')
        _write(directory / "data.rdb", shape, count)
        _import(directory / "one.jsonl", at, node)  # it waits until the node is ready
        start, whole = _import(directory / "one.jsonl", at, node), _import(directory / "data.rdb", at, node)
        return _Cost(whole.length_s - start.length_s, whole.cpu_s - start.cpu_s, whole.memory_mb)


def measure_imports(shapes: list[str], count: int, *, in_ranges: bool, round_count: int = 3) -> Iterator[str]:
    """Yield a line for each shape, with the medians of the rounds."""
    yield f"{count:,} and {10 * count:,} keys or elements, into {'ranges' if in_ranges else 'the default keyspace'}"
    for shape in shapes:
        sizes = (count, 10 * count)
        rounds = [[_measure(shape, size, in_ranges=in_ranges) for size in sizes] for _ in range(round_count)]
        small, large = (_Cost(*map(statistics.median, zip(*costs, strict=True))) for costs in zip(*rounds, strict=True))
        yield (
            f"{shape:7} time {small.length_s:.1f} → {large.length_s:.1f} s (x{large.length_s / small.length_s:.1f}), "
            f"processor {small.cpu_s:.1f} → {large.cpu_s:.1f} s (x{large.cpu_s / small.cpu_s:.1f}), "
            f"memory {small.memory_mb:.0f} → {large.memory_mb:.0f} MB"
        )
