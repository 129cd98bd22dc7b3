"""The open transactions of a database, as its coordinator knows and describes them."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from quorate.server.sql.locks import Locker
from quorate.sqlcore import messages
from quorate.store import Reply


@dataclass(eq=False, slots=True, kw_only=True)
class OpenTransaction(Locker):
    """A transaction that has asked for a lock, or that its client has reported."""

    id: bytes
    user: str
    # Random. It tells the client whether this is still the record that has its locks.
    registration: int
    began_ns: int
    origin: messages.Origin | None = None
    statement: str = ""
    idle_ms: int = 0
    has_turn: bool = False
    # Whether an operator has ended it. The record stays until the client knows.
    is_ended: bool = False
    # The number of times that the node has looked since it last heard of it. Its own pauses do not count that way.
    silent_count: int = 0
    # The latest request until it is decided, the keys that it still needs, and where its answer goes.
    number: int = 0
    request: messages.LockRequest | None = None
    needed: Iterator[tuple[str, int]] | None = None
    reply: Callable[[Reply], None] | None = field(default=None, repr=False)
    has_waited: bool = False
    returned_number: int = -1
    # From when its rows are queued for a commit, nothing else ends it.
    is_committing: bool = False

    def describe(self, now_ns: int) -> str:
        """Return what a user needs in order to find it."""
        origin = self.origin or messages.Origin("an unknown host", 0)
        work = f", {origin.work}" if origin.work else ""
        return (
            f"transaction {self.id.hex()} of process {origin.process} on {origin.host} (user {self.user}{work}), "
            f"open for {(now_ns - self.began_ns) / 1e9:.1f} s, last statement: {self.statement}"
        )
