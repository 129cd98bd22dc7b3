"""A node acknowledges nothing once a restart would no longer find its files."""

import asyncio
import os
import shutil

import pytest

import quorate
from quorate.node.doors.http.health import probe

pytestmark = [pytest.mark.real, pytest.mark.slow]


def replace_by_copy(path):
    path.rename(old := path.with_name("old"))
    (shutil.copytree if old.is_dir() else shutil.copy)(old, path)


HARMS = {
    "deleted directory": ("data", shutil.rmtree),
    "moved directory": ("data", lambda path: path.rename(path.with_name("moved"))),
    "replaced directory": ("data", replace_by_copy),
    "deleted log": ("data/log/0*", os.unlink),
    "emptied log": ("data/log/0*", lambda path: path.write_bytes(b"")),
    "deleted state": ("data/state/group-1/data.mdb", os.unlink),
    "replaced state of ranges": ("data/state/ranges-*/data.mdb", replace_by_copy),
}


@pytest.mark.parametrize("harm", HARMS)
def test_an_embedded_node_stops_and_says_why(tmp_path, harm):
    pattern, do = HARMS[harm]

    async def main():
        async with quorate.open(tmp_path / "data", keyspaces={"shop": {"placement": {"by": "range"}}}) as db:
            await db.put("a", 1)
            do(max(tmp_path.glob(pattern)))
            await asyncio.wait_for(asyncio.shield(db.node.failed), 10)
            with pytest.raises(quorate.Unreachable, match="deleted, moved or replaced"):
                await db.put("a", 2)
            assert probe("/live", db.node.info())[0] == 503

    asyncio.run(main())


def test_an_application_may_change_its_working_directory(tmp_path, monkeypatch):
    async def main():
        monkeypatch.chdir(tmp_path)
        async with quorate.open("data") as db:
            monkeypatch.chdir("data")
            db.node.on_look.append((looked := asyncio.Event()).set)
            await looked.wait()
            await db.put("a", 1)
            assert db.node.info().counters["background_failures"] == 0

    asyncio.run(main())
