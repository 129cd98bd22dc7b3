"""Backups go on despite wrong clocks, an archive that lags, and a storage that refuses some requests."""

import asyncio
import contextlib
from collections import Counter

import pytest
from msgspec.structs import replace

from quorate.kernel import seconds
from quorate.node.backups import Archiver, Repository, archiver, log_pieces, pacing
from quorate.node.server import Backups, Keyspace, Placement, Server, exports, unarchived
from tests.sim.test_backup_duty import Keepers
from tests.sim.test_backups import Bed, Memory, simulated

pytestmark = pytest.mark.slow

DAY_S = 86_400


class Storage(Memory):
    """Counts requests, and refuses some."""

    def __init__(self):
        self.counts = Counter()
        self.refuses = lambda _verb, _name: False

    def _ask(self, verb, name, *args):
        self.counts[verb] += 1
        if self.refuses(verb, name):
            raise PermissionError(f"{verb} is refused")
        return getattr(Memory, verb)(self, name, *args)

    def create(self, name, data):
        return self._ask("create", name, data)

    def read(self, name):
        return self._ask("read", name)

    def names(self, folder):
        return self._ask("names", folder)

    def delete(self, name):
        return self._ask("delete", name)


@contextlib.asynccontextmanager
async def following(bed, *, every_s=3_600, keep_s=7 * DAY_S, interval_s=0.5, is_metered=False):
    """Yield the storage, and the current problems."""
    storage, problems = Storage(), {}

    def note(work, cause):
        problems[work] = cause
        if not cause:
            del problems[work]

    bed.repository, written = Repository(storage), Repository(storage)
    written.is_metered = is_metered
    follower = Archiver(bed.admin, written, bed.lines.append, keep_s, on_outcome=note)
    task = asyncio.create_task(follower.follow(lambda last: last + every_s, interval_s))
    await asyncio.sleep(2)
    yield storage, problems
    await asyncio.sleep(2)
    assert task.cancel(), task.exception()


@pytest.fixture
def little_memory(monkeypatch):
    async def start(server, start=Server.start):
        await start(server)
        server.node.reconfigure(replace(server.node.config, backups=Backups("memory")))

    monkeypatch.setattr(Server, "start", start)
    monkeypatch.setattr(exports, "_RECENT_BYTES_MAX", 1_000)
    monkeypatch.setattr(unarchived, "FILE_BYTES", 5_000)
    monkeypatch.setattr(log_pieces, "PIECE_BYTES", 1_000)


@pytest.mark.parametrize("jump_days", [30, -30])
@pytest.mark.parametrize("every_s", [3, 3_600])
@simulated(node_count=1)
async def test_a_clock_that_jumps_neither_deletes_nor_stops_backups(bed: Bed, jump_days, every_s):
    async with following(bed, every_s=every_s) as (_, problems):
        early = await bed.run("INCR a")
        await asyncio.sleep(4)
        for days in (jump_days, -jump_days):
            count = len(bed.repository.numbers())
            bed.cluster.hosts[0].jump_wall(seconds(days * DAY_S))
            await bed.run("INCR a")
            await asyncio.sleep(13)  # a node believes its clock after 10 s
            assert await bed.keys(bed.timeline.before(early)) == {"a": 1}
        late = await bed.run("INCR a")
        await bed.run("INCR a")
    assert (bed.repository.numbers()[0], problems) == (1, {})
    assert count < len(bed.repository.numbers()) <= count + 6
    assert [await bed.keys(bed.timeline.before(time)) for time in (early, late)] == [{"a": 1}, {"a": 4}]


@pytest.mark.parametrize("options", [{"node_count": 1}, {"group_count": 2}], ids=str)
@simulated()
async def test_the_log_outlasts_an_outage_of_the_storage_and_restarts(bed: Bed, little_memory, options):
    expected = {}
    async with following(bed) as (storage, problems):
        storage.refuses = lambda _verb, _name: True
        for count, host in enumerate(bed.cluster.hosts, 1):
            expected[await bed.run("INCR a", 90)] = {"a": 90 * count}
            host.crash()
            host.restart()
            await asyncio.sleep(2)
        assert list(problems) == ["log"]
        assert all(host.disk.names("unarchived/") for host in bed.cluster.hosts)
        storage.refuses = lambda _verb, _name: False
        await asyncio.sleep(3)
    assert (problems, bed.repository.numbers()) == ({}, [1])
    assert {time: await bed.keys(bed.timeline.before(time)) for time in expected} == expected
    assert max(segment.row_count for segment in bed.repository.segments()) < 40
    assert all(len(host.disk.names("unarchived/")) <= 2 for host in bed.cluster.hosts)


@simulated(node_count=1, keyspaces={"shop": Keyspace(Placement("range"), history_s=2)})
async def test_ranges_keep_their_changes_for_the_archive(bed: Bed, little_memory):
    expected = {}
    async with following(bed) as (storage, problems):
        storage.refuses = lambda _verb, _name: True
        for count in range(4):
            expected[await bed.db.ranges("shop").put("s", count) + 1_000_000] = {"s": count}
            await asyncio.sleep(3)
        storage.refuses = lambda _verb, _name: False
    assert (problems, bed.repository.numbers()) == ({}, [1])
    assert {time: await bed.keys(bed.timeline.before(time)) for time in expected} == expected


@simulated(node_count=1)
async def test_a_gap_stays_a_problem_after_the_next_backup(bed: Bed, little_memory, monkeypatch):
    monkeypatch.setattr(unarchived, "DISK_SHARE", 0)
    monkeypatch.setattr(archiver, "_GAP_SHOWN_S", 10)
    async with following(bed) as (storage, problems):
        storage.refuses = lambda _verb, _name: True
        await bed.run("INCR a", 90)
        await asyncio.sleep(1)
        storage.refuses = lambda _verb, _name: False
        await asyncio.sleep(6)
        assert (list(problems), bed.repository.numbers()) == (["gap"], [1, 2])
        await asyncio.sleep(6)
    assert (problems, await bed.keys()) == ({}, {"a": 90})


def test_the_status_shows_gaps_and_failed_prunes(monkeypatch):
    keepers = Keepers(monkeypatch)

    @simulated(node_count=1)
    async def run(bed: Bed):
        for work in ("gap", "prune"):
            await keepers.duties[1].note(work, "cause")
        assert keepers.nodes[1].info().counters["backup_problems"] == 2
        await keepers.duties[1].note("gap", "")
        assert keepers.nodes[1].info().backup_problems == ["old backups were not removed on node 1: cause"]

    run()


@simulated(node_count=1)
async def test_a_failed_prune_stops_nothing_and_is_shown_until_one_succeeds(bed: Bed):
    async with following(bed, every_s=3, keep_s=1) as (storage, problems):
        storage.refuses = lambda verb, name: (verb, name) == ("delete", "backups/1")
        await asyncio.sleep(8)
        for _ in range(8):
            await bed.run("INCR a")
            await asyncio.sleep(1)
            assert list(problems) == ["prune"]
        assert "backups/2" not in storage
        storage.refuses = lambda _verb, _name: False
        await asyncio.sleep(3)
    assert (problems, await bed.keys()) == ({}, {"a": 8})


@simulated(node_count=1)
async def test_backups_go_on_if_nothing_is_deleted_and_nothing_old_is_read(bed: Bed):
    async with following(bed, every_s=3, is_metered=True) as (storage, problems):
        old = set(storage)
        storage.refuses = lambda verb, name: verb == "delete" or (verb == "read" and name in old)
        await bed.run("INCR a")
        await asyncio.sleep(4)
        await bed.run("INCR a")
    assert (problems, await bed.keys()) == ({}, {"a": 2})


@pytest.mark.parametrize(
    "options", [{}, {"keyspaces": {"shop": Keyspace(Placement("range"))}}], ids=["plain", "ranges"]
)
@simulated(node_count=1)
async def test_an_idle_cluster_makes_few_requests_and_archives_a_write_at_once(bed: Bed, monkeypatch, options):
    speed = 400
    monkeypatch.setattr(archiver, "quiet_s", lambda cluster: pacing.quiet_s(cluster) / speed)
    for name in ("_METERED_INTERVAL_S", "_REPORT_INTERVAL_US"):
        monkeypatch.setattr(archiver, name, getattr(archiver, name) // speed)
    quarter_s = DAY_S / 4 / speed
    async with following(bed, every_s=quarter_s, interval_s=0.25, is_metered=True) as (storage, _):
        storage.counts.clear()
        await asyncio.sleep(quarter_s)
        assert 4 * storage.counts.total() < 1_600, "the rest is for the standbys and the restore test"
        for count in range(1, 4):
            time = await bed.run("INCR a")
            await asyncio.sleep(0.8)
            assert await bed.keys(bed.timeline.before(time)) == {"a": count}
