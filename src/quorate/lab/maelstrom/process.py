"""Run a Maelstrom node as a process, with standard input and output, the system clock and a file of records."""

import os
import queue
import random
import sys
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, BinaryIO, Final

from quorate.base.system.operating_system import sync_file
from quorate.kernel import Codec, Instant, Record, Truncated, Undecodable, errors, seal, unseal
from quorate.lab.maelstrom.gossip import GOSSIP_WORKLOADS, LEARNED, GossipNode
from quorate.lab.maelstrom.messages import MALFORMED, BadMessage, Message, decode, encode, failure
from quorate.lab.maelstrom.node import WORKLOADS, Disk, Node, PlainNode, RaftNode, reply
from quorate.protocols.raft import RECORDS

_KIND: Final = "raft-record"
_LEARNED_KIND: Final = "crdt-learned"
_LENGTH_BYTES: Final = 4
DESIGNS: Final = ("raft", "crdt")
"""Designs of our nodes."""


class RecordFile(Disk):
    """Records in a file, each with length and checksum. An incomplete last record is removed on opening.

    Args:
        path: the file.
        codec: codec of the records; by default Raft's.
        kind: kind of record, stored in the seal of each record.

    Raises:
        Corrupt: a record before the end of the file is damaged.
    """

    def __init__(self, path: Path, *, codec: "Codec[Any]" = RECORDS, kind: str = _KIND) -> None:
        super().__init__()
        self._codec = codec
        self._kind = kind
        path.parent.mkdir(parents=True, exist_ok=True)
        self._file = path.open("a+b")
        self._file.seek(0)
        try:
            self._load(self._file.read(), path)
        except errors.Corrupt:
            self.close()
            raise
        # The name of a new file must be durable too.
        directory = os.open(path.parent, os.O_RDONLY)
        try:
            sync_file(directory)
        finally:
            os.close(directory)

    def _load(self, data: bytes, path: Path) -> None:
        place = 0
        while place < len(data):
            end = place + _LENGTH_BYTES + int.from_bytes(data[place : place + _LENGTH_BYTES], "little")
            try:
                _, payload = unseal(self._kind, data[place + _LENGTH_BYTES : end])
                self.records.append(self._codec.decode(payload))
            except Undecodable as cause:
                if end >= len(data) or isinstance(cause, Truncated):
                    # The last write is incomplete, so it was never acknowledged.
                    break
                raise errors.Corrupt(f"{path} at byte {place}: {cause}") from cause
            place = end
        self._file.truncate(place)

    def close(self) -> None:
        """Close the file."""
        self._file.close()

    def append(self, records: Sequence[Record]) -> None:
        """Write and sync records."""
        parts = []
        for record in records:
            sealed = seal(self._kind, 1, self._codec.encode(record))
            parts += [len(sealed).to_bytes(_LENGTH_BYTES, "little"), sealed]
        self._file.write(b"".join(parts))
        self._file.flush()
        sync_file(self._file.fileno())


def serve(
    workload: str,
    *,
    design: str = "raft",
    data: Path | None = None,
    election_timeout_ms: float = 500,
    heartbeat_ms: float = 100,
    source: BinaryIO | None = None,
    target: BinaryIO | None = None,
) -> None:
    """Answer messages until the input ends.

    Args:
        workload: one of `WORKLOADS`.
        design: one of `DESIGNS`.
        data: directory for records. None: they are kept in memory, so a killed node must not be restarted.
        election_timeout_ms: election timeout, see `RaftConfig`.
        heartbeat_ms: heartbeat interval, see `RaftConfig`.
        source: input; standard input by default.
        target: output; standard output by default.

    Raises:
        UsageError: unknown workload or design.
    """
    if workload not in WORKLOADS:
        raise errors.UsageError(f"unknown workload {workload!r} (known: {', '.join(WORKLOADS)})")
    if design not in DESIGNS:
        raise errors.UsageError(f"unknown design {design!r} (known: {', '.join(DESIGNS)})")
    if design == "crdt" and workload not in GOSSIP_WORKLOADS:
        raise errors.UsageError(f"the design crdt supports only {', '.join(GOSSIP_WORKLOADS)}, not {workload}")
    lines: queue.SimpleQueue[bytes] = queue.SimpleQueue()
    # A thread reads the input, because asyncio can read pipes but not files. Everything else runs in this thread.
    reader = threading.Thread(target=_read, args=(source or sys.stdin.buffer, lines), daemon=True)
    reader.start()
    output = target or sys.stdout.buffer
    rng = random.SystemRandom()
    node: Node | GossipNode | None = None
    while True:
        line = _next(lines, node)
        now = Instant(time.monotonic_ns())
        out: list[Message] = [] if node is None else node.wake(now)
        if line is not None:
            if not line:
                return
            message = _decode_line(line)
            if message is not None and message.body["type"] == "init":
                if node is None:
                    node = _create_node(message, workload, design, data, rng, election_timeout_ms, heartbeat_ms)
                    out += node.start(now)
                out.append(reply(message, {"type": "init_ok"}, node.name))
            elif message is not None and node is not None:
                out += node.receive(message, now)
            elif message is not None:
                out.append(reply(message, failure(MALFORMED, "the first message must be init"), message.dest))
        if out:
            output.write(b"".join(encode(message) for message in out))
            output.flush()


def _read(source: BinaryIO, lines: "queue.SimpleQueue[bytes]") -> None:
    for line in source:
        if line.strip():
            lines.put(line)
    lines.put(b"")


def _next(lines: "queue.SimpleQueue[bytes]", node: "Node | GossipNode | None") -> bytes | None:
    """Return the next line, empty at the end of the input; None if the node's deadline comes first."""
    deadline = None if node is None else node.deadline()
    timeout_s = None if deadline is None else max(0.0, (deadline - time.monotonic_ns()) / 1e9)
    try:
        return lines.get(timeout=timeout_s)
    except queue.Empty:
        return None


def _decode_line(line: bytes) -> Message | None:
    try:
        return decode(line)
    except BadMessage as cause:
        # Standard output is reserved for messages.
        sys.stderr.write(f"ignored an invalid line: {cause}\n")
        return None


def _create_node(
    message: Message,
    workload: str,
    design: str,
    data: Path | None,
    rng: random.Random,
    election_ms: float,
    heartbeat_ms: float,
) -> "Node | GossipNode":
    name, names = message.body.get("node_id"), message.body.get("node_ids")
    if not isinstance(name, str) or not isinstance(names, list) or name not in names:
        raise errors.UsageError("init must contain node_id and node_ids, and node_ids must include node_id")
    if workload in {"echo", "unique-ids"}:
        return PlainNode(name, workload, rng)
    if design == "crdt":
        file = Disk() if data is None else RecordFile(data / f"{name}.learned", codec=LEARNED, kind=_LEARNED_KIND)
        return GossipNode(name, names, workload, rng=rng, disk=file)
    disk = Disk() if data is None else RecordFile(data / f"{name}.records")
    return RaftNode(
        name, names, workload, rng=rng, disk=disk, election_timeout_ms=election_ms, heartbeat_ms=heartbeat_ms
    )  # fmt: skip
