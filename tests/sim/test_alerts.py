"""A person is told of each problem once, and of a dead cluster by the end of its heartbeat."""

import asyncio
import contextlib
import json

import pytest

from quorate.base.common.restored_copies import HELD_TEXT
from quorate.cli.problems import find_problems
from quorate.kernel.errors import Refused
from quorate.node.doors.http import render_metrics
from quorate.node.server.config.alerts import Alerts
from quorate.races.cluster.cluster import ADMIN_PASSWORD
from quorate.sim import World
from tests.sim.healing.bed import Bed

pytestmark = pytest.mark.slow

ALERTS = Alerts(webhook="https://chat.example/secret", heartbeat="https://beat.example/secret", heartbeat_every="10s")


class Site(Bed):
    """Its nodes tell their problems to lists."""

    def __init__(self, world):
        self.messages, self.beats, self.files, self.refused, self.hanging = [], [], {}, set(), set()
        super().__init__(world, keyspaces={}, group_count=1, replace_ms=3_600_000)

    def config(self, node):
        self.changes = {node: {"alerts": ALERTS}}
        return super().config(node)

    async def _main(self, env):
        async def tell():
            await asyncio.sleep(2)  # the server has started by then
            await self.servers[env.node].tell_problems(Machine(self, env.node))

        await asyncio.gather(super()._main(env), tell())

    def told(self):
        """Return the new messages."""
        bodies, self.messages = self.messages, []
        return [(node, body["status"], body["commonLabels"]["alertname"][7:]) for node, body in bodies]


class Machine:
    def __init__(self, site, node):
        self.site, self.node = site, node

    async def call(self, url, body):
        if body is not None and self.node in self.site.hanging:
            await asyncio.sleep(10)
        if body is not None and self.node in self.site.refused | self.site.hanging:
            raise OSError("the answer has the status 500")
        assert url == (ALERTS.webhook if body else ALERTS.heartbeat)
        self.site.messages += [(self.node, json.loads(body[1]))] if body else []
        self.site.beats += [] if body else [self.node]

    async def load(self):
        return self.site.files.get(self.node, b"")

    async def save(self, data):
        self.site.files[self.node] = data


@contextlib.contextmanager
def running():
    with World(1) as world:
        yield Site(world)


def test_a_lost_node_is_told_once_with_its_effect_and_so_is_its_return():
    with running() as site:
        site.host_of(3).power_cut()
        site.wait(50)
        assert site.told() == []
        site.beats.clear()
        site.wait(40)
        text = site.messages[0][1]["text"]
        assert "node 3 is not reachable" in text
        assert "writes go on; one more failure stops them" in text
        assert text.endswith("runbook.md#quoratepeerunreachable")
        assert (site.told(), site.beats) == ([(1, "firing", "PeerUnreachable")], [1] * 4)
        site.host_of(3).restart()
        site.wait(75)
        assert site.told() == [(1, "resolved", "PeerUnreachable")]


def test_a_node_without_a_majority_tells_that_and_ends_the_heartbeat():
    with running() as site:
        for node in (1, 2):
            site.host_of(node).power_cut()
        site.wait(10)
        site.beats.clear()
        site.wait(35)
        assert (site.told(), site.beats) == ([(3, "firing", "NoLeader")], [])


@pytest.mark.parametrize("fault", ["refused", "hanging"])
def test_a_problem_of_one_node_is_on_all_consoles_and_is_told_although_a_node_cannot_call(fault):
    with running() as site:
        getattr(site, fault).add(1)
        site.node(3).on_info.append(lambda info: info.failures.append("the scrub fails"))
        site.wait(11)
        overview = site.servers[2].overview(False)
        assert [alert[2] for alert in overview.alerts] == [
            "node 3: the scrub fails. Some upkeep of this node is not done."
        ]
        assert b'by_alert{alert="QuorateBackgroundFailure",severity="ticket"} 1\n' in render_metrics(overview)
        site.beats.clear()
        site.wait(80)
        assert (site.told(), site.beats) == ([(2, "firing", "BackgroundFailure")], [1] * 8)
        assert "alerts.webhook has failed" in str(site.servers[3].overview(False).alerts)
        assert "secret" not in site.ask(1, "QUORATE.STATUS", "PROBLEMS").decode()


@pytest.mark.parametrize("given", [(1,), (1, 2), (1, 2, 3)])
def test_the_status_has_the_problem_of_a_member_once_whichever_nodes_are_given(given):
    """A script may have one address, or a list from before a machine was replaced."""
    with running() as site:
        site.node(3).on_info.append(lambda info: info.failures.append("the scrub fails"))
        site.wait(11)
        statuses = [json.loads(site.ask(node, "QUORATE.STATUS", "PROBLEMS")) for node in given]
    assert [problem.text for problem in find_problems(statuses, silent_count=0)] == ["node 3: the scrub fails"]


def test_the_removal_of_a_lost_node_does_not_end_the_risk():
    with running() as site:
        site.host_of(3).power_cut()
        site.members("REMOVE", 3)
        site.wait(30)
        [(_name, _severity, text)] = site.servers[2].overview(False).alerts
    assert text == "only two nodes vote; add a third. Writes go on; the loss of either node stops them."


def test_a_queue_without_workers_is_on_the_console():
    async def put():
        async with site.connect(site.env) as db:
            await db.queue("mails").put(1)

    with running() as site:
        site.world.run(put())
        site.wait(6)
        assert [alert[0] for alert in site.servers[2].overview(False).alerts] == ["QuorateQueueUnattended"]


def test_a_test_message_reports_its_failure_and_a_restored_copy_sends_no_heartbeat():
    def send_test():
        executor = site.executor(user="admin", password=ADMIN_PASSWORD)
        return site.world.run(executor.admin([b"TESTALERT"]))

    with running() as site:
        site.wait(1)
        assert b"the heartbeat address has answered" in send_test()
        assert "this is a test" in site.messages[0][1]["text"]
        site.node(2).on_info.append(lambda info: setattr(info, "restored_copy", HELD_TEXT))
        site.wait(11)
        site.beats.clear()
        site.wait(25)
        assert site.beats == []
        with pytest.raises(Refused, match="a restored copy tells no problem"):
            send_test()
        site.refused |= {1, 2, 3}
        with pytest.raises(Refused, match="status 500"):
            send_test()


def test_a_test_fails_if_it_leaves_out_the_heartbeat():
    with running() as site:
        for node in (1, 2):
            site.host_of(node).power_cut()
        site.wait(11)
        executor = site.executor(user="admin", password=ADMIN_PASSWORD)
        with pytest.raises(Refused, match="no heartbeat is sent"):
            site.world.run(executor.ask_node(site.address_of(2), [b"QUORATE.TESTALERT"]))


def test_a_test_succeeds_although_the_cluster_did_not_commit_at_the_last_look():
    def forget_leader(info):
        info.leader = None

    with running() as site:
        for node in (1, 2, 3):
            site.node(node).on_info.append(forget_leader)
        site.wait(11)
        for node in (1, 2, 3):
            site.node(node).on_info.remove(forget_leader)
        site.beats.clear()
        executor = site.executor(user="admin", password=ADMIN_PASSWORD)
        answer = site.world.run(executor.ask_node(site.address_of(2), [b"QUORATE.TESTALERT"]))
        assert b"the heartbeat address has answered" in answer
        assert 3 in site.beats
