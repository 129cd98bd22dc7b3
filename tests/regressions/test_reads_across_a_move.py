"""A quorum read that spans the end of a move has every acknowledged write, in any order of messages and timers."""

import random

import pytest

from quorate.kernel import NodeId, seconds
from quorate.protocols.leaderless import Answered, Leaderless, Place, Reconfigure, topology_of
from quorate.protocols.leaderless.messages import Ask
from quorate.protocols.leaderless.reads import Reads
from quorate.protocols.leaderless.testing import LeaderlessCluster
from tests.searches import sized
from tests.sim.sql.test_planted_bugs import plant

pytestmark = pytest.mark.slow

KEY = b"key"


def read_during_a_move(seed):
    """Node 2 has missed the write, node 4 replaces node 3, and the old owners are slow to answer reads."""
    rng = random.Random(seed)
    topology = topology_of([NodeId(1), NodeId(2), NodeId(3)])
    options = {"read_repair": rng.choice(["none", "background", "blocking"]), "digest_reads": rng.random() < 0.5}
    cluster = LeaderlessCluster(4, topology=topology, hint_count_max=0, speculative_delay=0, **options)
    cluster.cut([2], [1, 3])
    assert isinstance(cluster.put(1, KEY, b"v"), Answered)
    cluster.heal()
    following = topology.with_replacement(NodeId(3), Place(NodeId(4), topology.places[0].datacenter))
    for node in cluster.boxes:
        cluster.call(node, Reconfigure(following))
    tokens = [cluster.request(node, KEY, timeout=seconds(60)) for node in (2, 4)]

    def is_held(letter):
        is_read = any(isinstance(part, Ask) for part in letter.message.parts)
        return is_read and letter.to in (1, 3) and cluster.cell(3, KEY)

    while not all(map(cluster.answer, tokens)):
        letters = [letter for letter in cluster.wire if not is_held(letter)]
        timers = [(due, node, name) for node, box in cluster.boxes.items() for name, due in box.timers.items()]
        is_timer_near = min(timers)[0] <= cluster.now + seconds(0.1)
        if letters and (rng.random() < 0.7 or not is_timer_near):
            cluster.deliver(rng.choice(letters))
        else:
            cluster.fire(*min(timers)[1:])
    for token in tokens:
        assert cluster.rule.seen(cluster.answer(token).cell).values == (b"v",), f"seed {seed} has lost the write"


def test_no_order_loses_the_write():
    for seed in range(sized(quick=40, soak=1_000)):
        read_during_a_move(seed)


@pytest.mark.parametrize(
    ("function", "old", "new"),
    [(Reads.on_topology, "self._owners.is_joint", "True"), (Leaderless._on_part, "phase < self.owners.phase", "False")],
    ids=["early answers count", "a former owner answers"],
)
def test_a_planted_bug_is_found(monkeypatch, function, old, new):
    plant(monkeypatch, function, old, new)
    with pytest.raises(AssertionError, match="lost the write"):
        test_no_order_loses_the_write()
