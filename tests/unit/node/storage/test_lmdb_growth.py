"""The memory map of a state file starts small and grows without disturbing any reader."""

import asyncio
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from quorate.kernel import marks
from quorate.kernel.errors import DiskFull
from quorate.node.storage import LMDBBase, chunks_of, inspect_lmdb

pytestmark = pytest.mark.real


def pairs(count, fill=b"x"):
    return {b"%06d" % number: fill * 1_000 for number in range(count)}


def opened(path):
    return closing(LMDBBase(path, ThreadPoolExecutor(1)))


@pytest.mark.parametrize("form", [dict, lambda changes: iter(changes.items())], ids=["mapping", "iterator"])
def test_a_checkpoint_many_times_as_large_as_the_map_is_written_whole(tmp_path, form):
    with opened(tmp_path) as base, marks.expect("lmdb: grown"):
        asyncio.run(base.checkpoint(form(pairs(10_000)), b"meta"))
    with opened(tmp_path) as base:
        assert (base.meta, dict(base.scan(b"", None))) == (b"meta", pairs(10_000))
    assert inspect_lmdb(tmp_path) is None


def test_scans_and_snapshots_keep_their_state_while_the_map_grows(tmp_path):
    async def main(base):
        await base.checkpoint(pairs(100), b"old")
        view, scan = base.snapshot(), base.scan(b"", None)
        first = next(scan)
        with marks.expect("lmdb: grown by a copy"):
            await base.checkpoint(pairs(5_000, b"y"), b"new")
        await base.checkpoint(pairs(5_000, b"z"), b"newer")
        assert dict([first, *scan]) == pairs(100)
        assert list(view.chunks(1 << 20)) == list(chunks_of(b"old", pairs(100).items(), 1 << 20))

    with opened(tmp_path) as base:
        asyncio.run(main(base))
    with opened(tmp_path) as base:
        assert dict(base.scan(b"", None)) == pairs(5_000, b"z")


def test_without_space_for_a_copy_the_checkpoint_succeeds_after_the_view(tmp_path, monkeypatch):
    monkeypatch.setattr("quorate.node.storage.lmdbfile.LMDBFile.has_space_for_copy", lambda _file: False)

    async def main(base):
        view = base.snapshot()
        with pytest.raises(DiskFull, match="until a backup or a transfer has ended"):
            await base.checkpoint(pairs(2_000), b"new")
        assert (base.meta, base.count()) == (None, 0)
        view.close()
        await base.checkpoint(pairs(2_000), b"new")
        assert base.count() == 2_000

    with opened(tmp_path) as base:
        asyncio.run(main(base))


def test_a_restore_grows_the_map_beside_a_checkpoint_and_a_view(tmp_path, monkeypatch):
    monkeypatch.setattr("quorate.node.storage.lmdbbase.RESTORE_COMMIT_BYTES", 200_000)
    monkeypatch.setattr("quorate.node.storage.lmdbbase.SLICE_COUNT", 10)

    async def main(base):
        await base.checkpoint(pairs(10), b"old")
        view, restorer = base.snapshot(), base.restore()
        checkpoint = asyncio.create_task(base.checkpoint(pairs(1_500, b"c"), b"between"))
        for chunk in chunks_of(b"new", pairs(5_000, b"r").items(), 50_000):
            restorer.write(chunk)
            await asyncio.sleep(0)
        await checkpoint
        assert dict(base.scan(b"", None)) == pairs(1_500, b"c")
        await restorer.finish()
        assert (base.meta, dict(base.scan(b"", None))) == (b"new", pairs(5_000, b"r"))
        assert list(view.chunks(1 << 20)) == list(chunks_of(b"old", pairs(10).items(), 1 << 20))

    with opened(tmp_path) as base:
        asyncio.run(main(base))


def test_reads_during_growth_see_whole_checkpoints(tmp_path):
    async def main(base):
        rng = random.Random(1)
        await base.checkpoint(pairs(10, b"0"), b"0")
        for number, count in enumerate((1_000, 4_000, 12_000), 1):
            checkpoint = asyncio.create_task(base.checkpoint(pairs(count, b"%d" % number), b"%d" % number))
            while not checkpoint.done():
                assert base.get(b"%06d" % rng.randrange(10)) == base.meta * 1_000
                assert len({value for _key, value in base.scan(b"", b"000010")}) == 1
                await asyncio.sleep(0)
            await checkpoint

    with opened(tmp_path) as base:
        asyncio.run(main(base))
