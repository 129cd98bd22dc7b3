"""Outline: a short description of a committed log, which outlasts its compaction."""

from bisect import bisect_left
from collections.abc import Sequence
from typing import Final

import msgspec
from xxhash import xxh3_64_intdigest

from quorate.protocols.ordering import Entry

_SAMPLED_BYTES_MAX: Final = 4096
_DENSE_COUNT: Final = 8
_SAMPLES_PER_SPAN: Final = 4


def sample_of(entry: Entry) -> int:
    """Return a checksum of the beginning of an entry, which has its origin and time."""
    return xxh3_64_intdigest(entry.payload[:_SAMPLED_BYTES_MAX], seed=len(entry.payload))


def _is_landmark(index: int, parted_index: int) -> bool:
    """Return whether to sample an entry, if a peer was last lost at another index.

    A leader that is resumed from an image of its memory continues its term, so only samples show that split. It begins
    near the index at which each side has lost a peer, and both may have compacted their logs when they meet again. So
    all entries right after that index are sampled, and then four for each doubling of the distance. These are multiples
    of powers of two, so both sides choose the same ones even if they count from different indexes.
    """
    power_of_two = index & -index
    return index - parted_index <= _DENSE_COUNT * power_of_two


class Span(msgspec.Struct, array_like=True):
    """All entries between two indexes, inclusive, are committed and have this term. The term may have more."""

    term: int
    first: int
    last: int


class Outline(msgspec.Struct, array_like=True):
    """What one node knows to be committed in one log. The entries that came as a snapshot are gaps."""

    # Ascending, one for each term.
    spans: list[Span] = []
    # Checksums by index, of the first command of each span and of landmarks. They tell two logs of one term apart.
    samples: dict[int, int] = {}
    # When the node has learned of the last entry. It is only shown to the operator.
    time_s: int = 0

    @property
    def end(self) -> tuple[int, int]:
        """The term and index of the last entry."""
        return (self.spans[-1].term, self.spans[-1].last) if self.spans else (0, 0)

    def reach(self, term: int, index: int) -> None:
        """Add one committed position, unless it is before the end."""
        last_term, last_index = self.end
        if index <= last_index:
            return
        if self.spans and term == last_term:
            self.spans[-1].last = index
        else:
            self.spans.append(Span(term, index, index))

    def extend(self, entries: Sequence[Entry], parted_index: int = 0) -> bool:
        """Add committed entries. Return whether they have the first entry or the first command of a term."""
        is_news = False
        for entry in entries:
            if entry.index <= self.end[1]:
                continue
            is_news = is_news or entry.epoch != self.end[0]
            self.reach(entry.epoch, entry.index)
            if entry.payload and next(reversed(self.samples), 0) < self.spans[-1].first:
                self.samples[entry.index] = sample_of(entry)
                is_news = True
            elif entry.payload and _is_landmark(entry.index, parted_index):
                self.samples[entry.index] = sample_of(entry)
        return is_news

    def shorten(self, span_count_max: int) -> None:
        """Forget the oldest terms and samples."""
        for index in list(self.samples)[: -_SAMPLES_PER_SPAN * span_count_max]:
            del self.samples[index]
        if len(self.spans) > span_count_max:
            del self.spans[:-span_count_max]
            self.samples = {index: one for index, one in self.samples.items() if index >= self.spans[0].first}

    def excludes(self, term: int, index: int) -> bool:
        """Return whether this history cannot have an entry, because terms never fall along a log."""
        place = bisect_left(self.spans, index, key=lambda span: span.last)
        if place > 0 and term < self.spans[place - 1].term:
            return True
        if place == len(self.spans):
            return False
        span = self.spans[place]
        return term > span.term or (term < span.term and index >= span.first)

    def first_difference(self, other: "Outline") -> int | None:
        """Return the lowest index at which two histories are known to differ; None if they may be one."""
        indexes = [index for index, sample in self.samples.items() if other.samples.get(index, sample) != sample]
        for one, another in ((self, other), (other, self)):
            for span in one.spans:
                indexes += [index for index in (span.first, span.last) if another.excludes(span.term, index)]
        return min(indexes, default=None)
