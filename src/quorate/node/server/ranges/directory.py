"""Directory: what a node has heard about all ranges. It is only a hint: a range refuses requests for another epoch."""

from bisect import bisect_left, bisect_right
from collections import Counter
from heapq import nlargest
from typing import Final

from quorate.kernel import NodeId
from quorate.protocols.ordering import SnapshotMarker
from quorate.protocols.transactions import END, Keys, RangeInfo, Tagged

_SUMMARY_RANGE_COUNT: Final = 20


class Report(Tagged):
    """A range at an applied entry (see `RangeState`), and estimates of the sender (see `RangeInfo`)."""

    id: int
    start: bytes
    end: bytes
    epoch: int
    right: int
    applied: SnapshotMarker
    # The directory changes it to the node that should be asked next.
    leader: NodeId | None
    size_bytes: int
    requests_per_s: int
    hot_key: bytes | None

    @property
    def voters(self) -> tuple[NodeId, ...]:
        """The nodes that hold the range."""
        return self.applied.configuration.voters

    def to_info(self) -> RangeInfo:
        """Return what clients see."""
        end, learners = None if self.end == END else self.end, self.applied.configuration.learners
        return RangeInfo(
            self.start, end, self.voters, self.leader, self.size_bytes, self.requests_per_s, learners, self.hot_key
        )


class Directory:
    """Reports that do not overlap, in the order of their keys. There may be gaps."""

    def __init__(self) -> None:
        self.reports: list[Report] = []
        self._starts: list[bytes] = []

    def learn(self, report: Report) -> None:
        """Replace the reports that overlap with this one, unless one of them is newer."""
        first = bisect_right(self._starts, report.start) - (self.find(report.start) is not None)
        last = bisect_left(self._starts, report.end)
        age = (report.epoch, report.applied.index)
        if all((old.epoch, old.applied.index) <= age for old in self.reports[first:last]):
            self.reports[first:last], self._starts[first:last] = [report], [report.start]

    def find(self, key: bytes) -> Report | None:
        """Return the range of a key."""
        at = bisect_right(self._starts, key)
        return self.reports[at - 1] if at and key < self.reports[at - 1].end else None

    def left_of(self, range_id: int, start: bytes) -> Report | None:
        """Return the range that has a given one as its right neighbour."""
        at = bisect_left(self._starts, start)
        return self.reports[at - 1] if at and self.reports[at - 1].right == range_id else None

    def cover(self, keys: Keys) -> list[Report] | None:
        """Return the ranges of some keys; None if one is not known."""
        found: dict[int, Report] = {}
        at = 0
        while at < len(keys.points):
            if (report := self.find(keys.points[at])) is None:
                return None
            found[report.id] = report
            at = bisect_left(keys.points, report.end, at + 1)
        for start, end in keys.spans:
            report = self.find(start)
            while report is not None and report.end < end:
                found[report.id] = report
                report = self.find(report.end)
            if report is None:
                return None
            found[report.id] = report
        return list(found.values())

    def complete(self) -> list[Report] | None:
        """Return all ranges; None if one is not known."""
        return self.cover(Keys(spans=[(b"", END)]))

    def summary(self) -> list[str]:
        """Return a line per node, and for moving and busy ranges. It has no keys, because HTTP needs no login."""
        copies = Counter(node for report in self.reports for node in report.voters)
        leaders = Counter(report.leader for report in self.reports)
        lines = [f"node {node}: holds {count} ranges, leads {leaders[node]}" for node, count in sorted(copies.items())]
        ranks = [(one.applied.configuration.learners, one.requests_per_s, at) for at, one in enumerate(self.reports)]
        for learners, requests_per_s, at in nlargest(_SUMMARY_RANGE_COUNT, ranks):
            if learners or requests_per_s:
                notes = [f"{requests_per_s:,} requests/s", *(f"moving to node {node}" for node in learners)]
                notes += ["has a hot key"] * (self.reports[at].hot_key is not None)
                lines.append(f"range {at + 1} on nodes {list(self.reports[at].voters)}: {', '.join(notes)}")
        return lines
