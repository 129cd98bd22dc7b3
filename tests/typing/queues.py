"""Read by the type checkers only: queues and schedules."""

from datetime import datetime
from typing import assert_type

from quorate.services import Client, Counts, Job, Worker
from quorate.sync import SyncDatabase, SyncJob, SyncTransaction


async def of_a_client(db: Client) -> None:
    @db.every("1h")
    async def tick(job: Job[datetime]) -> None:
        assert_type(job.payload, datetime)

    assert_type(tick, Worker)
    assert_type(await db.queue("q").put({}, delay="5m"), int)


def of_the_twin(db: SyncDatabase) -> None:
    @db.queue("q").worker(concurrency=2)
    def handle(job: SyncJob[int]) -> None:
        assert_type(job.payload, int)
        assert_type(job.tx, SyncTransaction)
        db.queue("q").put_in(job.tx, 1, key="k")

    handle.stop(grace=1)
    assert_type(db.queue("q").counts(), Counts)
