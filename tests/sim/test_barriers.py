"""Barriers on a simulated cluster: rounds, members that fail, faults and planted bugs."""

import asyncio
import collections
import contextlib
import random

import pytest

from quorate.client import Lock, Transaction
from quorate.kernel.errors import LeaseLost, OperationError, Refused
from quorate.races.cluster import Fleet
from quorate.services.barriers import PARTY_COUNT_MAX, Barrier
from quorate.sim import World
from tests.searches import search, sized
from tests.sim.test_read_write_locks import now, run

pytestmark = pytest.mark.slow


def test_members_enter_together_and_leave_together_and_others_form_the_next_round():
    async def member(db, arrival_s, work_s):
        began = now()
        await asyncio.sleep(arrival_s)
        async with db.barrier("step", 2):
            entered_s = now() - began
            await asyncio.sleep(work_s)
        return round(entered_s), round(now() - began)

    async def main(db):
        async with db.barrier("step", 1):
            pass
        times = await asyncio.gather(member(db, 0, 0), member(db, 1, 3), member(db, 2, 1), member(db, 3, 2))
        assert times == [(1, 4), (1, 4), (4, 6), (4, 6)]
        assert [item async for item in db.scan()] == []

    run(main, group_count=3)


def test_a_loop_stays_in_step():
    count = sized(quick=10, soak=PARTY_COUNT_MAX)
    steps = []

    async def member(db):
        for step in range(3):
            async with db.barrier("step", count, timeout=4):
                steps.append(step)

    async def main(db):
        await asyncio.gather(*(member(db) for _ in range(count)))

    run(main)
    assert steps == sorted([0, 1, 2] * count)


def test_a_member_that_gave_up_does_not_count_and_an_error_does_not_wait():
    async def main(db):
        for _ in range(2):
            with pytest.raises(TimeoutError, match="parties at the barrier"):
                await db.barrier("step", 2, timeout=2).acquire()
        staying = asyncio.create_task(db.barrier("step", 2).acquire())
        with pytest.raises(KeyError):
            async with db.barrier("step", 2):
                raise KeyError
        assert (await staying).remaining
        with pytest.raises(Refused, match="is in use with 2 places"):
            await db.barrier("step", 3).acquire()

    run(main)


def test_a_member_that_was_paused_through_its_round_gets_an_error():
    outcomes = []

    async def sleeper(db):
        outcomes.extend(await asyncio.gather(db.barrier("step", 2, lease=2).acquire(), return_exceptions=True))

    async def main(db):
        await db.put("ready", 1)
        [host] = fleet.start(sleeper)
        await asyncio.sleep(1)
        host.pause()
        async with db.barrier("step", 2):
            pass
        host.resume()
        await asyncio.sleep(3)

    with World(1) as world:
        fleet = Fleet(world)
        fleet.run(main, timeout_s=60)
    assert [type(outcome) for outcome in outcomes] == [LeaseLost]


def check_leaving_during_the_admission():
    """The first member gives up at every moment around the arrival of the second one."""

    async def main(db):
        for delay in range(40):
            first, second = (db.barrier("step", 2, timeout=0.2) for _ in range(2))
            tasks = [asyncio.create_task(first.acquire())]
            await asyncio.sleep(0.1)
            tasks.append(asyncio.create_task(second.acquire()))
            await asyncio.sleep(delay / 2000)
            tasks[0].cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            await asyncio.gather(first.release(), second.release())
            assert [item async for item in db.scan()] == [], "a member was admitted after it had left"

    run(main)


def test_a_member_that_has_left_is_not_admitted():
    check_leaving_during_the_admission()


def test_a_planted_admission_without_conditions_is_found(monkeypatch):
    monkeypatch.setattr(Transaction, "expect", lambda *_: None)
    with pytest.raises(AssertionError, match="admitted after it had left"):
        check_leaving_during_the_admission()


def check_under_faults(seed):
    rng = random.Random(seed)
    events = []

    async def work(db):
        while True:
            await asyncio.sleep(rng.random())
            barrier = db.barrier("step", 3, lease=2)
            events.append(("arrives", 0, 0))
            with contextlib.suppress(OperationError):
                async with barrier as held:
                    for _ in range(rng.randint(1, 5)):
                        if held.remaining:
                            events.append(("acts", barrier._last_epoch, held.fencing_token))
                        await asyncio.sleep(0.2)
                events.append(("continues", barrier._last_epoch, 0))

    async def main(db):
        hosts = fleet.start(work, 4)
        await fleet.disturb(rng, 8, length_s=3)
        count = len(events)
        await asyncio.sleep(10)
        assert any(what == "continues" for what, _, _ in events[count:]), "rounds go on after the faults"
        for host in hosts:
            host.crash()
        await asyncio.sleep(4)
        assert [item async for item in db.scan()] == []

    with World(seed) as world:
        fleet = Fleet(world)
        fleet.run(main)
    arrival_count = 0
    ended = set()
    members = collections.defaultdict(set)
    for what, number, token in events:
        if what == "arrives":
            arrival_count += 1
        elif what == "continues":
            ended.add(number)
        else:
            members[number].add(token)
            assert arrival_count >= 3 * len(members), "entered too early"
            assert number not in ended, "continued too early"
            assert number == max(members), "two rounds overlap"
            assert len(members[number]) <= 3


@pytest.mark.parametrize("seed", search(range(30), quick_count=1))
def test_rounds_are_complete_and_separate_under_faults(seed):
    check_under_faults(seed)


def test_a_planted_exit_that_does_not_wait_is_found(monkeypatch):
    monkeypatch.setattr(Barrier, "__aexit__", Lock.__aexit__)
    with pytest.raises(AssertionError, match="continued too early"):
        check_under_faults(0)


def test_a_planted_count_that_is_one_too_low_is_found(monkeypatch):
    monkeypatch.setattr("quorate.services.barriers.check_integer", lambda parties, *_: parties - 1)
    with pytest.raises(AssertionError, match="entered too early"):
        check_under_faults(0)
