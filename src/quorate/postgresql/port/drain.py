"""Decides when the sessions of a drain are closed. It does no I/O, and is told the time.

A session is closed where its client will connect again by itself: at a health check, or after a silence, which a health
check will follow. No session is moved, and no statement is repeated. The others go on until the deadline.
Shortly before it, their health checks get no answer, so that they begin no request that the deadline would cut off.

A silence may also be a request that waits for another system. So a drain that may be abandoned closes no silent session
until all sessions are silent. From then on it is not abandoned.

An encrypted cancel looks like any other connection until after its handshake. That handshake takes processor time from
the requests in progress, and a port that stops has to keep listening for it. So a drain expects cancels only once a
statement is slow.
"""

import enum
from collections.abc import Hashable, Mapping
from typing import Generic, TypeVar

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
    """How far a drain has come."""

    RUNNING = enum.auto()
    COMPLETE = enum.auto()
    ABANDONED = enum.auto()


class Drain(Generic[Session]):
    """One drain. The port holds new connections meanwhile."""

    def __init__(self, limits: Limits, now: float, *, may_end_sessions: bool) -> None:
        self.phase = Phase.RUNNING
        self.silent_count = 0
        self.expects_cancels = False
        # The sessions that were there at the deadline, each with the reason. They were ended, unless it is abandoned.
        self.remaining: dict[Session, str] = {}
        self._deadline, self._silence_s = now + limits.drain_s, limits.drain_silence_s
        self._last_check_at = self._deadline - limits.last_check_s
        self._slow_statement_s = limits.slow_statement_s
        self._may_end_sessions = may_end_sessions

    def review(self, sessions: Mapping[Session, Dialogue], now: float) -> dict[Session, Action]:
        """Return what must be done now, given the sessions that were not dismissed."""
        assert self.phase is Phase.RUNNING, "a drain ends once"
        actions, silent, staying = {}, [], []
        for session, dialogue in sessions.items():
            if dialogue.is_running_statement and now >= dialogue.asked_at + self._slow_statement_s:
                self.expects_cancels = True
            is_silent = self._is_silent(dialogue, now)
            is_between_requests = dialogue.is_idle and now >= dialogue.answered_at
            may_leave = is_silent or dialogue.has_withheld_check or (dialogue.reconnects and is_between_requests)
            if may_leave and dialogue.finding is Finding.STATELESS:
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
        if self._may_end_sessions or not staying:
            self.silent_count += len(silent)
            actions |= dict.fromkeys(silent, Action.DISMISS)
        if not staying:
            self.phase = Phase.COMPLETE
        elif now >= self._deadline:
            self.remaining = {session: _why_staying(sessions[session]) for session in staying}
            if self._may_end_sessions:
                self.phase = Phase.COMPLETE
                actions |= dict.fromkeys(staying, Action.END)
            else:
                self.phase = Phase.ABANDONED
        return actions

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
