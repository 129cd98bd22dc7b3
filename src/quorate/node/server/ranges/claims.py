"""Claims: advisory locks in the memory of a leader. Losing them causes retries, never a wrong result.

An older transaction takes a key from a younger one, and a younger one waits, so there are no deadlocks. Claims that
wait here get a released key in the order of their age, before a newer transaction can take it and lose it again.

Source      Rosenkrantz, Stearns & Lewis 1978 (wound-wait).
"""

from bisect import insort
from collections.abc import Iterable
from typing import Final, NamedTuple

from quorate.kernel import milliseconds, seconds
from quorate.node.server.ranges.exchange import Respond
from quorate.protocols.transactions import DONE, Claim, Commit, Vote

_LEASE: Final = seconds(2)
_KEY_COUNT_MAX: Final = 100_000
_QUEUED_FOR: Final = milliseconds(100)
_QUEUED_COUNT_MAX: Final = 256
# Longer than the pause of a writer between its attempts.
_WANTED_FOR: Final = milliseconds(200)


class _Queued(NamedTuple):
    claim: Claim
    deadline: int
    respond: Respond


class Claims:
    """The advisory locks of one range."""

    def __init__(self) -> None:
        # Key → owner, and the end of its lease.
        self._held: dict[bytes, tuple[bytes, int]] = {}
        self._queued: list[_Queued] = []

    def take(self, claim: Claim, now: int) -> Vote:
        """Take, renew or release all keys of a claim, or return the key that it must wait for."""
        if claim.is_release:
            self.release(claim.owner, claim.keys, now)
            return DONE
        for key in claim.keys:
            if key in self._held and self._held[key][0] < claim.owner:
                return Vote("conflict", key=key)
        if len(self._held) < _KEY_COUNT_MAX:
            self._held.update(dict.fromkeys(claim.keys, (claim.owner, now + _LEASE)))
        return DONE

    def queue(self, claim: Claim, now: int, respond: Respond) -> None:
        """Like `take`, but wait a short time for the keys."""
        vote = self.take(claim, now)
        if vote == DONE or len(self._queued) >= _QUEUED_COUNT_MAX:
            respond(vote)
        else:
            insort(self._queued, _Queued(claim, now + _QUEUED_FOR, respond), key=lambda one: one.claim.owner)

    def responders(self) -> list[Respond]:
        """Return the receivers of the queued claims."""
        return [one.respond for one in self._queued]

    def _serve(self, now: int, ended: bytes | None = None) -> None:
        """Answer the queued claims that get their keys, whose time is over, or whose owner has ended."""
        queued, self._queued = self._queued, []
        for one in queued:
            if one.claim.owner == ended:
                one.respond(Vote("conflict"))
            elif (vote := self.take(one.claim, now)) == DONE or now >= one.deadline:
                one.respond(vote)
            else:
                self._queued.append(one)

    def release(self, owner: bytes, keys: Iterable[bytes], now: int) -> None:
        """Release those of the keys that an owner holds, and end its queued claims."""
        for key in keys:
            if key in self._held and self._held[key][0] == owner:
                del self._held[key]
        self._serve(now, owner)

    def against(self, owner: bytes, keys: Iterable[bytes]) -> bytes | None:
        """Return one of the keys that another owner holds."""
        return next((key for key in keys if key in self._held and self._held[key][0] != owner), None)

    def expire(self, now: int) -> None:
        """Release the keys whose lease has ended."""
        self._held = {key: held for key, held in self._held.items() if now < held[1]}
        self._serve(now)

    def __bool__(self) -> bool:
        return bool(self._held)


class WaitingWriters:
    """The keys whose writers were refused because of readers. New readers stand back, or there would always be one."""

    def __init__(self) -> None:
        # Key → the end of the wait.
        self._wanted: dict[bytes, int] = {}

    def add(self, key: bytes, now: int) -> None:
        """Note that a prepared part has compared a key that a writer wants."""
        self._wanted[key] = now + _WANTED_FOR

    def remove(self, keys: Iterable[bytes]) -> None:
        """Note that a writer has got its keys."""
        for key in keys if self._wanted else ():
            self._wanted.pop(key, None)

    def are_delayed_by(self, part: Commit, now: int) -> bool:
        """Return whether a part compares one of the keys without writing it."""
        if self._wanted:
            self._wanted = {key: end for key, end in self._wanted.items() if now < end}
        return any(key in part.compared and key not in part.writes for key in self._wanted)
