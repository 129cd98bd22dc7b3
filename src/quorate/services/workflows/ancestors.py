"""Tells a child that a run above it was cancelled or has timed out, before any worker has passed that on."""

import asyncio
import contextlib

from quorate.client import Database
from quorate.kernel.errors import Denied
from quorate.services.workflows.history import Address, RunInfo
from quorate.services.workflows.records import Records, time_limit_of


async def is_cancelled_above(db: Database, parent: tuple[Address, str] | None) -> bool:
    """Return whether a parent or one of its ancestors will cancel a child. That of an undo step is never cancelled."""
    with contextlib.suppress(Denied):  # then the child waits for the message
        while parent is not None and "-undo" not in parent[1]:
            address, records = parent[0], Records(db, parent[0].workflow)
            info, is_cancelled = await asyncio.gather(records.info(address.id), records.is_cancelled(address.id))
            if info is None or info.address != address or info.has_ended:
                return False
            if is_cancelled or await _has_timed_out(records, info):
                return True
            parent = info.parent
    return False


async def _has_timed_out(records: Records, info: RunInfo) -> bool:
    if info.status != "running" or info.deadline is None or records.now() < info.deadline:
        return False
    return await records.postponed_to(info, time_limit_of(info)[0]) is None
