"""Clients that gather statistics beside each other's writes get right answers, and a seed repeats its run."""

from functools import partial

import quorate.sql
from quorate.api import shared_client
from quorate.kernel import seconds
from quorate.races.cluster import SimCluster
from quorate.sim import World

TABLE = """CREATE TABLE t (id serial PRIMARY KEY, status int NOT NULL, placed int NOT NULL, writer int, note text);
    CREATE INDEX by_status ON t (status); CREATE INDEX by_placed ON t (placed)"""
ROWS = "INSERT INTO t (status, placed, writer, note) SELECT 1, n, ?, repeat('x', 400) FROM generate_series(1, 300) s(n)"


def connected(work):
    with shared_client("quorate://node-1:6379") as db:
        sql = quorate.sql.open(db, "shop", dialect="postgresql", isolation_level=None)
        result = work(sql)
        sql.close()
        return result


def grow(writer, sql):
    counts = []
    for _ in range(4):
        sql.execute(ROWS, [writer])
        counts.append(sql.execute("UPDATE t SET note = '' WHERE writer = ? AND placed = 1", [writer]).rowcount)
    [(plan,)] = sql.execute("EXPLAIN SELECT * FROM t WHERE status = 1 ORDER BY placed LIMIT 5")
    return counts, plan, sql.execute("SELECT clock_timestamp()").fetchall()


def run():
    with World(1, patch=True) as world:
        SimCluster(world, node_count=1).start()
        world.run_for(seconds(5))
        setup = world.host("setup").launch_sync(partial(connected, lambda sql: sql.execute(TABLE).rowcount))
        world.run(world.result(setup), timeout=seconds(60))
        writers = [world.host(f"app-{n}").launch_sync(partial(connected, partial(grow, n))) for n in range(2)]
        return [world.run(world.result(one), timeout=seconds(300)) for one in writers]


def test_two_writers_of_a_growing_table():
    results = run()
    for counts, plan, _ in results:
        assert counts == [1, 2, 3, 4]
        assert "by_placed" in plan
    assert run() == results
