"""The spans of one node. They use its clock and random numbers, so a simulated trace is the same in every run.

Names and attributes are words of this program and numbers, never data of a client.
"""

import contextlib
import math
import random
from collections.abc import Callable, Iterator
from typing import Final, Literal, Protocol, TypeAlias

from quorate.base.env.env import Env
from quorate.base.env.trace_context import TraceContext
from quorate.kernel import SECOND, seconds
from quorate.kernel.errors import from_code

SpanKind: TypeAlias = Literal["INTERNAL", "SERVER", "CLIENT"]

_OPEN_COUNT_MAX: Final = 10_000
_OPEN_TIME_MAX: Final = seconds(15)


def error_type(reply: object) -> str:
    """Return the code of an error reply, or "". Unknown codes become ERR, because a script can put data there."""
    code: str = getattr(reply, "code", "")
    return code if not code or from_code(code, "").code == code else "ERR"


class TracedLog(Protocol):
    """A replicated log that records the steps of some of its writes."""

    @property
    def accepted_count(self) -> int:
        """The number of writes that it has accepted."""

    def trace_last(self, span: "Span") -> None:
        """Record the steps of the last accepted write below a span."""

    def end_spans(self) -> None:
        """End the spans of the steps that are complete."""


class Span:
    """One step of a request. It begins now, or `age_ns` ago."""

    def __init__(
        self, tracer: "Tracer", name: str, parent: TraceContext, kind: SpanKind = "INTERNAL", age_ns: int = 0
    ) -> None:
        self.name, self.kind, self.node = name, kind, tracer.node
        # 0 for the first span of a trace.
        self.parent_id = parent.span_id
        self.context = TraceContext(parent.trace_id, tracer.rng.getrandbits(64) or 1, parent.flags, parent.state)
        self.attributes: dict[str, str | int] = {}
        self.error = ""
        self.start_ns, self.duration_ns = tracer.clock.wall_ns() - age_ns, 0
        self._tracer, self._began_at = tracer, tracer.clock.now() - age_ns
        tracer.open[self] = None
        if len(tracer.open) > _OPEN_COUNT_MAX:
            next(iter(tracer.open)).end("UNFINISHED")

    @property
    def age_ns(self) -> int:
        """The time since it began."""
        return self._tracer.clock.now() - self._began_at

    @property
    def is_open(self) -> bool:
        """Whether it has not ended."""
        return self in self._tracer.open

    def end(self, error: str = "", *, ago_ns: int = 0) -> None:
        """Export the span, with the code of an error. Further calls do nothing."""
        if self.is_open:
            del self._tracer.open[self]
            self.error, self.duration_ns = error, self.age_ns - ago_ns
            self._tracer.export(self)

    @contextlib.contextmanager
    def submitting(self) -> Iterator[None]:
        """Trace the write that the block passes to the node. The block must not await.

        Comparing counters finds the write behind any routing, and costs other writes nothing.
        """
        counts = [(log, log.accepted_count) for log in self._tracer.logs]
        yield
        for log, count in counts:
            if log.accepted_count != count:
                log.trace_last(self)
                break  # a command for all groups must not multiply the spans


class _Allowance:
    """A token bucket that holds the tokens of one second."""

    def __init__(self, per_second: int, now: int) -> None:
        self._interval_ns, self._full_at = SECOND // per_second, now

    def take(self, now: int) -> bool:
        full_at = max(self._full_at, now) + self._interval_ns
        if is_allowed := full_at <= now + SECOND:
            self._full_at = full_at
        return is_allowed


class Tracer:
    """Decides which requests a node traces.

    Args:
        env: The node.
        export: Receives every span that has ended. It must not block.
        default_sample: The share of requests for which the node begins a trace of its own, unless it is configured.
    """

    def __init__(self, env: Env, export: Callable[[Span], None], default_sample: float = 0.0) -> None:
        self.node, self.clock, self.export = env.node, env.clock, export
        self.rng = random.Random(env.rng.getrandbits(128))
        self.logs: list[TracedLog] = []
        # Oldest first.
        self.open: dict[Span, None] = {}
        # Requests with a sampled context above the limit; spans that the collector did not accept.
        self.limited_count = self.lost_count = 0
        self._default_sample = default_sample
        self.configure(None, own_per_second=1, joined_per_second=1)

    def configure(self, sample: float | None, *, own_per_second: int, joined_per_second: int) -> None:
        """Set the share and the limit of own traces, and the limit for requests with a sampled context."""
        self._own = _Allowance(own_per_second, self.clock.now())
        self._joined = _Allowance(joined_per_second, self.clock.now())
        self._sample = self._default_sample if sample is None else sample
        self._skip_count = self._draw_gap()

    def serve(self, name: str, parent: TraceContext | None) -> Span | None:
        """Begin the span of a request, if its caller records the trace and the limit allows it."""
        if parent is None or not parent.is_sampled:
            return None
        if self._joined.take(self.clock.now()):
            return Span(self, name, parent, "SERVER")
        self.limited_count += 1
        return None

    def pick(self, count: int) -> int | None:
        """Return the position of the request in a batch that gets a trace of its own, or None. Complexity: O(1)."""
        if self._skip_count >= count:
            self._skip_count -= count
            return None
        self._skip_count = self._draw_gap()
        return self.rng.randrange(count) if self._own.take(self.clock.now()) else None

    def _draw_gap(self) -> float:
        """Return the number of requests before the next sampled one, which has a geometric distribution."""
        if 0 < self._sample < 1:
            return self.rng.expovariate(-math.log1p(-self._sample))
        return 0 if self._sample else math.inf

    def begin_trace(self, name: str, age_ns: int = 0) -> Span:
        """Return the first span of a new trace."""
        return Span(self, name, TraceContext(self.rng.getrandbits(128) or 1, 0), "SERVER", age_ns)

    def record_stages(self, name: str, stages_ns: dict[str, int]) -> None:
        """Record the trace of a request that has just been answered."""
        left_ns = sum(stages_ns.values())
        root = self.begin_trace(name, left_ns)
        for stage, stage_ns in stages_ns.items():
            Span(self, stage, root.context, age_ns=left_ns).end(ago_ns=left_ns - stage_ns)
            left_ns -= stage_ns
        root.end("FAILED" if "failed" in stages_ns else "")

    def end_steps(self) -> None:
        """End the spans of the steps that are complete, after a sync or the answer of a peer."""
        for log in self.logs:
            log.end_spans()

    def count_lost(self, count: int) -> None:
        """Count spans that the collector did not accept."""
        self.lost_count += count

    def expire(self, age_ns: int = _OPEN_TIME_MAX) -> None:
        """End old spans, such as those of a client that has left or a peer that does not answer."""
        while self.open and (oldest := next(iter(self.open))).age_ns >= age_ns:
            oldest.end("UNFINISHED")
