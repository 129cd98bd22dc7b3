"""An embedded store becomes a cluster."""

import asyncio
import contextlib
import json

import pytest

import quorate
import quorate.sync
from quorate.api import Member
from quorate.base.runtime import free_address
from quorate.kernel.errors import ForeignData, UsageError
from quorate.node import backups
from quorate.node.backups.moving import move_store
from quorate.node.process.config_file import load_config
from quorate.node.process.running import serve_real

pytestmark = [pytest.mark.real, pytest.mark.slow]

RANGES = {"placement": {"by": "range"}}
KEYSPACES = {
    "people": {**RANGES, "indexes": {"city": {"field": "city"}}},
    "carts": {"replication": {"by": "leaderless"}},
    "moved": {**RANGES, "prefix": "m:", "move_in": True},
    "waiting": {**RANGES, "prefix": "w:", "move_in": True},
}
RESERVED = b"w:" + b"\xff" * 17


def content(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def move(source, target, **options):
    asyncio.run(move_store(source, target, print, node_count=1, first_port=free_address().port, **options))


async def fill(directory):
    async with quorate.open(directory, keyspaces=KEYSPACES) as db:
        await db.execute("MSET", "plain", 1, "m:a", 2, "w:a", 3, "w:deleted", 4)
        await db.ranges("people").put("ann", json.dumps({"city": "Bath"}))
        await db.keyspace("carts").put("ann", "tea")
        await db.queue("mail").put("hello")
        assert (await quorate.move_keys(db, "moved")).state == "done"
        await db.put(RESERVED, 1)
        assert (await quorate.move_keys(db, "waiting")).state == "failed"
        await db.execute("DEL", "w:deleted", RESERVED)


async def check(path):
    async with Member(await serve_real(load_config(path))) as db:
        await db.wait_until_ready(60)
        assert (await quorate.move_keys(db, "waiting")).state == "done"
        assert await db.execute("MGET", "plain", "m:a", "w:a", "w:deleted") == [b"1", b"2", b"3", None]
        assert [await db.ranges(name).get("a") for name in ("moved", "waiting")] == [b"2", b"3"]
        assert [key for key, _value in await db.ranges("people").find("city", "Bath")] == [b"ann"]
        assert await db.keyspace("carts").get("ann") == b"tea"
        received = asyncio.Queue()

        @db.queue("mail").worker()
        async def send(job):
            received.put_nowait(job.payload)

        assert await asyncio.wait_for(received.get(), 60) == "hello"


def test_all_keyspaces_arrive_after_an_interruption_and_the_store_stays_as_it_was(tmp_path, monkeypatch):
    source, target = tmp_path / "store", tmp_path / "cluster"
    asyncio.run(fill(source))
    before = content(source)
    with monkeypatch.context() as patch, contextlib.suppress(ZeroDivisionError):
        patch.setattr(backups, "Timeline", lambda _repository: 1 / 0)
        patch.setattr("shutil.rmtree", lambda *_args, **_options: None)  # as if it were killed
        move(source, target)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["cluster.unfinished", "store"]

    move(source, target)

    assert sorted(path.name for path in tmp_path.iterdir()) == ["cluster", "store"]
    assert content(source) == before
    asyncio.run(check(target / "node-1.toml"))
    with pytest.raises(UsageError, match="new or empty"):
        move(source, target)


def test_a_store_that_is_open_or_has_unknown_keyspaces_is_refused(tmp_path):
    source, target = tmp_path / "store", tmp_path / "cluster"
    with pytest.raises(UsageError, match="not the directory of an embedded store"):
        move(source, target)

    async def write():
        async with quorate.open(source, keyspaces={"people": RANGES}) as db:
            await db.ranges("people").put("ann", 1)
            with pytest.raises(ForeignData, match="in use"):
                await move_store(source, target, print)

    asyncio.run(write())
    (source / "routing.json").unlink()  # as an earlier release leaves it
    with pytest.raises(UsageError, match="--keyspaces"):
        move(source, target)
    with pytest.raises(quorate.QuorateError, match="1 key, such as 'ann'"):
        move(source, target, keyspaces={})
    assert [path.name for path in tmp_path.iterdir()] == ["store"]


def test_a_moved_sql_database_keeps_its_name_and_survives_a_flush():
    sql_module = pytest.importorskip("quorate.sql")
    keyspaces = {"tables": {**RANGES, "prefix": "quorate:sql:{shop}:", "move_in": True}}
    with (
        quorate.sync.open(":memory:", keyspaces=keyspaces) as db,
        contextlib.closing(sql_module.open(db, "shop")) as sql,
    ):
        sql.executescript("CREATE TABLE t (a); INSERT INTO t VALUES (randomblob(3000000))")
        assert quorate.sync.move_keys(db, "tables").state == "done"
        db.execute("FLUSHDB", "KEEPSERVICES")
        sql.executescript("INSERT INTO t SELECT randomblob(2000000)")
        assert sql.execute("SELECT length(a) FROM t").fetchall() == [(3_000_000,), (2_000_000,)]
        assert sql_module.names(db) == ["shop"]
        sql_module.drop(db, "shop")
        assert sql_module.names(db) == []


def test_move_in_cannot_be_added_to_a_keyspace_in_use_or_removed_before_the_move(tmp_path):
    def opened(**table):
        return quorate.sync.open(tmp_path, keyspaces={"used": {**RANGES, "prefix": "u:"}, "new": RANGES} | table)

    with quorate.sync.open(tmp_path, keyspaces={"used": {**RANGES, "prefix": "u:"}}) as db:
        db.execute("MSET", "u:a", 1, "w:a", 1, RESERVED, 1)
    with pytest.raises(quorate.ConfigError, match="already in use"):
        opened(used={**RANGES, "prefix": "u:", "move_in": True})
    with pytest.raises(quorate.ConfigError, match="add move_in = true"):
        opened(new={**RANGES, "prefix": "w:"})
    with opened(new=KEYSPACES["waiting"]) as db:
        assert quorate.sync.move_keys(db, "new").state == "failed"
        db.execute("DEL", "w:a", RESERVED)
    with pytest.raises(quorate.ConfigError, match="outdated copy"):
        opened(new={**RANGES, "prefix": "w:"})
    with opened(new=KEYSPACES["waiting"]) as db:
        assert quorate.sync.move_keys(db, "new", cancel=True).state == "cancelled"
    with opened(new={**RANGES, "prefix": "w:"}) as db:
        assert db.execute("MGET", "u:a", "w:a") == [b"1", None]
