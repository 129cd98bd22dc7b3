"""Only steps need a place. In each test, another run holds the only one for a minute."""

import asyncio

import pytest

from quorate.races.cluster import Fleet
from quorate.services.workflows import Undo, current_step, on_update, signal, sleep, step, workflow
from quorate.sim import World

pytestmark = pytest.mark.slow


async def release(name: str, takes_s: float = 0) -> None:
    current_step().tx.execute("RPUSH", "log", f"-{name}")


@step(undo=release, attempts=2, delays=[3])
async def act(name: str, takes_s: float = 0) -> None:
    if name == "flaky" and current_step().number == 1:
        raise OSError
    await asyncio.sleep(takes_s)
    current_step().tx.execute("RPUSH", "log", f"{name} {current_step().number}")


class Site:
    """A worker with one place, and a run of some code that begins before the place is taken."""

    def __init__(self, db, code, *, timeout=None):
        @workflow(name="flow", timeout=timeout)
        async def flow(is_slow: bool) -> object:
            return await (occupy() if is_slow else code())

        @step
        async def occupy() -> None:
            await asyncio.sleep(60)

        self.db, self.flow = db, flow
        self.slow = workflow(name="flow")(flow.function)
        db.workflow_worker(flow, concurrency=1)

    async def start(self):
        run = await self.db.start(self.flow, is_slow=False)
        await asyncio.sleep(1)
        await self.db.start(self.slow, is_slow=True)
        await asyncio.sleep(1)
        return run

    async def log(self):
        return [entry.decode() for entry in await self.db.execute("LRANGE", "log", 0, -1)]


def simulate(main):
    with World(1) as world:
        Fleet(world).run(main, timeout_s=200)


def test_a_run_goes_through_its_timers_and_ends():
    async def code():
        await sleep(3)
        await sleep(1)
        return await signal("approved", within=1)

    async def main(db):
        run = await Site(db, code).start()
        assert await run.result(timeout=5) is None

    simulate(main)


def test_a_run_is_undone_when_its_approval_does_not_come():
    async def code():
        await act("hold")
        if not await signal("approved", within=3):
            raise Undo("not approved")

    async def main(db):
        run = await (site := Site(db, code)).start()
        await asyncio.sleep(3)
        assert (await run.status(), await site.log()) == ("failed", ["hold 1", "-hold"])

    simulate(main)


def test_an_update_and_a_signal_are_handled_before_the_timeout():
    async def code():
        def double(number: int) -> int:
            return 2 * number

        on_update("double", double)
        return await signal("approved")

    async def main(db):
        run = await Site(db, code, timeout=10).start()
        assert await run.update("double", 21, timeout=2) == 42
        await run.signal("approved", "yes")
        assert await run.result(timeout=2) == "yes"

    simulate(main)


async def remind():
    await act("hold")
    await sleep(3)
    await act("remind")


async def retry():
    await act("hold")
    await act("flaky")


@pytest.mark.parametrize(("code", "last"), [(remind, "remind 1"), (retry, "flaky 2")])
def test_a_step_waits_for_a_place_and_uses_no_attempt(code, last):
    async def main(db):
        run = await (site := Site(db, code)).start()
        await asyncio.sleep(50)
        assert await site.log() == ["hold 1"]
        await run
        assert await site.log() == ["hold 1", last]
        site.flow.replay(await run.export())

    simulate(main)


@pytest.mark.parametrize("is_cancelled", [False, True])
@pytest.mark.parametrize(("code", "undone"), [(remind, ["-hold"]), (retry, ["-flaky", "-hold"])])
def test_a_run_that_waits_for_a_place_is_undone_in_time_without_its_next_step(code, undone, is_cancelled):
    async def main(db):
        run = await (site := Site(db, code, timeout=None if is_cancelled else 7)).start()
        await asyncio.sleep(5)
        if is_cancelled:
            await run.cancel()
        await asyncio.sleep(2)
        assert await run.status() == ("cancelled" if is_cancelled else "failed")
        assert await site.log() == ["hold 1", *undone]
        site.flow.replay(await run.export())

    simulate(main)


def test_a_run_that_has_not_begun_ends_at_its_timeout():
    async def main(db):
        site = Site(db, lambda: sleep(0), timeout=3)
        await site.start()
        run = await db.start(site.flow, is_slow=True)
        await asyncio.sleep(5)
        assert await run.status() == "failed"

    simulate(main)


def test_another_worker_continues_a_run_whose_step_has_found_no_place():
    async def code():
        await remind()
        await signal("approved")
        await act("bill")

    async def main(db):
        run = await (site := Site(db, code)).start()
        await asyncio.sleep(5)
        other = db.workflow_worker(site.flow)
        await asyncio.sleep(2)
        await other.stop()
        await run.signal("approved")
        await run
        assert await site.log() == ["hold 1", "remind 1", "bill 1"]

    simulate(main)
