"""One command or a spare replaces a lost machine, and no schedule of faults makes two clusters of that."""

import asyncio

import pytest

from quorate.kernel.errors import Refused
from quorate.node.server import Site
from quorate.protocols.raft import Raft
from tests.searches import search
from tests.sim.healing.bed import running

pytestmark = pytest.mark.slow


def holders(bed):
    node = bed.node()
    found = {one.configuration.voters for one in node.replicas.values()}
    return found | {one.voters for one in node.keyspaces["shop"].ranges()} | {node.keyspaces["carts"].topology.nodes()}


def test_two_spares_take_the_places_of_two_lost_leaders_in_turn():
    with running(3, 2) as bed:
        for node in (4, 5):
            bed.members("SPARE", *bed.addresses(node))
        bed.write(1)
        assert [bed.node(node).info().standing for node in (3, 4)] == ["", "spare"]
        assert bed.ask(bed.leader() % 3 + 1, "WAIT", "0", "1") == 1
        for spare_count in (1, 0):
            bed.host_of(lost := bed.leader()).crash()
            bed.wait(3.5)
            assert lost in bed.node().first.configuration.voters
            bed.until(bed.is_healed)
            parts = bed.parts()
            assert sorted(parts.values()) == ["spare"] * spare_count + ["voter"] * 3
            assert holders(bed) == {tuple(node for node in parts if parts[node] == "voter")}
        bed.check(5)


@pytest.mark.parametrize("is_running", [False, True])
def test_one_command_replaces_the_leader(is_running):
    with running(3, 1) as bed:
        bed.write(old := bed.leader())
        if not is_running:
            bed.host_of(old).crash()
        for words, reason in (([9], "node 9 is not a voter"), ([old], "has no spare")):
            with pytest.raises(Refused, match=reason):
                bed.members("REPLACE", *words)
        assert bed.members("REPLACE", old, *bed.addresses(4))[0] == 4
        bed.until(bed.is_healed)
        assert holders(bed) == {tuple(sorted({1, 2, 3, 4} - {old}))}
        bed.check(4)


@pytest.mark.parametrize(("old", "is_running"), [(1, True), (3, True), (3, False)])
def test_a_replaced_node_says_that_it_was_removed(old, is_running, caplog):
    """No member connects to it any longer, and the node with the highest id does not connect to them."""
    with running(3, 1, keyspaces={}, group_count=1) as bed:
        if not is_running:
            bed.host_of(old).crash()
        bed.members("REPLACE", old, *bed.addresses(4))
        if not is_running:
            bed.host_of(old).restart()
        bed.wait(1)
        bed.until(lambda: "was removed from its cluster" in bed.problems(old), 3 if is_running else 12)
        assert [node for node in bed.live() if bed.node(node).info().standing] == [old]
        assert not bed.node(old).info().repairs
        assert f"node {old}: this node was removed" in caplog.text


@pytest.mark.parametrize("case", ["no majority", "others reach it", "spare is down", "spare is elsewhere"])
def test_a_spare_stays_a_spare(case):
    with running(3, 1) as bed:
        bed.members("SPARE", *bed.addresses(4))
        one, other = (host for host in bed.hosts[:3] if host.node != bed.leader())
        if case == "others reach it":
            bed.world.partitions.cut_both(one, bed.host_of(bed.leader()))
        elif case == "spare is elsewhere":
            bed.changes[bed.leader()] = {"nodes": {4: Site(datacenter="far")}}
            bed.node().context.config = bed.config(bed.leader())
            one.crash()
        else:
            one.crash()
            (other if case == "no majority" else bed.host_of(4)).crash()
        bed.wait(9)
        assert {server.node.first.configuration.voters for server in bed.live().values()} == {(1, 2, 3)}
        if case != "no majority":
            bed.until(lambda: f"cannot replace node {one.node} yet" in bed.problems(), 2)


def heal_under_partitions(seed):
    voter_count = (3, 3, 5)[seed % 3]
    with running(voter_count, 2, seed=seed, replace_ms=1_500, scrub_s=2) as bed:
        disturb(bed, voter_count=voter_count, round_count=12)


def disturb(bed, *, voter_count, round_count):
    """Write under faults, wait until the cluster has healed, and check it."""
    dice, world, old_files = bed.world.choices.random("healing"), bed.world, {}
    for host in bed.hosts[voter_count:]:
        bed.members("SPARE", *bed.addresses(host.node))

    async def write(span_s):
        writes = []
        for _ in range(int(span_s * 6)):
            writes.append(asyncio.create_task(bed.maybe_write(dice.choice(bed.hosts).node)))
            await asyncio.sleep(1 / 6)

    for _ in range(round_count):
        host, hosts = dice.choice(bed.hosts), dice.sample(bed.hosts, len(bed.hosts))
        if bed.is_healed() and dice.random() < 0.6:  # a second lost disk may be one too many
            files = bed.wipe(host.node)
            if host.node in old_files and dice.random() < 0.5:
                bed.put_back(host.node, old_files[host.node])
            old_files[host.node] = files
            bed.wait(dice.random() * 1.5)
        world.partitions.heal()
        match dice.randrange(5):
            case 0 | 1:
                world.partitions.split([hosts[: (cut := dice.randint(1, 3))], hosts[cut:]])
            case 2:
                world.partitions.isolate(hosts[0], hosts[2:])
            case 3:
                hosts[0].power_cut()
                hosts[0].restart()
        world.run(write(dice.uniform(0.5, 6)))
        assert not bed.forks, "two clusters"
    world.partitions.heal()
    bed.wait(5)
    bed.until(bed.is_healed, 80)
    voters = bed.node().first.configuration.voters
    assert len(voters) == voter_count
    # Before the reads, which would often find a single copy and repair the others.
    states = [bed.node(node).keyspaces["carts"].machine.leaderless for node in voters]
    copies = [state.cells for state in states]
    for key in bed.acknowledged:
        if key.startswith("cart:"):
            copy_count = sum(key.removeprefix("cart:").encode() in cells for cells in copies)
            assert copy_count >= 2, f"{key} is left with {copy_count} copies"
    # A suspicion from the partition may expire after it. Reads are then refused until the peers have refuted that.
    bed.until(lambda: not any(node in state.owners.down for state in states for node in voters), 5)
    bed.check(voters[-1])


@pytest.mark.parametrize("seed", search(range(45), quick_count=1))
def test_spares_and_returning_nodes_under_partitions_leave_one_cluster(seed, caplog):
    heal_under_partitions(seed)
    assert "differ" not in caplog.text


@pytest.mark.parametrize("is_planted", [False, True])
def test_a_leader_that_is_cut_off_with_a_spare_is_no_second_cluster(monkeypatch, is_planted):
    def count_spares(self, role):
        return sorted(self._matches(role).values(), reverse=True)[len(self.configuration.voters) // 2]

    with running(3, 2, keyspaces={}, group_count=1, replace_ms=500) as bed:
        for node in (4, 5):
            bed.members("SPARE", *bed.addresses(node))
        if is_planted:
            monkeypatch.setattr(Raft, "_replicated_index", count_spares)
        few = [bed.host_of(old := bed.leader()), bed.host_of(4)]
        bed.world.partitions.split([few, [host for host in bed.hosts if host not in few]])
        bed.world.run(bed.maybe_write(old))
        bed.wait(6)
        assert bool(bed.forks) == is_planted
        if not is_planted:
            bed.world.partitions.heal()
            bed.wait(3)
            assert bed.node(4).first.configuration.voters == tuple(sorted({1, 2, 3, 5} - {old}))
            assert bed.node(old).first.group.leader is None
