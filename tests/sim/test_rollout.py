"""Rolling restarts and reloads of a simulated cluster."""

import asyncio
import logging
from operator import attrgetter

import msgspec
import pytest

from quorate.client import Connection, RemoteExecutor, Rollout
from quorate.kernel import seconds
from quorate.kernel.errors import ConfigError, QuorateError, Refused, TimedOut, Unreachable
from quorate.node.process.lifecycle import Lifecycle
from quorate.node.server import RELOADABLE, Config, Keyspace
from quorate.races.cluster.cluster import SimCluster
from quorate.sim import World, make_env

pytestmark = pytest.mark.slow
RANGES = {"shop": msgspec.convert({"placement": {"by": "range", "split_at": list("bcdef")}}, Keyspace)}
WITH_WITNESS = "primary-backup:witnesses=1"


class Operator:
    def __init__(self, world, node_count=3, **options):
        self.cluster = SimCluster(world, node_count=node_count, **options)
        self.cluster.start()
        self.run = lambda work: world.run(work, timeout=seconds(200))
        self.env = make_env(world.lab)
        self.admin = RemoteExecutor(self.env, [self.cluster.address_of(0)], user="admin", password="simulated")
        self.rollout = Rollout(self.admin, print, seconds(6))
        self.restarted = []
        self.run(asyncio.sleep(4 if "keyspaces" in options else 2))

    def node(self, node):
        return self.cluster.live()[node].node

    async def kill(self, node, _address=None):
        self.restarted.append(node)
        self.cluster.host_of(node).crash()

    async def restart(self, node, _address=None):
        await self.kill(node)
        self.cluster.host_of(node).restart()

    def ask(self, node, line):
        return self.run(self.admin.ask_node(self.cluster.address_of(node - 1), line.encode().split()))

    def reload(self, node, **changes):
        def read():
            try:
                return msgspec.convert(msgspec.to_builtins(self.cluster.config(node)) | changes, Config)
            except msgspec.ValidationError as cause:
                raise ConfigError(str(cause)) from cause

        Lifecycle(self.cluster.live()[node], None, read)
        return self.ask(node, "QUORATE.RELOAD").decode()


@pytest.fixture
def operate():
    with World(1) as world:
        yield lambda **options: Operator(world, **options)


@pytest.mark.parametrize("design", ["raft", "chain", WITH_WITNESS, "multipaxos"])
def test_each_node_restarts_once_when_it_leads_nothing_and_the_others_are_current(operate, design):
    one = operate(design=design, **({"group_count": 2, "keyspaces": RANGES} if design == "raft" else {}))
    leader = one.cluster.leader()
    one.ask(1, "SET k v")

    async def restart(node, _address):
        nodes = [one.node(other) for other in (1, 2, 3)]
        rafts = [replica.raft for part in one.node(node).keyspaces.values() for replica in part.replicas.values()]
        assert all(raft.leader != node for raft in rafts)
        assert design == "multipaxos" or not any(part.group.is_leader for part in one.node(node).replicas.values())
        assert all(other.first.is_witness or other.info().counters["keys"] for other in nodes)
        await one.restart(node)

    one.run(one.rollout.restart(restart))
    assert (sorted(one.restarted), one.restarted[-1]) == ([1, 2, 3], leader)


@pytest.mark.parametrize(
    ("fault", "message", "restart_count"),
    [
        ("two nodes", "group 1 has no quorum without node", 0),
        ("a node is down", r"no node answers|no answer", 0),
        ("a range is stuck", r"node \d is behind in range|has no leader", 0),
        ("nothing happens", "has not restarted", 0),
        ("it stays down", r"Nodes that remain: \[1, 2, 3\]", 1),
        ("it applies nothing", "has not caught up", 1),
    ],
)
def test_a_rollout_stops_at_the_first_problem(operate, fault, message, restart_count):
    one = operate(**{"two nodes": {"node_count": 2}, "a range is stuck": {"keyspaces": RANGES}}.get(fault, {}))

    async def command(node, _address):
        if fault != "nothing happens":
            await (one.kill if fault == "it stays down" else one.restart)(node)
        if fault == "it applies nothing":
            await asyncio.sleep(1)
            one.node(node).first._tentative.on_output = lambda _output: None
            await one.admin.ask_node(one.cluster.address_of(node % 3), [b"INCR", b"k"])

    async def write():
        async with one.cluster.connect(one.env) as db:
            await db.ranges("shop").put("a", "1")

    if fault == "a node is down":
        one.cluster.host_of(3).crash()
    if fault == "a range is stuck":
        replicas = [one.node(node).keyspaces["shop"].replicas[1] for node in (1, 2, 3)]
        next(replica for replica in replicas if not replica.is_leader).receive = lambda *_: None
        one.run(write())
    with pytest.raises(Refused, match=message):
        one.run(one.rollout.restart(command))
    assert len(one.restarted) == restart_count


def test_an_upgrade_is_not_finalized_while_a_node_is_old_or_down(operate):
    one = operate()
    one.node(3).on_info.append(lambda info: setattr(info, "format_max", info.format_max - 1))
    with pytest.raises(Refused, match="node 3 still runs version"):
        one.run(one.rollout.finalize())
    one.cluster.host_of(3).crash()
    with pytest.raises(Unreachable):
        one.run(one.rollout.finalize())


def test_a_node_that_does_not_run_does_not_become_a_voter(operate):
    one = operate()
    admin = RemoteExecutor(one.env, one.admin.addresses, user="admin", password="simulated", timeout=seconds(90))
    with pytest.raises(QuorateError, match="node 4"):
        one.run(admin.admin([b"MEMBERS", b"ADD", b"4", b"10.9.9.9:7100", b"10.9.9.9:6379"]))
    assert one.node(1).first.configuration.voters == (1, 2, 3)


def test_a_rollout_includes_a_node_that_no_founder_has_in_its_file(operate):
    one = operate(node_count=4, founder_count=3)
    host = one.cluster.host_of(4)
    host.start(one.cluster._main)
    one.ask(one.cluster.leader(), f"QUORATE.MEMBERS ADD 4 {host.ip}:7100 {host.ip}:6379")
    one.run(one.rollout.restart(one.restart))
    assert sorted(one.restarted) == [1, 2, 3, 4]


def test_a_new_member_is_promoted_although_it_is_faster_than_the_voters(operate):
    one = operate(node_count=4, founder_count=3)
    host, leader = one.cluster.host_of(4), one.cluster.leader()
    host.start(one.cluster._main)
    for node in {1, 2, 3} - {leader}:
        one.node(node).wal.sync_delay_s = 0.2
    one.ask(leader, f"QUORATE.MEMBERS ADD 4 {host.ip}:7100 {host.ip}:6379")
    assert one.node(leader).first.configuration.voters == (1, 2, 3, 4)


@pytest.mark.parametrize("change", [{"group_count": 2}, {"data": "mistyped"}, {"cluster": "other"}])
def test_a_node_does_not_restart_with_settings_that_its_directory_contradicts(operate, change):
    one = operate(node_count=1)
    one.reload(1, **change)
    with pytest.raises(Refused, match=f"{next(iter(change))} has changed"):
        one.ask(1, "QUORATE.RESTART")


def test_a_reload_applies_what_is_safe_and_names_the_rest(operate):
    one = operate(node_count=1)
    before = one.node(1).config
    with pytest.raises(Refused, match="nothing was changed"):
        one.reload(1, password="new", log={"level": "loud"})
    with pytest.raises(Refused, match="would not start again"):
        one.ask(1, "QUORATE.RESTART")
    assert one.node(1).config == before
    changes = {"password": "new", "group_count": 2, "limits": {"client_count_max": 7}, "log": {"slow_request_ms": 3}}
    assert one.reload(1, tls={"certificate": "a"}, **changes) == (
        "changed password, log.slow_request_ms, limits.client_count_max; "
        "a restart is needed for group_count, tls.certificate"
    )
    assert one.reload(1, **changes) == "changed nothing; a restart is needed for group_count"
    assert list(one.ask(1, "CONFIG GET maxclients slowlog-log-slower-than").values()) == [b"7", b"3000"]
    one.run(Connection.open(one.env.streams, one.cluster.address_of(0), password="new"))
    with pytest.raises(QuorateError, match=r"(?i)auth"):
        one.run(Connection.open(one.env.streams, one.cluster.address_of(0)))
    assert "changed admin_password" in one.reload(1, admin_password="rotated", **changes)
    attrgetter(*RELOADABLE)(before)


def test_a_shorter_timeout_keeps_replies_in_order(operate):
    one = operate()
    leader = one.cluster.leader()
    connection = one.run(Connection.open(one.env.streams, one.cluster.address_of(leader - 1)))

    async def send(amount):
        reply = connection.send([b"INCRBY", b"k", amount])
        await asyncio.sleep(0.4)
        return [reply]

    one.node(leader).first.group.pause()
    replies = one.run(send(b"1"))
    one.reload(leader, timing={"request_timeout_ms": 50})
    replies += one.run(send(b"10"))
    one.cluster.host_of(leader).incarnation.enter(one.node(leader).first.group.replaced)
    one.run(asyncio.sleep(0.2))
    assert [reply.result() for reply in replies] == [1, 11]
    one.node(leader).first.group.pause()
    assert isinstance(one.run(send(b"1"))[0].result(), TimedOut)


def test_a_witness_knows_its_term_and_serves_no_client(operate):
    one = operate(design=WITH_WITNESS)
    one.reload(3, limits={"pending_count_max": 10**6})
    for line in ("GET k", "PUBLISH a b", "SUBSCRIBE a"):
        with pytest.raises(Unreachable, match="witness"):
            one.ask(3, line)
    term = one.node(1).info().term
    for work in (one.kill(1), one.kill(2), one.restart(3), asyncio.sleep(1)):
        one.run(work)
    assert one.node(3).info().term == term > 0


def test_a_refused_node_does_not_log_each_attempt(operate, caplog):
    one = operate(node_count=2)
    caplog.set_level(logging.INFO)
    one.node(1).links.check_directory = lambda *_: "not welcome"
    one.run(one.restart(2))
    one.run(asyncio.sleep(5))
    assert caplog.text.count("node 2: connected") == 1
    one.node(1).links.check_directory = lambda *_: None
    one.run(asyncio.sleep(2))
    assert caplog.text.count("node 2: connected") == 2
