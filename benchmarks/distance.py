"""A delay on each round trip of a benchmark, to its servers and between them. It is the same for each peer.

The relay is a process with one thread. It waits with `select`, whose timeout is in microseconds; that of epoll is in
milliseconds.
"""

import collections
import contextlib
import functools
import select
import socket
import subprocess
import sys
import time
from dataclasses import dataclass
from typing import Any, Final

from quorate.base.env import Address
from quorate.kernel import NodeId
from quorate.lab.bench import comparison
from quorate.lab.systems.process_system import StartedSystem

_HOST: Final = "127.0.0.1"
_CHUNK_BYTES_MAX: Final = 1 << 18


@dataclass
class _Distance:
    round_trip_s: float = 0


distance: Final = _Distance()
"""The command line sets it, before any server starts."""


def open_relay(listen_port: int, target: Address, stack: contextlib.ExitStack | contextlib.AsyncExitStack) -> int:
    """Start a relay on the first loopback address, and return its port; 0 asks for any. The stack ends it."""
    with socket.create_server((_HOST, listen_port), backlog=1_024) as listener:
        code = f"from {__name__} import relay; relay({listener.fileno()}, {(*target,)}, {distance.round_trip_s / 2})"
        process = subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE, pass_fds=[listener.fileno()])
        stack.enter_context(process)
        stack.callback(process.kill)
        return int(listener.getsockname()[1])


def delayed_port(port: int, stack: contextlib.ExitStack | contextlib.AsyncExitStack) -> int:
    """Return the port at which others reach one on loopback."""
    return open_relay(0, Address(_HOST, port), stack) if distance.round_trip_s else port


async def start_cluster(
    name: str, stack: contextlib.AsyncExitStack, system: StartedSystem | None = None, *, node_count: int = 0
) -> StartedSystem:
    """Like that of the lab, but the `door` of each node and the links between the nodes have the delay."""

    @functools.cache
    def delayed(address: Address) -> Address:
        return Address(address.host, delayed_port(address.port, stack))

    class DelayedLinks(comparison.DirectLinks):
        async def route_shared(self, target: NodeId, address: Address, **options: Any) -> Address:
            return delayed(await super().route_shared(target, address, **options))

    started = await comparison.start_cluster(name, stack, system, node_count=node_count, links=DelayedLinks)
    direct = started.door
    vars(started)["door"] = lambda node: delayed(direct(node))
    return started


def relay(listener_descriptor: int, target: tuple[str, int], delay_s: float) -> None:
    """Pass the bytes of each connection on after a delay, in both directions, until the standard input ends."""
    listener = socket.socket(fileno=listener_descriptor)
    others: dict[socket.socket, socket.socket] = {}
    # The time, the receiver and the bytes. They are empty for the end of a stream.
    travelling: collections.deque[tuple[float, socket.socket, bytes]] = collections.deque()
    # What has arrived for each receiver. One that does not read must not delay the others.
    arrived: dict[socket.socket, collections.deque[bytes]] = collections.defaultdict(collections.deque)
    while True:
        wait_s = max(0, travelling[0][0] - time.monotonic()) if travelling else None
        for end in select.select([sys.stdin, listener, *others], arrived, [], wait_s)[0]:
            if not isinstance(end, socket.socket):
                return
            if end is listener:
                others |= _connect(listener.accept()[0], target)
                continue
            data = b""
            with contextlib.suppress(OSError):
                data = end.recv(_CHUNK_BYTES_MAX)
            travelling.append((time.monotonic() + delay_s, others[end] if data else others.pop(end), data))
        while travelling and travelling[0][0] <= time.monotonic():
            _, receiver, data = travelling.popleft()
            arrived[receiver].append(data)
        for receiver in list(arrived):
            with contextlib.suppress(BlockingIOError):
                _deliver(receiver, arrived[receiver])
                del arrived[receiver]  # a socket is closed when nothing refers to it


def _deliver(receiver: socket.socket, pieces: collections.deque[bytes]) -> None:
    """Send all pieces, or drop them if the connection has ended. Raise BlockingIOError if some must wait."""
    try:
        while pieces:
            if not pieces[0]:
                receiver.shutdown(socket.SHUT_WR)
            elif rest := pieces[0][receiver.send(pieces[0], socket.MSG_DONTWAIT) :]:
                pieces[0] = rest
                continue
            pieces.popleft()
    except BlockingIOError:
        raise
    except OSError:
        pieces.clear()


def _connect(client: socket.socket, target: tuple[str, int]) -> dict[socket.socket, socket.socket]:
    try:
        server = socket.create_connection(target)
    except OSError:
        client.close()
        return {}
    for end in (client, server):
        end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return {client: server, server: client}
