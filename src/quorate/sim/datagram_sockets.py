"""The UDP sockets that programs on a host create."""

import errno
import re
import socket
from collections import deque
from typing import Any, Final, NoReturn

from quorate.sim.datagrams import DATAGRAM_BYTES_MAX, OVERHEAD_BYTES
from quorate.sim.failures import Unsimulated
from quorate.sim.interfaces import DatagramPort
from quorate.sim.names import is_address, resolve
from quorate.sim.program_sockets import ProgramSocket
from quorate.sim.running import refusal
from quorate.sim.sockets import os_error

Address = tuple[str, int]

# Linux's default; datagrams that do not fit are lost.
INBOX_BYTES_MAX: Final = 208 << 10
_GROUP_ADDRESS: Final = re.compile(r"<broadcast>|(22[4-9]|23\d|255)(\.\d+){3}|ff[0-9a-f]{2}:.*", re.IGNORECASE)


class DatagramSocket(ProgramSocket):
    """A UDP socket of one process. It is bound by `bind`, or when it first connects or sends."""

    _port: DatagramPort | None = None
    _remote: Address | None = None

    def __init__(self, *args: Any, **keywords: Any) -> None:
        super().__init__(*args, **keywords)
        self._inbox: deque[tuple[bytes, Address]] = deque()
        self._inbox_bytes = 0

    @property
    def type(self) -> socket.SocketKind:
        """Return SOCK_DGRAM."""
        return socket.SOCK_DGRAM

    @property
    def proto(self) -> int:
        """Return the protocol's number."""
        return socket.IPPROTO_UDP

    # -- addresses ----------------------------------------------------------------------------------------------------

    def bind(self, address: Any, /) -> None:
        """Start to receive on a port."""
        host = self.incarnation.host
        if self._closed or self._port is not None:
            raise os_error(errno.EBADF if self._closed else errno.EINVAL)
        if host.world.find(address[0], host) is not host:
            raise os_error(errno.EADDRNOTAVAIL)
        self._port = host.bind_datagrams(self.incarnation, (host.ip, int(address[1])), self._arrive, self._refused)
        self._port.loop = None
        self._bound = self._port.local

    def _open_port(self) -> DatagramPort:
        if self._closed or self._port is None:
            self.bind(("", 0))
        assert self._port is not None, "just bound"
        return self._port

    def _address(self, address: Any) -> Address:
        """Resolve a name. An address of no host stays: programs connect to one to find their own."""
        host, name = self.incarnation.host, address[0]
        if _GROUP_ADDRESS.fullmatch(str(name)):
            raise refusal(Unsimulated(f"broadcast and multicast are not simulated: send to each host, not to {name}"))
        is_outside = is_address(name) and host.world.find(name, host) is None
        return name if is_outside else resolve(host, name).ip, int(address[1])

    def connect(self, address: Any, /) -> None:
        """Send to one address by default, and receive only from it."""
        self._remote = self._address(address)
        self._open_port()

    async def connect_without_blocking(self, address: Any) -> None:
        """Connect, which sends nothing."""
        self.connect(address)

    def getpeername(self) -> Address:
        """Return the address to which it is connected."""
        if self._remote is None:
            raise os_error(errno.ENOTCONN)
        return self._remote

    def _real_close(self) -> None:
        super()._real_close()
        if self._port is not None and self.incarnation.is_alive:
            self._port.close()

    def _unsupported(self, *_: Any) -> NoReturn:
        raise os_error(errno.EOPNOTSUPP)

    listen = accept = hand_over = hand_over_bound = _unsupported

    def hand_over_port(self) -> tuple[Address, Address | None, deque[tuple[bytes, Address]]]:
        """Release the port for a transport; return both addresses, and the datagrams that have arrived."""
        local = self._open_port().local
        self._real_close()
        self._port = None
        return local, self._remote, self._inbox

    # -- sending ------------------------------------------------------------------------------------------------------

    def is_writable(self) -> bool:
        """Return True: datagrams are not buffered."""
        return True

    def sendto(self, data: Any, *flags_and_address: Any) -> int:
        """Send one datagram; return its length."""
        port, payload = self._open_port(), bytes(data)
        self._raise_error()
        if len(payload) > DATAGRAM_BYTES_MAX:
            raise os_error(errno.EMSGSIZE)
        port.send(self._address(flags_and_address[-1]), payload)
        return len(payload)

    def send(self, data: Any, flags: int = 0, /) -> int:
        """Send one datagram to the connected address; return its length."""
        if self._remote is None:
            raise os_error(errno.EDESTADDRREQ)
        return self.sendto(data, self._remote)

    def sendall(self, data: Any, flags: int = 0, /) -> None:
        """Send one datagram, which may be empty."""
        self.send(data)

    async def send_all(self, data: bytes) -> None:
        """Send one datagram."""
        self.send(data)

    # -- receiving ----------------------------------------------------------------------------------------------------

    def _arrive(self, sender: Address, payload: bytes) -> None:
        if self._remote in {None, sender} and self._inbox_bytes < INBOX_BYTES_MAX:
            self._inbox.append((payload, sender))
            self._inbox_bytes += len(payload) + OVERHEAD_BYTES
            self._wake()

    def _refused(self, error: OSError) -> None:
        if self._remote is not None:
            self._error_number = error.errno or errno.EIO
            self._wake()

    def _raise_error(self) -> None:
        number, self._error_number = self._error_number, 0
        if number or self._closed:
            raise os_error(number or errno.EBADF)

    def is_readable(self) -> bool:
        """Return whether `recvfrom` would return at once."""
        return bool(self._inbox or self._error_number or self._closed)

    def recvfrom(self, byte_count: int, flags: int = 0, /) -> tuple[bytes, Address]:
        """Return the beginning of the next datagram, and its sender. The rest of it is lost."""
        if flags & ~socket.MSG_PEEK:
            raise refusal(Unsimulated(f"the only simulated flag of recv is MSG_PEEK, got {flags}"))
        self._block(self.is_readable)
        self._raise_error()
        payload, sender = self._inbox[0]
        if not flags:
            self._inbox.popleft()
            self._inbox_bytes -= len(payload) + OVERHEAD_BYTES
        return payload[:byte_count], sender

    def recvfrom_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> tuple[int, Address]:
        """Write the next datagram into a buffer; return the number of bytes and the sender."""
        data, sender = self.recvfrom(nbytes or len(buffer), flags)
        memoryview(buffer)[: len(data)] = data
        return len(data), sender

    def recv(self, byte_count: int, flags: int = 0, /) -> bytes:
        """Return the beginning of the next datagram."""
        return self.recvfrom(byte_count, flags)[0]

    async def receive(self, byte_count: int) -> bytes:
        """Return the beginning of the next datagram."""
        await self.until_readable()
        return self.recv(byte_count)
