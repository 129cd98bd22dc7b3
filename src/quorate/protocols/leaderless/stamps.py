"""Stamps of writes: unique, and above every stamp that this node or the client has seen for the key.

Every stamp is below a ceiling that is on disk before the stamp is sent, so a restarted node begins above all its
earlier stamps. The ceiling is at most half a second ahead: after a restart, the first stamps may be ahead of the wall
clock by that much, and writes through other nodes may lose against them.

A stamp far in the future, from a broken clock, does not advance this node's clock. But the next write of the key must
win over it, so it gets the next higher stamp; only this key stays ahead of time. Such stamps are above the ceiling, so
they use an actor that was drawn for this run of the node only.
"""

import random
from collections import deque
from collections.abc import Sequence
from typing import Final

from quorate.clocks import ACTOR_MAX, LOGICAL_COUNT, HybridClock, HybridStamp
from quorate.kernel import NodeId, marks, milliseconds, seconds
from quorate.protocols.leaderless.records import Born
from quorate.protocols.leaderless.rules import ChangeRefused
from quorate.protocols.leaderless.step import Step

_AHEAD: Final = milliseconds(500)
# A ceiling that is further ahead of a checked clock comes from a wrong one.
_AHEAD_MAX: Final = seconds(10)
# An actor has 63 bits: the node id, then random bits of this size.
_EPOCH_BITS: Final = 32
_NODE_MAX: Final = (1 << 31) - 1


class Stamper:
    """Creates the stamps of one node, and draws its actors.

    Invariant: the ceiling above a stamp is persisted before it or in the same step.
    """

    def __init__(self, node: NodeId, rng: random.Random, step: Step, born: Born | None) -> None:
        """Continue with the actor on disk; None: draw one, because the node is new or has lost its disk."""
        self.rng = rng
        self._node = node
        self._step = step
        born = born or Born(self.new_actor(), 0)
        # Actor of stamps above the ceiling; new at each start.
        self._far_actor = self.new_actor()
        self._far: HybridStamp | None = None
        self._clock = HybridClock(actor=born.actor, ceiling_ns=born.ceiling_ns)
        # Durable ceiling; stamps below it may be sent at once.
        self._firm_ns = born.ceiling_ns
        # Later ceilings, each with the ordinal of its Persist.
        self._rising: deque[tuple[int, int]] = deque()

    @property
    def actor(self) -> int:
        """The actor of this node and its disk."""
        return self._clock.actor

    def new_actor(self) -> int:
        """Return a new actor: the node id and random bits."""
        return (int(self._node) & _NODE_MAX) << _EPOCH_BITS | self.rng.getrandbits(_EPOCH_BITS)

    def begin(self) -> None:
        """Persist the actor of a new node, before any message that carries it leaves."""
        self._step.persist(Born(self.actor, 0))

    def change_actor(self) -> None:
        """Continue as a new actor, above all earlier stamps."""
        born = Born(self.new_actor(), self._clock.ceiling_ns or 0)
        self._step.persist(born)
        self._clock = HybridClock(actor=born.actor, ceiling_ns=born.ceiling_ns)

    def return_to(self, wall_ns: int) -> bool:
        """Continue at the wall clock if the stamps are far ahead of it; return whether they were.

        Otherwise this node's writes would win over later ones. A new actor keeps the lower stamps unique.
        """
        if (self._clock.ceiling_ns or 0) - wall_ns <= _AHEAD_MAX:
            return False
        self._clock = HybridClock(actor=self.new_actor(), ceiling_ns=0)
        self._firm_ns = 0
        self._rising.clear()
        self.begin()
        return True

    def on_persisted(self, count: int) -> None:
        """Handle that all Persists up to `count` are durable."""
        while self._rising and self._rising[0][0] <= count:
            self._firm_ns = self._rising.popleft()[1]

    def is_firm(self, stamp: HybridStamp) -> bool:
        """Return whether a stamp is below the durable ceiling, so that it is not reused after a crash."""
        return stamp.wall_ns < self._firm_ns

    def stamp(self, wall_ns: int, seen: Sequence[HybridStamp]) -> HybridStamp:
        """Return a stamp above all stamps in `seen`.

        Raises:
            ChangeRefused: CLOCKAHEAD: there is no higher stamp.
        """
        self._raise_ceiling(wall_ns, seen)
        given: HybridStamp | None = None
        for stamp in seen:
            if self._clock.is_plausible(stamp, wall_ns=wall_ns):
                given = self._clock.receive(stamp, wall_ns=wall_ns)
            else:
                marks.hit("leaderless: a write above a stamp from the future")
                self._far = stamp if self._far is None else max(self._far, stamp)
                given = self._far = self._after(self._far)
        return given or self._clock.tick(wall_ns=wall_ns)

    def _raise_ceiling(self, wall_ns: int, seen: Sequence[HybridStamp]) -> None:
        """Persist a higher ceiling if the next stamp may come close to the current one."""
        latest, ceiling_ns = self._clock.latest, self._clock.ceiling_ns or 0
        near = [stamp.wall_ns for stamp in seen if self._clock.is_plausible(stamp, wall_ns=wall_ns)]
        # After a restart the clock begins at the ceiling.
        top = max(wall_ns, ceiling_ns if latest is None else latest.wall_ns, *near)
        if ceiling_ns - top <= _AHEAD // 2:
            self._clock.raise_ceiling(top + _AHEAD)
            self._rising.append((self._step.persist(Born(self.actor, top + _AHEAD)), top + _AHEAD))

    def _after(self, stamp: HybridStamp) -> HybridStamp:
        if stamp.logical + 1 < LOGICAL_COUNT:
            return HybridStamp(stamp.wall_ns, stamp.logical + 1, self._far_actor)
        if stamp.wall_ns + 1 > ACTOR_MAX:
            raise ChangeRefused("CLOCKAHEAD", "the key's last write has the highest possible stamp")
        return HybridStamp(stamp.wall_ns + 1, 0, self._far_actor)
