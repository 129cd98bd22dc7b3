"""`time` and `datetime` by the clocks of the running host."""

import datetime as dt
import time
from collections.abc import Callable
from typing import Any

from quorate.base.system.operating_system import WALL_CLOCK_IDS
from quorate.sim.foreign.hosted import Make, Replacements, on_host, replace_method
from quorate.sim.interfaces import HostLoop, HostProcess
from quorate.sim.running import current, running_incarnation
from quorate.sim.time import BILLION

_localtime = time.localtime


def _sleep(incarnation: HostProcess, seconds: float, /) -> None:
    """Block the host, and only this host, as a blocking call does."""
    if seconds < 0:
        raise ValueError("sleep length must be non-negative")
    if current.thread is None:
        incarnation.check()
    incarnation.stall(int(seconds * BILLION))


def _of_now(place: int, *, is_broken_down: bool = False) -> Make:
    """Return the replacement of a function whose last argument defaults to the current time."""

    def make(real: Any) -> Callable[..., Any]:
        def convert(incarnation: HostProcess, *args: Any) -> Any:
            if len(args) > place and args[place] is not None:
                return real(*args)
            now = incarnation.loop.wall_ns() / BILLION
            return real(*args[:place], _localtime(now) if is_broken_down else now)

        return on_host(convert)(real)

    return make


def _clock(read: Callable[[HostLoop], float]) -> Make:
    """Return the replacement of a clock: like `on_host`, but faster, because programs read clocks often."""

    def make(real: Callable[[], float]) -> Callable[[], float]:
        def now() -> float:
            incarnation = running_incarnation()
            if incarnation is None:
                return real()
            incarnation.count_clock_reading()
            return read(incarnation.loop)

        return now

    return make


def _numbered_clock_ns(incarnation: HostProcess, clock_id: int, /) -> int:
    time.clock_getres(clock_id)  # raises the error for an unknown clock
    incarnation.count_clock_reading()
    return incarnation.loop.wall_ns() if clock_id in WALL_CLOCK_IDS else incarnation.loop.time_ns()


def replacements() -> Replacements:
    """Yield the functions of `time`."""
    yield time, "time", _clock(lambda loop: loop.wall_ns() / BILLION)
    yield time, "time_ns", _clock(lambda loop: loop.wall_ns())
    for name in ("monotonic", "perf_counter", "process_time", "thread_time"):
        yield time, name, _clock(lambda loop: loop.time())
        yield time, f"{name}_ns", _clock(lambda loop: loop.time_ns())
    yield time, "clock_gettime_ns", on_host(_numbered_clock_ns)
    yield time, "clock_gettime", on_host(lambda *args: _numbered_clock_ns(*args) / BILLION)
    yield time, "sleep", on_host(_sleep)
    for name in ("gmtime", "localtime", "ctime"):
        yield time, name, _of_now(0)
    yield time, "asctime", _of_now(0, is_broken_down=True)
    yield time, "strftime", _of_now(1, is_broken_down=True)


def _now(incarnation: HostProcess, cls: Any, tz: Any = None) -> Any:
    moment = incarnation.loop.wall_ns()
    return cls.fromtimestamp(moment // BILLION, tz).replace(microsecond=moment % BILLION // 1_000)


def _utcnow(incarnation: HostProcess, cls: Any) -> Any:
    return _now(incarnation, cls, dt.UTC).replace(tzinfo=None)


def _today(_incarnation: HostProcess, cls: Any) -> Any:
    """From Python 3.15 on, `date.today` no longer calls `time.time`."""
    return cls.fromtimestamp(time.time())


def install(undo: list[Callable[[], None]]) -> None:
    """Replace `now`, `utcnow` and `today` in the types themselves, so that it works however these were imported."""
    for kind, name, answer in (
        (dt.datetime, "now", _now),
        (dt.datetime, "utcnow", _utcnow),
        (dt.date, "today", _today),
    ):
        original = vars(kind)[name]

        def real(cls: Any, *args: Any, original: Any = original, **keywords: Any) -> Any:
            return original.__get__(None, cls)(*args, **keywords)

        replace_method(kind, name, classmethod(on_host(answer)(real)), undo)
