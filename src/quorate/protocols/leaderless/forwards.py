"""Forwarding: a node passes changes that only an owner may coordinate to an owner, and returns its answer.

A change may increment a counter, so it must not be applied twice when the network repeats messages. Every forward has a
number and the receiver's *life*, a random number drawn at each start. A receiver remembers the numbers of its current
life and refuses forwards to an earlier one, whose numbers it has forgotten. An unanswered forward is therefore retried
only within the same life. If the receiver has restarted, the outcome is unknown: the request fails with TIMEDOUT and is
in doubt.
"""

from dataclasses import dataclass, field
from typing import Final

import msgspec

from quorate.kernel import Duration, Instant, NodeId, marks
from quorate.kernel.errors import UsageError
from quorate.protocols.leaderless.answers import Answers, Origin
from quorate.protocols.leaderless.changes import AnyChange
from quorate.protocols.leaderless.config import LeaderlessConfig
from quorate.protocols.leaderless.levels import check_level
from quorate.protocols.leaderless.messages import Forward, Forwarded
from quorate.protocols.leaderless.owners import Owners
from quorate.protocols.leaderless.step import Step
from quorate.protocols.leaderless.writes import Writes

WRONG_LIFE: Final = "WRONGLIFE"


class PendingForward(msgspec.Struct):
    """A change that was forwarded to an owner."""

    number: int
    origin: Origin
    to: NodeId
    key: bytes
    change: AnyChange
    level: str
    context: bytes
    deadline: Instant
    # The owner's life that it was sent to; 0: unknown, so it was certainly not applied.
    life: int = 0
    # Level NONE: the client already has its answer.
    is_answered: bool = False


@dataclass
class Forwards:
    """Forwards changes to owners, and coordinates forwarded changes.

    Invariant: a forward is sent again only to the life that it was first sent to.
    """

    _config: LeaderlessConfig
    _step: Step
    _owners: Owners
    _answers: Answers
    _writes: Writes
    pending: dict[int, PendingForward] = field(default_factory=dict)
    # Peer → its life, from its latest message.
    lives: dict[NodeId, int] = field(default_factory=dict)

    def begin(
        self, origin: Origin, key: bytes, change: AnyChange, *, level: str, context: bytes, timeout: Duration
    ) -> None:
        """Forward a change to a reachable owner."""
        route = self._owners.route(key)
        able = [node for node in route.near if node in route.old_nodes and node not in self._owners.down]
        if level.startswith("LOCAL_"):  # an owner elsewhere would count the copies of its own data centre
            able = [node for node in able if node in route.needs(level)[0].nodes]
        if not able:
            # This node coordinates as a stand-in, if that is allowed.
            self._writes.begin(origin, key, change, level=level, context=context, timeout=timeout)
            return
        marks.hit("leaderless: a change is forwarded to an owner")
        number, owner = self._step.next_number(), able[0]
        deadline, life = self._step.after(timeout), self.lives.get(owner, 0)
        forward = PendingForward(number, origin, owner, key, change, level, context, deadline, life)
        self._send(forward)
        if level == "NONE":
            # The forward is still tracked: it must be sent again if the owner refuses its life.
            forward.is_answered = True
            self._answers.answer(origin, b"")
        self.pending[number] = forward
        self._step.retry(number, self._config.hint_delay, deadline=deadline)

    def _send(self, forward: PendingForward) -> None:
        left = max(1, forward.deadline - self._step.now)
        part = Forward(forward.number, forward.life, forward.key, forward.change, forward.level, forward.context, left)
        # Does not depend on this node's disk.
        self._step.send(forward.to, part, eager=True)

    def on_due(self, forward: PendingForward) -> None:
        """Send a forward again, or give up at its deadline."""
        if self._step.now < forward.deadline:
            self._send(forward)
            self._step.retry(forward.number, self._config.hint_delay, deadline=forward.deadline)
            return
        marks.hit("leaderless: a forward ends without an answer")
        self._end(forward, "the owner that coordinates the change did not answer in time")

    def _end(self, forward: PendingForward, sentence: str) -> None:
        del self.pending[forward.number]
        if not forward.is_answered:
            # A forward without a life was never applied.
            self._answers.fail(forward.origin, "TIMEDOUT", sentence, is_maybe=forward.life != 0)

    def on_forwarded(self, sender: NodeId, part: Forwarded) -> None:
        """Handle the result of a forward."""
        forward = self.pending.get(part.number)
        if forward is None or forward.to != sender:
            return
        if part.code == WRONG_LIFE:
            self._on_wrong_life(forward)
            return
        del self.pending[part.number]
        if forward.is_answered:
            return
        if part.code:
            self._answers.fail(forward.origin, part.code, part.sentence, is_maybe=part.is_maybe)
        else:
            self._answers.answer(forward.origin, part.cell)

    def _on_wrong_life(self, forward: PendingForward) -> None:
        """Handle an owner that refused the life in a forward: retry if it was unknown, else fail."""
        life = self.lives[forward.to]
        if forward.life == 0:
            forward.life = life
            self._send(forward)
        elif forward.life != life:
            marks.hit("leaderless: the life of an owner that was asked has ended")
            self._end(forward, "the owner that coordinated the change has restarted")

    # -- forwards from peers --------

    def on_forward(self, sender: NodeId, part: Forward, *, is_overloaded: bool) -> None:
        """Coordinate a change for a peer, unless this node has done so before."""
        if part.life != self._step.life:
            marks.hit("leaderless: a forward to another life is refused")
            self._step.send(sender, Forwarded(part.number, code=WRONG_LIFE), eager=True)
            return
        origin = Origin(part.number, sender, self.lives[sender])
        if not self._answers.admit(origin):
            return
        if not self._is_valid(part):
            self._step.refuse("a forward that makes no sense is refused")
            self._answers.fail(origin, "ERR", "the forwarded change is not valid")
        elif self._step.wall_ns is None or is_overloaded:
            self._answers.fail(origin, "OVERLOADED", "the owner of the key is overloaded")
        elif self._owners.node not in self._owners.route(part.key).old_nodes:
            marks.hit("leaderless: a forward to a node that is no owner is refused")
            self._answers.fail(origin, "UNREACHABLE", "the key has moved to other owners; retry")
        else:
            timeout = Duration(part.timeout_ns)
            self._writes.begin(origin, part.key, part.change, level=part.level, context=part.context, timeout=timeout)

    def _is_valid(self, part: Forward) -> bool:
        """Return whether a forward passes the checks of a client's request."""
        try:
            check_level(part.level, is_read=False)
        except UsageError:
            return False
        return len(part.key) <= self._config.key_bytes_max and 0 < part.timeout_ns <= 1 << 50
