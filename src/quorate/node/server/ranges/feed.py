"""Feed: tells gateways which keys of one range have changed after a time. It runs on the leader.

A request waits until there is a change. It is answered from the recent writes, which are kept only while the range is
watched. Older changes, such as those during an election, are read from the history, which visits the keys of the span.

Invariants  No later write gets a time up to the `at` of a response. `_recent` has all writes after `_complete_since`.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from sortedcontainers import SortedList

from quorate.base.env import Timer
from quorate.kernel import Duration
from quorate.node.server.ranges.directory import Report
from quorate.node.server.ranges.exchange import Follow, Respond, Write, Written
from quorate.node.server.ranges.host import Shared
from quorate.protocols.raft import Raft
from quorate.protocols.transactions import SECOND_US, RangeMachine, Scan, Vote, split_expiry

RECENT_COUNT_MAX: Final = 20_000
_RECENT_US: Final = 10 * SECOND_US
_PAGE_ROW_COUNT: Final = 2_000


@dataclass(eq=False, slots=True)
class _Waiting:
    follow: Follow
    respond: Respond
    # There is no change up to this time.
    since: int


class Feed:
    """The watches of one replica. `report` describes its range, and `tick` advances its time."""

    def __init__(
        self, shared: Shared, machine: RangeMachine, raft: Raft, report: Callable[[], Report], tick: Callable[[], None]
    ) -> None:
        self._shared = shared
        self._machine, self._raft, self._report, self._tick = machine, raft, report, tick
        self._state = machine.state
        self.waiting: dict[_Waiting, Timer] = {}
        # Time, key, and whether it was deleted.
        self._recent = SortedList()
        # The epoch of `_recent`; 0 while no writes are kept.
        self._epoch = self._complete_since = self._asked_at = 0

    def ask(self, follow: Follow, respond: Respond) -> None:
        """Handle a request for the current epoch."""
        state, shared = self._state, self._shared
        self.serve()
        if not self._epoch:
            self._epoch, self._complete_since = state.epoch, state.written_at
            self._machine.on_write = self._note
        self._asked_at = shared.now()
        if follow.at or self._needs_history(follow.since):
            respond(self._from_history(follow))
        elif (written := self._from_recent(follow, follow.since)).writes or follow.end > state.end:
            respond(written)
        else:
            waiting = _Waiting(follow, respond, written.at)
            pause = Duration(min(2 * shared.election_timeout, shared.context.config.request_timeout // 4))
            self.waiting[waiting] = shared.context.env.clock.call_after(pause, lambda: self._end_wait(waiting))

    def serve(self) -> None:
        """Answer the requests that have a change now."""
        if not self._epoch:
            return
        if not self._machine.serves(self._epoch):  # a merge adds writes that did not pass `_note`
            self.stop()
        for waiting in list(self.waiting):
            is_behind = self._needs_history(waiting.since)
            written = self._nothing(waiting.since) if is_behind else self._from_recent(waiting.follow, waiting.since)
            waiting.since = written.at
            if written.writes or is_behind:
                self.waiting.pop(waiting).cancel()
                waiting.respond(written)
        if not self.waiting and self._shared.now() > self._asked_at + _RECENT_US * 1_000:
            self.stop()

    def stop(self) -> None:
        """Keep no more writes, and make the gateways ask again."""
        self._epoch, self._machine.on_write = 0, None
        self._recent.clear()
        stopped, self.waiting = self.waiting, {}
        for waiting, timer in stopped.items():
            timer.cancel()
            waiting.respond(self._report())

    def _end_wait(self, waiting: _Waiting) -> None:
        """Report that nothing has changed, unless another node may lead the range. This does not wake the range."""
        del self.waiting[waiting]
        raft, exchange = self._raft, self._shared.exchange
        if not raft.quorum.has([node for node in raft.configuration.members if exchange.is_up(node)]):
            waiting.respond(self._report())
            return
        if exchange.clock.now() - self._state.time > self._shared.keyspace.history_s * SECOND_US // 2:
            self._tick()  # so that the time of the watch stays within the history
        waiting.respond(self._nothing(waiting.since))

    def _note(self, writes: Mapping[bytes, bytes | None], time: int) -> None:
        recent = self._recent
        recent.update((time, key, value is None) for key, value in writes.items())
        while recent and (len(recent) > RECENT_COUNT_MAX or recent[0][0] < time - _RECENT_US):
            self._complete_since = max(self._complete_since, recent.pop(0)[0])

    def _needs_history(self, since: int) -> bool:
        """Return whether `_recent` lacks writes that can be reported. A prepared transaction holds back later ones."""
        return since < self._complete_since and since < self._machine.settled_time

    def _nothing(self, at: int) -> Written:
        return Written(at, self._state.end, [])

    def _from_recent(self, follow: Follow, since: int) -> Written:
        at, rows = max(since, self._machine.settled_time), []
        for row in self._recent.irange((since + 1,)):
            if row[0] > at:
                break
            if follow.start <= row[1] < follow.end:
                rows.append(row)
                at = row[0] if len(rows) == _PAGE_ROW_COUNT else at
        return Written(at, self._state.end, self._described(rows))

    def _from_history(self, follow: Follow) -> Written | Vote:
        state, machine = self._state, self._machine
        if follow.since < state.floor:
            return Vote("collected")
        at, end = follow.at or max(follow.since, machine.settled_time), min(follow.end, state.end)
        page = machine.versions.page(Scan(follow.start, end, at, _PAGE_ROW_COUNT, follow.since, follow.resume_after))
        writes = self._described((time, key, value is None) for key, time, value in page.rows)
        return Written(at, state.end, writes, page.resume)

    def _described(self, rows: Iterable[tuple[int, bytes, bool]]) -> list[Write]:
        """Return the kind of each write. Deleting a key that does not exist is not a change."""
        writes: list[Write] = []
        for time, key, is_deleted in rows:
            if not is_deleted:
                writes.append((time, key, "put"))
            elif time <= self._state.floor:
                writes.append((time, key, "delete"))
            elif before := self._machine.versions.lookup([key], time - 1, 0).rows[0][2]:
                writes.append((time, key, "expire" if 0 < split_expiry(before)[0] <= time // 1_000 else "delete"))
        return writes
