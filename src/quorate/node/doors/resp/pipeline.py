"""The requests of a connection that the backend has not answered yet, and the order of their replies."""

from collections import deque
from collections.abc import Callable
from typing import Final, TypeAlias, cast

from quorate.node.doors.resp.overload import Window
from quorate.node.doors.resp.table import NO_REPLY, NoReply
from quorate.node.doors.resp.wire import DoorReply
from quorate.node.replication import Pace
from quorate.node.store import Command, Reply

Hook: TypeAlias = Callable[[Reply], DoorReply | NoReply]
"""Transforms the reply to a request before it is sent."""

# Reads in flight per connection. Reads after writes and in leaderless keyspaces cannot be deferred.
_READ_COUNT_MAX: Final = 128
# Requests in flight that need no place in the window.
_FREE_COUNT: Final = 2


class Pipeline:
    """Numbers the requests, so that replies are sent in their order.

    The backend answers writes in order and reads in order, but not both together. So all requests in flight are of one
    kind: while writes are in flight, reads go through the log too; while reads are in flight, a write must wait.
    """

    __slots__ = (
        "_count_max",
        "_pace",
        "_read_count_max",
        "_returned_count",
        "_window",
        "count",
        "deferred",
        "hooks",
        "is_in_window",
        "is_write",
        "issued_count",
    )

    def __init__(self, count_max: int, pace: Pace, window: Window) -> None:
        # Requests in flight / whether they are writes, possibly with reads among them.
        self.count = 0
        self.is_write = False
        # Requests sent to the backend in total.
        self.issued_count = 0
        self._count_max = count_max
        self._pace = pace
        self._window = window
        # Whether the window must be told of the next reply.
        self.is_in_window = False
        self._read_count_max = min(_READ_COUNT_MAX, count_max)
        # (number of a request, hook for its reply, None), or (number, None, reply to send before that request's reply).
        self.hooks: deque[tuple[int, Hook | None, DoorReply]] | None = None
        # Reads in flight that the backend returned unexecuted; the first `_returned_count` were returned since the last
        # call of `take_deferred`.
        self.deferred: list[Command] = []
        self._returned_count = 0

    @property
    def has_writes(self) -> bool:
        """Whether the requests in flight are writes."""
        return self.is_write and self.count > 0

    def begin(self, is_write: bool, hook: Hook | None = None) -> bool:  # noqa: FBT001 - a value, not a switch
        """Reserve the next reply for a request. Return False if the request must wait for those in flight."""
        count = self.count
        if count == 0:
            self.is_write = is_write
        elif is_write:
            if not self.is_write or count >= self._count_max or count >= self._pace.depth:
                return False
        elif count >= self._read_count_max:
            return False
        if count >= _FREE_COUNT:
            self.is_in_window = True
            if not self._window.take(self):
                return False
        if hook is not None:
            self._add(hook, None)
        self.issued_count += 1
        self.count = count + 1
        return True

    def observe_last(self, observe: Callable[[Reply], None]) -> None:
        """Also pass the reply to the newest request in flight to a function, unless other replies already follow it."""
        hooks, number = self.hooks or deque(), self.issued_count - 1
        if hooks and hooks[-1][0] > number:
            return
        inner = hooks.pop()[1] if hooks and hooks[-1][0] == number and hooks[-1][1] else None

        def hook(reply: Reply) -> DoorReply | NoReply:
            observe(reply)
            return reply if inner is None else inner(reply)

        hooks.append((number, hook, None))
        self.hooks = hooks

    def add_reply(self, reply: DoorReply) -> None:
        """Add a reply that does not come from the backend, after those to all requests in flight."""
        self._add(None, reply)

    def _add(self, hook: Hook | None, reply: DoorReply) -> None:
        if self.hooks is None:
            self.hooks = deque()
        self.hooks.append((self.issued_count, hook, reply))

    def answers(self, reply: Reply | Command) -> list[DoorReply]:
        """Return what to send for the reply to a request; the caller has already subtracted the request from `count`.

        A `Command` is a read that was not executed.
        """
        if type(reply) is Command:
            self.count += 1
            self.deferred.insert(self._returned_count, reply)
            self._returned_count += 1
            return []
        sent: list[DoorReply] = []
        # If reads were returned before it, this is an error, and they get the same one.
        failed_count, self._returned_count = self._returned_count, 0
        del self.deferred[:failed_count]
        for _ in range(failed_count):
            self._settle(reply, sent)
            self.count -= 1
        self._settle(reply, sent)
        return sent

    def _settle(self, reply: Reply, sent: list[DoorReply]) -> None:
        """Add the reply to the request completed last, and the server's own replies that follow it."""
        hooks = self.hooks
        completed_count = self.issued_count - self.count
        final: DoorReply | NoReply = reply
        number, hook, _ = hooks[0] if hooks else (0, None, None)
        if hooks and hook is not None and number == completed_count - 1:
            hooks.popleft()
            final = hook(reply)
        if final is not NO_REPLY:
            sent.append(cast("DoorReply", final))
        while hooks and hooks[0][0] == completed_count and hooks[0][1] is None:
            sent.append(hooks.popleft()[2])

    def take_deferred(self, count_max: int) -> list[Command]:
        """Return the next reads to send again; none until the backend has returned all, which keeps their order."""
        if len(self.deferred) < self.count:
            return []
        commands = self.deferred[:count_max]
        del self.deferred[:count_max]
        self._returned_count = 0
        return commands

    def drop(self) -> None:
        """Forget hooks and deferred reads, because no reply will be sent any longer."""
        self.hooks = None
        self.deferred.clear()
