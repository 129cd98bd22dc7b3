"""Keeps the code of workflows away from the worker's event loop, whose timers and tasks a replay would not repeat."""

import asyncio
import contextlib
import inspect
import sys
import traceback
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any, Final, NoReturn

from quorate.kernel.errors import UsageError

_ADVICE: Final = "use sleep, first, branch and parallel of quorate.services.workflows, or move it into a @step"
# The simulator reads `incarnation` to find the host of running code.
_HARMLESS: Final = ("get_debug", "is_closed", "is_running", "incarnation")


def _package_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def _describe(frames: list[FrameType], loop_method: str) -> str:
    """Name the use of asyncio and its place, given the frames from the innermost one outwards."""
    feature = f"the event loop's {loop_method}"
    for frame in frames:
        if _package_of(frame) == "quorate":
            feature = "a call of Quorate"
        elif _package_of(frame) != "asyncio":
            return f"awaits asyncio or I/O ({feature} at {frame.f_code.co_filename}:{frame.f_lineno}); {_ADVICE}"
        elif not (name := frame.f_code.co_qualname.partition(".")[0]).startswith("_ContextManager"):
            feature = f"asyncio.{name}"
    return f"awaits asyncio or I/O ({feature}); {_ADVICE}"


def use_of_asyncio(error: Exception) -> str | None:
    """Describe an error that asyncio raised because a workflow is not a task; None for other errors."""
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)][::-1]
    return _describe(frames, "") if isinstance(error, RuntimeError) and _package_of(frames[0]) == "asyncio" else None


class _RefusingLoop:
    """Stands in for the running loop, and reports its use."""

    def __init__(self, real: asyncio.AbstractEventLoop | None, report: Callable[[str], None]) -> None:
        self._real = real
        self._report = report

    def __getattr__(self, name: str) -> Any:
        frames = [frame for frame, _ in traceback.walk_stack(sys._getframe(1))]
        # Log handlers and finalizers are not part of the workflow. Reading the time changes nothing.
        is_foreign = any(_package_of(frame) == "logging" or frame.f_code.co_name == "__del__" for frame in frames)
        if is_foreign or name in _HARMLESS or (name == "time" and _package_of(frames[0]) != "asyncio"):
            return getattr(self._real, name)

        def refuse(*args: object, **_options: object) -> NoReturn:
            for coroutine in filter(inspect.iscoroutine, args):
                coroutine.close()
            self._report(reason := _describe(frames, name))
            raise UsageError(f"a workflow {reason}")

        return refuse


def running_loop() -> asyncio.AbstractEventLoop | None:
    """Return the event loop that this thread runs, also in the code of a workflow."""
    loop: object = asyncio._get_running_loop()
    return loop._real if isinstance(loop, _RefusingLoop) else asyncio._get_running_loop()


def refuse_in_workflow() -> None:
    """Pause the run and raise UsageError if the caller is the code of a workflow. Call it before any effect."""
    loop: object = asyncio._get_running_loop()
    if isinstance(loop, _RefusingLoop):
        loop.call_soon(lambda: None)


@contextlib.contextmanager
def without_event_loop(report: Callable[[str], None]) -> Iterator[None]:
    """Refuse every use of the running loop during a block, and pass its description to `report`."""
    real = asyncio._get_running_loop()
    stand_in: Any = _RefusingLoop(real, report)
    with contextlib.ExitStack() as stack:
        # The current task belongs to the thread, so the workflow would otherwise see, and could cancel, the worker's.
        if real is not None and (task := asyncio.current_task(real)) is not None:
            asyncio._leave_task(real, task)
            stack.callback(asyncio._enter_task, real, task)
        asyncio._set_running_loop(stand_in)
        stack.callback(asyncio._set_running_loop, real)
        yield
