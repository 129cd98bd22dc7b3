"""The simulated world: one seed, one virtual clock, many hosts."""

import asyncio
import sys
import threading
from collections.abc import Callable, Coroutine, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from typing import TYPE_CHECKING, Any, Self, TextIO, TypeVar

from quorate.kernel import Duration, NodeId
from quorate.kernel.errors import UsageError
from quorate.sim.choices import Choices
from quorate.sim.diagnosis import waiting_places
from quorate.sim.disk import DiskPolicy
from quorate.sim.failures import Deadlock, Livelock, Overdue
from quorate.sim.foreign import patched
from quorate.sim.futures import settle
from quorate.sim.graveyard import as_dead, maybe_free
from quorate.sim.host import Host, Incarnation
from quorate.sim.interfaces import HostProcess, Machine
from quorate.sim.links import LinkPolicy, Links, TCPPolicy
from quorate.sim.loop import finalize_generator
from quorate.sim.names import is_local
from quorate.sim.observer import Observer
from quorate.sim.order import ORDERS, Order, draw_order
from quorate.sim.partitions import Partitions
from quorate.sim.running import outside
from quorate.sim.scheduler import Scheduler
from quorate.sim.servers import NODE_COUNT_MAX, Cluster, Fake, Mail, Request, Respond, talk_http, talk_smtp
from quorate.sim.turns import LOOP_KINDS, LoopKind, Turns

if TYPE_CHECKING:
    from quorate.sim.postgres import Postgres, Schema

T = TypeVar("T")
M = TypeVar("M", bound=Machine)

BUGGIFY_LIVE_SHARE = 0.25
BUGGIFY_FIRES_SHARE = 0.25


class World:
    """Owns virtual time, randomness, links, disks, faults and the trace of one run.

    Args:
        seed: the source of every choice that is not replayed.
        choices: replays an earlier run's choices (see `Choices`).
        link: the default behaviour of links.
        trace: print one line per notable event to standard error, or to the given text file.
        buggify: whether `buggify` sites in the code may fire.
        livelock_limit: maximum number of callbacks in a row without a wait for virtual time.
        patch: while the world runs, `time`, `random`, `open`, `socket` and similar calls act on the running host.
        mount: with `patch`, the directory that holds the host's simulated disk.
        order: how ready tasks are ordered: "real" and "fifo" as in asyncio, "random", "pct" (by random priorities), or
            "mixed", which draws one of these. Except with "fifo", threads are also preempted.
        inline_executors: executors call their function at once, without a thread. They always do so without `patch`.
            Busy waits then take no virtual time, and calls from other threads are not checked.
        lag: the longest turn of an event loop. With 0, turns take no time and all ready callbacks run before the next
            timer or packet. Otherwise they interleave as on a real loop, and lookups of names take time.
        loop: with `lag`, the loop whose rules apply: "asyncio" or "uvloop".

    Example:
        >>> world = World(7)
        >>> world.run(asyncio.sleep(3600))
        >>> world.now >= 3600 * 10**9
        True
    """

    def __init__(
        self,
        seed: int = 0,
        *,
        choices: Choices | None = None,
        link: LinkPolicy | None = None,
        tcp: TCPPolicy | None = None,
        disk: DiskPolicy | None = None,
        trace: bool | TextIO = False,
        buggify: bool = False,
        livelock_limit: int = 1_000_000,
        patch: bool = False,
        mount: str = "/disk",
        order: Order = "fifo",
        inline_executors: bool = False,
        lag: Duration = Duration(0),  # noqa: B008  an integer
        loop: LoopKind = "asyncio",
    ) -> None:
        if order not in ORDERS:
            raise UsageError(f"order must be one of {', '.join(ORDERS)}, got {order!r}")
        if loop not in LOOP_KINDS:
            raise UsageError(f"loop must be one of {', '.join(LOOP_KINDS)}, got {loop!r}")
        if not isinstance(lag, int) or lag < 0:
            raise UsageError(f"lag must be 0 or a duration in nanoseconds, such as milliseconds(5), got {lag!r}")
        if loop == "uvloop" and not lag:
            raise UsageError('loop="uvloop" needs a lag above 0, because its rules concern the turns of the loop')
        maybe_free()
        self.choices = choices or Choices(seed)
        self.scheduler = Scheduler(livelock_limit=livelock_limit)
        self.order: str = order
        if order not in {"real", "fifo"}:
            self.scheduler.order = draw_order(order, self.choices.stream("order"))
        if lag:
            self.scheduler.turns = Turns(self.scheduler, self.choices.stream("turns"), lag, loop, self._trace_stall)
        self.has_inline_executors = inline_executors or not patch
        self.scheduler.has_busy_time = not self.has_inline_executors
        self._excepthook = threading.__excepthook__
        self.links = Links(self.choices, policy=link or LinkPolicy(), tcp=tcp or TCPPolicy())
        self.partitions = Partitions(self)
        self.hosts: list[Host] = []
        self.disk_policy = disk or DiskPolicy()
        self.trace_lines: list[str] = []
        self.buggified: dict[str, int] = {}
        # Port of `localhost` → the host of the ready-made server that answers there.
        self.forwarded: dict[int, Host] = {}
        # Hosts of HTTP fakes, which every TLS client trusts.
        self.trusted: list[Host] = []
        # Release what the world holds outside this process.
        self.on_close: list[Callable[[], None]] = []
        self._names: dict[str, Host] = {}
        self._trace: TextIO | None = sys.stderr if trace is True else trace or None
        self._is_buggy = buggify
        self._live_sites: dict[str, bool] = {}
        self._awaited: dict[asyncio.Future[Any], None] = {}
        self._lab: Host | None = None
        # How far `advance_clocks` has set `now` ahead of the scheduler's time.
        self._ahead_ns = 0
        self.mount = mount.rstrip("/")
        self.is_patched = patch
        self.ended: list[HostProcess] = []
        self.is_closed = False
        # Whether the coroutines of the ended processes were closed.
        self.is_buried = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    # -- observing --------------------------------------------------------------------------------------------------

    @property
    def now(self) -> int:
        """Return true time in nanoseconds."""
        return self.scheduler.now + self._ahead_ns

    @property
    def trace_hash(self) -> int:
        """Return the rolling hash of everything that ran: equal for equal runs."""
        return self.scheduler.trace_hash

    def trace(self, host: str, event: str, *, is_fault: bool = False) -> None:
        """Write an event to the trace, as one line with the columns time (s), host, event."""
        if self.links.observer is not None:
            lane = "" if host == "nemesis" else host
            self.links.observer.happened(self.now, lane, event, "fault" if is_fault else "event")
        if self._trace is not None:
            line = f"{self.now / 1e9:14.6f}  {host:<10} {event}"
            self.trace_lines.append(line)
            print(line, file=self._trace)

    def _trace_stall(self, number: int, span: int) -> None:
        name = self.hosts[number - 1].name if number else "lab"
        self.trace(name, f"the event loop was busy for {span / 1e6:.3f} ms, until a timer")

    def observe(self) -> Observer:
        """Start to record packets and events for a space-time diagram. Does not change the run."""
        if self.links.observer is None:
            self.links.observer = Observer()
        return self.links.observer

    def sometimes(self, name: str, condition: object) -> None:
        """Name a condition that some runs should reach. A passing test reports those that were never true."""
        reached = self.observe().reached
        reached[name] = reached.get(name) or bool(condition)

    # -- hosts ------------------------------------------------------------------------------------------------------

    def host(self, name: str, *, node: int | None = None, disk: DiskPolicy | None = None) -> Host:
        """Return the host with this name; create it if it does not exist."""
        found = self._names.get(name)
        if found is not None:
            return found
        number = len(self.hosts) + 1
        host = Host(self, name=name, number=number, node=NodeId(node or number), disk=disk or self.disk_policy)
        self.hosts.append(host)
        self._names[name] = self._names[host.ip] = host
        return host

    def find(self, name: Any, asker: M) -> Host | M | None:
        """Return the host with this name or address, as resolved on the asking host."""
        text = name.decode() if isinstance(name, bytes) else str(name or "")
        if is_local(text):
            return asker
        return self._names.get(text) or self._names.get(text.lower().removesuffix("."))

    def buggify(self, host: Machine, site: str) -> bool:
        """Return whether a site fires: it is live in a quarter of the runs, then on a quarter of the visits."""
        if not self._is_buggy:
            return False
        live = self._live_sites.get(site)
        if live is None:
            live = self._live_sites[site] = self.choices.stream("buggify", site).chance(BUGGIFY_LIVE_SHARE)
        fires = live and self.choices.stream("buggify", site, host.name).chance(BUGGIFY_FIRES_SHARE)
        if fires:
            self.buggified[site] = self.buggified.get(site, 0) + 1
        return fires

    # -- ready-made servers -----------------------------------------------------------------------------------------

    def _server_host(self, name: str, port: int) -> Host:
        """Return the host for a server. One on `localhost` has its own, to which all hosts forward that port."""
        if not is_local(name):
            return self.host(name)
        host = self.forwarded[port] = self.host(f"localhost:{port}")
        return host

    def quorate(self, nodes: int = 3, *, name: str = "quorate") -> Cluster:
        """Start a Quorate cluster on the hosts `quorate-1`, `quorate-2` and so on."""
        if not 1 <= nodes <= NODE_COUNT_MAX:
            raise UsageError(f"nodes must be between 1 and {NODE_COUNT_MAX}, got {nodes!r}")
        return Cluster(self, "quorate", [f"{name}-{number + 1}" for number in range(nodes)])

    def redis(self, name: str = "redis") -> Cluster:
        """Start a server for Redis clients: one Quorate node, as durable as Redis with `appendfsync always`."""
        return Cluster(self, "redis", [self._server_host(name, 6379).name if is_local(name) else name])

    def http(self, name: str, respond: Respond = lambda _: (200, b""), *, port: int = 80) -> Fake[Request]:
        """Start an HTTP server that records requests; `respond` returns the status and the body of each response.

        It answers `http://` and `https://` on its port. With the default port it also listens on 443.
        """
        host, ports = self._server_host(name, port), [port, 443] if port == 80 else [port]
        if is_local(name):
            self.forwarded.update(dict.fromkeys(ports, host))
        self.trusted.append(host)
        return Fake(host, port, partial(talk_http, respond), more_ports=ports[1:])

    def smtp(self, name: str, *, port: int = 25) -> Fake[Mail]:
        """Start a mail server that records messages."""
        return Fake(self._server_host(name, port), port, talk_smtp)

    def postgres(self, name: str = "postgres", *, schema: "Schema" = "", port: int = 5432) -> "Postgres":
        """Put a real PostgreSQL server behind a host. Every world begins with the database that `schema` creates.

        Args:
            name: the name of the host.
            schema: SQL, the path of a file with SQL, or a function that gets the URL of the real database. It runs
                once for all seeds, outside the simulation.
            port: the port on that host.
        """
        with outside():
            from quorate.sim.postgres import Postgres

        return Postgres(self._server_host(name, port), port, schema)

    # -- running ----------------------------------------------------------------------------------------------------

    @property
    def lab(self) -> Incarnation:
        """Return the process in which the test's own coroutines run, on a host that never fails."""
        if self._lab is None:
            self._lab = Host(self, name="lab", number=0, node=NodeId(1 << 30), disk=DiskPolicy())
            self._names["lab"] = self._names[self._lab.ip] = self._lab
            self._lab.boot()
        assert self._lab.incarnation is not None, "the lab never dies"
        return self._lab.incarnation

    def run(self, main: Coroutine[Any, Any, T], *, timeout: Duration | None = None) -> T:
        """Run the world until a coroutine of the test is done; return its result.

        Raises:
            Deadlock: the coroutine waits, but no event is left.
            Overdue: it is not done after `timeout` of simulated time.
            ProgramFailed: a program raised an exception that was not caught.
            Livelock: virtual time no longer advances.
        """
        scheduler = self.scheduler
        task: asyncio.Task[T] = self.lab.loop.create_task(main, name="lab")
        task.add_done_callback(lambda _: scheduler.stop())
        deadline = None if timeout is None else scheduler.now + timeout
        hooks = sys.get_asyncgen_hooks()
        sys.set_asyncgen_hooks(finalizer=finalize_generator)
        try:
            with self.patches():
                self._run_until(task, main, deadline, timeout)
            scheduler.raise_errors()
        finally:
            sys.set_asyncgen_hooks(*hooks)
        return task.result()

    def _run_until(self, task: "asyncio.Task[T]", main: object, deadline: int | None, timeout: Duration | None) -> None:
        scheduler = self.scheduler
        while not task.done():
            try:
                is_stopped = scheduler.run(deadline)
            except Livelock as error:
                raise Livelock(f"{error}{waiting_places(self)}") from None
            if not is_stopped and not task.done():
                task._log_destroy_pending = False  # type: ignore[attr-defined]  # it is abandoned on purpose
                places = waiting_places(self)
                if deadline is not None and scheduler.next_time() is not None:
                    raise Overdue(f"{_name(main)} is not done after {(timeout or 0) / 1e9:.3f} s{places}")
                raise Deadlock(f"{_name(main)} waits at {self.now} ns, but no event is left that could wake it{places}")

    def patches(self) -> AbstractContextManager[None]:
        """Return the context in which the world runs."""
        return self._patched() if self.is_patched else nullcontext()

    @contextmanager
    def _patched(self) -> Iterator[None]:
        # The hook of pytest, or of a program in another world, must not hide the errors of this world's threads.
        outer, threading.excepthook = threading.excepthook, self._excepthook
        try:
            with patched():
                yield
        finally:
            self._excepthook, threading.excepthook = threading.excepthook, outer

    def run_for(self, span: Duration) -> None:
        """Run the world for a span of true time."""
        with self.patches():
            self.scheduler.run(self.scheduler.now + span)

    def at(self, when: int, callback: Callable[[], object]) -> None:
        """Schedule a callback at a true time, outside every host. Used for faults."""
        self.scheduler.at(when - self._ahead_ns, self.scheduler.world_gate, callback)

    def advance_clocks(self, span: Duration) -> None:
        """Add a span to all later readings of all clocks, also of `now`. No event moves."""
        self._ahead_ns += span
        for host in (self.lab.host, *self.hosts):
            host.time.advance(span)

    def is_awaited(self, future: "asyncio.Future[Any]") -> bool:
        """Return whether a coroutine of the test awaits this future of a host."""
        return future in self._awaited

    async def result(self, future: "asyncio.Future[T]") -> T:
        """Await a host's task from the test: a task of one event loop cannot await a task of another."""
        loop = asyncio.get_running_loop()
        done = loop.create_future()

        def tell(_: object) -> None:
            loop.call_soon(settle, done)

        self._awaited[future] = None
        try:
            if not future.done():
                future.add_done_callback(tell)
                await done
        finally:
            self._awaited.pop(future, None)
        return future.result()

    def close(self) -> None:
        """End all hosts as a crash would. The memory is freed when later worlds need it."""
        if self.is_closed:
            return
        self.is_closed = True
        for host in [*self.hosts, *([self._lab] if self._lab else [])]:
            if host.incarnation is not None:
                host.incarnation.end()
        threads = [thread for process in self.ended for thread in process.threads.running.values()]
        if threads:
            # A real thread can end only by unwinding its stack.
            with self.patches(), as_dead(self):
                for thread in threads:
                    thread.resume()
        while self.on_close:
            self.on_close.pop()()


def _name(main: object) -> str:
    return str(getattr(main, "__qualname__", main))
