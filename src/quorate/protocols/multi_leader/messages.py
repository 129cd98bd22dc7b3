"""Messages between leaders. Feeds and their readers are named by actors, so a node with a new disk starts over."""

from quorate.kernel import Message


class Changes(Message, frozen=True, array_like=True, gc=False, tag=True):
    """A section of the sender's feed. Without cells, it is a heartbeat."""

    feed: int
    # The receiver as the sender knows it. Cells that came from this actor are left out.
    reader: int
    # The sender's conflict rule.
    rule: str
    # Counts the sender's rewinds, so that one gap causes only one.
    attempt: int
    # The section covers the sequence numbers above `after`, up to `through`.
    after: int
    through: int
    cells: tuple[tuple[bytes, bytes], ...]


class Have(Message, frozen=True, array_like=True, gc=False, tag=True):
    """The response to `Changes`: the reader has a feed on its disk up to a sequence number."""

    feed: int
    reader: int
    attempt: int
    through: int
    # The section did not continue there, so the sender must rewind.
    is_gap: bool
