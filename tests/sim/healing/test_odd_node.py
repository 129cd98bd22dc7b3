"""One node has a wrong file, or was away for too long. The data of the cluster does not follow it."""

import json
import random

import pytest

from quorate.node.server import Backups, Keyspace, Replication
from quorate.node.server.config.schema import Eviction
from quorate.node.server.eviction import Evictor
from quorate.node.server.leaderless.part import LeaderlessReplica
from tests.searches import search
from tests.sim.healing.bed import running
from tests.sim.sql.test_planted_bugs import plant

pytestmark = pytest.mark.slow

TINY = Eviction(maxmemory="1kb", maxmemory_policy="allkeys-lru")


def reload(bed, node, **changes):
    bed.changes[node] = changes
    bed.servers[node].reconfigure(bed.config(node))
    bed.wait(1)


def overruled(bed):
    return [node for node in (1, 2, 3) if json.loads(bed.ask(node, "QUORATE.STATUS"))["overruled_settings"]]


def interrupt(bed, node):
    bed.host_of(node).power_cut()
    bed.wait(1.5)
    bed.host_of(node).restart()
    bed.wait(2)
    bed.until(bed.leader)


def fail_over_with_one_limit(seed):
    with running(seed=seed, keyspaces={}, group_count=1) as bed:
        bed.write(1)
        odd, other = random.Random(seed).sample([node for node in (1, 2, 3) if node != bed.leader()], 2)
        reload(bed, odd, eviction=TINY)
        assert overruled(bed) == [odd]
        bed.until(lambda: bed.leader() == odd or interrupt(bed, bed.leader()), 200)
        bed.check(odd)
        reload(bed, other, eviction=TINY)
        assert bed.ask(odd, "DBSIZE") < len(bed.acknowledged)


@pytest.mark.parametrize("seed", search(range(4), quick_count=1))
def test_the_limit_in_one_file_evicts_nothing_at_a_failover(seed):
    fail_over_with_one_limit(seed)


def test_the_longest_keep_applies():
    with running(keyspaces={}, group_count=1) as bed:
        for node, keep in ((1, "6m"), (2, "180d"), (3, "180d")):
            reload(bed, node, backups=Backups("saved", keep=keep))
        assert bed.servers[1].backup_settings().seconds("keep") == 180 * 86_400
        assert overruled(bed) == [1]
        for node in (2, 3):
            reload(bed, node, backups=Backups("saved", keep="6m"))
        assert bed.servers[1].backup_settings().keep == "6m"


def stay_away(seed):
    rng = random.Random(seed)
    replication = Replication(by="leaderless", tombstone_grace_s=8, hint_window_s=2, anti_entropy_interval_s=1)
    keyspaces = {"carts": Keyspace(prefix="cart:", replication=replication)}
    with running(seed=seed, keyspaces=keyspaces, group_count=1, replace_ms=0) as bed:
        absent, present = rng.sample([1, 2, 3], 2)
        bed.prefixes = ["cart:"]
        bed.write(present, 10)
        bed.host_of(absent).power_cut()
        bed.write(present, 10)
        for key in bed.acknowledged:
            bed.ask(present, "DEL", key)
        bed.wait(rng.uniform(10, 14))
        if rng.random() < 0.5:
            interrupt(bed, present)
        bed.host_of(absent).restart()
        bed.wait(14)
        assert not any(bed.ask(absent, "GET", key) for key in bed.acknowledged), "a deleted key is back"
        bed.until(lambda: not any(bed.node(node).keyspaces["carts"].machine.leaderless.cells for node in bed.live()))


@pytest.mark.parametrize("seed", search(range(6), quick_count=1))
def test_a_node_that_returns_after_the_grace_time_brings_no_key_back(seed):
    stay_away(seed)


@pytest.mark.long
@pytest.mark.parametrize(
    ("function", "old", "new", "scenario", "finding"),
    [
        (Evictor.look, "was_reloaded or", "True or", fail_over_with_one_limit, "lost write"),
        (LeaderlessReplica._tick, "self._keep_tombstones_for_absent_owners()", "pass", stay_away, "key is back"),
    ],
)
def test_a_planted_bug_is_found(monkeypatch, function, old, new, scenario, finding):
    plant(monkeypatch, function, old, new)
    with pytest.raises(AssertionError, match=finding):
        scenario(0)
