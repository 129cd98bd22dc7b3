"""One run of plain functions, in which one actor at a time goes from one point to its next.

Each request has a process, and so have the workers of each app. An *actor* is one of their threads: a request, an
attempt of a job or step, or a thread that these start. It stops before each point until it is chosen. Then the
simulation runs until everything is at rest again. An actor that is still inside its point then waits for a lock.
"""

import asyncio
import contextlib
import functools
import inspect
import os
import sys
import threading
import traceback
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any, Final, Literal, NamedTuple, TypeVar

from quorate.base.common.sql_errors import Deadlock, SerializationFailure
from quorate.client import RemoteExecutor, Transaction
from quorate.kernel import MILLISECOND, SECOND
from quorate.kernel.errors import Conflict, ConnectionLost
from quorate.races.deliveries import Delivery
from quorate.races.details import Details, details_of
from quorate.races.forks import NoVerdict
from quorate.races.orders import Access, Move, Order, Sleepers, still_asleep
from quorate.races.outcomes import SERVER_ERROR, Outcome, Record, status_of, text_of
from quorate.races.points import SERVICES, Point, current_point, own_place
from quorate.races.serial_orders import kept_orders
from quorate.races.source import describe
from quorate.races.stage import Stage
from quorate.races.templates import STEP_DELAY_S, Spans
from quorate.services import Worker, attempts
from quorate.sim import Host, Incarnation
from quorate.sim.own_code import is_own_code
from quorate.sim.running import running_incarnation

T = TypeVar("T")

STEP_COUNT_MAX: Final = 1_000
# Jobs that are due later do not run, and an actor that waits for longer is stuck.
WAIT_S_MAX: Final = 120
# No request to the node takes this long; a writer may keep the database lock for most of the second time.
_SLICE_S: Final = 0.01
_BLOCKED_S: Final = 0.25
_ATTEMPT_COUNT_MAX: Final = 5
# One worker stands for any number of processes, so it has a place for each job of a run. A job has at least two steps.
_JOB_COUNT_MAX: Final = STEP_COUNT_MAX // 2


class Plan(NamedTuple):
    """What a run is to do."""

    beginning: Order = ()
    sleepers: Sleepers = {}  # noqa: RUF012  (never changed)
    # Whether each request and task runs to its end before the next one begins.
    is_serial: bool = False
    # Whether it has another clock, other random numbers and other ids.
    is_shifted: bool = False
    # Whether each step takes longer, as it also does in a shifted run.
    is_slow: bool = False
    # "crash", "drop" or "refuse", and the number of its step.
    fault: tuple[str, int] = ("", -1)
    # Whether a request is made again after its fault.
    has_retry: bool = False
    # Whether a request is made again after a serialization failure.
    retries_conflicts: bool = True
    # The requests that do nothing in this run.
    absent: tuple[str, ...] = ()


class Event(NamedTuple):
    """A point that an actor has passed, or something else that it has met."""

    actor: str
    point: Point
    remark: str = ""


@dataclass
class Trace:
    """What a run has done."""

    moves: list[Move] = field(default_factory=list)
    # The point of each move, and all points in the order of their ends.
    points: list[Point] = field(default_factory=list)
    events: list[Event] = field(default_factory=list)
    outcome: Outcome = field(default_factory=Counter)
    details: set[Details] = field(default_factory=set)
    # Actor → the exception with which it has ended.
    errors: dict[str, str] = field(default_factory=dict)
    # The requests that have ended with a serialization failure.
    conflicts: set[str] = field(default_factory=set)
    # The requests and tasks whose own code has slept, so that keys may have expired.
    have_slept: set[str] = field(default_factory=set)
    # How the invariant has failed.
    violation: str = ""
    notes: set[str] = field(default_factory=set)
    # Work that did not run, and effects that are not part of the outcome.
    left_out: set[str] = field(default_factory=set)
    simulated_s: float = 0.0
    spans: Spans = ()
    modules: list[str] = field(default_factory=list)
    templates: list[tuple[int, str]] = field(default_factory=list)

    @property
    def order(self) -> Order:
        """The actor of each step."""
        return tuple(move.actor for move in self.moves)

    @functools.cached_property
    def told_events(self) -> list[Event]:
        """The events of an ended run, as a card tells them.

        FastAPI runs a plain view in another thread. If one thread does all the work of a request, it gets its name.
        The request itself may still end the transaction of that thread.
        """
        steps = [event for event in self.events if event.point.kind not in ("start", "end")]
        workers = {event.actor for event in steps if event.point.verb not in ("commit", "rollback")}
        units = {actor: actor.partition(".")[0] for actor in workers}
        counts = Counter(units.values())
        names = {actor: unit for actor, unit in units.items() if unit.isdecimal() and counts[unit] == 1}
        return [event._replace(actor=names.get(event.actor, event.actor)) for event in self.events]


@dataclass
class _Actor:
    # "1" for the first request, "1.2" for another thread of its process, and "t1" for the first task.
    name: str
    host: Host
    state: Literal["running", "ready", "inside", "done"] = "running"
    point: Point = field(default_factory=lambda: Point("start", ""))
    fault: str = ""
    # An actor that sleeps and then comes to the same point a third time polls. It is not
    # chosen until another one moves, because the number of orders would have no end.
    visits: Counter[tuple[str, str]] = field(default_factory=Counter)
    has_slept: bool = False
    is_polling: bool = False
    has_passed_end: bool = False

    @property
    def unit(self) -> str:
        return self.name.partition(".")[0]


class Interleaving:
    """See the module. It is the `Watcher` of its process."""

    def __init__(self, stage: Stage, requests: Sequence[Callable[[], object]], plan: Plan) -> None:
        self.trace = Trace()
        self.results: list[object] = [None] * len(requests)
        self._stage, self._requests, self._plan = stage, requests, plan
        # Host → the number of its request, its workload, or its delivery.
        self._hosts: dict[object, Any] = {}
        self._actors: list[_Actor] = []
        self._by_thread: dict[threading.Thread, _Actor] = {}
        self._clients: dict[Host, Any] = {}
        self._access = Access()
        self._change_count = self._sleeper_count = 0
        self._lease_s = 3.0
        self._escape = ""
        self._released: Point | None = None
        stage.points.watcher = self
        stage.points.wrap(attempts.WorkAttempt, "call", self._attempt)
        if stage.task_runner:
            stage.points.wrap(stage.task_runner, "_call", self._django_task)
        stage.points.wrap(Incarnation, "stall", self._sleep)
        stage.points.wrap(Transaction, "_add", self._command)
        for name in ("read", "write"):
            stage.points.wrap(RemoteExecutor, name, self._command)

    # -- in the threads of the application --------

    def is_watching(self) -> bool:
        """See `Watcher`."""
        return (process := running_incarnation()) is not None and process.host in self._hosts

    def on_escape(self, what: str) -> None:
        """See `Watcher`."""
        self._escape = self._escape or what

    def on_mail(self, message: Any) -> None:
        """See `Watcher`."""
        vars(sys.modules["django.core.mail"]).setdefault("outbox", []).append(message)
        parts = {"to": ", ".join(message.recipients()), "subject": str(message.subject), "body": str(message.body)}
        for index, (content, _) in enumerate(getattr(message, "alternatives", ())):
            parts[f"body.{index + 1}"] = str(content)
        if message.attachments:
            self.trace.left_out.add("the attachments of mails")
        self.trace.outcome[Record.of("mail", parts)] += 1

    @contextlib.contextmanager
    def around(self, point: Point) -> Iterator[None]:
        """See `Watcher`."""
        actor = self._by_thread.get(threading.current_thread()) or self._new_actor()
        actor.visits[point.place, point.text] += 1
        actor.is_polling = actor.has_slept and actor.visits[point.place, point.text] > 2
        if point.verb in ("commit", "rollback") and point.line.startswith(f"django{os.sep}") and actor.point.line:
            point.line = actor.point.line  # a decorator ends the transaction, so no line of the view is on the stack
        actor.point, actor.state = point, "ready"
        self._change_count += 1
        assert actor.host.incarnation is not None, "its thread runs"
        actor.host.incarnation.threads.block(lambda: actor.state == "inside")
        try:
            if actor.fault == "refuse":
                raise ConnectionRefusedError("the request was refused")
            yield
            if actor.fault == "drop":
                raise point.lost_reply()
        finally:
            actor.state, actor.fault = "running", ""
            self._access.add(point.access)
            if point is not self._released:
                self.trace.events.append(Event(actor.name, point))
            self._change_count += 1

    def _new_actor(self, name: str = "") -> _Actor:
        host: Any = getattr(running_incarnation(), "host", None)
        if not name:
            unit = next((one.unit for one in reversed(self._actors) if one.host is host), "t0")
            name = f"{unit}.{1 + sum(one.unit == unit for one in self._actors)}"
        self._actors.append(actor := _Actor(name, host))
        self._by_thread[threading.current_thread()] = actor
        return actor

    @contextlib.contextmanager
    def _acting(self, name: str) -> Iterator[_Actor]:
        actor = self._new_actor(name)
        try:
            self._stage.points.visit(Point("start", ""), bool)
            yield actor
        finally:
            actor.state = "done"
            del self._by_thread[threading.current_thread()]

    def _request(self, index: int) -> None:
        with self._acting(str(index + 1)) as actor:
            for _ in range(_ATTEMPT_COUNT_MAX):
                began = len(self.trace.moves)
                try:
                    with self._stage.servers.working():
                        result = None if actor.name in self._plan.absent else self._requests[index]()
                    if inspect.isawaitable(result) or inspect.isgenerator(result) or hasattr(result, "_result_cache"):
                        self.on_escape(
                            f"request {actor.name} returns a {type(result).__name__}, whose code has not run"
                        )
                except BaseException as error:  # noqa: BLE001  (an outcome like any other)
                    result = error
                if _is_conflict(result) and self._plan.retries_conflicts:
                    self.trace.notes.add(
                        "a request was made again after a serialization failure; its caller must do so too"
                    )
                elif not (self._plan.has_retry and isinstance(result, Exception) and self._plan.fault[1] >= began):
                    break
            if getattr(result, "streaming", False) is True:
                self.trace.left_out.add(f"request {actor.name} returns a streaming response, whose body was not read")
            record = Record.of(f"result {actor.name}", result)
            text = (
                f"raises {describe(result)}"
                if isinstance(result, BaseException)
                else f"returns {text_of(record.fields)}"
            )
            end = Point("end", text, has_raised=isinstance(result, BaseException), status=status_of(record))
            self._stage.points.visit(end, bool)
            self.results[index] = result
            # A framework may turn the exception into a response, also if it comes from another thread.
            errors = [event.point.error for event in self.trace.events if event.actor.partition(".")[0] == actor.name]
            if _is_conflict(result) or (end.status == SERVER_ERROR and "SerializationFailure" in errors):
                self.trace.conflicts.add(actor.name)
            self.trace.outcome[record] += 1
            self.trace.details.update(details_of(record.subject, result))
            if isinstance(result, BaseException):
                self.trace.errors[actor.name] = describe(result)
                if isinstance(result, AssertionError) and not self._plan.fault[0]:
                    self.trace.violation = describe(result)

    def _attempt(self, call: Callable[[], T], attempt: Any, function: object, *_: object) -> T:
        is_import = getattr(function, "func", function) is self._stage.task_import
        if is_import or threading.current_thread() in self._by_thread:
            return call()
        with self._acting(f"t{1 + sum(one.name[0] == 't' for one in self._actors)}") as actor:
            work, end = attempt.work, Point("end", "returns")
            if not isinstance(self._hosts[actor.host], str):  # it frees the key of its job; those of Django are random
                end.access.writes.add(SERVICES)
            try:
                return call()
            except Exception as error:
                cause = error.__cause__ if type(error).__name__ == "Drop" and error.__cause__ else error
                end.text, end.has_raised = f"raises {describe(cause)}", True
                if not _is_conflict(error) and not isinstance(error, Conflict):
                    self.trace.errors[actor.name] = describe(cause)
                    self.trace.outcome[Record.of("task", cause)] += 1
                    self.trace.details.update(details_of("task", cause))
                raise
            finally:
                tx = work._tx if hasattr(work, "_tx") else work and attempt.tx
                if not actor.has_passed_end:
                    self._stage.points.end_work(tx, end)

    def _deliver(self, delivery: Delivery) -> None:
        with self._acting(f"t{1 + sum(one.name[0] == 't' for one in self._actors)}") as actor:
            end = Point("end", "returns")
            try:
                with self._stage.servers.working(delivery.delay_s):
                    delivery.run()
            except Exception as error:  # noqa: BLE001  (an outcome like any other)
                end.text, end.has_raised = f"raises {describe(error)}", True
                self.trace.errors[actor.name] = describe(error)
                self.trace.outcome[Record.of("task", error)] += 1
                self.trace.details.update(details_of("task", error))
            self._stage.points.visit(end, bool)

    def _django_task(self, call: Callable[[], None], runner: Any) -> None:
        """Visit the end of a task without a transaction before its thread acknowledges it.

        A crash at the end of the attempt would come too late to repeat the task's last write.
        """
        call()
        if runner._job._tx is None:
            self._by_thread[threading.current_thread()].has_passed_end = True
            self._stage.points.end_work(None, Point("end", "returns"))

    def _sleep(self, call: Callable[[], None], *_: object) -> None:
        is_own = bool(own_place())
        if is_own and (actor := self._by_thread.get(threading.current_thread())):
            actor.has_slept = True
            self.trace.have_slept.add(actor.unit)
        self._sleeper_count += is_own
        call()
        self._sleeper_count -= is_own
        self._change_count += is_own

    def _command(self, call: Callable[[], T], _executor: object, args: list[bytes], *_: object) -> T:
        if args[0] == b"QUORATE.TAKE":
            self._lease_s = max(self._lease_s, int(args[3]) / 1000)
        if current_point() is None and asyncio._get_running_loop() and own_place():
            self._stage.points.escape("awaits the client; here only the calls of plain functions are points")
        return call()

    def _work(self, host: Host, workload: Any) -> None:
        app = self._stage.app_of(workload)

        async def serve() -> None:
            assert app is not None, "it has work"
            keys = [key for key in app._select() if key[0] != "schedule"]
            async with app.open() as db, app._running(db, keys, 0, host=host.ip):
                self._clients[host] = db
                for worker in self._workers():
                    worker.concurrency = _JOB_COUNT_MAX
                    worker.wake.set()
                await asyncio.Future()

        asyncio.run(serve())

    # -- in the laboratory --------

    async def main(self) -> None:
        """Run all requests, and the work that they cause. Raise NoVerdict."""
        for index in range(len(self._requests)):
            self._launch(index)
        await self._come_to_rest(0)
        plan, moves, sleepers = self._plan, self.trace.moves, self._plan.sleepers
        while ready := await self._wait_for_actors():
            if len(moves) >= STEP_COUNT_MAX:
                raise NoVerdict(
                    f"a run has more than {STEP_COUNT_MAX:,} steps; the last is at {self.trace.points[-1].place}"
                )
            if len(moves) < len(plan.beginning):
                if (name := plan.beginning[len(moves)]) not in ready:
                    break
            else:
                name = min(
                    ready, key=lambda one: (one in sleepers, not moves or one != moves[-1].actor, one[0] != "t", one)
                )
            if plan.is_shifted or plan.is_slow:  # a duration that the code measures must differ too
                await asyncio.sleep(STEP_DELAY_S)
            self._access = Access()
            moves.append(Move(name, tuple(ready), self._access))
            await self._step(ready[name], plan.fault[0] if plan.fault[1] == len(moves) - 1 else "")
            if plan.is_serial:
                self._access.writes |= kept_orders(name, self.trace.points[-1], is_polling=ready[name].is_polling)
            if len(moves) >= len(plan.beginning):
                sleepers = still_asleep(sleepers, moves[-1])
        if len(moves) < max(len(plan.beginning), plan.fault[1] + 1):
            raise NoVerdict("an order could not be repeated; the code has changed, or is not deterministic")
        self._stage.points.watcher = None

    def _launch(self, role: Any) -> None:
        # The random numbers of a host follow from its name.
        host = self._stage.host(f"{'other-' * self._plan.is_shifted}process-{len(self._hosts) + 1}")
        self._hosts[host] = role
        self._change_count += 1
        if isinstance(role, int):
            host.launch_sync(self._request, role)
        elif isinstance(role, Delivery):
            host.time.wall_offset_ns += round(role.delay_s * SECOND)
            host.launch_sync(self._deliver, role)
        else:
            self._clients[host] = None
            host.launch_sync(self._work, host, role)

    def _launch_deliveries(self, *, is_idle: bool) -> None:
        for delivery in [one for one in self._stage.deliveries if is_idle or not one.is_patient]:
            self._stage.deliveries.remove(delivery)
            if delivery.is_retry or delivery.delay_s <= WAIT_S_MAX:
                self._launch(delivery)
            else:
                self.trace.outcome[Record.of(f"task {delivery.name}", delivery.arguments)] += 1
                self.trace.left_out.add(
                    f"{delivery.name} did not run, because it is due after more than {WAIT_S_MAX} s"
                )

    async def _step(self, actor: _Actor, fault: str) -> None:
        point = actor.point
        self.trace.points.append(point)
        if fault:
            self.trace.events.append(Event(actor.name, point, fault))
        if fault == "crash":
            await self._crash(actor.host)
            return
        for other in self._actors:
            if other.is_polling and other is not actor:
                self.trace.left_out.add(f"{other.point.place} polls; orders in which it gives up were not tried")
            if not actor.has_slept:
                other.is_polling = False
        events, self._released = self.trace.events, point
        events.append(Event(actor.name, point))
        position = len(events) - 1
        if point.kind == "end" and any(one.queue.limits for one in self._workers()):  # it lets another job begin
            self._access.writes.add(SERVICES)
        leftovers = self._leftover_threads()
        actor.state, actor.fault, actor.has_slept = "inside", fault, False
        await self._come_to_rest(0)
        if (
            str(actor.state) in ("inside", "running")  # it may have changed during that wait
            or point.committed
            or point.verb in ("commit", "rollback")
            or point.kind == "end"
        ):
            await self._come_to_rest(_BLOCKED_S)
        for other in self._actors:  # it may have got one lock in this step, and now wait for the next
            if other.state == "inside" and other.point.access.conflicts_with(self._access):
                self._access.add(other.point.access)
        if not point.is_done:
            self._access.add(point.access)
            self._access.writes.update([SERVICES] if point.kind == "call" else [])
            events[position] = Event(actor.name, point, "waits")
        self._released = None
        self._check_thread_locks()
        for other in leftovers:
            if other.state == "ready" and other.host is not actor.host:
                # The steps of both processes would have one actor, so the search would never reorder them.
                raise NoVerdict(
                    f"{other.point.place} runs in a thread that two processes share; start it in the request"
                )

    def _leftover_threads(self) -> list[_Actor]:
        """Return the idle threads of the requests and deliveries that have ended."""
        ended = {one.host for one in self._actors if one.state == "done" and one.host not in self._clients}
        return [one for one in self._actors if one.host in ended and one.state == "running"]

    def _check_thread_locks(self) -> None:
        """All processes of a run share their globals, so a global lock would hide a race between real processes."""
        for thread, actor in self._by_thread.items():
            top = sys._current_frames().get(thread.ident or 0) if actor.state == "running" else None
            for (frame, _), (caller, line) in pairwise(traceback.walk_stack(top) if top else ()):
                if frame.f_code.co_qualname.startswith("_acquire_of") and is_own_code(
                    path := caller.f_code.co_filename
                ):
                    self.on_escape(
                        f"{os.path.basename(path)}:{line} waits for a lock of `threading`, "
                        "which does not exclude other processes"
                    )

    async def _crash(self, host: Host) -> None:
        host.crash()
        self._clients.pop(host, None)
        for actor in self._actors:
            if actor.host is host:
                actor.state = "done"
        if isinstance(role := self._hosts[host], int):
            self.results[role] = ConnectionLost("the process crashed")
        if isinstance(role, Delivery) and not role.survives_crash:
            self.trace.notes.add(f"a killed worker loses {role.name}, because that task lacks acks_late=True")
        elif not isinstance(role, int) or self._plan.has_retry:
            self._launch(role)
        await asyncio.sleep(0 if isinstance(role, int) else self._lease_s + 2)
        await self._come_to_rest(_BLOCKED_S)

    def _workers(self) -> list[Worker]:
        owners = (getattr(stop, "__self__", None) for db in self._clients.values() if db for stop in db.workers)
        return [one for one in owners if isinstance(one, Worker)]

    async def _come_to_rest(self, patience_s: float) -> None:
        """Wait until nothing has happened for one slice, or for some time if an actor is not at its next point."""
        quiet_s = 0.0
        for _ in range(round(WAIT_S_MAX / _SLICE_S)):
            before = self._change_count
            await asyncio.sleep(_SLICE_S)
            if self._escape:
                raise NoVerdict(self._escape)
            self._launch_deliveries(is_idle=False)
            for workload in list(self._stage.workloads):
                if workload not in self._hosts.values() and self._stage.has_work(workload):
                    self._launch(workload)
            is_busy = None in self._clients.values() or any(one.resting_with is None for one in self._workers())
            quiet_s = 0 if is_busy or self._sleeper_count or before != self._change_count else quiet_s + _SLICE_S
            if quiet_s > (patience_s if any(one.state != "ready" for one in self._unfinished()) else 0):
                return
        raise NoVerdict(f"the code sleeps or works for more than {WAIT_S_MAX} s between two points")

    def _unfinished(self) -> list[_Actor]:
        """The end of another thread is not known, because a pool keeps it."""
        return [one for one in self._actors if one.state != "done" and (one.name == one.unit or one.state != "running")]

    async def _wait_for_actors(self) -> dict[str, _Actor]:
        """Return those that can take the next step; none at the end of the run."""
        world = self._stage.world
        deadline = world.now + WAIT_S_MAX * SECOND
        while True:
            unfinished = self._unfinished()
            ready = [one for one in unfinished if one.state == "ready"]
            if self._plan.is_serial and (begun := {one.unit for one in unfinished if one.point.kind != "start"}):
                # A request may wait for a task, but not for another request.
                own = [one for one in ready if one.unit in begun and not one.is_polling]
                ready = own[:1] or [one for one in ready if one.unit in begun or one.name[0] == "t"]
            if self._stage.deliveries and all(one.is_polling for one in ready):
                self._launch_deliveries(is_idle=True)
                await self._come_to_rest(0)
                continue
            if ready:
                return {one.name: one for one in [one for one in ready if not one.is_polling] or ready[:1]}
            dues = [one.due_ms * MILLISECOND - self._stage.wall_ns for one in self._workers() if one.due_ms]
            is_working = any(one.resting_with for one in self._workers())
            if not unfinished and not is_working and min(dues, default=deadline) >= deadline:
                self.trace.left_out.update(
                    [f"work that is due after more than {WAIT_S_MAX} s did not run"] if dues else []
                )
                return {}
            if world.now > deadline:
                places = ", ".join(one.point.place for one in unfinished if one.point.place) or "a job"
                raise NoVerdict(f"a run does not end: it has waited for {WAIT_S_MAX} s at or after {places}")
            await asyncio.sleep(_BLOCKED_S)
            await self._come_to_rest(0)


def _is_conflict(error: object) -> bool:
    """Return whether the isolation level has refused a transaction, also behind the error of a framework."""
    while isinstance(error, BaseException) and not isinstance(error, SerializationFailure):
        if "40001" in (getattr(error, "sqlstate", None), getattr(error, "pgcode", None)):
            return True
        error = error.__cause__
    return isinstance(error, SerializationFailure) and not isinstance(error, Deadlock)
