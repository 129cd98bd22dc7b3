"""The sockets that programs on a host create: `socket.socket` without a real descriptor."""

import asyncio
import errno
import socket
from collections import deque
from collections.abc import Callable
from contextvars import copy_context
from functools import partialmethod
from typing import Any, Self

from quorate.sim.failures import Unsimulated
from quorate.sim.futures import settle
from quorate.sim.interfaces import HostLoop, HostProcess
from quorate.sim.listeners import Dial, connect
from quorate.sim.names import resolve
from quorate.sim.pipes import PipeEnd
from quorate.sim.running import refusal, running_incarnation
from quorate.sim.sockets import DESCRIPTOR_MIN, SimSocket, os_error


class ProgramSocket(socket.socket):
    """A TCP socket of one process. The constructor of the base class never runs, so no descriptor can leak.

    It can be used with blocking calls, with `select`, through the loop, or be handed over to a transport or server.
    """

    def __init__(
        self,
        family: int = -1,
        type: int = -1,  # noqa: A002  the signature of the base
        proto: int = -1,
        fileno: int | None = None,
    ) -> None:
        if fileno is not None or family not in {-1, socket.AF_INET, socket.AF_INET6}:
            raise refusal(Unsimulated("only AF_INET sockets are simulated, without descriptors; Unix sockets are not"))
        if type not in {-1, self.type}:
            raise refusal(Unsimulated(f"only SOCK_STREAM and SOCK_DGRAM sockets are simulated, got {type!r}"))
        incarnation = running_incarnation()
        assert incarnation is not None, "only a program on a host creates these sockets"
        self.incarnation = incarnation
        self._birth = incarnation.host.world.scheduler.birth()
        self._timeout: float | None = None
        self._bound: tuple[Any, int] | None = None
        self._stream: SimSocket | None = None
        # Attributes that the base class's context manager and `repr` read.
        self._closed = False
        # Number of files from `makefile` that keep the connection open.
        self._io_refs = 0
        self._descriptor = incarnation.add_descriptor(self)
        # The attempt to connect, unless the loop makes it.
        self._dial: asyncio.Future[SimSocket] | None = None
        self._error_number = 0
        self._is_reading_shut = False
        self._is_listening = False
        self._waiters: list[asyncio.Future[None]] = []
        self._arrived: deque[SimSocket] = deque()

    def __new__(cls, *_: Any, **__: Any) -> Self:
        """Create the object without a call to the operating system."""
        base: Any = socket.socket.__base__
        return base.__new__(cls)  # type: ignore[no-any-return]

    def __hash__(self) -> int:
        return self._birth

    def __eq__(self, other: object) -> bool:
        return self is other

    def __repr__(self) -> str:
        return f"<ProgramSocket {self._birth} of {self.incarnation.host.name}>"

    # -- methods for the program --------------------------------------------------------------------------------------

    @property
    def family(self) -> socket.AddressFamily:
        """Return AF_INET."""
        return socket.AF_INET

    @property
    def type(self) -> socket.SocketKind:
        """Return SOCK_STREAM."""
        return socket.SOCK_STREAM

    @property
    def proto(self) -> int:
        """Return the protocol's number."""
        return socket.IPPROTO_TCP

    def fileno(self) -> int:
        """Return a descriptor that is valid only in this process; -1 once it is closed."""
        return self._descriptor

    def set_inheritable(self, inheritable: bool) -> None:  # noqa: FBT001  the signature of the base
        """Do nothing: there are no child processes."""

    def setblocking(self, flag: bool, /) -> None:  # noqa: FBT001  the signature of the base
        """Set whether calls may block."""
        self._timeout = None if flag else 0.0

    def settimeout(self, value: float | None, /) -> None:
        """Set how long calls may block."""
        self._timeout = value

    def gettimeout(self) -> float | None:
        """Return the timeout."""
        return self._timeout

    def getblocking(self) -> bool:
        """Return whether calls may block."""
        return self._timeout != 0.0

    def setsockopt(self, *_: Any) -> None:
        """Accept and ignore any option."""

    def getsockopt(self, level: int, option: int, *_: Any) -> int:  # type: ignore[override]
        """Return the error of the attempt to connect, and 0 for other options."""
        return self._error_number if (level, option) == (socket.SOL_SOCKET, socket.SO_ERROR) else 0

    def getsockname(self) -> tuple[str, int]:
        """Return the local address."""
        if self._stream is not None:
            return self._stream.local
        return (self.incarnation.host.ip, self._bound[1]) if self._bound else ("0.0.0.0", 0)

    def getpeername(self) -> tuple[str, int]:
        """Return the remote address."""
        return self._connected().remote

    def bind(self, address: Any, /) -> None:
        """Set the local address; the port is bound when listening begins."""
        host, port = self.incarnation.host, int(address[1])
        if address[0] not in {"", "0.0.0.0", "::"} and host.world.find(address[0], host) is not host:
            raise os_error(errno.EADDRNOTAVAIL)
        if port in host.listeners:
            raise os_error(errno.EADDRINUSE)
        self._bound = (address[0] or None, port or host.ephemeral_port())

    def listen(self, backlog: int = 128, /) -> None:
        """Start to accept connections."""
        if not self._is_listening:
            if self._bound is None:
                self.bind(("", 0))
            assert self._bound is not None, "just bound"
            self.incarnation.host.bind_listener(self._bound[1], _Doorman(self))
            self._is_listening = True

    def shutdown(self, how: int, /) -> None:
        """Send FIN, unless only the reading side is closed."""
        self._is_reading_shut |= how != socket.SHUT_WR
        if how != socket.SHUT_RD:
            self._connected().shut_writing()

    def _real_close(self) -> None:
        """Close the socket; the base class calls this when its files are also closed."""
        self.incarnation.descriptors.pop(self._descriptor, None)
        self._descriptor = -1
        if self._dial is not None:
            self._dial.cancel()
        while self._arrived:
            self._arrived.popleft().close()
        self._stop_listening()
        if self._stream is not None:
            self.incarnation.sockets.pop(self._stream, None)
            self._stream.close()

    def detach(self) -> int:
        """Release the socket without closing it; there is no descriptor to return."""
        self._stream = None
        return -1

    def _refuse(self, *_: Any, **__: Any) -> Any:
        raise refusal(
            Unsimulated("this socket call is not simulated: use send or recv; for UDP also sendto or recvfrom")
        )

    recvfrom = recvfrom_into = sendto = dup = recvmsg = recvmsg_into = sendmsg = _refuse
    sendfile = vars(socket.socket)["_sendfile_use_send"]

    # -- calls that may block -----------------------------------------------------------------------------------------

    def is_readable(self) -> bool:
        """Return whether `recv` or `accept` would return at once."""
        stream = self._stream
        if stream is None:
            return bool(self._arrived or self._error_number or self._closed)
        return bool(stream.inbox or stream.is_fin_received or stream.error or self._is_reading_shut)

    def is_writable(self) -> bool:
        """Return whether `send` would return at once."""
        stream = self._stream
        if stream is None:
            return bool(self._error_number or self._closed)
        return bool(stream.error) or stream.flight_bytes < stream.links.tcp.window_bytes

    def _block(self, condition: Callable[[], bool], error_number: int = errno.EAGAIN) -> None:
        if self._descriptor < 0:
            raise os_error(errno.EBADF)
        if not self.incarnation.threads.block(condition, self._timeout):
            raise TimeoutError("timed out") if self._timeout else os_error(error_number)

    def connect(self, address: Any, /) -> None:
        """Connect to a host of this world."""
        dial = self._dial = self.incarnation.loop.create_future()

        def finish(set_result: Callable[..., None], *args: Any) -> None:
            set_result(*args)
            try:
                self.connected(dial.result())
            except OSError as error:
                self._error_number = error.errno or errno.EIO

        self._error_number = 0
        Dial(self.incarnation, resolve(self.incarnation.host, address[0]), int(address[1]), dial, finish)
        self._block(dial.done, errno.EINPROGRESS)
        if self._stream is None:
            raise os_error(self._error_number or errno.EBADF)

    def connect_ex(self, address: Any, /) -> int:
        """Connect; return the number of the error, or 0."""
        try:
            self.connect(address)
        except OSError as error:
            return error.errno or errno.EAGAIN
        return 0

    def accept(self) -> tuple["ProgramSocket", tuple[str, int]]:
        """Return the next connection and its remote address."""
        while not self._arrived:
            self._block(self.is_readable)
        taken = ProgramSocket()
        taken.connected(self._arrived.popleft())
        return taken, taken.getpeername()

    def recv(self, byte_count: int, flags: int = 0, /) -> bytes:
        """Return received data; empty at the end."""
        if flags & ~socket.MSG_PEEK:
            raise refusal(Unsimulated(f"the only simulated flag of recv is MSG_PEEK, got {flags}"))
        stream = self._connected()
        self._block(self.is_readable)
        if stream.error is not None and not (stream.inbox or stream.is_fin_received):
            raise stream.error
        return b"".join(stream.inbox)[:byte_count] if flags else stream.read(byte_count)

    def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        """Write received data into a buffer; return the number of bytes."""
        data = self.recv(nbytes or len(buffer), flags)
        memoryview(buffer)[: len(data)] = data
        return len(data)

    def send(self, data: Any, flags: int = 0, /) -> int:
        """Send as much as fits; return the number of bytes."""
        stream = self._connected()
        self._block(self.is_writable)
        return stream.send(bytes(data)) if data else 0

    def sendall(self, data: Any, flags: int = 0, /) -> None:
        """Send all data."""
        rest = bytes(data)
        while rest:
            rest = rest[self.send(rest) :]

    # -- methods for the loop -----------------------------------------------------------------------------------------

    def _connected(self) -> SimSocket:
        if self._stream is None:
            raise os_error(errno.EBADF if self._closed else errno.ENOTCONN)
        return self._stream

    async def connect_without_blocking(self, address: Any) -> None:
        """Connect to a host of this world."""
        loop: Any = asyncio.get_running_loop()
        self.connected(await connect(loop, address[0], int(address[1])))

    def connected(self, stream: SimSocket) -> None:
        """Store the connection that the loop made."""
        if self._closed:
            stream.close()
            raise os_error(errno.EBADF)
        self._stream = stream
        stream.owner = self

    def hand_over(self) -> SimSocket:
        """Pass the connection to a transport."""
        stream = self._connected()
        self._stream = None
        self.incarnation.descriptors.pop(self._descriptor, None)
        return stream

    def hand_over_bound(self) -> tuple[Any, int, deque[SimSocket]]:
        """Pass the bound address and the waiting connections to a server."""
        if self._bound is None:
            raise os_error(errno.EINVAL)
        self._stop_listening()
        arrived, self._arrived = self._arrived, deque()
        return *self._bound, arrived

    def _stop_listening(self) -> None:
        if self._is_listening and self.incarnation.is_alive:
            self._is_listening = False
            self.incarnation.host.listeners.pop(self._bound[1] if self._bound else 0, None)

    def hold(self, stream: SimSocket) -> None:
        """Keep a new connection until the program accepts it."""
        self._arrived.append(stream)
        self._wake()

    async def accept_one(self) -> tuple["ProgramSocket", tuple[str, int]]:
        """Return the next connection and its remote address."""
        while not self._arrived:
            await self._wait()
        taken, remote = self.accept()
        taken.settimeout(0.0)
        return taken, remote

    async def receive(self, byte_count: int) -> bytes:
        """Return received data; empty at the end."""
        stream = self._connected()
        while not (stream.inbox or stream.is_fin_received):
            if stream.error is not None:
                raise stream.error
            await self._wait()
        return stream.read(byte_count)

    async def send_all(self, data: bytes) -> None:
        """Send all data, waiting for room in the window."""
        stream = self._connected()
        while data:
            data = data[stream.send(data) :]
            if data:
                await self._wait()

    async def until_readable(self) -> None:
        """Wait until `recv` would return at once."""
        while not self.is_readable():
            await self._wait()

    async def _wait(self) -> None:
        waiter = asyncio.get_running_loop().create_future()
        self._waiters.append(waiter)
        await waiter

    def _wake(self) -> None:
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            settle(waiter)

    # Called by the kernel's side when data arrives and when there is room to send.
    wake_reader = wake_writer = _wake


class _Doorman:
    """Accepts the connections of a listening socket, whose own `accept` is the blocking call."""

    def __init__(self, sock: ProgramSocket) -> None:
        self._sock = sock

    def accept(self, sock: SimSocket) -> None:
        """Keep a connection until the program accepts it."""
        self._sock.hold(sock)


def own_socket(sock: Any) -> ProgramSocket:
    """Return a simulated socket; raise ValueError for a real one."""
    if not isinstance(sock, ProgramSocket):
        raise ValueError(f"{sock!r} was created outside the simulation and cannot be used in it")  # noqa: TRY004  as asyncio says it
    return sock


def descriptor_of(file: Any) -> int:
    """Return a descriptor, or that of an object."""
    return file if isinstance(file, int) else int(file.fileno())


def socket_of(incarnation: HostProcess, file: Any) -> ProgramSocket | PipeEnd:
    """Return the socket or pipe for which a program wants to wait."""
    if descriptor_of(file) < 0:
        raise ValueError("file descriptor cannot be a negative integer")
    found = incarnation.descriptors.get(descriptor_of(file))
    if not isinstance(found, ProgramSocket | PipeEnd):
        raise refusal(Unsimulated(f"a host can wait only for its own open sockets and pipes, got {file!r}"))
    return found


class SocketCalls:
    """The methods of asyncio's interface for sockets that the program created."""

    def __init__(self, loop: HostLoop) -> None:
        self._loop = loop
        # (Descriptor, condition) → its callback in `Scheduler.watches`.
        self._watches: dict[tuple[int, str], Callable[[], None]] = {}

    def _watch(self, condition: str, fd: Any, callback: Callable[..., object], *args: Any) -> None:
        """Call back whenever a method of the socket returns True."""
        threads, key, context = self._loop.incarnation.threads, (descriptor_of(fd), condition), copy_context()
        if key[0] < DESCRIPTOR_MIN:
            # The error of asyncio's base class, which libraries catch.
            raise NotImplementedError("real descriptors are not simulated: use asyncio's transports")
        sock = socket_of(threads.incarnation, fd)
        watch = (threads.gate, lambda: sock.fileno() >= 0 and getattr(sock, condition)())

        def wake() -> None:
            del threads.scheduler.watches[wake]
            self._loop.call_soon(run, context=context)

        def run() -> None:
            if self._watches.get(key) is wake:
                callback(*args)
            if self._watches.get(key) is wake:
                threads.scheduler.watches[wake] = watch

        self._unwatch(condition, fd)
        self._watches[key] = wake
        threads.scheduler.watches[wake] = watch

    def _unwatch(self, condition: str, fd: Any) -> bool:
        wake = self._watches.pop((descriptor_of(fd), condition), None)
        if wake is not None:
            self._loop.incarnation.threads.scheduler.watches.pop(wake, None)
        return wake is not None

    add_reader, remove_reader = partialmethod(_watch, "is_readable"), partialmethod(_unwatch, "is_readable")
    add_writer, remove_writer = partialmethod(_watch, "is_writable"), partialmethod(_unwatch, "is_writable")

    async def sock_connect(self, sock: Any, address: Any) -> None:
        """Connect a socket."""
        await own_socket(sock).connect_without_blocking(address)

    async def sock_accept(self, sock: Any) -> tuple[Any, tuple[str, int]]:
        """Accept the next connection of a listening socket."""
        return await own_socket(sock).accept_one()

    async def sock_recv(self, sock: Any, nbytes: int) -> bytes:
        """Return received data, at least one byte; empty at the end."""
        return await own_socket(sock).receive(nbytes)

    async def sock_recv_into(self, sock: Any, buf: Any) -> int:
        """Write received data into a buffer; return the number of bytes."""
        data = await own_socket(sock).receive(len(buf))
        memoryview(buf)[: len(data)] = data
        return len(data)

    async def sock_sendall(self, sock: Any, data: Any) -> None:
        """Send all data."""
        await own_socket(sock).send_all(bytes(data))

    async def sock_sendto(self, sock: Any, data: Any, address: Any) -> Any:
        """Send one datagram; return its length."""
        return own_socket(sock).sendto(data, address)

    async def sock_recvfrom(self, sock: Any, bufsize: int) -> Any:
        """Return the next datagram and its sender."""
        await own_socket(sock).until_readable()
        return sock.recvfrom(bufsize)

    async def sock_recvfrom_into(self, sock: Any, buf: Any, nbytes: int = 0) -> Any:
        """Write the next datagram into a buffer; return the number of bytes and the sender."""
        await own_socket(sock).until_readable()
        return sock.recvfrom_into(buf, nbytes)
