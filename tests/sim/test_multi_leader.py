"""Multi-leader keyspaces: machines under faults, and whole servers with two edge nodes."""

from functools import partial
from random import Random

import pytest

from quorate.client import Connection
from quorate.kernel import Called, Received, Send, Started, seconds
from quorate.kernel.errors import ConfigError, QuorateError
from quorate.lab.campaigns import SimOptions, run_one
from quorate.lab.compare import CompareOptions, compare_designs, run_plan
from quorate.lab.compare.card import run_here
from quorate.node.server import Keyspace, Replication, load
from quorate.protocols import leaderless as ll
from quorate.protocols.multi_leader import Changes, Have, MultiLeader
from quorate.protocols.multi_leader.core import MESSAGE_BYTES, WINDOW_BYTES
from quorate.races.cluster import SimCluster
from quorate.races.cluster.cluster import ADMIN_PASSWORD, PEER_PORT
from quorate.sim import ProgramFailed, World, make_env

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", range(3, 9))
def test_leaders_converge_and_lose_nothing(seed):
    outcome = run_one(SimOptions(seed=seed, level="core", design="multi-leader", span=seconds(4)))
    assert not outcome.is_failed, f"{outcome.options.command}: {outcome.sentence}"


def test_the_card_is_as_predicted():
    options = CompareOptions(designs=("multi-leader",), scenarios=("shatter",), node_count=3, span_s=2)
    within, count = compare_designs(options, runner=partial(run_here, run=run_plan)).prediction_counts
    assert within == count > 0


class Bed:
    """Node 1 is the cluster; nodes 2 and 3 are edge nodes that know only node 1."""

    def __init__(self, world, rule="lww"):
        self.world = world
        keyspace = Keyspace(replication=Replication(by="multi-leader"), conflicts=rule, prefix="k")
        self.cluster = SimCluster(world, node_count=3, founder_count=1, keyspaces={"shop": keyspace})
        for host in self.cluster.hosts:
            host.start(self.cluster._main)
        world.run_for(seconds(1))

    def ask(self, node, *lines):
        async def ask():
            streams, address = make_env(self.world.lab).streams, self.cluster.address_of(node - 1)
            connection = await Connection.open(streams, address, user="admin", password=ADMIN_PASSWORD)
            return [await connection.request(line.encode().split()) for line in lines]

        return self.world.run(ask(), timeout=seconds(60))

    def join(self):
        self.ask(1, *(f"QUORATE.MEMBERS EDGE {host.node} {host.ip}:{PEER_PORT}" for host in self.cluster.hosts[1:]))
        self.world.run_for(seconds(2))

    def part(self, node):
        return self.cluster.servers[node].node.keyspaces["shop"]

    def checkpoint(self, node):
        return self.cluster.host_of(node).incarnation.loop.create_task(self.part(node).checkpoint())

    def restart(self, node):
        self.cluster.host_of(node).power_cut()
        self.cluster.host_of(node).restart()
        self.world.run_for(seconds(3))


@pytest.mark.parametrize(
    ("rule", "values"), [("lww", [b"a"]), ("crdt", [b"a"]), ("siblings", [b"a", b"b"]), ("merge:lines", [b"a\nb"])]
)
def test_edge_nodes_work_before_they_join_and_merge_by_the_rule(rule, values):
    with World(1) as world:
        bed = Bed(world, rule)
        bed.ask(2, "SET k b", "INCRBY kn 2", "SADD ks x")
        bed.ask(3, "SET k a", "INCRBY kn 3", "SADD ks y")
        bed.restart(2)
        bed.join()
        for node in (1, 2, 3):
            assert bed.ask(node, "GET kn", "SCARD ks") == [b"5", 2]
            assert sorted(bed.part(node).rule.seen(bed.part(node).jobs.cells[b""]).values) == values
            assert bed.part(node).counters()["backlog"] == 0


def test_edge_nodes_do_not_vote_and_continue_where_they_were_after_a_year():
    with World(1) as world:
        bed = Bed(world)
        bed.join()
        bed.ask(1, "SET k old", *(f"SET k{number} {'v' * 20_000}" for number in range(5)))
        for node in (1, 2):
            world.run_for(seconds(0.5))
            bed.checkpoint(node)
        world.run_for(seconds(0.5))
        hub, *edges = bed.cluster.hosts
        for edge in edges:
            edge.power_cut()
        assert bed.ask(1, "DEL k", "INCR on-raft") == [1, 1]
        hub.jump_wall(seconds(365 * 86_400))
        bed.restart(1)
        bed.restart(2)
        assert bed.ask(2, "GET k", "EXISTS k4") == [None, 1]
        links = bed.cluster.servers[2].node.links
        assert links.received_bytes + links.sent_bytes < 20_000
        assert len(bed.ask(1, "CLUSTER NODES")[0].splitlines()) == 1
        bed.ask(1, "QUORATE.MEMBERS REMOVE 2")
        world.run_for(seconds(0.5))
        assert bed.part(1).counters()["peers"] == 0


def test_a_checkpoint_waits_for_the_log():
    with World(1) as world:
        bed = Bed(world)
        bed.part(2).context.wal.stable_ordinal = 0
        task = bed.checkpoint(2)
        world.run_for(seconds(0.1))
        assert not task.done()
        bed.ask(2, "SET k v")
        world.run_for(seconds(0.1))
        assert task.done()


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("QUORATE.DO LEVEL QUORUM SET k v", "level must be ONE"),
        ("QUORATE.MEMBERS EDGE 1 10.9.9.9:1", "needs a new id"),
        ("QUORATE.REPAIR shop", "needs no repair"),
    ],
)
def test_impossible_requests_are_refused(line, message):
    with World(1) as world, pytest.raises(QuorateError, match=message):
        Bed(world).ask(1, line)


def test_stored_data_is_not_opened_with_another_design():
    with World(1) as world:
        bed = Bed(world)
        bed.cluster._keyspaces["shop"] = Keyspace(replication=Replication(by="leaderless"))
        with pytest.raises(ProgramFailed, match="stored data is not leaderless"):
            bed.restart(1)


@pytest.mark.parametrize(
    "line",
    ['replication.write = "QUORUM"', 'consistency = "causal"', 'isolation = "snapshot"', 'placement.by = "ring"'],
)
def test_impossible_declarations_are_refused(line):
    text = 'node = 1\ndata = "d"\npeers.1 = "a:1"\n[keyspaces.shop]\nreplication.by = "multi-leader"\n'
    assert load(text).keyspaces["shop"].is_multi_leader
    with pytest.raises(ConfigError, match=f"keyspaces.shop.{line[:9]}"):
        load(text + line)


def leader(node, records=(), rule="lww"):
    config = ll.LeaderlessConfig(node=node, topology=ll.topology_of([1, 2], replica_count=2))
    return MultiLeader(config, records, Random(node), rule=ll.rule_named(rule))


def put(value):
    return Called(ll.Batch((ll.Request(1, b"k", ll.Put(value)),), 10**18))


def sent(machine, event):
    return [effect.message for effect in machine.step(event, now=0) if isinstance(effect, Send)]


def test_a_merged_cell_returns_to_its_source_and_one_gap_causes_one_rewind():
    first, second = leader(1, rule="siblings"), leader(2, rule="siblings")
    sent(first, put(b"a"))
    sent(second, put(b"b"))
    own, other = first.stamper.actor, second.stamper.actor
    sent(first, Received(2, Changes(other, own, "siblings", 0, 0, 1, tuple(second.cells.items()))))
    gap = Received(2, Have(own, other, 0, 0, is_gap=True))
    assert [dict(changes.cells) for changes in sent(first, gap) + sent(first, gap)] == [first.cells]


def test_a_section_for_an_earlier_disk_does_not_move_the_cursor():
    """It leaves out what that disk had written."""
    [have] = sent(
        leader(1), Received(2, Changes(feed=7, reader=8, rule="lww", attempt=0, after=0, through=5, cells=()))
    )
    assert (have.through, have.is_gap) == (0, True)


def exchange(*leaders):
    """Start two leaders and deliver messages in rounds; return the bytes of the cells in each round."""
    events, sizes = [(one, Started()) for one in leaders], []
    while events:
        sends = [send for one, event in events for send in one.step(event, now=0) if isinstance(send, Send)]
        sizes.append(sum(len(cell) for send in sends for _, cell in getattr(send.message, "cells", ())))
        events = [(leaders[send.to - 1], Received(3 - send.to, send.message)) for send in sends]
    return sizes


def test_a_restored_backup_is_sent_once_within_the_window_and_only_under_the_same_rule():
    writer = leader(1)
    sent(writer, put(bytes(10_000)))
    backup = [ll.Stored(b"%d" % number, writer.cells[b"k"]) for number in range(300)]
    first, second = leader(1, backup), leader(2)
    sizes = exchange(first, second)
    assert second.cells == first.cells
    assert sum(sizes) == sum(map(len, first.cells.values()))
    assert max(sizes) < WINDOW_BYTES + 2 * MESSAGE_BYTES
    assert not any(exchange(leader(1, backup), leader(2, rule="siblings")))
