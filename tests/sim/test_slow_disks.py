"""A slow disk does not block the event loop of its log, and a hanging one does not stop the cluster."""

import asyncio
import itertools

import pytest

from quorate.kernel import milliseconds, seconds
from quorate.node.storage import WriteAheadLog
from quorate.races.cluster import SimCluster
from quorate.sim import DiskPolicy, World, make_env
from tests.searches import search


@pytest.mark.parametrize("seed", search(range(50), quick_count=3))
def test_segments_come_and_go_in_the_background_and_survive_crashes(seed):
    needed, pauses, names = set(), [], set()

    async def main(env):
        log = await WriteAheadLog.open(
            env.disk, node=1, cluster="c", segment_bytes_max=300, inline_bytes_max=0, may_record_start=lambda: True
        )
        assert needed <= {ordinal for ordinal, _ in log.recovered(1)}
        log.on_stable = needed.add
        for count in itertools.count():
            began = env.clock.now()
            log.append(1, [bytes(100)])
            log.flush()
            needed.difference_update(sorted(needed)[:-3])
            log.release(1, min(needed, default=0))
            await asyncio.sleep(0.04)
            pauses.append((env.clock.now() - began) * (count > 1))  # the log has yet to learn that the disk is slow
            names.update(env.disk.names("log/"))

    with World(seed) as world:
        host, dice = world.host("one"), world.choices.random("crashes")
        host.disk.policy = DiskPolicy(sync_min=milliseconds(50), sync_max=milliseconds(100))
        task = host.start(main)
        for _ in range(60):
            world.run_for(milliseconds(dice.randrange(500, 2_000)))
            assert not task.done(), task.result()
            dice.choice([host.power_cut, host.power_cut, host.crash])()
            task = host.restart()
        assert len(host.disk.names("log/")) < 15 < 50 < len(names)
    assert max(pauses) < milliseconds(45)


@pytest.mark.slow
def test_the_others_take_over_from_a_leader_whose_inline_sync_hangs():
    with World(1) as world:
        cluster = SimCluster(world, node_count=3)
        cluster.start()
        db = cluster.connect(make_env(world.lab))
        assert world.run(db.increment("n")) == 1
        cluster.host_of(cluster.leader()).disk.stalled_until = end = world.now + seconds(60)
        assert [world.run(db.increment("n")) for _ in range(3)] == [2, 3, 4]
        assert world.now < end - seconds(50)
