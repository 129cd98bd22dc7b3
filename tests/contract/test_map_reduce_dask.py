"""`map_reduce` with a real node and a Dask worker in a process of its own."""

import operator
import os
import signal
import time
import tracemalloc
from functools import partial

import pytest

import quorate.sync
from quorate.api.blocking.batch import BatchJob
from quorate.kernel.errors import UsageError

pytestmark = [pytest.mark.real, pytest.mark.slow]

KEYSPACES = """[keyspaces.books]
placement = { by = "range", split_at = ["p2", "p5"] }
[keyspaces.out]
placement = { by = "range" }
"""


@pytest.fixture
def job(make_cluster):
    """Return the keyspaces of input and results, and the arguments of a job."""
    from distributed import Client

    (cluster := make_cluster(1, extra=KEYSPACES)).start()
    connect = partial(quorate.sync.connect, cluster.url)
    local = {"host": "127.0.0.1", "dashboard_address": "127.0.0.1:0", "scheduler_kwargs": {"dashboard": False}}
    with connect() as db, Client(n_workers=1, threads_per_worker=1, **local) as dask:
        books = db.ranges("books")
        books.run(lambda tx: [tx.put(f"p{page}", "text") for page in range(10)])
        while len(books.ranges()) < 3:
            time.sleep(0.05)
        yield books, db.ranges("out"), {"executor": dask, "connect": connect}


def peak_bytes(call):
    tracemalloc.start()
    try:
        return call(), tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def test_stored_results_do_not_pass_through_the_caller(job):
    """The caller also runs Dask's scheduler here, so the results do not pass through that either."""
    books, out, options = job
    pages = books.map_reduce(lambda key, _: [("pages", [key])], operator.iadd, **options)
    assert pages == {"pages": [b"p%d" % page for page in range(10)]}
    assert books.map_reduce(lambda *_: [], operator.add, **options) == {}
    assert books.map_reduce(lambda *_: [], operator.add, into=out, name="big", **options) == 0
    with pytest.raises(UsageError, match="a value must be"):
        books.map_reduce(lambda *_: [("x", 0.5)], operator.add, into=out, name="big", **options)

    def inflate(key, _text):  # 20 MB in all
        return [(number, key * 5_000) for number in range(200)]

    count, stored_peak = peak_bytes(lambda: books.map_reduce(inflate, operator.add, into=out, name="big", **options))
    results, returned_peak = peak_bytes(lambda: books.map_reduce(inflate, operator.add, **options))
    assert stored_peak < 3_000_000 < 20_000_000 < returned_peak
    prefix = out.get("big")
    assert {int(key.removeprefix(prefix)): value for key, value in out.scan(prefix)} == results
    assert count == 200
    assert results[7] == b"".join(b"p%d" % page * 5_000 for page in range(10))

    options["executor"] = options["executor"].get_executor()
    assert books.map_reduce(lambda *_: [("n", 1)], operator.add, **options) == {"n": 10}
    with pytest.raises(UsageError, match="pass the client itself"):
        books.map_reduce(inflate, operator.add, into=out, name="big", **options)


def test_a_repeated_task_gets_unchanged_input_from_a_reducer_that_changes_its_arguments():
    parts, job = [{"k": [1]}, {"k": [2]}], BatchJob(None, "", None, operator.iadd)
    assert job._merge_copies(parts) == job._merge_copies(parts) == {"k": [1, 2]}


@pytest.mark.long
def test_a_worker_that_is_killed_while_it_writes_does_not_change_the_results(job, tmp_path):
    books, out, options = job
    connect, mark, calls = options["connect"], tmp_path / "killed", []

    def add(left, right):
        calls.append(None)
        if len(calls) % 500 == 0 and not mark.exists():
            with connect() as db:
                if list(db.ranges("out").scan("sums#run:", limit=1)):
                    mark.write_text(repr(db.ranges("out").get("sums")))
                    os.kill(os.getpid(), signal.SIGKILL)
        return left + right

    count = books.map_reduce(lambda *_: [(n, n) for n in range(3_000)], add, into=out, name="sums", **options)
    prefix = out.get("sums")
    assert (count, mark.read_text()) == (3_000, "None")
    assert dict(out.scan("sums#run:", int)) == {prefix + b"%d" % n: 10 * n for n in range(3_000)}
