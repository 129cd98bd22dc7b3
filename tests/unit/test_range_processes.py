"""SQL, indexes and batch jobs on real nodes, while processes are killed."""

import asyncio
import contextlib
import operator
import os
import signal
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

import quorate.sync
from quorate import sql
from quorate.kernel.errors import OperationError
from quorate.lab.bench.comparison import start_cluster
from quorate.lab.systems.quorate import QuorateSystem

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

KEYSPACE = """[keyspaces.shop]
placement = { by = "range", split_at = ["p5", "sql:s"] }
indexes = { by_age = { field = "age", kind = "global" }, by_city = { field = "city", kind = "local" } }
"""


@pytest.fixture(scope="module")
def cluster():
    with asyncio.Runner() as runner:
        stack, system = contextlib.AsyncExitStack(), QuorateSystem(extra=KEYSPACE)

        def kill(node):
            runner.run(system.stop(node, "crash"))
            runner.run(system.start(node))

        try:
            runner.run(start_cluster("quorate", stack, system))
            yield partial(quorate.sync.connect, f"quorate://{system.door(1)}"), kill
        finally:
            runner.run(stack.aclose())


def test_sql_and_indexes_keep_acknowledged_commits_while_each_node_is_killed(cluster):
    connect, kill = cluster

    def insert(number):
        with contextlib.suppress(sql.OperationalError, OperationError):
            shop.put(f"user:{number}", '{"age": 7, "city": "Rome"}')
            sql.connect(shop, autocommit=True).execute("INSERT INTO t VALUES (?1, ?1), (-?1, -?1)", [number])
            return number

    with connect() as db, ThreadPoolExecutor(4) as pool:
        auto = sql.connect(shop := db.ranges("shop"), autocommit=True)
        auto.execute("CREATE TABLE t (id INT PRIMARY KEY, n INT UNIQUE)")
        done = set()
        for number in pool.map(insert, range(1, 200)):
            done.add(number)
            if number in (30, 80, 130):
                kill(number // 50 + 1)
        auto.execute("BEGIN")
        ids, indexed = ([one for (one,) in auto.execute(f"SELECT {by} FROM t ORDER BY 1")] for by in ("id", "n"))
        assert ids == indexed == sorted(-one for one in ids)
        assert {199} < done - {None} <= set(ids)
        assert shop.find("by_age", 7) == shop.find("by_city", "Rome") == list(shop.scan("user:"))


def test_a_killed_worker_does_not_change_the_result(cluster, tmp_path):
    from distributed import Client

    connect, mark = cluster[0], tmp_path / "killed"

    def words(key, text):
        if key == b"p7" and not mark.exists():
            mark.touch()
            with connect() as other:
                other.ranges("shop").put("p8", "too late")
            os.kill(os.getpid(), signal.SIGKILL)
        return [(word, 1) for word in text.split()]

    with connect() as db, Client(n_workers=1, threads_per_worker=1, dashboard_address=None) as dask:
        shop = db.ranges("shop")
        shop.run(lambda tx: [tx.put(f"p{page}", "to be to") for page in range(10)])
        counts = shop.map_reduce(words, operator.add, executor=dask.get_executor(), connect=connect, prefix="p")
        assert (counts, shop.get("p8")) == ({b"to": 20, b"be": 10}, b"too late")
