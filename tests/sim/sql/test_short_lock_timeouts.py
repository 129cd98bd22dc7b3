"""A lock timeout does not expire while a slow cluster passes on the turn of a transaction that has ended."""

import pytest

import quorate.sql
from quorate.api import shared_client
from quorate.kernel import milliseconds, seconds
from quorate.races.cluster import SimCluster
from quorate.sim import DiskPolicy, World

STATEMENTS = [
    "CREATE TABLE t (id serial PRIMARY KEY, n int)",
    "INSERT INTO t (n) VALUES (1)",
    "CREATE SEQUENCE numbers",
    "SELECT nextval('numbers')",
    "SELECT setval('numbers', 4)",
    "UPDATE t SET id = 7",
    "ANALYZE t",
    "UPDATE t SET n = 7",
    "BEGIN",
    "ALTER TABLE t ADD m int",
    "ROLLBACK",
    "UPDATE t SET n = 8",
    "TRUNCATE t",
    "INSERT INTO t (n) VALUES (2)",
    "BEGIN IMMEDIATE",
    "COMMIT",
    "UPDATE t SET n = 9",
    "PRAGMA user_version = 3",
    "UPDATE t SET n = 9",
]


@pytest.mark.parametrize("sync_ms", [30, 250])
def test_a_connection_that_is_alone_gets_each_lock(sync_ms):
    def work():
        with shared_client("quorate://node-1:6379") as db:
            sql = quorate.sql.open(db, "shop", dialect="postgresql", isolation_level=None)
            sql.execute("SET lock_timeout = '5ms'")
            failures = []
            for text in STATEMENTS:
                try:
                    sql.execute(text).fetchall()
                except quorate.sql.Error as error:
                    failures.append(f"{text}: {error}")
            sql.close()
            return failures

    sync = milliseconds(sync_ms)
    with World(1, patch=True, disk=DiskPolicy(sync_min=sync, sync_max=sync)) as world:
        SimCluster(world, node_count=1).start()
        world.run_for(seconds(20))
        assert world.run(world.result(world.host("app").launch_sync(work)), timeout=seconds(300)) == []
