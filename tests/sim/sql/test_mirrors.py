"""A mirror equals its database after every kind of change and failure, and fetches only what has changed."""

import asyncio
import random
from contextlib import closing

import apsw
import pytest

from quorate.client import Connection
from quorate.sql import mirrors
from quorate.sql.databases.store import cache_of, store_of
from tests.searches import search
from tests.sim.sql.test_databases import simulated

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

SERIES = "WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < {})"
TABLES = f"""CREATE TABLE a (id INTEGER PRIMARY KEY, body TEXT); CREATE INDEX by_body ON a (substr(body, 1, 9));
CREATE TABLE b (key TEXT PRIMARY KEY, rowid); CREATE TABLE c (key PRIMARY KEY, body) WITHOUT ROWID;
CREATE VIRTUAL TABLE words USING fts5 (body); CREATE VIEW v AS SELECT count(*) FROM a;
{SERIES.format(2000)} INSERT INTO a SELECT i * 3, printf('%200d', i) FROM s;"""
CHANGES = [
    "{series} REPLACE INTO a (id, body) SELECT {n} + i * 7 - 500, printf('%{size}d', i) FROM s",
    "INSERT INTO a (body) VALUES (printf('%{size}d', {n}))",
    "UPDATE a SET body = substr(body, 1, length(body) - 1) || ({n} % 10) WHERE length(body) > 5000",
    "UPDATE OR REPLACE a SET id = -id * 99 WHERE id BETWEEN {n} AND {n} + 50",
    "DELETE FROM a WHERE id BETWEEN {n} AND {n} + {size} / 3",
    "{series} REPLACE INTO b SELECT (i * {n}) % 90, printf('%{size}d', i) FROM s",
    "{series} REPLACE INTO c SELECT (i * {n}) % 30, printf('%{size}d', i) FROM s",
    "INSERT INTO words VALUES ('tea {n}')",
] * 3 + [
    "DELETE FROM b",
    "VACUUM",
    "ALTER TABLE a ADD c{n} DEFAULT {n}",
    "DROP TABLE t; CREATE TABLE t AS SELECT {n} AS n",
]


def content(sql):
    return [sorted(sql.execute(f"SELECT * FROM {name}")) for name in ("t", "a", "b", "c", "v", "words('tea')")]


def mirrored(path):
    """The module sqlite3 has another copy of SQLite, which would not see the locks of this process."""
    with closing(apsw.Connection(str(path))) as stock:
        assert stock.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return content(stock)


def updater(path):
    def update(sql):
        with closing(mirrors.Mirror(sql, path)) as one:
            one.update()

    return update


def script(text):
    return lambda sql: sql.executescript(text) and None


def follows_changes(sql, path, seed):
    rng = random.Random(seed)
    sql.executescript(
        f"PRAGMA page_size = {[512, 4096, 16384][seed % 3]}; PRAGMA auto_vacuum = {seed % 2}; VACUUM; {TABLES}"
    )
    with closing(mirrors.Mirror(sql, path)) as one:
        for _ in range(25):
            for text in rng.choices(CHANGES, k=rng.randint(1, 3)):
                size, series = rng.choice([1, 300, 3000, 9000]), SERIES.format(rng.randint(1, 20))
                sql.executescript(text.format(n=rng.randrange(6000), size=size, series=series))
            one.update()
            if mirrored(path) != content(sql):
                return False
    return True


@pytest.mark.parametrize("seed", search(range(18), quick_count=1))
@simulated
async def test_a_mirror_follows_any_change(bed, db, tmp_path, seed):
    assert await bed.in_thread(db, lambda sql: follows_changes(sql, tmp_path / "m", seed))


@simulated
async def test_a_mirror_that_ignores_overflow_pages_is_found(bed, db, tmp_path, monkeypatch):
    monkeypatch.setattr(mirrors, "overflow_pages", lambda *_: ())
    assert not await bed.in_thread(db, lambda sql: follows_changes(sql, tmp_path / "m", 0))


@simulated
async def test_a_new_process_fetches_only_the_changed_pages(bed, db, tmp_path, monkeypatch):
    def counted(own, args, *rest, send=Connection.request, **options):
        keys.extend(args[1:] if args[0] == b"MGET" else ())
        return send(own, args, *rest, **options)

    keys, path = [], tmp_path / "m"
    await bed.in_thread(db, script(TABLES))
    await bed.in_thread(db, updater(path))
    await bed.query(db, "UPDATE a SET body = replace(body, ' ', '-') WHERE id IN (30, 3000, 5700)")
    monkeypatch.setattr(Connection, "request", counted)
    async with bed.client() as other:
        await bed.in_thread(other, updater(path))
    assert 3 <= len(keys) <= 10, "of more than 100"
    assert mirrored(path) == await bed.in_thread(db, content)


@simulated
async def test_readers_see_whole_commits_while_versions_expire_and_the_leader_fails(bed, db, tmp_path, monkeypatch):
    async def disturb():
        await bed.query(db, "UPDATE a SET body = replace(body, '-', '+') WHERE id IN (3, 5700)")
        await store_of(db, "", "app").collector.collect(0)
        cache_of(other).__init__()
        bed.cluster.host_of(bed.cluster.leader()).crash()

    def copy_leaf(own, *arguments, original=mirrors.Mirror._copy_leaf):
        original(own, *arguments)
        leaves.append(arguments[1])
        if len(leaves) in (10, 40):
            assert mirrored(path) == before
        if len(leaves) == 10:
            raise MemoryError
        if len(leaves) == 20:
            asyncio.run_coroutine_threadsafe(disturb(), loop).result()

    leaves, path, loop = [], tmp_path / "m", asyncio.get_running_loop()
    await bed.in_thread(db, script(TABLES))
    await bed.in_thread(db, updater(path))
    before = mirrored(path)
    await bed.query(db, "UPDATE a SET body = replace(body, ' ', '-')")
    monkeypatch.setattr(mirrors.Mirror, "_copy_leaf", copy_leaf)
    async with bed.client() as other:
        with pytest.raises(MemoryError):
            await bed.in_thread(other, updater(path))
        assert mirrored(path) == before
        await bed.in_thread(other, updater(path))
    assert mirrored(path) == await bed.in_thread(db, content)
    assert len(leaves) == 10 + len(set(leaves)) + 1, "only the leaf that changed again was copied again"
