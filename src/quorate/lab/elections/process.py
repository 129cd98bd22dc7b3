"""One node of the experiment as a separate process that communicates through pipes.

    python -P process.py FILE OPTIONS

It is started by path, so that it imports only what a node needs. OPTIONS is `Options` as JSON.

Each line is a JSON object. A TOKEN is [count, node].
Input:   {"go": true}, {"from": 2, "data": base64}, {"dead": TOKEN} (the requested nodes are dead).
Output:  {"ready": true}, {"to": 3, "data": base64}, {"write": TOKEN}, {"shoot": [4, 5], "token": TOKEN}.

Records are appended to FILE and synced before any message that depends on them is sent.
"""

import asyncio
import base64
import os
import random
import sys
from pathlib import Path
from typing import Any

import msgspec

from quorate.base.system.operating_system import sync_data
from quorate.kernel import (
    SECOND,
    Codec,
    Duration,
    Instant,
    Malformed,
    Message,
    NodeId,
    Output,
    Persisted,
    Received,
    Record,
    Shell,
    TimerFired,
)
from quorate.protocols.election import (
    BULLY_MESSAGES,
    RING_MESSAGES,
    Bully,
    ElectionConfig,
    Elector,
    LeaderChanged,
    Ring,
    Token,
)


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of a process."""

    kind: str
    node: NodeId
    nodes: tuple[NodeId, ...]
    quorum: bool
    # Whether a leader has unresponsive nodes killed before it writes, and how long it waits for acknowledgements.
    has_stonith: bool
    acknowledge_span: Duration
    write_interval: Duration


class Process(Shell[Elector]):
    """Runs one election machine, and writes to the resource while it is the leader."""

    def __init__(self, options: Options, path: Path) -> None:
        super().__init__()
        config = ElectionConfig(node=options.node, nodes=options.nodes, quorum=options.quorum)
        kind: type[Elector] = Bully if options.kind == "bully" else Ring
        self._options = options
        self._codec: Codec[Any] = BULLY_MESSAGES if options.kind == "bully" else RING_MESSAGES
        self.machine = kind(config, (), random.Random(int(options.node)))
        self._loop = asyncio.get_running_loop()
        self._timers: dict[str, asyncio.TimerHandle] = {}
        self._file = path.open("ab", buffering=0)
        self._records = msgspec.msgpack.Encoder()
        # Token of the leadership that may write.
        self._cleared: Token | None = None

    async def run(self) -> None:
        """Process lines until the end of the input."""
        reader = asyncio.StreamReader()
        await self._loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
        self._print({"ready": True})
        while line := await reader.readline():
            self._on_line(msgspec.json.decode(line))

    def _on_line(self, line: dict[str, Any]) -> None:
        match line:
            case {"go": _}:
                self.boot(self.machine)
                self._write()
            case {"from": sender, "data": data}:
                try:
                    message = self._codec.decode(base64.b64decode(data))
                except Malformed:
                    return
                self.take(Received(NodeId(sender), message))
            case {"dead": [count, node]}:
                self._cleared = Token(count, node)
            case _:
                pass

    def _print(self, line: dict[str, Any]) -> None:
        # A single write smaller than the pipe buffer is atomic.
        os.write(1, msgspec.json.encode(line) + b"\n")

    def _write(self) -> None:
        """Write to the resource if this node is the leader, and schedule the next write."""
        machine = self.machine
        if machine.role_name == "leader" and machine.token == self._cleared:
            self._print({"write": list(msgspec.structs.astuple(machine.token))})
        self._loop.call_later(self._options.write_interval / SECOND, self._write)

    def _now(self) -> Instant:
        return Instant(int(self._loop.time() * SECOND))

    def _send(self, to: NodeId, message: Message) -> None:
        self._print({"to": int(to), "data": base64.b64encode(self._codec.encode(message)).decode()})

    def _persist(self, records: tuple[Record, ...]) -> None:
        self._file.write(b"".join(self._records.encode(record) for record in records))
        sync_data(self._file.fileno())
        self.take(Persisted(self.outbox.persist_count))

    def _deliver(self, output: Output) -> None:
        if isinstance(output, LeaderChanged) and output.is_self:
            self._begin_to_lead(output.token)

    def _set_timer(self, timer: str, due: Instant) -> None:
        self._cancel_timer(timer)
        self._timers[timer] = self._loop.call_at(due / SECOND, self._fired, timer)

    def _cancel_timer(self, timer: str) -> None:
        running = self._timers.pop(timer, None)
        if running is not None:
            running.cancel()

    def _fired(self, timer: str) -> None:
        self._timers.pop(timer, None)
        self.take(TimerFired(timer))

    def _begin_to_lead(self, token: Token) -> None:
        if self._options.has_stonith:
            self._loop.call_later(self._options.acknowledge_span / SECOND, self._shoot, token)
        else:
            self._cleared = token

    def _shoot(self, token: Token) -> None:
        """Request that all nodes without an acknowledgement are killed. This node writes after the confirmation."""
        machine = self.machine
        if machine.role_name == "leader" and machine.token == token:
            others = [int(node) for node in self._options.nodes if node not in (machine.node, *machine.acknowledged)]
            self._print({"shoot": others, "token": list(msgspec.structs.astuple(token))})


async def main(path: str, options: str) -> None:
    """Run one node."""
    await Process(msgspec.json.decode(options, type=Options), Path(path)).run()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2]))
