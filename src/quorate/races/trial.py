"""One run of the user's code. The code reports points; a schedule says which fault happens at which of them."""

import asyncio
import contextlib
import inspect
import re
import sys
import traceback
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextvars import Context, ContextVar
from typing import Any, ClassVar, Final, NamedTuple, TypeVar

from quorate.api import BorrowedDatabase
from quorate.kernel import SECOND, seconds
from quorate.kernel.annotations import annotations_in, signature_of
from quorate.kernel.errors import ConnectionLost, UsageError
from quorate.node.server import Timing
from quorate.races.card import FAULTS, INVARIANT
from quorate.races.cluster import Fleet
from quorate.races.outside import Effect, Outside, StandIn, Tap
from quorate.races.points import current_point, own_place
from quorate.races.source import Scenario, Source, call_with, describe, run_setup
from quorate.services import Client
from quorate.sim import BUSY_NS_MAX, World, make_env

T = TypeVar("T")

URL: Final = "quorate://node-1:6379,node-2:6379,node-3:6379"
# Idle heartbeats are most of the cost of a run.
_TIMING: Final = Timing(election_timeout_ms=900, heartbeat_interval_ms=300, request_timeout_ms=1_500)
_TAKEOVER_S: Final = 6.0
# A process that has not stopped after this time is killed, as a service manager does.
_STOP_S: Final = 30.0

# The job, call or step for which the current task works.
unit: Final = ContextVar("unit", default="")


class Fault(NamedTuple):
    """One of `FAULTS` at a place, when it is possible there for the n-th time."""

    name: str
    place: str
    visit: int

    def __str__(self) -> str:
        return f"{self.name}@{self.place}#{self.visit}"

    @classmethod
    def from_text(cls, text: str) -> "Fault":
        """Return the fault that prints as this text."""
        match = re.fullmatch(r"(\w+)@(.+)#(\d+)", text.strip())
        if match is None or match[1] not in FAULTS:
            raise UsageError(f"a fault must look like crash@shop.py:12#1, got {text!r}")
        return cls(match[1], match[2], int(match[3]))


class Process:
    """Runs its own copy of the user's file on a new host."""

    def __init__(self, trial: "Trial") -> None:
        self.trial = trial
        self.host = trial.world.host(f"process-{len(trial.processes) + 1}")
        self.incarnation = self.host.boot()
        self.tap = Tap(self, make_env(self.incarnation))
        self.db = Client(self.tap)
        self.sync = BorrowedDatabase(self.db, self.incarnation.loop)
        # The globals of the file, and the functions that its setup function has defined.
        self.names: dict[str, Any] = {}
        # Blocks that last as long as the process.
        self.blocks = contextlib.AsyncExitStack()
        self._line = trial.source.line
        self._calls: list[asyncio.Future[Any]] = []
        # The tasks that a graceful stop cancels.
        self._tasks: list[asyncio.Future[Any]] = []
        self._is_loaded = self._is_stopping = False

    @property
    def target(self) -> Any:
        """The function or class to prove."""
        return self.names[self.trial.source.name]

    async def load(self) -> None:
        """Run the file and its setup function, with stand-ins in place of outside systems."""
        source = self.trial.source
        names = source.load(self, self.host.number)
        for name in [name for name in self.trial.scenario.outside if "." not in name]:
            if name not in names and name not in annotations_in(names):
                raise UsageError(f"outside must name globals of {source.path.name}, got {name!r}")
            names[name] = StandIn(lambda: self, name)
        if names.get("db") is None:
            names["db"] = self.sync if source.is_plain else self.db
        self.names = dict(names)
        if source.setup:
            if list(signature_of(names[source.setup]).parameters)[:1] != ["db"]:
                raise UsageError(f"{source.setup} defines {source.name}, so its first parameter must be `db`")
            if source.is_plain and not inspect.iscoroutinefunction(names[source.setup]):
                await asyncio.to_thread(names[source.setup], self.sync)
            elif inspect.isawaitable(started := names[source.setup](self.db)):
                self._setup = asyncio.ensure_future(started)
                self._tasks.append(self._setup)
                while source.name not in self.names and not self._setup.done():  # it may go on to serve forever
                    await asyncio.wait([self._setup], timeout=0.001)
                if self._setup.done():
                    self._setup.result()
        self._is_loaded = True
        await self.trial.serve(self)

    def call(self, function: Callable[..., Any], args: Sequence[Any]) -> Any:
        """Return the awaitable call of a function of the file. Beside a plain target, it runs in a thread."""
        if self.trial.source.is_plain and not inspect.iscoroutinefunction(function):
            return asyncio.to_thread(call_with, function, args, self.sync)
        return call_with(function, args, self.db)

    def run(self, work: Callable[[], Awaitable[object]], name: str = "") -> "asyncio.Future[Any]":
        """Start a unit of work in this process. The result of the future is what the work returns or raises."""
        future = asyncio.get_running_loop().create_future()
        self._calls.append(future)

        async def main() -> None:
            unit.set(name)
            try:
                result = await work()
            except Exception as error:  # noqa: BLE001  (an outcome like any other)
                result = error
            if not future.done():
                future.set_result(result)

        self._tasks.append(self.incarnation.loop.create_task(main(), context=Context()))
        return future

    def crash(self) -> None:
        """Kill the process. A coroutine continues up to its next await, without any effect; a thread stops here."""
        self.host.crash()
        for future in self._calls:
            if not future.done():
                future.set_result(ConnectionLost("the process crashed"))
        self.trial.spawn(self.trial.on_crash())
        if asyncio._get_running_loop() is None:
            self.incarnation.threads.block(bool)

    async def stop(self) -> None:
        """End the process as a deployment does when its grace time is over: cancel all work, and wait for it."""
        if self._is_stopping or not self.incarnation.is_alive:
            return
        self._is_stopping, tasks = True, list(self._tasks)

        async def leave() -> None:
            for task in tasks:
                task.cancel()
            try:
                async with asyncio.timeout(_STOP_S):
                    await self.db.stop_workers(0)
                    await asyncio.wait(tasks)
                    await self.blocks.aclose()
            finally:
                if self.incarnation.is_alive:
                    self.crash()

        await self.run(leave)

    def place(self) -> str:
        """Return the line of the file that is running, or that ran last; in a thread, a line of any own module."""
        if place := point.place if (point := current_point()) else not asyncio._get_running_loop() and own_place():
            return place
        file = str(self.trial.source.path)
        stack = traceback.walk_stack(inspect.currentframe())
        return self.trial.source.place(next((n for frame, n in stack if frame.f_code.co_filename == file), self._line))

    def progress(self) -> None:
        """Report that the code enters a function or sends a request."""
        self.trial.on_progress(self)

    def reach(self, *faults: str, line: int = 0) -> str:
        """Report a point with its possible faults. Return the scheduled one, or ""; a pause begins at once."""
        trial = self.trial
        if not self._is_loaded or not self.incarnation.is_alive or not trial.is_recording:
            return ""
        self._line = line or self._line
        fault = trial.choose(faults, trial.source.place(line) if line else self.place(), self.host.name)
        if fault == "pause" and self.incarnation.threads.running:
            self._pause_threads()
        elif fault == "pause":
            # As after SIGSTOP, the code continues where it was, before any of its timers can cancel it.
            self.incarnation.stall(seconds(trial.lease_s + _TAKEOVER_S))
            trial.spawn(asyncio.sleep((self.host.departs_at() - trial.world.now) / SECOND + 1))
            trial.spawn(trial.on_pause(unit.get()))
        return fault

    def _pause_threads(self) -> None:
        """Pause a process in which a stall would hold up only one thread."""
        trial, span_s = self.trial, self.trial.lease_s + _TAKEOVER_S
        trial.spawn(asyncio.sleep(span_s + 1))
        trial.spawn(trial.on_pause(unit.get()))
        self.incarnation.busy_until = trial.world.now + seconds(span_s)
        trial.world.at(self.incarnation.busy_until, self.host.resume)
        self.host.pause()
        if asyncio._get_running_loop() is None:
            self.incarnation.threads.block(lambda: not self.incarnation.is_paused)

    # The instrumented file calls the following methods.

    def define(self, name: str, function: object) -> None:
        """Remember a nested function, after its decorators."""
        self.names[name] = function

    def before_await(self, line: int, awaitable: T) -> T:
        """Report an await."""
        self.trial.awaited_lines.add(line)
        fault = self.reach("crash", "stop", line=line)
        if fault == "crash":
            self.crash()
        elif fault == "stop":
            self.trial.spawn(self.stop())
        return awaitable

    @contextlib.contextmanager
    def inside(self, line: int, last_line: int, is_async: bool) -> Iterator[None]:  # noqa: FBT001
        """Surround the body of a function. Its end is a point, unless it is a plain one on an event loop."""
        self.trial.entered_lines.add(line)
        self.progress()
        try:
            yield
        except AssertionError as error:
            if self.incarnation.is_alive:
                self.trial.judge(INVARIANT, describe(error))
            raise
        is_point = is_async or asyncio._get_running_loop() is None
        fault = self.reach("crash", "pause", "failover", line=last_line) if is_point else ""
        if fault == "crash":
            self.crash()
        elif fault == "failover":
            self.trial.spawn(self.trial.fail_over())


class Trial:
    """One run. A subclass for each kind of code calls it and judges its properties."""

    # Without a run that puts the first property to the test, there is no verdict.
    properties: ClassVar[tuple[str, ...]]
    # Why no run may have done that.
    hint: ClassVar[str]
    faults: ClassVar[tuple[str, ...]] = tuple(FAULTS)

    def __init__(self, source: Source, scenario: Scenario, schedule: tuple[Fault, ...], calm: "Trial | None") -> None:
        self.source, self.scenario, self.schedule = source, scenario, schedule
        # The run without faults.
        self.calm = calm or self
        self.inputs = [item if isinstance(item, tuple) else (item,) for item in scenario.inputs]
        self.world = World(1, patch=True, lag=BUSY_NS_MAX)
        self.fleet = Fleet(self.world, timing=_TIMING)
        self.processes: list[Process] = []
        self.results: list[Any] = []
        # The longest lease that a process has asked for.
        self.lease_s = 0.0
        self.is_recording = True
        self.injected: list[Fault] = []
        # The faults that were possible after the last injected one.
        self.possible: list[Fault] = []
        self.awaited_lines: set[int] = set()
        self.entered_lines: set[int] = set()
        # Seconds, process, place and event.
        self.story: list[tuple[float, str, str, str]] = []
        # Property that this run put to the test → how it was violated, or "".
        self.findings: dict[str, str] = {}
        # Why this run cannot be judged, or "".
        self.obstacle = ""
        self._visits: Counter[tuple[str, str]] = Counter()
        self._background: list[asyncio.Future[Any]] = []
        self._failing_over = asyncio.Lock()

    async def main(self, db: Client) -> None:
        """Run the code until all work and all faults have ended, and judge it."""
        self.db, self.outside = db, Outside(self, db)
        await db.delete("quorate:prove:ready")
        sync = BorrowedDatabase(db, asyncio.get_running_loop())
        getattr(sys.modules.get("django.core.mail"), "outbox", []).clear()
        if self.scenario.setup:
            await asyncio.to_thread(run_setup, self.scenario, lambda: sync)
        await self.drive()
        await self.settle()
        self.is_recording = False
        if not self.schedule and self.results and all(isinstance(result, Exception) for result in self.results):
            self.obstacle = f"every call fails even without faults: {describe(self.results[0])}"
            return
        await self.outside.read_committed()
        await self.conclude()
        if invariant := self.scenario.invariant:
            is_plain = not inspect.iscoroutinefunction(invariant)
            known = {
                "db": sync if is_plain and self.source.is_plain else db,
                "results": self.results,
                **self.outside.systems,
            }
            try:
                given = {name: known[name] for name in signature_of(invariant).parameters}
                answer = invariant(**given) if given.get("db") is db else await asyncio.to_thread(invariant, **given)
                answer = await answer if inspect.isawaitable(answer) else answer
                self.judge(INVARIANT, "" if answer is None or answer else f"the invariant returned {answer!r}")
            except Exception as error:  # noqa: BLE001  (such as a KeyError for a record that is missing)
                self.judge(INVARIANT, describe(error))

    async def start(self) -> Process:
        """Start another process."""
        process = Process(self)
        self.processes.append(process)
        error = await process.run(process.load)
        if error is not None and process.incarnation.is_alive:
            raise UsageError(f"{self.source.path.name} cannot be started: {describe(error)}") from error
        return process

    async def call(self, index: int, process: Process | None = None) -> Any:
        """Call the target with one of the inputs, by default in a new process; return its result or exception."""
        at = process if process and process.incarnation.is_alive else await self.start()
        result = await at.run(lambda: at.call(at.target, self.inputs[index]), f"input {index + 1}")
        self.note(at.host.name, "", f"input {index + 1} ends with {result!r}")
        self.results.append(result)
        return result

    def spawn(self, work: Awaitable[T]) -> "asyncio.Future[T]":
        """Run work outside of the processes. The run does not end before it."""
        self._background.append(asyncio.ensure_future(work, loop=self.world.lab.loop))
        return self._background[-1]

    async def settle(self) -> None:
        """Wait until all requests have arrived and all faults have ended."""
        while self._background:
            await self._background.pop()

    async def fail_over(self) -> None:
        """Kill the leader of the cluster, and restart it."""
        async with self._failing_over:
            await self.fleet.strike("crash leader", self.fleet.cluster.hosts[0])

    def choose(self, names: tuple[str, ...], place: str, process: str) -> str:
        """Return which of the possible faults the schedule has here, or ""."""
        offered = [(name, place) for name in names if name in self.faults]
        self._visits.update(offered)
        for fault in [Fault(*point, self._visits[point]) for point in offered]:
            if fault in self.schedule:
                self.injected.append(fault)
                self.possible.clear()
                self.note(process, place, f"FAULT: {FAULTS[fault.name]}")
                return fault.name
            self.possible.append(fault)
        return ""

    def note(self, process: str, place: str, event: str) -> None:
        """Add a line to what the card tells about a failing run."""
        if self.is_recording:
            self.story.append((self.world.now / SECOND, process, place, event))

    def judge(self, claim: str, violation: str = "") -> None:
        """Record that a property was put to the test. The first violation counts."""
        self.findings[claim] = self.findings.get(claim) or violation

    def current_unit(self) -> str:
        """Return the job, call or step to which the calling code belongs."""
        return unit.get()

    def may_exhaust(self) -> bool:
        """Return whether the calling code has a limited number of attempts, all of which may fail."""
        return False

    async def drive(self) -> None:
        """Start processes, give them the inputs, and wait for the outcomes."""
        raise NotImplementedError

    async def serve(self, process: Process) -> None:
        """Start the workers of a new process."""

    async def conclude(self) -> None:
        """Judge the properties that concern the end of the run."""

    async def on_crash(self) -> None:
        """Handle the crash of a process."""

    async def on_pause(self, paused_unit: str) -> None:
        """Handle the start of a pause."""

    def on_progress(self, process: Process) -> None:
        """Handle that the code enters a function or sends a request."""

    def on_effect(self, effect: Effect) -> None:
        """Handle a request that has arrived."""
