"""The checksums of pages follow their state file through crashes, older versions and losses, at a bounded cost."""

import asyncio
import os
import random
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import lmdb
import pytest

from quorate.kernel import marks
from quorate.kernel.errors import Corrupt
from quorate.node.storage import DiskBase, Erasure, LMDBBase, MemoryDisk, inspect_lmdb, lmdbfile
from quorate.node.storage.lmdbpages import PageFile
from quorate.node.storage.lmdbrows import seal
from quorate.node.storage.lmdbwalks import check_structure
from tests.searches import search

pytestmark = pytest.mark.real

PAIRS = {b"key-%04d" % number: b"old" for number in range(1_000)}


def opened(path, *, is_final=True):
    return closing(LMDBBase(path, ThreadPoolExecutor(1), may_raise_format=lambda: True, is_final=lambda: is_final))


def write(base, pairs, meta=b"old", erasures=()):
    asyncio.run(base.checkpoint(pairs, meta, erasures))


def harm(path, text):
    with (path / "data.mdb").open("r+b") as file:
        file.seek(file.read().index(text))
        file.write(bytes([text[0] ^ 0x10]))


@pytest.mark.parametrize("is_final", [False, True])
@pytest.mark.parametrize("compacts", [False, True])
def test_a_crash_at_any_sync_leaves_the_old_or_the_new_state(tmp_path, monkeypatch, is_final, compacts):
    path, images, found = tmp_path / "state", [], set()
    with opened(path, is_final=is_final) as base:
        write(base, PAIRS)
        with monkeypatch.context() as patch:
            patch.setattr(os, "fsync", lambda _: images.append(shutil.copytree(path, tmp_path / str(len(images)))))
            write(base, dict.fromkeys(PAIRS, b"new"), b"new")
            if compacts:
                base._shrink()
    if is_final and not compacts:
        monkeypatch.delattr(lmdbfile, "check_structure")  # a restart does not read the whole file
        with marks.expect("lmdb: an unsealed commit was undone"), opened(shutil.copytree(images[0], tmp_path / "x")):
            pass
    for image in images:
        assert inspect_lmdb(image) is None
        with opened(image) as base:
            found.add(value := base.meta)
            check_structure(base._file._pages)
            write(base, {b"later": value})
        with opened(image) as base:
            assert dict(base.scan(b"", None)) == dict.fromkeys([*PAIRS, b"later"], value)
    assert found == ({b"old", b"new"} if is_final else {b"new"})


@pytest.mark.parametrize("commit_count", [1, 2, 3])
def test_the_commits_of_an_older_version_are_kept(tmp_path, commit_count):
    with opened(tmp_path, is_final=False) as base:
        write(base, PAIRS)
    with lmdb.open(str(tmp_path), max_dbs=4) as environment:
        for number in range(1, commit_count + 1):
            with environment.begin(environment.open_db(b"a"), write=True) as transaction:
                transaction.put(b"\1key-0500", seal(b"\1key-0500", b"%d" % number))
    with marks.expect("lmdb: checksums were computed"), opened(tmp_path) as base:
        assert dict(base.scan(b"", None)) == PAIRS | {b"key-0500": b"%d" % commit_count}


@pytest.mark.parametrize("name", ["data.mdb", "data.sums"])
@pytest.mark.parametrize("size_bytes", [None, 0, 100, 4_100, 8_192, 20_000])
def test_lost_data_is_noticed_and_lost_checksums_are_computed_again(tmp_path, name, size_bytes):
    with opened(tmp_path) as base:
        write(base, PAIRS)
    (tmp_path / name).unlink() if size_bytes is None else os.truncate(tmp_path / name, size_bytes)
    if name == "data.sums":
        with opened(tmp_path) as base:
            assert dict(base.scan(b"", None)) == PAIRS
    else:
        assert "data.mdb" in inspect_lmdb(tmp_path)
        with pytest.raises(Corrupt, match=r"data\.mdb.*Start the node"):
            opened(tmp_path)


def test_an_older_copy_of_the_file_is_refused(tmp_path):
    with opened(tmp_path) as base:
        write(base, PAIRS)
        old = (tmp_path / "data.mdb").read_bytes()
        write(base, {b"key-0500": b"new"})
    (tmp_path / "data.mdb").write_bytes(old)
    with pytest.raises(Corrupt, match="from another time"):
        opened(tmp_path)


@pytest.mark.parametrize("is_final", [False, True])
def test_damage_that_a_commit_has_copied_gets_no_valid_checksum(tmp_path, is_final):
    """LMDB fills a page that has become too empty from its neighbour, which is not on the way to any changed key."""
    with opened(tmp_path, is_final=is_final) as base:
        write(base, PAIRS)
        harm(tmp_path, b"key-0200")
        with pytest.raises(Corrupt):
            write(base, dict.fromkeys(list(PAIRS)[:140]), b"new")
        assert max(commit.number for commit in base._file._pages.commits()) > base._file._sums.last.commit.number
    with pytest.raises(Corrupt), opened(tmp_path) as base:
        base.get(b"key-0200")


@pytest.mark.parametrize("change", [lambda base: write(base, {b"key-0500": None}), LMDBBase._shrink])
def test_a_removal_or_a_compaction_does_not_pass_over_a_damaged_key(tmp_path, change):
    with opened(tmp_path) as base:
        write(base, PAIRS)
        harm(tmp_path, b"key-0500")
        with pytest.raises(Corrupt):
            change(base)


def test_a_start_a_miss_and_a_small_checkpoint_read_few_pages(tmp_path, monkeypatch):
    with opened(tmp_path) as base:
        write(base, {b"%06d" % number: bytes(400) for number in range(20_000)})
    reads, pread, inodes = [], os.pread, {path.stat().st_ino for path in tmp_path.iterdir()}

    def counted(descriptor, size_bytes, offset):
        if os.fstat(descriptor).st_ino in inodes:  # other threads of this process may read their own files
            reads.append(size_bytes)
        return pread(descriptor, size_bytes, offset)

    monkeypatch.setattr(os, "pread", counted)
    with opened(tmp_path) as base:
        assert base.get(b"010000?") is None
        assert 0 < sum(reads) < 12 * 4096
        write(base, {b"010000": bytes(300)})
        assert sum(reads) < 60 * 4096 < base.usage.used_bytes / 30


@pytest.mark.slow
@pytest.mark.parametrize("seed", search(range(12), quick_count=1))
def test_a_sound_file_is_never_called_damaged(tmp_path, seed):
    """Long views and large removals give LMDB's lists of free pages their rarer forms."""
    rng, model, views = random.Random(seed), {}, []
    with opened(tmp_path) as base:
        for step in range(120 if seed else 15):
            bounds = sorted(rng.randbytes(1) for _ in range(2)) if rng.random() < 0.2 else (b"", b"")
            keys = [rng.randbytes(2) * rng.choice([1, 50]) for _ in range(rng.choice([1, 20, 1_500]))]
            keys += rng.choices([*model, *keys], k=len(keys))
            pairs = [
                (key, (size := rng.choice([None, 9, 9, 200, 3_000, 9_000])) and bytes([step]) * size) for key in keys
            ]
            model = {key: value for key, value in model.items() if not bounds[0] <= key < bounds[1]} | dict(pairs)
            write(base, pairs, bytes(rng.choice([1, 2_000, 9_000])), [Erasure(*bounds)])
            if rng.random() < 0.08:
                views.pop().close() if views else views.append(base.snapshot())
            with closing(PageFile(tmp_path)) as file:
                check_structure(file)
        assert dict(base.scan(b"", None)) == {key: value for key, value in model.items() if value}
    assert inspect_lmdb(tmp_path) is None


def test_an_image_notices_every_flipped_bit_every_lost_tail_and_its_loss():
    disk = MemoryDisk()
    write(DiskBase(disk, "state/x"), {b"key": b"value"})
    file = disk.open("state/x")
    data = file.read(0, 1_000)
    flipped = [(int.from_bytes(data) ^ 1 << bit).to_bytes(len(data)) for bit in range(8 * len(data))]
    for content in flipped + [data[:size] for size in range(len(data))]:
        file.truncate(0)
        file.write(0, content)
        with pytest.raises(Corrupt, match="state/x"):
            DiskBase(disk, "state/x")
    disk.remove("state/x")
    with pytest.raises(Corrupt, match="state/x: the image is missing"):
        DiskBase(disk, "state/x")
