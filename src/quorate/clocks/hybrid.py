"""Hybrid logical clock: wall-clock time that respects causality.

A stamp is (wall, logical). `wall` is the largest wall time that this actor has seen, from its own clock or in a
message. `logical` counts events while `wall` does not change. A stamp is therefore greater than every stamp that it may
depend on, and differs from real time by at most the clocks' mutual error, so a store can use it as a timestamp. The
actor is the last part of a stamp, so stamps are unique and totally ordered.

After a backward jump of the wall clock `wall` stays the same and `logical` goes on counting. A remote stamp too far
ahead is rejected, because otherwise one wrong clock would advance all others. For restarts, stamps stay below a
*ceiling* that is made durable in advance; after a restart the clock starts at that ceiling, whatever the wall clock
shows.

Source: Kulkarni et al. 2014, "Logical physical clocks", figure 5; the durable ceiling as in CockroachDB.
"""

from typing import Final, NamedTuple

from quorate.clocks.vectors import ACTOR_MAX, checked_actor
from quorate.kernel import BadContent, Duration, Envelope, errors, milliseconds

LOGICAL_COUNT: Final = 1 << 16
PACKED_RESOLUTION_NS: Final = 1 << 16
DRIFT_MAX: Final = milliseconds(500)


class ClockTooFarAhead(errors.UsageError):
    """A stamp is further ahead of the local wall clock than `drift_max`; the clock did not change."""

    code = "CLOCKAHEAD"


class CeilingReached(errors.UsageError):
    """The clock cannot issue a stamp until a higher ceiling is durable."""

    code = "CEILING"


class HybridStamp(NamedTuple):
    """Nanoseconds since 1970-01-01 UTC, a counter for equal times, and the actor. Totally ordered and unique."""

    wall_ns: int
    logical: int
    actor: int

    def to_uint64(self) -> int:
        """Return wall time and logical count in 64 bits, in stamp order; needs a clock with the packed resolution.

        Raises:
            UsageError: wall_ns is not a multiple of 65,536 ns (`PACKED_RESOLUTION_NS`).
        """
        if self.wall_ns % PACKED_RESOLUTION_NS:
            raise errors.UsageError("only stamps of a clock with resolution_ns=PACKED_RESOLUTION_NS fit 64 bits")
        return self.wall_ns | self.logical

    @classmethod
    def from_uint64(cls, packed: int, *, actor: int) -> "HybridStamp":
        """Return the stamp from its packed form, which does not include the actor."""
        return cls(packed & ~(LOGICAL_COUNT - 1), packed & (LOGICAL_COUNT - 1), actor)

    def to_bytes(self) -> bytes:
        """Return an envelope with a MessagePack array: [wall_ns, logical, actor]."""
        return _ENVELOPE.encode(self)

    @classmethod
    def from_bytes(cls, data: bytes) -> "HybridStamp":
        """Return the stamp in an envelope; raise `Undecodable` for other bytes."""
        stamp = _ENVELOPE.decode(data)
        if not (
            0 <= stamp.wall_ns <= ACTOR_MAX and 0 <= stamp.logical < LOGICAL_COUNT and 0 <= stamp.actor <= ACTOR_MAX
        ):
            raise BadContent("a field of a hybrid stamp is out of range")
        return stamp


_ENVELOPE: Envelope[HybridStamp] = Envelope("hybrid-stamp", 1, HybridStamp)


class HybridClock:
    """One actor's hybrid clock. It does no I/O: the caller passes the wall time to every call.

    Example:
        >>> clock = HybridClock(actor=1)
        >>> clock.tick(wall_ns=1_000)
        HybridStamp(wall_ns=1000, logical=0, actor=1)
        >>> clock.tick(wall_ns=900)
        HybridStamp(wall_ns=1000, logical=1, actor=1)
    """

    def __init__(
        self,
        *,
        actor: int,
        drift_max: Duration = DRIFT_MAX,
        resolution_ns: int = 1,
        ceiling_ns: int | None = None,
    ) -> None:
        """Create a clock.

        Args:
            actor: the actor in its stamps.
            drift_max: how far a peer's stamp may be ahead of the local wall clock.
            resolution_ns: wall times are rounded down to a multiple of this; 65,536 makes stamps fit 64 bits.
            ceiling_ns: the last durable ceiling; None for no ceiling. The first stamp is not below it.
        """
        if drift_max < 0:
            raise errors.UsageError(f"drift_max must be 0 or more, got {drift_max}")
        if resolution_ns < 1:
            raise errors.UsageError(f"resolution_ns must be 1 or more, got {resolution_ns}")
        self.actor = checked_actor(actor)
        self.drift_max = drift_max
        self.resolution_ns = resolution_ns
        # Stamps have wall times below this; None for no limit.
        self.ceiling_ns = ceiling_ns
        # Round up, so that stamps are greater than all that an earlier run can have issued.
        self._wall_ns = 0 if ceiling_ns is None else -(-ceiling_ns // resolution_ns) * resolution_ns
        self._logical = -1

    @property
    def latest(self) -> HybridStamp | None:
        """The last stamp issued, or None before the first since the start."""
        return None if self._logical < 0 else HybridStamp(self._wall_ns, self._logical, self.actor)

    def ahead_ns(self, wall_ns: int) -> int:
        """Return how far stamps are ahead of the local wall clock; large after a backward jump."""
        return max(0, self._wall_ns - wall_ns)

    def tick(self, *, wall_ns: int) -> HybridStamp:
        """Return the stamp of a local event or an outgoing message, greater than all earlier and received stamps.

        Raises:
            CeilingReached: the stamp would not be below the durable ceiling; nothing changed.
        """
        return self._advance(self._wall_ns, self._logical, wall_ns)

    def receive(self, stamp: HybridStamp, *, wall_ns: int) -> HybridStamp:
        """Return the stamp for the receipt of a message, greater than the message's stamp.

        Raises:
            ClockTooFarAhead: the stamp is more than `drift_max` ahead of `wall_ns`; nothing changed.
            CeilingReached: as for `tick`.
        """
        if not self.is_plausible(stamp, wall_ns=wall_ns):
            ahead_ns = stamp.wall_ns - wall_ns
            raise ClockTooFarAhead(f"the stamp of actor {stamp.actor} is {ahead_ns} ns ahead; maximum {self.drift_max}")
        wall, logical = max((self._wall_ns, self._logical), (stamp.wall_ns, stamp.logical))
        return self._advance(wall, logical, wall_ns)

    def is_plausible(self, stamp: HybridStamp, *, wall_ns: int) -> bool:
        """Return whether `receive` would accept a stamp, for callers that must not raise on a peer's input."""
        return stamp.wall_ns - wall_ns <= self.drift_max

    def wanted_ceiling(self, *, wall_ns: int, ahead: Duration) -> int | None:
        """Return the ceiling to make durable now, or None while more than half of `ahead` is left.

        Make the value durable, then call `raise_ceiling`. Complexity: O(1); one write per `ahead / 2` of time.
        """
        latest = max(self._wall_ns, wall_ns)
        if self.ceiling_ns is not None and self.ceiling_ns - latest > ahead // 2:
            return None
        return latest + ahead

    def raise_ceiling(self, ceiling_ns: int) -> None:
        """Raise the ceiling after the new value has been made durable."""
        if self.ceiling_ns is not None and ceiling_ns < self.ceiling_ns:
            raise errors.UsageError(f"the ceiling must not decrease: {ceiling_ns} is below {self.ceiling_ns}")
        self.ceiling_ns = ceiling_ns

    def _advance(self, seen_wall_ns: int, seen_logical: int, wall_ns: int) -> HybridStamp:
        """Issue the first stamp after the one seen that is not below the local wall clock."""
        rounded = wall_ns - wall_ns % self.resolution_ns
        if rounded > seen_wall_ns:
            wall, logical = rounded, 0
        elif seen_logical + 1 < LOGICAL_COUNT:
            wall, logical = seen_wall_ns, seen_logical + 1
        else:
            # The wall time has not changed for 65,536 events: advance it by one step.
            wall, logical = seen_wall_ns - seen_wall_ns % self.resolution_ns + self.resolution_ns, 0
        if self.ceiling_ns is not None and wall >= self.ceiling_ns:
            raise CeilingReached(f"wall time {wall} is not below the durable ceiling {self.ceiling_ns}")
        self._wall_ns, self._logical = wall, logical
        return HybridStamp(wall, logical, self.actor)
