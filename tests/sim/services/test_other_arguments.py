"""A run whose replay passes other arguments pauses before any harm, and a person can continue it."""

import asyncio

import pytest

from quorate.races.cluster import Fleet
from quorate.services.workflows import Paused, signal, step, workflow
from quorate.sim import World

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("remedy", "expected"), [("skip", "aa"), ("restart", "aba")])
def test_it_pauses_at_once_and_undoes_nothing_until_a_person_decides(remedy, expected):
    order, billed, refunded = ["a", "b"], [], []

    async def refund(customer):
        refunded.append(customer)

    @step(undo=refund)
    async def bill(customer):
        billed.append(customer)

    @workflow
    async def billing():
        for customer in order.copy():
            await bill(customer)
            await signal("next")

    async def main(db):
        worker, run = db.workflow_worker(billing), await db.start(billing)
        await asyncio.sleep(2)
        await worker.stop()
        order.reverse()
        db.workflow_worker(billing)
        for action in (lambda: run.signal("next"), run.resume):
            await action()
            with pytest.raises(Paused, match=r"step 1 'bill' \(at .*test_other_arguments.py:\d+\) has other arguments"):
                await run
        assert (billed, refunded) == (["a"], [])
        await (run.resume(skip=True) if remedy == "skip" else run.restart("1"))
        await run.signal("next")
        await run

    with World(1) as world:
        Fleet(world).run(main, timeout_s=30)
    assert "".join(billed) == expected
