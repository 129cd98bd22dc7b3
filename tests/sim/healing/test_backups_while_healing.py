"""The cluster takes its own backups while disks are lost, spares replace voters, and the network is split."""

import random

import pytest

from quorate.kernel.errors import UsageError
from quorate.node.backups import Archiver, Repository, Timeline
from quorate.node.backups.repository import is_group
from quorate.node.storage import MemoryBase
from quorate.node.store import Command
from quorate.sim import World
from tests.searches import search
from tests.sim.healing.bed import Bed
from tests.sim.healing.test_spares import disturb
from tests.sim.sql.test_planted_bugs import plant
from tests.sim.test_backup_duty import Keepers
from tests.sim.test_backups import Memory

pytestmark = pytest.mark.slow

# After an election, the commit times of a range are up to 250 ms ahead of the clocks.
SLACK_US = 500_000


class ArchivedBed(Bed):
    def __init__(self, world):
        self.repository = Repository(Memory())
        self.lines = []
        # When the write of each key began, and when it was acknowledged. Leaderless keyspaces have no log.
        self.begun_us = {}
        self.acknowledged_us = {}
        super().__init__(world, 3, 2, replace_ms=1_500, scrub_s=2)

    def now_us(self):
        return self.env.clock.wall_ns() // 1_000

    def archived_us(self):
        """Return the time that the log of every part has reached. A backup may be newer."""
        ends = {segment.part: segment.time_us for segment in self.repository.segments()}
        return min(ends.values(), default=0)

    async def request(self, node, command, key, *rest):
        if command != "SET" or key.startswith("cart:"):
            return await super().request(node, command, key, *rest)
        self.begun_us[key] = self.now_us()
        reply = await super().request(node, command, key, *rest)
        self.acknowledged_us[key] = self.now_us()
        return reply

    async def restore(self, timeline, point):
        found = {}
        for image in point.backup.logged:
            if is_group(image.part):
                state = await timeline.load_group(point, image, MemoryBase())
                for key in state.query(Command(0, [b"KEYS", b"*"]), 0):
                    found[key.decode()] = state.query(Command(0, [b"GET", key]), 0)
            else:
                found |= {f"shop:{key.decode()}": value[1:] for key, value in timeline.range_pairs(point, image)}
        return found

    def check_restore(self, timeline, point, time_us):
        found = self.world.run(self.restore(timeline, point))
        missing = [key for key, at in self.acknowledged_us.items() if at < time_us - SLACK_US and key not in found]
        assert not missing, f"the restore of {time_us} lacks {missing}"
        for key, value in found.items():
            assert key.endswith(f"-{value.decode()}"), f"{key} was restored as {value}"
            assert self.begun_us[key] < time_us + SLACK_US, f"the restore of {time_us} has the later {key}"


def back_up_while_healing(seed, monkeypatch):
    rng = random.Random(seed)
    keepers = Keepers(monkeypatch)
    keepers.backup_interval_s = rng.choice([4, 15, 3_600])
    keepers.keep_s = rng.choice([12, 3_600])
    with World(seed) as world:
        bed = keepers.bed = ArchivedBed(world)
        bed.until(lambda: bed.repository.highest("backups"))
        began_us = bed.now_us()
        disturb(bed, voter_count=3, round_count=6)
        bed.write(bed.leader(), 6)
        ended_us = bed.now_us() + SLACK_US
        bed.until(lambda: bed.archived_us() > ended_us, 120, 1)
        timeline = Timeline(bed.repository)
        timeline.require_complete()
        bed.check_restore(timeline, timeline.latest(), ended_us)
        newest = next(bed.repository.newest_first())
        oldest_us = max(began_us, newest.cluster.time_us - keepers.keep_s * 1_000_000)
        for time_us in rng.sample(range(oldest_us, bed.archived_us()), 6):
            try:
                point = timeline.before(time_us)
            except UsageError:
                assert any("gap in the log" in line for line in bed.lines), f"no gap was reported: {bed.lines}"
            else:
                bed.check_restore(timeline, point, time_us)


@pytest.mark.parametrize("seed", search(range(12), quick_count=1))
def test_a_restore_has_the_writes_before_its_time_and_no_later_one(seed, monkeypatch):
    back_up_while_healing(seed, monkeypatch)


@pytest.mark.long
def test_a_segment_that_lacks_its_last_row_is_found(monkeypatch):
    plant(monkeypatch, Archiver._copy, "head, view, rows)", "head, view, rows if is_group(head.part) else rows[:-1])")
    with pytest.raises(AssertionError, match=r"lacks \['shop:"):
        back_up_while_healing(0, monkeypatch)
