"""The least that a replicated store in Python does: `python bare_node.py DIRECTORY PORT [FOLLOWER_PORT…]`.

A leader sends each batch of SET and GET to its followers, and answers when it and one of them have synced the writes.
It has no elections, recovery, checksums, checkpoints, sessions, permissions, limits, expiry or metrics.
"""

import asyncio
import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final, cast

import hiredis
import msgspec
import uvloop

_LOG_BYTES: Final = 16 << 20
_Words = list[bytes]
_Send = Callable[[bytes], None]


class _State:
    """A dictionary, and a log that overwrites its own beginning."""

    def __init__(self, directory: Path) -> None:
        self.values: dict[bytes, bytes] = {}
        self._log, self._offset = os.open(directory / "log", os.O_RDWR | os.O_CREAT), 0
        for _ in range(_LOG_BYTES // 4096):  # page by page, because Linux writes the pages of one call back together
            os.write(self._log, bytes(4096))
        os.fsync(self._log)

    def sync(self, data: bytes) -> None:
        if self._offset + len(data) > _LOG_BYTES:
            self._offset = 0
        self._offset += os.pwrite(self._log, data, self._offset)
        os.fdatasync(self._log)


class _Connection(asyncio.Protocol):
    """Receives commands in RESP."""

    def __init__(self, node: "_Leader | _Follower") -> None:
        self._node, self._reader = node, hiredis.Reader()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)

    def _send(self, data: bytes) -> None:
        if not self._transport.is_closing():
            self._transport.write(data)

    def data_received(self, data: bytes) -> None:
        self._reader.feed(data)
        while words := self._reader.gets():
            self._node.receive(words, self._send)


class _Follower:
    def __init__(self, state: _State) -> None:
        self._state = state

    def receive(self, words: _Words, send: _Send) -> None:
        if writes := msgspec.msgpack.decode(words[1]):
            self._state.sync(words[1])
        send(hiredis.pack_command((b"ACK", words[0])))  # type: ignore[arg-type]
        self._state.values.update(writes)


class _Leader:
    """One batch is in progress at a time, which makes batches as large as they can be."""

    def __init__(self, state: _State) -> None:
        self.followers: list[asyncio.Transport] = []
        self._state, self._number = state, 0
        self._waiting: list[tuple[_Words, _Send]] = []
        self._sent: list[tuple[_Words, _Send]] = []

    def receive(self, words: _Words, send: _Send) -> None:
        if words[0] != b"ACK":
            if not self._waiting and not self._sent:
                asyncio.get_running_loop().call_soon(self._replicate)
            self._waiting.append((words, send))
        elif int(words[1]) == self._number and self._sent:
            self._answer()

    def _replicate(self) -> None:
        self._sent, self._waiting, self._number = self._waiting, [], self._number + 1
        writes = [words[1:3] for words, _ in self._sent if words[0] == b"SET"]
        data = msgspec.msgpack.encode(writes)
        message = hiredis.pack_command((self._number, data))  # type: ignore[arg-type]
        for follower in self.followers:
            follower.write(message)
        if writes:
            self._state.sync(data)

    def _answer(self) -> None:
        values = self._state.values
        for words, send in self._sent:
            if words[0] == b"GET":
                send(b"$%d\r\n%b\r\n" % (len(value := values[words[1]]), value))
            elif words[0] == b"HELLO":
                send(b"%1\r\n+proto\r\n:3\r\n")
            else:
                values[words[1]] = words[-1]
                send(b"+OK\r\n")
        self._sent = []
        if self._waiting:
            asyncio.get_running_loop().call_soon(self._replicate)


async def _serve(directory: str, port: str, *follower_ports: str) -> None:
    loop, state = asyncio.get_running_loop(), _State(Path(directory))
    node = _Leader(state) if follower_ports else _Follower(state)
    for follower_port in follower_ports if isinstance(node, _Leader) else ():
        transport, _ = await loop.create_connection(lambda: _Connection(node), "127.0.0.1", int(follower_port))
        cast("_Leader", node).followers.append(transport)
    server = await loop.create_server(lambda: _Connection(node), "127.0.0.1", int(port), backlog=1024)
    await server.serve_forever()


if __name__ == "__main__":
    uvloop.run(_serve(*sys.argv[1:]))
