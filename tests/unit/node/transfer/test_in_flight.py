"""The overlapping requests of an import."""

import asyncio

import pytest

from quorate.node.transfer.in_flight import InFlight


def run(fails_at=None):
    async def work(number):
        running.add(number)
        counts.append(len(running))
        try:
            await asyncio.sleep(0.002)
            if number == fails_at:
                raise KeyError(number)
            done.append(number)
        finally:
            running.remove(number)

    async def main():
        try:
            async with InFlight() as tasks:
                for number in range(10):
                    tasks.start(work(number))
                    await tasks.make_room()
                    assert len(counts) == number + 1, "a task begins before the caller goes on"
        finally:
            assert not running

    running, counts, done = set(), [], []
    asyncio.run(main())
    return max(counts), sorted(done)


def test_a_few_tasks_overlap_and_all_end():
    most, done = run()
    assert 1 < most <= 4 and done == list(range(10))


@pytest.mark.parametrize("fails_at", [0, 5, 9])
def test_an_error_is_raised_as_it_is_and_leaves_no_task(fails_at):
    with pytest.raises(KeyError, match=str(fails_at)):
        run(fails_at)
