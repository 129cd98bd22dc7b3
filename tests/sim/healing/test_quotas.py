"""The bytes of a user in keyspaces are right after splits, crashes and the replacement of a member."""

import contextlib

import pytest

from quorate.kernel.errors import OperationError
from quorate.node.server import Keyspace, Placement, Replication, keyspace_usage, tenant_meters
from quorate.node.server.config.quotas import Quotas
from tests.searches import search
from tests.sim.healing.bed import running

pytestmark = pytest.mark.slow

KEYSPACES = {
    "shop": Keyspace(prefix="shop:", placement=Placement(by="range", split_mb=0.05)),
    "carts": Keyspace(prefix="cart:", replication=Replication(by="leaderless", replicas=3)),
}
KEYS = [f"{prefix}:{number}" for prefix in ("shop", "cart") for number in range(16)]


def count_under_faults(seed):
    with running(4, 1, seed=seed, keyspaces=KEYSPACES, group_count=1) as bed:
        dice = bed.world.choices.random("quotas")
        for node, server in bed.live().items():
            bed.changes[node] = {"quotas": Quotas(users={"default": 1_000_000})}
            server.reconfigure(bed.config(node))
        for step in range(120):
            key = dice.choice(KEYS)
            with contextlib.suppress(OperationError, TimeoutError):
                bed.ask(dice.randint(1, 3), *(("DEL", key) if dice.random() < 0.3 else ("SET", key, "x" * 10_000)))
            bed.wait(0.05)
            if step == 60:
                bed.until(bed.is_healed)
                bed.members("REPLACE", 4, *bed.addresses(5))
                bed.until(bed.is_healed)
                bed.host_of(4).crash()
            elif step in (20, 80):
                (host := dice.choice(bed.hosts[:3])).crash()
                host.restart()
        bed.wait(8)
        key_count = sum(bed.ask(1, "EXISTS", key) for key in KEYS)
        bed.wait(1)
        assert len(bed.node().keyspaces["shop"].ranges()) > 1
        assert {bed.node(node).info().counters["quota_used_percent"] for node in bed.live()} == {key_count}, "miscount"


@pytest.mark.parametrize("seed", search(range(8), quick_count=1))
def test_all_nodes_agree_with_a_complete_count(seed, monkeypatch):
    monkeypatch.setattr(keyspace_usage, "_LOOK_COST_MAX", 4)
    count_under_faults(seed)


@pytest.mark.long
def test_a_count_that_ignores_splits_is_found(monkeypatch):
    monkeypatch.setattr(tenant_meters._RangeCount, "is_of", lambda _count, _machine: True)
    with pytest.raises(AssertionError, match="miscount"):
        count_under_faults(0)
