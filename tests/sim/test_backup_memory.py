"""A node that keeps its log for the archive stays within its limit of memory."""

import asyncio

import pytest
from msgspec.structs import replace

from quorate.node.server import Backups
from tests.sim.test_backup_accidents import following
from tests.sim.test_backups import Bed, simulated

pytestmark = pytest.mark.slow

MEMORY_BYTES = 16 << 20


@simulated(node_count=1)
async def test_entries_beyond_the_share_of_the_log_leave_the_memory_and_are_still_archived(bed: Bed):
    node = bed.cluster.servers[1].node
    limited = replace(node.config.storage, memory_bytes_max=MEMORY_BYTES)
    node.reconfigure(replace(node.config, backups=Backups("memory"), storage=limited))
    async with following(bed) as (storage, problems):
        storage.refuses = lambda _verb, _name: True
        early = await bed.run("INCR a")
        await bed.run("SET b " + "v" * 100_000, 50)
        await bed.run("SET b 2")
        [recent] = node._exports._recent.values()
        assert sum(len(entry.payload) for entry in recent._entries.values()) <= MEMORY_BYTES // 8
        storage.refuses = lambda _verb, _name: False
        await asyncio.sleep(3)
    assert (problems, bed.repository.numbers()) == ({}, [1])
    assert await bed.keys(bed.timeline.before(early)) == {"a": 1}
    assert await bed.keys() == {"a": 1, "b": 2}
