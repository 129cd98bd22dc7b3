"""A running Redis or Valkey as the source of an import.

It is read as a replica reads it: a snapshot, and then the commands that change it. Both go to temporary files as fast
as they arrive, because the server drops a replica for which it has to buffer too much.

Source: Redis documentation, "Redis replication" and "PSYNC".
"""

import asyncio
import contextlib
import os
import ssl
import tempfile
from collections import deque
from collections.abc import Iterator
from typing import Any, BinaryIO, Final, NamedTuple

from quorate.base.env import Address
from quorate.client import encode_request
from quorate.kernel.errors import Refused, Unreachable
from quorate.node.transfer.pieces import Name
from quorate.node.transfer.rdb_files import RdbWriter
from quorate.node.transfer.report import Report
from quorate.node.transfer.scratch import Names

# A server that prepares a snapshot, or has no changes, sends something every few seconds.
_SILENCE_S: Final = 120.0
_CHUNK_BYTES: Final = 1 << 18
_SEGMENT_BYTES: Final = 64 << 20
_DUMPED_COUNT: Final = 100


class Login(NamedTuple):
    """How to connect to a source."""

    address: Address
    user: str = ""
    password: str = ""
    tls: ssl.SSLContext | None = None

    @property
    def title(self) -> str:
        """Its name in messages."""
        return f"the source at {self.address}"


class Link:
    """A connection in RESP2. Its methods raise Unreachable, and Refused for an error reply."""

    def __init__(self, login: Login, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.login, self._reader, self._writer = login, reader, writer

    @classmethod
    async def open(cls, login: Login) -> "Link":
        """Connect and log in."""
        with _translated(login):
            async with asyncio.timeout(30):
                link = cls(login, *await asyncio.open_connection(*login.address, ssl=login.tls, limit=_CHUNK_BYTES))
        with contextlib.ExitStack() as failed:
            failed.callback(link.close)
            if login.user or login.password:
                await link.ask(b"AUTH", *([login.user.encode()] if login.user else []), login.password.encode())
            await link.ask(b"PING")
            failed.pop_all()
        return link

    def close(self) -> None:
        """Close the connection."""
        self._writer.transport.abort()

    def send(self, *args: bytes) -> None:
        """Send a request."""
        self._writer.write(encode_request(args))

    async def ask(self, *args: bytes) -> Any:
        """Send a request and return its reply."""
        self.send(*args)
        reply = await self.reply()
        if isinstance(reply, Refused):
            raise Refused(f"{self.login.title} refused {args[0].decode()}: {reply}")
        return reply

    async def line(self) -> bytes:
        """Return the next line that is not empty."""
        line = b""
        while not line:
            with _translated(self.login):
                async with asyncio.timeout(_SILENCE_S):
                    line = (await self._reader.readuntil(b"\n")).strip()
        return line

    async def some(self, size_bytes: int = _CHUNK_BYTES) -> bytes:
        """Return between one and this many bytes."""
        with _translated(self.login):
            async with asyncio.timeout(_SILENCE_S):
                if data := await self._reader.read(size_bytes):
                    return data
            raise EOFError

    async def reply(self) -> Any:
        """Return the next reply; an error is returned too."""
        line = await self.line()
        if line[:1] in b"+-":
            return line[1:] if line[:1] == b"+" else Refused(line[1:].decode(errors="replace"))
        if line[:1] not in b":$*" or not line[1:].lstrip(b"-").isdigit():
            raise Unreachable(f"{self.login.title} does not answer as Redis does")
        number = int(line[1:])
        if line[:1] == b":" or number < 0:
            return number if line[:1] == b":" else None
        if line[:1] == b"*":
            return [await self.reply() for _ in range(number)]
        data = bytearray()
        while len(data) < number + 2:
            data += await self.some(number + 2 - len(data))
        return bytes(memoryview(data)[:-2])

    async def info(self, section: bytes) -> dict[bytes, bytes]:
        """Return a section of INFO."""
        return parse_info(await self.ask(b"INFO", section))


def parse_info(text: bytes) -> dict[bytes, bytes]:
    """Return the fields in a reply to INFO."""
    return dict(line.partition(b":")[::2] for line in text.splitlines())


@contextlib.contextmanager
def _translated(login: Login) -> Iterator[None]:
    try:
        yield
    except TimeoutError as cause:
        raise Unreachable(f"{login.title} does not answer") from cause
    except (EOFError, ConnectionResetError, asyncio.LimitOverrunError) as cause:
        hint = "" if login.tls else " (if it needs TLS, use rediss://)"
        raise Unreachable(f"{login.title} closed the connection{hint}") from cause
    except OSError as cause:
        raise Unreachable(f"cannot reach {login.title}: {cause}") from cause


class Position(NamedTuple):
    """A place in the commands that a server sends to its replicas."""

    history: bytes
    offset: int


async def receive_snapshot(link: Link, file: BinaryIO, report: Report, *, follows: bool) -> Position:
    """Write a snapshot to an empty file; return its position. Raise Refused if the server has no replicas."""
    for option in [(b"capa", b"eof", b"capa", b"psync2"), *([] if follows else [(b"rdb-only", b"1")])]:
        with contextlib.suppress(Refused):  # older servers do without
            await link.ask(b"REPLCONF", *option)
    words = (await link.ask(b"PSYNC", b"?", b"-1")).split()
    if len(words) != 3 or not words[2].isdigit() or (header := await link.line())[:1] != b"$":
        raise Refused(f"{link.login.title} did not send a snapshot")
    # Either the length is known, or the snapshot ends with a mark. Commands follow a mark only after an answer.
    mark = header[5:] if header.startswith(b"$EOF:") else b""
    size_bytes, tail = None if mark else int(header[1:]), b""
    while tail != mark if size_bytes is None else file.tell() < size_bytes:
        data = await link.some(_CHUNK_BYTES if size_bytes is None else min(_CHUNK_BYTES, size_bytes - file.tell()))
        file.write(data)
        tail = (tail + data[-len(mark) :])[-len(mark) :] if mark else b""
        report.progress("receiving", file.tell(), None if size_bytes is None else file.tell() / size_bytes, "bytes")
    file.truncate(file.tell() - len(mark))
    return Position(words[1], int(words[2]))


async def dump_keys(link: Link, db: int, keys: list[bytes], writer: RdbWriter, *, is_placed: bool = False) -> list[int]:
    """Write those of some keys that exist. If `is_placed`, return the offset at which each was read."""
    await link.ask(b"SELECT", b"%d" % db)
    commands = [b"TIME", b"PTTL", b"DUMP", *([b"INFO"] if is_placed else [])]
    for key in keys:
        link.send(b"MULTI")
        for command in commands:
            link.send(command, *{b"TIME": [], b"INFO": [b"replication"]}.get(command, [key]))
        link.send(b"EXEC")
    offsets = []
    for key in keys:
        replies = [await link.reply() for _ in range(len(commands) + 2)]
        for reply in replies + (replies[-1] if isinstance(replies[-1], list) else []):
            if isinstance(reply, Refused):
                raise Refused(f"{link.login.title} refused to dump {Name(db, key)}: {reply}")
        (time_s, time_us), left_ms, payload, *info = replies[-1]
        if payload is not None:
            writer.add_dumped(
                db, key, 0 if left_ms < 0 else 1000 * int(time_s) + int(time_us) // 1000 + left_ms, payload
            )
        offsets += [int(parse_info(text)[b"master_repl_offset"]) for text in info]
    return offsets


async def scan_into(link: Link, file: BinaryIO, report: Report, databases: dict[int, int]) -> None:
    """Write all keys to an empty file, each as it is when SCAN finds it."""
    writer = RdbWriter(file)
    used = [int(field[2:]) for field in await link.info(b"keyspace") if field.startswith(b"db")]
    with Names() as seen:
        for db in used:
            cursor = None if not databases or db in databases else b"0"
            while cursor != b"0":
                await link.ask(b"SELECT", b"%d" % db)
                cursor, keys = await link.ask(b"SCAN", cursor or b"0", b"COUNT", b"%d" % _DUMPED_COUNT)
                await dump_keys(link, db, [key for key in keys if seen.add(Name(db, key))], writer)
                report.progress("receiving", len(seen))
    writer.finish()


class Backlog:
    """A queue of bytes in temporary files, which are removed as they are read."""

    def __init__(self) -> None:
        self._files: deque[BinaryIO] = deque()
        self._read_offset = 0

    def append(self, data: bytes) -> None:
        """Add bytes at the end."""
        if not self._files or self._files[-1].seek(0, os.SEEK_END) >= _SEGMENT_BYTES:
            self._files.append(tempfile.TemporaryFile())  # noqa: SIM115
        self._files[-1].write(data)

    def take(self) -> bytes:
        """Remove and return some bytes; none if there are none."""
        while self._files:
            self._files[0].seek(self._read_offset)
            if (data := self._files[0].read(_CHUNK_BYTES)) or len(self._files) == 1:
                self._read_offset += len(data)
                return data
            self._files.popleft().close()
            self._read_offset = 0
        return b""

    def close(self) -> None:
        """Remove the files."""
        while self._files:
            self._files.pop().close()


class Changes:
    """The commands after a snapshot. `receive` must run as a task."""

    def __init__(self, link: Link, position: Position) -> None:
        self._link = link
        self._history, self.received_offset = position
        # The server is told this offset, so WAIT there waits for the target.
        self.applied_offset = position.offset
        self.backlog = Backlog()

    async def receive(self) -> None:
        """Receive forever. After a lost connection continue once, if the server still has the missed commands."""
        acknowledgements = asyncio.create_task(self._acknowledge())
        try:
            while True:
                try:
                    data = await self._link.some()
                except Unreachable:
                    await self._continue()
                    continue
                self.backlog.append(data)
                self.received_offset += len(data)
        finally:
            acknowledgements.cancel()
            self._link.close()

    async def _acknowledge(self) -> None:
        while True:
            self._link.send(b"REPLCONF", b"ACK", b"%d" % self.applied_offset)
            await asyncio.sleep(0.2)

    async def _continue(self) -> None:
        await asyncio.sleep(0.2)
        with contextlib.ExitStack() as failed:
            link = await Link.open(self._link.login)
            failed.callback(link.close)
            await link.ask(b"REPLCONF", b"capa", b"psync2")
            words = (await link.ask(b"PSYNC", self._history, b"%d" % (self.received_offset + 1))).split()
            if words[0] != b"CONTINUE":
                raise Unreachable(f"the connection to {link.login.title} was lost, and changes with it")
            failed.pop_all()
        self._link.close()
        self._link, self._history = link, words[1] if words[1:] else self._history
