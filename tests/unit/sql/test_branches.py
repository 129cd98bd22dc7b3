"""Changes of the schema and very large writes, beside the writers of other tables."""

import random
import sqlite3

import pytest

import quorate.sql
from quorate.sql.concurrent import commits, staging
from quorate.sql.databases import keys
from quorate.sqlbase.core import layout
from tests.unit.sql.test_row_locks import db, site  # noqa: F401  (fixtures)

# ruff: noqa: F811
FILL = """CREATE TABLE big (id INTEGER PRIMARY KEY AUTOINCREMENT, text, t REFERENCES t);
    CREATE TABLE other (id INTEGER PRIMARY KEY AUTOINCREMENT, text UNIQUE);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 700)
    INSERT INTO big (text, t) SELECT printf('%0600d', i * 7919 % 1000), 1 FROM n"""
WORKS = {
    "index": ["CREATE INDEX i ON big (text)"],
    "update": ["UPDATE big SET text = text || id"],
    "delete": ["DELETE FROM big"],
    "drop": ["DROP TABLE big"],
    "undone": ["CREATE INDEX i ON big (t)", "SAVEPOINT s", "DROP TABLE big", "SELECT * FROM other", "ROLLBACK TO s"],
    "rebuild": [
        "UPDATE t SET n = 0 WHERE id = 2",
        "CREATE TABLE new (id INTEGER PRIMARY KEY AUTOINCREMENT, text, t REFERENCES t, extra)",
        "INSERT INTO new SELECT *, 0 FROM big",
        "UPDATE new SET extra = (SELECT count(*) FROM other)",
        "DROP TABLE big",
        "ALTER TABLE new RENAME TO big",
    ],
}


def content(sql):
    tables = sql.execute("SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite%'").fetchall()
    return {name: sql.execute(f"SELECT * FROM {name} ORDER BY 1").fetchall() for (name,) in tables}


def assert_no_page_is_missing_or_left(sql):
    async def check():
        await store.collector.collect(0)
        pages, head = store.pages, await store.pages.read_head()
        needed = {pages.layout.head}
        for level in range(3):
            tags = await pages.tags(head, level, range(-(-layout.block_count(head.size_bytes) // 256**level)))
            needed |= {pages.layout.page(layout.page_name(level, *one)) for one in tags.items() if any(one[1])}
        start, end = keys.span_of(pages.layout.prefix)
        stored = set()
        while rows := await pages.keys.scan(start, end, 200):
            stored, start = stored | {key for key, _ in rows}, rows[-1][0] + b"\0"
        assert stored == needed

    store = sql._file.session.store
    sql._file.session.runner.run(check())


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 12))])
@pytest.mark.parametrize("work", WORKS)
def test_others_commit_during_long_work_and_its_upload(site, monkeypatch, work, seed, request):
    site.plain.executescript(f"PRAGMA auto_vacuum = {seed % 2}; VACUUM; {FILL}")
    site.plain.backup(model := sqlite3.connect(":memory:", check_same_thread=False))
    request.addfinalizer(model.close)
    rng, other, queue = random.Random(seed), site.open(timeout=0), site.db.queue(site.name)

    def write_others():
        for _ in range(5):
            size = rng.choice([10, 10, 3_000, 40_000])
            text = f"INSERT INTO other (text) VALUES (printf('%0{size}d', {rng.getrandbits(60)}))"
            text = rng.choice([text, text, f"DELETE FROM other WHERE id % 3 = {rng.randrange(3)}"])
            with other:
                assert other.execute(text).rowcount == model.execute(text).rowcount
                if rng.random() < 0.3:
                    queue.put_in(other, 1)

    write_others()
    begin = staging.StagedPages.__init__
    monkeypatch.setattr(staging.StagedPages, "__init__", lambda *args: (begin(*args), write_others())[0])
    monkeypatch.setattr(commits, "BRANCH_ROW_COUNT", 600)
    (waiting := site.begin()).execute("INSERT INTO child (t) VALUES (3)")
    one = site.begin()
    for text in WORKS[work]:
        one.execute(text)
        if work != "undone":
            model.execute(text)
        write_others()
    one.commit()
    waiting.commit()
    model.execute("INSERT INTO child (t) VALUES (3)")
    write_others()
    assert content(site.plain) == content(model)
    assert_no_page_is_missing_or_left(site.plain)


@pytest.mark.parametrize(
    ("change", "write"),
    [
        ("CREATE UNIQUE INDEX i ON t (n)", "INSERT INTO t (n) VALUES (10)"),
        ("CREATE TABLE u (t REFERENCES t (name)); INSERT INTO u VALUES ('a')", "UPDATE t SET name = 'x' WHERE id = 1"),
        ("CREATE TABLE u (x); DELETE FROM t", "INSERT INTO child (t) VALUES (1)"),
        ("CREATE TRIGGER no BEFORE DELETE ON t BEGIN SELECT RAISE(ABORT, 'no');END", "DELETE FROM t WHERE id = 1"),
    ],
)
def test_a_writer_that_a_change_concerns_waits_and_then_obeys_it(site, change, write):
    one = site.begin()
    for text in change.split("; "):
        one.execute(text)
    later = site.waiting(site.begin(), write)
    one.commit()
    assert isinstance(later.exception(), sqlite3.IntegrityError)


def test_an_index_waits_for_a_large_update_of_its_table(site, monkeypatch):
    site.plain.executescript(FILL)
    monkeypatch.setattr(commits, "BRANCH_ROW_COUNT", 600)
    (one := site.begin()).execute("UPDATE big SET text = id")
    index = site.waiting(site.open(), "CREATE INDEX i ON big (text)")
    one.commit()
    index.result()
    assert site.column("SELECT id FROM big INDEXED BY i WHERE text = 5") == [5]


def test_a_change_of_the_schema_commits_with_a_transaction_of_the_store(site):
    site.plain.executescript(FILL)
    with site.db.transaction() as tx:
        quorate.sql.open(tx, site.name, isolation="read committed").execute("CREATE INDEX i ON big (text)")
        site.plain.execute("INSERT INTO other (text) VALUES ('kept')")
    assert site.column("SELECT text FROM other") == ["kept"]
    assert site.column("SELECT count(text) FROM big INDEXED BY i") == [700]


@pytest.mark.parametrize(
    "copy",
    [
        "CREATE TABLE new (id INTEGER PRIMARY KEY, t INT REFERENCES t); INSERT INTO new SELECT id, t FROM child",
        "CREATE TABLE new (id INTEGER PRIMARY KEY, t INT); INSERT INTO new SELECT * FROM main.child",
        "CREATE TABLE new AS SELECT * FROM child",
    ],
)
def test_no_row_is_lost_between_the_copy_of_a_table_and_its_removal(site, copy):
    one = site.begin()
    for text in copy.split("; "):
        one.execute(text)
    site.open(timeout=0, isolation_level=None).execute("UPDATE t SET n = 0")
    later = site.waiting(site.open(isolation_level=None), "INSERT INTO child (t) VALUES (2)")
    one.execute("DROP TABLE child")
    one.execute("ALTER TABLE new RENAME TO child")
    one.commit()
    later.result()
    assert site.column("SELECT t FROM child") == [2]
