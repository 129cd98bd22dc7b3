"""One attempt of a call: what it must pass before it begins, and what the policy learns when it ends."""

import asyncio
from types import TracebackType
from typing import Any, Final, Literal, Protocol, Self

from quorate.resilience.breaker import Breaker
from quorate.resilience.common import Clock, Rejected
from quorate.resilience.deadlines import current, restore, time_left
from quorate.resilience.execution import Blocking, Execution, Suspending, run_blocking
from quorate.resilience.hedging import Latencies
from quorate.resilience.limits import Concurrency, RateLimit

EventKind = Literal[
    "success", "failure", "cancelled", "rejected", "retry", "over_budget", "hedge", "fallback", "opened", "closed"
]
SUSPENDING: Final = Suspending()


class _Protection(Protocol):
    """The parts of a `Policy` that each attempt passes."""

    timeout: float
    clock: Clock
    breaker: Breaker | None
    rate: RateLimit | None
    limit: Concurrency | None
    latencies: Latencies | None

    def is_failure(self, error: Exception) -> bool: ...
    def emit(self, kind: EventKind, error: BaseException | None = None) -> None: ...


class Attempt:
    """Passes the breaker, the rate and the limit, and reports to them how the call ended.

    As a context manager it protects a block. A block cannot run twice, so it has no retries, hedges or fallback. Only
    `async with` can interrupt it.
    """

    __slots__ = ("_began", "_circuit", "_epoch", "_policy", "_seconds", "_timer", "_token")

    def __init__(self, policy: _Protection, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        self._policy = policy
        self._circuit = None if policy.breaker is None else policy.breaker.circuit(args, kwargs)

    async def begin(self, execution: Execution) -> float:
        """Wait until the call may start; return the seconds that it may take. Raise Rejected."""
        policy, circuit, epoch = self._policy, self._circuit, None
        clock = policy.clock
        now, left = clock.now(), time_left()
        try:
            if left == 0:
                raise Rejected("the deadline has passed", part="deadline")
            if circuit is not None:
                epoch = circuit.enter(now)
            if policy.rate is not None:
                delay = await execution.result(policy.rate.take(now, left))
                if delay > 0:
                    await execution.sleep(delay)
                now, left = clock.now(), time_left()
            if policy.limit is not None:
                place = policy.limit.enter()
                if place is not None:
                    await policy.limit.wait_for(place, execution, left)
                    now, left = clock.now(), time_left()
        except BaseException as error:
            if circuit is not None and epoch is not None:
                circuit.leave(epoch, clock.now(), failed=None)
            if isinstance(error, Rejected):
                policy.emit("rejected", error)
            raise
        self._epoch, self._began = epoch, now
        self._seconds = seconds = left if left < policy.timeout else policy.timeout  # noqa: FURB136 - `min` is slow
        # Calls made inside inherit the time-out, and pass it on.
        self._token = current.set((now + seconds, clock))
        return seconds

    def end(self, error: BaseException | None) -> None:
        """Report how the call ended to every part that it passed."""
        policy = self._policy
        restore(self._token)
        now = policy.clock.now()
        elapsed = now - self._began
        failed, change = None, None
        # A caller that had less time than the policy allows says nothing about the target.
        is_impatient = self._seconds < policy.timeout and isinstance(error, TimeoutError)
        try:
            if error is None:
                failed = elapsed > self._seconds  # a blocking function that could not be interrupted
            elif isinstance(error, Exception) and not isinstance(error, Rejected):
                failed = policy.is_failure(error)
        finally:  # also if the user's predicate raises
            if policy.limit is not None:
                policy.limit.leave(elapsed, failed=None if is_impatient else failed)
            if self._circuit is not None and self._epoch is not None:
                change = self._circuit.leave(self._epoch, now, failed=None if is_impatient else failed)
        if policy.latencies is not None:
            policy.latencies.add(elapsed, is_cancelled=failed is None)
        policy.emit("cancelled" if failed is None else "failure" if failed else "success", error)
        if change is not None:
            policy.emit(change, error)

    def __enter__(self) -> Self:
        run_blocking(self.begin(Blocking(self._policy.clock)))
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.end(error)

    async def __aenter__(self) -> Self:
        self._timer = asyncio.timeout(await self.begin(SUSPENDING))
        await self._timer.__aenter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        try:
            await self._timer.__aexit__(kind, error, at)
        except TimeoutError as late:
            error = late
            raise
        finally:
            self.end(error)
