"""Strangers, stolen passwords and greedy users."""

import asyncio
import dataclasses
import logging

import pytest
from msgspec.structs import replace

from quorate.kernel.errors import ConfigError, Overloaded
from quorate.node.doors.access import hash_password, passwords
from quorate.node.server import load
from quorate.node.server.raft_recovery import SYSTEM_DB, founding_mark, open_state
from quorate.node.server.user_table import USERS_KEY
from quorate.node.store import Command, MemoryBase


def test_a_stranger_gets_nothing(secured):
    @secured()
    async def _(site):
        await site.user("~* +@all off", "ann")
        await site.user("~* +@all")
        peer = await site.raw()
        for line in ("AUTH x", "AUTH eve x", "AUTH eve ''", "AUTH who hunter2", "AUTH ann hunter2", "AUTH eve nopass"):
            assert (await peer(line), peer.error[:16]) == ("ERR", "invalid username")
            assert (await peer("GET k"), peer.error) == ("ERR", "Authentication required.")
        lines = ("AUTH eve hunter2", "MSET" + " k v" * 20, "RESET", "GET k")
        assert await asyncio.gather(*map(peer, lines)) == [b"OK", b"OK", b"RESET", "ERR"]


@pytest.mark.parametrize("change", ["DELUSER eve", "SETUSER eve off", "SETUSER eve <hunter2 >new", "SETUSER eve -@all"])
def test_a_revocation_reaches_open_connections_on_all_nodes(secured, change):
    @secured(3)
    async def _(site):
        plain, *standing = [await site.user("~* &* +@all", place=place) for place in (1, 2, 0, 1)]
        await standing[0]("QUORATE.WATCH k")
        await asyncio.gather(standing[1]("MULTI"), standing[1]("GET k"))
        standing[2].connection.send([b"BLPOP", b"k", b"0"])
        await site.admin("ACL SETUSER eve >second")
        await asyncio.sleep(1)
        assert all(peer.connection.is_open for peer in (plain, *standing))
        await site.admin(f"ACL {change}")
        await asyncio.sleep(1)
        assert not any(peer.connection.is_open for peer in standing)
        assert await plain("GET k") == ("NOPERM" if "@" in change else "UNREACHABLE")


def test_users_survive_snapshots_and_restarts_without_a_quorum(secured):
    @secured(3)
    async def _(site):
        site.hosts[2].crash()
        await asyncio.sleep(2)
        other = await site.login("admin", 1)
        await asyncio.gather(site.admin("ACL SETUSER ann on >hunter2"), other("ACL SETUSER eve on >hunter2"))
        for _ in range(90):
            await site.admin("INCR k")
        await asyncio.sleep(1)
        site.hosts[2].restart()
        await asyncio.sleep(3)
        assert await site.login("eve", 2)
        await site.admin("ACL DELUSER eve")
        await asyncio.sleep(1)
        for host in site.hosts:
            host.crash()
        site.hosts[2].restart()
        await asyncio.sleep(1)
        assert await site.login("ann", 2)
        assert not await site.login("eve", 2)


def test_another_login_does_not_shelter_a_watch(secured):
    @secured()
    async def _(site):
        await site.user("", "ann")
        eve = await site.user("+@read ~*")
        await asyncio.gather(eve("QUORATE.WATCH k"), eve("AUTH ann hunter2"))
        await site.admin("SET k v")
        assert (await eve("ACL WHOAMI"), eve.pushes) == (b"ann", [])


def test_a_reload_closes_anonymous_connections(secured):
    @secured(users={})
    async def _(site):
        peer, server = await site.raw(), site.live()[1]
        assert await peer("SET k v") == b"OK"
        site.hosts[0].incarnation.enter(server.reconfigure, replace(server.node.config, password="new"))
        await asyncio.sleep(1)
        assert (peer.connection.is_open, await site.admin("GET k")) == (False, b"v")


def test_a_restored_cluster_has_the_users():
    state = open_state(MemoryBase())
    state.apply(1, 0, [Command(SYSTEM_DB, [b"SET", USERS_KEY, b"{}"])])
    asyncio.run(founding_mark(state, (1,)))
    assert state.spaces[SYSTEM_DB].find(USERS_KEY)


def test_rules_may_name_redis_commands_that_are_absent(secured):
    @secured()
    async def _(site):
        assert await site.admin("ACL SETUSER z -migrate -MODULE -restore -swapdb +geoadd -cluster|reset") == b"OK"
        for rule in ("-migrat", "-module|lod", "-xgroup|destroy"):
            assert await site.admin(f"ACL SETUSER z {rule}") == "ERR", rule


def test_a_change_is_complete_or_refused(secured):
    @secured()
    async def _(site):
        await site.user("+get")
        before = await site.admin("ACL LIST")
        for rule in ("+nosuch", "-@nosuch", "%X~a", "(+get)", "<other", "#00", "maxrate=-1", "queue=*", "'~a b'"):
            assert await site.admin(f"ACL SETUSER eve +set {rule}") == "ERR", rule
        for line in ("SETUSER default on", "DELUSER eve admin", "SETUSER a:b", "SETUSER eve >1 >2 >3 >4"):
            assert await site.admin(f"ACL {line}") == "ERR", line
        site.live()[1].node.first.state.format = 1
        assert (await site.admin("ACL SETUSER eve +set"), "finalize" in site.admin.error) == ("ERR", True)
        assert await site.admin("ACL LIST") == before


def test_passwords_are_never_stored_or_shown(secured, caplog):
    caplog.set_level(logging.DEBUG)

    @secured(trail_key="k" * 16, users={"file": f"on #{hash_password(b'hunter2', bytes(16))}"})
    async def _(site):
        await site.admin("CONFIG SET slowlog-log-slower-than 0")
        assert all([await site.user("", "ann"), await site.user(""), await site.login("file")])
        for line in ("AUTH hunter2 eve", "CONFIG SET requirepass hunter2", "ACL SETUSER eve hunter2"):
            await site.admin(line)
        shown = [await site.admin(line) for line in ("ACL LIST", "ACL LOG", "SLOWLOG GET", "QUORATE.REPORT")]
        server = site.live()[1]
        disk = server.node.env.disk
        text = str([shown, site.admin.error, caplog.text, [disk.open(name).read(0, 1 << 20) for name in disk.names()]])
        assert "acl|setuser eve reset on ***" in text
        for secret in ("hunter2", "k" * 16, passwords.fast_hash(b"hunter2"), passwords.fast_hash(b"simulated")):
            assert secret not in text
        assert server.users.all["ann"].hashes != server.users.all["eve"].hashes


def test_a_login_flood_delays_only_its_own_lane(secured):
    @secured()
    async def _(site):
        checker, hashes, order = passwords.Passwords(), [hash_password(b"right", bytes(16))], []

        async def attempt(password, address):
            order.append((address, bool(await checker.match(hashes, password, (address, "ann")))))

        flood = [attempt(b"guess", "evil") for _ in range(passwords.LANE_COUNT_MAX + 1)]
        results = await asyncio.gather(*flood, attempt(b"right", "good"), return_exceptions=True)
        assert isinstance(results[-2], Overloaded)
        assert order.index(("good", True)) == 1
        await asyncio.gather(attempt(b"guess", "evil"), attempt(b"right", "evil"), attempt(b"right", "good"))
        assert order[-3:] == [("good", True), ("evil", False), ("evil", True)]


@pytest.mark.parametrize("limit", ["connection_count_max", "stranger_count_max"])
def test_idle_strangers_cannot_keep_users_out(secured, limit):
    @secured()
    async def _(site):
        resp = site.live()[1]._resp
        resp.config = dataclasses.replace(resp.config, **{limit: 5})
        strangers = [await site.raw() for _ in range(20)]
        assert await site.user("")
        await asyncio.sleep(1)
        assert sum(peer.connection.is_open for peer in strangers) in (3, 4)


def test_writes_in_a_session_count_towards_the_rate(secured):
    @secured()
    async def _(site):
        greedy, now = await site.user("~* &* +@all maxrate=50"), asyncio.get_running_loop().time
        began = now()
        await asyncio.gather(*(greedy(f"QUORATE.ONCE 7 {number} INCR k") for number in range(200)))
        assert now() - began > 2.9


def test_a_user_is_held_to_its_connections_and_its_rate(secured):
    @secured()
    async def _(site):
        greedy, modest = await site.user("~* &* +@all maxconnections=2 maxrate=50"), await site.login("eve")
        assert not await site.login("eve")
        await asyncio.sleep(10)
        now = asyncio.get_running_loop().time
        began, flood = now(), asyncio.gather(*(greedy("INCR k") for _ in range(200)))
        await asyncio.sleep(1)
        assert 90 < int(await modest("GET k")) < 115
        assert await flood == list(range(1, 201))
        assert 2.9 < now() - began < 3.3
        greedy.connection.close()
        await asyncio.sleep(1)
        assert await site.login("eve")


@pytest.mark.parametrize(
    "line", ['users.a = "+nosuch"', 'dns_networks = ["x"]', 'http_login = ["all"]', 'trail_key = "short"']
)
def test_a_mistake_in_the_configuration_stops_the_start(line):
    with pytest.raises(ConfigError, match=f"access.{line.split()[0]}"):
        load(f'node = 1\ndata = "d"\npeers.1 = "h:1"\naccess.{line}')
