"""A cluster of processes backs itself up, and one mistake is undone while it runs."""

import re
import signal
import sqlite3
import time
from contextlib import ExitStack, chdir, closing, contextmanager

import pytest
from typer.testing import CliRunner

import quorate.sync
from quorate import sql
from quorate.base.runtime.encryption import KeyRing, add_key
from quorate.cli import app
from quorate.kernel.errors import QuorateError
from tests.contract.conftest import ADMIN_PASSWORD, RealCluster

pytestmark = [pytest.mark.real, pytest.mark.slow]

TABLES = """
[keyspaces.wide]
placement = { by = "range" }
[keyspaces.carts]
replication = { by = "leaderless" }
prefix = "cart:"
[access.users]
ann = "on >secret +@all ~*"
[backups]
repository = "backups"
key = "key"
log_every = "0.5s"
"""


def run(cluster, line, status=0):
    env = {"AT": cluster.at, "BACKUPS": "backups", "BACKUP_KEY": "key", "ADMIN_PASSWORD": ADMIN_PASSWORD}
    env = {f"QUORATE_{name}": value for name, value in env.items()}
    with ExitStack() as stack:  # in this process, because each command would spend most of its time on imports
        stack.callback(signal.signal, signal.SIGTERM, signal.getsignal(signal.SIGTERM))
        stack.enter_context(chdir(cluster.directory))
        done = CliRunner().invoke(app, line.split(), env=env)
    assert bool(done.exit_code) == bool(status), (done.output, done.exception)
    assert not status or isinstance(done.exception, QuorateError), done.exception
    return str(done.exception) if status else done.stdout


def status_of(cluster):
    time.sleep(0.2)
    return next(filter(None, (node.status() for node in cluster.nodes.values())), {})


def now():
    time.sleep(0.3)
    return time.time_ns() // 1_000


def archive(cluster, db):
    time_ms = now() // 1_000
    cluster.wait(lambda: (db.put("tick", 1), status_of(cluster))[1].get("restorable_ms", 0) > time_ms, "archived log")


@contextmanager
def cluster_with_backups(directory):
    cluster = RealCluster(directory, 3, extra=TABLES)
    add_key(cluster.directory / "key")
    try:
        cluster.start()
        cluster.wait(lambda: "restore tested at" in status_of(cluster).get("backups", ""), "restore test", 240)
        yield cluster
    finally:
        cluster.stop()


def connect(cluster):
    return quorate.sync.connect(cluster.url, user="ann", password="secret", timeout=60)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with cluster_with_backups(tmp_path_factory.mktemp("own")) as cluster:
        yield cluster


@pytest.fixture
def db(cluster):
    with connect(cluster) as db:
        yield db


def count(source, name):
    with closing(sql.open(source, name)) as copy:
        return copy.execute("SELECT count(*) FROM orders").fetchone()[0]


@pytest.mark.parametrize("keyspace", ["default", pytest.param("wide", marks=pytest.mark.long)])
def test_a_delete_is_found_and_undone(cluster, db, keyspace):
    source, name = db if keyspace == "default" else db.ranges(keyspace), f"shop-{keyspace}"
    with closing(sql.open(source, name, isolation="read committed", isolation_level=None)) as shop:
        shop.execute("CREATE TABLE orders (id INTEGER PRIMARY KEY, note)")
        shop.execute("CREATE TABLE others (id)")
        shop.execute("INSERT INTO orders (note) VALUES " + ",".join(["('confidential')"] * 50))
        now()
        shop.execute("DELETE FROM orders WHERE id > 8")
        shop.execute("INSERT INTO others VALUES (1)")
        run(cluster, f"backup copy --database {name} --keyspace {keyspace} --to staging")
        shop.execute("DROP TABLE orders")
    archive(cluster, db)
    lines = run(cluster, f"backup search --table ORDERS --database {name} --since 1h").splitlines()
    facts = ["table created", "50 rows inserted", "42 rows deleted", "table dropped, 8 rows deleted"]
    assert [line.split("  ")[-2:] for line in lines] == [["user ann", one] for one in facts]
    command = f"backup copy --database {name} --keyspace {keyspace} --before {lines[2].split()[0]} --to"
    assert "--replace" in run(cluster, f"{command} staging", 1)
    run(cluster, f"{command} undone")
    assert (count(source, "undone"), count(source, "staging")) == (50, 8)


def test_a_search_finds_what_has_just_happened(cluster, db):
    for key in ("slip:1", "slip:2", "slip:3"):
        db.execute("DEL", key)
        assert f"DEL {key}" in run(cluster, f"backup search {key}")


def test_a_queue_a_bucket_and_a_prefix_come_back_under_new_names(cluster, db):
    large = "x" * (2 << 20)
    db.queue("mail").put_many(list(range(40)))
    db.queue("mail").put(large)
    db.queue("mail").put("later", delay="1h")
    info = db.objects("photos").put("a/b", large.encode())
    db.execute("RPUSH", "c[at]", *range(2_500))
    db.execute("SET", "cow", "moo", "EX", 3_600)
    db.execute("SET", "cart:1", "milk")
    db.put("old:stale", 1)
    run(cluster, "backup create")  # leaderless keys have no log
    before = now()
    db.queue("mail").delete()
    db.objects("photos").delete("a/b")
    db.execute("DEL", "c[at]", "cow")
    assert "in use" in run(cluster, "backup copy --prefix c --to old:", 1)
    for options in ("--queue mail --to mail2", "--bucket photos --to photos2", "--prefix c --to old:c"):
        run(cluster, f"backup copy {options} --before {before}")
    assert (db.get("old:cart:1"), db.get("old:cow"), db.get("cow")) == (b"milk", b"moo", None)
    assert 0 < db.execute("TTL", "old:cow") <= 3_600
    run(cluster, f"backup copy --prefix c[ --to old: --replace --before {before}")
    assert db.execute("KEYS", "old:*") == [b"old:at]"]
    assert db.execute("LRANGE", "old:at]", 0, -1) == [b"%d" % one for one in range(2_500)]
    assert (db.objects("photos2").info("a/b"), db.objects("photos2").get("a/b")) == (info, large.encode())
    seen = []
    db.queue("mail2").worker(concurrency=1)(lambda job: seen.append(job.payload))
    cluster.wait(lambda: len(seen) == 41, "jobs")
    assert (seen, db.queue("mail2").counts().delayed) == ([*range(40), large], 1)


@pytest.mark.long
def test_exports_are_encrypted_on_request(cluster, db):
    db.put("exported", "confidential")
    with closing(sql.open(db, "plain", isolation_level=None)) as plain:
        plain.execute("CREATE TABLE orders AS SELECT 'confidential'")
    for line in ("export keys.jsonl", "sql plain --export plain.db", "backup export wide wide.backup"):
        run(cluster, f"{line} --encrypt")
        data = (cluster.directory / line.split()[-1]).read_bytes()
        assert data.startswith(b"quorate encrypted 1\n")
        assert b"confidential" not in data
    db.delete("exported")
    assert "no key was given" in run(cluster, "import keys.jsonl --backup-key=", 1)
    for line in ("import keys.jsonl", "sql imported --import plain.db", "backup decrypt plain.db open.db"):
        run(cluster, line)
    run(cluster, "backup export wide 2.backup --after wide.backup")
    assert (db.get("exported"), count(db, "imported")) == (b"confidential", 1)
    with closing(sqlite3.connect(cluster.directory / "open.db")) as file:
        assert file.execute("SELECT * FROM orders").fetchall() == [("confidential",)]


@pytest.mark.long
def test_directories_that_are_not_shared_do_not_look_healthy(make_cluster):
    cluster = make_cluster(2)
    for number, node in cluster.nodes.items():
        cluster.write_config(node, extra=f'[backups]\nrepository = "own-{number}"\ntest_every = ""')
    cluster.start()
    cluster.wait(lambda: now() and "not shared" in str([node.status() for node in cluster.nodes.values()]), "report")
    assert "is not shared with node" in run(cluster, "status")


@pytest.mark.long
def test_backups_continue_after_a_rotation_and_the_loss_of_their_node(tmp_path):
    with cluster_with_backups(tmp_path) as cluster, connect(cluster) as db:
        keeper = int(re.search(r"restorable up to 20.*taken by node (\d)", run(cluster, "status"))[1])
        assert not any(node.status()["backup_problems"] for node in cluster.nodes.values())
        run(cluster, "backup key --rotate")
        key_id = KeyRing(cluster.directory / "key").current
        cluster.wait(lambda: any(key_id in node.text() for node in cluster.nodes.values()), "backup with the new key")
        cluster.nodes[keeper].end(signal.SIGKILL)
        db.put("after:loss", 1)
        archive(cluster, db)
        assert "gap" not in run(cluster, "backup list")
        run(cluster, "backup copy --prefix after: --to again:")
        assert db.get("again:loss") == b"1"
        (cluster.directory / "key").unlink()
        cluster.wait(lambda: "key cannot be read" in str(status_of(cluster).get("backup_problems")), "report")
