"""Calls take any iterable, and floats."""

import itertools
import math
import threading

import numpy as np
import pytest

import quorate.sync
from quorate.kernel.errors import TooLarge, UsageError

pytestmark = [pytest.mark.real]


@pytest.fixture(scope="module")
def db():
    with quorate.sync.open(":memory:") as opened:
        yield opened


def test_iterables_are_read_in_the_thread_of_the_caller(db):
    def names():
        yield threading.current_thread().name

    def growing(items):
        for item in "ab":
            items.append(item)
            yield items

    db.put(own := next(names()), "found")
    queue, stream = db.queue("q"), db.stream("s", partitions=1)
    ids = queue.put_many(payloads=names()) + queue.put_many(growing([]))
    stream.append_many(names())
    assert [queue.job(one).payload for one in ids] == [own, ["a"], ["a", "b"]]
    assert [event.payload for event in stream.read()] == [own]
    assert db.get_many(names()) == db.transaction().get_many(keys=names()) == [b"found"]


@pytest.mark.parametrize(("payload", "read_count"), [(0, 1_001), ("x" * 300_000, 4)], ids=["count", "size"])
def test_an_endless_iterable_is_refused_at_the_limit(db, payload, read_count):
    for call in (db.queue("endless").put_many, db.stream("endless").append_many):
        counter = itertools.count()
        with pytest.raises((TooLarge, UsageError), match="split them"):
            call(payload for _ in counter)
        assert next(counter) == read_count


@pytest.mark.parametrize("score", [0.1, 1e300, 5e-324, -math.inf, np.float64(1767225600.123456)])
def test_execute_keeps_every_digit_of_a_float(db, score):
    db.execute("ZADD", "z", score, "a")
    with db.transaction() as tx:
        tx.execute("ZADD", "z", score, "b")
    assert list(map(float, db.execute("ZMSCORE", "z", "a", "b"))) == [score] * 2
