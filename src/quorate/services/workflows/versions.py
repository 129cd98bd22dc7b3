"""The versions of a workflow: which of them have open runs and workers, and how a run gets a newer one."""

import asyncio
from typing import NamedTuple

import msgspec

from quorate.client import Database, Transaction
from quorate.services.workflows.definitions import AnyWorkflow
from quorate.services.workflows.history import RunInfo
from quorate.services.workflows.index import open_counts_by_version
from quorate.services.workflows.listing import records_of
from quorate.services.workflows.records import Deliver, Records, lane_of, time_limit_of


class VersionInfo(NamedTuple):
    """One version of a workflow."""

    workflow: str
    version: int
    # Runs that are running or paused.
    open_count: int
    worker_count: int


async def workflow_versions(db: Database, workflow: AnyWorkflow | str | None = None) -> list[VersionInfo]:
    """Return the versions of a workflow or of all that have had runs, oldest first."""
    found = await records_of(db, workflow)
    return [one for own in await asyncio.gather(*map(_versions_in, found, found.values())) for one in own]


async def _versions_in(name: str, records: Records) -> list[VersionInfo]:
    counts = open_counts_by_version(await records.read(b"HGETALL", records.index.counts))
    queues = await asyncio.gather(*(records.lane(lane_of(version)).counts() for version in counts))
    return [
        VersionInfo(name, version, open_count, queue.workers)
        for (version, open_count), queue in zip(counts.items(), queues, strict=True)
    ]


def maybe_move(records: Records, tx: Transaction, info: RunInfo, version: int) -> bool:
    """Give a run that continues as new the version of its worker. Its time limit is the only timer that it has."""
    if version <= info.version:
        return False
    records.save(tx, moved := msgspec.structs.replace(info, version=version), info)
    if info.deadline is not None:
        key, limit = time_limit_of(info)
        records.queue_of(info).cancel_in(tx, key)
        left_s = max(0.0, info.deadline - records.now()) if not info.restart_count else info.timeout_s or 0.0
        records.send(tx, moved, Deliver(info.address, limit), delay_s=left_s, key=key)
    return True
