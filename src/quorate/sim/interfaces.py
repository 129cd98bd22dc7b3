"""What the parts of a process may use of their loop, process, host and world.

A world creates hosts, a host creates processes, and a process creates loops, threads and sockets. Each part calls back
into its creators, and knows them only by these interfaces. The classes that implement them document the members.
"""

# ruff: noqa: D102

import asyncio
import random
import threading
import weakref
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from contextvars import Context
from typing import Any, Protocol

from quorate.kernel import NodeId
from quorate.kernel.processes import State
from quorate.sim.choices import Choices
from quorate.sim.disk import SimDisk
from quorate.sim.handles import Gate, Happening, SimHandle
from quorate.sim.partitions import Partitions
from quorate.sim.scheduler import Scheduler
from quorate.sim.sockets import Acceptor, Kernel, SimSocket, Wiring
from quorate.sim.time import HostTime


class _LoopCalls(Protocol):
    def can_enter(self) -> bool: ...
    def enter(self, callback: Callable[..., object], *args: Any, context: Context | None = None) -> None: ...
    def call_at_ns(self, when_ns: int, callback: Callable[..., object], *args: Any) -> SimHandle: ...
    def time_ns(self) -> int: ...
    def wall_ns(self) -> int: ...


class HostLoop(asyncio.AbstractEventLoop, _LoopCalls):
    """A `SimLoop`."""

    incarnation: "HostProcess"
    is_uvloop: bool
    tasks: dict[weakref.ref[Any], None]
    _ready: deque[Happening | SimHandle]


class HostThread(Protocol):
    """A `SimThread`."""

    thread: threading.Thread
    interrupts: list[Callable[[], object]]
    preemption_count: int

    def resume(self) -> None: ...
    def suspend(self) -> None: ...
    def allow_preemption(self) -> None: ...


class HostThreads(Protocol):
    """The `Threads` of a process."""

    gate: Gate
    scheduler: Scheduler
    incarnation: "HostProcess"
    pools: dict[Any, Any]

    @property
    def running(self) -> Mapping[int, HostThread]: ...
    @property
    def main(self) -> HostThread | None: ...
    def start(self, thread: threading.Thread) -> HostThread: ...
    def block(self, condition: Callable[[], object], timeout_s: float | None = None) -> bool: ...
    def describe(self) -> list[str]: ...
    async def run_main(
        self, program: Callable[[], object], context: Callable[[], AbstractContextManager[None]]
    ) -> object: ...


class DatagramPort(Protocol):
    """A `SimDatagramSocket`."""

    loop: HostLoop | None
    local: tuple[str, int]
    _context: Context

    def send(self, to: tuple[str, int], payload: bytes) -> None: ...
    def _receive(self, sender: tuple[str, int], payload: bytes) -> None: ...
    def close(self) -> None: ...


class HostProcess(Protocol):
    """An `Incarnation`."""

    boot_count: int
    gate: Gate
    is_alive: bool
    is_blocked: bool
    busy_until: int
    inline_ns: int | None
    signal_handlers: dict[int, Any]
    on_end: list[Callable[[], None]]
    state: State
    loops: list[HostLoop]
    chance: random.Random | None
    cipher_chance: random.Random | None
    last_uuid_time: int
    uuid_state: dict[str, int | None]
    descriptors: dict[int, Any]
    sockets: dict[SimSocket, None]
    remains: list[object]

    @property
    def host(self) -> "Machine": ...
    @property
    def loop(self) -> HostLoop: ...
    @property
    def threads(self) -> HostThreads: ...
    def add_descriptor(self, opened: object) -> int: ...
    def check(self) -> None: ...
    def enter(self, callback: Callable[..., object], *args: Any, context: Context | None = None) -> None: ...
    def stall(self, span: int) -> None: ...
    def count_clock_reading(self) -> None: ...
    def maybe_release(self) -> bool: ...


class Machine(Kernel, Protocol):
    """A `Host`."""

    node: NodeId
    ip: str
    time: HostTime
    disk: SimDisk
    listeners: dict[int, Acceptor]
    datagrams: dict[int, DatagramPort]
    directories: dict[str, None]

    @property
    def world(self) -> "Surroundings": ...
    @property
    def incarnation(self) -> HostProcess | None: ...
    def stop(self, number: int) -> None: ...
    def crash(self) -> None: ...
    def ephemeral_port(self) -> int: ...
    def bind_listener(self, port: int, acceptor: Acceptor) -> None: ...
    def bind_datagrams(
        self,
        incarnation: HostProcess,
        local: tuple[str, int],
        receiver: Callable[[tuple[str, int], bytes], None],
        on_refused: Callable[[OSError], None] | None = None,
    ) -> DatagramPort: ...


class Surroundings(Wiring, Protocol):
    """A `World`."""

    choices: Choices
    partitions: Partitions
    order: str
    mount: str
    ended: list[HostProcess]
    on_close: list[Callable[[], None]]
    has_inline_executors: bool
    is_patched: bool
    is_closed: bool
    is_buried: bool

    @property
    def now(self) -> int: ...
    @property
    def lab(self) -> HostProcess: ...
    @property
    def hosts(self) -> Sequence[Machine]: ...
    @property
    def trusted(self) -> Sequence[Machine]: ...
    @property
    def forwarded(self) -> Mapping[int, Machine]: ...
    def find(self, name: object, asker: Machine) -> Machine | None: ...
    def trace(self, host: str, event: str, *, is_fault: bool = False) -> None: ...
    def buggify(self, host: Machine, site: str) -> bool: ...
    def is_awaited(self, future: asyncio.Future[Any]) -> bool: ...
