"""An outage that work meets in a read of its transaction uses no attempt."""

import asyncio

import pytest

from quorate.kernel.errors import QuorateError
from quorate.races.cluster import Fleet
from quorate.services.workflows import current_step, step, workflow
from quorate.sim import World

pytestmark = pytest.mark.slow


def start_job(db, work, lease):
    queue = db.queue("q", attempts=1)

    @queue.worker(lease=lease)
    async def handle(job):
        await work(job.tx, job.attempt)

    return queue.put(None)


def start_step(db, work, lease):
    @step(attempts=1, timeout="1h")
    async def only() -> None:
        await work(current_step().tx, current_step().number)

    @workflow
    async def flow() -> None:
        await only()

    db.workflow_worker(flow, lease=lease)
    return db.start(flow)


def start_event(db, work, lease):
    stream = db.stream("s", partitions=1)

    @stream.consumer("g", lease=lease)
    async def handle(event):
        await work(event.tx, event.attempt)

    return stream.append(None)


async def cut_off_a_read(fleet, db, start, *, lease, shield=lambda read: read):
    """Run work whose first read meets an outage of 15 s. Return its attempts and the errors of its reads."""
    attempts, errors, has_begun = [], [], asyncio.Event()

    async def read(tx):
        try:
            return await tx.get("count")
        except QuorateError as error:
            errors.append(error)
            raise

    async def work(tx, attempt):
        attempts.append(attempt)
        has_begun.set()
        await asyncio.sleep(1)
        tx.put("count", int(await shield(read(tx)) or 0) + 1)

    await start(db, work, lease)
    await has_begun.wait()
    for host in fleet.cluster.hosts:
        host.crash()
    await asyncio.sleep(15)
    for host in fleet.cluster.hosts:
        host.restart()
    await asyncio.sleep(4)
    return attempts, errors


@pytest.mark.parametrize("start", [start_job, start_step, start_event])
def test_a_read_waits_for_the_cluster(start):
    async def main(db):
        assert await cut_off_a_read(fleet, db, start, lease=120) == ([1], [])
        assert await db.get("count") == b"1"

    with World(1) as world:
        fleet = Fleet(world)
        fleet.run(main)


def test_a_read_that_cannot_be_cancelled_ends_with_the_lease():
    """The read of a thread is such a one."""

    def shield(read):
        return asyncio.shield(asyncio.gather(read, return_exceptions=True))

    async def main(db):
        _, errors = await cut_off_a_read(fleet, db, start_job, lease=5, shield=shield)
        assert len(errors) == 1

    with World(1) as world:
        fleet = Fleet(world)
        fleet.run(main)
