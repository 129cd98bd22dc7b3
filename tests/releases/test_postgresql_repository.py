"""Repositories of formats 4 and 5 stay readable, and earlier releases neither restore, continue nor prune them.

Each fixture has a plain and an encrypted repository. That of format 4 is from the helpers of
`test_postgresql_archive.py`. That of format 5 is from `Writer.fill("NssNs")` of `test_continuous_archive.py`.
"""

import os
import subprocess
import sys
import tarfile

import pytest

import quorate.sync
from quorate.base.runtime.encryption import KeyRing
from quorate.node.backups import Repository, Timeline, open_objects
from quorate.node.backups.postgresql.blocks import read_blocks, reusable_blocks, store_blocks
from quorate.node.backups.pruning import remove_before
from quorate.node.backups.repository import MAGIC
from tests.releases.trees import FIFTH, HERE, SIXTH, environment_of, run_python, source_tree
from tests.sim.test_backups import Memory
from tests.unit.node.backups.test_continuous_archive import Writer, restored
from tests.unit.node.backups.test_postgresql_archive import DAY_US, add_backup, moment_at, wal_of

pytestmark = pytest.mark.real


@pytest.mark.parametrize("name", ["plain", "encrypted"])
def test_format_4_is_read(tmp_path, name):
    with tarfile.open(HERE / "repository-4.tar.xz") as tar:
        tar.extractall(tmp_path, filter="data")
    keys = KeyRing(tmp_path / "key" if name == "encrypted" else None)
    timeline = Timeline(Repository(open_objects(str(tmp_path / name)), keys))
    point = timeline.with_postgresql(timeline.latest())
    assert point.moment == moment_at(120, time_us=DAY_US + 1, index=10)
    assert list(read_blocks(timeline.repository, point.backup.postgresql.blocks)) == [b"base 1"]
    assert wal_of(timeline.repository, point.backup, point.moment) == [(100, b"\2" * 10), (110, b"\2" * 10)]


@pytest.mark.parametrize("name", ["plain", "encrypted"])
def test_format_5_is_read_and_pruned(tmp_path, name):
    with tarfile.open(HERE / "repository-5.tar.xz") as tar:
        tar.extractall(tmp_path, filter="data")
    repository = Repository(open_objects(str(tmp_path / name)), KeyRing(tmp_path / "key" if name != "plain" else None))
    moments = Writer(Repository(Memory())).fill("NssNs").moments[:-1]
    assert [restored(repository, moment) for moment in moments] == [1, 1, 2, 2, 2, 3, 3, 3, 4, 4, 4, 5, 5]
    newest = next(repository.newest_first())
    blocks, _size = store_blocks(repository, 6, [b"never changes"], reusable_blocks(repository, newest))
    assert blocks == newest.postgresql.blocks[:1], "the same content still gets the same name"
    assert remove_before(repository, 3) == 2
    assert [restored(repository, moment) for moment in moments[5:]] == [3, 3, 3, 4, 4, 4, 5, 5]
    assert list(Timeline(repository).problems()) == []


def contents(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@pytest.mark.slow
def test_release_0_4_0_reads_a_repository_without_postgresql_and_leaves_one_with_it_alone(tmp_path):
    place, tree = tmp_path / "backups", source_tree(FIFTH)
    with quorate.sync.open(tmp_path / "data") as db:
        db.put("k", 1)
        for _ in range(2):
            quorate.sync.create_backup(db, place)
    assert {data[: len(MAGIC)] for data in contents(place).values()} == {MAGIC}
    assert b"backup 2 of" in run_python(tree, "-m", "quorate", "backup", "list", place)
    # That release cannot open a store of this one, so it continues a repository of its own.
    place = tmp_path / "own-backups"
    create = f"import quorate.sync as q\nwith q.open('{tmp_path}/own') as db: q.create_backup(db, '{place}', keep='0s')"
    for _ in range(2):
        run_python(tree, "-c", create.replace("'0s'", "'7d'"))
    add_backup(Repository(open_objects(str(place))), 3, day=30_000)
    before = contents(place)
    for arguments, cause in (
        (["-m", "quorate", "backup", "restore", place, "--dir", tmp_path / "out"], "written by a newer version"),
        (["-m", "quorate", "backup", "prune", place, "--keep", "0s"], "written by a newer version"),
        (["-c", create], "of_format_4_which_needs_version_0_5"),
    ):
        env = os.environ | environment_of(tree)
        done = subprocess.run([sys.executable, *arguments], env=env, capture_output=True, text=True, check=False)
        assert done.returncode
        assert cause in " ".join(done.stderr.split())
    assert before.items() <= contents(place).items()
    assert sorted(os.listdir(place / "backups")) == ["1", "2", "3"]


@pytest.mark.slow
def test_release_0_5_0_prunes_what_this_one_has_written_only_until_the_upgrade_is_finalized(tmp_path):
    def run(*arguments):
        command = [sys.executable, "-m", "quorate", "backup", *arguments]
        env = os.environ | environment_of(source_tree(SIXTH))
        return subprocess.run(command, env=env, capture_output=True, text=True, check=False)

    writer = Writer(Repository(open_objects(str(tmp_path))), cluster_format=5).fill("NNN")
    assert run("verify", tmp_path).returncode == 0
    assert "backups removed: 2" in run("prune", tmp_path, "--keep", "0s").stdout
    assert restored(writer.repository, writer.moments[-2]) == 3
    writer.fill("N")
    writer.finalize()
    for kinds in ("", "sNs"):
        writer.fill(kinds)
        before = contents(tmp_path)
        assert run("prune", tmp_path, "--keep", "0s").returncode == 2
        assert contents(tmp_path) == before
