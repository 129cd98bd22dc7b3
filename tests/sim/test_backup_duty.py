"""The cluster's own backups move between its nodes, and leave no gap."""

import asyncio
import random

import pytest
from msgspec.structs import replace

from quorate.node.backups import Archiver, images
from quorate.node.server import BackupDuty, Backups, Keyspace, Placement, Replication, Server
from tests.searches import search
from tests.sim.test_backups import Bed, simulated

pytestmark = pytest.mark.slow

KEYSPACES = {"shop": Keyspace(Placement("range"), database=1), "carts": Keyspace(replication=Replication("leaderless"))}


class Keepers:
    """Gives every node a duty whose work runs in the node itself."""

    def __init__(self, monkeypatch):
        self.bed, self.broken, self.nodes, self.started = None, set(), {}, []
        self.duties, self.interval_s = {}, 1
        self.backup_interval_s = 3_600
        self.keep_s = None

        async def start(server, start=Server.start):
            await start(server)
            node = self.nodes[server.node.env.node] = server.node
            node.reconfigure(replace(node.config, backups=Backups("memory")))
            duty = BackupDuty(node.members, lambda: node.config.backups if self.bed else Backups())
            self.duties[node.env.node] = duty
            node.env.background.keep(lambda: duty.run(lambda _: self.work(node, duty)), "take backups")

        monkeypatch.setattr(Server, "start", start)

    async def work(self, node, duty):
        self.started.append(node.env.node)
        if node.env.node in self.broken:
            raise OSError("not mounted")
        await duty.note("log", "")
        archiver = Archiver(node.backup_relay, self.bed.repository, self.bed.lines.append, self.keep_s)

        def hurry():
            if tokens := duty.awaited():
                archiver.hurry(lambda: node.env.background.spawn(duty.confirm(tokens), "confirm"))

        node.on_look.append(hurry)
        await archiver.follow(lambda at: at + self.backup_interval_s, self.interval_s)

    async def stop(self, number):
        ended = []

        def begin():
            node.on_look.remove(begin)
            node.env.background.spawn(self.duties[number].leave(), "leave").add_done_callback(ended.append)

        (node := self.nodes[number]).on_look.append(begin)
        while not ended:
            await asyncio.sleep(0.01)
        self.bed.cluster.hosts[number - 1].crash()


@pytest.fixture
def keepers(monkeypatch):
    return Keepers(monkeypatch)


@pytest.mark.parametrize("seed", search(range(12), quick_count=1))
@simulated(keyspaces=KEYSPACES)
async def test_every_time_is_restored_although_keepers_crash_or_are_cut_off(bed: Bed, keepers, seed):
    keepers.bed, expected, rng = bed, {}, random.Random(seed)
    await asyncio.sleep(5)
    for count in range(1, 4):
        host = bed.cluster.hosts[(keeper := keepers.started[-1]) - 1]
        others = [one for one in bed.cluster.hosts if one is not host]
        host.crash() if (crashes := (count + seed) % 2) else bed.world.partitions.isolate(host, others)
        await bed.db.ranges("shop").put("s", count)
        expected[time_us := await bed.run("INCR a", 30)] = {"a": 30 * count, "s": count}
        for at in (one for number, one in enumerate(bed.admin.addresses, 1) if number != keeper):
            await bed.admin.ask_node(at, [b"QUORATE.SNAPSHOT"])  # removes these entries from the log
        await asyncio.sleep(10 + rng.random())
        assert keepers.started[-1] != keeper
        assert keepers.nodes[keepers.started[-1]].info().restorable_ms > time_us // 1_000
        host.restart() if crashes else bed.world.partitions.heal()
        await asyncio.sleep(4)
        keepers.started.append(int(keepers.nodes[1].info().backups.split("node ")[1][0]))
    assert bed.repository.numbers() == [1]
    assert sorted(image.node for image in bed.repository.backup(1).images) == [0, 0, 1, 2, 3]
    assert {time_us: await bed.keys(bed.timeline.before(time_us)) for time_us in expected} == expected


@simulated()
async def test_failures_are_shown_until_some_node_succeeds(bed: Bed, keepers):
    keepers.bed, keepers.broken = bed, {1, 2, 3}
    await asyncio.sleep(10)
    assert sorted(keepers.started) == [1, 2, 3]
    assert all("not mounted" in node.info().backup_problems[0] for node in keepers.nodes.values())
    keepers.broken = {1, 3}
    await asyncio.sleep(35)
    info = keepers.nodes[1].info()
    assert (info.backup_problems, "taken by node 2" in info.backups) == ([], True)
    await asyncio.sleep(10)
    assert keepers.nodes[1].info().commit_index == info.commit_index, "an idle cluster writes nothing"
    bed.objects.clear()
    await bed.run("INCR a")
    await asyncio.sleep(5)
    assert await bed.keys() == {"a": 1}


@simulated()
async def test_the_log_is_archived_during_a_first_backup_that_is_long(bed: Bed, keepers, monkeypatch):
    async def slowly(changes, blocks=images._blocks):
        await asyncio.sleep(10)
        async for block in blocks(changes):
            yield block

    monkeypatch.setattr(images, "_blocks", slowly)
    keepers.bed = bed
    await asyncio.sleep(4)
    await bed.run("INCR a")
    await asyncio.sleep(2)
    assert (bed.repository.highest("backups"), any(one.row_count for one in bed.repository.segments())) == (0, True)
    assert "nothing could be restored yet" in keepers.nodes[1].info().backup_problems[0]
    await asyncio.sleep(8)
    assert await bed.keys() == {"a": 1}
    assert keepers.nodes[1].info().backup_problems == []


@pytest.mark.parametrize("seed", search(range(12), quick_count=1))
@simulated(keyspaces=KEYSPACES)
async def test_the_nodes_that_stop_last_archive_the_end_of_the_log(bed: Bed, keepers, seed):
    keepers.bed, keepers.interval_s, order = bed, 60, random.Random(seed).sample([1, 2, 3], 3)
    await asyncio.sleep(5)
    if seed % 3 < 2:  # the keeper stops earlier, or crashes
        order.remove(keeper := keepers.started[-1])
        bed.cluster.hosts[keeper - 1].crash() if seed % 3 else await keepers.stop(keeper)
    await bed.db.ranges("shop").put("s", 1)
    await bed.run("INCR a")
    await asyncio.gather(*map(keepers.stop, order))
    assert await bed.keys() == {"a": 1, "s": 1}


@simulated()
async def test_a_broken_repository_delays_a_stop_only_briefly(bed: Bed, keepers, caplog):
    keepers.bed, keepers.broken = bed, {1, 2, 3}
    await bed.run("INCR a")
    await asyncio.wait_for(keepers.stop(1), 9)
    assert "the end of the log is not archived" in caplog.text


@simulated()
async def test_a_keeper_that_fails_without_a_quorum_passes_the_duty_on_when_that_is_back(bed: Bed, keepers):
    keepers.bed = bed
    await asyncio.sleep(5)
    keeper = keepers.started[-1]
    bed.world.partitions.split([[host] for host in bed.cluster.hosts])
    keepers.broken = {keeper}
    node = keepers.nodes[keeper]
    node.config = replace(node.config, backups=Backups("memory", every="1h"))  # starts the work again
    await asyncio.sleep(14)
    bed.world.partitions.heal()
    await asyncio.sleep(10)
    assert keepers.started[-1] != keeper
