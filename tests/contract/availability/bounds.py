"""What a site may see of an event, and the comparison with what it has seen. This needs no server."""

from itertools import pairwise
from typing import NamedTuple

WRITES = ("order", "start", "task")
# The customers start a task at least this often.
TASK_INTERVAL_S = 2.0


class Bounds(NamedTuple):
    failed_request_count: int = 0
    failed_task_count: int = 0
    # The longest page, and the longest request or task that commits.
    read_s: float = 2.0
    write_s: float = 2.0
    # The longest time in which no task ends. A task that waits for its worker is in no other measure.
    task_pause_s: float = 2.0 + TASK_INTERVAL_S
    # The rates while the fault lasts, as shares of those before it.
    read_share: float = 0.8
    write_share: float = 0.8
    election_count: int = 0
    # The running nodes through which a new connection cannot read while the fault lasts. The site prefers one port.
    closed_port_count: int = 0

    def with_pause(self, *, write_s, read_s=None):
        """Return bounds for an event during which nothing commits for a time, so that no task ends either."""
        return self._replace(read_s=read_s or self.read_s, write_s=write_s, task_pause_s=write_s + TASK_INTERVAL_S)

    def with_slack(self, slack_s):
        """Return bounds whose times are longer."""
        return self._replace(**{name: getattr(self, name) + slack_s for name in self._fields if name.endswith("_s")})


class Sight(NamedTuple):
    """What the site has seen, in the terms of `Bounds`."""

    measured: Bounds
    request_count: int
    task_count: int
    slowest_kind: str

    def describe(self):
        seen = self.measured
        return (
            f"{seen.failed_request_count} of {self.request_count} requests and {seen.failed_task_count} of "
            f"{self.task_count} tasks failed; longest read {seen.read_s:.1f} s, write {seen.write_s:.1f} s "
            f"(the slowest: {self.slowest_kind}); "
            f"longest pause of tasks {seen.task_pause_s:.1f} s; "
            f"rate of reads {seen.read_share:.2f}, writes {seen.write_share:.2f}; {seen.election_count} elections; "
            f"{seen.closed_port_count} closed ports"
        )


def sight_of(calls, *, before, during, **counts):
    """`before` and `during` are the spans of time in which the rates are measured. The event begins after the first."""

    def rate(kind, span):
        count = sum(call.kind == kind and not call.has_failed and span[0] < call.ended <= span[1] for call in calls)
        return count / (span[1] - span[0])

    def share(kind):
        assert rate(kind, before), f"no {kind} has succeeded before the event"
        return rate(kind, during) / rate(kind, before)

    def longest_s(*kinds):
        return max((call.ended - call.began for call in met if call.kind in kinds), default=0)

    met = [call for call in calls if call.ended > before[1]]
    tasks, requests = ([call for call in met if (call.kind == "task") == is_task] for is_task in (True, False))
    ends = sorted([before[1], *(call.ended for call in tasks), during[1]])
    measured = Bounds(
        failed_request_count=sum(call.has_failed for call in requests),
        failed_task_count=sum(call.has_failed for call in tasks),
        read_s=longest_s("page"),
        write_s=longest_s(*WRITES),
        task_pause_s=max(later - earlier for earlier, later in pairwise(ends)),
        read_share=share("page"),
        write_share=min(share("order"), share("task")),
        **counts,
    )
    return Sight(measured, len(requests), len(tasks), max(met, key=lambda call: call.ended - call.began).kind)


def excesses(measured, bounds):
    """Return the broken bounds on counts, and those on times and rates, which a busy machine can break too."""
    counts, timings = [], []
    for name, value, bound in zip(Bounds._fields, measured, bounds, strict=True):
        if value < bound if name.endswith("_share") else value > bound:
            (counts if name.endswith("_count") else timings).append(f"{name} is {value:.3g}, and its bound {bound:g}")
    return counts, timings
