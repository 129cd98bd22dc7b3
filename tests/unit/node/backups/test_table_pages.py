"""The rows that `backup search` counts from pages are those that SQLite reports."""

import asyncio
import random

import apsw
import pytest

from quorate.node.backups import table_pages
from quorate.sqlbase.core import (
    BLOCK_BYTES,
    NO_TAG,
    BlockIndex,
    Changes,
    Head,
    Layout,
    NewVersion,
    find_block,
    page_name,
)
from tests.searches import search

pytestmark = pytest.mark.slow


class Versions(BlockIndex):
    layout = Layout("db")

    def __init__(self):
        self.head, self.keys, self.read_count = Head(), {}, 0

    def wall_ms(self):
        return 0

    def cached(self, head, number):
        return None

    def page(self, name):
        self.read_count += 1
        return self.keys[self.layout.page(name)]

    async def load(self, level, tags):
        return {n: bytes(2048) if tag == NO_TAG else self.page(page_name(level, n, tag)) for n, tag in tags.items()}

    def commit(self, engine):
        data, changes = engine.serialize("main"), Changes(self.head.size_bytes, self.head.header)
        changes.truncate(len(data))
        changes.header, changes.tag = data[:100], (self.head.sequence + 1).to_bytes(8)
        for at in range(0, len(data), BLOCK_BYTES):
            block = data[at : at + BLOCK_BYTES].ljust(BLOCK_BYTES, b"\0")
            if block != find_block(self.head, at // BLOCK_BYTES, self.page) or at >= self.head.size_bytes:
                changes.put(at // BLOCK_BYTES, block)
        version = NewVersion(self, self.head, changes)
        self.keys |= asyncio.run(version.build())
        self.head = version.head
        return table_pages.StoredFile(self.head, self.page)


@pytest.mark.parametrize("seed", search(range(96), quick_count=4))
def test_counts_equal_those_of_sqlite(seed, monkeypatch):
    rng, engine, versions = random.Random(seed), apsw.Connection(":memory:"), Versions()
    monkeypatch.setattr(table_pages, "_MEMORY_PAGE_COUNT_MAX", 50)
    engine.pragma("page_size", [4096, 512, 8192, 65536][seed // 2 % 4])
    engine.pragma("auto_vacuum", rng.randrange(2))
    engine.pragma("encoding", rng.choice(["utf-8", "utf-16le"]))
    ending = ', "a,b" DEFAULT 1, PRIMARY KEY ("a,b", id)) WITHOUT ROWID' if seed % 2 else " PRIMARY KEY)"
    engine.execute(f"CREATE TABLE other (v, id INTEGER PRIMARY KEY); CREATE TABLE tä (v, id INTEGER{ending}")
    history, old = table_pages.TableHistory("tä", versions.commit(engine)), {}
    for step in range(60):
        for _ in range(rng.randint(1, 2)):
            table, first = rng.choice(["tä", "tä", "other"]), rng.randrange(-200, 200)
            ids = range(first, first + rng.choice([1, 10, 200]))
            where = f"WHERE id BETWEEN {ids[0]} AND {ids[-1]}"
            if rng.random() < 0.4:
                rows = [("x" * rng.choice([5, 5, 90, 900, 9_000]), one) for one in ids]
                engine.executemany(f"REPLACE INTO {table} (v, id) VALUES (?, ?)", rows)
            else:
                update = f"UPDATE {table} SET v = substr(v, 1, length(v) - 1) || {step % 10} {where}"
                engine.execute(rng.choice([update, f"DELETE FROM {table} {where}"] * 4 + ["VACUUM", "DELETE FROM tä"]))
        new = dict(engine.execute("SELECT id, v FROM tä"))
        updated = [key for key in old if new.get(key, old[key]) != old[key]]
        rows = {"deleted": old.keys() - new, "updated": updated, "inserted": new.keys() - old}
        expected = ", ".join(f"{len(keys)} row {kind}" for kind, keys in rows.items() if keys)
        assert history.advance(versions.commit(engine)).replace("rows", "row") == expected, step
        old = new


def test_the_cost_follows_the_change():
    engine, versions = apsw.Connection(":memory:"), Versions()
    engine.execute("CREATE TABLE t (v)")
    engine.executemany("INSERT INTO t VALUES (?)", [["x" * 2_000]] * 2_000)
    history = table_pages.TableHistory("t", versions.commit(engine))
    engine.execute("UPDATE t SET v = upper(v) WHERE rowid = 7")
    file, versions.read_count = versions.commit(engine), 0
    assert history.advance(file) == "1 row updated"
    assert versions.read_count < 20
