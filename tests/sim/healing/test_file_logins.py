"""The file of one node does not let in clients that the others refuse, and rolling changes still work."""

import asyncio
import contextlib
import random

import pytest

from quorate.client import Connection
from quorate.kernel.errors import Overloaded, QuorateError
from quorate.node.doors.access import passwords
from quorate.node.server import peer_logins
from quorate.node.server.config.schema import Access
from quorate.node.server.file_logins import FileLogins
from quorate.races.cluster.cluster import ADMIN_PASSWORD
from quorate.sim import World
from tests.searches import search
from tests.sim.healing.bed import Bed
from tests.sim.sql.test_planted_bugs import plant

pytestmark = pytest.mark.slow

ALL = [1, 2, 3]
WAYS = ["reload", "power cut", "lost disk"]
ANN = "on >hers +@all ~*"


class Files(Bed):
    def edit(self, node, way="reload", password="", **users):
        self.changes[node] = {"password": password, "access": Access(users=users)}
        if way == "reload":
            self.servers[node].reconfigure(self.config(node))
        elif way == "lost disk":
            self.wipe(node)
        else:
            self.host_of(node).power_cut()
            self.host_of(node).restart()

    def edit_and_wait(self, nodes, *args, **users):
        for node in nodes:
            self.edit(node, *args, **users)
            self.wait(2)
            self.until(self.is_healed)

    async def run_as(self, node, user, password, line):
        async with asyncio.timeout(2):
            opening = Connection.open(self.env.streams, self.address_of(node - 1), user=user, password=password)
            with contextlib.closing(await opening) as connection:
                return await connection.request(line.encode().split())

    def acl(self, line):
        self.world.run(self.run_as(1, "admin", ADMIN_PASSWORD, f"ACL {line}"))
        self.wait(0.5)

    def serving(self, password="", user="default"):
        """Return the nodes on which a client can read."""

        async def can_read(node):
            with contextlib.suppress(QuorateError, TimeoutError):
                return await self.run_as(node, user, password, "EXISTS a") == 0
            return False

        return [node for node in ALL if self.world.run(can_read(node))]

    def alerting(self):
        return [node for node in ALL if "QuorateLoginsDiffer" in str(self.servers[node].overview(False).alerts)]


@pytest.fixture
def bed(monkeypatch):
    monkeypatch.setattr(passwords, "_COST", 2)
    with World(1) as world:
        yield Files(world, keyspaces={}, group_count=1)


@pytest.mark.parametrize("way", WAYS)
def test_a_node_that_loses_its_password_uses_that_of_its_peers(bed, way):
    bed.edit_and_wait(ALL, password="old")
    bed.edit_and_wait([3], way)
    assert (bed.serving(), bed.serving("old"), bed.alerting()) == ([], ALL, [3])
    bed.edit_and_wait([1, 2], password="new")
    assert (bed.serving("old"), bed.serving("new")) == ([], ALL)
    bed.edit_and_wait([3], default="nopass")
    assert (bed.serving(), bed.alerting()) == ([3], [])


@pytest.mark.parametrize("way", WAYS[:2])
def test_passwords_are_turned_on_and_off_one_node_at_a_time(bed, way):
    for password, open_nodes in (("secret", [[2, 3], [3], []]), ("", [[], [], ALL]), ("secret", [[2, 3], [3], []])):
        for node, expected in zip(ALL, open_nodes, strict=True):
            bed.edit_and_wait([node], way, password)
            assert (bed.serving(), bed.serving("secret")) == (expected, ALL)
        assert bed.alerting() == []


@pytest.mark.parametrize("way", WAYS[1:])
def test_a_node_that_never_had_a_password_is_closed_from_its_next_start(bed, way):
    bed.edit_and_wait([1, 2], password="secret")
    assert (bed.serving(), bed.alerting()) == ([3], [3])
    bed.edit_and_wait([3], way)
    assert (bed.serving(), bed.serving("secret"), bed.alerting()) == ([], ALL, [3])
    bed.edit_and_wait([1, 2])
    assert (bed.serving(), bed.alerting()) == (ALL, [])


def test_a_forgotten_node_closes_in_the_end_but_one_closed_node_closes_no_other(bed, monkeypatch):
    monkeypatch.setattr(peer_logins, "CLOSING_MINUTE_COUNT", 0.1)
    bed.edit_and_wait([1], default="off")
    bed.edit_and_wait([2], "power cut")
    bed.wait(7)
    assert bed.serving() == [2, 3]
    bed.edit_and_wait([2], default="off")
    assert bed.serving() == [3]
    bed.wait(5)
    assert (bed.serving(), bed.alerting()) == ([], [3])


def test_a_forgotten_node_starts_closed_without_its_peers(bed):
    bed.edit_and_wait([1, 2], password="secret")
    for node in (1, 2):
        bed.host_of(node).power_cut()
    bed.edit(3, "power cut")
    bed.wait(2)
    assert bed.servers[3].users.anonymous() is None


def test_a_node_that_an_earlier_release_left_open_closes_at_its_start(bed):
    bed.edit_and_wait([1, 2], password="secret")
    bed.host_of(3).power_cut()
    bed.host_of(3).disk.install({"logins.json": b'{"format":1,"needs_password":false,"users":{}}'})
    bed.host_of(3).restart()
    bed.wait(2)
    assert (bed.serving(), bed.serving("secret")) == ([], ALL)


def test_a_majority_without_its_passwords_waits_for_the_last_member(bed):
    bed.edit_and_wait(ALL, password="secret")
    bed.host_of(3).power_cut()
    bed.edit(1, "power cut")
    bed.edit(2, "power cut")
    bed.wait(3)
    assert bed.serving() == []
    with pytest.raises(Overloaded, match="lost its password"):
        bed.world.run(bed.run_as(1, "default", "secret", "PING"))
    bed.host_of(3).restart()
    bed.wait(3)
    assert (bed.serving(), bed.serving("secret")) == ([], ALL)


@pytest.mark.parametrize("revocation", ["SETUSER ann off", "DELUSER ann"])
def test_a_revocation_reaches_a_node_whose_file_has_the_user(bed, revocation):
    bed.edit_and_wait([2, 3], ann=ANN)
    bed.acl("SETUSER ann on >shared +@all ~*")
    assert bed.serving("hers", "ann") == [2, 3]
    bed.host_of(3).power_cut()
    bed.wait(2)
    bed.acl(revocation)
    bed.host_of(3).restart()
    bed.edit_and_wait([2], "power cut", ann=ANN)
    assert (bed.serving("hers", "ann"), bed.alerting()) == ([], [2, 3])
    bed.acl("SETUSER ann on")
    assert (bed.serving("hers", "ann"), bed.alerting()) == ([2, 3], [])


def test_an_old_file_does_not_bring_a_user_back_but_an_upgrade_keeps_it(bed):
    bed.edit_and_wait(ALL, default="off")
    bed.acl("SETUSER ann off")
    bed.host_of(3).disk.remove("logins.json")
    bed.host_of(3).disk.sync_names()
    bed.edit_and_wait([2, 3], "power cut", default="off", ann=ANN)
    assert (bed.serving("hers", "ann"), bed.alerting()) == ([3], [2, 3])


@pytest.mark.parametrize(
    ("record", "with_ann"), [(b'{"format":1,"needs_password":true,"users":{"ann":"revoked"}}', []), (b"\xff", [3])]
)
def test_a_record_of_format_1_or_a_damaged_one_keeps_the_node_closed(bed, record, with_ann):
    bed.edit_and_wait([1], password="secret")
    bed.host_of(3).disk.install({"logins.json": record})
    bed.edit_and_wait([3], "power cut", ann=ANN)
    assert (bed.serving(), bed.serving("hers", "ann")) == ([2], with_ann)


def lose_passwords(seed):
    rng = random.Random(seed)
    with World(seed) as world:
        bed = Files(world, keyspaces={}, group_count=1)
        bed.edit_and_wait(ALL, password="secret")
        for _ in range(8):
            node = rng.choice(ALL)
            world.partitions.isolate(rng.choice(bed.hosts), rng.sample(bed.hosts, 2))
            bed.edit(node, rng.choice(WAYS), "secret" if node == 1 else rng.choice(["", "", "secret"]))
            for _ in range(3):
                bed.wait(rng.random())
                assert bed.serving() == [], "a stranger has read"
            world.partitions.heal()
            bed.wait(4)
            bed.until(bed.is_healed)
            assert bed.serving() == [], "a stranger has read"
            assert bed.serving("secret") == ALL


@pytest.mark.parametrize("seed", search(range(20), quick_count=1))
def test_no_stranger_reads_while_one_file_has_its_password(seed):
    lose_passwords(seed)


@pytest.mark.long
def test_a_node_that_trusts_only_its_file_is_found(monkeypatch):
    plant(monkeypatch, FileLogins._choose_default, "if self._awaited:", "if False:")
    with pytest.raises(AssertionError, match="a stranger has read"):
        lose_passwords(0)
