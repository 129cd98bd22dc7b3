"""Word count over the ranges of a keyspace."""

import operator
import pickle
import runpy
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from pathlib import Path

import pytest

import quorate.sync


def words(_key, text):
    return [(word, 1) for word in text.split()]


@pytest.mark.real
@pytest.mark.slow
def test_each_range_is_counted_once_at_one_snapshot():
    keyspaces = {"books": {"placement": {"by": "range", "split_at": ["p2", "p5"]}}}
    with quorate.sync.open(":memory:", keyspaces=keyspaces) as db, ThreadPoolExecutor(2) as pool:
        books, writes = db.ranges("books"), []
        books.run(lambda tx: [tx.put(f"p{page}", "to be or to") for page in range(250)])
        books.put("title", "be")
        while len(books.ranges()) < 3:
            time.sleep(0.05)

        def connect():
            writes.append(books.put("p9", "too late"))
            return nullcontext(db)

        counts = books.map_reduce(words, operator.add, executor=pool, connect=connect, prefix="p")
        assert counts == {b"to": 500, b"be": 250, b"or": 250}
        assert len(writes) == len(books.ranges()) == 3


def test_connect_can_be_sent_to_other_processes():
    assert pickle.loads(pickle.dumps(quorate.sync.connect)) is quorate.sync.connect


@pytest.mark.real
@pytest.mark.slow
def test_the_example_joins_with_map_reduce_and_duckdb(capsys):
    example = runpy.run_path(
        str(Path(__file__).parents[2] / "examples/batch/word_count_and_join.py"), run_name="__main__"
    )
    assert capsys.readouterr().out.split() == example["__doc__"].partition("Prints:")[2].split()
