"""Turns reach the races of a real loop, keep their bounds, and can be replayed. See also sim/test_real_loops.py."""

import asyncio
import contextlib
import time
from functools import partial

import pytest

from quorate.kernel import milliseconds, seconds
from quorate.kernel.errors import UsageError
from quorate.sim import LAG, Atlas, Mix, Recipe, Setup, World, campaign, measured, run_trial, settings, shrink_trial

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]


def results(main, count=40, **options):
    found = []
    for seed in range(count):
        with World(seed, **{"lag": LAG} | options) as world:
            found.append(world.run(main(world)))
    return found


async def is_cancelled_after_wake_up(how="timeout", wake_s=0.7):
    """Wake a task 0.3 s before it is cancelled."""
    woken = asyncio.get_running_loop().create_future()

    async def wait():
        async with asyncio.timeout(1 if how == "timeout" else None):
            await woken

    async def wake():
        await asyncio.sleep(wake_s)
        if not woken.done():
            woken.set_result(None)

    waiter, waker = asyncio.create_task(wait()), asyncio.create_task(wake())
    if how == "cancel":
        await asyncio.sleep(1)
        waiter.cancel()
    error, _ = await asyncio.gather(waiter, waker, return_exceptions=True)
    return error is not None and not woken.cancelled()


@pytest.mark.parametrize("how", ["timeout", "cancel"])
@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_a_distant_deadline_strikes_between_wake_up_and_step(how, loop):
    assert any(results(lambda _: is_cancelled_after_wake_up(how), 100, loop=loop))


def test_a_loop_that_the_program_creates_has_the_same_race():
    def main(world):
        return world.result(world.host("app").launch_sync(lambda: asyncio.run(is_cancelled_after_wake_up())))

    assert any(results(main, patch=True))


def test_no_turn_is_longer_than_the_lag():
    assert not any(results(lambda _: is_cancelled_after_wake_up(), lag=milliseconds(200)))


def test_work_with_a_generous_timeout_never_times_out():
    async def main(world):
        for _ in range(10):
            await asyncio.wait_for(asyncio.sleep(0.55), 1)
        return world.now

    assert max(results(main)) < seconds(5.6)


def test_periodic_work_loses_at_most_one_period():
    async def main(_):
        count = 0
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(2.05):
                while True:
                    await asyncio.sleep(0.1)
                    count += 1
        return count

    assert set(results(main)) == {19, 20}


async def ticks_before_a_step(world, timeout_s=None):
    """Return the number of ticks of a periodic timer between the wake-up of a task and its second step."""
    loop, ticks, woken = asyncio.get_running_loop(), [], asyncio.Event()

    def tick():
        ticks.append(None)
        loop.call_later(0.1, tick)
        if len(ticks) == 3:
            woken.set()

    tick()
    async with asyncio.timeout(timeout_s):
        await woken.wait()
        await asyncio.sleep(0)
    return len(ticks) - 3


def test_a_periodic_timer_can_overtake_a_task_unless_a_timeout_is_near():
    assert set(results(ticks_before_a_step, 100)) == {0, 1}
    assert set(results(lambda world: ticks_before_a_step(world, 3), 100)) == {0}
    assert set(results(ticks_before_a_step, 100, lag=milliseconds(50))) == {0}


def test_ticks_delay_a_piece_of_work_at_most_once():
    async def main(world):
        await ticks_before_a_step(world)
        for _ in range(100):
            await asyncio.sleep(0)
        return round(world.now / milliseconds(100))

    assert set(results(main)) == {2, 3}


def test_a_timer_that_does_not_repeat_does_not_overtake_work():
    """It may be a timeout whose name does not say so."""

    async def main(_):
        fired = []
        for _ in range(5):
            timer = asyncio.get_running_loop().call_later(0.1, fired.append, None)
            for _ in range(5):
                await asyncio.sleep(0)
            timer.cancel()
            asyncio.get_running_loop().call_later(0.1, [].append, None)
            await asyncio.sleep(5)
        return fired

    assert not any(results(main))


def test_a_run_for_a_span_does_not_aim_beyond_it():
    for seed in range(40):
        with World(seed, lag=LAG) as world:
            world.host("app").launch(is_cancelled_after_wake_up)
            world.run_for(milliseconds(800))
            assert world.now == milliseconds(800)


def test_only_timers_with_an_equal_absolute_time_change_their_order():
    async def main(_):
        loop, later, at = asyncio.get_running_loop(), [], []
        when = loop.time() + 1
        for number in range(3):
            loop.call_later(1, later.append, number)
            loop.call_at(when, at.append, number)
        await asyncio.sleep(2)
        return tuple(later), tuple(at)

    later, at = map(set, zip(*results(main), strict=True))
    assert later == {(0, 1, 2)}
    assert len(at) == 6


def test_timers_of_equal_delays_keep_their_order_after_a_blocking_call():
    async def main(_):
        order = []
        time.sleep(0.1)
        for number in range(3):
            asyncio.get_running_loop().call_later(1, order.append, number)
        await asyncio.sleep(2)
        return order

    assert results(main, 10, patch=True) == [[0, 1, 2]] * 10


def test_lookups_take_time_and_overtake_each_other():
    async def main(world):
        world.host("server")
        lookups = [asyncio.create_task(asyncio.get_running_loop().getaddrinfo("server", 80)) for _ in range(2)]
        await lookups[0]
        is_overtaken = lookups[1].done()
        await lookups[1]
        return is_overtaken, world.now > milliseconds(10)

    assert [set(column) for column in zip(*results(main), strict=True)] == [{False, True}] * 2


def test_a_race_is_shrunk_replayed_and_explained(monkeypatch):
    async def program(_):
        assert not await is_cancelled_after_wake_up()

    setup = Setup(order="fifo")
    recipe = next(one for seed in range(200) if run_trial(program, setup, one := Recipe(seed=seed)).error)
    shrunk = shrink_trial(program, setup, recipe)
    assert list(shrunk.recipe.draws) == ["turns"]
    again = run_trial(program, setup, Recipe.from_token(shrunk.recipe.to_token()))
    assert (again.mark, again.trace_hash) == (shrunk.outcome.mark, shrunk.outcome.trace_hash)
    monkeypatch.setattr(settings, "reports", None)
    with pytest.raises(AssertionError) as raised:
        campaign(program, setup, [recipe.seed])
    assert any("passes with lag=0" in note for note in raised.value.__notes__)


def timed(clock, per_second=1):
    async def program(world):
        rival = asyncio.create_task(is_cancelled_after_wake_up())
        read = partial(clock, world)
        began = read()
        await asyncio.sleep(0.75)
        assert (read() - began) / per_second == pytest.approx(0.75, abs=1e-6)
        await rival

    return program


async def exact_on_a_host(world):
    await world.result(world.host("app").launch(timed(lambda _: time.monotonic()), world))


async def exact_since_the_beginning(world):
    world.host("app").launch(asyncio.sleep, 3.001)
    await asyncio.sleep(3)
    assert world.now == seconds(3)


async def exact_twice(world):
    """Turns make only the second time late; late clocks fail at the first."""
    await asyncio.sleep(1)
    first = world.now
    world.host("app").launch(asyncio.sleep, 1.001)
    await asyncio.sleep(1)
    assert first == seconds(1)
    assert world.now == seconds(2)


@pytest.fixture
def notices(monkeypatch):
    found = []
    monkeypatch.setattr(settings, "on_notice", found.append)
    monkeypatch.setattr(settings, "reports", None)
    return found


@pytest.mark.parametrize(
    "program",
    [
        timed(lambda world: world.now, 1e9),
        timed(lambda _: asyncio.get_running_loop().time()),
        timed(lambda _: time.time()),
        exact_on_a_host,
        exact_since_the_beginning,
        exact_twice,
    ],
)
def test_a_test_that_asserts_exact_times_passes_with_a_notice_unless_it_names_a_lag(program, notices):
    campaign(program, Setup(lag=0), range(30))
    assert not notices
    campaign(program, Setup(), range(30))
    assert [notice[:11] for notice in notices] == ["EXACT TIMES"]
    with pytest.raises(AssertionError):
        campaign(program, Setup(lag=LAG), range(30))


async def race_next_to_a_clock(world):
    assert not await is_cancelled_after_wake_up(), f"the bug, at {world.now} and {time.time()}"


async def race_after_a_loose_bound(world):
    for _ in range(100):
        await asyncio.sleep(0.001)
    assert world.now < milliseconds(500)
    await race_next_to_a_clock(world)


async def bug_after_exact_times(world):
    await exact_since_the_beginning(world)
    assert world.choices.seed < 5, "the bug"


async def wrong_time(world):
    await asyncio.sleep(3)
    assert world.now == seconds(2), "the bug"


@pytest.mark.parametrize("program", [race_next_to_a_clock, race_after_a_loose_bound, bug_after_exact_times, wrong_time])
def test_exact_times_excuse_no_other_failure(program, notices):
    with pytest.raises(AssertionError, match=r"^the bug") as raised:
        campaign(program, Setup(), range(200))
    token = [note for note in raised.value.__notes__ if "--sim-seed" in note][-1].split()[-1]
    assert str(run_trial(program, Setup(), Recipe.from_token(token)).error).startswith("the bug")


def lasting(span_s):
    async def program(world):
        world.host("app").launch(asyncio.sleep, 100)
        await asyncio.sleep(span_s)

    return program


@pytest.mark.parametrize("span_s", [0.01, 0.15, 2])
def test_faults_strike_in_every_run_of_a_short_test(span_s):
    setup = measured(lasting(span_s), Setup(faults=Mix()))
    firsts = [run_trial(lasting(span_s), setup, Recipe(seed=seed)).faults.items[0].at for seed in range(10)]
    assert min(firsts) < seconds(span_s / 2) < max(firsts) < seconds(span_s)


def test_a_fault_that_a_long_turn_delays_is_recorded_as_planned():
    """Shrinking finds the faults that struck in the plan by their time."""
    setup = measured(lasting(0.01), Setup(faults=Mix()))
    for seed in range(10):
        outcome = run_trial(lasting(0.01), setup, Recipe(seed=seed))
        assert set(outcome.faults) <= set(outcome.planned)


def test_outside_of_pytest_a_test_without_a_fault_warns(monkeypatch):
    monkeypatch.setattr(settings, "on_notice", None)
    crashes = Mix(tear=0, pause=0, partition=0, clog=0, skew=0, stall=0)
    with pytest.warns(UserWarning, match="NO FAULT STRUCK"):
        campaign(lasting(1), Setup(faults=crashes, atlas=Atlas(down_max=0)), range(2))


@pytest.mark.parametrize("options", [{"lag": -1}, {"lag": 0.05}, {"loop": "trio"}, {"loop": "uvloop"}])
def test_wrong_options_are_refused(options):
    with pytest.raises(UsageError, match=next(iter(options))):
        World(**options)
