"""Online backups of a simulated cluster: increments, points in time, gaps, and runs that fail or compete."""

import asyncio
import contextlib
import functools
import inspect
from collections.abc import AsyncIterator
from typing import Any

import pytest
from msgspec.structs import replace

from quorate.client import RangeKeyspace, RemoteExecutor
from quorate.kernel import NodeId, seconds
from quorate.kernel.errors import Conflict, Corrupt, Fenced, HistoryCollected, Refused, Unreachable, UsageError
from quorate.node.backups import Archiver, Repository, Timeline, archiver, images, range_backup
from quorate.node.backups.joining import member_addresses
from quorate.node.backups.pruning import remove_before
from quorate.node.backups.repository import Segment
from quorate.node.backups.timeline import Point
from quorate.node.backups.upkeep import find_loss
from quorate.node.server import SYSTEM_DB, Keyspace, Placement, Replication, exports, founding_mark, unarchived
from quorate.node.server.ranges import retention
from quorate.node.storage import MemoryBase
from quorate.node.store import Command
from quorate.races.cluster import SimCluster
from quorate.sim import World, make_env

pytestmark = pytest.mark.slow


class Memory(dict[str, bytes]):
    """Objects that fail like a killed process after some changes."""

    change_count = 10**9

    def _change(self) -> None:
        self.change_count -= 1
        if self.change_count < 0:
            raise OSError("killed")

    def create(self, name: str, data: bytes) -> bool:
        self._change()
        return name not in self and self.setdefault(name, data) is data

    def read(self, name: str) -> bytes:
        if name not in self:
            raise FileNotFoundError(name)
        return self[name]

    def names(self, folder: str) -> list[str]:
        return [name.removeprefix(f"{folder}/") for name in self if name.startswith(f"{folder}/")]

    def scan(self, folder, after=""):
        return iter(sorted(name for name in self.names(folder) if name > after))

    def scan_sizes(self, folder, after=""):
        return iter([(name, len(self[f"{folder}/{name}"])) for name in self.scan(folder, after)])

    def delete(self, name: str) -> None:
        self._change()
        self.pop(name, None)

    def delete_all(self, names):
        errors = []
        for name in names:
            try:
                self.delete(name)
            except OSError as error:
                errors.append(error)
        if errors:
            raise errors[0]


class Bed:
    def __init__(self, world: World, **options: Any) -> None:
        self.world, self.env, self.lines = world, make_env(world.lab), []
        self.cluster = cluster = SimCluster(world, **{"node_count": 3} | options)
        cluster.config = lambda node, config=cluster.config: replace(config(node), redis={})
        cluster.start()
        self.db, self.objects = cluster.connect(self.env), Memory()
        self.repository = Repository(self.objects)
        self.admin = RemoteExecutor(self.env, list(self.db.executor.addresses), user="admin", password="simulated")

    def archiver(self, keep_s: float | None = None) -> Archiver:
        return Archiver(self.admin, self.repository, self.lines.append, keep_s)

    @property
    def timeline(self) -> Timeline:
        return Timeline(self.repository)

    def prune(self, before_us):
        """Remove what no restore to this time or a later one needs."""
        earlier = (one.number for one in self.repository.newest_first() if one.cluster.time_us <= before_us)
        return remove_before(self.repository, next(earlier, 0))

    async def run(self, line: str, count: int = 1) -> int:
        """Return a time just after some writes."""
        for _ in range(count):
            await self.db.executor.write(line.encode().split())
        await asyncio.sleep(0.01)
        return self.env.clock.wall_ns() // 1_000

    @contextlib.asynccontextmanager
    async def following(self, interval_s: float = 0.5) -> AsyncIterator[None]:
        task = asyncio.create_task(self.archiver().follow(lambda last: last + 3_600, interval_s))
        await asyncio.sleep(2)
        yield
        await asyncio.sleep(interval_s + 1)
        assert task.cancel(), task.exception()

    async def keys(self, point: Point | None = None) -> dict[str, int]:
        point, found = point or self.timeline.latest(), {}
        for image in point.backup.logged:
            if image.part == "keyspace.shop":
                found |= {key.decode(): int(value[1:]) for key, value in self.timeline.range_pairs(point, image)}
                continue
            state = await self.timeline.load_group(point, image, MemoryBase())
            for key in state.query(Command(0, [b"KEYS", b"*"]), 0):
                found[key.decode()] = int(state.query(Command(0, [b"GET", key]), 0))
        return found


def simulated(**options: Any) -> Any:
    def decorate(test: Any) -> Any:
        def run(**arguments: Any) -> None:
            async def main() -> None:
                await asyncio.sleep(2)
                async with bed.db:
                    await test(bed, **arguments)

            with World(arguments.get("seed", 1)) as world:
                bed = Bed(world, **options | arguments.get("options", {}))
                world.run(main(), timeout=seconds(600))

        run.__signature__ = inspect.signature(functools.partial(test, None))
        return run

    return decorate


@simulated(group_count=2, keyspaces={"shop": Keyspace(Placement("range"), database=1)})
async def test_every_time_is_restored_across_crashes_and_overlapping_runs(bed: Bed) -> None:
    expected = {}
    async with bed.following(), bed.following(0.7):
        for count, host in enumerate(bed.cluster.hosts, 1):
            host.crash()
            await bed.db.ranges("shop").put(f"s{count}", count)
            await bed.db.ranges("shop").delete(f"s{count - 1}")
            await bed.run("INCR a")
            expected[await bed.run("INCR b")] = {"a": count, "b": count, f"s{count}": count}
            if count == 1:
                await bed.archiver().create()
            host.restart()
        await bed.run("FLUSHDB")
        await bed.db.ranges("shop").put("s3", 9)
        await asyncio.sleep(5)
    assert {time: await bed.keys(bed.timeline.before(time)) for time in expected} == expected
    assert await bed.keys() == {"s3": 9}
    assert await bed.keys(bed.timeline.of_backup(2)) == {"a": 1, "b": 1, "s1": 1}
    assert [bed.prune(time) for time in expected] == [0, 1, 0]
    assert await bed.keys(bed.timeline.before(max(expected))) == expected[max(expected)]
    for time in (min(expected), await bed.run("INCR a")):
        with pytest.raises(UsageError, match="does not cover"):
            bed.timeline.before(time)


@pytest.mark.parametrize("options", [{"design": name} for name in ("raft", "multipaxos", "primary-backup")], ids=str)
@simulated()
async def test_a_flush_is_undone_although_checkpoints_cut_the_log(bed: Bed, options: Any) -> None:
    async with bed.following(4):
        await bed.run("INCR a", 70)
        await bed.run("FLUSHALL")
    index = int(list(bed.timeline.search(b"flushall"))[-1].split()[4])
    assert await bed.keys(bed.timeline.before_index(1, index)) == {"a": 70}
    assert await bed.keys(bed.timeline.before_index(1, index - 1)) == {"a": 69}
    assert await bed.keys() == {}
    assert {"backup_time_ms", "backup_log_time_ms"} < bed.cluster.live()[1].overview(has_names=False).numbers.keys()


@simulated(node_count=1)
async def test_gaps_are_reported_and_never_bridged(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(exports, "_RECENT_BYTES_MAX", 1_000)
    monkeypatch.setattr(unarchived, "DISK_SHARE", 0)
    async with bed.following():
        early = await bed.run("INCR a")
    assert sum(not one.row_count for one in bed.repository.segments()) == 1, "idle time adds no objects"
    lost = await bed.run("INCR a", 70)
    await asyncio.sleep(1)
    async with bed.following():
        late = await bed.run("INCR a")
    assert [await bed.keys(bed.timeline.before(time)) for time in (early, late)] == [{"a": 1}, {"a": 72}]
    assert "gap" in str(bed.lines)
    assert "gap" in str(list(bed.timeline.describe()))
    del bed.objects[str(next(one for one in bed.repository.segments() if one.time_us > late))]
    for time in (lost, late):
        with pytest.raises(UsageError, match="does not cover"):
            bed.timeline.before(time)
    assert "has a gap" in next(bed.timeline.problems())


@simulated()
async def test_another_node_soon_continues_the_log_of_one_without_power(bed: Bed) -> None:
    async with bed.following():
        bed.cluster.hosts[0].power_cut()
        await asyncio.sleep(1)
        middle = await bed.run("INCR a", 100)
        await bed.run("INCR a", 100)
        await asyncio.sleep(5)
    assert "gap" not in str(bed.lines)
    assert [await bed.keys(bed.timeline.before(middle)), await bed.keys()] == [{"a": 100}, {"a": 200}]


@simulated(node_count=1)
async def test_only_changes_are_stored_and_damage_is_not_inherited(bed: Bed) -> None:
    await bed.run("MSET " + " ".join(f"k{at} {at}" for at in range(100)))
    await bed.run("EXPIRE k1 999")  # its entry in the expiry index is the last pair
    await bed.archiver().create()
    for line in ("DEL k1", "SET k2 7", "SET k20x 8"):
        await bed.run(line)
    (name, _size), *_ = (await bed.archiver().create()).images[0].layers[1]
    assert [key for key, _ in bed.repository.read(f"blocks/{name}", list) if not key[0]] == [
        b"\0k1",
        b"\0k2",
        b"\0k20x",
    ]
    expected = {f"k{at}": at for at in range(100) if at != 1} | {"k2": 7, "k20x": 8}
    assert await bed.keys() == expected
    for damaged in (f"blocks/{name}", "backups/3"):
        bed.objects[damaged] = bed.objects["backups/1"]
        assert damaged in str(list(bed.timeline.problems()))
        with pytest.raises(Corrupt):
            await bed.keys()
        await bed.archiver().create()
        assert await bed.keys() == expected


@simulated(node_count=1)
async def test_killed_and_competing_runs_leave_a_sound_repository(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(images, "BLOCK_BYTES", 1)
    await bed.archiver().create()
    for count in range(12):
        await bed.run("INCR a")
        bed.objects.change_count = count
        with contextlib.suppress(OSError):
            await bed.archiver(keep_s=0).create(is_full=count % 3 == 0)
        assert not list(bed.timeline.problems())
    del bed.objects.change_count
    await bed.run("INCR a")
    runs = asyncio.gather(bed.archiver().create(), bed.archiver().create(), return_exceptions=True)
    while not runs.done():
        bed.prune(2**62)
        await asyncio.sleep(0.0001)
    assert [isinstance(result, Conflict) for result in runs.result()].count(True) == 1
    bed.prune(2**62)
    assert await bed.keys() == {"a": 13}
    assert set(bed.objects.names("blocks")) == set(bed.timeline.latest().backup.blocks)


@simulated()
async def test_a_backup_continues_on_another_node(bed: Bed, monkeypatch) -> None:
    monkeypatch.setattr(exports, "_CHUNK_BYTES", 8)
    monkeypatch.setattr(images, "BLOCK_BYTES", 1)
    await bed.run("MSET a 1 b 2")
    task = asyncio.create_task(bed.archiver().create())
    while not bed.objects.names("blocks"):
        await asyncio.sleep(0.0001)
    bed.cluster.hosts[0].crash()
    await task
    assert await bed.keys() == {"a": 1, "b": 2}


@simulated(node_count=1)
async def test_other_histories_and_ordinary_clients_are_refused(bed: Bed) -> None:
    with pytest.raises(Refused, match=r"admin|permission"):
        await Archiver(bed.db.executor, bed.repository, print).create()
    backup = await bed.archiver().create()
    for part in (b"group.x", b"group.9", b"\xff"):
        with pytest.raises(Refused, match="does not have"):
            await bed.admin.admin([b"BACKUP", b"OPEN", backup.cluster.history.encode(), part])
    for change in ({"position": 1_000}, {"checksum": 1}):
        bed.repository.write("backups/2", replace(backup, images=[replace(backup.images[0], **change)]))
        with pytest.raises(Fenced, match="differs from the repository"):
            await bed.archiver().create()
        del bed.objects["backups/2"]
    await bed.cluster.live()[1].node.members.run([b"DEL", b"backup:history"])
    with pytest.raises(UsageError, match="needs a new repository"):
        await bed.archiver().create()


@simulated(node_count=1)
async def test_a_restore_ends_locks_and_raises_tokens_and_revisions(bed: Bed) -> None:
    for line in (
        "SET alive 1",
        "QUORATE.TAKE lock me 9000",
        "QUORATE.ATEND lock 1 DEL alive",
        "QUORATE.TAKE lock 2 9000",
    ):
        await bed.run(line)
    backup = await bed.archiver().create()
    for floor in (0, 10**15):
        state = await bed.timeline.load_group(Point(backup), backup.images[0], MemoryBase())
        await founding_mark(state, (NodeId(1),), floor=floor)
        (token,) = state.proceed([Command(0, b"QUORATE.TAKE lock you 9000".split())])
        assert min(token, state.revision) > max(floor, 10**12)
        assert (state.key_count, state.query(Command(SYSTEM_DB, [b"KEYS", b"backup:*"]), 0)) == (0, [])


@simulated(keyspaces={"carts": Keyspace(replication=Replication("leaderless", 2))}, node_count=5)
async def test_missing_copies_are_reported_and_nodes_are_found_without_a_redis_table(bed: Bed) -> None:
    assert list(member_addresses(await bed.admin.admin([b"MEMBERS"])).values()) == list(map(str, bed.admin.addresses))
    del bed.admin.addresses[1:]
    assert (await bed.archiver().create()).warnings == []
    bed.cluster.hosts[4].crash()
    assert "lacks the copies of nodes [5]" in str(await bed.archiver().create())
    bed.cluster.hosts[3].crash()
    with pytest.raises(Unreachable, match="no other copy"):
        await bed.archiver().create()


@simulated(node_count=1)
async def test_pruning_keeps_the_log_written_during_a_backup_and_hides_late_runs(bed: Bed) -> None:
    first, second = await bed.archiver().create(), await bed.archiver().create()
    index, time_us = second.images[0].position, second.cluster.time_us
    old, needed = [Segment(end, time_us - 1, end - 1, 0, 1, "group.1") for end in (index, index + 1)]
    bed.objects.update({str(old): b"", str(needed): b""})
    bed.prune(time_us)
    bed.repository.write("backups/1", first)
    assert (bed.repository.numbers(), bed.repository.segments()) == ([2], [needed])


@simulated(group_count=2)
async def test_neither_stale_state_nor_uncommitted_entries_are_saved(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    replicas = bed.cluster.live()[1].node.replicas
    replicas[2].group.pause()
    for line in ("SET a 1", "SET b 1"):
        await bed.run(line)
    await bed.archiver().create()
    replicas[2].group.replaced()
    held = replicas[1].machine.held_entries
    monkeypatch.setattr(
        replicas[1].machine, "held_entries", lambda: [*held(), replace(held()[-1], index=held()[-1].index + 1)]
    )
    async with bed.following():
        assert await bed.keys(bed.timeline.of_backup(1)) == {"a": 1, "b": 1}
    assert bed.timeline.reach(bed.repository.backup(1).images[0]).position == replicas[1].machine.commit_index


@simulated(keyspaces={name: Keyspace(Placement("range", split_at=("b", "c")), history_s=2) for name in ("a", "shop")})
async def test_backups_and_exports_may_take_longer_than_the_history(bed: Bed, monkeypatch, tmp_path) -> None:
    async def slowly(self, *args):
        async for row in stored_rows(self, *args):
            yield row
            await asyncio.sleep(3)
            await RangeKeyspace(self._channel.executor, "shop").put("c", 2)

    monkeypatch.setattr(retention, "_KEEP_FOR", seconds(5))
    monkeypatch.setattr(retention, "_RENEW_AFTER", seconds(1))
    monkeypatch.setattr(range_backup, "_KEEP_INTERVAL_S", 1)
    monkeypatch.setattr(exports, "_CHUNK_BYTES", 1)
    shop, stored_rows = RangeKeyspace(bed.admin, "shop"), RangeKeyspace.stored_rows
    monkeypatch.setattr(RangeKeyspace, "stored_rows", slowly)
    await bed.db.ranges("a").put("a", 1)
    for key in "abc":
        await shop.put(key, 1)
    image = (await bed.archiver().create()).images[-1]
    assert [value[1:] for _, value in bed.timeline.range_pairs(bed.timeline.latest(), image)] == [b"1"] * 3
    time = await range_backup.save_backup(shop, tmp_path / "full")
    await asyncio.sleep(6)
    await shop.put("c", 3)
    with pytest.raises(HistoryCollected):
        await shop.get("c", as_of=time)


@simulated(keyspaces={"shop": Keyspace(Placement("range"), history_s=2)})
async def test_a_node_that_restarts_learns_which_time_a_backup_reads(bed: Bed) -> None:
    time = await (shop := bed.db.ranges("shop")).put("k", 1)
    await bed.admin.admin([b"BACKUP", b"KEEP", b"shop", b"%d" % time])
    for host in bed.cluster.hosts:
        await asyncio.sleep(2)
        host.crash()
        host.restart()
        await shop.put("k", 2)
    assert await shop.get("k", as_of=time) == b"1"


@pytest.mark.parametrize("folder", ["archive/log", "blocks"])
@simulated()
async def test_files_that_vanish_from_the_repository_cause_a_new_backup(bed: Bed, monkeypatch, folder: str) -> None:
    monkeypatch.setattr(archiver, "_INVENTORY_INTERVAL_S", 2)
    async with bed.following():
        await bed.run("INCR a")
        await asyncio.sleep(3)
        assert bed.repository.numbers() == [1]
        for name in bed.objects.names(folder):
            bed.objects.delete(f"{folder}/{name}")
        await asyncio.sleep(6)
        await bed.run("INCR a")
    assert (await bed.keys(), bed.repository.numbers()) == ({"a": 2}, [1, 2])


@simulated()
async def test_routine_work_lists_only_the_log_of_the_last_backups(bed: Bed, monkeypatch) -> None:
    await bed.archiver().create()
    assert bed.repository.format < 5, "a single backup stays readable for earlier releases"
    for _ in range(6):
        await bed.archiver().create()
        async with bed.following():
            await bed.run("INCR a")
    listed, scan = [], bed.objects.scan
    monkeypatch.setattr(bed.objects, "scan", lambda *place: (listed.append(name) or name for name in scan(*place)))
    assert (find_loss(bed.repository), bool(bed.repository.log_ends())) == ("", True)
    assert bed.objects.names("log") == []
    assert listed
    assert min(listed) > f"{3:010}"
    assert await bed.keys() == {"a": 6}


@simulated(node_count=1)
async def test_a_prune_that_is_due_during_a_restore_test_follows_that_test(bed: Bed) -> None:
    """A test that keeps failing runs nearly all the time."""
    follower = bed.archiver(keep_s=1)
    task = asyncio.create_task(follower.follow(lambda last: last + 5, 0.5))
    with follower.testing():
        await asyncio.sleep(18)
        assert bed.repository.numbers() == [1, 2, 3, 4]
    await asyncio.sleep(0.1)
    assert bed.repository.numbers() == [3, 4]
    assert task.cancel()


@simulated(node_count=1)
async def test_a_backup_ends_although_its_parent_has_many_keys_that_are_gone(bed: Bed, monkeypatch) -> None:
    """The view of the node is idle while the backup reads past a backlog that has been drained."""

    async def slowly(pairs):
        async for pair in read(pairs):
            await asyncio.sleep(5 if pair[0].startswith(b"\0job") else 0)
            yield pair

    await bed.run("MSET a 1 z 2 " + " ".join(f"job{at} 0" for at in range(30)))
    await bed.archiver().create()
    await bed.run("DEL " + " ".join(f"job{at}" for at in range(30)))
    read = images._read_in_threads
    monkeypatch.setattr(images, "_read_in_threads", slowly)
    [image] = (await bed.archiver().create()).images
    assert (await bed.keys(), len(image.layers)) == ({"a": 1, "z": 2}, 1)


@simulated(node_count=1)
async def test_the_log_does_not_wait_for_the_inventory_of_a_large_directory(bed: Bed, monkeypatch) -> None:
    """In a network file system that takes minutes, and the node ends a child that is silent for five."""

    async def slowly(work, *arguments):
        await asyncio.sleep(400 if work is find_loss else 0)
        return work(*arguments)

    await bed.archiver().create()
    monkeypatch.setattr(archiver, "in_thread", slowly)
    async with bed.following():
        await bed.run("INCR a")
        await asyncio.sleep(15)
    assert await bed.keys() == {"a": 1}
