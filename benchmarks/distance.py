"""A delay between the clients of a benchmark and its servers, as on a network. It is the same for each peer.

The servers of one system still reach each other at once. The relay is a process with one thread. It waits with
`select`, whose timeout is in microseconds; that of epoll is in milliseconds.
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
from typing import Final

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


def delayed_port(port: int, stack: contextlib.ExitStack | contextlib.AsyncExitStack) -> int:
    """Return the port at which clients reach one on loopback. The stack ends its relay."""
    if not distance.round_trip_s:
        return port
    with socket.create_server((_HOST, 0), backlog=1_024) as listener:
        code = f"from {__name__} import relay; relay({listener.fileno()}, {port}, {distance.round_trip_s / 2})"
        process = subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE, pass_fds=[listener.fileno()])
        stack.enter_context(process)
        stack.callback(process.kill)
        return int(listener.getsockname()[1])


async def start_cluster(
    name: str, stack: contextlib.AsyncExitStack, system: StartedSystem | None = None, *, node_count: int = 0
) -> StartedSystem:
    """Like that of the lab, but the `door` of each node has the delay."""
    started = await comparison.start_cluster(name, stack, system, node_count=node_count)
    direct = started.door

    @functools.cache
    def door(node: NodeId) -> Address:
        return Address(direct(node).host, delayed_port(direct(node).port, stack))

    vars(started)["door"] = door
    return started


def relay(listener_descriptor: int, port: int, delay_s: float) -> None:
    """Pass the bytes of each connection on after a delay, in both directions, until the standard input ends."""
    listener = socket.socket(fileno=listener_descriptor)
    others: dict[socket.socket, socket.socket] = {}
    # The time, the receiver and the bytes. They are empty for the end of a stream.
    travelling: collections.deque[tuple[float, socket.socket, bytes]] = collections.deque()
    while True:
        wait_s = max(0, travelling[0][0] - time.monotonic()) if travelling else None
        for end in select.select([sys.stdin, listener, *others], [], [], wait_s)[0]:
            if not isinstance(end, socket.socket):
                return
            if end is listener:
                others |= _connect(listener.accept()[0], port)
                continue
            data = b""
            with contextlib.suppress(OSError):
                data = end.recv(_CHUNK_BYTES_MAX)
            travelling.append((time.monotonic() + delay_s, others[end] if data else others.pop(end), data))
        while travelling and travelling[0][0] <= time.monotonic():
            _, receiver, data = travelling.popleft()
            with contextlib.suppress(OSError):  # a socket is closed when nothing refers to it
                if data:
                    receiver.sendall(data)
                else:
                    receiver.shutdown(socket.SHUT_WR)


def _connect(client: socket.socket, port: int) -> dict[socket.socket, socket.socket]:
    try:
        server = socket.create_connection((_HOST, port))
    except OSError:
        client.close()
        return {}
    for end in (client, server):
        end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return {client: server, server: client}
