"""How a policy waits and calls: by the event loop, or by blocking the thread.

A policy is written once, as coroutines. With `Blocking` they never suspend, so `run_blocking` can run them without an
event loop.
"""

import asyncio
import inspect
import types
from collections.abc import Awaitable, Callable, Coroutine, Generator
from concurrent.futures import Future
from typing import Any, TypeVar

from quorate.kernel.errors import UsageError
from quorate.resilience.common import Clock

T = TypeVar("T")


class Suspending:
    """Suspends the current task."""

    async def sleep(self, seconds: float) -> None:
        """Wait by the timers of the event loop."""
        await asyncio.sleep(seconds)

    async def wait(self, place: "Future[None]", seconds: float) -> None:
        """Wait for a place in a limit; raise TimeoutError if it is not granted in time."""
        async with asyncio.timeout(seconds):
            await asyncio.wrap_future(place)

    async def result(self, value: Any) -> Any:
        """Return the result of a part that may be async."""
        return await value if inspect.iscoroutine(value) else value

    def call(self, function: Callable[..., Any], args: Any, kwargs: Any, seconds: float) -> Awaitable[Any]:
        """Call an async function; interrupt it when the time is over."""
        result = function(*args, **kwargs)
        if type(result) is not types.CoroutineType and not inspect.isawaitable(result):
            raise UsageError(f"{function!r} is not async: use `Policy.call_sync`")
        return call_within(result, seconds)


class Blocking:
    """Blocks the current thread."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    async def sleep(self, seconds: float) -> None:
        """Wait by the clock of the policy."""
        self._clock.sleep(seconds)

    async def wait(self, place: "Future[None]", seconds: float) -> None:
        """Wait until another thread frees a place; raise TimeoutError."""
        place.result(seconds)

    async def result(self, value: Any) -> Any:
        """Return the result of a part, which must not be async."""
        if inspect.iscoroutine(value):
            value.close()
            raise UsageError(f"{value.__qualname__} is async, so this policy can protect only async functions")
        return value

    async def call(self, function: Callable[..., Any], args: Any, kwargs: Any, seconds: float) -> Any:
        """Call a function, which cannot be interrupted; it can read the time left with `remaining()`."""
        result = function(*args, **kwargs)
        if type(result) is types.CoroutineType:
            result.close()
            raise UsageError(f"{function!r} is async: await `Policy.call`")
        return result


Execution = Suspending | Blocking


def run_blocking(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
    raise AssertionError("blocking execution never suspends")


@types.coroutine
def call_within(awaitable: Awaitable[T], seconds: float) -> Generator[Any, Any, T]:
    """Await something for at most this time, counted from its first suspension; raise TimeoutError.

    Many calls end without waiting, for example when a cache answers. They need no timer, which would cost more than the
    rest of the policy: so the timer is set when the call first suspends.
    """
    steps = awaitable.__await__()
    try:
        signal = next(steps)
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
    # What `asyncio.timeout` does, without its three coroutines.
    task, is_late = asyncio.current_task(), False
    assert task is not None, "a call that suspends runs in a task"

    def interrupt() -> None:
        nonlocal is_late
        is_late = task.cancel()

    cancel_count, timer = task.cancelling(), task.get_loop().call_later(seconds, interrupt)
    try:
        while True:
            try:
                value = yield signal
            except BaseException as error:  # noqa: BLE001 - a cancellation belongs to the coroutine
                signal = steps.throw(error)
            else:
                signal = steps.send(value)
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
    except asyncio.CancelledError as cause:
        if is_late and task.cancelling() <= cancel_count + 1:
            raise TimeoutError from cause
        raise
    finally:
        timer.cancel()
        if is_late:
            task.uncancel()
