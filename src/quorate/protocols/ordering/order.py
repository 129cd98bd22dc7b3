"""The order of delivered entries: a filter that establishes it, and a check over all nodes and all their lives."""

from quorate.kernel import LogIndex, NodeId
from quorate.protocols.ordering.entries import COMMAND, EMPTY, Entry


def in_primary_order(entry: Entry, previous_epoch: int) -> Entry:
    """Return what to deliver for an entry of a log whose slots are decided independently, so that rule 3 holds.

    A leader has an even epoch, and proposes an EMPTY entry followed by its commands, in consecutive slots. A command
    is delivered only while that run is unbroken. Anything else is replaced by an EMPTY entry with an odd epoch, which
    ends the run. The epoch of the previous delivered entry is the only state, and every checkpoint contains it.
    """
    is_in_order = entry.epoch == previous_epoch if entry.kind == COMMAND else entry.epoch > previous_epoch
    return entry if is_in_order else Entry(entry.index, previous_epoch | 1, EMPTY, b"")


class InvariantBroken(AssertionError):
    """A safety property of a protocol is violated; the message gives the property, the nodes and the index."""


class DeliveredOrder:
    """The entries that any node of a group has delivered. Complexity: O(1) per entry."""

    def __init__(self) -> None:
        self.entries: dict[LogIndex, Entry] = {}

    def delivered(self, node: NodeId, entry: Entry, *, after: LogIndex) -> None:
        """Record that a node delivered an entry after the one at `after`, in its current life.

        Raises:
            InvariantBroken: an index was skipped or repeated, another node delivered another entry there, or the epoch
                fell.
        """
        if entry.index != after + 1:
            raise InvariantBroken(f"order: node {node} delivers index {entry.index} after {after}")
        agreed = self.entries.setdefault(entry.index, entry)
        if agreed != entry:
            raise InvariantBroken(f"agreement: node {node} delivers {entry!r}, another delivered {agreed!r}")
        before = self.entries.get(after)
        if before is not None and entry.epoch < before.epoch:
            raise InvariantBroken(f"epochs: {entry!r} follows {before!r}")
