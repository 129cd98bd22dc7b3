"""A writer and a reader on the port of each node, a heavy writer, and the check of what they saw."""

import contextlib
import itertools
import threading
import time
from collections import defaultdict

import psycopg

from tests.contract.supervisor.rig import wait_until

WRITERS = itertools.count(1)
TABLES = """CREATE TABLE IF NOT EXISTS numbers (writer int, n int, PRIMARY KEY (writer, n));
CREATE TABLE IF NOT EXISTS ballast (n int, text text)"""
NEWEST = "SELECT w, (SELECT max(n) FROM numbers WHERE writer = w) FROM unnest(%s::int[]) AS w"
# About 2 MB of WAL each second.
HEAVY = "INSERT INTO ballast SELECT n, repeat('x', 1000) FROM generate_series(1, 200) AS n"


class Load:
    def __init__(self, rig, *, is_heavy=True):
        self.rig = rig
        # By writer: when each number was acknowledged.
        self.acknowledged = defaultdict(list)
        # When a read began, and the highest number of each writer that it saw.
        self.reads = []
        # By writer and number: when the commit began, and when its answer or error came.
        self._spans = {}
        self._excused_spans = []
        self._is_over = threading.Event()
        self._threads = []
        with rig.connect() as sql:
            sql.execute(TABLES)
            sql.execute("TRUNCATE ballast")
        for machine in rig.running():
            self.use(machine)
        if is_heavy:
            self._start(self._write_heavily, rig.url())

    def use(self, machine):
        """Write and read through the port of a machine."""
        self._start(self._write, machine.url(), self.new_writer())
        self._start(self._read, machine.url())

    def new_writer(self):
        self.acknowledged[writer := next(WRITERS)] = []
        return writer

    def _start(self, work, url, *args):
        def run():
            state = itertools.count(1)
            while not self._is_over.is_set():
                with contextlib.suppress(psycopg.Error), psycopg.connect(url, autocommit=True) as sql:
                    while not self._is_over.is_set():
                        work(sql, next(state), *args)
                time.sleep(0.05)

        self._threads.append(thread := threading.Thread(target=run, daemon=True))
        thread.start()

    def _write(self, sql, number, writer):
        began = time.monotonic()
        try:
            sql.execute("INSERT INTO numbers VALUES (%s, %s)", [writer, number])
        finally:
            self._spans[writer, number] = (began, time.monotonic())
        self.acknowledged[writer].append((time.monotonic(), number))
        time.sleep(0.03)

    def _read(self, sql, _number):
        began = time.monotonic()
        self.reads.append((began, dict(sql.execute(NEWEST, [list(self.acknowledged)]).fetchall())))
        time.sleep(0.03)

    def _write_heavily(self, sql, _number):
        sql.execute(HEAVY)
        time.sleep(0.1)

    def count(self):
        return sum(map(len, self.acknowledged.values()))

    def more(self, count=20):
        goal = self.count() + count
        wait_until(lambda: self.count() >= goal, "further commits")

    def stop(self):
        self._is_over.set()

    def excuse(self, began, ended):
        """Allow the loss of the commits that were in progress between two times, because a stated limit covers them."""
        self._excused_spans.append((began, ended))

    def _excused_rows(self):
        return {
            row
            for row, (began, ended) in self._spans.copy().items()
            if any(began <= last and first <= ended for first, last in self._excused_spans)
        }

    def longest_pause_s(self):
        times = sorted(moment for rows in self.acknowledged.values() for moment, _number in rows)
        return max(later - earlier for earlier, later in itertools.pairwise(times))

    def anomalies(self):
        """Stop, and return the acknowledged rows that are lost, the rows that were read and are gone, and stale reads."""
        self.stop()
        excused = self._excused_rows()
        acknowledged = {
            writer: [(moment, number) for moment, number in list(rows) if (writer, number) not in excused]
            for writer, rows in self.acknowledged.items()
        }
        reads = list(self.reads)
        with self.rig.connect() as sql:
            stored = set(sql.execute("SELECT writer, n FROM numbers WHERE writer = ANY(%s)", [list(acknowledged)]))
        for thread in self._threads:
            thread.join(5)
        seen = {(writer, number) for _began, newest in reads for writer, number in newest.items() if number}
        stale = [
            (writer, number, newest[writer])
            for began, newest in reads
            for writer in newest
            for moment, number in acknowledged[writer]
            if moment < began and number > (newest[writer] or 0)
        ]
        lost = {(writer, number) for writer, rows in acknowledged.items() for _moment, number in rows} - stored
        assert reads, "the readers have worked"
        return {
            name: sorted(rows)[:5]
            for name, rows in (("lost", lost), ("vanished", seen - stored - excused), ("stale", stale))
            if rows
        }


@contextlib.contextmanager
def checked_load(rig, **options):
    """Run a block under load. Afterwards all faults end, each node gets its copy back, and the history must be valid."""
    load = Load(rig, **options)
    try:
        load.more()
        yield load
        load.more()
        rig.heal()
        load.more()
        anomalies = load.anomalies()
        assert anomalies == {}, f"the history has anomalies: {anomalies}"
        print(f"the longest pause was {load.longest_pause_s():.1f} s")
    finally:
        load.stop()
