"""Objects on a simulated cluster, with chunks of four bytes: uploads, readers and collectors race."""

import asyncio
import collections
import contextlib
import hashlib
import itertools
import random

import pytest

from quorate.client import Transaction
from quorate.kernel.errors import Corrupt, OperationError, Refused, UsageError
from quorate.node.server import Keyspace, Placement
from quorate.races.cluster import Fleet
from quorate.services.objects import bucket as buckets
from quorate.services.objects import chunks
from quorate.sim import World
from tests.searches import search
from tests.sim.moving import Moving, shop

pytestmark = pytest.mark.slow

PREFIX = b"quorate:objects:{b}:"
GRACE_S = 2
RANGES = {
    "files": Keyspace(Placement("range", split_at=("{b}:chunk:8", "{b}:m")), prefix="quorate:objects:", database=0)
}


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch):
    for module in (buckets, chunks):
        monkeypatch.setattr(module, "CHUNK_BYTES", 4)
    monkeypatch.setattr(chunks, "_RELEASED_ROW_COUNT", 2)
    monkeypatch.setattr(chunks, "_MARK_PAGE_COUNT", 3)


def run(main, **options):
    with World(1) as world:
        return Fleet(world, **{"node_count": 1, **options}).run(lambda db: main(db, db.objects("b", grace=GRACE_S)))


def chunk_key(data):
    return PREFIX + b"chunk:" + hashlib.sha256(data).hexdigest().encode()


async def kinds(db):
    return collections.Counter([item.key[len(PREFIX) :].split(b":")[0].decode() async for item in db.scan(PREFIX)])


async def check_stored(db, bucket):
    """Every object is whole, and the bucket has no key that they do not need."""
    pieces, name_count = collections.Counter(), 0
    async for info in bucket.list():
        data = await bucket.get(info.name)
        assert (hashlib.sha256(data).hexdigest(), len(data)) == (info.sha256, info.size_bytes)
        pieces.update(data[at : at + 4] for at in range(0, len(data) or 1, 4))
        name_count += 1
    expected = {"name": name_count, "row": pieces.total(), "chunk": len(pieces), "count": len(pieces)}
    assert await kinds(db) == collections.Counter(expected)


@pytest.mark.parametrize("seed", search(range(1, 41), quick_count=1))
def test_under_faults_objects_are_whole_and_nothing_leaks(seed):
    written, seen, wrong = {}, collections.Counter(), []
    is_calm = False

    async def write(bucket, rng, name):
        pieces = [b"%4d" % rng.randrange(12) for _ in range(rng.randrange(6))]
        written.setdefault(name, []).append(b"".join(pieces))
        upload = bucket.upload()
        for piece in pieces:
            await upload.write(piece)
            await asyncio.sleep(rng.choice([0] * 12 + [0.3, GRACE_S, GRACE_S + 1]))
        await upload.commit(name)

    async def read(bucket, rng, name):
        times, data = [world.now], b""
        try:
            async for piece in bucket.stream(name):
                data += piece
                times.append(world.now)
                await asyncio.sleep(rng.choice([0, 0.4 * GRACE_S]))
        except Refused as error:
            if max(b - a for a, b in itertools.pairwise([*times, world.now])) < GRACE_S / 2 * 1e9:
                wrong.append(error)
            raise
        if data not in written[name]:
            wrong.append(data)

    async def delete(bucket, _rng, name):
        await bucket.delete(name)

    async def collect(bucket, _rng, _name):
        seen["removed"] += await bucket.collect()

    async def act(db):
        bucket, rng = db.objects("b", grace=GRACE_S), db.executor.rng
        while not is_calm:
            action = rng.choice([write, write, read, read, delete, collect])
            try:
                with contextlib.suppress(OperationError, FileNotFoundError):
                    await action(bucket, rng, rng.choice("xyz"))
                    seen[action.__name__] += 1
            except Exception as error:
                wrong.append(error)
            await asyncio.sleep(0.4 * rng.random())

    async def main(db):
        nonlocal is_calm
        await fleet.disturb(random.Random(seed), 3, length_s=3)
        await asyncio.sleep(2)
        is_calm = True
        await asyncio.sleep(20)
        await db.objects("b").collect()
        assert wrong == []
        await check_stored(db, db.objects("b"))
        assert min(seen["write"], seen["read"], seen["delete"]) > 0

    with World(seed) as world:
        fleet = Fleet(world, **({"keyspaces": RANGES} if seed % 2 == 0 else {"group_count": 1 + seed % 3}))
        fleet.start(lambda db: asyncio.gather(act(db), act(db)), 2)
        fleet.run(main)


def test_every_range_of_every_size_is_read_and_equal_chunks_are_stored_once():
    async def main(db, bucket):
        for size in (0, 1, 4, 5, 8, 10):
            data = b"abcdabcdef"[:size]
            assert (await bucket.put(str(size), [data[:3], b"", memoryview(data[3:])])).size_bytes == size
            reader = await bucket.open(str(size))
            for start, end in itertools.product((-20, -3, 0, 3, 4, 11), (None, -1, 0, 4, 9, 20)):
                assert await reader.read(start, end) == data[start:end]
        await check_stored(db, bucket)
        assert (await kinds(db))["chunk"] == 4

    run(main)


@pytest.mark.parametrize("limit", [1, 2, 3, 1000])
def test_pages_have_each_name_or_folder_once(limit):
    names = ["a", "a/1", "a/2", "a/3/x", "a/3/y", "a/3/z", "a/4", "a0", "b/", "b/1", "ü/1"]

    async def main(_db, bucket):
        async def listed(prefix, delimiter):
            found, cursor = [], None
            while True:
                page = await bucket.page(prefix, delimiter=delimiter, limit=limit, cursor=cursor)
                assert 0 < len(page.objects) + len(page.folders) <= limit
                found += sorted([info.name for info in page.objects] + page.folders)
                if (cursor := page.cursor) is None:
                    return found

        for name in names:
            await bucket.put(name, b"")
        assert await listed("", "") == names
        assert await listed("", "/") == ["a", "a/", "a0", "b/", "ü/"]
        assert await listed("a/", "/") == ["a/1", "a/2", "a/3/", "a/4"]
        assert await bucket.page("c") == ([], [], None)

    run(main)


@pytest.mark.parametrize("keyspaces", [None, RANGES], ids=["default", "ranges"])
def test_a_deleted_object_stays_while_it_is_read_and_then_goes_by_itself(keyspaces):
    async def main(db, bucket):
        await bucket.put("x", data := bytes(range(32)))
        active, idle, found = await bucket.open("x"), await bucket.open("x"), b""
        assert [await bucket.delete("x"), await bucket.delete("x"), await bucket.info("x")] == [True, False, None]
        async for piece in active.stream():
            found += piece
            await asyncio.sleep(0.45 * GRACE_S)
            assert await bucket.collect() == 0
        assert found == data
        await asyncio.sleep(2 * GRACE_S)
        assert await kinds(db) == {}
        with pytest.raises(Refused, match="grace time of 2 s is over"):
            await idle.read()

    run(main, keyspaces=keyspaces)


def test_an_upload_is_invisible_and_fails_after_its_lease():
    async def main(db, bucket):
        await bucket.put("x", b"old!")
        upload = bucket.upload()
        for piece in (b"old!", b"more", b"more", b"more", b"more"):  # longer than the grace time
            await upload.write(piece)
            await asyncio.sleep(0.4 * GRACE_S)
        assert await bucket.get("x") == b"old!"
        await asyncio.sleep(2 * GRACE_S)
        with pytest.raises(Refused, match="upload was discarded"):
            await upload.commit("x")
        with pytest.raises(UsageError, match="ended or failed"):
            await upload.commit("x")
        await check_stored(db, bucket)

    run(main)


def test_a_collector_that_has_listed_an_upload_spares_it_after_its_commit():
    async def main(db, bucket):
        upload = bucket.upload()
        await upload.write(b"12345")
        await upload.commit("x")
        assert await bucket._chunks._release(upload._blob) == 0
        await check_stored(db, bucket)

    run(main)


@pytest.mark.parametrize("keyspaces", [None, RANGES], ids=["default", "ranges"])
@pytest.mark.parametrize("slow_one", ["upload", "collector"])
def test_a_chunk_survives_if_it_is_reused_during_its_collection(keyspaces, slow_one, monkeypatch):
    """One of the two does all its work between the reads and the commit of the other."""
    monkeypatch.setattr(chunks.Chunks, "collect_soon", lambda _: None)
    commit, waiting = Transaction.commit, []

    async def commit_late(tx):
        if waiting:
            await waiting.pop()
        return await commit(tx)

    async def main(db, bucket):
        await bucket.put("old", b"same")
        await bucket.delete("old")
        await asyncio.sleep(GRACE_S + 1)
        work = {"upload": bucket.put("new", b"same"), "collector": bucket.collect()}
        slow = work.pop(slow_one)
        waiting.extend(work.values())
        await slow
        assert await bucket.get("new") == b"same"
        await check_stored(db, bucket)

    monkeypatch.setattr(Transaction, "commit", commit_late)
    run(main, keyspaces=keyspaces)


def test_damage_is_reported_and_storing_again_repairs_it():
    async def main(db, bucket):
        await bucket.put("x", b"goodevil")
        for damage, words in [
            (("SET", chunk_key(b"evil"), "live"), "does not match"),
            (("DEL", chunk_key(b"evil")), "is missing"),
        ]:
            await db.execute(*damage)
            assert await bucket.get("x", 0, 4) == b"good"
            with pytest.raises(Corrupt, match=f"'x' in the bucket 'b' is damaged: the chunk at byte 4 {words}"):
                await bucket.get("x")
            await bucket.put("y", b"evil")
            assert await bucket.get("x") == b"goodevil"
        await db.execute("DEL", *await db.execute("KEYS", PREFIX + b"row:*"))
        with pytest.raises(Corrupt, match="list of chunks"):
            await bucket.get("x")

    run(main)


@pytest.mark.parametrize("keyspaces", [None, RANGES], ids=["default", "ranges"])
def test_flushdb_spares_objects_and_ranges_share_their_chunks(keyspaces):
    async def main(db, bucket):
        await bucket.put("x", data := bytes(range(64)))
        await db.execute("FLUSHDB", "KEEPSERVICES")
        assert await bucket.get("x") == data
        if keyspaces:
            await asyncio.sleep(3)  # the splits
            files = db.ranges("files")
            parts = await files.partitions("{b}:chunk:")
            assert [len([row async for row in files.scan(**part)]) > 3 for part in parts] == [True, True]

    run(main, keyspaces=keyspaces)


def test_a_bucket_moves_into_ranges_during_an_upload():
    async def main(site):
        bucket = site.db.objects("b")
        await bucket.put("x", b"12345678")
        upload = bucket.upload()
        await upload.write(b"12345")
        await site.move()
        await upload.commit("y")
        assert (await bucket.get("y"), site.stored_in_groups(PREFIX)) == (b"12345", set())
        await check_stored(site.db, bucket)

    with World(1) as world:
        Moving(world, shop("quorate:objects:")).run(main)


def test_only_one_of_two_exclusive_writers_wins():
    async def main(_db, bucket):
        puts = [bucket.put("x", data, overwrite=False) for data in (b"first", b"other")]
        outcomes = await asyncio.gather(*puts, return_exceptions=True)
        assert sorted(type(one).__name__ for one in outcomes) == ["FileExistsError", "ObjectInfo"]
        assert await bucket.info("x") in outcomes

    run(main)


def test_asynchronous_files_and_iterators_are_content():
    async def pieces():
        yield b"ab"
        yield b"cde"

    async def main(_db, bucket):
        file = asyncio.StreamReader()
        file.feed_data(b"abcde")
        file.feed_eof()
        for content in (file, pieces()):
            assert (await bucket.put("x", content)).sha256 == hashlib.sha256(b"abcde").hexdigest()

    run(main)


def test_invalid_arguments_are_refused_and_store_nothing():
    async def main(db, bucket):
        for words, call in [
            ("braces", lambda: db.objects("a}")),
            ("grace", lambda: db.objects("a", grace=0)),
            ("1 to 320 bytes", lambda: bucket.put("x" * 321, b"123456")),
            ("1 to 320 bytes", lambda: bucket.get("")),
            ("valid text", lambda: bucket.info(b"x")),
            ("got str", lambda: bucket.put("x", "text")),
            ("got int", lambda: bucket.put("x", [1])),
            ("limit", lambda: bucket.page(limit=0)),
        ]:
            with pytest.raises(UsageError, match=words):
                await call()
        assert await kinds(db) == {}

    run(main)
