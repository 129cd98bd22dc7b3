"""The stores, clusters, backups and files that the releases wrote hold data of every kind; all of it is read."""

import asyncio
import io
import shutil
import tarfile

import pytest
from rich.console import Console

import quorate
from quorate.base.runtime import read_formats
from quorate.kernel import FORMAT
from quorate.node.backups.backup import restore_snapshot
from quorate.postgresql.programs import Programs
from tests.releases.stored import free_hundred, toml
from tests.releases.trees import FIFTH, FIRST, FOURTH, HERE, ROOT, SECOND, SIXTH, THIRD, run_python, source_tree

pytestmark = [pytest.mark.real, pytest.mark.slow]

SEVENTH = "f1fe693"

OLD_PROGRAM = """
import os, sys, quorate.sync
with quorate.sync.open(sys.argv[1]) as db:
    db.put("logged", "kept")
    os._exit(0)
"""


def test_all_data_of_the_second_release_is_read(tmp_path):
    shutil.unpack_archive(HERE / f"stored-{SECOND}.tar.xz", tmp_path, filter="data")
    output = run_python(ROOT, HERE / "stored.py", "verify", tmp_path / f"stored-{SECOND}", f"--port={free_hundred()}")
    assert output.decode().splitlines() == ["430 checks passed, 0 failed"]


@pytest.mark.parametrize(
    ("source", "check_count"),
    [
        ("embedded", 513),
        ("cluster", 547),
        ("backup", 569),
        ("snapshots", 521),
        ("lines", 126),
        pytest.param("finalized", 547, marks=pytest.mark.long),
    ],
)
def test_all_data_of_the_third_release_is_read(source, check_count, tmp_path):
    for name in ("stored", "files"):
        shutil.unpack_archive(HERE / f"{name}-{THIRD}.tar.xz", tmp_path, filter="data")
    directory = tmp_path / f"stored-{THIRD}"
    output = run_python(ROOT, "-m", "tests.releases.third.sources", "verify", directory, source, cwd=ROOT)
    assert output.decode().splitlines() == [f"{check_count} checks passed, 0 failed"]
    shutil.rmtree(directory)  # hundreds of megabytes


@pytest.mark.parametrize(("source", "check_count"), [("embedded", 513), ("cluster", 547)])
def test_all_kinds_of_data_of_the_third_release_are_replayed_from_its_log(source, check_count, tmp_path):
    """In its other fixture, a checkpoint has overtaken most of the phase "log"."""
    shutil.unpack_archive(HERE / f"logged-{THIRD}.tar.xz", tmp_path, filter="data")
    directory = tmp_path / f"logged-{THIRD}"
    output = run_python(ROOT, "-m", "tests.releases.third.sources", "verify", directory, source, cwd=ROOT)
    assert output.decode().splitlines() == [f"{check_count} checks passed, 0 failed"]
    shutil.rmtree(directory)


@pytest.mark.parametrize(("source", "check_count"), [("embedded", 911), ("cluster", 1244), ("restored", 1246)])
def test_all_data_of_the_fourth_release_is_read(source, check_count, tmp_path):
    shutil.unpack_archive(HERE / f"stored-{FOURTH}.tar.xz", tmp_path, filter="data")
    directory = tmp_path / f"stored-{FOURTH}"
    output = run_python(ROOT, "-m", "tests.releases.fourth.sources", "verify", directory, source, cwd=ROOT)
    assert output.decode().splitlines() == [f"{check_count} checks passed, 0 failed"]
    shutil.rmtree(directory)


@pytest.mark.parametrize(("source", "check_count"), [("embedded", 115), ("cluster", 346), ("restored", 204)])
def test_all_data_of_the_fifth_release_is_read(source, check_count, tmp_path):
    """Its cluster has open tickets and half-done runs beside PostgreSQL, which today's workers must finish."""
    if source == "cluster":
        Programs()
    shutil.unpack_archive(HERE / f"stored-{FIFTH}.tar.xz", tmp_path, filter="data")
    directory = tmp_path / f"stored-{FIFTH}"
    output = run_python(ROOT, "-m", "tests.releases.fifth.sources", "verify", directory, source, cwd=ROOT)
    assert output.decode().splitlines() == [f"{check_count} checks passed, 0 failed"]
    shutil.rmtree(directory)


@pytest.mark.parametrize(("place", "check_count"), [("opened", 20), ("earlier", 15), ("latest", 15), ("cluster", 26)])
def test_all_data_of_the_sixth_release_is_read(place, check_count, tmp_path):
    """Three nodes with PostgreSQL, and their backups."""
    Programs()
    shutil.unpack_archive(HERE / f"stored-{SIXTH}.tar.xz", tmp_path, filter="tar")
    directory = tmp_path / f"stored-{SIXTH}"
    output = run_python(ROOT, "-m", "tests.releases.sixth.sources", "verify", directory, place, cwd=ROOT)
    assert output.decode().splitlines() == [f"{check_count} checks passed, 0 failed"]
    shutil.rmtree(directory)


@pytest.mark.parametrize(
    ("place", "check_count"),
    [("opened", 16), ("earlier", 5), ("cluster", 24), ("latest", 14), ("replaced", 7), ("races", 2)],
)
def test_all_data_of_the_seventh_release_is_read(place, check_count, tmp_path):
    """An open move, an interrupted restore, Celery's half-done work, a replaced cluster, and the finder's files."""
    Programs()
    shutil.unpack_archive(HERE / f"stored-{SEVENTH}.tar.xz", tmp_path, filter="tar")
    directory = tmp_path / f"stored-{SEVENTH}"
    output = run_python(ROOT, "-m", "tests.releases.seventh.sources", "verify", directory, place, cwd=ROOT)
    assert output.decode().splitlines() == [f"{check_count} checks passed, 0 failed"]
    shutil.rmtree(directory)


@pytest.mark.parametrize(
    ("name", "place", "word"),
    [
        (f"stored-{FIRST}", "embedded", b"log:"),
        (f"stored-{FIRST}", "cluster", b"after-2:"),
        (f"stored-{SECOND}", "embedded", b"log:text"),
        (f"stored-{SECOND}", "cluster", b"log:text"),
        (f"logged-{THIRD}", "embedded", b"{log-dropped}"),
        (f"logged-{THIRD}", "cluster", b"{log-dropped}"),
        (f"stored-{FOURTH}", "embedded", b"raw-log"),
        (f"stored-{FOURTH}", "cluster", b"raw-log"),
        (f"stored-{FIFTH}", "embedded", b"typed-log"),
        (f"stored-{FIFTH}", "cluster", b"typed-log"),
    ],
)
def test_a_fixture_has_writes_that_only_its_log_holds(name, place, word):
    """Each word is from an early write of the last phase. A state file that lacks it also lacks all later ones."""
    with tarfile.open(HERE / f"{name}.tar.xz") as archive:
        files = (one for one in archive if f"/{place}/" in one.name and one.name.endswith((".wal", ".mdb")))
        holders = {one.name.rpartition(".")[2] for one in files if word in archive.extractfile(one).read()}
    assert holders == {"wal"}


@pytest.mark.parametrize(("commit", "old_format"), [(SECOND, 2), (THIRD, 3), (FOURTH, 4), (FIFTH, 5), (SIXTH, 5)])
def test_a_store_of_a_release_and_its_snapshot_get_the_newest_format(commit, old_format, tmp_path):
    async def require_newest(directory):
        async with quorate.open(directory) as db:
            assert (await db.get("logged"), db.node.formats.current) == (b"kept", FORMAT)
        assert read_formats(directory)[1] == FORMAT

    tree, old, new = source_tree(commit), tmp_path / "old", tmp_path / "new"
    run_python(tree, "-c", OLD_PROGRAM, old)
    run_python(tree, "-m", "quorate", "snapshot", "save", old, tmp_path / "snapshot")
    assert read_formats(old) == (old_format, old_format)
    settings = {"node": 1, "cluster": "embedded", "data": str(new), "peers": {1: "127.0.0.1:1"}}
    (tmp_path / "new.toml").write_text("".join(f"{key} = {toml(value)}\n" for key, value in settings.items()))
    restore_snapshot([tmp_path / "snapshot"], [tmp_path / "new.toml"], Console(file=io.StringIO()))
    for directory in (old, new):
        asyncio.run(require_newest(directory))
