"""A group is one replicated state machine on one node: it batches, forwards and applies writes, and serves reads.

Writes. Commands that arrive in one turn of the loop form one batch, which becomes one log entry. The leader proposes
the batch; a follower forwards it to the leader. The entry contains its origin, so the node with the client's connection
replies when it applies the entry, and nodes do not exchange replies.

Reads. All reads of a turn share one read barrier (ReadIndex). When this node has applied the log up to the barrier, it
serves them from its own state, in order.

Every request gets a reply: the result, a definite error (the request had and will have no effect), or an indefinite
error. A batch is sent to only one leader in one epoch, after all earlier batches. So if an entry of a later epoch or a
later batch of this node is applied first, the batch is definitely lost. Replies therefore keep the order of the
requests, which callers need to match them.
"""

import logging
from collections.abc import Callable, Iterator
from itertools import takewhile
from typing import Any

from quorate.base.common.deferrals import Deferred
from quorate.kernel import GroupId, Instant, NodeId, Output
from quorate.kernel.errors import StorageError
from quorate.node.replication.applying import TURN_TIME, Applied, Applying, Budget
from quorate.node.replication.frames import Kind
from quorate.node.replication.held import SKIPPED, HeldWrites
from quorate.node.replication.reads import Reads
from quorate.node.replication.requests import (
    DISK_FULL,
    FORWARD,
    FORWARD_RESULT,
    LATER_VERSION,
    NOT_NOW,
    STAMP,
    TURN_ELEMENT_COUNT,
    Caller,
    Callers,
    Counters,
    Gathering,
    GroupConfig,
    InFlight,
    Lane,
    MachineHost,
    Peers,
    QueryWrites,
    Stamps,
    StateMachine,
    Surroundings,
    Ticker,
    Vocabulary,
    Waiting,
    packed,
)
from quorate.node.replication.timings import Timings
from quorate.node.replication.turn import Turn
from quorate.protocols.ordering import (
    CONFIGURATION,
    CONFIGURATIONS,
    Committed,
    Configuration,
    EntriesLost,
    InstallSnapshot,
    Propose,
    Proposed,
    Read,
    ReadFailed,
    ReadReady,
    Reconfigured,
    Refused,
    RoleChanged,
    SendSnapshot,
    SnapshotRefused,
    Transferred,
)

log = logging.getLogger("quorate.group")


class Group:
    """One group on one node. All methods run on the event loop and never block."""

    # Called before the first command of a batch is accepted; it may write commands that then precede that one.
    on_batch: Callable[[], None] | None = None
    # Set by the node: returns whether the last entry may have left expired keys or unused pages behind.
    is_expiry_behind: Callable[[], bool] = staticmethod(lambda: False)
    # Called when the state cannot be read from disk; the node must stop.
    on_failed: Callable[[StorageError], None] = staticmethod(lambda _cause: None)

    def __init__(
        self,
        env: Surroundings,
        turn: Turn,
        links: Peers,
        state: StateMachine,
        vocabulary: Vocabulary,
        *,
        group: GroupId,
        config: GroupConfig | None = None,
        timings: Timings | None = None,
    ) -> None:
        self.env, self.group, self.state = env, group, state
        self.config = config or GroupConfig()
        self.counters = Counters()
        self.role = "follower"
        self.leader: NodeId | None = None
        self.epoch = self.commit_index = self.applied_epoch = self.epoch_start_index = 0
        # The configuration in force at the applied index.
        self.configuration = Configuration(())
        self.is_stopped = False
        # Error code and message for all writes that are not exempt, while the disk has no space; otherwise None.
        self.write_refusal: tuple[str, str] | None = None
        self.is_exempt: Callable[[Any], bool] = lambda _command: False
        self.are_clean: Callable[[list[Any]], bool] = lambda _reads: False
        self.stamps = Stamps(lambda: max(env.clock.wall_ns() // 1_000_000, 0))
        # Called for outputs that the node handles: snapshot requests, new configurations, results of admin calls.
        self.on_send_snapshot: Callable[[SendSnapshot], None] = lambda _output: None
        self.on_reconfigured: Callable[[Configuration], None] = lambda _configuration: None
        self.on_admin_result: Callable[[int, str | None], bool] = lambda _token, _reason: False
        self._turn, self._links, self._vocabulary = turn, links, vocabulary
        self._timings = timings or Timings(env.clock)
        self._host: MachineHost | None = None
        self._origin, self._token = LATER_VERSION | env.rng.getrandbits(63), 0
        self._commands: list[Any] = []
        self._callers: list[Caller] = []
        self._oldest_deadline: Instant | None = None
        self._waiting = InFlight(self.counters, self._end)
        self._gathering = Gathering(turn_max=self.config.gather_turn_max)
        # Proposals for other nodes: own token → (node, its token).
        self._for_others: dict[int, tuple[NodeId, int]] = {}
        self.applying = Applying(state, vocabulary, env.node, self._origin, self._own_commands)
        self._budget = Budget()
        self.callers = Callers(turn.ask)
        self._ticker = Ticker(lambda ticker: self.write(vocabulary.tick(), ticker), self._on_ticked)
        self.reads = Reads(
            env.clock,
            turn,
            state,
            vocabulary,
            self.callers,
            self._budget,
            self.config,
            ask=self._ask_for_barrier,
            ticker=self._ticker,
            writes=QueryWrites(env.clock, self.write, self.serve_reads),
            timings=self._timings,
            on_failed=self._stop_unreadable,
        )
        # After a refusal, nothing is proposed until the next tick or role change, to avoid a busy loop.
        self._is_held = False
        # True while the state is being replaced; then no entry is applied and no read served.
        self.is_paused = False
        # The applied index at the pause.
        self._paused_index = 0
        self._write_lane = Lane(self._pending_writers)
        self.held = HeldWrites(self._write_lane, self.callers, self.config, self.write, vocabulary)

    def attach(self, host: MachineHost) -> None:
        """Set the host of this group's machine, which is created after the group because it needs `on_output`."""
        self._host = host
        name = f"tick of group {self.group}"
        self._ticks = self.env.background.every(self.env.clock, self.config.tick_interval, self._tick, name)

    @property
    def host(self) -> MachineHost:
        """The host of this group's machine."""
        assert self._host is not None, "attach() must be called before the group is used"
        return self._host

    @property
    def is_leader(self) -> bool:
        """Whether this node considers itself leader of the group."""
        return self.leader == self.env.node

    def stop(self) -> None:
        """Fail all pending requests, with an indefinite error if they were proposed; refuse later requests."""
        self.is_stopped = True
        self.host.stop()
        self._ticks.cancel()
        self._waiting.fail_all("STOPPED", "the node stopped while the request was in flight; it may have been executed")
        self._fail(self._callers, "UNREACHABLE", "the node stopped before the request was proposed")
        self._commands, self._callers = [], []
        self.held.stop()
        self.reads.stop()
        self._for_others.clear()
        self.applying.stop()
        self.refuse_all("the node has stopped; the request was not executed")
        self.callers.flush()

    def refuse_all(self, text: str) -> None:
        """Refuse all later reads and writes."""
        self.write_refusal = ("UNREACHABLE", text)
        self.callers.pending_count = self.config.pending_count_max

    def pause(self) -> None:
        """Stop applying and reading until `replaced` is called, because the state on disk is being replaced."""
        self.is_paused = True
        self._paused_index = self.state.applied_index

    def replaced(self) -> None:
        """Resume after `pause`, whether or not a snapshot has replaced the state."""
        self.is_paused = False
        if self.state.applied_index != self._paused_index:
            self.applying.unfinished = None
            # The snapshot may contain pending batches, so their result is unknown.
            self._waiting.fail_all("TIMEDOUT", "this node replaced its state; the request may have been executed")
            self.held.fail_running()
        self._turn.ask()
        self.serve_reads()

    # -- requests --------

    def write(self, command: Any, caller: Caller) -> None:
        """Accept a command for the log; the caller receives the reply."""
        if self.held.lines and self.held.holds(command, caller):
            return
        if self.callers.pending_count >= self.config.pending_count_max or (
            self.write_refusal and not self.is_exempt(command)
        ):
            self.refuse(caller, self._write_lane)
            return
        if not self._commands:
            if self.on_batch is not None:
                self.on_batch()
            self._turn.ask()
            self._oldest_deadline = Instant(self.env.clock.now() + self.config.request_timeout)
        self.callers.pending_count += 1
        self._write_lane.accepted_count += 1
        self._commands.append(command)
        self._callers.append(caller)

    def read(self, command: Any, caller: Caller) -> None:
        """Accept a linearizable read; the caller receives the reply."""
        if self.callers.pending_count >= self.config.pending_count_max:
            if not self.reads.held.holds(command, caller):
                self.refuse(caller, self.reads.lane)
        else:
            self.reads.add(command, caller)

    def request_counters(self) -> dict[str, int]:
        """Return the numbers of answered, failed and pending requests, for metrics."""
        failed_count = self.callers.failed_count + self.counters.overloaded_count
        return {
            "requests": self.counters.write_count + self.reads.served_count + failed_count,
            "requests_failed": failed_count,
            "requests_pending": sum(
                one.accepted_count - one.answered_count for one in (self._write_lane, self.reads.lane)
            ),
        }

    def _pending_writers(self) -> Iterator[Caller]:
        for waiting in self._waiting.values():
            yield from waiting.callers
        yield from self._callers

    def refuse(self, caller: Caller, lane: Lane) -> None:
        """Refuse a request with the limit that was reached; the reply keeps the order of the caller's requests."""
        self.counters.overloaded_count += 1
        overloaded = ("OVERLOADED", "too many requests are pending on this node; the request was not executed")
        code, text = self.write_refusal or overloaded
        if lane.refuse(caller, self._vocabulary.error(code, text)):
            self.callers.mark([caller])

    def end_turn(self) -> None:
        """Propose the writes and request a barrier for the reads of this turn. A stage of the turn."""
        self.state.element_count = 0
        if self._budget.spent_by or self.applying.entries or self.applying.unfinished:
            self._continue_work()
        if self.held.lines:
            self._release_held()
        can_propose = self.leader is not None and not (self._is_held or self.held.holds_all)
        if self._commands and can_propose and self._waiting.current_count < self.config.inflight_batch_max:
            if self._gathering.waits(len(self._commands)):
                self._turn.ask()
            else:
                self._propose()
        self.reads.end_turn()

    def _continue_work(self) -> None:
        spent_by = self._budget.renew()
        if spent_by is None:
            self._turn.ask()
            return
        if spent_by == "entries":  # entries and reads take turns, so that neither starves the other
            self.serve_reads()
        if spent_by or self.applying:
            self._apply()
        self._budget.close()

    def _release_held(self) -> None:
        if self.held.holds_all and not self._waiting:
            unproposed = self._callers
            self._commands, self._callers = [], []
            self._answer(unproposed, [SKIPPED] * len(unproposed))
            self.held.resume()
        self.held.release()

    # -- proposing --------

    def _propose(self) -> None:
        assert self.leader is not None, "commands are proposed only if there is a leader"
        commands, callers = self._commands, self._callers
        count, payload = packed(commands, self._vocabulary, self.config.batch_bytes_max)
        self._commands, self._callers = commands[count:], callers[count:]
        self._gathering.took(count)
        deadline = self._oldest_deadline
        assert deadline is not None, "pending commands have a deadline"
        if self._commands:
            # The remaining commands get a new deadline. Otherwise they would time out in a queue that is never empty.
            self._oldest_deadline = Instant(self.env.clock.now() + self.config.request_timeout)
            self._turn.ask()
        self._token += 1
        token = self._token
        self._waiting[token] = Waiting(
            commands[:count], callers[:count], deadline, self._waiting.leadership, self.epoch, self.env.clock.now()
        )
        self._waiting.current_count += 1
        self.counters.batch_count += 1
        self._submit(self.leader, token, payload)

    def _submit(self, leader: NodeId, token: int, payload: bytes) -> None:
        if self.is_leader:
            self.host.call(Propose((STAMP.pack(self.stamps.next(), self._origin, token) + payload,), token))
        else:
            head = FORWARD.pack(self.group, self.epoch, self._origin, token)
            if not self._links.send(leader, Kind.FORWARD, head + payload):
                self._take_back(token)

    def _take_back(self, token: int) -> None:
        """Return a batch that was definitely not proposed to the front of the queue, for the next tick."""
        if token not in self._waiting:
            return
        if next(reversed(self._waiting)) != token:  # later batches are in flight, so a retry would change the order
            self._waiting.fail_in_turn(token, "NOTLEADER", "the leader changed; the request was not executed")
            return
        waiting = self._waiting.take(token)
        assert waiting is not None, "the batch is pending"
        self._is_held = True
        self._commands[:0] = waiting.commands
        self._callers[:0] = waiting.callers
        self._oldest_deadline = waiting.deadline

    def _end(self, token: int, code: str, text: str) -> None:
        """Fail a batch with its recorded failure, or else with the given error."""
        waiting = self._waiting.take(token)
        if waiting is not None:
            self._record(
                waiting.commands,
                waiting.deadline,
                waiting.proposed_at,
                failed=self.env.clock.now() - waiting.proposed_at,
            )
            self._fail(waiting.callers, *(waiting.failure or (code, text)))

    def on_forward(self, sender: NodeId, payload: bytes) -> None:
        """Propose a batch that a follower forwarded, or refuse it."""
        _group, epoch, origin, token = FORWARD.unpack_from(payload)
        # The sender considers the batch lost when a later epoch begins, so it must not be proposed in one.
        is_current = self.is_leader and epoch == self.epoch
        batch = memoryview(payload)[FORWARD.size :]
        if not is_current or (self.write_refusal and not self._vocabulary.holds_for_all(self.is_exempt, batch)):
            reason = DISK_FULL if is_current else NOT_NOW
            self._links.send(sender, Kind.FORWARD_RESULT, FORWARD_RESULT.pack(self.group, token, reason))
            return
        self._token += 1
        self._for_others[self._token] = (sender, token)
        stamped = STAMP.pack(self.stamps.next(), origin, token) + batch
        self.host.call(Propose((stamped,), self._token, sender))

    def on_forward_result(self, _sender: NodeId, payload: bytes) -> None:
        """Handle the refusal of a forwarded batch."""
        _group, token, reason = FORWARD_RESULT.unpack(payload)
        if reason == DISK_FULL:
            self._waiting.fail_in_turn(token, "DISKFULL", "the leader's disk is full; nothing was done")
        else:
            self._take_back(token)

    # -- the machine's outputs ----------------------------------------------------------------------------------------

    def on_output(self, output: Output) -> None:
        """Handle an output of the machine."""
        if type(output) is Committed:
            self.commit_index = output.entries[-1].index
            self._turn.ask()  # before the work, so that it counts for the length of the turn
            self.applying.add(output.entries, self.env.clock.now())
            self._apply()
        elif type(output) is Proposed:
            self._on_proposed(output.token, output.epoch)
        elif type(output) is ReadReady:
            if self.reads.on_ready(output.token, output.index):
                self.serve_reads()
        else:
            self._on_rare_output(output)

    def _on_rare_output(self, output: Output) -> None:
        match output:
            case Refused(token, _leader, reason):
                self._on_refused(token, reason)
            case ReadFailed(token):
                self.reads.on_failed(token)
            case RoleChanged(role, epoch, leader):
                self._on_role_changed(role, epoch, leader)
            case SendSnapshot():
                self.on_send_snapshot(output)
            case InstallSnapshot() | SnapshotRefused():
                pass  # snapshots.py replaced or kept the state when the stream ended
            case Transferred(token):
                self.on_admin_result(token, None)
            case Reconfigured(configuration):
                self.on_reconfigured(configuration)
            case EntriesLost(peer, acknowledged_index, last_index):
                log.error(
                    "node %d: node %d has lost entries that it had acknowledged (up to %d, now it has %d): its data "
                    "directory was replaced by an old copy. Acknowledged writes may be lost. They are sent again",
                    self.env.node,
                    peer,
                    acknowledged_index,
                    last_index,
                )
            case _:
                raise AssertionError(f"unknown output: {output}")

    def _on_proposed(self, token: int, epoch: int) -> None:
        waiting = self._waiting.get(token)
        if waiting is not None:
            waiting.epoch = epoch
        elif self._for_others.pop(token, None) is None:
            self.on_admin_result(token, None)

    def _on_refused(self, token: int, reason: str) -> None:
        other = self._for_others.pop(token, None)
        if other is not None:
            node, their_token = other
            self._links.send(node, Kind.FORWARD_RESULT, FORWARD_RESULT.pack(self.group, their_token, NOT_NOW))
        elif reason == "too large":  # a retry would be refused too, and hold back all later writes
            self._waiting.fail_in_turn(token, "TOOLARGE", "the request is too large for this replication protocol")
        elif not self.on_admin_result(token, reason):
            self._take_back(token)

    def _on_role_changed(self, role: str, epoch: int, leader: NodeId | None) -> None:
        if (epoch, leader) != (self.epoch, self.leader):
            self._waiting.leadership += 1
            self._waiting.current_count = 0
            self._is_held = False
        self.role, self.epoch, self.leader = role, epoch, leader
        self.counters.role_changes.append((self.env.clock.wall_ns() // 1_000_000, role, epoch))
        del self.counters.role_changes[:-100]
        self.reads.retry()
        self._turn.ask()

    # -- applying --------

    def _apply(self) -> None:
        """Apply entries for at most one turn's time, and serve the reads that waited for them."""
        if self.is_paused or self._budget.spent_by:
            return
        began_at = now = self.env.clock.now()
        had_work = has_work = bool(self.applying)
        while has_work:
            try:
                applied = self.applying.step()
            except StorageError as cause:
                self._stop_unreadable(cause)
                return
            except (MemoryError, RecursionError) as cause:  # other replicas may have applied the entry
                self._stop_unreadable(StorageError(f"cannot apply an entry: {type(cause).__name__}"))
                return
            if applied is not None:
                self._on_applied(applied)
            now, has_work = self.env.clock.now(), bool(self.applying)
            if now - began_at > TURN_TIME or self.state.element_count > TURN_ELEMENT_COUNT:
                self._budget.spent_by = "entries"
                break
        if had_work:
            self._timings.record("apply", now - began_at)
        if has_work or self._commands or self._budget.spent_by:
            self._turn.ask()
        self.serve_reads()

    def _own_commands(self, token: int) -> list[Any] | None:
        """Return the commands of a committed batch; all earlier pending batches are lost."""
        waiting = self._waiting.get(token)
        if waiting is None:
            return None
        if next(iter(self._waiting)) != token:
            self._waiting.lose(before_token=token)
        waiting.committed_at = self.env.clock.now()
        return waiting.commands

    def _on_applied(self, applied: Applied) -> None:
        """Reply to the callers of an applied batch, and fail the batches that its entry proves to be lost."""
        entry = applied.entry
        if entry.kind == CONFIGURATION:
            self.configuration = CONFIGURATIONS.decode(entry.payload)
        if applied.token in self._waiting and type(applied.replies[-1]) is Deferred:
            pending = [(one.commands, one.callers, 0) for one in self._waiting.values()]
            self.held.halt(applied.replies[-1], [*pending, (self._commands, self._callers, 0)])
        waiting = self._waiting.take(applied.token)
        if waiting is not None:
            self._answer(waiting.callers, applied.replies)
            self.counters.write_count += len(applied.replies)
            replication_ns = waiting.committed_at - waiting.proposed_at
            apply_ns = (now := self.env.clock.now()) - waiting.committed_at
            busy_since = max(waiting.proposed_at, self.applying.busy_since)
            self._timings.pace.note(waiting.callers, busy_since - waiting.proposed_at, now - busy_since)
            self._timings.record("replication", replication_ns)
            self._record(
                waiting.commands, waiting.deadline, waiting.proposed_at, replication=replication_ns, apply=apply_ns
            )
        if entry.epoch != self.applied_epoch:
            self.applied_epoch, self.epoch_start_index = entry.epoch, entry.index
            if self._waiting:
                self._waiting.lose(before_epoch=entry.epoch)
        if self._waiting.failed_count:
            self._waiting.end_failed()

    def _record(self, commands: list[Any], deadline: Instant, queued_until: Instant, **stages_ns: int) -> None:
        """Record the duration of a batch, from the arrival of its first command."""
        stages_ns = {"queue": queued_until - (deadline - self.config.request_timeout), **stages_ns}
        self._timings.record_batch("write", len(commands), map(self._vocabulary.name, commands), stages_ns)

    def _stop_unreadable(self, cause: StorageError) -> None:
        """Stop the group, because the state cannot be read from disk."""
        self.is_paused = True
        self.applying.stop()
        self._waiting.fail_all("STOPPED", "the node cannot read its state; the request may have been executed")
        self.on_failed(cause)

    def _answer(self, callers: list[Caller], replies: list[Any]) -> None:
        self.callers.pending_count -= len(callers)
        self.callers.mark(self._write_lane.answer(callers, replies))

    def _fail(self, callers: list[Caller], code: str, text: str) -> None:
        self.callers.failed_count += len(callers)
        self._answer(callers, [self._vocabulary.error(code, text)] * len(callers))

    # -- reading --------

    def serve_reads(self) -> None:
        """Serve the reads whose barrier is applied here."""
        if not (self.is_paused or self._budget.spent_by or self.applying.is_suspended):
            applied_index = self.state.applied_index - (self.applying.unfinished is not None)
            self.reads.serve(applied_index)

    def _ask_for_barrier(self, token: int, commands: list[Any]) -> None:
        self.host.call(Read(token, self.are_clean(commands)))

    # -- time --------

    def _tick(self) -> None:
        now = self.env.clock.now()
        self.state.tidy()
        self.expire(Instant(now - self.applying.excused_ns))
        for lane in (self._write_lane, self.reads.lane):
            lane.forget()
        if self._is_held:
            self._is_held = False
            self._turn.ask()
        self.reads.retry(after_ns=self.config.read_retry_after)
        self._ticker.recover()
        if self.reads.writes.new:
            self.serve_reads()  # a held reply does not wait long
        if self.is_leader:
            due_ms = self.state.next_expiry_ms()
            is_due = due_ms is not None and due_ms <= self.env.clock.wall_ns() // 1_000_000
            if is_due or (not self.write_refusal and self.stamps.needs_entry(self.stamps.next())):
                self._ticker.tick()

    def _on_ticked(self) -> None:
        self.serve_reads()
        if self.is_leader and self.is_expiry_behind():  # one TICK per interval would remove too few keys
            self._ticker.tick()

    def expire(self, now: Instant) -> None:
        """Fail requests after their deadline, oldest first; the error tells whether they may have been executed."""
        # Replies keep their order even if a reload has given later batches earlier deadlines.
        for token in list(takewhile(lambda token: now > self._waiting[token].deadline, self._waiting)):
            self.counters.timed_out_count += len(self._waiting[token].callers)
            self._end(token, "TIMEDOUT", "no majority answered in time; the request may still be executed")
        if self._commands and not self._waiting and self._oldest_deadline is not None and now > self._oldest_deadline:
            self._record(self._commands, self._oldest_deadline, now, failed=0)
            callers, self._commands, self._callers = self._callers, [], []
            self.counters.timed_out_count += len(callers)
            self._fail(callers, "UNREACHABLE", "no leader was reachable in time; the request was not executed")
        self.reads.expire(now)

    def check_invariants(self) -> None:
        """Assert those of the batches in flight."""
        self._waiting.check_invariants()
        self.held.check_invariants()
        self.reads.held.check_invariants()
