"""A node gets its leaderless keys back while their owners change."""

import asyncio
import random
from contextlib import suppress

import pytest

from quorate.node.server import Keyspace, Replication
from quorate.node.server.leaderless import refill
from quorate.races.cluster.cluster import ADMIN_PASSWORD
from tests.searches import search
from tests.sim.healing.bed import KEYSPACES, running
from tests.sim.sql.test_planted_bugs import plant

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("is_planted", "key_count"), [(False, 6), (True, 0)])
def test_the_successor_gets_the_keys_that_returned_during_the_move(monkeypatch, is_planted, key_count):
    if is_planted:
        plant(monkeypatch, refill.refill, "if state.owners.is_joint:", "if False:")
    with running(3, 1, keyspaces={"carts": KEYSPACES["carts"]}, group_count=1, replace_ms=0) as bed:
        bed.members("SPARE", *bed.addresses(4))
        bed.write(2, 12)
        bed.wipe(1)
        bed.until(lambda: 1 in bed.live() and bed.node(1).links.is_up(2), step_s=0.01)
        bed.members("REPLACE", 1)
        bed.until(bed.is_healed)
        assert bed.node(4).keyspaces["carts"].living_count == key_count


def test_a_refill_and_a_move_do_not_wait_for_each_other_if_the_leaver_is_dead():
    with running(3, 1, keyspaces={"carts": KEYSPACES["carts"]}, group_count=1, replace_ms=0) as bed:
        bed.members("SPARE", *bed.addresses(4))
        bed.write(2, 12)
        leaver, victim = (node for node in (1, 2, 3) if node != bed.leader())
        bed.wipe(victim)
        bed.until(lambda: victim in bed.live() and "keyspaces back" in bed.problems(victim), step_s=0.05)
        bed.host_of(leaver).power_cut()
        bed.wait(4)
        assert bed.node(victim).keyspaces["carts"].is_refilling
        bed.members("REPLACE", leaver, "FORCE")
        bed.until(bed.is_healed)
        bed.check(victim)


def unrepaired(stream_rate):
    replication = Replication(by="leaderless", anti_entropy=False, hint_count_max=0, stream_rate=stream_rate)
    return {"carts": Keyspace(prefix="cart:", replication=replication)}


def lose_a_disk_during_a_move(seed):
    """Keys have just two copies, and nothing repairs them. One disk is lost, and one link fails for a while."""
    rng = random.Random(seed)
    with running(4, seed=seed, keyspaces=unrepaired(10), group_count=1, replace_ms=0) as bed:
        bed.prefixes = ["cart:"]
        for absent in (1, 2, 3, 4):
            bed.host_of(absent).power_cut()
            bed.write(absent % 4 + 1, 130)
            bed.wait(2)
            bed.host_of(absent).restart()
            bed.wait(3)
        leaver, victim, other = rng.sample([node for node in (1, 2, 3, 4) if node != bed.leader()], 3)

        async def begin_removal():
            executor = bed.executor(user="admin", password=ADMIN_PASSWORD)
            with suppress(TimeoutError):
                await asyncio.wait_for(executor.admin([b"MEMBERS", b"REMOVE", b"%d" % leaver]), 0.5)

        bed.world.run(begin_removal())
        bed.wait(rng.choice([0, 0, rng.uniform(0, 12)]))
        bed.changes[victim] = {"keyspaces": unrepaired(5_000)}  # its refill is faster than the move
        bed.wipe(victim)
        bed.until(lambda: victim in bed.live() and bed.node(victim).context.admission_of(victim), step_s=0.05)
        bed.world.partitions.cut_both(bed.host_of(victim), bed.host_of(rng.choice([leaver, leaver, other])))
        bed.wait(rng.uniform(8, 14))
        bed.world.partitions.heal()
        bed.wait(8)
        bed.until(bed.is_healed, 120)
        voters = bed.node().first.configuration.voters
        states = [bed.node(node).keyspaces["carts"].machine.leaderless for node in voters]
        for key in bed.acknowledged:
            copy_count = sum(key.removeprefix("cart:").encode() in state.cells for state in states)
            assert copy_count >= 2, f"{key} is left with {copy_count} copies"
        bed.check(victim)


@pytest.mark.parametrize("seed", search(range(12), quick_count=1))
def test_a_lost_disk_during_a_move_leaves_every_write_on_a_majority(seed):
    lose_a_disk_during_a_move(seed)


@pytest.mark.long
def test_a_refill_that_ends_without_the_leaver_is_found(monkeypatch):
    plant(monkeypatch, refill.refill, "if _may_read(", "if _may_stream(state, sources) or _may_read(")
    with pytest.raises(AssertionError, match="is left with 1 copies"):
        lose_a_disk_during_a_move(0)
