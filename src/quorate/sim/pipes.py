"""Pipes within one process, as `os.pipe` creates them."""

import asyncio
import errno
import io
import os
import stat
from asyncio import unix_events
from collections.abc import Callable
from typing import Any, Final

from quorate.sim.interfaces import HostLoop, HostProcess
from quorate.sim.sockets import os_error

# As on Linux: the capacity, and the longest write that is never split.
PIPE_BYTES: Final = 64 << 10
ATOMIC_BYTES_MAX: Final = 4 << 10


class PipeEnd(io.RawIOBase):
    """One end of a pipe. As in `io.FileIO`, a call that may not block returns None instead."""

    other: "PipeEnd"

    def __init__(self, incarnation: HostProcess, content: bytearray, *, is_reader: bool) -> None:
        super().__init__()
        self.name = incarnation.add_descriptor(self)
        self.is_blocking = True
        # Its transport, which must not be finalized when the process ends.
        self.owner: object = None
        self._incarnation = incarnation
        self._content = content
        self._is_reader = is_reader

    def fileno(self) -> int:
        """Return a descriptor that is valid only in this process; -1 once it is closed."""
        return -1 if self.closed else self.name

    def readable(self) -> bool:
        """Return whether this is the end for reading."""
        return self._is_reader

    def writable(self) -> bool:
        """Return whether this is the end for writing."""
        return not self._is_reader

    def is_readable(self) -> bool:
        """Return whether `select` reports this end as readable. It does so for both ends if the other is closed."""
        return self.other.closed or (self._is_reader and bool(self._content))

    def is_writable(self) -> bool:
        """Return whether `write` would return at once."""
        return not self._is_reader and (self.other.closed or len(self._content) + ATOMIC_BYTES_MAX <= PIPE_BYTES)

    def state(self) -> os.stat_result:
        """Return the result of `os.fstat`."""
        return os.stat_result((stat.S_IFIFO | 0o600, *[0] * 9))

    def _wait(self, condition: Callable[[], bool], *, is_allowed: bool) -> bool:
        if self.closed or not is_allowed:
            raise os_error(errno.EBADF)
        return self._incarnation.threads.block(condition, None if self.is_blocking else 0)

    def readinto(self, buffer: Any, /) -> int | None:
        """Take what has been written; nothing at the end."""
        view = memoryview(buffer).cast("B")
        if not self._wait(lambda: not view or self.is_readable(), is_allowed=self._is_reader):
            return None
        count = min(len(view), len(self._content))
        view[:count] = self._content[:count]
        del self._content[:count]
        return count

    def write(self, buffer: Any, /) -> int | None:
        """Write all data, or as much as fits if this end may not block."""
        data, count = bytes(buffer), 0
        # A dead process raises nothing: this may be a garbage-collected buffer that is flushed.
        if not self._incarnation.is_alive:
            return len(data)
        while count < len(data):
            if not self._wait(self.is_writable, is_allowed=not self._is_reader):
                return count or None
            if self.other.closed:
                raise os_error(errno.EPIPE)
            part = data[count : count + PIPE_BYTES - len(self._content)]
            self._content += part
            count += len(part)
        return count

    def close(self) -> None:
        """Close this end and release its descriptor."""
        self._incarnation.descriptors.pop(self.name, None)
        super().close()


def make_pipe(incarnation: HostProcess, flags: int = 0) -> tuple[int, int]:
    """Return the descriptors for reading and writing."""
    content = bytearray()
    reader, writer = (PipeEnd(incarnation, content, is_reader=is_reader) for is_reader in (True, False))
    reader.other, writer.other = writer, reader
    reader.is_blocking = writer.is_blocking = not flags & os.O_NONBLOCK
    return reader.name, writer.name


class PipeCalls:
    """The methods of asyncio's interface for pipes. The transports are asyncio's own."""

    def __init__(self, loop: HostLoop) -> None:
        self._loop = loop

    async def connect_read_pipe(self, protocol_factory: Callable[[], Any], pipe: Any) -> tuple[Any, Any]:
        """Pass what arrives in a pipe to a protocol."""
        return await self._connect("_UnixReadPipeTransport", protocol_factory, pipe)

    async def connect_write_pipe(self, protocol_factory: Callable[[], Any], pipe: Any) -> tuple[Any, Any]:
        """Return a transport that writes to a pipe, and its protocol."""
        return await self._connect("_UnixWritePipeTransport", protocol_factory, pipe)

    async def _connect(self, kind: str, protocol_factory: Callable[[], Any], pipe: Any) -> tuple[Any, Any]:
        end = self._loop.incarnation.descriptors.get(pipe.fileno())
        if not isinstance(end, PipeEnd):
            # The error of asyncio's base class, which libraries catch.
            raise NotImplementedError(f"only pipes from os.pipe on the same host are simulated, got {pipe!r}")
        protocol, waiter = protocol_factory(), self._loop.create_future()
        transport: asyncio.BaseTransport = getattr(unix_events, kind)(self._loop, pipe, protocol, waiter)
        end.owner = transport
        try:
            await waiter
        except BaseException:
            transport.close()
            raise
        return transport, protocol
