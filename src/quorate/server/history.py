"""History: the main figures of a node over the last hour, for the console and for incident files."""

from bisect import bisect_left
from collections import Counter, deque
from itertools import accumulate
from typing import Final

from quorate.doors.http import REQUEST_KINDS, Sample
from quorate.kernel import MILLISECOND, seconds
from quorate.replication import BUCKETS_NS
from quorate.server.node import Node

_INTERVAL: Final = seconds(2)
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


class History:
    """Takes a sample every two seconds, from `start` until the node stops."""

    def __init__(self, node: Node) -> None:
        self.samples: deque[Sample] = deque(maxlen=_SAMPLE_COUNT_MAX)
        self._node = node
        # As of the previous sample.
        self._totals: Counter[str] = Counter()
        self._buckets: dict[tuple[str, ...], list[int]] = {}

    def start(self) -> None:
        """Take a sample, and plan the next ones."""
        self._sample()
        self._node.env.background.every(self._node.env.clock, _INTERVAL, self._sample, "sample the metrics")

    def _sample(self) -> None:
        node = self._node
        before, self._totals = self._totals, request_totals(node)
        sample = Sample(
            time_ms=node.env.clock.wall_ns() // MILLISECOND,
            request_count=self._totals["requests"] - before["requests"],
            failed_count=self._totals["requests_failed"] - before["requests_failed"],
            pending_count=self._totals["requests_pending"],
            request_ns=self._percentile(REQUEST_KINDS),
            sync_ns=self._percentile(("sync",)),
            free_bytes=node.context.space.free_bytes,
        )
        self.samples.append(sample)

    def _percentile(self, kinds: tuple[str, ...]) -> int:
        """Return the bucket bound for 99 % of the work since the last call; 0 if there was no work."""
        rows = [one.counts for (kind, _), one in self._node.timings.histograms.items() if kind in kinds]
        now = list(map(sum, zip(*rows, strict=True)))
        before, self._buckets[kinds] = self._buckets.get(kinds, [0] * len(now)), now
        *sums, count = accumulate(new - old for new, old in zip(now, before, strict=True))
        return BUCKETS_NS[bisect_left(sums[:-1], 0.99 * count)] if count else 0
