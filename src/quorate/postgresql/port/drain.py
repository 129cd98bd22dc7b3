"""Decides when the sessions of a drain are closed. It does no I/O, and is told the time.

A session is closed where its client will connect again by itself: at a health check, or after a silence, which a health
check will follow. No session is moved, and no statement is repeated. The others go on until the deadline.
Shortly before it, their health checks get no answer, so that they begin no request that the deadline would cut off.

A silence may also be a request that waits for another system. So a silent session is closed only at the last moment. A
drain that must not end sessions closes none until all sessions are silent. At its deadline, it is abandoned.

Each relay drains its own *share* of the sessions, so a slow relay delays no other. Only that last rule needs all of
them, and is a commit in two phases. When each share is quiet, the owner has them prepare: a share that is still quiet
withholds all requests. If all have done that, they close their sessions. Otherwise they go on.

An encrypted cancel looks like any other connection until after its handshake. That handshake takes processor time from
the requests in progress, and a port that stops has to keep listening for it. So a drain expects cancels only once a
statement is slow.
"""

import enum
from collections.abc import Collection, Hashable, Mapping
from typing import Generic, Protocol, TypeVar, assert_never

from quorate.postgresql.port.dialogue import Dialogue, Finding
from quorate.postgresql.port.limits import Limits

Session = TypeVar("Session", bound=Hashable)


class Action(enum.Enum):
    """What the port must do with a session."""

    INSPECT = enum.auto()
    # Pass its withheld request to the server.
    RELEASE = enum.auto()
    # Close it in order.
    DISMISS = enum.auto()
    # Close it at once, with whatever it is doing.
    END = enum.auto()


class Phase(enum.Enum):
    """How far a drain or a share has come."""

    RUNNING = enum.auto()
    # Only for a drain that must not end sessions: all those of a share are silent, and then also suspended.
    QUIET = enum.auto()
    PREPARED = enum.auto()
    COMPLETE = enum.auto()
    ABANDONED = enum.auto()

    @property
    def is_final(self) -> bool:
        """Whether nothing follows it."""
        return self in (Phase.COMPLETE, Phase.ABANDONED)


class Step(enum.Enum):
    """What the owner tells all shares."""

    PREPARE = enum.auto()
    GO_ON = enum.auto()
    CLOSE = enum.auto()
    ABANDON = enum.auto()


class Progress(Protocol):
    """What the owner has last heard of a share."""

    @property
    def phase(self) -> Phase:
        """How far it has come."""

    @property
    def step_count(self) -> int:
        """The steps that it has taken."""


class Drain:
    """The owner's side of one drain. The port holds new connections meanwhile."""

    def __init__(self, limits: Limits, now: float, *, may_end_sessions: bool) -> None:
        # It may end before a share whose relay does not answer.
        self.phase = Phase.RUNNING
        self._deadline = now + limits.drain_s
        self._last_report_at = self._deadline + limits.drain_report_s
        # None while it is undecided.
        self._outcome = Phase.COMPLETE if may_end_sessions else None
        self._step_count = 0
        # If this is cleared before the deadline, it is abandoned, even if it may end sessions.
        self.is_wanted = True

    def review(self, shares: Collection[Progress], now: float) -> Step | None:
        """Return what all shares must do now, given those whose relays live."""
        assert self.phase is Phase.RUNNING, "a drain ends once"
        if not self.is_wanted and self._outcome is not Phase.ABANDONED and now < self._deadline:
            self._outcome = Phase.ABANDONED
            return Step.ABANDON
        if self._outcome is not None:
            if now >= self._last_report_at or all(share.phase.is_final for share in shares):
                self.phase = self._outcome
            return None
        if (step := self._next_step(shares, now)) is not None:
            self._step_count += 1
            self._outcome = {Step.CLOSE: Phase.COMPLETE, Step.ABANDON: Phase.ABANDONED}.get(step)
        return step

    def _next_step(self, shares: Collection[Progress], now: float) -> Step | None:
        phases = {share.phase for share in shares}
        are_current = all(share.step_count == self._step_count for share in shares)
        if are_current and phases <= {Phase.PREPARED}:
            return Step.CLOSE
        if now >= self._deadline:
            return Step.ABANDON
        if are_current and Phase.PREPARED in phases:
            return Step.GO_ON
        return Step.PREPARE if are_current and phases == {Phase.QUIET} else None


class Share(Generic[Session]):
    """A relay's side of one drain. Its methods are given the sessions that were not dismissed, and return actions."""

    def __init__(self, limits: Limits, begun_at: float, *, may_end_sessions: bool) -> None:
        self.phase = Phase.RUNNING
        self.step_count = self.silent_count = 0
        self.expects_cancels = False
        # The sessions that were there at the deadline, each with the reason. They were ended, unless it is abandoned.
        self.remaining: dict[Session, str] = {}
        self._deadline, self._silence_s = begun_at + limits.drain_s, limits.drain_silence_s
        self._last_check_at = self._deadline - limits.last_check_s
        self._closing_at = self._deadline - limits.closing_s
        self._slow_statement_s = limits.slow_statement_s
        self._may_end_sessions = may_end_sessions
        # As of the last review.
        self._staying: list[Session] = []

    def review(self, sessions: Mapping[Session, Dialogue], now: float) -> dict[Session, Action]:
        """Return what must be done now."""
        assert not self.phase.is_final, "a share ends once"
        if self.phase is Phase.PREPARED:
            return {}
        actions, silent, self._staying = self._sort(sessions, now)
        if not self._may_end_sessions:
            self.phase = Phase.RUNNING if self._staying else Phase.QUIET
            return actions
        self.silent_count += len(silent)
        actions |= dict.fromkeys(silent, Action.DISMISS)
        if not self._staying or now >= self._deadline:
            self._finish(Phase.COMPLETE, sessions)
            actions |= dict.fromkeys(self._staying, Action.END)
        return actions

    def take(self, step: Step, sessions: Mapping[Session, Dialogue], now: float) -> dict[Session, Action]:
        """Follow a decision of the owner."""
        self.step_count += 1
        match step:
            case Step.PREPARE:
                actions = self.review(sessions, now)
                if self.phase is Phase.QUIET:
                    self.phase = Phase.PREPARED
                    for dialogue in sessions.values():
                        dialogue.is_suspended = True
                return actions
            case Step.GO_ON:
                self.phase = Phase.RUNNING
                for dialogue in sessions.values():
                    dialogue.is_suspended = False
                return self.review(sessions, now)
            case Step.CLOSE:
                assert self.phase is Phase.PREPARED, "only suspended sessions are closed as silent"
                self.silent_count += len(sessions)
                self._finish(Phase.COMPLETE, sessions)
                return dict.fromkeys(sessions, Action.DISMISS)
            case Step.ABANDON:
                self._finish(Phase.ABANDONED, sessions)
                for dialogue in sessions.values():
                    dialogue.is_draining = dialogue.is_suspended = False
                return {session: Action.RELEASE for session, dialogue in sessions.items() if dialogue.withheld}
            case _:
                assert_never(step)

    def _sort(
        self, sessions: Mapping[Session, Dialogue], now: float
    ) -> tuple[dict[Session, Action], list[Session], list[Session]]:
        """Return the actions that need no decision, the silent sessions that could be closed, and those that stay."""
        actions, silent, staying = {}, [], []
        for session, dialogue in sessions.items():
            dialogue.is_draining = True
            if dialogue.is_running_statement and now >= dialogue.asked_at + self._slow_statement_s:
                self.expects_cancels = True
            is_silent = self._is_silent(dialogue, now)
            is_between_requests = dialogue.is_idle and now >= dialogue.answered_at
            may_leave = is_silent or dialogue.has_withheld_check or (dialogue.reconnects and is_between_requests)
            if may_leave and dialogue.finding is Finding.STATELESS and (not is_silent or now >= self._closing_at):
                if is_silent:
                    silent.append(session)
                else:
                    actions[session] = Action.DISMISS
                continue
            staying.append(session)
            if may_leave and dialogue.finding is Finding.UNKNOWN:
                actions[session] = Action.INSPECT
            elif self._may_release(dialogue, now):
                actions[session] = Action.RELEASE
        return actions, silent, staying

    def _finish(self, phase: Phase, sessions: Mapping[Session, Dialogue]) -> None:
        self.phase = phase
        self.remaining = {session: _why_staying(sessions[session]) for session in self._staying if session in sessions}

    def _may_release(self, dialogue: Dialogue, now: float) -> bool:
        if not dialogue.withheld or dialogue.finding is Finding.BEING_INSPECTED:
            return False
        return now < self._last_check_at or not dialogue.has_withheld_check

    def _is_silent(self, dialogue: Dialogue, now: float) -> bool:
        if dialogue.withheld or dialogue.reconnects:
            return False
        return dialogue.is_idle and now >= dialogue.answered_at + self._silence_s


def _why_staying(dialogue: Dialogue) -> str:
    if dialogue.finding is Finding.STATEFUL:
        return "it had advisory locks, LISTEN, temporary tables or cursors WITH HOLD"
    if not dialogue.is_answered:
        return "it was running a statement"
    return "it was neither silent nor checked by its driver" if dialogue.is_idle else "it was in a transaction"
