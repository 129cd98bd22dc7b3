"""Every kind of restore has each joint commit in the groups and in the ranges, or in neither."""

import asyncio
import contextlib
from collections import Counter
from contextlib import closing

import pytest

from quorate.base.runtime import lock_directory, worker
from quorate.kernel import NodeId
from quorate.kernel.errors import Refused, UsageError
from quorate.node.backups import Repository, back_up_stopped
from quorate.node.backups.backup_run import BackupRun
from quorate.node.backups.range_backup import write_rows
from quorate.node.backups.repository import is_group
from quorate.node.backups.source import Source
from quorate.node.server import SYSTEM_DB, Keyspace, Placement, exports, founding_mark, is_in_ranges
from quorate.node.server.formats import Formats
from quorate.node.server.ranges.gateway import Gateway
from quorate.node.server.ranges.joint import JointCommit
from quorate.node.storage import DiskBase, LMDBBase, MemoryBase, restore_chunks
from quorate.node.store import Command, place_of
from quorate.races.cluster import SimCluster
from tests.searches import search, sized
from tests.sim import test_disasters as disasters
from tests.sim.test_backups import Memory, simulated

pytestmark = pytest.mark.slow

KEYSPACES = {
    "orders": Keyspace(Placement("range", split_at=("b",)), prefix="o:"),
    "done": Keyspace(Placement("range"), prefix="d:"),
}
QUEUES = ("a", "b")


def start_workers(db):
    async def handle(job):
        tx = job.tx_in("done")
        tx.put(job.payload, int(await tx.get(job.payload) or 0) + 1)

    return [db.queue(name).worker(lease=2)(handle) for name in QUEUES]


async def place_orders(bed, name, placed):
    """Each order is a key and a job."""

    async def order(tx):
        tx.put(key, 1)
        bed.db.queue(name[0]).put_in(tx, key)

    while True:
        key = f"{name}-{len(placed)}-{bed.env.clock.now()}"
        await bed.db.ranges("orders").run(order)
        placed.append(key)
        await asyncio.sleep(bed.env.rng.random() * 0.3)


async def load(bed, point):
    """Return the states of the groups at a point, and the pairs of each keyspace."""
    timeline, images = bed.timeline, point.backup.logged
    states = [await timeline.load_group(point, one, MemoryBase()) for one in images if is_group(one.part)]
    return states, {one.part[9:]: dict(timeline.range_pairs(point, one)) for one in images[len(states) :]}


async def require_consistent(bed, point):
    return require_jobs_match(bed, *await load(bed, point))


def require_jobs_match(bed, states, pairs):
    """Return the orders. Each has either its job or its effect."""
    assert pairs["done"].keys() <= pairs["orders"].keys()
    assert set(pairs["done"].values()) <= {b"\x001"}
    unfinished = Counter(key[:1].decode() for key in pairs["orders"].keys() - pairs["done"].keys())
    for name in QUEUES:
        key = bed.db.queue(name).key
        counts = states[place_of(key, len(states))].query(Command(0, [b"QUORATE.QCOUNTS", key]), 0)
        assert sum(counts[kind] for kind in (b"ready", b"delayed", b"running")) == unfinished[name]
    return {key.decode() for key in pairs["orders"]}


async def require_each_effect_once(bed, point, name):
    """Run a new cluster on a restored state until its queues are empty."""
    states, pairs = await load(bed, point)
    cluster = SimCluster(bed.world, node_count=1, name=name, group_count=len(states), keyspaces=KEYSPACES)
    for state in states:
        await founding_mark(state, (NodeId(1),))
        assert state.query(Command(SYSTEM_DB, [b"KEYS", b"deci*"]), 0) == []

    async def main(env):
        for number, state in enumerate(states, 1):
            with closing(DiskBase(env.disk, f"state/group-{number}")) as base:
                await restore_chunks(base, state.base.snapshot().chunks(1 << 20))
        await cluster._main(env)

    cluster.hosts[0].start(main)
    await asyncio.sleep(2)
    async with cluster.connect(bed.env) as db:
        for keyspace, found in pairs.items():
            await write_rows(db.ranges(keyspace), [(key, 0, value) for key, value in found.items()])
        start_workers(db)
        await asyncio.sleep(3)
        assert {key: value async for key, value in db.ranges("done").scan()} == dict.fromkeys(pairs["orders"], b"1")
    cluster.hosts[0].crash()


@pytest.mark.parametrize("options", [{"group_count": 1}, {"group_count": 2}], ids=str)
@pytest.mark.parametrize("seed", search(range(1, 13), quick_count=1))
@simulated(keyspaces=KEYSPACES)
async def test_jobs_take_effect_once_after_every_kind_of_restore(bed, options, seed, monkeypatch):
    async def decide_late(self, parts, decide=JointCommit._decide):
        await asyncio.sleep(bed.env.rng.choice([0, 0, 0.02, 0.2]))  # decisions overtake each other
        return await decide(self, parts)

    async def cut_early(self, *option, cut=Source.cut):
        time_us = await cut(self, *option)
        await asyncio.sleep(0.15)  # later decisions get into the tails
        return time_us

    monkeypatch.setattr(JointCommit, "_decide", decide_late)
    monkeypatch.setattr(Source, "cut", cut_early)
    assert len({place_of(bed.db.queue(name).key, 2) for name in QUEUES}) == 2
    placed, acknowledged, latest = [], {}, []
    start_workers(bed.db)
    tasks = [asyncio.create_task(place_orders(bed, name, placed)) for name in ("a1", "a2", "b1", "b2")]
    follower = asyncio.create_task(bed.archiver().follow(lambda last: last + 3_600, 0.4))
    for step in range(6):
        await asyncio.sleep(0.5)
        acknowledged[bed.env.clock.wall_ns() // 1_000] = set(placed)
        latest.append(bed.timeline.latest())
        await require_consistent(bed, latest[-1])
        if step == 2:
            before_backup = set(placed)
            await bed.archiver().create()
        elif step == 3:
            bed.cluster.hosts[seed % 3].power_cut()
            bed.cluster.hosts[seed % 3].restart()
    assert all(task.cancel() for task in tasks)
    await asyncio.sleep(3)
    assert follower.cancel(), follower.exception()

    timeline = bed.timeline
    assert before_backup <= await require_consistent(bed, timeline.of_backup(2))
    assert acknowledged[max(acknowledged)] <= await require_consistent(bed, timeline.latest())
    log = [one for one in bed.repository.segments() if one.part == "keyspace.orders"]
    commits = [(key.decode(), at) for at, (key, _, _) in bed.repository.rows(log, 0)]
    for time_us, orders in acknowledged.items():
        found = await require_consistent(bed, timeline.before(time_us))
        # After a range has changed its leader, commit times are ahead of the clocks.
        assert options["group_count"] > 1 or orders - found <= {key for key, at in commits if at >= time_us}
        assert len(found) <= len(orders) + len(tasks)
    indexes = [int(line.split()[4]) for line in timeline.search(b"a1-") if " group " in line]
    group = 1 + place_of(bed.db.queue("a").key, options["group_count"])
    points = []
    for index in indexes[1 :: sized(quick=5, soak=1)]:
        with contextlib.suppress(UsageError):  # during a backup
            points.append(timeline.before_index(group, index))
            await require_consistent(bed, points[-1])
    kinds = [timeline.of_backup(2), latest[2], timeline.before(sorted(acknowledged)[3]), points[-1]]
    for number, point in enumerate(sized(quick=kinds[options["group_count"] - 1 :: 2], soak=kinds)):
        await require_each_effect_once(bed, point, f"restored-{number}")
    for segment in bed.repository.segments():  # as if the groups were unavailable
        if is_group(segment.part) and segment.time_us > sorted(acknowledged)[3]:
            del bed.objects[str(segment)]
    await require_consistent(bed, bed.timeline.latest())


def copy_directory(path, node, files, states):
    lock_directory(path, node=node, cluster="sim").close()
    (path / "log").mkdir()
    for name, data in files.items():
        (path / name).write_bytes(data)
    for group, content in states.items():
        name = f"{'ranges' if is_in_ranges(group) else 'group'}-{group}"
        asyncio.run(disasters.fill(LMDBBase(path / "state" / name, worker("test")), content))
    return path


@pytest.mark.real
@pytest.mark.parametrize("seed", search(range(1, 9), quick_count=1))
def test_nodes_that_lose_power_together_have_every_acknowledged_commit_once(seed, tmp_path, monkeypatch):
    """The ranges have prepared three transactions: a plain one, a decided one and an undecided one."""
    found, placed = {}, []

    @simulated(keyspaces=KEYSPACES, node_count=4, group_count=2)
    async def run(bed, seed):
        start_workers(bed.db)
        tasks = [asyncio.create_task(place_orders(bed, name, placed)) for name in ("a1", "a2", "b1", "b2")]
        await asyncio.sleep(2 + bed.env.rng.random())
        monkeypatch.setattr(Gateway, "_resolve", lambda *_: asyncio.sleep(0))
        await bed.db.ranges("orders").run(lambda tx: put_all(tx, "a-plain", "z-plain"))
        await order(bed.db, "a-last")
        monkeypatch.setattr(JointCommit, "_decide", lambda *_: asyncio.sleep(9))
        tasks.append(asyncio.create_task(order(bed.db, "a-undecided")))
        await asyncio.sleep(0.1)
        placed.append("a-last")
        found.update(bed=bed, images=[disasters.Bed.image(bed.cluster, node) for node in bed.cluster.live()])
        assert all(task.cancel() for task in tasks)
        found["placed"] = set(placed)

    async def order(db, key):
        async with db.ranges("orders").transaction() as tx:
            tx.put(key, 1)
            db.queue("a").put_in(tx, key)

    async def put_all(tx, *keys):
        for key in keys:
            tx.put(key, 1)

    async def require_complete(bed):
        states, pairs = await load(bed, bed.timeline.latest())
        assert pairs["orders"].pop(b"a-plain") == pairs["orders"].pop(b"z-plain")
        assert found["placed"] <= require_jobs_match(bed, states, pairs)

    run(seed=seed)
    monkeypatch.undo()
    bed, paths = found["bed"], [copy_directory(tmp_path / str(one[0]), *one) for one in found["images"]]
    assert "no majority" not in str(back_up_stopped(paths[:3], bed.repository, print))
    asyncio.run(require_complete(bed))
    for path in reversed(paths):
        with contextlib.suppress(Refused):
            assert "no majority" in str(back_up_stopped([path], Repository(Memory()), print))
            continue
        assert "in none of the files" in str(back_up_stopped([path], Repository(Memory()), print, is_partial=True))
        break
    else:
        pytest.fail("no node lacks a range")


@simulated(keyspaces=KEYSPACES, node_count=1)
async def test_a_mistake_inside_a_joint_commit_is_found_and_undone_exactly(bed):
    async with bed.following():
        for number in (1, 2):
            await bed.db.ranges("done").put("plain", number)
            async with bed.db.transaction() as tx:
                tx.put("o:k", number)
                tx.put(f"mistake{number}", number)
        await asyncio.sleep(2)
        names = set(bed.objects)
        await asyncio.sleep(3)
        assert len(bed.objects) == len(names), "an idle cluster adds no objects"
    (line,) = bed.timeline.search(b"MISTAKE2")
    assert line.endswith(" mistake2"), line
    (state,), pairs = await load(bed, bed.timeline.before_index(1, index := int(line.split()[4])))
    assert (state.applied_index, state.key_count) == (index - 1, 1)
    assert pairs == {"orders": {b"k": b"\x001"}, "done": {b"plain": b"\x002"}}
    assert [line.split()[1:] for line in bed.timeline.search(b"plain")] == [["keyspace", "done", "wrote", "plain"]] * 2


@pytest.mark.parametrize("options", [{"group_count": 1}, {"group_count": 2}], ids=str)
@simulated(keyspaces=KEYSPACES, node_count=1)
async def test_a_plain_commit_in_ranges_is_restored_without_any_joint_commit(bed, options):
    await bed.db.ranges("done").put("before", 1)
    async with bed.following():
        await bed.db.ranges("done").put("after", 1)
    assert list((await load(bed, bed.timeline.of_backup(1)))[1]["done"]) == [b"before"]
    assert list((await load(bed, bed.timeline.latest()))[1]["done"]) == [b"after", b"before"]


@simulated(keyspaces=KEYSPACES, node_count=1)
async def test_a_slow_backup_keeps_more_entries_than_the_node_does(bed, monkeypatch):
    async def fill_slowly(*args, fill=BackupRun._fill):
        await asyncio.sleep(12)
        return await fill(*args)

    monkeypatch.setattr(exports, "_RECENT_BYTES_MAX", 10_000)
    monkeypatch.setattr(BackupRun, "_fill", fill_slowly)
    task = asyncio.create_task(bed.archiver().create())
    for _ in range(15):
        await bed.run("INCR a", 10)
        await asyncio.sleep(0.6)
    await task
    (state,), _pairs = await load(bed, bed.timeline.of_backup(1))
    assert state.query(Command(0, [b"GET", b"a"]), 0) == b"150"


@pytest.fixture
def old_format(monkeypatch):
    def start(self, start=Formats.start):
        self.initial = self.required = 2
        start(self)

    monkeypatch.setattr(Formats, "start", start)


@pytest.mark.usefixtures("old_format")
@simulated(keyspaces=KEYSPACES, node_count=1)
async def test_a_backup_from_before_the_upgrade_was_finalized_is_continued(bed):
    async with bed.following():
        await bed.db.ranges("done").put("plain", 1)
        await asyncio.sleep(1)
        assert not bed.repository.backup(1).cut_us
        assert (await load(bed, bed.timeline.latest()))[1]["done"] == {b"plain": b"\x001"}
        await bed.admin.admin([b"FINALIZE"])
        await bed.db.put("d:joint", 1)
    point = bed.timeline.latest()
    assert point.cut
    assert list((await load(bed, point))[1]["done"]) == [b"joint", b"plain"]
