"""Row locks beside the nodes and clients of earlier releases, in real processes."""

import contextlib
import itertools
import json
import lzma
import os
import signal
import sqlite3
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import msgspec
import pytest

import quorate
import quorate.sql
import quorate.sync
from quorate.base.runtime import free_address
from quorate.kernel import FORMAT
from quorate.lab.processes import Children
from quorate.sqlbase.core import Layout, Record, decode
from tests.contract.test_django import wait_until
from tests.releases import sql_client
from tests.releases.trees import FIFTH, FOURTH, HERE, ROOT, SIXTH, THIRD, environment_of, run_python, source_tree
from tests.timing import expect_in_time

pytestmark = [pytest.mark.real, pytest.mark.slow]

SCHEMA = "CREATE TABLE counter AS SELECT 0 AS n; CREATE TABLE history (id INTEGER PRIMARY KEY, n)"
ADD, LEVEL = "UPDATE counter SET n = n + 1", "read committed"
OF_AN_OLD_NODE = "unknown command 'QUORATE.SQL'|rollout finalize"
# What is said of a holder that does not report itself.
UNNAMED = "transactions with row locks"


class Node:
    def __init__(self, directory, previous, stack):
        self.previous, self.stack, self.children = previous, stack, stack.enter_context(contextlib.closing(Children()))
        peer, redis, self.path = free_address(), free_address(), directory / "node.toml"
        self.url = f"quorate://{redis}"
        self.path.write_text(
            f'node = 1\ndata = "{directory / "data"}"\nadmin_password = "secret"\npeers.1 = "{peer}"\n'
            f'redis.1 = "{redis}"\nlisten = {{ peer = "{peer}", redis = "{redis}", http = "" }}'
        )

    def start(self, tree):
        self.children.send(1, signal.SIGKILL)
        command = [sys.executable, "-m", "quorate", "serve", "--config", str(self.path)]
        self.children.start(1, command, log=self.path.with_suffix(".log"), environment=environment_of(tree))
        self.connect().put("is-up", "")

    def connect(self):
        return self.stack.enter_context(quorate.sync.connect(self.url, timeout=120))

    def open(self, timeout=120, **options):
        sql = quorate.sql.open(self.connect(), "app", timeout=timeout, check_same_thread=False, **options)
        return self.stack.enter_context(contextlib.closing(sql))

    def old_client(self):
        def ask(line):
            print(line, file=process.stdin, flush=True)
            reply = process.stdout.readline()
            assert reply, "the client has failed"
            return reply.strip()

        command, env = (
            [sys.executable, sql_client.__file__, f"{self.url}/app"],
            os.environ | environment_of(self.previous),
        )
        process = subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.stack.callback(self.stack.enter_context(process).kill)
        return ask

    def upgrade(self):
        """A cluster of a release before the previous one finalizes itself."""
        self.start(ROOT)
        db = self.connect()
        wait_until(lambda: json.loads(db._loop.run(db._inner.executor.admin([b"STATUS"])))["format"] == FORMAT)


@pytest.fixture(scope="module")
def previous():
    return source_tree(THIRD)


@pytest.fixture
def node(tmp_path, previous):
    with contextlib.ExitStack() as stack:
        yield Node(tmp_path, previous, stack)


def require_named(run, waiter, name):
    run("BEGIN IMMEDIATE")
    with pytest.raises(quorate.sql.LockTimeout) as raised, waiter:
        waiter.execute(ADD)
    run("ROLLBACK")
    expect_in_time(not str(raised.value).endswith("another transaction"), "the name of the holder")
    assert name in str(raised.value)


def test_after_an_upgrade_row_locks_lose_no_update_beside_old_clients(node):
    node.start(node.previous)
    (sql := node.open()).executescript(SCHEMA)
    old, locking = [node.old_client(), node.old_client()], node.open(isolation=LEVEL)
    with pytest.raises(sqlite3.OperationalError, match=OF_AN_OLD_NODE), locking:
        locking.execute(ADD)
    for name, text in (("empty", "CREATE TABLE t (a text)"), ("app", "ALTER DATABASE UPGRADE")):
        typed = quorate.sql.open(node.connect(), name, dialect="postgresql")
        with pytest.raises(sqlite3.OperationalError, match=OF_AN_OLD_NODE), contextlib.closing(typed):
            typed.execute(text)
    for is_upgraded in (False, True):
        if is_upgraded:
            node.upgrade()
        require_named(old[0], node.open(0.3), UNNAMED)
        require_named(sql.execute, node.open(0.6), f"process {os.getpid()} on")
        sql_client.add(sql, 1)
    for level in (None, LEVEL):
        require_named(old[0], node.open(0.3, isolation=level), UNNAMED)
    with ThreadPoolExecutor(5) as pool:
        new = [(sql, 40), *((one, 40, "BEGIN", "FOR UPDATE") for one in (locking, node.open(isolation=LEVEL)))]
        calls = [pool.submit(sql_client.add, *one) for one in new] + [pool.submit(one, "add 40") for one in old]
        for call in calls:
            call.result()
    assert sql.execute("SELECT n FROM history ORDER BY id").fetchall() == [(n,) for n in range(1, 203)]
    assert "refused" in [one("batons") for one in old], "they have waited for others, asked for a baton, and queued"
    assert (old[0]("collect"), node.old_client()("PRAGMA integrity_check")) == ("done", "[('ok',)]")


def test_both_versions_read_and_collect_records_with_transaction_ids_and_row_logs(node):
    """The fixture has all keys of a database whose rows a node has committed, one while an index was being built."""
    stored = msgspec.msgpack.decode(lzma.decompress((HERE / "sql-row-commits-1.xz").read_bytes()))
    layout = Layout("app")
    records = [decode(value, Record) for key, value in stored.items() if key.startswith(layout.records)]
    assert {(len(one.transactions), bool(one.logs)) for one in records} >= {(8, False), (8, True)}
    node.start(ROOT)
    db, sql = node.connect(), node.open(isolation=LEVEL)
    for ask in (node.old_client(), lambda line: str(sql_client.answer(sql, line))):
        db.execute("MSET", *itertools.chain(*stored.items()))
        assert (ask("collect"), list(db.scan(layout.records))) == ("done", [])
        assert len(list(db.scan(layout.pages))) == 4 < sum(key.startswith(layout.pages) for key in stored)
        assert ask("SELECT n FROM counter UNION ALL SELECT n FROM history") == "[(3,), (1,), (2,)]"
        assert ask("PRAGMA integrity_check") == "[('ok',)]"


def test_format_2_opens_with_its_indexes_intact_and_an_old_client_refuses_it(node, capfd):
    """The fixture has all keys of a database with each kind of note, and indexes in each collation."""
    node.start(ROOT)
    stored = msgspec.msgpack.decode(lzma.decompress((HERE / "sql-database-2.xz").read_bytes()))
    node.connect().execute("MSET", *itertools.chain(*stored.items()))
    sql = node.open(dialect="postgresql", isolation_level=None)
    for _ in range(2):
        assert sql.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        found = "SELECT name FROM item WHERE ts_match_vq(to_tsvector('english', name), 'dog') ORDER BY mood"
        assert sql.execute(found).fetchall() == [("Dogs",), ("a dog",)]
        assert sql.execute("SELECT CAST(total AS text) FROM totals").fetchall() == [("30.80",)]
        for change, constraint in {"name = 'ÄB'": "one_name", "tags = '{3}'": "apart", "price = -1": "paid"}.items():
            with pytest.raises(sqlite3.IntegrityError, match=constraint):
                sql.execute(f"UPDATE item SET {change} WHERE id = 1")
        sql.execute("ALTER TABLE item ALTER price TYPE numeric(30,2)")
    with pytest.raises(AssertionError, match="the client has failed"):
        node.old_client()("SELECT count(*) FROM item")
    assert "the database has format 2, but this version reads only 1" in capfd.readouterr().err


TYPED_WRITER = """
import sys, quorate.sql
sql = quorate.sql.open(sys.argv[1], dialect="postgresql", timeout=120)
for _ in range(40):
    with sql:
        (n,) = sql.execute("INSERT INTO counter VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET n = counter.n + 1 RETURNING n").fetchone()
        sql.execute("INSERT INTO history (counter, half, tags) VALUES (1, ? * 0.5, ?)", [n, f"{{{n}}}"])
"""


@pytest.mark.parametrize("is_node_old", [True, False])
@pytest.mark.parametrize("release", [FOURTH, FIFTH, SIXTH])
def test_typed_clients_of_this_and_an_earlier_release_share_tables_on_a_node_of_either(release, is_node_old, node):
    earlier = source_tree(release)
    node.start(earlier if is_node_old else ROOT)
    sql = node.open(dialect="postgresql", isolation_level=None)
    sql.execute("CREATE TABLE counter (id int PRIMARY KEY, n int CHECK (n > 0))")
    sql.execute(
        "CREATE TABLE history (id serial PRIMARY KEY, counter int REFERENCES counter ON DELETE CASCADE, "
        "half numeric(20, 1) UNIQUE, tags text[])"
    )
    sql.execute("CREATE INDEX by_tags ON history USING gin (tags)")
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda tree: run_python(tree, "-c", TYPED_WRITER, f"{node.url}/app"), [earlier, ROOT, ROOT]))
    assert sql.execute("SELECT half * 2 FROM history ORDER BY id").fetchall() == [(n,) for n in range(1, 121)]
    assert sql.execute("SELECT half FROM history WHERE tags @> '{8}'").fetchall() == [(4,)]
    assert sql.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
