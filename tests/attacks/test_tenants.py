"""Quotas hold on every way of writing, and the ports of programs admit only users of the cluster."""

import asyncio
import random

import pytest
from msgspec.structs import replace

from quorate.base.env import Address
from quorate.kernel import seconds
from quorate.kernel.errors import DiskFull, Unreachable
from quorate.node.server import Server
from quorate.node.server.config.quotas import Quotas
from quorate.services import Actor
from quorate.services.rpc import Call, Channels, protection
from tests.attacks.conftest import Site


@pytest.fixture
def quotas(monkeypatch):
    table = Quotas(buckets={"photos": "100kb"}, users={"eve": "50kb"})
    monkeypatch.setattr(Site, "config", lambda site, node, old=Site.config: replace(old(site, node), quotas=table))


def test_a_user_stays_within_its_quota_on_all_nodes_and_after_a_restart(secured, quotas):
    @secured(3, keyspaces={"wide": {"placement": {"by": "range"}, "prefix": "e:wide:"}})
    async def _(site):
        eve, value = await site.user("+@all ~e:* %R~* queue=mail"), bytes(5_000)
        assert await site.admin("SET other", bytes(100_000)) == b"OK"
        assert [await eve(f"SET e:{n}", value) for n in range(11)].count(b"OK") in (9, 10)
        site.hosts[2].crash()
        site.hosts[2].restart()
        await asyncio.sleep(4)
        for peer in [await site.login("eve", place) for place in range(3)]:
            for line in ("rpush e:l", "QUORATE.ONCE 1 1 SET e:x", "EVAL 'return 1' 0", "QUORATE.ATEND e:l 1 SET e:x"):
                assert await peer(line, value) == "DISKFULL", line
            replies = [await peer("MULTI"), await peer("SELECT 3"), await peer("SET e:x", value)]
            assert replies == [b"OK", b"QUEUED", "DISKFULL"]
        async with site.client() as db:
            with pytest.raises(DiskFull, match="user eve"):
                await db.queue("mail").put("x" * 5_000)
        assert await eve("SET e:wide:1", value) == "DISKFULL"
        for peer, line in ((eve, "DEL e:0 e:1"), (site.admin, "DEL e:2 e:3")):
            assert await peer(line) == 2
            await asyncio.sleep(1)
            assert await eve("SET e:x", 2 * value) == b"OK"


KINDS = {
    "ranges": {"placement": {"by": "range"}},
    "leaderless": {"replication": {"by": "leaderless", "replicas": 3}},
    "multi-leader": {"replication": {"by": "multi-leader"}},
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_each_key_of_a_keyspace_counts_once_whichever_nodes_hold_it(secured, quotas, kind):
    @secured(4, keyspaces={"wide": {"prefix": "w:", **KINDS[kind]}})
    async def _(site):
        async def require_percent(expected, after_s=1):
            await asyncio.sleep(after_s)
            assert {one.node.info().counters["quota_used_percent"] for one in site.live().values()} == {expected}

        value = bytes(5_040)
        for key in ("w:e0", "w:other", "e:in-the-default-keyspace"):
            assert await site.admin(f"SET {key}", value) == b"OK"
        eve = await site.user("+@all %RW@wide~w:e* %RW@wide~e:*")
        await require_percent(10)
        assert {await eve(f"SET w:e{n}", value) for n in range(8)} == {b"OK"}
        await require_percent(80)
        site.hosts[2].crash()
        await require_percent(80, 3)
        site.hosts[2].restart()
        await require_percent(80, 3)
        for place in range(4):
            assert await (await site.login("eve", place))("SET w:e9", 3 * value) == "DISKFULL"
        assert [await eve(f"DEL w:e{n}") for n in range(3)] == [1, 1, 1]
        await require_percent(50)
        assert await eve("SET w:e9", 3 * value) == b"OK"


@pytest.mark.parametrize("keyspaces", [{}, {"files": {"prefix": "quorate:objects:{photos}:", **KINDS["ranges"]}}])
def test_a_full_bucket_can_be_emptied(secured, quotas, keyspaces):
    @secured(keyspaces=keyspaces)
    async def _(site):
        await site.user("+@all ~* &*", name="ann")
        async with site.client("ann") as db:
            photos, rng = db.objects("photos"), random.Random(1)
            await photos.put("a", rng.randbytes(100_000))
            for pause_s in (0, 1):
                await asyncio.sleep(pause_s)
                with pytest.raises(DiskFull, match="bucket photos"):
                    await photos.put("b", rng.randbytes(10_000))
            await db.objects("photos2").put("b", rng.randbytes(200_000))
            await photos.delete("a")
            await photos.collect(force=True)
            await asyncio.sleep(1)
            await photos.put("b", rng.randbytes(90_000))


class Greeter:
    async def greet(self) -> str:
        return "hello"


class Counter(Actor):
    count: int = 0

    async def add(self) -> int:
        self.count += 1
        return self.count


def call(db, registration, **options):
    at = Address(registration.instance.host, registration.instance.port)
    return Channels(db).call(at, Call("greeter", "greet", b"{}"), **options)


def test_only_current_users_call_programs_even_without_the_cluster(secured, monkeypatch):
    monkeypatch.setattr(protection, "_ROTATION_INTERVAL", seconds(5))

    @secured()
    async def _(site):
        await site.user("+@all ~* &*")
        async with site.client() as db, db.expose("greeter", Greeter()) as exposed, db.host_actors(Counter) as host:
            greeter = db.service("greeter").client(Greeter, attempts=1)
            assert await greeter.greet() == "hello"
            old = db.service("greeter")._key_of(exposed.instance.id)
            for count in range(1, 31):
                assert (await greeter.greet(), await db.actor(Counter, "a").add()) == ("hello", count)
                await asyncio.sleep(0.5)
            for refused in (call(db, exposed), call(db, host), call(db, exposed, key=old)):
                with pytest.raises(Unreachable, match="login"):
                    await refused
            site.hosts[0].crash()
            await asyncio.sleep(60)
            assert await greeter.greet() == "hello"


@pytest.mark.parametrize("setting", [{}, {"protect_calls": False}])
def test_the_ports_of_an_upgraded_cluster_are_closed_unless_its_operator_opens_them(secured, monkeypatch, setting):
    def as_upgraded(server, info, describe=Server._describe_calls):
        info.cluster_id = "0"
        describe(server, info)

    monkeypatch.setattr(Server, "_describe_calls", as_upgraded)

    @secured(**setting)
    async def _(site):
        await site.user("+@all ~* &*")
        async with site.client() as db, db.expose("greeter", Greeter()) as exposed:
            (result,) = await asyncio.gather(call(db, exposed), return_exceptions=True)
            assert result == b'"hello"' if setting else isinstance(result, Unreachable)
