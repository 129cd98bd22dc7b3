"""The state machine of a range: votes, locks, time, splits and merges. It depends only on the log of the range.

Theory. A transaction is cut into one part per range. Each range compares its part, locks its keys and votes. Votes
never change, so the transaction is committed as soon as all ranges have voted for it, at the highest of their times.
Any node can find the outcome by asking them (`decide`); there is no coordinator's log.

Invariants  Every later version gets a time above `time`, except those of prepared parts, which get at least the time
            of their vote. A prepared part contains all keys of its transaction in this range. The epoch of the range
            that holds a key never decreases.
Source      Aguilera et al. 2007 (Sinfonia); docs/decisions/0022-ranges-and-transactions.md.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

import msgspec

from quorate.base.common.range_messages import (
    CATALOG,
    DONE,
    END,
    RETRY_WINDOW_US,
    SECOND_US,
    Absorb,
    Batch,
    Change,
    Commit,
    Forget,
    Freeze,
    Keys,
    Prepare,
    Query,
    Require,
    Resolve,
    Split,
    Thaw,
    Vote,
    born_at,
)
from quorate.kernel import Codec, marks
from quorate.protocols.transactions.versions import Versions


class Prepared(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A part that this range has voted for."""

    time: int
    part: Commit
    everything: Keys


class RangeState(msgspec.Struct, array_like=True):
    """The replicated state of a range, without its keys."""

    id: int
    # The start of a range never changes.
    start: bytes = b""
    end: bytes = END
    # Increases with every split and every attempt to merge.
    epoch: int = 1
    # The id of the next range; 0 for the last one.
    right: int = 0
    # See `Freeze`; 0: not frozen.
    frozen_for: int = 0
    time: int = 0
    # A leader answers reads up to this time without a log entry, and the next leader starts above it.
    ceiling: int = 0
    # The history is complete from this time on.
    floor: int = 0
    # No version is newer.
    written_at: int = 0
    prepared: dict[bytes, Prepared] = {}
    # Commit time and keys of committed transactions that may still be prepared in other ranges.
    unsettled: dict[bytes, tuple[int, Keys]] = {}
    # Second of birth → transaction → commit time, or 0 if it is aborted.
    outcomes: dict[int, dict[bytes, int]] = {}
    # The latest second whose outcomes were dropped.
    forgotten_s: int = -1
    # See `Require`.
    catalog_version: int = 0
    # An entry was committed by nodes that knew this admission, so the node that it admits may get this state.
    admission: int = 0


STATES: Final[Codec[RangeState]] = Codec(RangeState)


def decide(votes: Sequence[Vote]) -> Vote:
    """Return the outcome of a transaction from the votes of all its ranges, or from any that include an outcome.

    If it is `forgotten`, prepared parts may be aborted: a commit is not forgotten while any part is prepared.
    """
    others = [vote for vote in votes if vote.kind != "prepared"]
    if others:
        return next((vote for vote in others if vote.kind != "forgotten"), others[0])
    return Vote("committed", max(vote.time for vote in votes))


class RangeMachine:
    """Applies the log of one range."""

    def __init__(self, state: RangeState, versions: Versions) -> None:
        self.state = state
        self.versions = versions
        # Called with the writes of a part and their commit time, if set.
        self.on_write: Callable[[Mapping[bytes, bytes | None], int], None] | None = None
        # The keys that prepared parts write, with the time of the vote.
        self._locks: dict[bytes, int] = {}
        # The number of prepared parts that have compared each key, and the parts that have compared spans.
        self._compared: dict[bytes, int] = {}
        self._scanning: dict[bytes, Keys] = {}
        self._index_locks()

    def _index_locks(self) -> None:
        self._locks, self._compared, self._scanning = {}, {}, {}
        for prepared in self.state.prepared.values():
            self._lock(prepared.part, prepared.time)

    def _lock(self, part: Commit, time: int) -> None:
        for key in part.writes:
            self._locks[key] = time
        for key in part.compared.points:
            self._compared[key] = self._compared.get(key, 0) + 1
        if part.compared.spans:
            self._scanning[part.id] = part.compared

    def _unlock(self, part: Commit) -> None:
        for key in part.writes:
            del self._locks[key]
        for key in part.compared.points:
            if count := self._compared.pop(key) - 1:
                self._compared[key] = count
        self._scanning.pop(part.id, None)

    def serves(self, epoch: int) -> bool:
        """Return whether the range accepts a request that was made for an epoch."""
        return epoch == self.state.epoch and not self.state.frozen_for

    # -- time --------

    @property
    def settled_time(self) -> int:
        """The latest time up to which all versions are applied."""
        pending = [one.time - 1 for one in self.state.prepared.values() if one.part.writes]
        return min([self.state.time, *pending])

    def begin_term(self) -> None:
        """Handle a new leader. The old one may still answer reads up to the ceiling."""
        self.state.time = max(self.state.time, self.state.ceiling)

    def advance(self, batch: Batch) -> None:
        """Apply the times of an entry, before its changes."""
        state = self.state
        state.admission = max(state.admission, batch.admission)
        if state.frozen_for:
            return
        state.time = max(state.time, batch.time)
        state.ceiling = max(state.ceiling, batch.ceiling)
        state.floor = max(state.floor, batch.floor)
        while state.outcomes and (second := min(state.outcomes)) < (state.time - RETRY_WINDOW_US) // SECOND_US:
            del state.outcomes[second]
            state.forgotten_s = max(state.forgotten_s, second)

    # -- transactions --------

    def apply(self, epoch: int, change: Change) -> Vote | None:
        """Apply a change other than a split or merge. Return None if it is refused and had no effect."""
        state = self.state
        if isinstance(change, Thaw) and change.left_epoch == state.frozen_for:
            marks.hit("ranges: thawed")
            state.frozen_for = 0
        if not self.serves(epoch):
            return None
        match change:
            case Prepare():
                return self._known(change.part.id) or self._prepare(change)
            case Query():
                return self._known(change.id) or self._end(change.id, Vote("conflict"))
            case Resolve():
                self._resolve(change)
            case Forget():
                for transaction in change.ids:
                    state.unsettled.pop(transaction, None)
            case Require():
                state.catalog_version = max(state.catalog_version, change.catalog_version)
                return Vote("committed", state.time)
            case Freeze() if not state.prepared:
                state.frozen_for = change.left_epoch
        return DONE

    def _known(self, transaction: bytes) -> Vote | None:
        state, second = self.state, born_at(transaction) // SECOND_US
        if transaction in state.prepared:
            return Vote("prepared", state.prepared[transaction].time)
        if transaction in state.unsettled:
            return Vote("committed", state.unsettled[transaction][0])
        time = state.outcomes.get(second, {}).get(transaction)
        if time is not None:
            return Vote("committed" if time else "conflict", time)
        return Vote("forgotten") if second <= state.forgotten_s else None

    def _end(self, transaction: bytes, outcome: Vote) -> Vote:
        self.state.outcomes.setdefault(born_at(transaction) // SECOND_US, {})[transaction] = outcome.time
        return outcome

    def _prepare(self, prepare: Prepare) -> Vote:
        state, part = self.state, prepare.part
        if part.catalog_version < state.catalog_version:
            return self._end(part.id, Vote("conflict", key=CATALOG))
        key = prepare.claimed if prepare.claimed is not None else self._blocked(part)
        objection = self.compare(part.compared, part.since) if key is None else Vote("conflict", key=key)
        if objection is not None:
            return self._end(part.id, objection)
        state.time = max(state.time, part.since) + 1
        if prepare.everything is None:
            return self._write(part, state.time)
        state.prepared[part.id] = Prepared(state.time, part, prepare.everything)
        self._lock(part, state.time)
        return Vote("prepared", state.time)

    def _blocked(self, part: Commit) -> bytes | None:
        """Return a key that a part writes and that a prepared part writes or has compared."""
        for key in part.writes:
            if key in self._locks or key in self._compared:
                return key
            if self._scanning and any(key in keys for keys in self._scanning.values()):
                return key
        return None

    def is_only_compared(self, key: bytes) -> bool:
        """Return whether prepared parts have compared a key, and none writes it."""
        return key not in self._locks and (key in self._compared or any(key in one for one in self._scanning.values()))

    def compare(self, keys: Keys, since: int) -> Vote | None:
        """Return an objection unless the keys are certainly unchanged after a time."""
        key = self.locked(keys, self.state.time)
        if key is None and keys and since < self.state.written_at:
            if since < self.state.floor:
                return Vote("collected")
            key = self.versions.changed(keys, since, self.state.floor)
        return None if key is None else Vote("conflict", key=key)

    def locked(self, keys: Keys, at: int) -> bytes | None:
        """Return one of the keys whose value at a time depends on the outcome of a prepared part."""
        if keys.spans:
            return next((key for key, time in self._locks.items() if time <= at and key in keys), None)
        for key in keys.points:
            if key in self._locks and self._locks[key] <= at:
                return key
        return None

    def _resolve(self, resolve: Resolve) -> None:
        state = self.state
        prepared = state.prepared.pop(resolve.id, None)
        if prepared is None:
            return
        self._unlock(prepared.part)
        if resolve.time:
            time = max(resolve.time, prepared.time)  # it is lower only if the ids of two transactions collide
            state.time = max(state.time, time)
            state.unsettled[resolve.id] = (time, prepared.everything)
            self._write(prepared.part, time)
        else:
            self._end(resolve.id, Vote("conflict"))

    def _write(self, part: Commit, time: int) -> Vote:
        for key, value in part.writes.items():
            self.versions.put(key, time, value)
        self.state.written_at = max(self.state.written_at, time)
        if self.on_write is not None:
            self.on_write(part.writes, time)
        return self._end(part.id, Vote("committed", time))

    # -- splits and merges --------

    def split(self, split: Split) -> RangeState:
        """Give up the keys from a key on, and return the state of their new range."""
        state = self.state
        assert state.start < split.key < state.end, "the key of a split was chosen in this epoch"
        state.epoch += 1
        child = msgspec.structs.replace(state, id=split.child, start=split.key)
        child.outcomes = {second: dict(outcomes) for second, outcomes in state.outcomes.items()}
        state.end, state.right = split.key, split.child
        for half in (state, child):
            parts = [(one, one.part.within(half.start, half.end)) for one in half.prepared.values()]
            half.prepared = {part.id: Prepared(one.time, part, one.everything) for one, part in parts if part.keys}
            half.unsettled = {id_: one for id_, one in half.unsettled.items() if one[1].within(half.start, half.end)}
        self._index_locks()
        marks.hit("ranges: split")
        return child

    def absorb(self, absorb: Absorb) -> RangeState | None:
        """Take over the state of the right neighbour and return it; the caller stores its rows. None: given up."""
        state, right = self.state, STATES.decode(absorb.state)
        assert (right.id, right.frozen_for) == (state.right, state.epoch), "the neighbour is frozen for this epoch"
        if absorb.rows is None or state.prepared:  # a prepared part would lack its keys in the neighbour
            state.epoch += 1
            return None
        state.end, state.right, state.epoch = right.end, right.right, max(state.epoch, right.epoch) + 1
        state.time = max(state.time, right.time, right.ceiling)
        state.floor = max(state.floor, right.floor)
        state.written_at = max(state.written_at, right.written_at)
        state.forgotten_s = max(state.forgotten_s, right.forgotten_s)
        state.catalog_version = max(state.catalog_version, right.catalog_version)
        state.unsettled.update(right.unsettled)
        for second, outcomes in right.outcomes.items():
            state.outcomes.setdefault(second, {}).update(outcomes)
        marks.hit("ranges: merged")
        return right
