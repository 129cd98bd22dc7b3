"""A repository with the pages of a keyspace in ranges, and its restore on a real node."""

import asyncio

import pytest

from quorate.client import Connection
from quorate.node.backups.rehearsal import rehearse
from quorate.node.server import Keyspace, Placement
from quorate.node.server.formats import Formats
from tests.sim.test_backups import Bed, simulated

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("cluster_format", "mark", "log"), [(5, b"2", "log"), (6, b"5", "archive")])
def test_pages_are_restored_from_a_backup_and_its_log(monkeypatch, cluster_format, mark, log) -> None:
    def start(self, start=Formats.start):
        self.initial = self.required = cluster_format
        start(self)

    monkeypatch.setattr(Formats, "start", start)
    beds = []

    @simulated(node_count=1, keyspaces={"shop": Keyspace(Placement("range"), database=0, prefix="s:")})
    async def save(bed: Bed) -> None:
        beds.append(bed)
        connection = await Connection.open(bed.env.streams, bed.cluster.address_of(0))
        await connection.request([b"RPUSH", b"s:l", *[b"x"] * 1_000])
        async with bed.following():
            await connection.request([b"LTRIM", b"s:l", b"400", b"-1"])
            await connection.request([b"SADD", b"s:s", *(b"%d" % number for number in range(600))])

    save()
    [bed], lines = beds, []
    magic = b"quorate repository " + mark
    marked = {name.partition("/")[0] for name, data in bed.objects.items() if data.startswith(magic)}
    assert marked == {"backups", "blocks", log}
    asyncio.run(rehearse(bed.timeline, lines.append))
    assert any(line.startswith("keyspace.shop: 2 keys") for line in lines), lines
