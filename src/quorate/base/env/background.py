"""Background: supervises the timers and tasks of a node or client, so that none of them ends unnoticed.

An exception is counted, shown in the status, and passed to the handler of the event loop, which logs it or fails the
simulation. Repeated work then runs again. A storage error or a failed assertion stops the node instead, because its
state can no longer be trusted. So does any exception in vital work, without which the node would hang.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial, wraps
from typing import Any, Final, NamedTuple, ParamSpec, TypeVar

from quorate.base.env.clock import Clock, Timer
from quorate.kernel import Duration
from quorate.kernel.errors import StorageError

P = ParamSpec("P")
T = TypeVar("T")

_RESTART_AFTER_S: Final = 1.0
_RECOVERED_AFTER_S: Final = 5.0
"""A restarted task counts as failing until it has run for about this long."""
_SHOWN_S: Final = 60.0


class _Failure(NamedTuple):
    cause: str
    loop: asyncio.AbstractEventLoop
    shown_until_s: float


class Background:
    """The timers and tasks of one node or client. A node shows their names without a login."""

    def __init__(self, fail: Callable[[StorageError], None] | None = None) -> None:
        self.failure_count = 0
        # Ends all periodic work.
        self.is_stopped = False
        self._fail = fail
        self._failures: dict[str, _Failure] = {}
        self._failing_until_s: dict[str, float] = {}

    def call(self, work: Callable[[], object], name: str = "", *, is_vital: bool = False) -> None:
        """Run work that is not repeated. The default name is that of the function."""
        try:
            work()
        except Exception as cause:  # noqa: BLE001  (it is reported)
            self._report(name or _name_of(work), cause, is_vital=is_vital)

    def step(self, work: Callable[[], object], name: str = "") -> None:
        """Run one round of repeated work. After an exception it counts as failing until a round succeeds."""
        try:
            work()
        except Exception as cause:  # noqa: BLE001  (it is reported)
            self._report(name or _name_of(work), cause, failing_s=math.inf)
        else:
            if self._failing_until_s:
                self._failing_until_s.pop(name or _name_of(work), None)

    def every(self, clock: Clock, interval: Duration, work: Callable[[], object], name: str) -> Timer:
        """Run a `step` after each interval, until the result is cancelled."""
        return _Periodic(self, partial(clock.call_after, interval), partial(self.step, work, name))

    def spawn(self, work: Coroutine[Any, Any, T], name: str, *, is_vital: bool = False) -> asyncio.Task[T]:
        """Start a task that is not repeated. The caller keeps it, and cancels it at the end."""
        task = asyncio.create_task(work, name=name)
        task.add_done_callback(partial(self.on_done, is_vital=is_vital))
        return task

    def on_done(self, task: asyncio.Task[Any], *, is_vital: bool = False) -> None:
        """Report the exception of a finished task, if it has one."""
        if not task.cancelled() and isinstance(cause := task.exception(), Exception):
            self._report(task.get_name(), cause, is_vital=is_vital)

    def keep(self, work: Callable[[], Awaitable[object]], name: str) -> asyncio.Task[None]:
        """Start a task for `until_done`. The caller keeps it, and cancels it at the end."""
        return asyncio.create_task(self.until_done(work, name), name=name)

    async def until_done(self, work: Callable[[], Awaitable[object]], name: str) -> None:
        """Run work until it returns; start it again a second after each exception."""
        task = asyncio.current_task()
        while True:
            try:
                await work()
            except Exception as cause:  # noqa: BLE001  (it is reported)
                self._report(name, cause, failing_s=_RECOVERED_AFTER_S)
            else:
                return
            if self.is_stopped or (task and task.cancelling()):  # the exception has replaced the cancellation
                return
            await asyncio.sleep(_RESTART_AFTER_S)

    def _report(self, name: str, cause: Exception, *, failing_s: float = 0, is_vital: bool = False) -> None:
        if (loop := asyncio._get_running_loop()) is None:  # groups are also simulated without an event loop
            raise cause
        # Without the message, which may contain users' data.
        text = (isinstance(cause, OSError) and cause.strerror) or type(cause).__name__
        is_known = self._is_failing(name) and self._failures[name].cause == text
        self.failure_count += 1
        self._failures[name] = _Failure(text, loop, loop.time() + _SHOWN_S)
        if failing_s:
            self._failing_until_s[name] = loop.time() + failing_s
        if self._fail is not None and isinstance(cause, StorageError):
            self._fail(cause)
            return
        if not is_known:
            loop.call_exception_handler({"message": "background work failed", "work": name, "exception": cause})
        if self._fail is not None and (is_vital or isinstance(cause, AssertionError)):
            self._fail(StorageError(f"stopped after an internal error in {name!r}: {cause!r}"))

    def _is_failing(self, name: str) -> bool:
        return name in self._failing_until_s and self._failures[name].loop.time() < self._failing_until_s[name]

    def failing(self) -> list[str]:
        """Describe the repeated work that fails now."""
        failures = list(self._failures.items())
        return [f"background work {name!r} fails ({one.cause})" for name, one in failures if self._is_failing(name)]

    def recent(self) -> list[str]:
        """Describe the other work that has failed in the last minute."""
        return [
            f"background work {name!r} failed in the last minute ({one.cause})"
            for name, one in list(self._failures.items())
            if one.loop.time() < one.shown_until_s and not self._is_failing(name)
        ]


def restarted(work: Callable[P, Awaitable[None]]) -> Callable[P, Coroutine[Any, Any, None]]:
    """Decorate a background loop of a client, so that it is reported and begins again after an exception."""

    @wraps(work)
    async def run(*args: P.args, **options: P.kwargs) -> None:
        await Background().until_done(partial(work, *args, **options), _name_of(work))

    return run


def _name_of(work: object) -> str:
    while isinstance(work, partial):
        work = work.func
    return getattr(work, "__qualname__", type(work).__name__)


class _Periodic:
    def __init__(
        self, background: Background, plan: Callable[[Callable[[], None]], Timer], step: Callable[[], None]
    ) -> None:
        self._background, self._plan, self._step = background, plan, step
        self._is_cancelled = False
        self._timer = plan(self._fire)

    def _fire(self) -> None:
        if not self._background.is_stopped:
            self._step()
            if not self._is_cancelled:
                self._timer = self._plan(self._fire)

    def cancel(self) -> None:
        self._is_cancelled = True
        self._timer.cancel()


class SupervisedClock:
    """A `Clock` whose callbacks run in `Background.call`."""

    def __init__(self, clock: Clock, background: Background) -> None:
        self.now = clock.now
        self._clock = clock
        self._call = background.call

    def wall_ns(self) -> int:
        """Return the wall time of the other clock."""
        return self._clock.wall_ns()

    def call_after(self, after: Duration, callback: Callable[[], None]) -> Timer:
        """Run a callback once, when the span has passed."""
        return self._clock.call_after(after, partial(self._call, callback))

    def call_soon(self, callback: Callable[[], None]) -> None:
        """Run a callback once, after those that are already due."""
        self._clock.call_soon(partial(self._call, callback))
