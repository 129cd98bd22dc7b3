"""Primary-backup, chain replication and CRAQ: one scenario per rule. Node 1 leads; T is 300 ms."""

import pytest

from quorate.kernel import Received, Send, TimerFired, milliseconds, seconds
from quorate.lab.compare import RunPlan, compare_reads, compare_updates, deploy, parse_design
from quorate.protocols.ordering import COMMAND, Entry, TransferLeadership
from quorate.protocols.raft import RequestVote
from quorate.protocols.views.messages import Ack, Forward, Lease, ShowView, VersionQuery
from quorate.sim import World


class Scene:
    """A group in which the key k is 1."""

    def __init__(self, world, design, node_count=3):
        self.world = world
        self.deployment = deploy(RunPlan(design=parse_design(design), node_count=node_count), world)
        self.deployment.prepare()
        self.hosts = self.deployment.cluster.hosts
        assert self.write(1, 1) == "ok"
        self.wait(400)

    def view(self, node=1):
        return self.hosts[node].machine.view.replicas

    def wait(self, span_ms):
        self.world.run_for(milliseconds(span_ms))

    def cut(self, *links):
        for source, target in links:
            self.world.partitions.cut(self.hosts[source].number, self.hosts[target].number)

    def isolate(self, node):
        self.cut(*(link for other in self.hosts if other != node for link in ((node, other), (other, node))))

    def remove(self, node, by=1):
        """Make the leader suspect a node now, long before its lease ends."""
        self.hosts[by].machine._heard = set(self.hosts) - {node, by}
        self.hosts[by].take(TimerFired("review"))
        assert node not in self.view(by)

    def begin(self, node, value):
        found = []
        self.deployment.write(node, "k", value, seconds(1), lambda _, error: found.append("error" if error else "ok"))
        return found

    def write(self, node, value):
        return self._result(self.begin(node, value))

    def read(self, node, key="k"):
        found = []
        self.deployment.read(node, key, seconds(1), lambda value, error: found.append("error" if error else value))
        return self._result(found)

    def _result(self, found):
        while not found:
            self.wait(1)
        return found[0]


@pytest.fixture
def scene():
    with World(1) as world:
        yield lambda *arguments: Scene(world, *arguments)


@pytest.mark.parametrize(
    ("design", "node_count", "dead", "outcome"),
    [
        ("primary-backup", 3, [1], "ok"),
        ("primary-backup", 3, [2], "ok"),
        ("primary-backup", 3, [3], "ok"),
        ("primary-backup", 3, [2, 3], "error"),
        ("primary-backup:write=2", 3, [2], "error"),
        *(("chain", 3, [node], "ok") for node in (1, 2, 3)),
        ("chain:witnesses=2", 5, [1, 3], "ok"),
    ],
)
def test_one_replica_and_a_majority_of_voters_are_enough(scene, design, node_count, dead, outcome):
    group = scene(design, node_count)
    for node in dead:
        group.hosts[node].power_cut()
    group.wait(1_500)
    assert group.write(min(set(group.hosts) - set(dead)), 2) == outcome


def test_a_backup_that_missed_writes_never_takes_over(scene):
    group = scene("primary-backup")
    group.isolate(2)
    assert group.write(1, 2) == "ok"
    for node in (1, 3):
        group.hosts[node].power_cut()
    group.deployment.restart(3)
    group.world.partitions.heal()
    group.wait(1_000)
    assert group.read(2) == "error"
    group.deployment.restart(1)
    group.wait(2_000)
    assert (group.read(2), group.view(), group.hosts[3].machine.log.entries) == (2, (1, 2), [])


def test_a_primary_that_hears_nothing_does_not_exclude_its_successor(scene):
    group = scene("primary-backup")
    group.cut((2, 1), (3, 1))
    group.hosts[1].machine._check_quorum = lambda _role: None  # so that a review comes before it steps down
    group.wait(1_000)
    assert group.view(3) == (1, 2)


def test_a_view_leaves_the_primary_only_from_its_disk(scene):
    group = scene("primary-backup")
    group.hosts[1].host.disk.stalled_until = group.world.now + seconds(5)
    group.isolate(2)
    group.wait(700)
    assert (group.view(1), group.view(3)) == ((1,), (1, 2))


def test_voters_outside_the_view_keep_the_newest_one_and_insist_on_nothing_else(scene):
    group = scene("primary-backup")
    backup, witness = group.hosts[2].machine, group.hosts[3]
    delayed = ShowView(backup.term, backup.configuration, 1)
    group.remove(2)
    group.write(1, 2)
    group.wait(10)
    witness.take(Received(1, delayed))
    assert group.view(3) == (1,)
    term, index = backup.view.position
    assert index < backup.log.last_index
    assert [backup._is_up_to_date(RequestVote(term + 1, last, term)) for last in (index - 1, index)] == [False, True]


def test_a_backup_that_answers_but_cannot_write_is_removed(scene):
    group = scene("primary-backup")
    group.hosts[2].host.disk.stalled_until = group.world.now + seconds(5)
    assert group.write(1, 2) == "ok"
    for _ in range(5):
        group.wait(200)
        assert group.view() == (1,)


def test_a_backup_does_not_hide_what_an_asynchronous_primary_has_acknowledged(scene):
    group = scene("primary-backup:mode=async")
    group.hosts[2].host.disk.stalled_until = group.world.now + milliseconds(100)
    assert (group.write(1, 2), group.read(2)) == ("ok", 2)


def test_a_write_takes_two_messages_per_link_and_a_returning_node_becomes_the_tail(scene):
    group = scene("chain")
    head, middle, tail = group.view()
    sent = []
    for node, host in group.hosts.items():
        host.on_step = lambda _, effects, node=node: sent.extend((node, e) for e in effects if type(e) is Send)
    group.write(head, 2)
    path = [(node, e.to) for node, e in sent if getattr(e.message, "entries", ()) or type(e.message) is Ack]
    assert path == [(head, middle), (middle, tail), (tail, middle), (middle, head)]
    group.isolate(middle)
    assert group.write(head, 3) == "ok"
    group.world.partitions.heal()
    group.wait(1_000)
    assert (group.view(), group.read(middle)) == ((head, tail, middle), 3)


@pytest.mark.parametrize(("span_ms", "length"), [(20, 3), (1_400, 2)])
def test_lost_entries_are_repeated_and_a_broken_link_shortens_the_chain(scene, span_ms, length):
    group = scene("chain")
    group.cut(group.view()[1:])
    outcome = group.begin(1, 2)
    group.wait(span_ms)
    group.world.partitions.heal()
    group.wait(150)
    assert (outcome, len(group.view())) == (["ok"], length)


def test_only_dirty_keys_need_the_tail(scene):
    group = scene("craq")
    head, middle, tail = group.view()
    group.cut((middle, tail))
    group.begin(head, 2)
    group.wait(10)
    kinds = group.deployment.meter.kinds
    assert (group.read(head, "other"), kinds.get("VersionQuery")) == (None, None)
    assert (group.read(head), kinds.get("VersionQuery")) == (1, 1)


@pytest.mark.parametrize("delay_ms", [0, 150], ids=["without a lease", "with a lease"])
def test_a_restarted_tail_still_shows_what_only_it_has_committed(scene, delay_ms):
    group = scene("chain")
    _head, middle, tail = group.view()
    group.cut((tail, middle))
    assert group.write(tail, 2) == "ok"
    group.cut((middle, tail))
    group.hosts[tail].crash()
    group.deployment.restart(tail)
    group.wait(delay_ms)
    assert group.read(1) == 2


@pytest.mark.parametrize("is_head_lost", [False, True])
def test_no_write_is_committed_while_a_removed_node_has_a_lease(scene, is_head_lost):
    group = scene("craq", 5)
    head, second, *_, tail = group.view()
    group.isolate(tail)
    leader = second if is_head_lost else head
    if is_head_lost:
        group.hosts[head].call(TransferLeadership(second, 1 << 60))
        group.wait(20)
    group.remove(tail, by=leader)
    assert (group.write(leader, 2), group.read(tail)) == ("ok", "error")


def test_a_new_view_commits_the_entries_before_it_and_only_the_new_tail_commits_later_ones(scene):
    group = scene("chain", 5)
    head, second, third, new_tail, tail = group.view()
    group.hosts[head].machine._on_heartbeat_timeout = lambda _role: None  # they would spread the commit index
    group.cut((second, third))
    before = group.begin(head, 2)
    group.wait(5)
    group.remove(tail)
    after = group.begin(head, 3)
    group.wait(20)
    group.hosts[new_tail].take(TimerFired("renew"))
    group.wait(5)
    assert (before, after) == (["ok"], [])
    assert group.hosts[new_tail].machine._tail_index() == group.hosts[head].machine.commit_index


def test_a_head_without_a_majority_grants_no_lease(scene):
    group = scene("craq", 5)
    head, second, *others = group.view()
    group.hosts[head].machine._check_quorum = lambda _role: None  # safety must not depend on its timer
    group.cut(*(link for node in (head, second) for other in others for link in ((node, other), (other, node))))
    group.wait(1_500)
    assert (group.write(others[0], 2), group.read(second)) == ("ok", "error")


def test_a_delayed_lease_counts_from_its_request(scene):
    group = scene("craq")
    tail = group.hosts[group.view()[-1]]
    group.isolate(tail.node)
    group.wait(1_000)
    tail.take(Received(1, Lease(*tail.machine.view.position, tail.machine._renewal[0])))
    assert group.read(tail.node) == "error"


def test_invalid_entries_and_those_of_an_old_chain_are_ignored(scene):
    group = scene("chain")
    tail = group.hosts[group.view()[-1]]
    term, version = tail.machine.view.position
    index = tail.machine.log.last_index + 1
    entry = Entry(index, term, COMMAND, b"")
    for message in (
        Forward(term, version, ()),
        Forward(term, version, (entry, entry)),
        Forward(term, version - 1, (entry,)),
        Ack(term, version, index),
        VersionQuery(term + 1, 0),
        Forward(term, version, (entry,)),
    ):
        tail.take(Received(1, message))
        assert tail.machine.log.last_index < index


@pytest.mark.slow
def test_craq_scales_with_its_nodes_and_slows_with_writes_while_a_chain_stays_flat():
    three, five, busy = compare_reads([(3, 0), (5, 0), (3, 400)])
    assert [round(row.craq_rate / row.chain_rate) for row in (three, five, busy)] == [3, 5, 2]
    assert 0.85 * three.chain_rate < busy.chain_rate <= three.chain_rate == five.chain_rate


@pytest.mark.slow
def test_a_chain_beats_primary_backup_and_with_many_updates_even_the_weak_variants():
    """van Renesse & Schneider 2004, section 5.1."""
    chain, backup, weak_chain, weak_backup = compare_updates([5, 25]).values()
    assert backup[5] < chain[5] < min(weak_chain[5], weak_backup[5])
    assert backup[25] < max(weak_chain[25], weak_backup[25]) < chain[25]
