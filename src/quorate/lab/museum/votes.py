"""Bugs in votes, locks, recovery, splits and merges of ranges. The explorer finds the shortest run that shows each."""

import inspect
from collections.abc import Callable, Sequence
from typing import Any

from msgspec.structs import replace

from quorate.lab.museum.bug import exhibit
from quorate.protocols.transactions import (
    STATES,
    Absorb,
    Batch,
    Change,
    Commit,
    Coordinator,
    Freeze,
    Keys,
    Prepare,
    Query,
    RangeMachine,
    RangeState,
    Resolve,
    Split,
    Vote,
)

_SINFONIA = "Aguilera et al. 2007 (Sinfonia)"


def range_bug(name: str, source: str, **conditions: Any) -> Callable[[type], type]:
    """Register a class whose docstring is its story. See `run_ranges` for the conditions `scope` and `anomaly`."""
    is_random = not conditions.keys() & {"scope", "anomaly"}
    return lambda kind: exhibit(
        name=name,
        story=inspect.getdoc(kind),
        source=source,
        layer="ranges",
        caught_by=("invariant",) if "scope" in conditions else ("anomaly", "divergence"),
        level="ranges",
        conditions=conditions,
        seeds_max=200 if is_random else 1,
        is_slow=is_random,
    )(kind)


# -- votes and locks --------


@range_bug("compared-but-not-locked", _SINFONIA, scope="locks")
class _ComparedButNotLocked(RangeMachine):
    """A prepared part locks only the keys that it writes. A key that it has read can change before it commits."""

    def _blocked(self, part: Commit) -> bytes | None:
        return next((key for key in part.writes if key in self._locks), None)


@range_bug("lock-ignored-at-its-own-time", "CockroachDB #676", scope="retry")
class _LockIgnoredAtItsOwnTime(RangeMachine):
    """A read at exactly the time of a vote ignores its lock. The transaction may commit at that time."""

    def locked(self, keys: Keys, at: int) -> bytes | None:
        return super().locked(keys, at - 1)


@range_bug("vote-before-the-snapshot", "YugabyteDB #975", scope="locks")
class _VoteBeforeTheSnapshot(RangeMachine):
    """A range votes by its own clock. With a gateway that is ahead, a transaction commits before its own reads."""

    def _prepare(self, prepare: Prepare) -> Vote:
        part = replace(prepare.part, since=min(prepare.part.since, self.state.time))
        return super()._prepare(replace(prepare, part=part))


@range_bug("vote-at-the-time-of-a-read", "CockroachDB #9083, found by Jepsen", scope="leader")
class _VoteAtTheTimeOfARead(RangeMachine):
    """A vote gets the current time of its range instead of the next one. A read at that time has missed it."""

    def _prepare(self, prepare: Prepare) -> Vote:
        self.state.time -= 1
        return super()._prepare(prepare)


@range_bug("refusal-not-remembered", _SINFONIA, scope="retry")
class _RefusalNotRemembered(RangeMachine):
    """A range forgets that it voted no. The repeated request commits, although the client got a conflict."""

    def _end(self, transaction: bytes, outcome: Vote) -> Vote:
        return outcome if outcome.key else super()._end(transaction, outcome)


@range_bug("commit-not-remembered", "TiKV #12615", scope="retry-split")
class _CommitNotRemembered(RangeMachine):
    """A range forgets a commit as soon as it has written it. The repeated request commits a second time."""

    def _end(self, transaction: bytes, outcome: Vote) -> Vote:
        return outcome if outcome.time else super()._end(transaction, outcome)


@range_bug("written-at-the-time-of-the-vote", "CockroachDB #36431", scope="retry")
class _WrittenAtTheTimeOfTheVote(RangeMachine):
    """Each part is written at the time of its own vote. A snapshot between the votes shows half of the transaction."""

    def _resolve(self, resolve: Resolve) -> None:
        super()._resolve(replace(resolve, time=min(resolve.time, 1)))


@range_bug("commit-time-not-followed", "Kulkarni et al. 2014 (hybrid logical clocks)", scope="locks")
class _CommitTimeNotFollowed(RangeMachine):
    """A range does not advance to a commit time that another range chose. Its next write gets an earlier time."""

    def _resolve(self, resolve: Resolve) -> None:
        time = self.state.time
        super()._resolve(resolve)
        self.state.time = time


@range_bug("new-leader-below-the-ceiling", "TiKV #8468", scope="leader")
class _NewLeaderBelowTheCeiling(RangeMachine):
    """A new leader continues from the time of the last entry. It writes below reads that the old one has answered."""

    def begin_term(self) -> None:
        pass


@range_bug("compared-with-collected-history", "bedrock-kv #116", scope="history")
class _ComparedWithCollectedHistory(RangeMachine):
    """A transaction that is older than the history is compared with what is left, and misses a deletion."""

    def compare(self, keys: Keys, since: int) -> Vote | None:
        return super().compare(keys, max(since, self.state.floor))


# -- coordinators and recovery --------


@range_bug("query-leaves-no-trace", "TiKV, before its protected rollbacks", scope="recovery")
class _QueryLeavesNoTrace(RangeMachine):
    """A range without a vote answers a recovery with no, but does not record it. The late request then gets a yes."""

    def apply(self, epoch: int, change: Change) -> Vote | None:
        if isinstance(change, Query) and self.serves(epoch):
            return self._known(change.id) or Vote("conflict")
        return super().apply(epoch, change)


@range_bug("prepared-after-it-was-forgotten", _SINFONIA, scope="retry-split")
class _PreparedAfterItWasForgotten(RangeMachine):
    """A range drops old outcomes but still accepts requests of that age. A very late copy commits again."""

    def advance(self, batch: Batch) -> None:
        super().advance(batch)
        self.state.forgotten_s = -1


@range_bug("resolved-part-counts-as-missing", "CockroachDB #37866", scope="recovery")
class _ResolvedPartCountsAsMissing(RangeMachine):
    """A commit expires while another range still has a prepared part. The recovery of that part aborts it."""

    def _resolve(self, resolve: Resolve) -> None:
        super()._resolve(resolve)
        self.state.unsettled.clear()


@range_bug("recovery-asks-only-its-own-range", "YugabyteDB #30555", scope="recovery")
class _RecoveryAsksOnlyItsOwnRange(RangeMachine):
    """A part does not record the keys of the other parts. Its recovery takes one vote for all of them."""

    def _prepare(self, prepare: Prepare) -> Vote:
        return super()._prepare(replace(prepare, everything=prepare.everything and prepare.part.keys))


@range_bug("commit-time-of-the-first-vote", "Corbett et al. 2012 (Spanner), §4.2.1", scope="retry")
class _CommitTimeOfTheFirstVote(Coordinator):
    """The commit time is that of the first vote, not the highest. Other ranges were already read at that time."""

    def advance(self, votes: Sequence[Vote]) -> bool:
        return super().advance(votes[:1] if all(vote.kind == "prepared" for vote in votes) else votes)


@range_bug("recovery-chooses-its-own-time", "CockroachDB's RFC on parallel commits", scope="recovery")
class _RecoveryChoosesItsOwnTime(Coordinator):
    """A recovery commits at a time after all votes. The gateway is only slow, and commits at the highest vote."""

    def advance(self, votes: Sequence[Vote]) -> bool:
        now = Vote("prepared", 1 + max(vote.time for vote in votes))
        return super().advance(votes if self.commit else [*votes, now])


@range_bug("unknown-reported-as-aborted", "CockroachDB #103817", scope="retry-split")
class _UnknownReportedAsAborted(Coordinator):
    """A gateway reports a conflict if the ranges no longer know the outcome. An earlier attempt had committed."""

    def advance(self, votes: Sequence[Vote]) -> bool:
        return super().advance([Vote("conflict") if vote.kind == "forgotten" else vote for vote in votes])


# -- splits and merges --------


@range_bug("request-for-an-old-epoch", "TiKV #1682", scope="split")
class _RequestForAnOldEpoch(RangeMachine):
    """A range accepts a request from before its split. It votes for keys that now belong to the other half."""

    def serves(self, _epoch: int) -> bool:
        return super().serves(self.state.epoch)


@range_bug("frozen-range-serves", "CockroachDB's note on range merges", scope="merge-time")
class _FrozenRangeServes(RangeMachine):
    """A range accepts writes after it has sent its keys to its neighbour. The merge loses them."""

    def serves(self, epoch: int) -> bool:
        return epoch == self.state.epoch


@range_bug("frozen-with-a-prepared-part", "CockroachDB #36318", scope="merge")
class _FrozenWithAPreparedPart(RangeMachine):
    """A range is merged while it has a prepared part. Its vote has been counted, and its writes are lost."""

    def apply(self, epoch: int, change: Change) -> Vote | None:
        if isinstance(change, Freeze):
            self.state.frozen_for = change.left_epoch
        return super().apply(epoch, change)


@range_bug("one-vote-for-both-halves", "a model of this protocol", scope="merge")
class _OneVoteForBothHalves(RangeMachine):
    """A range with a prepared part absorbs its neighbour. Its vote then also counts for keys that it has not locked."""

    def absorb(self, absorb: Absorb) -> RangeState | None:
        prepared, self.state.prepared = self.state.prepared, {}
        right = super().absorb(absorb)
        self.state.prepared = prepared
        return right


@range_bug("merge-given-up-and-completed", "TiKV #15625", scope="merge-time")
class _MergeGivenUpAndCompleted(RangeMachine):
    """After a merge, a range still points to its former neighbour, which concludes that it failed and serves again."""

    def absorb(self, absorb: Absorb) -> RangeState | None:
        neighbour, right = self.state.right, super().absorb(absorb)
        self.state.right = neighbour
        return right


def _forgets(step: str, field: str, scope: str, source: str, story: str) -> None:
    """Register a split or merge that does not pass on one field of `RangeState`."""

    def without(state: RangeState, during: str) -> RangeState:
        return replace(state, **{field: getattr(RangeState(0), field)}) if during == step else state

    class Forgetful(RangeMachine):
        def split(self, split: Split) -> RangeState:
            return without(super().split(split), "split")

        def absorb(self, absorb: Absorb) -> RangeState | None:
            return super().absorb(replace(absorb, state=STATES.encode(without(STATES.decode(absorb.state), "merge"))))

    Forgetful.__doc__ = f"After a {step}, {story}."
    range_bug(f"{step}-forgets-{field}", source, scope=scope)(Forgetful)


_forgets("split", "prepared", "split", "YugabyteDB #30555", "the new range lacks the locks and writes of a commit")
_forgets("split", "outcomes", "retry-split", "MongoDB SERVER-54626", "a repeated commit is applied a second time")
_forgets("split", "ceiling", "leader", "CockroachDB #3148", "the new range writes below reads of the old one")
_forgets("split", "floor", "history", "CockroachDB #16216", "collected history is read as if it were complete")
_forgets("merge", "outcomes", "merge-time", "CockroachDB #36022", "a repeated commit is applied a second time")
_forgets("merge", "ceiling", "merge-time", "TiKV #8508", "the range writes below reads of the absorbed one")
_forgets("merge", "floor", "history", "CockroachDB #16216, for merges", "collected history is read as complete")
