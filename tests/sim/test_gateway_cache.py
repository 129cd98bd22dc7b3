"""The gateway's cache under crashes, pauses and damaged files: whole versions, a bounded size, and service meanwhile."""

import asyncio
import contextlib
import hashlib
import random
import time

import pytest

from quorate.cli import file_cache
from quorate.cli.file_cache import FRESH_S, CachedBucket, DiskCache, Replaced
from quorate.kernel import seconds
from quorate.kernel.errors import QuorateError
from quorate.services import objects
from quorate.sim import World
from tests.searches import search
from tests.sim.sql.campaign import Bed

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

NAMES, LIMIT_BYTES = "abc", 9 * 4_096


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch):
    for module in (objects, objects.bucket):
        monkeypatch.setattr(module, "CHUNK_BYTES", 100)


async def download(gateway, name, pause_s=0.0):
    info, content = await gateway.info(name), b""
    async for piece in gateway.stream(info, 0, info.size_bytes):
        content += await asyncio.sleep(pause_s, piece)
    assert hashlib.sha256(content).hexdigest() == info.sha256, "a download is not one whole version"
    return content


async def under_faults(bed, bucket, gateway, directory, rng):
    async def repeat(action, pause_s):
        while time.monotonic() < end:
            with contextlib.suppress(QuorateError, Replaced, FileNotFoundError):
                await action(rng.choice(NAMES))
            assert 4_096 * len([*directory.iterdir()]) <= LIMIT_BYTES, "the cache is too large"
            await asyncio.sleep(rng.random() * pause_s)

    async def write(name):
        await (bucket.put(name, rng.randbytes(250)) if rng.random() < 0.9 else bucket.delete(name))

    async def harm(_name):
        for path in sorted(directory.iterdir()):
            if rng.random() < 0.3:
                path.write_bytes(path.read_bytes()[:-1])
        host = rng.choice(bed.cluster.hosts)
        begin, finish = rng.choice([(host.crash, host.restart), (host.pause, host.resume)])
        begin()
        await asyncio.sleep(3 * rng.random())
        finish()

    end = time.monotonic() + 15
    readers = [repeat(lambda name: download(gateway, name, rng.random() / 3), 0.3) for _ in range(3)]
    for error in filter(
        None, await asyncio.gather(repeat(write, 1), repeat(harm, 3), *readers, return_exceptions=True)
    ):
        raise error


def play(seed, directory):
    async def main():
        async with bed.client() as near, bed.client() as far:
            bucket, gateway = near.objects("app"), CachedBucket(far.objects("app"), DiskCache(directory, LIMIT_BYTES))
            await under_faults(bed, bucket, gateway, directory, random.Random(seed))
            for content in (b"old" * 80, b"new" * 80):
                await bucket.put("a", content)
                await asyncio.sleep(FRESH_S)
                assert await download(gateway, "a") == content, "a replaced file is still served"
            for host in bed.cluster.hosts:
                host.crash()
            await asyncio.sleep(FRESH_S)
            restarted = CachedBucket(far.objects("app"), DiskCache(directory, LIMIT_BYTES))
            assert await asyncio.wait_for(download(restarted, "a"), 2) == content
            with pytest.raises(QuorateError):
                await restarted.info("unknown")

    with World(seed, patch=True) as world:
        bed = Bed(world)
        world.run(main(), timeout=seconds(900))


@pytest.mark.parametrize("seed", search(range(30), quick_count=1))
def test_downloads_stay_whole_and_become_current(seed, tmp_path):
    play(seed, tmp_path)


@pytest.mark.long
@pytest.mark.parametrize(
    ("owner", "name", "bug", "finding"),
    [
        (file_cache, "_checksum", lambda _: bytes(4), "whole version|truncated"),
        (file_cache, "FRESH_S", 900, "still served|was replaced"),
        (DiskCache, "_make_room", lambda *_: None, "too large"),
    ],
)
def test_a_planted_bug_is_found(monkeypatch, tmp_path, owner, name, bug, finding):
    monkeypatch.setattr(owner, name, bug)
    with pytest.raises(Exception, match=finding):
        play(0, tmp_path)
