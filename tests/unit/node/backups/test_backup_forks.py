"""Copies of a store write to the repository of their original, and no restore mixes them."""

import asyncio
import shutil
from contextlib import closing
from pathlib import Path

import pytest

import quorate
import quorate.sync
from quorate.base.runtime.encryption import add_key
from quorate.cli import backup
from quorate.cli.backup_options import open_for_writing, open_repository
from quorate.kernel.errors import UsageError
from quorate.node import backups
from quorate.node.backups.histories import Standing
from quorate.node.storage import MemoryBase
from quorate.node.store import Command
from tests.unit.node.backups.test_embedded_backups import run

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.fixture(autouse=True)
def original_and_copy(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write("live", "first")
    shutil.copytree("live", "copy")


def write(directory, name, **options):
    with quorate.sync.open(directory) as db:
        db.put(name, "1")
        return quorate.sync.create_backup(db, "repository", **options)


def swap():
    for old, new in (("live", "aside"), ("copy", "live"), ("aside", "copy")):
        Path(old).rename(new)


def restored(location="repository"):
    timeline = backups.Timeline(open_repository(location, ""))
    point = timeline.latest()
    state = asyncio.run(timeline.load_group(point, point.backup.images[0], MemoryBase()))
    return {key.decode() for key in state.query(Command(0, [b"KEYS", b"*"]), 0)}


def standings():
    return [one.standing for one in backups.Histories(open_for_writing("repository", "")).read().histories]


async def detach(directory):
    async with quorate.open(directory) as db:
        with closing(backups.Source(db.executor)) as source:
            await backups.Ownership(open_for_writing("repository", ""), print).detach(source, is_forced=False)


def test_a_copy_neither_prunes_nor_locks_out_its_original(capsys):
    add_key(Path("key"))
    for name in ("trial", "another"):
        write("copy", name, keep="0s", key="key")
    assert restored() == {"first"}
    assert "history 2 (fork; node 1" in capsys.readouterr().err
    assert write("live", "order") == 2
    assert restored() == {"first", "order"}


def test_the_operator_chooses_between_two_at_the_same_place():
    for name in ("trial", "order", "trial 2", "order 2"):
        swap()
        write("live", name)
    with pytest.raises(UsageError, match="cannot be told apart"):
        restored()
    assert restored("repository/histories/1") == {"first", "trial", "trial 2"}
    with pytest.raises(UsageError, match="no history 3"):
        run(backup.app, "owner", "repository", "--choose", 3)
    assert "history 2 (owner" in run(backup.app, "owner", "repository", "--choose", 2)
    assert standings() == [Standing.CLOSED, Standing.OWNER]
    swap()
    write("live", "trial 3")
    assert standings() == [Standing.FORK, Standing.OWNER]
    assert restored() == {"first", "order", "order 2"}


def test_a_moved_directory_stays_the_owner():
    Path("live").rename("moved")
    assert write("moved", "order") == 2
    assert (standings(), restored()) == ([Standing.OWNER], {"first", "order"})


def test_a_copy_that_was_taken_for_a_move_does_not_stay_the_owner():
    Path("live").rename("unmounted")
    write("copy", "trial")
    Path("unmounted").rename("live")
    write("live", "order")
    assert standings() == [Standing.OWNER, Standing.RIVAL]
    assert restored("repository/histories/2") == {"first", "order"}


def test_only_a_copy_is_detached():
    write("copy", "trial")
    with pytest.raises(UsageError, match="may be the owner"):
        asyncio.run(detach("live"))
    asyncio.run(detach("copy"))
    assert standings() == [Standing.OWNER, Standing.CLOSED]
    with pytest.raises(UsageError, match="needs a new repository"):
        write("copy", "later")
    with quorate.sync.open("copy") as db:
        quorate.sync.create_backup(db, "own")
    assert restored("own") == {"first", "trial", "later"}


def test_a_damaged_record_stops_no_backup_and_no_owner_is_guessed():
    Path("repository/writers/1").write_bytes(b"damaged")
    assert restored() == {"first"}
    assert write("live", "order") == 2
    write("copy", "trial")
    Path("repository/writers/3").write_bytes(b"damaged")
    with pytest.raises(UsageError, match="writers/3, which names the owner"):
        restored()
    write("copy", "trial 2")
    assert restored() == {"first", "order"}


@pytest.mark.parametrize("is_alike", [False, True])
def test_two_running_clusters_archive_their_logs_apart(is_alike):
    async def archive(archiver):
        archiver.hurry((done := asyncio.Event()).set)
        while not done.is_set():
            await asyncio.sleep(0.05)
            archiver.hurry(done.set)

    async def main():
        async with quorate.open("live") as live, quorate.open("copy") as copy, asyncio.TaskGroup() as group:
            if is_alike:
                copy.node.members.data_path = live.node.members.data_path
            archivers, tasks = {}, []
            for count in range(3):
                for name, db in (("trial", copy), ("order", live)):
                    if name not in archivers:
                        archivers[name] = backups.Archiver(db.executor, open_for_writing("repository", ""), print)
                        tasks.append(group.create_task(archivers[name].follow(lambda last: last + 3_600, 0.1)))
                    await db.put(f"{name} {count}", "1")
                    await archive(archivers[name])
            for task in tasks:
                task.cancel()
            return [db.node.info().counters["backup_is_forked"] for db in (live, copy)]

    assert asyncio.run(asyncio.wait_for(main(), 120)) == [1, 1]
    for number, name in enumerate(("trial", "order") if is_alike else ("order", "trial"), 1):
        assert restored(f"repository/histories/{number}") == {"first", f"{name} 0", f"{name} 1", f"{name} 2"}


def test_the_repository_of_a_planned_restore_leads_to_the_old_one_while_it_is_empty():
    assert "still empty" in run(backup.app, "restore", "repository/restored", "--embedded", "--dir", "back")
    with pytest.raises(UsageError, match="no backups"):
        run(backup.app, "prune", "repository/restored", "--keep", "0s")
    with quorate.sync.open("back") as db:
        assert db.get("first") == b"1"
        quorate.sync.create_backup(db, "repository/restored")
    assert "warning" not in run(backup.app, "list", "repository/restored")
