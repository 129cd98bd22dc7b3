"""A peer gives a chunk only to a caller that may read its bucket."""

import asyncio

import msgspec
import pytest

from quorate.base.env import Address
from quorate.cli.file_cache import ChunksByHash, DiskCache
from quorate.kernel.errors import Denied, UsageError
from quorate.services.objects.chunks import hash_of
from quorate.services.objects.peers import ShareAt, Swarm, _Wanted
from quorate.services.rpc import Call, Channels, PortKey

pytestmark = pytest.mark.slow
COMMANDS = "+@read +@write +@connection +@transaction +@service"


@pytest.mark.parametrize("loses_cluster", [False, True])
def test_a_chunk_needs_a_current_right_to_its_bucket(secured, tmp_path, loses_cluster):
    @secured()
    async def _(site):
        await site.user(f"{COMMANDS} service=peers bucket=a bucket=b", "ann")
        await site.user(f"{COMMANDS} service=peers %R~quorate:objects:{{a}}:*")
        ann, eve, cache = site.client("ann"), site.client(), DiskCache(tmp_path, 1 << 20)
        at = ShareAt("peers", Address(site.world.lab.host.ip, 70))
        stores = {ann.objects(name): ChunksByHash(name, cache) for name in "ab"}

        async def secret_of(bucket):
            return (await eve.get(f"quorate:objects:{{{bucket}}}:peer:{at.address}", PortKey)).secret.encode()

        async def ask(bucket, content, secret, method="provide"):
            wanted = msgspec.json.encode(_Wanted("", hash_of(content), secret))
            return await Channels(eve).call(at.address, Call(bucket, method, wanted))

        with pytest.raises(Denied, match=r"sharing needs .*%W~quorate:objects:\{a\}:peer:\*"):
            await Swarm(eve, at).sharing({eve.objects("a"): None}).__aenter__()
        async with Swarm(ann, at).sharing(stores):
            for bucket in stores:
                await bucket.put("file", bucket.name.encode())
                await bucket.get("file")
            await asyncio.sleep(20)
            secret = await secret_of("a")
            assert [await ask("a", content, secret) for content in (b"a", b"b")] == [b"a", b""]
            for refused in (
                secret_of("b"),
                ask("b", b"b", secret),
                ask("c", b"a", secret),
                ask("a", b"a", b"", "look"),
            ):
                with pytest.raises(Denied):
                    await refused
            for invalid in (ask("a", b"a", secret, "put"), Channels(eve).call(at.address, Call("a", "look", b"["))):
                with pytest.raises(UsageError):
                    await invalid
            await site.admin("ACL SETUSER eve resetkeys")
            if loses_cluster:
                site.hosts[0].crash()
            await asyncio.sleep(15)
            with pytest.raises(Denied):
                await ask("a", b"a", secret)
