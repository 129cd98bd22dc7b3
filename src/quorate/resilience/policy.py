"""Policies: everything that protects a call to another system, in one object and one order.

    fallback( defer( retries( hedge( breaker( rate( limit( timeout( call ) ) ) ) ) ) ) )

Every attempt passes the parts from the breaker inwards: the breaker sees each attempt, and a call that waits for its
next attempt occupies no place in the limit. Deadlines bound all parts.
"""

import functools
import inspect
import random
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final, NamedTuple, ParamSpec, TypeVar, get_args

from quorate.kernel import TimeSpan
from quorate.kernel.errors import ConfigError, UsageError
from quorate.resilience.attempt import SUSPENDING, Attempt, EventKind
from quorate.resilience.breaker import Breaker
from quorate.resilience.budget import Budget
from quorate.resilience.common import SYSTEM_CLOCK, Clock, Rejected, check_count, check_range, check_seconds
from quorate.resilience.deadlines import time_left
from quorate.resilience.execution import Blocking, Execution, run_blocking
from quorate.resilience.failures import Failures, had_no_effect, is_transient, retry_after
from quorate.resilience.hedging import Latencies, first_success
from quorate.resilience.limits import Concurrency, RateLimit

P = ParamSpec("P")
R = TypeVar("R")

ATTEMPTS_MAX: Final = 100
_RAISE: Final = object()


class Event(NamedTuple):
    """Something that a policy did or saw."""

    kind: EventKind
    error: BaseException | None
    # Seconds until the next attempt, for "retry".
    pause: float


class Policy:
    """Protects calls of async and sync functions. Use it as a decorator, or pass a function to `call`.

    Args:
        timeout: seconds for one attempt. A sync function cannot be interrupted, but a late result is a failure for the
            breaker, and the function can read `remaining()`.
        attempts: calls at most, the first one included.
        idempotent: whether the function may run twice. If not, it is repeated only after errors that certainly had no
            effect: `DefiniteError` and refused connections.
        retry_on: the errors that mean that the target failed, as types or a predicate. Only they are retried, count for
            the breaker and lead to the fallback. `TimeoutError` is always one of them.
        wait_min: least seconds between attempts. The wait is drawn between this and twice, four times, … as much.
        wait_max: most seconds between attempts. If the server asks for more (`Retry-After`), the call fails at once.
        budget: limits retries and hedges; share it among policies with the same target. Default: one for this policy.
        hedge: the percentile of recent latencies, such as 0.95, after which a second call is sent.
        breaker: stops calling a target that fails.
        rate: limits calls per second.
        limit: limits calls in progress.
        defer: receives the arguments of a call that failed or was refused, to process it later, such as `queue.put`.
            The caller then gets the fallback. Like a retry, it needs a call that is idempotent or had no effect.
        fallback: what to return instead of raising; a function receives the error.
        on_event: called with each event, in the thread of the call; must not raise.
        clock: replaces the system's clock.
        rng: draws the waits; pass a seeded one for reproducible tests.

    Attributes:
        counts: how often each kind of event has happened.
    """

    def __init__(
        self,
        *,
        timeout: TimeSpan = 10.0,
        attempts: int = 1,
        idempotent: bool = False,
        retry_on: Failures = is_transient,
        wait_min: TimeSpan = 0.05,
        wait_max: TimeSpan = 5.0,
        budget: Budget | None = None,
        hedge: float | None = None,
        breaker: Breaker | None = None,
        rate: RateLimit | None = None,
        limit: Concurrency | None = None,
        defer: Callable[..., object] | None = None,
        fallback: object = _RAISE,
        on_event: Callable[[Event], object] | None = None,
        clock: Clock = SYSTEM_CLOCK,
        rng: random.Random | None = None,
    ) -> None:
        timeout = check_seconds("timeout", timeout)
        check_count("attempts", attempts, 1, ATTEMPTS_MAX)
        wait_min = check_seconds("wait_min", wait_min)
        wait_max = check_seconds("wait_max", wait_max)
        check_range("wait_min", wait_min, 0, wait_max)
        parts = (("breaker", breaker, Breaker), ("limit", limit, Concurrency), ("budget", budget, Budget))
        for name, part, kind in (*parts, ("rate", rate, RateLimit)):
            if part is not None and not isinstance(part, kind):
                raise ConfigError(f"{name} must be a {kind.__name__}, got {part!r}")
        if not (callable(retry_on) or isinstance(retry_on, tuple)):
            raise ConfigError(f"retry_on must be an exception type, a tuple of them or a function, got {retry_on!r}")
        if hedge is not None and not idempotent:
            raise ConfigError("hedge sends calls twice, so it needs idempotent=True")
        if defer is not None and fallback is _RAISE:
            raise ConfigError("defer needs a fallback: the result that tells the caller that the call was deferred")
        self.timeout, self.breaker, self.rate, self.limit, self.clock = timeout, breaker, rate, limit, clock
        self.latencies = None if hedge is None else Latencies(hedge)
        self.counts: dict[EventKind, int] = dict.fromkeys(get_args(EventKind), 0)
        self._attempts, self._idempotent, self._retry_on = attempts, idempotent, retry_on
        self._wait_min, self._wait_max = wait_min, wait_max
        self._budget = budget or Budget()
        self._defer, self._fallback, self._on_event = defer, fallback, on_event
        self._rng = rng or random.Random()
        self._blocking = Blocking(clock)

    def __call__(self, function: Callable[P, R]) -> Callable[P, R]:
        """Protect every call of a function, async or sync."""
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise UsageError(f"{function!r} is a generator, which a policy cannot repeat: protect a block in it")
        if inspect.iscoroutinefunction(function):

            @functools.wraps(function)
            async def call(*args: P.args, **kwargs: P.kwargs) -> Any:
                return await self._run(SUSPENDING, function, args, kwargs)

            return call  # type: ignore[return-value]
        self._refuse_hedging()

        @functools.wraps(function)
        def call_sync(*args: P.args, **kwargs: P.kwargs) -> R:
            return run_blocking(self._run(self._blocking, function, args, kwargs))  # type: ignore[no-any-return]

        return call_sync

    def call(self, function: Callable[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R]:
        """Call an async function; await the result."""
        return self._run(SUSPENDING, function, args, kwargs)

    def call_sync(self, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Call a sync function; block this thread."""
        self._refuse_hedging()
        return run_blocking(self._run(self._blocking, function, args, kwargs))  # type: ignore[no-any-return]

    def attempt(self, *args: Any, **kwargs: Any) -> Attempt:
        """Protect one block, for use with `async with` or `with`. The arguments go to the key of the breaker."""
        return Attempt(self, args, kwargs)

    def is_failure(self, error: Exception) -> bool:
        """Return whether an error means that the target failed."""
        if isinstance(error, TimeoutError):
            return True
        if isinstance(self._retry_on, type | tuple):
            return isinstance(error, self._retry_on)
        return self._retry_on(error)

    def emit(self, kind: EventKind, error: BaseException | None = None, pause: float = 0.0) -> None:
        """Count an event and report it."""
        self.counts[kind] += 1
        if self._on_event is not None:
            self._on_event(Event(kind, error, pause))

    async def _run(self, execution: Execution, function: Callable[..., Any], args: Any, kwargs: Any) -> Any:
        self._budget.count_call(self.clock.now())
        attempt_count = 0
        # The last error after which the call may have happened. A later one that says "it did not" must not replace it.
        doubt: Exception | None = None
        while True:
            attempt_count += 1
            try:
                if self.latencies is None or self.latencies.delay is None:
                    return await self._try(execution, function, args, kwargs)
                begin = functools.partial(self._try, execution, function, args, kwargs)
                return await first_success(begin, self.latencies.delay, self._may_hedge)
            except Exception as error:  # noqa: BLE001 - raised again by `_fall_back`
                if not had_no_effect(error):
                    doubt = error
                pause = self._pause_after(error, attempt_count)
                if pause is None:
                    return await self._fall_back(execution, doubt or error, args, kwargs)
            await execution.sleep(pause)

    async def _try(self, execution: Execution, function: Callable[..., Any], args: Any, kwargs: Any) -> Any:
        attempt = Attempt(self, args, kwargs)
        seconds = await attempt.begin(execution)
        try:
            result = await execution.call(function, args, kwargs, seconds)
        except BaseException as error:
            attempt.end(error)
            raise
        attempt.end(None)
        return result

    def _pause_after(self, error: Exception, attempt_count: int) -> float | None:
        """Return the seconds until the next attempt; None if the error is final."""
        if attempt_count == self._attempts or isinstance(error, Rejected) or not self.is_failure(error):
            return None
        if not self._idempotent and not had_no_effect(error):
            return None
        least = max(self._wait_min, retry_after(error))
        if least > self._wait_max:
            return None
        # "Full jitter" (Brooker 2015) above a floor, so that no retry follows at once or before the server allows it.
        pause = self._rng.uniform(least, min(self._wait_max, least * 2**attempt_count))
        if pause >= time_left():
            return None
        if not self._budget.take_retry(self.clock.now()):
            self.emit("over_budget", error)
            return None
        self.emit("retry", error, pause)
        return pause

    async def _fall_back(self, execution: Execution, error: Exception, args: Any, kwargs: Any) -> Any:
        if self._fallback is _RAISE or not (isinstance(error, Rejected) or self.is_failure(error)):
            raise error
        if self._defer is not None:
            if not self._idempotent and not had_no_effect(error):
                raise error
            try:
                await execution.result(self._defer(*args, **kwargs))
            except Exception as cause:
                if had_no_effect(cause):  # which says nothing about the call
                    raise error from cause
                raise
        self.emit("fallback", error)
        return await execution.result(self._fallback(error)) if callable(self._fallback) else self._fallback

    def _may_hedge(self) -> bool:
        is_allowed = self._budget.take_retry(self.clock.now())
        self.emit("hedge" if is_allowed else "over_budget")
        return is_allowed

    def _refuse_hedging(self) -> None:
        if self.latencies is not None:
            raise UsageError("a sync function cannot be hedged")
