"""The files of a base backup: written, checked against their manifest, continued, and copied to other nodes."""

import io
import json
import random
import struct
import tarfile
from types import SimpleNamespace

import google_crc32c
import pytest

from quorate.kernel.errors import Corrupt
from quorate.node.backups import Progress, Repository
from quorate.node.backups.allowance import Allowance
from quorate.node.backups.objects import Unreadable
from quorate.node.backups.postgresql import blocks
from quorate.node.backups.postgresql.copies import Original
from quorate.node.backups.postgresql.recovery import is_fault_of_machine
from quorate.node.backups.postgresql.unpacking import Unpacking, verify_base
from tests.sim.test_backups import Memory


class Flaky(Memory):
    def __init__(self):
        self.reads, self.lost = [], set()

    def read(self, name):
        if name in self.lost:
            raise OSError("the network is down")
        self.reads.append(name)
        return super().read(name)


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch):
    monkeypatch.setattr(blocks, "BLOCK_BYTES", 8_192)
    monkeypatch.setattr(blocks, "_LARGE_FILE_BYTES", 4_096)


def random_files(rng):
    sizes = [0, 1, 511, 512, 4_095, 8_192, 8_193, 30_000]
    files = {f"base/{number}": rng.randbytes(rng.choice(sizes)) for number in range(30)}
    return files | {"base/" + "long" * 40: rng.randbytes(20_000), "base/späť": b"x"}


def manifest_of(files):
    def checksum(data):
        return struct.pack("=I", google_crc32c.value(data)).hex()

    listed = [{"Path": name, "Size": len(data), "Checksum": checksum(data)} for name, data in files.items()]
    return {"backup_manifest": json.dumps({"Files": listed}).encode()}


def stored(files, tar_format=tarfile.GNU_FORMAT, others=()):
    stream, repository = io.BytesIO(), Repository(Flaky())
    with tarfile.open(fileobj=stream, mode="w", format=tar_format) as tar:
        tar.addfile(member("./base/", type=tarfile.DIRTYPE))
        for name, data in files.items():
            tar.addfile(member(name, size=len(data)), io.BytesIO(data))
        for other in others:
            tar.addfile(other)
    stream.seek(0)
    names, size_bytes = blocks.store_blocks(repository, 1, blocks.split_tar(stream), {})
    moment = SimpleNamespace(name="point" if "backup_manifest" in files else "")
    return repository, SimpleNamespace(blocks=names, size_bytes=size_bytes, moment=moment)


def member(name, **fields):
    info = tarfile.TarInfo(name)
    for field, value in fields.items():
        setattr(info, field, value)
    return info


def unpack(repository, base, directory):
    Unpacking(repository, base, directory / "data", directory / "journal").run(Allowance())
    return files_in(directory / "data")


def files_in(folder):
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@pytest.mark.parametrize("tar_format", [tarfile.GNU_FORMAT, tarfile.PAX_FORMAT])
def test_long_names_empty_files_and_hard_links_are_written(tmp_path, tar_format):
    files, long_name = random_files(random.Random(0)), "base/" + "long" * 40
    link = member("base/link", type=tarfile.LNKTYPE, linkname=long_name)
    assert unpack(*stored(files, tar_format, [link]), tmp_path) == files | {"base/link": files[long_name]}


@pytest.mark.parametrize("seed", range(5))
def test_each_attempt_fetches_only_the_blocks_after_the_last_written_one(tmp_path, seed):
    files = random_files(rng := random.Random(seed))
    repository, base = stored(files := files | manifest_of(files))
    names, done = [f"blocks/{name}" for name, _size in base.blocks], 0
    for cut in sorted(rng.sample(range(1, len(names)), 4)):
        repository.objects.lost = {names[cut], *names[:done]}
        with pytest.raises(Unreadable, match=names[cut]):
            unpack(repository, base, tmp_path)
        done = cut
    repository.objects.lost = set(names[:done])
    assert unpack(repository, base, tmp_path) == files


@pytest.mark.parametrize("seed", range(20))
def test_whatever_a_power_cut_has_lost_is_fetched_again(tmp_path, seed):
    repository, base = stored(files := random_files(rng := random.Random(seed)))
    unpack(repository, base, tmp_path)
    for path in rng.sample([tmp_path / "journal"] * 10 + sorted(tmp_path.glob("data/base/*")), 2):
        content = path.read_bytes() if path.exists() else b""
        offset = rng.randint(0, len(content))
        path.write_bytes(content[:offset] + rng.choice([b"", bytes(len(content) - offset)]))
        if rng.random() < 0.3:
            path.unlink()
    assert unpack(repository, base, tmp_path) == files
    repository.objects.reads.clear()
    assert (unpack(repository, base, tmp_path), repository.objects.reads) == (files, [])


@pytest.mark.parametrize("check", [unpack, lambda repository, base, _: verify_base(repository, base, Allowance())])
@pytest.mark.parametrize("fault", ["lost block", "swapped blocks", "no end", "other content", "lost file"])
def test_a_base_that_differs_from_its_manifest_is_refused_with_and_without_room(tmp_path, check, fault):
    files = {"base/large": random.Random(0).randbytes(40_000), "base/small": b"a"}
    saved = {"other content": files | {"base/small": b"b"}, "lost file": {"base/small": b"a"}}.get(fault, files)
    repository, base = stored(saved | manifest_of(files))
    if fault == "lost block":
        del base.blocks[2]
    elif fault == "swapped blocks":
        base.blocks[2:4] = reversed(base.blocks[2:4])
    elif fault == "no end":
        del base.blocks[3:]
    with pytest.raises(Corrupt):
        check(repository, base, tmp_path)


@pytest.mark.parametrize(
    "other", [member("../outside"), member("base/link", type=tarfile.SYMTYPE, linkname="..")], ids=["parent", "link"]
)
def test_nothing_is_written_outside_of_the_folder(tmp_path, other):
    with pytest.raises(Corrupt):
        unpack(*stored({}, others=[other]), tmp_path)
    assert not (tmp_path / "outside").exists()


def test_a_second_copy_brings_every_change_and_leaves_the_other_files_alone(tmp_path):
    data, copy = tmp_path / "data", tmp_path / "copy"
    for name in ("kept", "changed", "removed", "dropped/file"):
        (data / name).parent.mkdir(exist_ok=True)
        (data / name).write_bytes(b"old")
    original = Original(data)
    original.copy_to(copy, Progress())
    copied_ns = (copy / "kept").stat().st_ctime_ns
    (data / "changed").write_bytes(b"new")
    (data / "removed").rename(data / "renamed")
    (data / "dropped").rename(data / "created")
    original.copy_to(copy, Progress())
    assert (files_in(copy), (copy / "kept").stat().st_ctime_ns) == (files_in(data), copied_ns)
    assert not (copy / "dropped").exists()


@pytest.mark.parametrize(
    ("words", "is_of_machine"),
    [
        ('FATAL:  could not extend file "base/5/16387": wrote only 4096 of 8192 bytes at block 4109', True),
        ('FATAL:  could not write block 7 in file "base/5/16387": wrote only 4096 of 8192 bytes', True),
        ("PANIC:  could not locate a valid checkpoint record", False),
    ],
)
def test_a_server_that_ends_on_a_full_disk_says_nothing_about_the_backup(words, is_of_machine):
    """Damage discards a restore, and makes the next backup a full one."""
    assert is_fault_of_machine(words) == is_of_machine
