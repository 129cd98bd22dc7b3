"""Apply committed entries to the state machine, in order and in slices that do not block the event loop."""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal, Protocol, TypeAlias

from quorate.kernel import Instant, LogIndex, Malformed, NodeId, milliseconds
from quorate.kernel.errors import Stopped
from quorate.node.replication.requests import LATER_VERSION, STAMP, StateMachine, Vocabulary
from quorate.protocols.ordering import COMMAND, AuthoredEntry, Entry

TURN_TIME: Final = milliseconds(5)
"""Applying entries yields to the event loop after this time, so that a node that catches up still responds."""

Spender: TypeAlias = Literal["", "entries", "reads"]


class Budget:
    """Limits the work of one turn: once it is spent, no entry is applied and no read served until the next turn."""

    def __init__(self) -> None:
        # The work that spent the budget of this turn; "" if it is not spent.
        self.spent_by: Spender = ""
        # Whether it was spent at the end of the turn and not in its callbacks.
        self._is_at_end = False

    def renew(self) -> Spender | None:
        """Start the end of a turn; return what spent the last budget, or None if callbacks have spent this one."""
        if self.spent_by and not self._is_at_end:
            self._is_at_end = True
            return None
        spent_by, self.spent_by = self.spent_by, ""
        return spent_by

    def close(self) -> None:
        """Finish the end of a turn; record whether the budget was spent there."""
        self._is_at_end = bool(self.spent_by)


@dataclass(slots=True)
class Applied:
    """An entry that is completely or partly applied."""

    entry: Entry
    # Token of this node's batch; 0 for batches of other nodes and entries without commands.
    token: int
    commands: list[Any]
    # Replies to the commands applied so far, in order.
    replies: list[Any]


class EarlierMeaning(Protocol):
    """Applies the entries that the first release left in a log."""

    @property
    def is_current(self) -> bool:
        """Whether the state has applied no entry of a later version."""

    def apply(self, index: LogIndex, time_ms: int, commands: Sequence[Any]) -> None:
        """Apply a whole entry."""

    def end(self) -> None:
        """Prepare the state for the first entry of a later version."""


class Applying:
    """The committed entries that are not applied yet.

    Args:
        state: the state machine.
        vocabulary: decodes the batches of other nodes.
        node: this node.
        origin: identifies the batches of this node.
        own: returns the commands of this node's batch with a token; None if no caller waits for it.
    """

    def __init__(
        self,
        state: StateMachine,
        vocabulary: Vocabulary,
        node: NodeId,
        origin: int,
        own: Callable[[int], list[Any] | None],
    ) -> None:
        self.entries: deque[Entry] = deque()
        # A partly applied entry, which exceeded the work of one turn.
        self.unfinished: Applied | None = None
        # Since when entries have been waiting without a pause.
        self.busy_since = Instant(0)
        # Payload of all entries that were applied, and of those with commands of this node's clients.
        self.applied_bytes = self.own_bytes = 0
        # Returns whether the next entry must wait.
        self.is_held: Callable[[], bool] = lambda: False
        # Whether the state runs a long command in slices. Until its end, no entry is applied and no read served.
        self.is_suspended = False
        self._resumed = asyncio.Event()
        # How much longer than usual requests may take, because they have waited for such commands.
        self.excused_ns = 0
        # Set if the first release has created the log.
        self.earlier: EarlierMeaning | None = None
        # Called between two entries, if set.
        self.on_applied: Callable[[], None] | None = None
        self._state = state
        self._vocabulary = vocabulary
        self._node = node
        self._origin = origin
        self._own = own
        self._is_stopped = False

    def __bool__(self) -> bool:
        if self._is_stopped or self.is_suspended:
            return False
        return self.unfinished is not None or (bool(self.entries) and not self.is_held())

    def add(self, entries: Sequence[Entry], now: Instant) -> None:
        """Queue entries that were committed."""
        if not self.entries and self.unfinished is None:
            self.busy_since = now
        self.entries.extend(entries)

    def stop(self) -> None:
        """Stop applying entries."""
        self.entries.clear()
        self._is_stopped = True
        self._resumed.set()

    def resume(self) -> None:
        """Continue after a long command."""
        self.is_suspended = False
        self._resumed.set()

    async def whole(self) -> None:
        """Wait until no entry is partly applied, so that the state matches an index and can be checkpointed.

        Raises:
            Stopped: the node stopped in the middle of an entry.
        """
        while self.unfinished is not None or self.is_suspended:
            if self._is_stopped:
                raise Stopped("the node stopped in the middle of an entry, which is replayed from the log")
            self._resumed.clear()
            await (self._resumed.wait() if self.is_suspended else asyncio.sleep(0))

    def step(self) -> Applied | None:
        """Apply the next entry, or the next part of an unfinished one.

        Returns:
            The entry if it is now completely applied; None if it needs another step or was applied before.

        Raises:
            StorageError: the state cannot be read from disk.
        """
        work = self.unfinished
        if work is not None:
            work.replies += self._state.proceed(work.commands[len(work.replies) :])
        else:
            entry = self.entries.popleft()
            if entry.index <= self._state.applied_index:
                return None
            self.applied_bytes += len(entry.payload)
            time_ms, token, commands = self._read(entry)
            if token:
                self.own_bytes += len(entry.payload)
            if self.earlier is not None and self.earlier.is_current:
                if not ((stamp := stamp_of(entry)) and stamp[1] & LATER_VERSION):
                    self.earlier.apply(LogIndex(entry.index), time_ms, commands)
                    return Applied(entry, 0, [], [])
                self.earlier.end()
            work = Applied(entry, token, commands, self._state.apply(LogIndex(entry.index), time_ms, commands))
        self.unfinished = work if len(work.replies) < len(work.commands) else None
        if self.on_applied is not None and self.unfinished is None:
            self.on_applied()
        return work if self.unfinished is None else None

    def _read(self, entry: Entry) -> tuple[int, int, list[Any]]:
        """Return the time, the token and the commands of an entry. The time is 0 if it has no stamp."""
        if (stamp := stamp_of(entry)) is None:
            return 0, 0, []
        time_ms, origin, token = stamp
        self._state.origin = origin
        # A Byzantine node can copy the stamp of another node, but not its signature.
        is_own = origin == self._origin and (not isinstance(entry, AuthoredEntry) or entry.author == self._node)
        own = self._own(token) if is_own else None
        if own is not None:
            return time_ms, token, own
        return time_ms, 0, self.commands_of(entry)

    def commands_of(self, entry: Entry) -> list[Any]:
        """Return the commands of a batch."""
        try:
            return self._vocabulary.decode(memoryview(entry.payload)[STAMP.size :])
        except Malformed:  # every replica ignores the entry
            return []


def stamp_of(entry: Entry) -> tuple[int, int, int] | None:
    """Return the time, the origin and the token of a batch; None for another entry."""
    return STAMP.unpack_from(entry.payload) if entry.kind == COMMAND and len(entry.payload) >= STAMP.size else None
