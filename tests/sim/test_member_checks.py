"""An administrative command is refused if the nodes that it leaves behind could not continue."""

import asyncio

import msgspec
import pytest

from quorate.kernel.errors import Refused
from quorate.node.process.lifecycle import Lifecycle
from quorate.node.server import Keyspace
from tests.sim.test_rollout import operate as operate

pytestmark = pytest.mark.slow


def roles(one):
    return sorted(one.cluster.live(), key=lambda node: node != one.cluster.leader())


def kill(one, *nodes):
    for node in nodes:
        one.run(one.kill(node))
    one.run(asyncio.sleep(1))


def voters(one):
    return {replica.configuration.voters for replica in one.node(one.cluster.leader()).replicas.values()}


def declared(**table):
    return {"shop": msgspec.convert(table, Keyspace)}


@pytest.mark.parametrize("fault", ["down", "hanging disk", "short disk"])
def test_a_healthy_node_stays_while_the_majority_needs_it(operate, fault):
    leader, healthy, sick = roles(one := operate())
    one.node(sick).context.space.is_drilled = fault == "short disk"
    one.node(sick).wal.sync_delay_s = 100 * (fault == "hanging disk")
    kill(one, *[sick] * (fault == "down"))
    for node in (healthy, leader):
        with pytest.raises(Refused, match=rf"node {node} stays a member.*group 1.*--force"):
            one.ask(leader, f"QUORATE.MEMBERS REMOVE {node}")
    assert (one.cluster.leader(), voters(one), one.ask(leader, "SET k v")) == (leader, {(1, 2, 3)}, b"OK")
    for node in (sick, healthy):
        one.ask(leader, f"QUORATE.MEMBERS REMOVE {node}")
    assert (voters(one), one.ask(leader, "SET k v")) == ({(leader,)}, b"OK")


def test_force_overrides(operate):
    leader, healthy, short = roles(one := operate())
    one.node(short).context.space.is_drilled = True
    one.run(asyncio.sleep(1))
    one.ask(leader, f"QUORATE.MEMBERS REMOVE {healthy} force")
    assert voters(one) == {tuple(sorted((leader, short)))}


def test_of_two_removals_that_are_safe_alone_one_is_refused(operate):
    leader, *healthy, down = roles(one := operate(node_count=4))
    kill(one, down)
    one.node(leader).first.release = lambda _node: asyncio.sleep(1)  # as if data had to move

    async def both():
        requests = [[b"QUORATE.MEMBERS", b"REMOVE", b"%d" % node] for node in healthy]
        calls = (one.admin.ask_node(one.cluster.address_of(leader - 1), request) for request in requests)
        return await asyncio.gather(*calls, return_exceptions=True)

    assert set(map(type, one.run(both()))) == {bytes, Refused}
    assert one.ask(leader, "SET k v") == b"OK"


@pytest.mark.parametrize("node", [1, 2, 3])
def test_a_removal_reaches_all_groups_whichever_nodes_lead_them(operate, node):
    one = operate(group_count=6)
    assert len({replica.group.leader for replica in one.node(1).replicas.values()}) > 1
    one.run(one.admin.admin([b"MEMBERS", b"REMOVE", b"%d" % node]))
    assert voters(one) == {tuple(other for other in (1, 2, 3) if other != node)}


def test_a_range_without_a_majority_keeps_its_nodes(operate):
    one = operate(node_count=5, keyspaces=declared(placement={"by": "range"}))
    (report,) = one.node(leader := one.cluster.leader()).keyspaces["shop"].ranges()
    kill(one, *(down := [node for node in report.voters if node != leader][:2]))
    with pytest.raises(Refused, match="of shop would have no majority"):
        one.ask(leader, f"QUORATE.MEMBERS REMOVE {down[0]}")


def test_a_leaderless_keyspace_keeps_its_last_copies_and_its_levels(operate):
    one = operate(node_count=4, keyspaces=declared(replication={"by": "leaderless", "replicas": 1}))
    leader, healthy, _, down = roles(one)
    kill(one, down)
    for node, text in ((down, "would lose keys"), (healthy, "too few copies")):
        with pytest.raises(Refused, match=text):
            one.ask(leader, f"QUORATE.MEMBERS REMOVE {node}")


def test_a_node_that_has_begun_to_stop_counts_as_down_for_the_restart_of_another(operate):
    """It answers all checks until its PostgreSQL has stopped, and then the two would leave no majority."""
    leader, healthy, stopping = roles(one := operate())
    Lifecycle(one.cluster.live()[stopping], None, None)._stop()
    one.node(healthy).actions[b"RESTART"] = lambda: asyncio.sleep(0, b"restarted")
    one.run(asyncio.sleep(0.1))

    with pytest.raises(Refused, match="no majority without this node"):
        one.ask(healthy, "QUORATE.RESTART")
    with pytest.raises(Refused, match=f"node {stopping} is stopping"):
        one.run(one.rollout.restart(one.restart))
    one.ask(leader, "QUORATE.DRAIN")
    assert (one.restarted, one.cluster.leader()) == ([], healthy)

    one.run(one.restart(stopping))
    one.run(one.rollout.restart(one.restart))
    assert sorted(one.restarted[1:]) == [1, 2, 3]


def test_a_transfer_and_a_restart_respect_a_node_that_is_down(operate):
    leader, healthy, down = roles(one := operate())
    one.node(healthy).actions[b"RESTART"] = lambda: asyncio.sleep(0, b"restarted")
    assert one.ask(healthy, "QUORATE.RESTART") == b"restarted"
    kill(one, down)
    with pytest.raises(Refused, match="not reachable"):
        one.ask(leader, f"QUORATE.TRANSFER {down}")
    with pytest.raises(Refused, match="no majority without this node"):
        one.ask(healthy, "QUORATE.RESTART")
    assert one.ask(healthy, "QUORATE.RESTART FORCE") == b"restarted"
