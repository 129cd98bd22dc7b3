"""The Env of one process on a simulated host. Every call first checks that the process still exists."""

import asyncio
import errno
import ssl
from collections.abc import Callable

from quorate.base.env import Address, Endpoint, Env, File, Listener, Timer
from quorate.kernel import Duration, Instant
from quorate.sim.datagrams import DATAGRAM_BYTES_MAX
from quorate.sim.disk import Inode
from quorate.sim.futures import settle
from quorate.sim.interfaces import DatagramPort, HostProcess


class SimClock:
    """The clocks of one host, for one process."""

    def __init__(self, incarnation: HostProcess) -> None:
        self._incarnation = incarnation
        self._host = incarnation.host
        self._loop = incarnation.loop
        self._scheduler = incarnation.host.world.scheduler

    def now(self) -> Instant:
        """Return monotonic time in nanoseconds."""
        # Servers read this clock several times in each step, so it calls neither `Host.departs_at` nor `Instant`.
        true = self._scheduler.now
        running = self._host.incarnation
        if running is not None and running.busy_until > true:
            true = running.busy_until
        return self._host.time.local(true)  # type: ignore[return-value]

    def wall_ns(self) -> int:
        """Return nanoseconds since 1970 by this host's wall clock."""
        return self.now() + self._host.time.wall_offset_ns

    def call_after(self, after: Duration, callback: Callable[[], None]) -> Timer:
        """Call back exactly after this duration by `now`, or later if the host is stalled."""
        self._incarnation.check()
        return self._loop.call_at_ns(self.now() + max(0, after), callback)

    def call_soon(self, callback: Callable[[], None]) -> None:
        """Call back after the callbacks that are already due."""
        self._loop.call_soon(callback)


class SimEndpoint:
    """One open datagram socket."""

    def __init__(self, socket: DatagramPort, name: str) -> None:
        self._socket = socket
        self._name = name

    @property
    def address(self) -> Address:
        """The bound address, with the actual port."""
        return Address(self._name, self._socket.local[1])

    def send(self, to: Address, payload: bytes) -> None:
        """Send without waiting."""
        assert len(payload) <= DATAGRAM_BYTES_MAX, "a datagram has at most 65,507 bytes"
        self._socket.send((to.host, to.port), payload)

    def close(self) -> None:
        """Stop receiving."""
        self._socket.close()


class SimNetwork:
    """Unreliable datagrams of one process."""

    def __init__(self, incarnation: HostProcess) -> None:
        self._incarnation = incarnation

    async def listen(self, address: Address, receiver: Callable[[Address, bytes], None]) -> Endpoint:
        """Receive datagrams sent to an address."""
        self._incarnation.check()
        host = self._incarnation.host
        _check_own(self._incarnation, address)

        def received(sender: tuple[str, int], payload: bytes) -> None:
            receiver(Address(*sender), payload)

        return SimEndpoint(host.bind_datagrams(self._incarnation, (host.ip, address.port), received), address.host)


class SimListener:
    """An open listening socket."""

    def __init__(self, server: asyncio.Server, name: str) -> None:
        self._server = server
        self._port = server.sockets[0].getsockname()[1]
        self._name = name

    @property
    def address(self) -> Address:
        """The bound address, with the actual port."""
        return Address(self._name, self._port)

    def close(self) -> None:
        """Stop accepting."""
        self._server.close()


class SimStreams:
    """Reliable byte streams of one process."""

    def __init__(self, incarnation: HostProcess) -> None:
        self._incarnation = incarnation

    async def connect(
        self, address: Address, factory: Callable[[], asyncio.Protocol], *, tls: ssl.SSLContext | None = None
    ) -> asyncio.Transport:
        """Open a connection; raise OSError if it is refused, the host is unreachable or the attempt times out."""
        self._incarnation.check()
        transport, _ = await self._incarnation.loop.create_connection(factory, address.host, address.port, ssl=tls)
        assert isinstance(transport, asyncio.Transport), "both kinds of connection are transports"
        return transport

    async def listen(
        self, address: Address, factory: Callable[[], asyncio.Protocol], *, tls: ssl.SSLContext | None = None
    ) -> Listener:
        """Accept connections; raise OSError if the address cannot be bound."""
        self._incarnation.check()
        _check_own(self._incarnation, address)
        server = await self._incarnation.loop.create_server(factory, address.host, address.port, ssl=tls)
        return SimListener(server, address.host)


class SimFile:
    """One open file."""

    def __init__(self, incarnation: HostProcess, name: str, inode: Inode) -> None:
        self.name = name
        self._incarnation = incarnation
        self._disk = incarnation.host.disk
        self._inode = inode

    def size_bytes(self) -> int:
        """Return the current length."""
        return len(self._inode.cache)

    def read(self, offset: int, byte_count: int) -> bytes:
        """Return at most this many bytes. Raise DiskError."""
        self._incarnation.check()
        return self._disk.read(self.name, self._inode, offset, byte_count)

    def write(self, offset: int, data: bytes) -> None:
        """Write at an offset. Raise DiskFull."""
        self._incarnation.check()
        self._disk.write(self.name, self._inode, offset, data)

    def truncate(self, size_bytes: int) -> None:
        """Truncate the file."""
        self._incarnation.check()
        self._disk.truncate(self._inode, size_bytes)

    async def sync(self) -> None:
        """Make content and length durable; takes a seeded time. Raise SyncFailed."""
        self._incarnation.check()
        host = self._incarnation.host
        done = self._incarnation.loop.create_future()
        snapshot = self._disk.snapshot(self._inode)
        delay = self._disk.sync_delay(host.world.scheduler.now)
        host.world.scheduler.at(
            host.departs_at() + delay, host.kernel_gate, self._finish, snapshot, done, host.power_count
        )
        await done

    def _finish(
        self, snapshot: tuple[int, int, dict[int, bytes]], done: "asyncio.Future[None]", power_count: int
    ) -> None:
        # After a power cut these writes are lost. After a crash they reach the disk, but no caller gets the result.
        host = self._incarnation.host
        if not host.is_up or host.power_count != power_count:
            return
        try:
            self._disk.finish_sync(self.name, self._inode, snapshot)
        except Exception as error:  # noqa: BLE001  passed to the awaiting task
            self._incarnation.enter(settle, done, None, error)
        else:
            self._incarnation.enter(settle, done)

    def sync_now(self) -> None:
        """Make content and length durable, stalling the host for a seeded time. Raise SyncFailed."""
        self._incarnation.check()
        self._incarnation.stall(self._disk.sync_delay(self._incarnation.host.world.scheduler.now))
        self._disk.finish_sync(self.name, self._inode, self._disk.snapshot(self._inode))

    def close(self) -> None:
        """Close the file."""


class SimDirectory:
    """The disk of one host, for one process."""

    def __init__(self, incarnation: HostProcess) -> None:
        self._incarnation = incarnation
        self._disk = incarnation.host.disk

    def open(self, name: str, *, create: bool = False) -> File:
        """Open for reading and writing. Raise FileNotFoundError."""
        self._incarnation.check()
        return SimFile(self._incarnation, name, self._disk.open(name, create=create))

    def names(self, prefix: str = "") -> list[str]:
        """Return the file names with this prefix, sorted."""
        self._incarnation.check()
        return self._disk.names(prefix)

    def rename(self, old: str, new: str) -> None:
        """Rename a file, replacing any file with the new name."""
        self._incarnation.check()
        self._disk.rename(old, new)

    def remove(self, name: str) -> None:
        """Remove a file."""
        self._incarnation.check()
        self._disk.remove(name)

    def sync_names(self) -> None:
        """Make all creations, renames and removals durable. Raise SyncFailed."""
        self._incarnation.check()
        self._incarnation.stall(self._disk.sync_delay(self._incarnation.host.world.scheduler.now))
        self._disk.sync_names()

    async def sync_names_in_background(self) -> None:
        """Like `sync_names`, without stalling the host."""
        await asyncio.sleep(self._disk.sync_delay(self._incarnation.host.world.scheduler.now) / 1e9)
        self._incarnation.check()
        self._disk.sync_names()

    def free_bytes(self) -> int:
        """Return the free space."""
        return self._disk.free_bytes


def make_env(incarnation: HostProcess) -> Env:
    """Return the Env of one process."""
    host = incarnation.host
    buggify = host.world.buggify

    def dice(site: str) -> bool:
        return buggify(host, site)

    return Env(
        node=host.node,
        clock=SimClock(incarnation),
        network=SimNetwork(incarnation),
        streams=SimStreams(incarnation),
        disk=SimDirectory(incarnation),
        rng=host.world.choices.random("env", host.name, incarnation.boot_count),
        buggify=dice,
    )


def _check_own(incarnation: HostProcess, address: Address) -> None:
    host = incarnation.host
    if address.host not in {"", "0.0.0.0"} and host.world.find(address.host, host) is not host:
        raise OSError(errno.EADDRNOTAVAIL, f"{address} is not an address of {host.name}")
