"""A clone and a rewind of a large copy on three nodes, while an application writes."""

import contextlib
import os
import random
import shutil
import signal
import tempfile
import threading
import time
from collections.abc import Callable
from itertools import count, pairwise
from pathlib import Path

import psycopg

from benchmarks.postgresql.servers import Cluster
from quorate.kernel import NodeId, errors
from quorate.postgresql.session import SqlFailed

_WRITES_PER_S = 10
# Each page has one row, so a table is large, but quick to fill. An update writes the whole page into the WAL.
_ROWS_PER_MB = 128
_TABLES = """CREATE TABLE bulk (id int PRIMARY KEY, n int, pad text) WITH (fillfactor = 10);
CREATE TABLE commits (number int PRIMARY KEY)"""
_FILL = "INSERT INTO bulk SELECT id, 0, repeat('x', 400) FROM generate_series(%s::int, %s::int) AS id"
_WRITE = """WITH changed AS (UPDATE bulk SET n = n + 1 WHERE id = ANY (%s))
INSERT INTO commits SELECT %s FROM pg_logical_emit_message(true, 'load', repeat('x', %s))"""
_DIGEST = "SELECT count(*), sum(hashint8(id::bigint << 20 | n)) FROM bulk"
_HAS_REPLAYED = "SELECT pg_last_wal_replay_lsn() >= '{}' OR NOT pg_is_in_recovery()"
# A repair fails if it takes longer than this for each gigabyte, after a first one.
_PATIENCE_S_PER_GB = 120


class _Writer:
    """Commits ten times a second. Each commit updates ten random rows, and adds WAL."""

    def __init__(self, cluster: Cluster, row_count: int, wal_bytes_per_s: int) -> None:
        # When each number was acknowledged.
        self.acknowledged_s: dict[int, float] = {}
        self._cluster, self._row_count, self._wal_bytes = cluster, row_count, wal_bytes_per_s // _WRITES_PER_S
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._is_over.set()
        self._thread.join()

    def longest_pause_s(self, since_s: float) -> float:
        times_s = [since_s, *(at_s for at_s in list(self.acknowledged_s.values()) if at_s > since_s), time.monotonic()]
        return max(later_s - earlier_s for earlier_s, later_s in pairwise(times_s))

    def _run(self) -> None:
        numbers, rng = count(), random.Random(1)
        while not self._is_over.wait(0.1):
            with contextlib.suppress(psycopg.Error), self._cluster.connect() as connection:
                due_s = 0.0
                while not self._is_over.wait(due_s - time.monotonic()):
                    due_s, number = time.monotonic() + 1 / _WRITES_PER_S, next(numbers)
                    connection.execute(_WRITE, [rng.sample(range(self._row_count), 10), number, self._wal_bytes])
                    self.acknowledged_s[number] = time.monotonic()


class _Drill:
    def __init__(self, cluster: Cluster, size_mb: int) -> None:
        self._cluster, self.row_count = cluster, size_mb * _ROWS_PER_MB
        self._patience_s = _PATIENCE_S_PER_GB * (1 + size_mb / 1_024)

    def fill(self) -> None:
        self._cluster.whole()
        with self._cluster.connect() as connection:
            connection.execute(_TABLES)
            for first in range(0, self.row_count, 10_000):
                connection.execute(_FILL, [first, min(first + 10_000, self.row_count) - 1])
        self.wait_for_replay()

    def wait_for_replay(self) -> NodeId:
        """Return the primary, once all nodes count and have replayed what it has written up to now."""
        primary = NodeId(self._cluster.whole(self._patience_s).primary)
        with self._cluster.superuser(primary) as session:
            query = _HAS_REPLAYED.format(session.value("SELECT pg_current_wal_flush_lsn()"))
        deadline_s = time.monotonic() + self._patience_s
        for node in self._cluster.nodes:
            while not self._is_true(node, query):
                if time.monotonic() > deadline_s:
                    raise errors.TimedOut(f"node {node} does not catch up")
                time.sleep(0.2)
        return primary

    def _is_true(self, node: NodeId, query: str) -> bool:
        # A node that has lost its copy has no secret on its disk before its clone.
        with contextlib.suppress(SqlFailed, FileNotFoundError), self._cluster.superuser(node) as session:
            return session.value(query) == "t"
        return False

    def lose_copy(self, primary: NodeId) -> NodeId:
        """A standby loses its data."""
        node = next(node for node in self._cluster.nodes if node != primary)
        self._cluster.send(node, signal.SIGKILL)
        shutil.rmtree(self._cluster.home(node))
        return node

    def diverge(self, primary: NodeId) -> NodeId:
        """The primary dies with WAL that no standby has, in a transaction with many savepoints."""
        cluster = self._cluster
        with cluster.superuser(primary) as session, cluster.superuser(primary) as other:
            savepoint = "SAVEPOINT one; UPDATE commits SET number = number WHERE number = 0; RELEASE one"
            session.rows(f"SET search_path = public; BEGIN; {'; '.join([savepoint] * 100)}")
            other.rows("CHECKPOINT")
            for (pid,) in other.rows("SELECT pid FROM pg_stat_replication WHERE application_name ^@ 'node_'"):
                os.kill(int(pid), signal.SIGSTOP)
            session.rows("CREATE TABLE only_here AS SELECT generate_series(1, 100000)")
            other.rows("SET synchronous_commit = local; SELECT pg_logical_emit_message(true, 'flush', '')")
            cluster.send(primary, signal.SIGKILL)
        while cluster.serving().primary == primary:
            time.sleep(0.2)
        return primary

    def verdict(self, acknowledged: set[int]) -> tuple[int, bool]:
        """Return the number of lost commits, and whether all copies have the same rows."""
        self.wait_for_replay()
        digests = []
        for node in self._cluster.nodes:
            with self._cluster.superuser(node) as session:
                digests.append(session.rows(f"SET search_path = public; {_DIGEST}"))
        with self._cluster.connect() as connection:
            stored = {number for (number,) in connection.execute("SELECT number FROM commits")}
        return len(acknowledged - stored), all(digest == digests[0] for digest in digests)


def drill_repairs(echo: Callable[[str], None], *, size_mb: int, wal_mb_per_s: float, slot_mb: int) -> bool:
    """Print a row for each repair. Return whether each took one attempt of its kind, and all rows are right."""
    settings = {"max_slot_wal_keep_size": f"{slot_mb}MB", "max_wal_size": f"{slot_mb // 2}MB", "wal_keep_size": "32MB"}
    # Reading the primary's rows prunes its pages. Replaying that would cancel the comparison on a standby.
    settings["max_standby_streaming_delay"] = "-1"
    with tempfile.TemporaryDirectory(prefix="quorate-repairs-") as name, contextlib.ExitStack() as stack:
        Path(name).chmod(0o711)
        if (free_mb := shutil.disk_usage(name).free >> 20) < (needed_mb := 4 * (size_mb + slot_mb) + 2_048):
            raise errors.UsageError(f"the drill needs {needed_mb:,} MiB in {name}, which has {free_mb:,} MiB")
        cluster = Cluster(Path(name, "cluster"), stack, settings | {"shared_buffers": "256MB"})
        drill, is_right = _Drill(cluster, size_mb), True
        drill.fill()
        writer = _Writer(cluster, drill.row_count, round(wal_mb_per_s * (1 << 20)))
        stack.callback(writer.stop)
        echo("| repair | until it has caught up, s | clones | rewinds | longest pause, s |\n|---|--:|--:|--:|--:|")
        for title, harm, expected in (("clone", drill.lose_copy, [1, 0]), ("rewind", drill.diverge, [0, 1])):
            harmed_s, node = time.monotonic(), harm(drill.wait_for_replay())
            began_s, offset = time.monotonic(), len(cluster.log(node))
            cluster.start(node)
            drill.wait_for_replay()
            counts = [cluster.log(node)[offset:].count(words) for words in ("cloning from", "rewinding the copy")]
            pause_s = writer.longest_pause_s(harmed_s)
            echo(f"| {title} | {time.monotonic() - began_s:.0f} | {counts[0]} | {counts[1]} | {pause_s:.1f} |")
            if counts != expected:
                is_right = False
                echo(cluster.log(node)[offset:])
        writer.stop()
        lost_count, are_equal = drill.verdict({*writer.acknowledged_s})
    echo(f"\n{lost_count} of {len(writer.acknowledged_s):,} acknowledged commits are lost.")
    echo(f"The three copies have {'the same' if are_equal else 'DIFFERENT'} rows.")
    return is_right and are_equal and not lost_count
