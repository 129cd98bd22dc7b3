"""Refuses calls that cannot be simulated, with the reason; and gives asyncio functions a deterministic order."""

import _posixsubprocess
import _thread
import asyncio
import errno
import os
import signal
import socket
from collections.abc import Callable
from typing import Any, Final

from quorate.sim.datagram_sockets import DatagramSocket
from quorate.sim.failures import Unsimulated
from quorate.sim.foreign.hosted import Make, Replacements, on_host
from quorate.sim.interfaces import HostProcess
from quorate.sim.program_sockets import ProgramSocket
from quorate.sim.refused import PROCESSES
from quorate.sim.running import refusal, running_incarnation
from quorate.sim.sockets import os_error
from quorate.sim.threads import never

THREADS: Final = "threads of the module _thread are not simulated: use threading.Thread"
SOCKET_PAIRS: Final = "socket pairs are not simulated: use an asyncio.Queue, or a connection to localhost"

_REFUSED: Final = (
    (_thread, "start_new_thread", THREADS),
    (_posixsubprocess, "fork_exec", PROCESSES),
    (os, "fork", PROCESSES),
    (os, "forkpty", PROCESSES),
    (os, "posix_spawn", PROCESSES),
    (os, "posix_spawnp", PROCESSES),
    (os, "system", PROCESSES),
    (socket, "socketpair", SOCKET_PAIRS),
)


def _refuse(reason: str) -> Make:
    def refuse(*_: Any, **__: Any) -> None:
        raise refusal(Unsimulated(reason))

    return on_host(refuse)


def _signal(incarnation: HostProcess, signalnum: int, handler: Any) -> Any:
    """Store the handler that `Host.stop` calls."""
    handlers = incarnation.signal_handlers
    before = handlers.get(signalnum, signal.SIG_DFL)
    handlers[signalnum] = handler
    return before


def _kill(incarnation: HostProcess, pid: int, number: int) -> None:
    """Send a signal to the only process of the host."""
    if pid != os.getpid():
        raise os_error(errno.ESRCH)
    if number == signal.SIGKILL:
        incarnation.host.crash()
        incarnation.threads.block(never)
    elif number:
        incarnation.host.stop(number)


def replacements() -> Replacements:
    """Yield the refused calls, signals and `as_completed`."""
    for module, name, reason in _REFUSED:
        yield module, name, _refuse(reason)
    yield signal, "signal", on_host(_signal)
    yield signal, "getsignal", on_host(lambda process, number: process.signal_handlers.get(number, signal.SIG_DFL))
    yield os, "kill", on_host(_kill)
    # Servers send themselves the signal again after they have closed.
    yield signal, "raise_signal", on_host(lambda incarnation, number: incarnation.host.stop(number))
    yield asyncio.tasks, "as_completed", _as_completed_of


def _as_completed_of(real: Any) -> Callable[..., Any]:
    def as_completed(fs: Any, **keywords: Any) -> Any:
        """Create the tasks in argument order first: asyncio would put the coroutines into a set."""
        if running_incarnation() is None or asyncio.iscoroutine(fs) or asyncio.isfuture(fs):
            return real(fs, **keywords)
        futures = [asyncio.ensure_future(one) for one in dict.fromkeys(fs)]
        return real(futures, **keywords)

    return as_completed


def install(undo: list[Callable[[], None]]) -> None:
    """Make `socket.socket(…)` return a simulated socket on a host; the class itself is not changed."""
    kind: Any = socket.socket

    def make(cls: Any, *args: Any, **keywords: Any) -> Any:
        if cls is kind and running_incarnation() is not None:
            is_udp = (args[1] if len(args) > 1 else keywords.get("type", -1)) == socket.SOCK_DGRAM
            return ProgramSocket.__new__(DatagramSocket if is_udp else ProgramSocket)
        return kind.__base__.__new__(cls, *args, **keywords)

    kind.__new__ = staticmethod(make)

    def restore() -> None:
        del kind.__new__

    undo.append(restore)
