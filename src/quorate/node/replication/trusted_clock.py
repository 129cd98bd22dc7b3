"""The time that a node uses for its data: its wall clock, as long as the monotonic clock and the peers confirm it.

Every clock is handled as its offset from this node's monotonic clock, which is constant until the clock is set. The
trusted time is the median of the voters' clocks. A clock that has jumped ahead votes only after `HOLD`; until then its
node votes for the time that it trusted before. A step back counts at once, because it expires nothing.

A step ahead counts as time that has passed, because monotonic clocks stop while a machine is suspended. Limiting the
rate of log time would count downtime slowly, and a command for operators would come after keys are lost. A node with a
wrong clock keeps running, because order and durability do not depend on clocks.

Between two middle votes, a clock that was not distrusted wins, then one that has run for 10 s, then one that is not
behind the log, then the earlier one.
"""

import logging
import struct
from collections.abc import Callable, Collection
from enum import IntEnum
from statistics import median_high
from typing import Final, NamedTuple

from quorate.base.env import Clock
from quorate.kernel import MILLISECOND, SECOND, Malformed, NodeId, seconds
from quorate.node.replication.frames import Kind
from quorate.node.replication.requests import Peers

log = logging.getLogger("quorate.clock")

TOLERANCE: Final = seconds(1)
"""Clocks that differ by less agree, and a smaller step is not a jump."""
HOLD: Final = seconds(10)
"""How long a clock must stay ahead before it counts."""
DOWNTIME_MAX: Final = seconds(7 * 86_400)
"""A start that is later than this after the last entry is handled as a jump."""

_LEAP: Final = seconds(3_600)
_DOUBT: Final = seconds(86_400)
_ASK_INTERVAL: Final = seconds(1)
_VOTE_LIFETIME: Final = seconds(4)
_TIME_MS_MAX: Final = 1 << 50
# The monotonic time of the node that asks; the answer repeats it.
_QUESTION: Final = struct.Struct(">q")
# question · wall clock in ms · the time that the node votes for, in ms · standing
_ANSWER: Final = struct.Struct(">qQQB")


class Standing(IntEnum):
    """How much speaks for a vote. It decides between the two middle votes of an even number."""

    DISTRUSTED = 0
    BEHIND_THE_LOG = 1
    NEW = 2
    ESTABLISHED = 3


class _Vote(NamedTuple):
    offset_ns: int
    standing: int
    # The offset of the node's wall clock, which differs while that clock is on hold.
    wall_offset_ns: int
    asked_at: int


class TrustedClock:
    """A `Clock` whose wall time ignores a wrong clock of this node. Call `look` several times per second.

    Args:
        clock: the clocks of the machine.
        node: this node.
        links: carry the questions and answers.
        voters: returns the nodes whose clocks count. This node need not be one of them.
    """

    def __init__(self, clock: Clock, node: NodeId, links: Peers, voters: Callable[[], Collection[NodeId]]) -> None:
        self.now, self.call_after, self.call_soon = clock.now, clock.call_after, clock.call_soon
        self.jump_count = 0
        # Added to the trusted time without any doubt. Only the store of `quorate.testing`, which has no peers, sets it.
        self.skipped_ns = 0
        # Whether most clocks have jumped ahead, so that the time will probably follow them.
        self.is_provisional = False
        # Whether a peer has answered since the start, or there is none that could.
        self.is_checked = False
        self._read_wall = clock.wall_ns
        self._node = node
        self._links = links
        self._voters = voters
        self._votes: dict[NodeId, _Vote] = {}
        now = clock.now()
        self._offset_ns = self._wall_offset_ns = clock.wall_ns() - now
        # The offset before the last step back; a clock that returns to it is not held.
        self._left_offset_ns: int | None = None
        # When the wall clock was last set, when it begins to count, and when the peers are asked next.
        self._set_at: int = now
        self._held_until: int = now
        self._ask_at: int = now
        self._doubted_until: int = now
        self._is_followed = True
        self._is_behind_log = self._is_outvoted = self._had_quorum = False

    def resume(self, last_ms: int, *, may_hold: bool) -> None:
        """Compare the wall clock with the last stamp in the log, 0 if there is none. Call it once, at the start."""
        gap_ns = self.wall_ns() - last_ms * MILLISECOND
        self._is_behind_log = gap_ns < -TOLERANCE
        if last_ms and may_hold and gap_ns > DOWNTIME_MAX:
            self._offset_ns -= gap_ns
            self._held_until = self.now() + HOLD
        self._decide()

    def wall_ns(self) -> int:
        """Return the trusted time in nanoseconds since 1970-01-01 UTC."""
        wall_ns, now = self._read_wall(), self.now()
        if wall_ns - now - self._wall_offset_ns < -TOLERANCE:  # perhaps the process was paused between the two
            wall_ns, now = self._read_wall(), self.now()
        step_ns = wall_ns - now - self._wall_offset_ns
        self._wall_offset_ns += step_ns
        if not -TOLERANCE <= step_ns <= TOLERANCE:
            self._on_jump(step_ns, now)
        elif self._is_followed:
            self._offset_ns = self._wall_offset_ns
        return now + self._offset_ns + self.skipped_ns

    @property
    def error_ns(self) -> int:
        """How far the wall clock is ahead of the trusted time; 0 if it is trusted."""
        self.wall_ns()
        return self._wall_offset_ns - self._offset_ns

    @property
    def has_leapt(self) -> bool:
        """Whether the trusted time has jumped ahead by over an hour within the last day. Deletions that can wait do."""
        return self.now() < self._doubted_until

    def _on_jump(self, step_ns: int, now: int) -> None:
        log.warning("node %d: the wall clock has jumped by %+.1f s", self._node, step_ns / SECOND)
        self.jump_count += 1
        is_return = self._left_offset_ns is not None and abs(self._wall_offset_ns - self._left_offset_ns) <= TOLERANCE
        is_ahead = self._wall_offset_ns > self._offset_ns + TOLERANCE
        self._set_at = now
        self._held_until = now + (HOLD if is_ahead and not is_return else 0)
        self._is_behind_log = self._is_outvoted = False
        self._decide(has_jumped=True)
        self._ask_all()

    # -- votes --------

    def look(self) -> None:
        """Ask the peers for their clocks if that is due, and end a hold."""
        self.wall_ns()
        if self.now() >= self._ask_at:
            self._ask_all()
        self._decide()

    def _ask_all(self) -> None:
        self._ask_at = self.now() + _ASK_INTERVAL
        for voter in self._voters():
            self.ask(voter)

    def ask(self, peer: NodeId) -> None:
        """Ask a peer for its clock. On a new link, the answer arrives before any vote of an election."""
        if peer != self._node:
            self._links.send(peer, Kind.CLOCK_QUESTION, _QUESTION.pack(self.now()))

    def on_question(self, peer: NodeId, payload: bytes) -> None:
        """Answer a peer."""
        self.wall_ns()
        own = self._own_vote(now := self.now())
        times_ms = (
            min(max(0, (now + one) // MILLISECOND), _TIME_MS_MAX) for one in (own.wall_offset_ns, own.offset_ns)
        )
        self._links.send(peer, Kind.CLOCK_ANSWER, _ANSWER.pack(*_QUESTION.unpack(payload), *times_ms, own.standing))

    def on_answer(self, peer: NodeId, payload: bytes) -> None:
        """Count the vote of a peer. Raise Malformed if it is invalid."""
        asked_at, wall_ms, time_ms, standing = _ANSWER.unpack(payload)
        self.wall_ns()
        now = self.now()
        if max(wall_ms, time_ms) > _TIME_MS_MAX or asked_at > now:
            raise Malformed("invalid answer to a question for the time")

        def to_offset(read_ms: int) -> int:
            # The peer read its clock at some moment since the question. A slow answer must not look like a slow clock.
            highest_ns: int = read_ms * MILLISECOND - asked_at
            return min(max(self._offset_ns, read_ms * MILLISECOND - now), highest_ns)

        self._votes[peer] = _Vote(to_offset(time_ms), standing, to_offset(wall_ms), asked_at)
        self.is_checked = True
        self._decide()

    def _own_vote(self, now: int) -> _Vote:
        if not self._is_followed:
            standing = Standing.DISTRUSTED
        elif now - self._set_at >= HOLD:
            standing = Standing.ESTABLISHED
        else:
            standing = Standing.BEHIND_THE_LOG if self._is_behind_log else Standing.NEW
        offset_ns = self._offset_ns if now < self._held_until else self._wall_offset_ns
        return _Vote(offset_ns, standing, self._wall_offset_ns, now)

    def _decide(self, *, has_jumped: bool = False) -> None:
        """Choose the trusted time."""
        now, voters, was_followed = self.now(), self._voters(), self._is_followed
        self._is_followed = was_followed and not has_jumped and now >= self._held_until
        self._votes = {peer: vote for peer, vote in self._votes.items() if now - vote.asked_at < _VOTE_LIFETIME}
        others = [vote for peer, vote in self._votes.items() if peer in voters]
        votes = sorted([*others, self._own_vote(now)])
        is_voter = self._node in voters
        has_quorum = 2 * (len(others) + is_voter) > len(voters)
        # A voter that is cut off keeps its time. An edge node may be alone for days, so it relies on its own clock.
        may_change = has_quorum or not ((self._had_quorum and is_voter) or (self._is_outvoted and not others))
        self._had_quorum |= has_quorum
        self.is_checked |= has_quorum
        low, high = votes[(len(votes) - 1) // 2], votes[len(votes) // 2]
        chosen_ns = (high if high.standing > low.standing else low).offset_ns if may_change else self._offset_ns
        self._follow(chosen_ns, now)
        if may_change and others:
            self._is_outvoted = not self._is_followed and now >= self._held_until
        recent = [vote for vote in votes if vote.asked_at >= self._set_at]
        self.is_provisional = (
            any(vote.wall_offset_ns > vote.offset_ns + TOLERANCE for vote in recent)
            and median_high(vote.wall_offset_ns for vote in recent) > self._offset_ns + TOLERANCE
        )
        if self._is_followed and not was_followed:
            log.warning("node %d: the wall clock is trusted again", self._node)
        elif was_followed and not self._is_followed:
            log.warning("node %d: %s", self._node, self._describe())

    def _follow(self, chosen_ns: int, now: int) -> None:
        """Use the own wall clock if it agrees with an offset, and otherwise that offset."""
        self._is_followed = abs(chosen_ns - self._wall_offset_ns) <= TOLERANCE
        if self._is_followed:
            chosen_ns, self._held_until = self._wall_offset_ns, now
        elif abs(chosen_ns - self._offset_ns) <= TOLERANCE // 10:
            return  # the noise of a measurement
        if chosen_ns < self._offset_ns - TOLERANCE:
            self._left_offset_ns = self._offset_ns
        elif chosen_ns > self._offset_ns + _LEAP:
            self._doubted_until = now + _DOUBT
        self._offset_ns = chosen_ns

    def problem(self) -> str | None:
        """Return why the wall clock is not trusted, or None."""
        return self._describe() if self.error_ns else None

    def _describe(self) -> str:
        error_s = (self._wall_offset_ns - self._offset_ns) / SECOND
        is_held = self.now() < self._held_until
        why = f"it counts after {HOLD // SECOND} s" if is_held else "the other nodes do not confirm it"
        return f"the wall clock is {abs(error_s):,.0f} s {'ahead' if error_s > 0 else 'behind'} and is not used ({why})"
