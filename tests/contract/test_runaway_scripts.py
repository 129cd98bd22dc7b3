"""SQL beside endless and expensive scripts, in real processes. `-s` prints the waits."""

import statistics
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest
import redis

import quorate.sql
import quorate.sync
from tests.bounds import check_bound
from tests.contract.test_own_backups import run

pytestmark = [pytest.mark.real, pytest.mark.slow]


def open_stock(cluster):
    url = f"{cluster.url}/shop"
    sql = quorate.sql.open(url, isolation="read committed", autocommit=True, check_same_thread=False)
    sql.execute("CREATE TABLE stock AS SELECT 0 AS n")
    return closing(sql)


def is_reserved(client, key):
    """A write with a session does not wait for the key."""
    session = time.monotonic_ns()
    client.execute_command("QUORATE.ONCE", session, 0, "EXISTS", key)
    try:
        client.execute_command("QUORATE.ONCE", session, 1, "INCRBY", key, 0)
    except redis.ResponseError as error:
        return str(error).startswith("OVERLOADED")
    return False


def client_of(node):
    return redis.Redis.from_url(f"redis://{node.redis}", socket_timeout=300)


@contextmanager
def light_sql_client(cluster):
    """Commit ten times a second during the block. No commit may fail."""
    waits, is_over = [], threading.Event()

    def commit():
        while not is_over.wait(0.1):
            began = time.monotonic()
            sql.execute("UPDATE stock SET n = n + 1")
            waits.append(time.monotonic() - began)

    with open_stock(cluster) as sql, ThreadPoolExecutor() as pool:
        commits = pool.submit(commit)
        try:
            yield
        finally:
            is_over.set()
        commits.result()
        assert sql.execute("SELECT n FROM stock").fetchall() == [(len(waits),)]
    slow_count = sum(wait > 1 for wait in waits)
    print(
        f"\n{len(waits)} commits: median {statistics.median(waits):.2f} s, {slow_count} above 1 s, max {max(waits):.2f} s"
    )


def test_sql_commits_while_scripts_run_away_and_an_operator_ends_them(make_cluster, run_main):
    cluster = make_cluster(1)
    cluster.start()
    node, has_job_run = cluster.wait_for_leader(), threading.Event()
    loop = "while not redis.call('GET', 'cache:ready') do end"
    with open_stock(cluster) as sql, client_of(node) as client, quorate.sync.connect(cluster.url, timeout=60) as db:

        @db.queue("counts").worker()
        def count(job):
            """Its commit needs a key of the script, and must wait alone."""
            joined = quorate.sql.open(job.tx, "shop", isolation="read committed")
            joined.execute("INSERT INTO stock VALUES (-1)")
            joined.commit()
            job.tx.execute("INCRBY", "cache:n", 10)
            has_job_run.set()

        pool = ThreadPoolExecutor()
        scripts = [
            pool.submit(client.eval, f"redis.call('INCR', 'cache:n') {loop}", 0),
            pool.submit(client.eval_ro, loop, 0),
        ]
        pool.shutdown(wait=False)
        cluster.wait(lambda: len((node.status() or {}).get("long_commands", ())) == 2, "two long commands")
        cluster.wait(lambda: is_reserved(client, "cache:n"), "the reservation")
        db.queue("counts").put(1)
        assert has_job_run.wait(60)
        for _ in range(5):
            assert sql.execute("UPDATE stock SET n = n + 1").rowcount == 1
        assert "EVAL has been running in group 1" in run_main("status", "--at", cluster.at).stdout
        assert "ended and undone" in run(cluster, "cluster kill-command")
        assert ["killed by user" in str(script.exception()) for script in scripts] == [True, True]
        cluster.wait(lambda: client.get("cache:n") == b"10", "the commit of the job")
        assert sql.execute("SELECT n FROM stock ORDER BY n").fetchall() == [(-1,), (5,)]


@pytest.mark.long
@pytest.mark.parametrize(("client_count", "depth", "call_count"), [(40, 1, 8_000), (3, 15, 8_000), (12, 1, 20_000)])
@pytest.mark.bounds
def test_a_flood_of_expensive_scripts_costs_no_election_and_no_commit(make_cluster, client_count, depth, call_count):
    cluster = make_cluster()
    cluster.start()
    leader = cluster.wait_for_leader()
    script = f"for n = 2, {call_count} do redis.call('INCR', KEYS[1]) end return redis.call('INCR', KEYS[1])"

    def send(number):
        with client_of(cluster.nodes[1 + number % 3]) as client, client.pipeline(transaction=False) as pipeline:
            for _ in range(depth):
                pipeline.eval(script, 1, f"counter:{number}")
            return pipeline.execute()

    with light_sql_client(cluster), ThreadPoolExecutor(client_count) as pool:
        term = cluster.wait(leader.status, "a status")["term"]
        replies = list(pool.map(send, range(client_count)))
    assert replies == [[call_count * (place + 1) for place in range(depth)]] * client_count
    check_bound(cluster.wait(leader.status, "a status")["term"] == term, "heartbeats in time: no election")
