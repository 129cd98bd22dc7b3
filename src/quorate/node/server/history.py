"""History: the main figures of a node over the last hour, for its problems, the console and incident files."""

from bisect import bisect_left
from collections import Counter, deque
from collections.abc import Callable, Mapping
from itertools import accumulate
from typing import Final

from quorate.kernel import MILLISECOND, seconds
from quorate.node.doors.http import REQUEST_KINDS, Sample
from quorate.node.replication import BUCKETS_NS, last_admission
from quorate.node.server.node import Node

SAMPLE_INTERVAL_S: Final = 2
_SAMPLE_COUNT_MAX: Final = 1_800


def request_totals(node: Node) -> Counter[str]:
    """Return the numbers of answered, failed and pending requests of all groups and keyspaces."""
    totals = Counter(requests=0, requests_failed=0, requests_pending=0)
    if not node.first.is_witness:  # it refuses all requests, which must not use the error budget
        for group in [node.audit.group] if node.audit else [replica.group for replica in node.replicas.values()]:
            totals.update(group.request_counters())
        for part in node.keyspaces.values():
            totals.update(part.request_counters())
    return totals


def leader_change_count(node: Node) -> int:
    """Return how many new leaders a node has seen in all shared groups."""
    return sum(replica.news.leader_change_count for replica in node.replicas.values())


class History:
    """Takes a sample every two seconds, from `start` until the node stops.

    Args:
        node: The node, not started yet.
        port_events: Returns the counters of the ports whose increases go into `Sample.events`.
    """

    def __init__(self, node: Node, port_events: Callable[[], Mapping[str, int]]) -> None:
        self.samples: deque[Sample] = deque(maxlen=_SAMPLE_COUNT_MAX)
        self._node = node
        self._port_events = port_events
        self._due_at = 0
        # As of the previous sample.
        self._totals: Counter[str] = Counter()
        self._event_totals: Counter[str] = Counter()
        self._buckets: dict[tuple[str, ...], list[int]] = {}

    def start(self) -> None:
        """Take a sample, and plan the next ones."""
        self._event_totals = self._count_events()
        self._due_at = self._node.env.clock.now()
        self._look()
        if self._node.has_restarted:
            self.samples[0].events["restarts"] = 1
        self._node.on_look.append(self._look)

    def _look(self) -> None:
        if (now := self._node.env.clock.now()) >= self._due_at:
            interval = seconds(SAMPLE_INTERVAL_S)
            self._due_at = now + interval - (now - self._due_at) % interval
            self._sample()

    def _count_events(self) -> Counter[str]:
        node = self._node
        totals = Counter(self._port_events())
        totals["leader_changes"] = leader_change_count(node)
        totals["clock_jumps"] = node.time.clock.jump_count
        totals["last_admission"] = last_admission(node.links.admissions)
        return totals

    def _sample(self) -> None:
        node = self._node
        before, self._totals = self._totals, request_totals(node)
        events_before, self._event_totals = self._event_totals, self._count_events()
        sample = Sample(
            time_ms=node.env.clock.wall_ns() // MILLISECOND,
            request_count=self._totals["requests"] - before["requests"],
            failed_count=self._totals["requests_failed"] - before["requests_failed"],
            pending_count=self._totals["requests_pending"],
            request_ns=self._percentile(REQUEST_KINDS),
            sync_ns=self._percentile(("sync",)),
            free_bytes=node.context.space.free_bytes,
            events=dict(self._event_totals - events_before),
        )
        self.samples.append(sample)

    def _percentile(self, kinds: tuple[str, ...]) -> int:
        """Return the bucket bound for 99 % of the work since the last call; 0 if there was no work."""
        rows = [one.counts for (kind, _), one in self._node.timings.histograms.items() if kind in kinds]
        now = list(map(sum, zip(*rows, strict=True)))
        before, self._buckets[kinds] = self._buckets.get(kinds, [0] * len(now)), now
        *sums, count = accumulate(new - old for new, old in zip(now, before, strict=True))
        return BUCKETS_NS[bisect_left(sums[:-1], 0.99 * count)] if count else 0
