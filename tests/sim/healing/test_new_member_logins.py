"""A new node whose file has no password does not open a closed cluster, at any moment of its joining."""

import asyncio
import contextlib

import pytest
from msgspec.structs import replace

from quorate.client import Connection
from quorate.kernel.errors import QuorateError
from quorate.node.doors.access import passwords
from quorate.node.server.config.schema import Access
from quorate.sim import World
from tests.searches import search
from tests.sim.healing.bed import KEYSPACES
from tests.sim.healing.test_file_logins import Files

pytestmark = pytest.mark.slow

CLOSED = {"password": "secret", "http_password": "look", "access": Access(http_login=("registry",))}


def carts_with(**changes):
    return replace(KEYSPACES["carts"], replication=replace(KEYSPACES["carts"].replication, **changes))


class Joining(Files):
    """Nodes 1 and 2 found the cluster, and node 3 waits to be added."""

    def __init__(self, world, files, *, voters=2, keyspaces=None):
        self.files = files
        super().__init__(world, voters, 3 - voters, keyspaces=keyspaces or {}, group_count=1)

    def config(self, node):
        config = super().config(node)
        listen = replace(config.listen, http=f"{self.host_of(node).ip}:80")
        return replace(config, listen=listen, **self.files.get(node, {}))

    def http_statuses(self, node):
        async def get(path):
            reader, writer = await asyncio.open_connection(self.host_of(node).ip, 80)
            with contextlib.closing(writer):
                writer.write(f"GET {path} HTTP/1.1\r\nHost: node\r\n\r\n".encode())
                return int((await reader.read())[9:12])

        return [self.world.run(get(path)) for path in ("/live", "/metrics", "/services")]

    def missing(self):
        return self.node(1).info().missing_login_keys[3]


@pytest.fixture(autouse=True)
def _cheap_hashes(monkeypatch):
    monkeypatch.setattr(passwords, "_COST", 2)


@pytest.mark.parametrize("kind", ["ADD", "SPARE"])
@pytest.mark.parametrize("seed", search(range(12), quick_count=1))
def test_no_request_of_a_stranger_runs_while_the_node_joins(seed, kind):
    """A node holds requests until it is added, so a stranger's requests wait at the moment when the data arrives."""
    answers = []

    async def intrude(*words):
        while True:
            with contextlib.suppress(QuorateError, OSError):
                connection = await Connection.open(bed.env.streams, bed.address_of(2))
                with contextlib.closing(connection):
                    answers.append(await connection.request([word.encode() for word in words]))
            await asyncio.sleep(0.003)

    async def start_strangers():
        lines = [f"{verb} {key}" for key in keys for verb in ("GET", "DEL")]
        return [asyncio.create_task(intrude(*line.split())) for line in lines]

    with World(seed) as world:
        bed = Joining(world, {1: CLOSED, 2: CLOSED}, keyspaces=KEYSPACES | {"carts": carts_with(replicas=2)})
        keys = [f"{prefix}a" for prefix in bed.prefixes]
        for key in keys:
            world.run(bed.run_as(1, "default", "secret", f"SET {key} 1"))
        strangers = world.run(start_strangers())
        bed.wait(0.3)
        bed.members(kind, *bed.addresses(3))
        bed.wait(1)
        for stranger in strangers:
            stranger.cancel()
        assert answers == []
        for key in keys:
            assert world.run(bed.run_as(1, "default", "secret", f"GET {key}")) == b"1"


def test_a_new_member_takes_the_logins_of_the_others_and_keeps_them_through_a_restart():
    with World(1) as world:
        bed = Joining(world, {1: CLOSED, 2: CLOSED})
        bed.members("ADD", *bed.addresses(3))
        bed.wait(1)
        assert (bed.serving(), bed.serving("secret"), bed.alerting()) == ([], [1, 2, 3], [3])
        assert bed.http_statuses(3) == bed.http_statuses(1) == [200, 200, 401]
        assert bed.missing() == ["password", "http_password", "access.http_login"]
        for node in (1, 2, 3):
            bed.host_of(node).power_cut()
        bed.host_of(3).restart()
        bed.wait(2)
        assert (bed.servers[3].users.anonymous(), bed.http_statuses(3)) == (None, [200, 401, 401])


def test_nopass_opens_a_new_member_on_purpose():
    with World(1) as world:
        secret = {"password": "secret"}
        bed = Joining(world, {1: secret, 2: secret, 3: {"access": Access(users={"default": "nopass"})}})
        bed.members("ADD", *bed.addresses(3))
        bed.wait(1)
        assert (bed.serving(), bed.alerting(), bed.missing()) == ([3], [], [])


@pytest.mark.parametrize("rules", ["off", "resetkeys ~public:*"])
def test_a_founder_without_the_rules_of_the_others_takes_them(rules):
    with World(1) as world:
        bed = Joining(world, {1: {"access": Access(users={"default": rules})}}, voters=3)
        assert (bed.serving(), bed.alerting()) == ([], [2, 3])


def test_a_closed_newcomer_does_not_close_an_open_cluster():
    with World(1) as world:
        bed = Joining(world, {3: CLOSED})
        bed.members("ADD", *bed.addresses(3))
        bed.wait(1)
        assert bed.serving() == [1, 2]


def test_an_edge_node_without_a_password_is_closed():
    with World(1) as world:
        bed = Joining(world, {1: CLOSED, 2: CLOSED}, keyspaces={"notes": carts_with(by="multi-leader")})
        bed.members("EDGE", *bed.addresses(3)[:2])
        bed.wait(1)
        assert bed.servers[3].users.anonymous() is None
