"""A repository follows the orderly changes of its owner, and keeps other writers apart."""

import asyncio

import pytest
from msgspec.msgpack import decode, encode
from msgspec.structs import replace

from quorate.kernel.errors import Corrupt, DiskFull
from quorate.node.backups import Histories
from quorate.node.backups.histories import Standing
from quorate.node.server import exports
from quorate.protocols.ordering import Entry
from tests.sim.test_backups import Bed, simulated

pytestmark = pytest.mark.slow


def standings(bed):
    return [one.standing for one in Histories(bed.repository).read().histories]


def alerts(bed):
    return [name for name, *_ in bed.cluster.live()[1].overview(has_names=False).alerts if "Backup" in name]


@simulated()
async def test_members_that_move_one_by_one_or_leave_raise_no_alert(bed: Bed):
    async with bed.following(), bed.following(0.7):
        for node in (3, 2, 1):
            bed.cluster.hosts[node - 1].crash()
            await asyncio.sleep(2)
            bed.cluster.hosts[node - 1].restart()
            await asyncio.sleep(0.5)
            bed.cluster.live()[node].node.members.data_path = "moved"
            await bed.run("INCR a")
            await asyncio.sleep(3)
        await bed.admin.admin([b"MEMBERS", b"REMOVE", b"3"])
        await asyncio.sleep(8)
    (history,) = Histories(bed.repository).read().histories
    assert [(one.node, one.data) for one in history.members] == [(1, "moved"), (2, "moved")]
    assert (alerts(bed), await bed.keys()) == ([], {"a": 3})


@simulated()
async def test_a_cluster_that_moves_at_once_has_an_alert_until_it_is_chosen(bed: Bed):
    await bed.archiver().create()
    for server in bed.cluster.live().values():
        server.node.members.data_path = "moved"
    async with bed.following():
        assert (standings(bed), alerts(bed)) == ([Standing.OWNER, Standing.FORK], ["QuorateBackupForked"])
        Histories(bed.repository).choose(2)
        await bed.run("INCR a")
    assert (standings(bed), alerts(bed)) == ([Standing.CLOSED, Standing.OWNER], [])


@simulated(node_count=1)
async def test_a_running_owner_goes_on_after_a_copy_has_taken_its_history(bed: Bed):
    histories = Histories(bed.repository)
    async with bed.following():
        await bed.run("INCR a")
        await asyncio.sleep(2)
        record = histories.read()
        record.get(1).marks.append("of the copy")
        histories.write(record)
        await bed.run("INCR a")
        await asyncio.sleep(3)
    assert (standings(bed), await bed.keys()) == ([Standing.OWNER, Standing.RIVAL], {"a": 1})
    bed.repository = histories.repository(2)
    assert await bed.keys() == {"a": 2}


@simulated(node_count=1)
async def test_a_cluster_that_has_forgotten_the_end_of_its_log_begins_another_history(bed: Bed):
    backup = await bed.archiver().create()
    bed.repository.write("backups/2", replace(backup, images=[replace(backup.images[0], position=1_000)]))
    async with bed.following():
        await bed.run("INCR a")
    assert (standings(bed), bed.repository.segments()) == ([Standing.OWNER, Standing.RIVAL], [])


@simulated(node_count=1)
async def test_a_log_that_two_clusters_have_written_is_not_restored(bed: Bed):
    async with bed.following():
        early = await bed.run("SET order 1")
        await asyncio.sleep(2)
        await bed.run("SET order 2")
    for segment in bed.repository.segments():
        rows = bed.repository.read(str(segment), list)
        if any(row[1] > early and b"order" in row[2] for row in rows):
            for row in rows:
                entry = decode(row[2], type=Entry)
                row[2] = encode(replace(entry, payload=entry.payload.replace(b"order", b"trial")))
            bed.repository.write(str(segment._replace(time_us=segment.time_us - 1)), rows)
    with pytest.raises(Corrupt, match="two clusters"):
        await bed.keys()
    assert "two clusters" in next(bed.timeline.problems())
    assert await bed.keys(bed.timeline.before(early)) == {"order": 1}
    await bed.archiver().create()
    assert await bed.keys() == {"order": 2}


@simulated(node_count=1)
async def test_a_cluster_with_full_disks_continues_the_history(bed: Bed, monkeypatch):
    async def refusing(members, args, run=exports.run_writer):
        if args[0] == b"MARK":
            raise DiskFull("full")
        return await run(members, args)

    for _ in range(2):
        with monkeypatch.context() as patch:
            patch.setattr(exports, "run_writer", refusing)
            await bed.archiver().create()
        await bed.archiver().create()
    assert (standings(bed), bed.repository.numbers()) == ([Standing.OWNER], [1, 2, 3, 4])


@simulated(node_count=1)
async def test_old_records_and_marks_go_only_after_newer_ones_are_stored(bed: Bed):
    for _ in range(70):
        await bed.archiver().create()
    members = bed.cluster.live()[1].node.members
    assert (len(bed.objects.names("writers")), members.query([b"HLEN", b"backup:marks"])) == (16, 64)
    bed.objects.change_count = 0
    for _ in range(70):
        with pytest.raises(OSError, match="killed"):
            await bed.archiver().create()
    del bed.objects.change_count
    assert (await bed.archiver().create()).number == 71
    assert standings(bed) == [Standing.OWNER]
