"""`select`, `poll` and `epoll` for simulated sockets."""

import select
import selectors
from typing import Any

from quorate.sim.foreign.hosted import Replacements, on_host
from quorate.sim.interfaces import HostProcess
from quorate.sim.program_sockets import descriptor_of, socket_of


class Poll:
    """A level-triggered `select.poll` or `select.epoll`; they differ in the unit of the timeout."""

    def __init__(self, incarnation: HostProcess, unit_s: float) -> None:
        self._incarnation = incarnation
        self._unit_s = unit_s
        self._watched: dict[int, tuple[Any, int]] = {}

    def register(self, fd: Any, eventmask: int = select.POLLIN | select.POLLOUT) -> None:
        """Watch a socket."""
        self._watched[descriptor_of(fd)] = (socket_of(self._incarnation, fd), eventmask)

    modify = register

    def unregister(self, fd: Any) -> None:
        """Stop watching a socket."""
        del self._watched[descriptor_of(fd)]

    def close(self) -> None:
        """Stop watching all sockets."""
        self._watched.clear()

    def poll(self, timeout: float | None = None, maxevents: int = -1) -> list[tuple[int, int]]:
        """Wait for events; return them with their descriptors."""
        self._incarnation.threads.block(self._ready, None if timeout is None or timeout < 0 else timeout * self._unit_s)
        return self._ready()

    def _ready(self) -> list[tuple[int, int]]:
        return [
            (descriptor, events)
            for descriptor, (sock, mask) in self._watched.items()
            if (events := mask & (select.POLLIN * sock.is_readable() | select.POLLOUT * sock.is_writable()))
        ]


def _select(incarnation: HostProcess, readers: Any, writers: Any, _: Any, timeout: float | None = None) -> Any:
    reads = [(one, socket_of(incarnation, one).is_readable) for one in readers]
    writes = [(one, socket_of(incarnation, one).is_writable) for one in writers]
    incarnation.threads.block(lambda: any(is_ready() for _, is_ready in reads + writes), timeout)
    return tuple([one for one, is_ready in watched if is_ready()] for watched in (reads, writes, []))


def _become_poll_selector(_: HostProcess, selector: Any) -> None:
    selector.__class__ = selectors.PollSelector
    selector.__init__()


def replacements() -> Replacements:
    """Yield the functions of `select`."""
    yield select, "select", on_host(_select)
    yield select, "poll", on_host(lambda incarnation: Poll(incarnation, 0.001))
    yield select, "epoll", on_host(lambda incarnation, *_: Poll(incarnation, 1))
    if default_of_macos := getattr(selectors, "KqueueSelector", None):
        yield default_of_macos, "__init__", on_host(_become_poll_selector)
