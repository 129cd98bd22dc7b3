"""Peers share chunks: what the cluster sends, and what faulty peers and a faulty cluster cost."""

import asyncio
import contextlib
import random

import pytest

from quorate.base.env import Address
from quorate.cli.file_cache import CachedBucket, DiskCache
from quorate.kernel.errors import Corrupt, QuorateError, UsageError
from quorate.races.cluster import Fleet
from quorate.services import objects
from quorate.services.objects import chunks, fetching
from quorate.services.objects.peers import ShareAt, Swarm
from quorate.sim import World
from tests.searches import search

pytestmark = pytest.mark.slow

MODEL = random.Random(1).randbytes(2_450)


@pytest.fixture(autouse=True)
def sent(monkeypatch):
    """Make chunks small, and return the sizes of those that the cluster has sent."""
    for module in (objects, objects.bucket, chunks, fetching):
        monkeypatch.setattr(module, "CHUNK_BYTES", 100)
    monkeypatch.setattr(chunks, "_ROW_PAGE_COUNT", 7)
    sizes, stored = [], chunks.Chunks.stored

    async def counted(self, digest):
        data = await stored(self, digest)
        sizes.append(len(data or b""))
        return await asyncio.sleep(0.3, data)

    monkeypatch.setattr(chunks.Chunks, "stored", counted)
    return sizes


def run(main, seed=1, node_count=1):
    async def begin(db):
        await db.objects("b").put("model", MODEL)
        await main(db, fleet)

    with World(seed) as world:
        fleet = Fleet(world, node_count=node_count)
        fleet.run(begin, timeout_s=300)


def here(fleet):
    return ShareAt("peers", Address(fleet.world.lab.host.ip, 0))


async def fetch(db, path, share_at, linger_s=10):
    await fetching.fetch_file(
        db.objects("b"), "model", path, share_at=share_at, linger_s=linger_s, on_done=lambda *_: None
    )
    return path.read_bytes()


@pytest.mark.parametrize(
    ("count", "gap_s", "linger_s"),
    [(8, 0, 10), (8, 0.1, 0), (8, 8, 10), (50, 0, 10), pytest.param(50, 0.1, 10, marks=pytest.mark.long)],
)
def test_fetchers_cost_the_cluster_at_most_two_copies(tmp_path, sent, count, gap_s, linger_s):
    """Also if each starts only when the one before has finished, or if the first ones leave at once."""

    async def main(db, fleet):
        async def one(number):
            await asyncio.sleep(number * gap_s)
            return await fetch(db, tmp_path / str(number), here(fleet), linger_s)

        assert await asyncio.gather(*map(one, range(count))) == [MODEL] * count

    run(main)
    assert len(MODEL) <= sum(sent) <= 2 * len(MODEL)
    assert len([*tmp_path.iterdir()]) == count


class Liar:
    def get(self, _digest):
        return b"x" * 100


class Trickle(asyncio.Protocol):
    def connection_made(self, transport):
        self.transport = transport
        transport.write((1 << 20).to_bytes(4))
        self.drip()

    def drip(self):
        if not self.transport.is_closing():
            self.transport.write(b"x")
            asyncio.get_running_loop().call_later(0.5, self.drip)


@pytest.mark.parametrize(("fault", "reason"), [("dead", "Unreachable"), ("slow", "TimedOut"), ("lying", "its hash")])
def test_a_faulty_peer_costs_only_time(tmp_path, sent, caplog, fault, reason):
    async def main(db, fleet):
        async with contextlib.AsyncExitStack() as stack:
            if fault == "lying":
                await stack.enter_async_context(Swarm(db, here(fleet)).sharing({db.objects("b"): Liar()}))
            else:
                address = here(fleet).address._replace(port=99)
                if fault == "slow":
                    await db.executor.env.streams.listen(address, Trickle)
                await db.put(f"quorate:objects:{{b}}:peer:{address}", b"{}")
                await stack.enter_async_context(db.serve("peers", **address._asdict(), meta={"blob": ""}, check=None))
            async with asyncio.timeout(40):
                assert (
                    await asyncio.gather(*(fetch(db, tmp_path / name, here(fleet)) for name in "abcd")) == [MODEL] * 4
                )

    run(main)
    assert reason in caplog.text
    assert sum(sent) <= 2 * len(MODEL)


def test_gateways_and_fetchers_share_and_keep_each_chunk_once(tmp_path, sent):
    async def main(db, fleet):
        async with contextlib.AsyncExitStack() as stack:
            for name in "abc":
                (tmp_path / name).mkdir()
                bucket = db.objects("b")
                gateway = CachedBucket(bucket, DiskCache(tmp_path / name, 1 << 20), has_peers=True)
                await stack.enter_async_context(Swarm(db, here(fleet)).sharing({bucket: gateway.by_hash}))
                info = await gateway.info("model")
                assert b"".join([piece async for piece in gateway.stream(info, 0, len(MODEL))]) == MODEL
            assert await fetch(db, tmp_path / "file", here(fleet)) == MODEL
        fleet.cluster.hosts[0].crash()
        restarted = CachedBucket(bucket, DiskCache(tmp_path / "c", 1 << 20))
        assert b"".join([piece async for piece in restarted.stream(info, 0, len(MODEL))]) == MODEL

    run(main)
    assert sum(sent) == len(MODEL)
    assert sum(MODEL[:100] in path.read_bytes() for path in (tmp_path / "c").iterdir()) == 1


@pytest.mark.parametrize("content", [b"", b"x" * 100, b"x" * 350], ids=len)
def test_a_fetch_keeps_its_version_and_replaces_the_file_at_once(tmp_path, content):
    async def main(db, fleet):
        path = tmp_path / "file"
        path.write_bytes(b"old")
        path.chmod(0o600)
        (tmp_path / ".file.quorate-partial").write_bytes(bytes(9_000))
        first = asyncio.create_task(fetch(db, path, here(fleet)))
        await asyncio.sleep(2)
        await db.objects("b").put("model", content)
        with pytest.raises(UsageError, match="another process"):
            await fetch(db, path, None)
        assert path.read_bytes() == b"old"
        assert await fetch(db, tmp_path / "new", here(fleet)) == content
        assert await first == MODEL
        assert path.stat().st_mode & 0o777 == 0o600

    run(main)


def test_a_failed_fetch_leaves_no_file(tmp_path):
    async def main(db, fleet):
        await db.put(b"quorate:objects:{b}:chunk:" + chunks.hash_of(MODEL[:100]), b"damaged")
        with pytest.raises(Corrupt, match="at byte 0"):
            await fetch(db, tmp_path / "file", here(fleet))

    run(main)
    assert [*tmp_path.iterdir()] == []


@pytest.mark.parametrize("seed", search(range(1, 21), quick_count=1))
def test_under_faults_every_file_is_one_whole_version(tmp_path, seed):
    rng, versions, paths = random.Random(seed), [MODEL], []

    async def main(db, fleet):
        async def work(db, place):
            while True:
                paths.append(tmp_path / f"{place}-{len(paths)}")
                with contextlib.suppress(QuorateError):
                    await fetch(db, paths[-1], ShareAt("peers", Address(fleet.hosts[place].ip, 70)), rng.choice([0, 5]))
                await asyncio.sleep(rng.random())

        for place in range(3):
            fleet.start(lambda db, place=place: work(db, place))
        for _ in range(3):
            await fleet.disturb(rng, 1, length_s=4)
            versions.append(rng.randbytes(300) + MODEL[300:900])
            await db.objects("b").put("model", versions[-1])
        while len({path.name[0] for path in paths if path.exists() and path.read_bytes() == versions[-1]}) < 3:
            await asyncio.sleep(1)

    run(main, seed, node_count=3)
    assert {path.read_bytes() for path in paths if path.exists()} <= set(versions)
