"""Positions in the write-ahead log (WAL), and the histories of timelines.

A promotion begins a timeline. Here its number is the epoch of the election, so no two servers ever write the same
timeline. Positions then compare as in Raft: by the timeline of the last record, and then by the length of the log.
"""

import msgspec


class Position(msgspec.Struct, frozen=True, order=True):
    """The end of a record."""

    timeline: int
    lsn: int

    def __str__(self) -> str:
        return f"{lsn_text(self.lsn)} on timeline {self.timeline}"


def parse_lsn(text: str) -> int:
    """Return the number for a text such as "16/B374D848"."""
    high, _, low = text.partition("/")
    return int(high, 16) << 32 | int(low, 16)


def lsn_text(lsn: int) -> str:
    """Return a number as PostgreSQL writes it."""
    return f"{lsn >> 32:X}/{lsn & 0xFFFF_FFFF:X}"


class History(msgspec.Struct, frozen=True):
    """A timeline with its ancestors."""

    timeline: int
    # Where it leaves each ancestor, the oldest first. Timeline 1 has none.
    forks: tuple[Position, ...] = ()

    @classmethod
    def parse(cls, timeline: int, text: str) -> "History":
        """Read a history file. Raise ValueError if it is not one."""
        rows = [line.split() for line in text.splitlines() if line.strip() and not line.startswith("#")]
        return cls(timeline, tuple(Position(int(number), parse_lsn(lsn)) for number, lsn, *_reason in rows))

    def to_text(self) -> str:
        """Return the content of its file."""
        return "".join(f"{fork.timeline}\t{lsn_text(fork.lsn)}\tno recovery target specified\n" for fork in self.forks)

    @property
    def first_lsn(self) -> int:
        """Where the timeline begins."""
        return self.forks[-1].lsn if self.forks else 0

    def contains(self, position: Position) -> bool:
        """Return whether the WAL that ends at a position is a prefix of this timeline's."""
        if position.timeline == self.timeline:
            return True
        return any(fork.timeline == position.timeline and position.lsn <= fork.lsn for fork in self.forks)

    def position_of(self, lsn: int) -> Position:
        """Return the position of the record that ends at a place in this timeline's WAL."""
        return Position(next((fork.timeline for fork in self.forks if lsn <= fork.lsn), self.timeline), lsn)

    def of_ancestor(self, timeline: int) -> "History | None":
        """Return the history of this timeline or of an ancestor; None for any other number."""
        if timeline not in (self.timeline, *(fork.timeline for fork in self.forks)):
            return None
        return History(timeline, tuple(fork for fork in self.forks if fork.timeline < timeline))
