"""Bugs in the reads, gateways and clients of ranges. A scripted anomaly or the campaign finds them on whole servers."""

from collections.abc import Generator, Iterator
from typing import Any

from msgspec.structs import replace

from quorate.client.ranges.transaction import RangeTransaction
from quorate.kernel.errors import TimedOut
from quorate.lab.museum.votes import range_bug
from quorate.node.server.ranges.gateway import Gateway
from quorate.node.server.ranges.replica import RangeReplica
from quorate.protocols.transactions import Commit, Get, Keys, Rows, Scan, Vote


@range_bug("writes-retried-without-reads", "TiDB 2.1.7, found by Jepsen", anomaly="P4 lost update")
class _WritesRetriedWithoutReads(Gateway):
    """After a conflict, the writes are committed again without running the transaction again. Updates are lost."""

    async def commit(self, commit: Commit, *, is_cleanup: bool = False) -> Vote:
        vote = await super().commit(commit, is_cleanup=is_cleanup)
        return (
            vote
            if vote.time
            else await super().commit(replace(commit, id=self.new_id(), compared=Keys()), is_cleanup=is_cleanup)
        )


@range_bug("a-snapshot-for-each-read", "YugabyteDB #894, found by Jepsen", anomaly="G-single read skew")
class _ASnapshotForEachRead(Gateway):
    """Each read takes a new time. A transaction sees one account before a transfer, and the other one after it."""

    async def get(self, get: Get) -> Rows:
        return await super().get(replace(get, at=0))


@range_bug("scans-not-compared", "Eswaran et al. 1976 (phantoms)", anomaly="G2 predicate skew")
class _ScansNotCompared(RangeTransaction):
    """A commit compares single keys but not scanned spans. Two transactions each insert what the other found absent."""

    def _compared(self) -> Keys:
        return Keys(super()._compared().points)


@range_bug("no-commit-wait", "Corbett et al. 2012 (Spanner), §4.1.2", anomaly="stale snapshot", time="interval")
class _NoCommitWait(Gateway):
    """A commit is acknowledged before its time has passed. A later snapshot on a node with a slow clock misses it."""

    async def outlast(self, time: int, *, is_commit: bool = False) -> None:
        pass


@range_bug("read-ignores-locks", "Peng & Dabek 2010 (Percolator), §2.2")
class _ReadIgnoresLocks(RangeReplica):
    """A read does not wait for prepared parts. It misses a transaction that is committed but not yet resolved here."""

    def _unlocked(self, *_read: Any) -> Iterator[None]:
        return iter(())


@range_bug("read-ignores-entries-in-flight", "YugabyteDB #616")
class _ReadIgnoresEntriesInFlight(RangeReplica):
    """A leader reads while a write with an earlier time is being replicated. The write later appears in the past."""

    def _close(self, keys: Keys, at: int) -> Iterator[None]:
        self._writing.clear()
        return super()._close(keys, at)


@range_bug("read-above-the-ceiling", "CockroachDB #66562")
class _ReadAboveTheCeiling(RangeReplica):
    """A leader answers reads beyond the ceiling in its log. Its successor does not know, and writes below them."""

    def _close(self, keys: Keys, at: int) -> Iterator[None]:
        self._clock.observe(at)
        return super()._close(keys, min(at, self.state.ceiling))


@range_bug("follower-reads-up-to-the-ceiling", "TiKV, replica reads with async commit")
class _FollowerReadsUpToTheCeiling(RangeReplica):
    """A follower answers up to the ceiling, as a leader does. The leader does not know, and writes below the read."""

    def can_read(self, read: Get | Scan) -> bool:
        return read.at <= self.state.ceiling and super().can_read(replace(read, at=min(read.at, self.state.time)))


@range_bug("latest-without-a-quorum", "VoltDB 6.3, found by Jepsen", anomaly="stale leader")
class _LatestWithoutAQuorum(RangeReplica):
    """A leader answers linearizable reads without confirming that it still leads. It misses its successor's writes."""

    def _latest(self, keys: Keys) -> Generator[None, None, int]:
        yield from self._unlocked(keys, self.state.time)
        return self.state.time


@range_bug("timeout-reported-as-aborted", "TiDB #20976")
class _TimeoutReportedAsAborted(Gateway):
    """A gateway reports a conflict if a vote does not arrive in time. The vote was yes, so a recovery commits."""

    async def commit(self, commit: Commit, *, is_cleanup: bool = False) -> Vote:
        try:
            return await super().commit(commit, is_cleanup=is_cleanup)
        except TimedOut:
            return Vote("conflict")


@range_bug("a-new-id-for-each-retry", "MongoDB 4.2.6, found by Jepsen")
class _ANewIdForEachRetry(Gateway):
    """A repeated commit gets a new id. It conflicts with its own first attempt, or is applied twice."""

    async def commit(self, commit: Commit, *, is_cleanup: bool = False) -> Vote:
        return await super().commit(replace(commit, id=self.new_id()), is_cleanup=is_cleanup)
