"""Timings: how long the work of a node takes, as histograms, slow requests and latency spikes.

Groups measure once per batch, turn or sync, never per command. Nothing here sets a timer or keeps a key or a value.
"""

import logging
from bisect import bisect_left
from collections import defaultdict, deque
from collections.abc import Iterable
from itertools import islice
from typing import Final

import msgspec

from quorate.base.env import Clock, Tracer
from quorate.kernel import MILLISECOND, SECOND
from quorate.node.replication.pace import Pace

log = logging.getLogger("quorate.slow")

BUCKETS_NS: Final = (*(step * 10**power for power in range(4, 9) for step in (10, 25, 50)), 10 * SECOND)
"""Upper bounds of the buckets of every histogram, from 100 µs to 10 s."""
_SPIKE_COUNT_MAX: Final = 160  # as in Redis
_NAMED_COUNT_MAX: Final = 64
_LOG_INTERVAL: Final = 10 * SECOND


class Histogram(msgspec.Struct):
    """Counts of durations per bucket; the last count is for those above all bounds."""

    counts: list[int] = msgspec.field(default_factory=lambda: [0] * (len(BUCKETS_NS) + 1))
    sum_ns: int = 0


class SlowBatch(msgspec.Struct):
    """Requests that were answered together, and late."""

    id: int
    time_ms: int
    keyspace: str
    # The distinct names of its first commands.
    commands: list[str]
    request_count: int
    stages_us: dict[str, int]

    @property
    def summary(self) -> str:
        """The size of the batch and the time of each stage."""
        stages = ", ".join(f"{stage} {span_us / 1_000:.1f} ms" for stage, span_us in self.stages_us.items())
        return f"batch of {self.request_count}{self.keyspace and ' in ' + self.keyspace}: {stages}"


class Spikes(msgspec.Struct):
    """The times at which one kind of work was slow."""

    # Seconds since 1970, and the longest duration in that second in ms.
    history: deque[tuple[int, int]] = msgspec.field(default_factory=lambda: deque(maxlen=_SPIKE_COUNT_MAX))
    longest_ms: int = 0


class Timings:
    """The measurements of one node. The keyspace "" stands for the node, or the groups that all nodes share."""

    def __init__(self, clock: Clock, tracer: Tracer | None = None) -> None:
        self.pace = Pace()
        # By kind of work and keyspace.
        self.histograms: defaultdict[tuple[str, str], Histogram] = defaultdict(Histogram)
        self.spikes: defaultdict[str, Spikes] = defaultdict(Spikes)
        # Newest first.
        self.slow: deque[SlowBatch] = deque()
        self.slow_count = 0
        # Set by CONFIG SET. As in Redis, a negative `slow_us` and a `spike_ms` of 0 turn recording off.
        self.slow_us, self.slow_count_max, self.spike_ms = 100_000, 128, 100
        self._clock, self._tracer = clock, tracer
        self._logged_at: int | None = None

    def declare(self, kinds: Iterable[str], keyspace: str = "") -> None:
        """Create empty histograms, because Prometheus misses the first increase of a series that appears later."""
        self.histograms.update({(kind, keyspace): Histogram() for kind in kinds})

    def record(self, kind: str, span_ns: int, keyspace: str = "", count: int = 1) -> None:
        """Record a duration `count` times."""
        histogram = self.histograms[kind, keyspace]
        histogram.counts[bisect_left(BUCKETS_NS, span_ns)] += count
        histogram.sum_ns += span_ns * count
        if 0 < self.spike_ms * MILLISECOND <= span_ns:
            spikes, second, span_ms = self.spikes[kind], self._clock.wall_ns() // SECOND, span_ns // MILLISECOND
            if spikes.history and spikes.history[-1][0] == second:
                span_ms = max(span_ms, spikes.history.pop()[1])
            spikes.history.append((second, span_ms))
            spikes.longest_ms = max(spikes.longest_ms, span_ms)

    def record_batch(
        self, kind: str, count: int, names: Iterable[str], stages_ns: dict[str, int], keyspace: str = ""
    ) -> None:
        """Record answered requests. The names of their commands are read only if the batch was slow."""
        span_ns = sum(stages_ns.values())
        self.record(kind, span_ns, keyspace, count)
        # Groups sample their writes earlier, so that other nodes can take part.
        if self._tracer is not None and kind != "write" and self._tracer.pick(count) is not None:
            self._tracer.record_stages(kind, stages_ns)
        if not 0 <= self.slow_us * 1_000 <= span_ns:
            return
        commands = list(dict.fromkeys(islice(names, _NAMED_COUNT_MAX)))
        stages_us = {stage: stage_ns // 1_000 for stage, stage_ns in stages_ns.items()}
        batch = SlowBatch(self.slow_count, self._clock.wall_ns() // MILLISECOND, keyspace, commands, count, stages_us)
        self.slow_count += 1
        self.slow.appendleft(batch)
        while len(self.slow) > self.slow_count_max:
            self.slow.pop()
        if self._logged_at is None or self._clock.now() >= self._logged_at + _LOG_INTERVAL:
            self._logged_at = self._clock.now()
            log.info("slow %s (%s); %d since the start", " ".join(commands), batch.summary, self.slow_count)
