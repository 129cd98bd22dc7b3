"""Whatever part of a store has a damaged or lost state file, the store, the doctor and a snapshot name that file."""

import asyncio
import io
import os
import shutil

import pytest
from rich.console import Console

import quorate
from quorate.kernel.errors import Corrupt, QuorateError
from quorate.node import backups
from quorate.node.backups.node_files import save_node
from quorate.node.process.maintenance import examine

pytestmark = [pytest.mark.real, pytest.mark.slow]

KEYSPACES = {
    "ranges": {"placement": {"by": "range"}},
    "keyspace": {"replication": {"by": "leaderless", "replicas": 1, "read": 1, "write": 1}},
}
KEY = "account:0500"


def part_of(db, kind):
    return db if kind == "group" else db.ranges(kind) if kind == "ranges" else db.keyspace(kind)


@pytest.fixture(scope="module")
def sound(tmp_path_factory):
    async def fill():
        async with quorate.open(path, keyspaces=KEYSPACES) as db:
            await asyncio.gather(*(db.put(f"account:{number:04}", "100") for number in range(1_000)))
            for kind in KEYSPACES:
                await part_of(db, kind).put(KEY, "100")

    path = tmp_path_factory.mktemp("sound") / "store"
    asyncio.run(fill())
    return path


def flip_key(file):
    content = file.read_bytes()
    assert KEY.encode() in content
    with file.open("r+b") as target:
        target.write(content.replace(KEY.encode(), b"account:050p"))


HARMS = {
    "flipped": flip_key,
    "truncated": lambda file: os.truncate(file, file.stat().st_size - 4_096),
    "removed": lambda file: shutil.rmtree(file.parent),
}


@pytest.mark.parametrize("kind", ["group", *KEYSPACES])
@pytest.mark.parametrize("harm", HARMS)
def test_the_file_is_named(sound, tmp_path, caplog, kind, harm):
    async def read():
        async with quorate.open(path, keyspaces=KEYSPACES) as db:
            await part_of(db, kind).get(KEY)

    path = shutil.copytree(sound, tmp_path / "store")
    (file,) = path.glob(f"state/{kind}-*/data.mdb")
    HARMS[harm](file)
    if kind == "keyspace":  # once for each harm, because the doctor starts a process for each file
        assert not examine(path, Console(file=(text := io.StringIO())))
        assert str(file) in text.getvalue()
    with pytest.raises(Corrupt, match=str(file)):
        save_node(path, tmp_path / "snapshot")
    with pytest.raises(QuorateError) as raised:
        asyncio.run(read())
    assert str(file) in str(raised.value) + caplog.text


def test_a_backup_names_the_damage_that_it_meets_and_the_node_stops(sound, tmp_path, monkeypatch):
    async def main():
        async with quorate.open(path, keyspaces=KEYSPACES) as db:
            flip_key(file)
            with pytest.raises(QuorateError, match=str(file)):
                await backups.Archiver(db.executor, repository, print).create()
            assert str(file) in str(await asyncio.wait_for(db.node.failed, 30))

    monkeypatch.setattr("quorate.node.backups.source._RETRY_FOR", 600_000_000)
    path = shutil.copytree(sound, tmp_path / "store")
    repository = backups.Repository(backups.open_objects(str(tmp_path / "backups")))
    file = path / "state/group-1/data.mdb"
    asyncio.run(main())
