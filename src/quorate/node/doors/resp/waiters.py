"""What blocked clients wait for: an element of a list or sorted set, or new entries of streams."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final, Protocol, TypeAlias, cast

from quorate.base.env import Timer
from quorate.kernel import Caller
from quorate.node.doors.resp.pipeline import Pipeline
from quorate.node.doors.resp.wire import DoorReply
from quorate.node.store import NIL_ARRAY, Command, Reply, ReplyError, StreamRead

XREADY: Final = b"QUORATE.XREADY"

QueueKey: TypeAlias = tuple[int, bytes, bytes]
"""Identifies a queue: the database, the command that tells whether to wait (LLEN, ZCARD or `XREADY`), and the key."""


class BlockedClient(Caller[Reply | Command], Protocol):
    """A connection that runs a blocking command."""

    db: int
    pipeline: Pipeline

    def reply(self, reply: DoorReply) -> None:
        """Send a reply after those to the requests in flight."""

    def set_waiting(self, *, is_waiting: bool) -> None:
        """Hold or resume further requests."""


@dataclass(slots=True, eq=False)
class Waiter:
    """One blocking command of one client."""

    # Holds its other requests while it waits.
    connection: BlockedClient
    # The keys to take an element from.
    keys: list[bytes]
    # LLEN or ZCARD, to count the elements of a key.
    count: bytes
    # Returns the non-blocking command that takes an element from the first non-empty key.
    take: Callable[[list[bytes]], list[bytes]]
    # Converts its reply to the reply of the blocking command.
    reshape: Callable[[Reply], DoorReply]
    # The reply after a timeout.
    nothing: Reply
    # The list that the element is moved to, if any.
    target: bytes | None = None
    # Returns the command that puts back what an attempt took; None if that stays in the store anyway.
    undo: Callable[[Any], list[bytes]] | None = None
    has_left: bool = False
    # The keys of the attempt in progress; empty between attempts.
    tried_keys: list[bytes] = field(default_factory=list)
    has_tried: bool = False
    # Set if the command must end after the attempt in progress: the reply if that attempt finds nothing.
    last_reply: tuple[DoorReply] | None = None
    timer: Timer | None = None

    @property
    def queue_keys(self) -> list[QueueKey]:
        """The queues that it joins."""
        return [(self.connection.db, self.count, key) for key in self.keys]

    def read(self, reply: Reply) -> Reply:
        """Return the result of an attempt from its reply."""
        return reply


class StreamWaiter(Waiter):
    """XREAD or XREADGROUP with BLOCK. Every attempt reads all of its streams."""

    def __init__(self, connection: BlockedClient, request: list[bytes], read: StreamRead) -> None:
        call = [b"QUORATE.XREAD" if read.group is None else b"XREADGROUP", *request[1 : -len(read.ids)]]
        self.group = read.group
        # For each key, the ID after which it reads, or `>`.
        self.ids = dict(zip(read.keys, read.ids, strict=True))
        super().__init__(
            connection, read.keys, XREADY, lambda _: call + [self.ids[key] for key in self.keys], as_is, NIL_ARRAY
        )

    def read(self, reply: Reply) -> Reply:
        """Also remember what `$` meant in the first attempt."""
        if self.group is not None or isinstance(reply, ReplyError):
            return reply
        found, ids = cast("list[Any]", reply)
        self.ids = dict(zip(self.keys, ids, strict=True))
        return cast("Reply", found)


def as_is(reply: Reply) -> DoorReply:
    """Return the reply to an attempt unchanged."""
    return cast("DoorReply", reply)
