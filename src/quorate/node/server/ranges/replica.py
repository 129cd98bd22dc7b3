"""RangeReplica: the requests of one range on one node. It batches changes into entries, and decides when to read.

A read at time S is correct once no version at or before S can appear. Any replica knows this if S is not after the
time of its state. The leader also knows it up to the applied ceiling: it stamps all later entries above S, and its
successor starts above the ceiling. So a deposed leader still answers correctly, without a lease.
"""

import logging
from collections import deque
from collections.abc import Callable, Generator, Iterator
from functools import partial
from typing import Final

import msgspec

from quorate.kernel import LogIndex, NodeId, Output, Received, milliseconds
from quorate.kernel.errors import StorageError
from quorate.node.replication import LogHolds, last_admission
from quorate.node.server.config import group_of
from quorate.node.server.ranges.claims import Claims, WaitingWriters
from quorate.node.server.ranges.directory import Report
from quorate.node.server.ranges.exchange import Changes, Follow, QueuedClaim, Respond, Result, Sleep
from quorate.node.server.ranges.feed import Feed
from quorate.node.server.ranges.host import RangeHost, Shared
from quorate.protocols.ordering import (
    Campaign,
    Committed,
    Entry,
    Propose,
    Read,
    ReadFailed,
    ReadReady,
    RoleChanged,
    SendSnapshot,
)
from quorate.protocols.raft import AppendEntries, AppendResult, Leader, RaftMessage
from quorate.protocols.transactions import (
    BATCHES,
    BUNDLE_COUNT_MAX,
    DONE,
    END,
    Change,
    Check,
    Claim,
    Commit,
    Forget,
    Get,
    Keys,
    Prepare,
    Resolve,
    Rows,
    Scan,
    Vote,
    Votes,
    split_group,
)

log = logging.getLogger("quorate.ranges")

# How far the ceiling is ahead of the wall clock, and at least ahead of the entry. Greater: fewer entries for a range
# that is only read, but its time jumps further when its leader changes.
_LEAD_US: Final = 250_000
_LEAD_US_MIN: Final = 10_000
_BATCH_BYTES: Final = 1 << 20
_LINGER: Final = milliseconds(50)
"""How long changes for which no client waits are held back, so that they can share the entry of the next commit."""
_PENDING_COUNT_MAX: Final = 10_000
SAMPLE_COUNT: Final = 64


class RangeReplica:
    """One range on one node. `send_snapshot` is called with this replica and a peer that needs one."""

    def __init__(self, shared: Shared, range_id: int, send_snapshot: Callable[["RangeReplica", NodeId], None]) -> None:
        self.id = range_id
        self.copy = shared.copies.held[range_id]
        self.state = self.copy.state
        self.machine = shared.copies.machines[range_id]
        self.host = RangeHost(shared, self.copy, self._on_output)
        self.raft = self.host.machine
        self.claims = Claims()
        self._writers = WaitingWriters()
        # Counted here, and turned into the estimates of a `Report` by `Upkeep`.
        self.request_count = self.applied_bytes = self.size_bytes = self.requests_per_s = 0
        self.samples: deque[bytes] = deque(maxlen=SAMPLE_COUNT)
        self.hot_key: bytes | None = None
        self.holds = LogHolds(shared.context.env.clock, self.raft, f"range {range_id} of {shared.name}")
        self.feed = Feed(shared, self.machine, self.raft, self.report, self.tick)
        # Called between two entries, if set.
        self.on_applied: Callable[[], None] | None = None
        self._shared = shared
        self._clock = shared.exchange.clock
        self._send_snapshot = send_snapshot
        self._queued: deque[tuple[int, Change, Respond]] = deque()
        # The entries of this leadership in flight, by index; and the last of them that writes a key.
        self._proposed: dict[int, list[tuple[int, Change, Respond]]] = {}
        self._writing: dict[bytes, int] = {}
        self._proposed_at = shared.now()
        # Waiting reads: epoch, deadline, remaining steps, receiver.
        self._reads: list[tuple[int, int, Iterator[Rows | Vote | None], Respond]] = []
        self._needs_entry = self._is_lingering = False
        # The numbers of the latest confirmation of leadership that is needed, was started, and has succeeded.
        self._round_needed = self._round_started = self._round_confirmed = 0
        self._splits = shared.context.splits
        self._log_key = (group_of(shared.name, "ranges"), range_id)
        if self._splits is not None:
            self._splits.add(self._log_key, self.holds.name, self.raft)

    @property
    def is_leader(self) -> bool:
        """Whether this node leads the range and has applied all entries of earlier leaders."""
        return isinstance(self.raft.role, Leader) and self.copy.applied.epoch == self.raft.term

    @property
    def is_idle(self) -> bool:
        """Whether no request, entry or transaction is in progress."""
        state = self.state
        has_requests = self._queued or self._reads or self.claims or self.copy.entries
        return not (has_requests or state.prepared or state.unsettled or state.frozen_for)

    def report(self) -> Report:
        """Describe the range for directories."""
        state, estimates = self.state, (self.size_bytes, self.requests_per_s, self.hot_key)
        return Report(
            self.id, state.start, state.end, state.epoch, state.right, self.copy.applied, self.raft.leader, *estimates
        )

    def stop(self) -> None:
        """Stop the machine, and send waiting requests elsewhere."""
        self.host.sleep()
        self.host.stop()
        if self._splits is not None:
            self._splits.remove(self._log_key)
        self._redirect_all()

    def _redirect_all(self) -> None:
        changes = [change for batch in (*self._proposed.values(), self._queued) for change in batch]
        responders = [change[-1] for change in changes] + [read[-1] for read in self._reads]
        responders += self.claims.responders()
        self._queued, self._proposed, self._writing, self._reads, self.claims = deque(), {}, {}, [], Claims()
        self._needs_entry = False
        self.feed.stop()
        for respond in responders:
            respond(self.report())

    def _touch(self) -> None:
        self.host.wake()
        self._shared.touched[self.id] = None
        self._shared.context.turn.ask()

    # -- requests --------

    def ask(
        self,
        epoch: int,
        question: Get | Scan | Check | Claim | QueuedClaim | Change | Changes | Follow,
        respond: Respond,
    ) -> None:
        """Handle a request for an epoch."""
        is_past = isinstance(question, (Get, Scan)) and self.can_read(question)
        is_full = len(self._queued) + len(self._reads) >= _PENDING_COUNT_MAX
        if is_full or not self.machine.serves(epoch) or not (is_past or self.is_leader):
            if self.raft.leader is None or not self._shared.exchange.is_up(self.raft.leader):
                self.host.wake()
            respond(self.report())
        elif isinstance(question, (Get, Scan, Check)):
            self._count(question.keys if isinstance(question, Get) else [])
            self._step(
                epoch, self._shared.now() + self._shared.context.config.request_timeout, self._read(question), respond
            )
        elif isinstance(question, Follow):
            self.feed.ask(question, respond)
        elif isinstance(question, Claim):
            self.host.wake()
            respond(self.claims.take(question, self._shared.now()))
        elif isinstance(question, QueuedClaim):
            self.host.wake()
            self.claims.queue(question.claim, self._shared.now(), respond)
        elif isinstance(question, Changes):
            collect = _collector(len(question.changes), respond)
            for place, change in enumerate(question.changes):
                self._accept(change, partial(collect, place))
        else:
            self._accept(question, respond)

    def _accept(self, change: Change, respond: Respond) -> None:
        if isinstance(change, Prepare):
            part = change.part
            self._count(list(part.writes))
            if self.claims:
                change = Prepare(part, change.everything, self.claims.against(part.owner, part.writes))
            everything = change.everything
            # Only a joint commit, because its gateway tries again by itself after a conflict on a key that it lacks.
            if everything and self._writers.are_delayed_by(part, self._shared.now()) and split_group(everything)[1]:
                change = Prepare(part, everything, END)
        self.propose(change, respond)

    def _count(self, keys: list[bytes]) -> None:
        """Record load. Each key counts as a request, because clients combine their reads."""
        self.request_count += min(len(keys), BUNDLE_COUNT_MAX) or 1
        self.samples.extend(keys[:: 1 + len(keys) // SAMPLE_COUNT])

    def propose(self, change: Change, respond: Respond = lambda _result: None) -> None:
        """Add a change for the current epoch to the next entry."""
        self._queued.append((self.state.epoch, change, respond))
        if self._needs_entry:
            return
        if self._reads or not isinstance(change, Forget if self.feed.waiting else (Resolve, Forget)):
            self.tick()
        elif not self._is_lingering:
            self._is_lingering = True
            self._shared.context.env.clock.call_after(_LINGER, self._stop_lingering)

    def _stop_lingering(self) -> None:
        self._is_lingering = False
        if self._queued:
            self.tick()

    def tick(self) -> None:
        """Advance the times of the range with an entry, even if there are no changes."""
        self._needs_entry = True
        self._touch()

    def end_turn(self) -> None:
        """Propose the changes of this turn, and confirm leadership for its reads."""
        if not self.is_leader:
            return
        if self._round_needed > self._round_started:
            self._round_started = self._round_needed
            self.host.call(Read(self._round_started))
        if self._needs_entry and not self._proposed:
            if self._queued and self._shared.is_held():
                self._shared.touched[self.id] = None
            else:
                self._propose_batch()

    def _propose_batch(self) -> None:
        index, size_bytes = self.raft.log.last_index + 1, 0
        taken = self._proposed[index] = []
        self._proposed_at = self._shared.now()
        encoded = []
        while self._queued and size_bytes < _BATCH_BYTES:
            epoch, change, _respond = queued = self._queued.popleft()
            taken.append(queued)
            encoded.append(msgspec.Raw(BATCHES.encode((epoch, change))))
            size_bytes += len(encoded[-1])
            if isinstance(change, Prepare):
                self._writing.update(dict.fromkeys(change.part.writes, index))
        self._needs_entry = bool(self._queued)
        time = self._clock.now()
        ceiling = max(self._clock.wall() + _LEAD_US, time + _LEAD_US_MIN)
        floor = self._shared.retention.floor(time)
        admission = last_admission(self._shared.context.links.admissions)
        self.host.call(Propose((BATCHES.encode((time, ceiling, floor, encoded, admission)),), 0))  # a `Batch`
        if self.raft.log.last_index != index:  # refused, during a transfer of leadership
            self._redirect_all()

    # -- reads --------

    def can_read(self, read: Get | Scan) -> bool:
        """Return whether the applied state can answer a read at once, even on a follower."""
        return 0 < read.at <= self.state.time and self.machine.locked(_keys_of(read), read.at) is None

    def _step(self, epoch: int, deadline: int, steps: Iterator[Rows | Vote | None], respond: Respond) -> None:
        result = next(steps) if self.machine.serves(epoch) else self.report()
        if result is None and self._shared.now() < deadline:
            self._reads.append((epoch, deadline, steps, respond))
        else:
            respond(result)

    def serve_reads(self) -> None:
        """Continue the waiting reads."""
        reads, self._reads = self._reads, []
        for read in reads:
            self._step(*read)

    def _read(self, read: Get | Scan | Check) -> Iterator[Rows | Vote | None]:
        """Yield None while a read must wait, then its result. It is abandoned if the epoch or the leader changes."""
        keys, state, versions = _keys_of(read), self.state, self.machine.versions
        if isinstance(read, Check):
            yield from self._latest(keys)
            yield self.machine.compare(keys, read.since) or DONE
            return
        at = read.at or (yield from self._latest(keys))
        if at > state.time:
            yield from self._close(keys, at)
        yield from self._unlocked(keys, at)
        oldest = read.since if isinstance(read, Scan) and read.since is not None else at
        if oldest < state.floor:
            yield Vote("collected")
        elif isinstance(read, Scan) and read.since is not None and read.since >= state.written_at:
            yield Rows(at, [], (read.end, 0))
        elif isinstance(read, Scan):
            yield versions.page(msgspec.structs.replace(read, at=at))
        else:
            yield versions.lookup(read.keys, at, state.floor)

    def _latest(self, keys: Keys) -> Generator[None, None, int]:
        """Return a time that includes every acknowledged commit of some keys."""
        needed = self._round_needed = self._round_started + 1
        index = self.raft.commit_index
        self._touch()
        while self._round_confirmed < needed or self.copy.applied.index < index:
            yield None
        # A prepared part may be acknowledged already, with a time that this range learns when it is resolved.
        yield from self._unlocked(keys, self.state.time)
        return self.state.time

    def _close(self, keys: Keys, at: int) -> Iterator[None]:
        """Wait until no new part with these keys can get a time up to `at`."""
        self._clock.observe(at)
        last = self.raft.log.last_index
        index = last if keys.spans else max([self._writing.get(key, 0) for key in keys.points])
        while self.copy.applied.index < index or self.state.ceiling < at:
            if not self._proposed:
                self.tick()
            yield None

    def _unlocked(self, keys: Keys, at: int) -> Iterator[None]:
        while self.machine.locked(keys, at) is not None:
            if self._queued:  # it may be the outcome
                self.tick()
            yield None

    # -- Raft --------

    def receive(self, sender: NodeId, message: RaftMessage | Sleep) -> None:
        """Handle a message from another replica."""
        if isinstance(message, Sleep):
            if (sender, message.term, message.index) == (self.raft.leader, self.raft.term, self.copy.applied.index):
                self.host.sleep()
            return
        if not isinstance(message, AppendResult):
            self.host.wake()
        if self._splits is not None and not self._splits.admits(self._log_key, message):
            return
        if isinstance(message, AppendEntries) and self._shared.is_held():
            # Take only the heartbeat that matches every log. The leader repeats the entries when this node has room
            # and reports them missing.
            message = AppendEntries(message.term, LogIndex(0), 0, (), LogIndex(0), message.round)
        self.host.take(Received(sender, message))

    def campaign(self) -> None:
        """Start an election without waiting for the timeout."""
        self.host.wake()
        self.host.call(Campaign())

    def _on_output(self, output: Output) -> None:
        try:
            match output:
                case Committed(entries):
                    if self._splits is not None:
                        self._splits.note(self._log_key, entries)
                    self._apply(entries)
                case ReadReady(token):
                    self._round_confirmed = max(self._round_confirmed, token)
                    self.serve_reads()
                case RoleChanged() | ReadFailed():
                    self.host.wake()
                    self._redirect_all()
                case SendSnapshot(to):
                    self._send_snapshot(self, to)
        except StorageError as cause:
            self._shared.context.fail(cause)

    def _on_vote(self, part: Commit, vote: Vote) -> None:
        if vote.time:
            self._writers.remove(part.writes)
            if self.claims:
                self.claims.release(part.owner, part.keys.points, self._shared.now())
        elif vote.key is not None and vote.key in part.writes and self.machine.is_only_compared(vote.key):
            self._writers.add(vote.key, self._shared.now())

    def _apply(self, entries: tuple[Entry, ...]) -> None:
        if not isinstance(self.raft.role, Leader) and (self._proposed or self._reads):
            self._redirect_all()  # `RoleChanged` follows, but these may already be the entries of another leader
        copy = self.copy
        before = (self.state.epoch, copy.applied.epoch, copy.applied.configuration)
        timings, began_at = self._shared.context.timings, self._shared.now()
        for entry in entries:
            if entry.index in self._proposed:
                timings.record("replication", began_at - self._proposed_at, self._shared.name)
            votes = self._shared.copies.apply(copy)
            self.applied_bytes += len(entry.payload)
            self._clock.observe(self.state.time)
            if self.on_applied is not None:
                self.on_applied()
            for (_epoch, change, respond), vote in zip(self._proposed.pop(entry.index, ()), votes, strict=False):
                if isinstance(change, Prepare) and vote is not None:
                    self._on_vote(change.part, vote)
                respond(vote or self.report())
        timings.record("apply", self._shared.now() - began_at, self._shared.name)
        if not self._proposed:
            self._writing.clear()
        if self.is_leader and before != (self.state.epoch, copy.applied.epoch, copy.applied.configuration):
            shape = (self._shared.name, self.id, self.state.epoch, list(copy.applied.configuration.voters))
            log.info("keyspace %s: this node leads range %d in epoch %d, on nodes %s", *shape)
            self._shared.exchange.broadcast(self.report())
        if self._needs_entry:
            self._touch()
        self.serve_reads()
        self.feed.serve()


def _collector(count: int, respond: Respond) -> Callable[[int, Result], None]:
    """Return a function that takes the result of each change by its position, and responds when it has all."""
    votes: dict[int, Vote | None] = {}

    def collect(place: int, result: Result) -> None:
        votes[place] = result if isinstance(result, Vote) else None
        if len(votes) == count:
            respond(Votes([votes[at] for at in range(count)]))

    return collect


def _keys_of(read: Get | Scan | Check) -> Keys:
    if isinstance(read, Get):
        return Keys(read.keys)
    return Keys(spans=[(read.start, read.end)]) if isinstance(read, Scan) else read.keys
