"""QueueCensus: the counts of all queues and workflows of a node, for metrics, without blocking it.

A request counts the first ones itself. Once it has met more, a timer keeps counting all of them, a page at a time.
"""

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, Final, TypeAlias

from quorate.kernel import MILLISECOND, seconds
from quorate.node.server.node import Node
from quorate.node.server.raft_part import Replica
from quorate.node.store import Command, keys_in_order, prefix_end, queue_counts, queue_messages

WORKFLOW: Final = "workflow."
_FIRST_COUNT: Final = 100
_PAGE_COUNT: Final = 200
_RECENT_MINUTE_COUNT: Final = 60

_Rows: TypeAlias = dict[str, dict[str, int]]


def is_of_runs(queue: str) -> bool:
    """Return whether a queue stands for a workflow. Its lanes count as ordinary queues."""
    return queue.startswith(WORKFLOW) and not queue_messages.split_lane(queue)[1]


class _FailedRuns:
    """Tells the recent failures of one workflow from those that are kept for days, as `QuorateRunsFailed` does.

    The stored counts do not say when a run failed. So a failure is recent for an hour after this node first counted it.
    """

    def __init__(self) -> None:
        self._count = 0
        self._lowest_by_minute: dict[int, int] = {}

    def count_recent(self, count: int, minute: int) -> int:
        """Take the present number of failed runs; return by how much it exceeds the lowest one of the last hour."""
        lowest = self._lowest_by_minute
        lowest[minute] = min(count, self._count, lowest.get(minute, count))
        self._count = count
        while (oldest := next(iter(lowest))) < minute - _RECENT_MINUTE_COUNT:
            del lowest[oldest]
        return count - min(lowest.values())


class QueueCensus:
    """Counts jobs by queue and state. The queue of a workflow also has `runs_STATUS` and `recently_failed`."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._rows: _Rows = {}
        self._steps: Iterator[bool] | None = None
        self._failed_run_count = 0
        # Only for the workflows that have failed runs.
        self._failed_runs: dict[str, _FailedRuns] = {}
        self._recount_at: int = node.env.clock.now()

    def failed_run_count(self) -> int:
        """Return how many failed runs are kept. Every client asks for the status, so it may be a second old."""
        if (now := self._node.env.clock.now()) >= self._recount_at:
            self._recount_at = now + seconds(1)
            self._failed_run_count = sum(row.get("runs_failed", 0) for row in self.rows().values())
        return self._failed_run_count

    def rows(self) -> _Rows:
        """Return the counts by the name of the queue."""
        node, first = self._node, dict[str, dict[str, int]]()
        for replica in node.replicas.values():
            first |= self._with_runs(replica, queue_counts(replica.state.spaces[0], self._wall_ms()))
        if len(first) < _FIRST_COUNT:
            return first
        if self._steps is None:
            node.env.background.every(node.env.clock, seconds(1), self._step, "count the queues")
            self._step()
        return self._rows | first

    def _step(self) -> None:
        if not self._node.is_stopped and (self._steps is None or not next(self._steps, False)):
            self._steps = self._count_all()
            next(self._steps, False)

    def _count_all(self) -> Iterator[bool]:
        found: _Rows = {}
        for replica in list(self._node.replicas.values()):
            start, end = queue_messages.HEADER_PREFIX, prefix_end(queue_messages.HEADER_PREFIX)
            while keys := list(islice(keys_in_order(replica.state.spaces[0], start, end), _PAGE_COUNT)):
                page, start = queue_counts(replica.state.spaces[0], self._wall_ms(), keys=keys), keys[-1] + b"\0"
                found |= (rows := self._with_runs(replica, page))
                self._rows |= rows
                yield True
        self._rows = found

    def _wall_ms(self) -> int:
        return self._node.time.clock.wall_ns() // MILLISECOND

    def _with_runs(self, replica: Replica, queues: Iterable[tuple[str, dict[str, int]]]) -> _Rows:
        for name, counts in (rows := dict(queues)).items():
            if is_of_runs(name):
                from quorate.services import count_runs, run_counts_key  # slow to import

                fields: Any = replica.query(Command(0, [b"HGETALL", run_counts_key(name.removeprefix(WORKFLOW))]))
                runs = count_runs(fields if isinstance(fields, dict) else {}, self._node.env.clock.wall_ns() / 1e9)
                counts.update({f"runs_{status}": count for status, count in runs.items()}, paused=runs["paused"])
                counts["recently_failed"] = self._count_recent_failures(name, runs["failed"])
        return rows

    def _count_recent_failures(self, name: str, failed_count: int) -> int:
        if not failed_count:
            self._failed_runs.pop(name, None)
            return 0
        minute = self._node.env.clock.now() // seconds(60)
        return self._failed_runs.setdefault(name, _FailedRuns()).count_recent(failed_count, minute)
