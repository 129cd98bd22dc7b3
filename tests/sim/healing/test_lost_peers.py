"""A node starts with a file that names no other node, as the template for a single one does."""

import random

import pytest

from quorate.kernel.errors import ForeignData
from quorate.node.server.founding import Founding
from tests.searches import search
from tests.sim.healing.bed import running
from tests.sim.sql.test_planted_bugs import plant

pytestmark = pytest.mark.slow


def forget_peers(bed, node):
    config = bed.config(node)
    bed.changes[node] = {"peers": {node: config.peers[node]}, "redis": {}}


def restart(bed, node):
    bed.host_of(node).power_cut()
    bed.host_of(node).restart()


def lose_peers(seed):
    rng = random.Random(seed)
    with running(3, 1, seed=seed, keyspaces={}, group_count=1) as bed:  # with a fourth host, empty nodes listen first
        bed.until(bed.is_healed)
        for node in rng.sample([1, 2, 3], 3):
            bed.write(node, 3)
            forget_peers(bed, node)
            if rng.random() < 0.8:
                bed.wipe(node)
                bed.wait(rng.uniform(0, 6))
            restart(bed, node)
            bed.wait(4)
            bed.world.run(bed.maybe_write(node))
            assert not bed.forks, "two clusters"
            del bed.changes[node]
            restart(bed, node)
            bed.wait(3)
            bed.until(bed.is_healed)
            bed.check(node % 3 + 1)


@pytest.mark.parametrize("seed", search(range(8), quick_count=1))
def test_it_founds_no_second_cluster(seed):
    lose_peers(seed)


@pytest.mark.long
def test_founders_that_send_no_reminders_are_found(monkeypatch):
    plant(monkeypatch, Founding.look, " and not self.doubts_founders", "")
    with pytest.raises(AssertionError, match="two clusters"):
        lose_peers(0)


def test_one_that_was_founded_in_a_partition_stops_also_with_the_corrected_file():
    with running(keyspaces={}, group_count=1) as bed:
        bed.world.partitions.isolate(bed.host_of(1), bed.hosts)
        forget_peers(bed, 1)
        bed.wipe(1)
        bed.wait(4)
        del bed.changes[1]
        restart(bed, 1)
        bed.world.partitions.heal()
        bed.until(lambda: 1 in bed.stopped, step_s=0.1)
        assert isinstance(bed.stopped[1], ForeignData)
