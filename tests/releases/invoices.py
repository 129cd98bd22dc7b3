"""Invoices with numbers without gaps, in two SQL databases, each with its scan as an object.

`python invoices.py URL WRITER` adds invoices until SIGTERM, with the client of any release from b6904740 on. It prints
the name of each when it is acknowledged, and ends at the first error.
"""

import contextlib
import itertools
import signal
import sys
import time

import quorate.sql
import quorate.sync

TIMEOUT_S = 120
TABLE = "CREATE TABLE IF NOT EXISTS invoices (number INT, name TEXT UNIQUE, body TEXT)"


def scan_of(name):
    """The first scan of each writer has several chunks."""
    return name.encode() * (250_000 if name.endswith("-0") else 500)


@contextlib.contextmanager
def opened(url):
    """Yield the bucket, and a database each in the default keyspace and in ranges."""
    with quorate.sync.connect(url, timeout=TIMEOUT_S) as db, contextlib.ExitStack() as stack:
        books = (quorate.sql.open(source, "books", timeout=TIMEOUT_S) for source in (db, db.ranges("books")))
        yield db.objects("scans"), [stack.enter_context(contextlib.closing(sql)) for sql in books]


def add(scans, books, name):
    scans.put(name, scan_of(name))
    for sql in books:
        with sql:
            sql.execute("BEGIN IMMEDIATE")
            sql.execute(TABLE)
            [(number, last)] = sql.execute("SELECT coalesce(max(number), 0), name FROM invoices")
            sql.execute("INSERT INTO invoices VALUES (?, ?, ?)", [number + 1, name, name * 200])
        assert last is None or scans.get(last) == scan_of(last)


def require_exactly(url, names):
    with opened(url) as (scans, books):
        assert {one.name: scans.get(one.name) == scan_of(one.name) for one in scans.list()} == dict.fromkeys(
            names, True
        )
        for sql in books:
            rows = sql.execute("SELECT * FROM invoices ORDER BY number").fetchall()
            assert [row[0] for row in rows] == list(range(1, len(names) + 1))
            assert {name: body for _, name, body in rows} == {name: name * 200 for name in names}
            assert sql.execute("PRAGMA integrity_check").fetchall() == [("ok",)]


def main(url, writer):
    signals = []
    signal.signal(signal.SIGTERM, lambda number, _frame: signals.append(number))
    with opened(url) as (scans, books):
        for count in itertools.takewhile(lambda _: not signals, itertools.count()):
            add(scans, books, name := f"{writer}-{count}")
            print("added", name, flush=True)
            time.sleep(0.5)


if __name__ == "__main__":
    main(*sys.argv[1:])
