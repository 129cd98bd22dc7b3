"""Retries: which errors, how long between them, and what a caller gets in the end."""

import asyncio
import gc
import inspect
import random
from collections.abc import AsyncIterator, Callable
from types import SimpleNamespace
from typing import Any

import httpx
import pytest

from quorate.kernel.errors import ConfigError, Conflict, ConnectionLost, Unreachable, UsageError
from quorate.resilience import (
    Adaptive,
    Breaker,
    Budget,
    Concurrency,
    Event,
    Policy,
    Rate,
    Rejected,
    deadline,
    single_flight,
)
from quorate.sim import World


def failing(*errors: Exception) -> Callable[[], str]:
    """A function that raises these errors, one for each call, and then succeeds."""
    left = list(errors)

    def function() -> str:
        if left:
            raise left.pop(0)
        return "done"

    return function


def test_what_had_no_effect_is_retried(clock: Any) -> None:
    policy = Policy(attempts=3, clock=clock)
    assert policy.call_sync(failing(Unreachable(), ConnectionRefusedError())) == "done"
    with pytest.raises(Unreachable):
        policy.call_sync(failing(*[Unreachable()] * 3))


@pytest.mark.parametrize("error", [ConnectionLost(), TimeoutError(), ConnectionResetError()])
def test_what_may_have_happened_is_retried_only_if_it_is_idempotent(clock: Any, error: Exception) -> None:
    with pytest.raises(type(error)):
        Policy(attempts=3, clock=clock).call_sync(failing(error))
    assert Policy(attempts=3, idempotent=True, clock=clock).call_sync(failing(error)) == "done"


def test_a_later_refusal_does_not_deny_an_earlier_effect(clock: Any) -> None:
    """The first attempt may have happened, so the caller must not get an error that says it did not."""
    options: dict[str, Any] = {"attempts": 2, "idempotent": True, "clock": clock}
    with pytest.raises(ConnectionLost):
        Policy(**options).call_sync(failing(ConnectionLost(), Unreachable()))
    with pytest.raises(ConnectionLost):
        Policy(breaker=Breaker(calls_min=1, pause=60), **options).call_sync(failing(ConnectionLost()))


def test_only_errors_of_the_target_are_retried(clock: Any) -> None:
    with pytest.raises(Conflict):
        Policy(attempts=3, idempotent=True, clock=clock).call_sync(failing(Conflict()))
    for retry_on in (KeyError, (OSError, KeyError), lambda error: isinstance(error, KeyError)):
        policy = Policy(attempts=3, idempotent=True, retry_on=retry_on, clock=clock)
        assert policy.call_sync(failing(KeyError())) == "done"


def test_pauses_grow_and_are_spread_above_a_floor(clock: Any) -> None:
    pauses: list[list[float]] = [[], [], [], []]
    for seed in range(200):
        events: list[Event] = []
        policy = Policy(
            attempts=5, wait_min=0.1, wait_max=1, clock=clock, rng=random.Random(seed), on_event=events.append
        )
        policy.call_sync(failing(*[Unreachable()] * 4))
        for place, event in enumerate(event for event in events if event.kind == "retry"):
            pauses[place].append(event.pause)
    for place, most in enumerate([0.2, 0.4, 0.8, 1.0]):
        assert 0.1 <= min(pauses[place]) < 0.12
        assert most * 0.95 < max(pauses[place]) <= most


def response(**headers: str) -> SimpleNamespace:
    return SimpleNamespace(headers={name.replace("_", "-"): value for name, value in headers.items()})


@pytest.mark.parametrize(
    "hint",
    [
        {"retry_after": 2},
        {"response": response(Retry_After="2")},
        {
            "response": response(
                Retry_After="Wed, 21 Oct 2015 07:28:02 GMT", Date="Wed, 21 Oct 2015 07:28:00 GMT"
            )
        },
    ],
)  # fmt: skip
def test_the_server_decides_how_long_to_wait_at_least(clock: Any, hint: dict[str, Any]) -> None:
    def error() -> Exception:
        asked = Unreachable()
        vars(asked).update(hint)
        return asked

    begun = clock.now()
    assert Policy(attempts=2, clock=clock).call_sync(failing(error())) == "done"
    assert 2 <= clock.now() - begun <= 4
    with pytest.raises(Unreachable):  # longer than this policy waits
        Policy(attempts=2, wait_max=1, clock=clock).call_sync(failing(error()))


@pytest.mark.parametrize("hint", ["soon", "-5", "nan", ""])
def test_a_hint_that_makes_no_sense_is_ignored(clock: Any, hint: str) -> None:
    error = Unreachable()
    error.response = response(Retry_After=hint)  # type: ignore[attr-defined]
    assert Policy(attempts=2, clock=clock).call_sync(failing(error)) == "done"


def test_a_refusal_by_a_policy_is_not_retried(clock: Any) -> None:
    """Otherwise nested policies multiply the load that the inner one wants to avoid."""
    inner = Policy(rate=Rate(1), clock=clock)
    inner.call_sync(int)
    outer = Policy(attempts=5, breaker=Breaker(calls_min=1), clock=clock)
    with pytest.raises(Rejected):
        outer.call_sync(inner.call_sync, int)
    assert outer.counts["retry"] == 0
    assert outer.counts["opened"] == 0


def test_a_waiting_retry_occupies_no_place(run: Any, loop_clock: Any) -> None:
    async def main() -> None:
        limit = Concurrency(1)
        policy = Policy(attempts=2, wait_min=1, limit=limit, clock=loop_clock)
        function = failing(Unreachable())

        async def call() -> str:
            return function()

        first = asyncio.create_task(policy.call(call))
        await asyncio.sleep(0.5)
        assert limit.in_progress == 0
        assert await first == "done"

    run(main())


def test_a_fallback_replaces_failures_and_hides_no_bugs(clock: Any) -> None:
    assert Policy(fallback=None, clock=clock).call_sync(failing(Unreachable())) is None
    assert Policy(fallback=repr, clock=clock).call_sync(failing(Unreachable("a"))) == "Unreachable('a')"
    with pytest.raises(KeyError):
        Policy(fallback=None, clock=clock).call_sync(failing(KeyError()))


def test_a_decorated_function_keeps_its_kind_and_name(run: Any, loop_clock: Any, clock: Any) -> None:
    @Policy(clock=loop_clock)
    async def ask(question: str) -> str:
        await asyncio.sleep(0.1)
        return question

    class Shop:
        @Policy(clock=clock)
        def price(self, item: str) -> int:
            return len(item)

    assert run(ask("why")) == "why"
    assert inspect.iscoroutinefunction(ask)
    assert ask.__name__ == "ask"
    assert Shop().price("tea") == 3


def test_what_a_policy_cannot_protect_is_refused(clock: Any) -> None:
    def generate() -> Any:
        yield 1

    async def ask() -> None: ...

    with pytest.raises(UsageError, match="generator"):
        Policy()(generate)
    with pytest.raises(UsageError, match="is async"):
        Policy(clock=clock).call_sync(lambda: ask())
    with pytest.raises(UsageError, match="cannot be hedged"):
        Policy(hedge=0.9, idempotent=True)(int)


def test_a_block_is_one_attempt(run: Any, loop_clock: Any, clock: Any) -> None:
    limit = Concurrency(1)

    async def main() -> None:
        policy = Policy(timeout=1, attempts=9, idempotent=True, limit=limit, clock=loop_clock)
        with pytest.raises(TimeoutError):
            async with policy.attempt():
                assert limit.in_progress == 1
                await asyncio.sleep(2)
        assert policy.counts["failure"] == 1

    run(main())
    policy = Policy(limit=limit, clock=clock)
    with policy.attempt(), pytest.raises(Rejected), policy.attempt():
        pass
    assert limit.in_progress == 0
    assert policy.counts == dict.fromkeys(policy.counts, 0) | {"success": 1, "rejected": 1}


def test_a_call_that_waits_often_behaves_as_without_a_policy(run: Any, loop_clock: Any) -> None:
    """Errors and cancellations reach the function at the await where they happen."""

    async def work() -> list[str]:
        seen = []
        for seconds in (0, 1, 9):
            try:
                async with asyncio.timeout(2):
                    await asyncio.sleep(seconds)
                    seen.append("slept")
            except TimeoutError:
                seen.append("late")
        await asyncio.gather(asyncio.sleep(1), asyncio.sleep(2))
        return seen

    assert run(Policy(timeout=100, clock=loop_clock).call(work)) == ["slept", "slept", "late"]


NAN = float("nan")


@pytest.mark.parametrize(
    "build",
    [
        *(lambda value=value: Policy(timeout=value) for value in (0, -1, NAN, 1e9)),
        *(lambda value=value: Policy(attempts=value) for value in (0, -1, NAN, 1.5, 10**9)),
        *(lambda value=value: Policy(wait_min=value) for value in (0, -1, NAN, 6)),
        *(lambda value=value: Policy(wait_max=value) for value in (0, -1, NAN, 1e9)),
        *(lambda value=value: Policy(hedge=value, idempotent=True) for value in (0, -1, NAN, 1)),
        lambda: Policy(hedge=0.9),
        *(lambda value=value: Budget(value) for value in (-1, NAN, 11)),
        *(lambda value=value: Budget(per_second=value) for value in (-1, NAN, 1e9)),
        *(lambda value=value: Breaker(value) for value in (0, -1, NAN, 1.1)),
        *(lambda value=value: Breaker(trials=value) for value in (0, -1, NAN, 2.5, 10**9)),
        *(lambda value=value: Breaker(pause=value) for value in (0, -1, NAN, 1e9)),
        *(lambda value=value: Concurrency(value) for value in (0, -1, NAN, 2.5, 10**9)),
        *(lambda value=value: Concurrency(1, queue=value) for value in (-1, NAN, 10**9)),
        *(lambda value=value: Concurrency(1, wait=value) for value in (0, -1, NAN, 1e9)),
        *(lambda value=value: Adaptive(least=value) for value in (0, 21, NAN)),
        *(lambda value=value: Rate(value) for value in (0, -1, NAN, 1e9)),
        *(lambda value=value: Rate(1, burst=value) for value in (0, -1, NAN, 1.5)),
    ],
)
def test_arguments_that_make_no_sense_are_refused(build: Callable[[], object]) -> None:
    with pytest.raises(ConfigError, match=r"must be|needs"):
        build()


def test_a_generator_that_is_closed_elsewhere_gives_back_its_place() -> None:
    """Regression: its context had no deadline, and the error kept the place forever."""
    policy = Policy(limit=Concurrency(1))

    async def rows() -> AsyncIterator[int]:
        async with policy.attempt():
            yield 1

    async def first() -> int:
        async for row in rows():
            return row
        raise AssertionError("there is a row")

    async def main() -> None:
        for _ in range(3):
            assert await asyncio.create_task(first()) == 1
            gc.collect(1)  # the generator is young, and the heap of the suite is large
            await asyncio.sleep(0.01)

    asyncio.run(main())


def test_errors_of_http_clients_are_recognised() -> None:
    """Refused connections are retried without `idempotent`, because nothing was sent; lost ones are not."""
    for error, attempts in ((httpx.ConnectError("refused"), 3), (httpx.ReadError("lost"), 1)):
        policy = Policy(attempts=3, wait_min=0.001)
        calls: list[int] = []

        def fail(error: Exception = error, calls: list[int] = calls) -> None:
            calls.append(1)
            raise error

        with pytest.raises(httpx.TransportError):
            policy.call_sync(fail)
        assert (len(calls), policy.counts["failure"]) == (attempts, attempts)


def test_impatient_callers_do_not_open_a_breaker() -> None:
    """They had less time than the target usually needs."""

    async def main() -> None:
        policy = Policy(timeout=1.0, breaker=Breaker(calls_min=5))
        for _ in range(10):
            with deadline(0.002), pytest.raises(TimeoutError):
                await policy.call(asyncio.sleep, 0.02)
        await policy.call(asyncio.sleep, 0.02)

    with World(1, patch=True) as world:
        world.run(main())


def test_parts_of_a_wrong_type_are_refused_at_once() -> None:
    """Otherwise they would replace the first error of the target."""
    for wrong in ({"limit": 50}, {"breaker": True}, {"rate": 10}, {"budget": 0.2}, {"retry_on": [ConnectionError]}):
        with pytest.raises(ConfigError):
            Policy(**wrong)
    with pytest.raises(UsageError):
        single_flight(len)  # type: ignore[arg-type]
