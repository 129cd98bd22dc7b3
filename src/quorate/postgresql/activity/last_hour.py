"""The statements and the samples of the last hour, as one node keeps them. It does no I/O, and is told the time.

Each node that runs PostgreSQL makes samples, and the primary's node also the minutes of statements. It sends them to
the others. A node that has started or was cut off asks the others for all that they have. Each item has an id, so
`merge` may get an item twice, and in any order. The hour is thus lost only if all nodes stop together.

Times are those of the node's monotonic clock, and travel as ages. So the clocks of the nodes need not agree.
"""

import heapq
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable
from typing import Final

import msgspec
from msgspec.structs import asdict, replace

from quorate.postgresql.activity.facts import Failover, History, Series, Statement, Statements
from quorate.postgresql.activity.statements import STATEMENT_COUNT_MAX, Key, Label, Reading, Work, costliest_of
from quorate.postgresql.statement_library import LIBRARY

HOUR_S: Final = 3_600
SAMPLE_INTERVAL_S: Final = 5.0
LABEL_COUNT_MAX: Final = 1_000
_MINUTE_S: Final = 60
_UNKNOWN: Final = Label("", "", "")
_EVICTIONS: Final = (
    f"{LIBRARY} was full in the last hour, so some rare statements are missing. To give it more entries, "
    f"raise {LIBRARY}.max with `quorate postgresql settings`."
)


class Sample(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What one node has measured in an interval."""

    id: int
    at_s: float
    node: int
    free_bytes: int | None = None
    relay_load: float | None = None
    # The remaining fields are set only by a primary that serves.
    epoch: int = 0
    transactions_per_s: float | None = None
    wal_bytes_per_s: float | None = None
    lag_bytes: dict[int, int] = {}


class Minute(msgspec.Struct, frozen=True, kw_only=True):
    """The sum of the readings of one primary that began within a minute."""

    id: int
    at_s: float
    # Of two copies, the one with more readings is newer.
    reading_count: int = 0
    costliest: dict[Key, Work] = {}
    total_ms: float = 0.0
    has_evictions: bool = False
    # That of the last reading.
    obstacle: str = ""


class Items(msgspec.Struct, frozen=True, kw_only=True):
    """What nodes send each other. Each `at_s` is relative to the time of sending, and so not positive."""

    samples: list[Sample] = []
    minutes: list[Minute] = []
    labels: dict[Key, Label] = {}


class LastHour:
    """It holds 720 samples of each node, about 60 minutes, and at most `LABEL_COUNT_MAX` texts."""

    def __init__(self) -> None:
        self._samples: dict[int, Sample] = {}
        self._minutes: dict[int, Minute] = {}
        self._labels: dict[Key, Label] = {}
        # The minute to which this node adds its readings.
        self._own_id: int | None = None

    @property
    def labelled(self) -> frozenset[Key]:
        """The statements whose texts are known."""
        return frozenset(key for key, label in self._labels.items() if label.text)

    def add_reading(self, reading: Reading, now_s: float, new_id: int) -> Items:
        """Add a reading of this node, and return what the others should merge."""
        minute = None if self._own_id is None else self._minutes.get(self._own_id)
        if minute is None or now_s >= minute.at_s + _MINUTE_S:
            minute = Minute(id=new_id, at_s=now_s)
        self._own_id = minute.id
        minute = replace(
            minute,
            at_s=minute.at_s - now_s,
            reading_count=minute.reading_count + 1,
            costliest=costliest_of(_sum_of([minute.costliest, reading.costliest])),
            total_ms=minute.total_ms + reading.total_ms,
            has_evictions=minute.has_evictions or reading.has_evictions,
            obstacle=reading.obstacle,
        )
        known = self._labels | reading.labels
        items = Items(minutes=[minute], labels={key: known[key] for key in minute.costliest if key in known})
        self.merge(items, now_s)
        return items

    def merge(self, items: Items, now_s: float) -> None:
        """Add what is new, and forget what is older than an hour."""
        for sample in items.samples:
            if sample.id not in self._samples:
                self._samples[sample.id] = replace(sample, at_s=now_s + sample.at_s)
        for minute in items.minutes:
            known = self._minutes.get(minute.id)
            if known is None or known.reading_count < minute.reading_count:
                self._minutes[minute.id] = replace(minute, at_s=known.at_s if known else now_s + minute.at_s)
        self._labels |= {key: label for key, label in items.labels.items() if label.text or key not in self._labels}
        oldest_s = now_s - HOUR_S
        self._samples = {key: sample for key, sample in self._samples.items() if sample.at_s > oldest_s}
        self._minutes = {key: minute for key, minute in self._minutes.items() if minute.at_s > oldest_s}
        if len(self._labels) > LABEL_COUNT_MAX:
            self._drop_cheapest_labels()

    def _drop_cheapest_labels(self) -> None:
        """Make room for several readings. The newest statements keep their texts, because they may become costly."""
        minutes = sorted(self._minutes.values(), key=lambda minute: minute.at_s)
        sums = _sum_of(minute.costliest for minute in minutes)
        kept = heapq.nlargest(LABEL_COUNT_MAX // 2, sums, key=lambda key: sums[key].total_ms)
        kept += minutes[-1].costliest if minutes else ()
        self._labels = {key: self._labels[key] for key in kept if key in self._labels}

    def all_items(self, now_s: float) -> Items:
        """Return everything, for another node."""
        return Items(
            samples=[replace(sample, at_s=sample.at_s - now_s) for sample in self._samples.values()],
            minutes=[replace(minute, at_s=minute.at_s - now_s) for minute in self._minutes.values()],
            labels=dict(self._labels),
        )

    def statements(self) -> Statements:
        """Return the costliest ones. A statement has another key after a major upgrade, so equal texts are summed."""
        minutes = sorted(self._minutes.values(), key=lambda minute: minute.at_s)
        sums: dict[tuple[Label, Key], Work] = {}
        recent = {}
        for minute in minutes:
            for key, work in minute.costliest.items():
                label = self._labels.get(key, _UNKNOWN)
                place = (label, "" if label.text else key)
                sums[place] = sums[place].plus(work) if place in sums else work
                recent[place] = round(work.page_count / work.call_count, 1)
        costliest = heapq.nlargest(STATEMENT_COUNT_MAX, sums.items(), key=lambda entry: entry[1].total_ms)
        notes = [minutes[-1].obstacle] if minutes and minutes[-1].obstacle else []
        if any(minute.has_evictions for minute in minutes):
            notes.append(_EVICTIONS)
        return Statements(
            statements=[
                Statement(**asdict(label), **asdict(work), recent_pages_per_call=recent[label, key])
                for (label, key), work in costliest
            ],
            total_ms=sum(minute.total_ms for minute in minutes),
            notes=notes,
        )

    def history(self, now_s: float, wall_s: float) -> History:
        """Return the plots, given the same moment on both clocks."""
        samples = sorted(self._samples.values(), key=lambda sample: sample.at_s)
        timed = [(round(wall_s - now_s + sample.at_s), sample) for sample in samples]

        def lines(values_of: Callable[[Sample], Iterable[tuple[int, float | None]]]) -> list[Series]:
            points = defaultdict(list)
            for time_s, sample in timed:
                for node, value in values_of(sample):
                    if value is not None:
                        points[node].append((time_s, value))
            return [Series(node=node, points=points[node]) for node in sorted(points)]

        return History(
            time_s=round(wall_s),
            interval_s=SAMPLE_INTERVAL_S,
            transactions_per_s=lines(lambda sample: [(0, sample.transactions_per_s)]),
            wal_bytes_per_s=lines(lambda sample: [(0, sample.wal_bytes_per_s)]),
            lag_bytes=lines(lambda sample: sample.lag_bytes.items()),
            free_bytes=lines(lambda sample: [(sample.node, sample.free_bytes)]),
            relay_load=lines(lambda sample: [(sample.node, sample.relay_load)]),
            failovers=_failovers(timed),
        )

    def check_invariants(self) -> None:
        """Assert what must hold between calls."""
        assert len(self._labels) <= LABEL_COUNT_MAX, "the texts are bounded"
        for minute in self._minutes.values():
            assert len(minute.costliest) <= STATEMENT_COUNT_MAX, "a minute is bounded"


def _sum_of(parts: Iterable[dict[Key, Work]]) -> dict[Key, Work]:
    sums: dict[Key, Work] = {}
    for part in parts:
        for key, work in part.items():
            sums[key] = sums[key].plus(work) if key in sums else work
    return sums


def _failovers(timed: Collection[tuple[int, Sample]]) -> list[Failover]:
    """A primary that is cut off goes on making samples for its old epoch, which mark nothing."""
    found, last = [], None
    for time_s, sample in timed:
        if sample.epoch > (last.epoch if last else 0):
            if last is not None:
                found.append(Failover(time_s=time_s, primary=sample.node, former_primary=last.node))
            last = sample
    return found
