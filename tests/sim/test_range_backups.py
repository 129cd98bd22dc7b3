"""Backups and change feeds of keyspaces in ranges."""

import asyncio
from pathlib import Path

import pytest

from quorate.client.ranges import feed
from quorate.kernel.errors import Corrupt, HistoryCollected, Refused, TooLarge, UsageError
from quorate.node.backups import founding, range_backup
from quorate.node.backups.range_backup import restore_backup, save_backup
from quorate.node.server import Index
from quorate.node.store import range_calls
from tests.sim.test_ranges import Bed, simulated, transfer


async def contents(bed: Bed, as_of: int | None = None) -> dict[bytes, bytes]:
    return {key: value async for key, value in bed.shop.scan(as_of=as_of)}


async def transfers(bed: Bed) -> None:
    for source, target in ["cb", "ab", "ca"] * 4:
        await transfer(bed.shop, source, target)


@simulated()
async def test_a_chain_saved_under_load_restores_any_time(bed: Bed, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(range_backup, "BLOCK_ROW_COUNT", 2)
    shop, files = bed.shop, [tmp_path / name for name in "012"]
    await bed.fill(list("abcd"), "0")
    load = asyncio.create_task(transfers(bed))
    times = [await shop.now(), await shop.delete("d"), await shop.put("e", "")]
    await save_backup(shop, files[0], as_of=times[0])
    await save_backup(shop, files[1], after=files[0])
    await load
    times.append(await save_backup(shop, files[2], after=files[1]))
    for time in [*times, times[1] - 1]:
        await bed.fill(list("abcde"), None)
        await restore_backup(shop, files[::-1], until=time)
        assert await contents(bed) == await contents(bed, time)

    await bed.fill(list("abcde"), None)
    interrupted = asyncio.create_task(restore_backup(shop, files))
    while not await shop.get("a"):
        pass
    interrupted.cancel()
    await bed.restart()
    with pytest.raises(Refused, match="include a restore"):
        await save_backup(shop, tmp_path / "half")
    with pytest.raises(UsageError, match="not empty"):
        await restore_backup(shop, files[:1])
    await restore_backup(shop, files)
    assert await contents(bed) == await contents(bed, times[-1])


@simulated()
async def test_bad_files_are_refused_before_any_write(bed: Bed, tmp_path: Path) -> None:
    shop, (full, one, two, bad) = bed.shop, [tmp_path / name for name in "0123"]
    await shop.put("a", 1)
    time = await save_backup(shop, full)
    await shop.delete("a")
    await save_backup(shop, one, after=full)
    await save_backup(shop, two, after=one)
    data = one.read_bytes()
    for at in range(len(data)):
        for damaged in (data[:at], data[:at] + bytes([data[at] ^ 2]) + data[at + 1 :], data + data[at:]):
            bad.write_bytes(damaged)
            with pytest.raises(Corrupt):
                await restore_backup(shop, [full, bad])
    for files, until in [([one], None), ([full, two], None), ([full], time - 1), ([full], time + 1)]:
        with pytest.raises(UsageError, match="othing was written"):
            await restore_backup(shop, files, until=until)
    with pytest.raises(UsageError, match="already exists"):
        await save_backup(shop, full)
    assert await contents(bed) == {}


@simulated(history_s=10)
async def test_an_incomplete_backup_leaves_no_file(bed: Bed, tmp_path: Path) -> None:
    await save_backup(bed.shop, full := tmp_path / "full")
    await asyncio.sleep(12)
    await bed.shop.put("a", 1)
    with pytest.raises(HistoryCollected, match="full backup"):
        await save_backup(bed.shop, tmp_path / "next", after=full)
    assert list(tmp_path.iterdir()) == [full]


@pytest.mark.parametrize("buffer_bytes", [1, 2_000, 1 << 20])
@simulated()
async def test_a_feed_resumes_with_whole_transactions(bed: Bed, buffer_bytes: int, monkeypatch) -> None:
    monkeypatch.setattr(feed, "BUFFER_BYTES", buffer_bytes)
    since, copy, count = await bed.shop.now(), {}, 0
    await transfers(bed)
    assert len((await feed.earliest(bed.shop.stored_rows(since, now := await bed.shop.now()), now))[0]) <= buffer_bytes
    load = asyncio.create_task(transfers(bed))
    for goal in (15, 24):
        async for commit in bed.shop.feed(since, poll=0.01):
            since, count = commit.time, count + bool(commit.writes)
            copy |= commit.writes
            assert copy == await contents(bed, since)
            if count == goal:
                break
        await load
        await bed.restart()
    idle = await anext(bed.shop.feed(since))
    assert idle.time > since
    assert not idle.writes


@simulated(indexes={"by_n": Index("n")})
async def test_collections_expiry_and_indexes_survive_a_restore(bed: Bed, tmp_path: Path, monkeypatch) -> None:
    ask, since = await bed.redis(), await bed.shop.now()
    await asyncio.gather(
        *map(ask, ["SADD s:a x", "HSET s:b f v", "ZADD s:c 2 m", "RPUSH s:d x x", "EXPIRE s:d 99", 'SET s:e {"n":1}'])
    )
    await save_backup(bed.shop, file := tmp_path / "full")
    wanted = {b"a": {b"x"}, b"b": {b"f": b"v"}, b"c": {b"m": 2.0}, b"d": [b"x", b"x"], b"e": b'{"n":1}'}
    assert (await anext(bed.shop.feed(since))).writes == wanted
    with pytest.raises(UsageError, match="not empty"):
        await restore_backup(bed.shop, [file])
    await bed.fill(list("abcde"), None)
    monkeypatch.setattr("quorate.base.common.range_indexes.KEY_COUNT_MAX", 3)
    await restore_backup(bed.shop, [file])
    assert await asyncio.gather(*map(ask, ["SCARD s:a", "HGET s:b f", "ZSCORE s:c m", "TTL s:d"])) == [1, b"v", 2, 99]
    assert await bed.shop.find("by_n", 1) == [(b"e", wanted[b"e"])]


@simulated()
async def test_a_value_that_no_backup_could_hold_is_refused(bed: Bed, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(range_calls, "ROW_BYTES_MAX", 2_000)
    ask, push = await bed.redis(), "RPUSH s:l " + "x" * 1_000
    await ask(push)
    await bed.shop.put("a", bytes(1_998))
    with pytest.raises(TooLarge):
        await ask(push)
    with pytest.raises(TooLarge):
        await bed.shop.put("a", bytes(1_999))
    await save_backup(bed.shop, tmp_path / "full")


@simulated(history_s=2)
async def test_a_restore_may_take_longer_than_the_history_to_read_its_rows_back(bed: Bed) -> None:
    await bed.fill(list("abcd"), "0")
    keys = []
    async for key, _time, _stored in founding._current_rows(bed.shop):
        keys.append(key)
        await asyncio.sleep(5)
        await bed.fill(list("abcd"), "0")
    assert keys == [b"a", b"b", b"c", b"d"]
