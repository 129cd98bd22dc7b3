"""Linearizable reads: all reads of a turn share one barrier, and are served in order when it is applied here."""

from collections import deque
from collections.abc import Callable, Iterator
from typing import Any

from quorate.base.common.deferrals import Deferred
from quorate.base.env import Clock
from quorate.kernel import Instant
from quorate.kernel.errors import StorageError
from quorate.node.replication.applying import Budget
from quorate.node.replication.held import HeldRequests
from quorate.node.replication.requests import (
    TURN_ELEMENT_COUNT,
    Caller,
    Callers,
    Gathering,
    GroupConfig,
    Lane,
    QueryWrites,
    ReadBatch,
    StateMachine,
    Ticker,
    Vocabulary,
)
from quorate.node.replication.timings import Timings
from quorate.node.replication.turn import Turn


class Reads:
    """The pending reads of a group.

    Args:
        clock: the node's clock.
        turn: asked for another turn when reads wait for one.
        state: executes the reads.
        vocabulary: makes errors.
        callers: the clients of the group.
        budget: limits the work of a turn.
        config: bounds of the group.
        ask: requests a barrier from the machine; the arguments are its token and its reads.
        ticker: advances log time, which a read of an expired key waits for.
        writes: what reads have asked to be written.
        timings: records the duration of each batch.
        on_failed: called when the state cannot be read from disk.
    """

    def __init__(
        self,
        clock: Clock,
        turn: Turn,
        state: StateMachine,
        vocabulary: Vocabulary,
        callers: Callers,
        budget: Budget,
        config: GroupConfig,
        *,
        ask: Callable[[int, list[Any]], None],
        ticker: Ticker,
        writes: QueryWrites,
        timings: Timings,
        on_failed: Callable[[StorageError], None],
    ) -> None:
        self.lane = Lane(self._pending)
        self.held = HeldRequests(self.lane, callers, config, self.add)
        # Set by the node: for a read that the state has not answered, returns the long command that it waits for.
        self.deferral_of: Callable[[Any], Deferred | None] = lambda _command: None
        self.served_count = 0
        self._clock = clock
        self._turn = turn
        self._state = state
        self._vocabulary = vocabulary
        self._callers = callers
        self._budget = budget
        self._config = config
        self._ask = ask
        self._ticker = ticker
        self.writes = writes
        self._timings = timings
        self._on_failed = on_failed
        self._gathering = Gathering(turn_max=config.gather_turn_max)
        # The reads of this turn, and the callers that wait for them.
        self._commands: list[Any] = []
        self._new_callers: list[Caller] = []
        self._batches: deque[ReadBatch] = deque()
        self._by_token: dict[int, ReadBatch] = {}
        self._token = 0

    def _pending(self) -> Iterator[Caller]:
        for batch in self._batches:
            yield from batch.callers[batch.served_count :]
        yield from self._new_callers

    def add(self, command: Any, caller: Caller) -> None:
        """Accept a read."""
        if self.held.lines and self.held.holds(command, caller):
            return
        if not self._commands:
            self._turn.ask()
        self._callers.pending_count += 1
        self.lane.accepted_count += 1
        self._commands.append(command)
        self._new_callers.append(caller)

    def end_turn(self) -> None:
        """Request a barrier for the reads of this turn, unless more are expected."""
        if self.held.lines:
            self.held.release()
        if not self._commands:
            return
        if self._gathering.waits(len(self._commands)):
            self._turn.ask()
            return
        self._gathering.took(len(self._commands))
        deadline = Instant(self._clock.now() + self._config.request_timeout)
        batch = ReadBatch(self._commands, self._new_callers, deadline)
        self._commands, self._new_callers = [], []
        self._batches.append(batch)
        self._request_barrier(batch)

    def _request_barrier(self, batch: ReadBatch) -> None:
        # Earlier barriers stay valid: on a slow link, each answer arrives after the next request.
        self._token += 1
        batch.tokens.append(self._token)
        batch.token = self._token
        batch.asked_at = self._clock.now()
        self._by_token[batch.token] = batch
        self._ask(batch.token, batch.commands)

    def on_ready(self, token: int, index: int) -> bool:
        """Record a confirmed barrier; return whether a batch waited for it."""
        batch = self._by_token.pop(token, None)
        if batch is None:
            return False
        batch.index, batch.confirmed_at = index, self._clock.now()
        self._forget_barriers(batch)
        return True

    def _forget_barriers(self, batch: ReadBatch) -> None:
        for token in batch.tokens:
            self._by_token.pop(token, None)

    def on_failed(self, token: int) -> None:
        """Handle a barrier that no leader confirmed: it is requested again at the next tick or change of leader."""
        batch = self._by_token.pop(token, None)
        if batch is not None and batch.token == token:
            batch.token = 0

    def retry(self, *, after_ns: int = 0) -> None:
        """Request all barriers again that failed, or have not been confirmed for this time."""
        now = self._clock.now()
        for batch in list(self._batches):  # copied, because a lease answers at once and removes the batch
            if batch.index is None and (batch.token == 0 or now - batch.asked_at >= after_ns):
                self._request_barrier(batch)

    def serve(self, applied_index: int) -> None:
        """Serve, in order, the reads whose barrier is applied, for at most one turn's work."""
        if not self._batches:
            return
        wall_ms = self._clock.wall_ns() // 1_000_000
        while self._batches and not self._budget.spent_by:
            batch = self._batches[0]
            if batch.index is None or batch.index > applied_index or (batch.held and self.writes.is_waiting):
                return
            if not self._serve(batch, 0 if 0 < batch.tick <= self._ticker.applied else wall_ms):
                return
            self._record(self._batches.popleft(), "serve")

    def _record(self, batch: ReadBatch, last_stage: str) -> None:
        now, began_at = self._clock.now(), batch.deadline - self._config.request_timeout
        confirmed_at = now if batch.index is None else batch.confirmed_at
        stages_ns = {"quorum": confirmed_at - began_at, last_stage: now - confirmed_at}
        self._timings.record_batch("read", len(batch.commands), map(self._vocabulary.name, batch.commands), stages_ns)

    def _serve(self, batch: ReadBatch, wall_ms: int) -> bool:
        start = batch.served_count
        self.writes.new.clear()
        replies = batch.execute(self._state, self._vocabulary.needs_log, wall_ms, self.writes.new)
        try:
            answered = self.lane.answer(batch.callers[start:], replies)
        except StorageError as cause:
            self._on_failed(cause)
            return False
        served_count = batch.served_count - start
        self.served_count += served_count
        self._callers.pending_count -= served_count
        self._callers.mark(answered)
        if self._state.element_count > TURN_ELEMENT_COUNT:
            self._budget.spent_by = "reads"
            self._turn.ask()
        if batch.served_count == len(batch.callers):
            return True
        if batch.held:
            self.writes.wait()
        elif batch.needs_tick and not self._maybe_hold(batch):
            batch.tick = self._ticker.tick() or batch.tick
        return False

    def _maybe_hold(self, batch: ReadBatch) -> bool:
        """Take the next read out of the lane if it waits for a long command, with the later ones of its connection."""
        place = batch.served_count
        deferral = self.deferral_of(batch.commands[place])
        if deferral is None:
            return False
        pending = [(one.commands, one.callers, one.served_count) for one in self._batches]
        taken = self.held.take([*pending, (self._commands, self._new_callers, 0)], only=batch.callers[place])
        taken[0].reply = deferral
        self._budget.spent_by = "reads"  # the others continue in the next turn
        self._turn.ask()
        return True

    def expire(self, now: Instant) -> None:
        """Fail the reads whose deadline has passed."""
        while self._batches and now > self._batches[0].deadline:
            batch = self._batches.popleft()
            self._forget_barriers(batch)
            self._record(batch, "failed")
            self._fail(batch.callers[batch.served_count :], "no majority confirmed the read in time")

    def stop(self) -> None:
        """Fail all reads."""
        batches, self._batches = self._batches, deque()
        for batch in batches:
            self._fail(batch.callers[batch.served_count :], "the node stopped")
        callers, self._new_callers, self._commands = self._new_callers, [], []
        self._fail(callers, "the node stopped")
        self._by_token.clear()
        self.held.stop()

    def _fail(self, callers: list[Caller], text: str) -> None:
        self._callers.pending_count -= len(callers)
        self._callers.failed_count += len(callers)
        error = self._vocabulary.error("UNREACHABLE", text)
        self._callers.mark(self.lane.answer(callers, [error] * len(callers)))
