"""Requests that wait for a long command outside of their lane, so that those of other connections pass them.

A lane answers all its requests in one order. To take a request out of it, its caller is replaced by a `HeldRequest`,
which receives what the lane answers. The request is later submitted again with its real caller, or gets its reply.

Invariant: while a connection has a held request, all its later requests of that lane are held behind it. So they take
effect, and are answered, in the order of their arrival.
"""

from collections import deque
from collections.abc import Callable, Hashable, Iterable
from dataclasses import dataclass
from typing import Any, ClassVar, Final, TypeAlias

from quorate.base.common.caller import Answer
from quorate.base.common.deferrals import Deferred, Reason, deferred
from quorate.base.common.reply import ReplyError
from quorate.node.replication.requests import Caller, Callers, GroupConfig, Lane, Vocabulary

_Batches: TypeAlias = Iterable[tuple[list[Any], list[Caller], int]]

SKIPPED: Final = deferred(Reason.SKIPPED)
_UNKNOWN: Final = ReplyError("TIMEDOUT", "this node has not seen the end of the long command; it may be executed")
_UNREACHABLE: Final = ReplyError("UNREACHABLE", "this node has stopped or has no leader; the request was not executed")
_CROWDED: Final = ReplyError("OVERLOADED", "too many requests wait for a long command; this one was not executed")


def _connection_of(caller: Hashable) -> Hashable:
    """Routing gives each request a caller of its own, which names the one that it answers as `forwards_to`."""
    while (outer := getattr(caller, "forwards_to", None)) is not None:
        caller = outer
    return caller


@dataclass(slots=True, eq=False)
class HeldRequest:
    """A request, and the caller that takes the place of its own."""

    defers_reads: ClassVar[bool] = True

    number: int
    command: Any
    caller: Caller
    # Whether its lane has not answered it yet.
    is_in_lane: bool
    # What it waits for, or its final reply.
    reply: Any = SKIPPED

    @property
    def reason(self) -> Reason | None:
        """Why it waits; None if it has its reply."""
        return self.reply.reason if type(self.reply) is Deferred else None

    def complete(self, reply: Any) -> None:
        """Accept the answer of the lane. A read comes back as it is."""
        self.is_in_lane = False
        if reply is not self.command:
            self.reply = reply

    def flush(self) -> None:
        """Do nothing: `HeldRequests.release` flushes the real caller."""


class HeldRequests:
    """The held requests of one lane. `submit` passes a request to that lane."""

    def __init__(
        self, lane: Lane, callers: Callers, config: GroupConfig, submit: Callable[[Any, Caller], None]
    ) -> None:
        # The requests of each connection, in order.
        self.lines: dict[Hashable, deque[HeldRequest]] = {}
        self.count = 0
        # Whether the requests of all connections are held, and none is released.
        self.holds_all = False
        # Set by the node: returns the ids of the long commands that have not ended.
        self.running_ids: Callable[[], list[int]] = list
        self._lane = lane
        self._callers = callers
        self._config = config
        self._submit = submit
        self._last_number = 0
        # The request that is being submitted again.
        self._leaving: HeldRequest | None = None
        # The place in the lane of the last request that was submitted again.
        self._submitted_count = 0

    @property
    def is_settled(self) -> bool:
        """Whether all requests that were held have been answered."""
        return not self.lines and self._lane.answered_count >= self._submitted_count

    def _add(self, command: Any, caller: Caller, *, is_in_lane: bool) -> HeldRequest:
        self._last_number += 1
        self.count += 1
        request = HeldRequest(self._last_number, command, caller, is_in_lane)
        self.lines.setdefault(_connection_of(caller), deque()).append(request)
        return request

    def has_line(self, caller: Caller) -> bool:
        """Return whether the connection of a caller has held requests."""
        return bool(self.lines) and _connection_of(caller) in self.lines

    def holds(self, command: Any, caller: Caller) -> bool:
        """Hold a new request if it must not enter the lane now; return whether it is held."""
        if self._leaving is not None and self._leaving.command is command:
            return False
        is_behind = self.has_line(caller)
        if not (is_behind or self.holds_all):
            return False
        request = self._add(command, caller, is_in_lane=False)
        if is_behind and self.count > self._config.pending_count_max:
            request.command = None
            request.reply = _CROWDED
        return True

    def take(self, batches: _Batches, only: Hashable = None) -> list[HeldRequest]:
        """Hold the pending requests of the lane and return them; with `only`, those of its connection.

        Each batch is its commands, its callers, and the place of its first pending request. Complexity: O(pending).
        """
        connection = _connection_of(only)
        number = self._lane.answered_count
        # Requests that have been held since the pending ones were submitted stay behind them.
        later = self.lines
        self.lines = {}
        taken: list[HeldRequest] = []

        def substitute(command: Any, caller: Caller) -> Caller:
            if only is not None and _connection_of(caller) is not connection:
                return caller
            taken.append(self._add(command, caller, is_in_lane=True))
            return taken[-1]

        for commands, callers, start in batches:
            for place in range(start, len(callers)):
                number += 1
                callers[place] = substitute(commands[place], callers[place])
                refusals = self._lane.refusals_after(number)
                refusals[:] = [(substitute(None, caller), reply) for caller, reply in refusals]
        for key, line in self.lines.items():
            line.extend(later.get(key, ()))
        self.lines = later | self.lines
        self._lane.forget()
        return taken

    def _requests(self) -> Iterable[HeldRequest]:
        return (request for line in self.lines.values() for request in line)

    def finish(self, long_id: int, reply: Any) -> None:
        """Give a long command its reply, if its client is on this node."""
        for request in self._requests():
            if request.reason is Reason.RUNNING and request.reply.long_id == long_id:
                request.reply = reply

    def refuse_queued(self, command: Any, error: ReplyError) -> None:
        """Fail the long commands that wait for their turn and equal this one."""
        for request in self._requests():
            if request.reason is Reason.QUEUED and request.command == command:
                request.reply = error

    def fail_running(self) -> None:
        """Stop waiting for the replies of long commands."""
        for request in self._requests():
            if request.reason is Reason.RUNNING:
                request.reply = _UNKNOWN

    def fail_all(self) -> None:
        """Stop waiting, because this node will not learn the end of a long command in time."""
        self.fail_running()
        for request in self._requests():
            if request.reason is not None and not request.is_in_lane:
                request.reply = _UNREACHABLE

    def stop(self) -> None:
        """Answer all requests, after the lane has answered its own."""
        self.holds_all = False
        self.fail_all()
        self.release()

    def release(self) -> None:
        """Submit or answer the requests that no longer wait."""
        while not self.holds_all and (ready := self._ready()):
            for request in sorted(ready, key=self._rank):
                self._release_first(_connection_of(request.caller))

    def _rank(self, request: HeldRequest) -> tuple[bool, int]:
        return False, request.number

    def _ready(self) -> list[HeldRequest]:
        running_ids = self.running_ids()
        # Long commands try one at a time, because each attempt takes a whole turn of every node.
        is_free = not running_ids and self._lane.answered_count >= self._submitted_count
        ready = []
        for line in self.lines.values():
            for request in line:
                reason = request.reason
                if request.is_in_lane:
                    break
                if reason in (Reason.RUNNING, Reason.RESERVED) and request.reply.long_id in running_ids:
                    break
                if reason is Reason.QUEUED:
                    if not is_free:
                        break
                    is_free = False
                ready.append(request)
        return ready

    def _release_first(self, connection: Hashable) -> None:
        request = self.lines[connection].popleft()
        self.count -= 1
        if not self.lines[connection]:
            del self.lines[connection]
        if request.reason is Reason.RUNNING:  # the state is being replaced, and no longer has it
            request.reply = _UNKNOWN
        if request.reason is not None:
            self._leaving = request
            self._submit(request.command, request.caller)
            self._leaving = None
            self._submitted_count = self._lane.accepted_count
        elif self._lane.refuse(request.caller, request.reply):
            self._callers.add(request.caller)

    def check_invariants(self) -> None:
        """Assert that no request is lost or held twice."""
        assert self.count == sum(map(len, self.lines.values())), "all are counted"
        assert all(self.lines.values()), "only connections with held requests have a line"
        assert not any(type(request.caller) is HeldRequest for request in self._requests()), "a request is held once"
        assert self.lines or not self.holds_all, "a deferred request is held until all are sorted"


class HeldWrites(HeldRequests):
    """The held writes of a group.

    When one is deferred, later writes of its connection may already be in the log. So the state skips all writes of
    this node. They are held too, and submitted again when no batch is in flight.
    """

    def __init__(
        self,
        lane: Lane,
        callers: Callers,
        config: GroupConfig,
        submit: Callable[[Any, Caller], None],
        vocabulary: Vocabulary,
    ) -> None:
        super().__init__(lane, callers, config, submit)
        self._vocabulary = vocabulary
        self._halted_index = 0

    def halt(self, deferral: Deferred, pending: _Batches) -> None:
        """Hold all pending and new writes, before the lane answers a batch that ends with a deferral."""
        self._halted_index = deferral.halted_index
        if not self.holds_all:
            self.holds_all = True
            self.take(pending)

    def resume(self) -> None:
        """Make the state apply writes again, once the lane is empty. If that is lost, `halt` follows again."""
        self.holds_all = False
        self._submit(self._vocabulary.resume(self._halted_index), Answer())

    def _rank(self, request: HeldRequest) -> tuple[bool, int]:
        """SQL, jobs and locks go first, so that they are not skipped again behind each of many expensive commands.

        That only decides whose turn it is. A connection always releases its first request.
        """
        return request.reason is not None and self._vocabulary.can_be_long(request.command), request.number
