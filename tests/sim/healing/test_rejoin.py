"""A node that has lost its disk returns under its id, and never acts on what it has forgotten."""

import contextlib

import pytest

from quorate.kernel import FORMAT
from quorate.kernel.errors import OperationError, Unreachable
from quorate.node.server import Keyspace, Placement, Replication
from quorate.node.server.healing import rejoin
from quorate.node.server.part import PartContext
from quorate.protocols.raft import Raft
from quorate.races.cluster import cluster as simulated
from tests.sim.healing.bed import ADMIN_PASSWORD, KEYSPACES, running

pytestmark = pytest.mark.slow


def test_all_disks_are_replaced_one_after_the_other(caplog):
    with running() as bed:
        bed.changes[2] = {"join": True}
        for node, count in ((2, 6), (1, 200), (3, 6)):  # from the log, and from a snapshot
            bed.write(node, count)
            bed.wipe(node)
            bed.until(bed.is_healed)
        bed.host_of(1).crash()
        bed.wait(3)
        bed.check(2)
    assert "Acknowledged writes may be lost" not in caplog.text


@contextlib.contextmanager
def finalized(first_format, monkeypatch, *counts):
    """Run a cluster that was founded in this format, and now has the newest."""

    def make_node(env, *args, make=simulated.Node, **options):
        made = make(env, *args, **options)
        if not is_upgraded or env.disk.names(""):  # as the identity of its directory would say
            made.formats.initial, made.formats.required = first_format, FORMAT if is_upgraded else first_format
        return made

    is_upgraded = False
    monkeypatch.setattr(simulated, "Node", make_node)
    with running(*counts, keyspaces={}) as bed:
        bed.world.run(bed.executor(user="admin", password=ADMIN_PASSWORD).admin([b"FINALIZE"]))
        is_upgraded = True
        yield bed


def lose_the_record(bed, node):
    bed.host_of(node).crash()
    bed.host_of(node).disk.remove("founding")
    bed.host_of(node).restart()


STAGES = {
    "admitted": lambda node: node.links.admissions,
    "linked": lambda node: node.links.peer_directories(),
    "has floors": lambda node: node._founding.floors,
    "has entries": lambda node: node.first.state.applied_index,
    "rebuilt": lambda node: node._founding.floors and not node._founding.is_rejoining,
}


@pytest.mark.parametrize("stage", STAGES)
@pytest.mark.parametrize(("node", "write_count"), [(1, 6), (3, 6), (2, 200)])  # from the log, and from a snapshot
@pytest.mark.parametrize("first_format", [3, 4])
def test_a_node_heals_again_if_it_loses_the_record_of_its_admission(
    node, write_count, first_format, stage, monkeypatch
):
    with finalized(first_format, monkeypatch) as bed:
        bed.write(2, write_count)
        bed.wipe(node)
        bed.until(lambda: node in bed.live() and STAGES[stage](bed.node(node)), step_s=0.0005)
        lose_the_record(bed, node)
        bed.wait(1)
        bed.until(bed.is_healed)
        bed.check(node)


def test_a_founder_finds_the_members_that_its_configuration_does_not_name():
    with running(1, 2, keyspaces={}) as bed:
        for node in (2, 3):
            bed.members("ADD", *bed.addresses(node))
        for node in (1, 3, 2):
            bed.write(node, 3)
            bed.wipe(node)
            bed.until(bed.is_healed)
        bed.check(1)


def test_without_a_majority_nothing_is_decided_and_the_old_directory_may_return():
    with running() as bed:
        bed.write(1)
        files = bed.wipe(2, 3)
        bed.wait(5)
        with pytest.raises(Unreachable, match="was replaced"):
            bed.ask(3, "QUORATE.READ", "LOCAL", "GET", "plain:0-0")
        bed.put_back(3, files)
        bed.until(bed.is_healed)
        assert list(bed.node().links.admissions) == [2]
        bed.check(2)


def test_an_old_directory_that_returns_after_the_admission_is_rebuilt():
    with running() as bed:
        files = bed.wipe(3)
        bed.until(bed.is_healed)
        bed.write(3)
        bed.put_back(3, files)
        bed.until(lambda: "no longer accepts" in str(bed.stopped.get(3)), step_s=0.05)
        bed.until(bed.is_healed)
        bed.check(3)


@pytest.mark.parametrize(("by", "placement"), [("raft", "range"), ("leaderless", "")])
def test_the_only_copy_of_some_keys_is_not_given_up(by, placement):
    keyspace = Keyspace(prefix="x:", placement=Placement(by=placement), replication=Replication(by=by, replicas=1))
    with running(keyspaces={"x": keyspace}) as bed:
        bed.write(1)
        files = bed.wipe(1)
        bed.until(lambda: bed.leader() and "cannot rebuild node 1 yet" in bed.problems())
        bed.put_back(1, files)
        bed.until(bed.is_healed)
        bed.check(1)


def test_a_keyspace_is_founded_by_nodes_that_have_rejoined():
    with running(keyspaces={}) as bed:
        for node in (1, 2):
            bed.wipe(node)
            bed.until(bed.is_healed)
        for host in bed.hosts:
            bed.changes[host.node] = {"keyspaces": {"shop": KEYSPACES["shop"]}}
            host.crash()
            host.restart()
        bed.wait(5)
        assert bed.ask(1, "INCR", "shop:1") == 1


def meet_a_stale_node(bed, *, is_record_lost=False):
    """Node 3 sleeps through its own replacement and that of node 1. With node 2, it is a majority of what it knows."""
    bed.write(1, 6)
    bed.host_of(3).crash()
    for old, new in ((3, 4), (1, 5)):
        bed.members("REPLACE", old, *bed.addresses(new))
        bed.until(bed.is_healed)
    bed.host_of(1).crash()
    bed.write(2, 6)
    bed.wipe(2)
    bed.until(lambda: 2 in bed.live() and bed.node(2).links.admissions, step_s=0.0002)
    bed.world.partitions.split([bed.hosts[:3], bed.hosts[3:]])
    bed.host_of(3).restart()
    if is_record_lost:
        bed.until(lambda: 3 in bed.live() and bed.node(3).links.admissions, step_s=0.01)
        lose_the_record(bed, 2)
    bed.wait(6)
    for key, value in bed.acknowledged.items():
        with contextlib.suppress(OperationError, TimeoutError):
            assert bed.ask(3, "GET", key) == value, "two clusters"
    assert not bed.forks, "two clusters"


def plant_no_floor(patch):
    patch.setattr(Raft, "floor", property(lambda _self: (0, 0), lambda _self, _floor: None))


def plant_any_snapshot(patch):
    patch.setattr(PartContext, "admission_of", lambda _self, _node: 0)


@pytest.mark.parametrize("plant", [None, plant_no_floor, plant_any_snapshot])
def test_an_admitted_node_does_not_form_a_majority_with_one_that_is_far_behind(monkeypatch, plant):
    # Greetings name only some of the removed nodes, so safety must not depend on them.
    monkeypatch.setattr("quorate.node.server.founding.removed_nodes", lambda _members: [])
    if plant:
        plant(monkeypatch)
    caught = pytest.raises(AssertionError, match="two clusters") if plant else contextlib.nullcontext()
    with caught, running(3, 2, keyspaces={"shop": KEYSPACES["shop"]}) as bed:
        meet_a_stale_node(bed)


@pytest.mark.parametrize("first_format", [3, 4])
def test_a_node_that_loses_its_record_while_it_rejoins_forms_no_such_majority(monkeypatch, first_format):
    monkeypatch.setattr("quorate.node.server.founding.removed_nodes", lambda _members: [])
    with finalized(first_format, monkeypatch, 3, 2) as bed:
        meet_a_stale_node(bed, is_record_lost=True)


@pytest.mark.parametrize("is_planted", [False, True])
def test_a_leaderless_read_does_not_count_an_empty_copy(monkeypatch, is_planted):
    if is_planted:
        monkeypatch.setattr(rejoin, "set_refilling", lambda _part, is_refilling: None)
    with running(keyspaces={"carts": KEYSPACES["carts"]}) as bed:
        bed.host_of(3).crash()
        bed.ask(2, "SET", "cart:1", "full")  # the hint for node 3 is lost with node 2
        bed.wipe(2)
        bed.host_of(3).restart()
        bed.until(lambda: 2 in bed.live() and bed.node(2).links.is_up(3), step_s=0.01)
        bed.host_of(1).crash()
        bed.wait(4)
        with contextlib.nullcontext() if is_planted else pytest.raises(OperationError):
            assert bed.ask(3, "GET", "cart:1") is None
        bed.host_of(1).restart()
        bed.until(bed.is_healed)
        assert (b"1" in bed.node(2).keyspaces["carts"].machine.leaderless.cells) != is_planted


def test_a_node_learns_an_admission_from_any_peer_before_its_log_has_it():
    with running(5, keyspaces={}, group_count=1) as bed:
        cut, wiped = [node for node in bed.live() if node != bed.leader()][:2]
        bed.world.partitions.cut_both(bed.host_of(cut), bed.host_of(bed.leader()))
        bed.world.partitions.cut_both(bed.host_of(cut), bed.host_of(wiped))
        bed.wipe(wiped)
        bed.until(lambda: bed.node().links.admissions, step_s=0.01)
        bed.wait(0.05)
        assert bed.node(cut).links.admissions == bed.node().links.admissions
        assert bed.node(cut).first.state.applied_index < bed.node().first.state.applied_index


def test_a_founder_gets_no_snapshot_while_it_listens_for_later_members():
    """Its machines have not started then, so the state would be replaced without their knowledge."""
    with running(3, 1, keyspaces={}, group_count=1, replace_ms=0) as bed:
        bed.members("SPARE", *bed.addresses(4))
        bed.host_of(3).crash()
        bed.wait(2)
        bed.write(1, 100)
        bed.wait(1)
        starts = []
        bed.on_started = lambda node: starts.append((node.links.peer_directories(), node.first.state.applied_index))
        bed.wipe(3)
        bed.until(bed.is_healed, 5)
        assert starts == [({}, 0)]
        bed.write(3, 1)
