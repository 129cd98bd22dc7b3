"""A store with moved keys and joint commits keeps opening, and so do its snapshot (format 2) and its backup with a cut.

`python -m tests.releases.test_growing DIRECTORY` writes them, and packs them.
"""

import shutil
import sys
from pathlib import Path

import pytest

import quorate.sync
from quorate.cli import backup
from tests.releases.trees import HERE
from tests.unit.node.backups.test_embedded_backups import run

KEYSPACES = {"shop": {"placement": {"by": "range", "split_at": ["m"]}, "prefix": "s:", "move_in": True}}


def write(home):
    with quorate.sync.open(home / "store") as db:
        db.put("s:moved", "before")
        db.execute("RPUSH", "s:list", *range(1_000))
        db.execute("PFADD", "visitors", "a", "b")
    with quorate.sync.open(home / "store", keyspaces=KEYSPACES) as db:
        assert quorate.sync.move_keys(db, "shop").state == "done"
        with db.transaction() as tx:
            tx.put("s:order", "paid")
            db.queue("mail").put_in(tx, "receipt")
        quorate.sync.create_backup(db, home / "repository")
    run(backup.app, "pack", home / "store", home / "snapshot")


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.parametrize("source", ["store", "repository", "snapshot"])
def test_data_of_a_grown_store_opens(tmp_path, source):
    shutil.unpack_archive(HERE / "growing-3.tar.xz", tmp_path, filter="data")
    directory = tmp_path / "store"
    if source == "snapshot":
        assert b"quorate snapshot 2" in (tmp_path / "snapshot").read_bytes()
        run(backup.app, "create", tmp_path / (source := "stopped"), "--from", tmp_path / "snapshot")
    if source != "store":
        run(backup.app, "restore", tmp_path / source, "--embedded", "--dir", directory := tmp_path / "new")
    with quorate.sync.open(directory, keyspaces=KEYSPACES) as db:
        assert db.ranges("shop").get_many(["moved", "order"]) == [b"before", b"paid"]
        assert db.execute("LRANGE", "s:list", 0, -1) == [b"%d" % number for number in range(1_000)]
        assert db.queue("mail").counts().ready == 1
        assert [db.execute("PFADD", "visitors", "a"), db.execute("PFCOUNT", "visitors")] == [0, 2]
        with db.transaction() as tx:
            tx.put("s:order", "sent")
            tx.put("plain", "too")
        assert db.get_many(["s:order", "plain"]) == [b"sent", b"too"]


if __name__ == "__main__":
    write(Path(sys.argv[1]))
    shutil.make_archive(str(HERE / "growing-3"), "xztar", sys.argv[1])
