"""Limits on the jobs that run and that start, for a whole queue and for each group of its jobs. From format 3.

A take must not search a backlog for a job whose group has room. So the waiting jobs of a group are parked in an index
of their own, and the group offers only its first one in the index from which workers take, and only while it has room.

Invariants  After `Groups.refresh`, a group with waiting jobs either offers its first one, or has a timer for the end of
            its rate limit, or has a running job whose end refreshes it.
"""

import hashlib
from collections.abc import Callable
from itertools import islice, takewhile
from typing import Annotated, Final, Literal, TypeAlias

import msgspec

from quorate.base.common.bodies import BodyCodec
from quorate.base.common.queue_messages import BATCH_COUNT_MAX, Declared, Limit, Limits
from quorate.base.common.reply import CommandError
from quorate.base.datatypes.values import List
from quorate.kernel import Malformed
from quorate.node.store.queues.index import Edits, Index
from quorate.node.store.state.space import Space

Waiting: TypeAlias = Literal["ready", "suspect"]

_SLICE_COUNT: Final = 64
_NAME_BYTES: Final = 32
_GROUP_COST: Final = 25


class Starts(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """Recent starts of jobs, oldest first. Those in one slice of the period count as if all had come with the last."""

    counts: dict[int, int] = {}

    def room(self, limit: Limit, running_count: int, now_ms: int) -> int:
        """Return how many jobs may start now, at most a batch."""
        room = limit.concurrency - running_count if limit.concurrency else BATCH_COUNT_MAX
        if limit.rate:
            room = min(room, limit.rate - sum(n for at_ms, n in self.counts.items() if at_ms + limit.per_ms > now_ms))
        return max(0, min(room, BATCH_COUNT_MAX))

    def opens_ms(self, limit: Limit, now_ms: int) -> int:
        """Return when the rate allows the next start; 0 if it does now."""
        count = 0
        for at_ms in reversed(self.counts) if limit.rate else ():
            count += self.counts[at_ms]
            if count >= limit.rate:
                return at_ms + limit.per_ms if at_ms + limit.per_ms > now_ms else 0
        return 0

    def add(self, limit: Limit, count: int, now_ms: int) -> None:
        """Count starts."""
        if limit.rate and count:
            counts = self.counts = {at_ms: n for at_ms, n in self.counts.items() if at_ms + limit.per_ms > now_ms}
            slice_ms = limit.per_ms // _SLICE_COUNT + 1
            if counts and next(reversed(counts)) // slice_ms == now_ms // slice_ms:
                count += counts.popitem()[1]
            counts[now_ms] = count


class Limiting(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """The part of a header that exists once a queue has had limits or groups."""

    limits: Limits = Limits()
    starts: Starts = msgspec.field(default_factory=Starts)
    # Waiting jobs that their groups do not offer.
    parked_counts: Annotated[dict[Waiting, int], msgspec.Meta(min_length=2)] = msgspec.field(
        default_factory=lambda: {"ready": 0, "suspect": 0}
    )
    # The timers from this item on were set under another limit.
    outdated: bytes | None = None


class Group(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """The state of one group."""

    running_count: int = 0
    starts: Starts = msgspec.field(default_factory=Starts)
    # The item of the job that it offers, or empty; and the index that has it.
    offer: bytes = b""
    offer_state: Waiting = "ready"
    # 0: it has no timer.
    timer_ms: int = 0


_GROUPS: Final = BodyCodec(Group)


def _name(group: bytes) -> bytes:
    """Return a name of fixed length, which is short enough for the bounds of an index."""
    return hashlib.blake2b(group, digest_size=_NAME_BYTES // 2).hexdigest().encode()


class Groups:
    """The groups of a queue during one command.

    Args:
        space: Has the keys.
        prefix: The beginning of the keys.
        lists: The pages of all indexes of the queue.
        offers: The indexes from which workers take, by state.
        limiting: Part of the header; it is changed in place.
        state_of: Returns the state of the waiting job of an item.
    """

    def __init__(
        self,
        space: Space,
        prefix: bytes,
        lists: Edits[List],
        offers: dict[str, Index],
        limiting: Limiting,
        state_of: Callable[[bytes], Waiting],
    ) -> None:
        self.limiting = limiting
        # Name of the group, and the item of the job in the index of its state.
        self.waiting = Index(lists, b"grouped")
        self._timers = Index(lists, b"group-timers")
        self._space, self._prefix, self._offers, self._state_of = space, prefix + b"group:", offers, state_of
        # The groups that need a refresh.
        self._changed: dict[bytes, Group] = {}

    def _edit(self, name: bytes) -> Group:
        if name not in self._changed:
            self._space.store.element_count += _GROUP_COST
            data = self._space.value(self._prefix + name, bytes)
            try:
                self._changed[name] = _GROUPS.decode(data, self._space.store.format) if data else Group()
            except Malformed as cause:
                raise CommandError("ERR", "a stored group of jobs is invalid; delete the queue") from cause
        return self._changed[name]

    def add(self, group: bytes, item: bytes, state: Waiting) -> None:
        """Add a waiting job."""
        self._edit(name := _name(group))
        self.waiting.add(name + item)
        self.limiting.parked_counts[state] += 1

    def remove(self, group: bytes, item: bytes, state: Waiting) -> None:
        """Remove a waiting job."""
        self._withdraw(self._edit(name := _name(group)))
        self.waiting.remove(name + item)
        self.limiting.parked_counts[state] -= 1

    def has_room(self, group: bytes, now_ms: int) -> bool:
        """Return whether a job of a group may start. It may have been offered under a higher limit."""
        found = self._edit(_name(group))
        return found.starts.room(self.limiting.limits.group, found.running_count, now_ms) > 0

    def start(self, group: bytes, now_ms: int) -> None:
        """Count a job that begins to run."""
        found = self._edit(_name(group))
        found.running_count += 1
        found.starts.add(self.limiting.limits.group, 1, now_ms)

    def end(self, group: bytes) -> None:
        """Count a job that no longer runs."""
        self._edit(_name(group)).running_count -= 1

    def set_limits(self, declared: Declared) -> None:
        """Apply the limits of a worker from now on, and keep those that it does not declare."""
        before = self.limiting.limits
        limits = Limits(declared.queue or before.queue, declared.group or before.group)
        if limits.group != before.group:
            self.limiting.outdated = b""
        self.limiting.limits = limits

    def next_due_ms(self, now_ms: int) -> int | None:
        """Return when `advance` has work, or None."""
        if (item := self._timers.first()) is None:
            return None
        return int.from_bytes(item[:8]) if self.limiting.outdated is None else now_ms + 1

    def advance(self, now_ms: int) -> None:
        """Mark some of the groups whose timers are due or outdated for a refresh."""
        items = list(islice(takewhile((now_ms + 1).to_bytes(8).__gt__, self._timers.items()), BATCH_COUNT_MAX))
        if self.limiting.outdated is not None:
            outdated = list(islice(self._timers.items(self.limiting.outdated), BATCH_COUNT_MAX))
            self.limiting.outdated = outdated[-1] + b"\0" if len(outdated) == BATCH_COUNT_MAX else None
            items += outdated
        for item in items:
            self._edit(item[8:])

    def refresh(self, now_ms: int) -> None:
        """Renew the offers and timers of the groups that have changed, and store them."""
        limit = self.limiting.limits.group
        for name, group in self._changed.items():
            first = self.waiting.first(name)
            offer = first[_NAME_BYTES:] if first and group.starts.room(limit, group.running_count, now_ms) else b""
            if offer != group.offer:
                self._withdraw(group)
                if offer:
                    group.offer, group.offer_state = offer, self._state_of(offer)
                    self._offers[group.offer_state].add(offer)
                    self.limiting.parked_counts[group.offer_state] -= 1
            self._set_timer(name, group, group.starts.opens_ms(limit, now_ms) if first else 0)
            keep_ms = max(group.starts.counts, default=-limit.per_ms) + limit.per_ms - now_ms
            if first or group.running_count:
                self._space.put(self._prefix + name, _GROUPS.encode(group))
            elif keep_ms > 0:
                self._space.put(self._prefix + name, _GROUPS.encode(group), self._space.store.time_ms + keep_ms)
            else:
                self._space.delete(self._prefix + name)
        self._changed = {}

    def _withdraw(self, group: Group) -> None:
        if group.offer:
            self._offers[group.offer_state].remove(group.offer)
            self.limiting.parked_counts[group.offer_state] += 1
            group.offer = b""

    def _set_timer(self, name: bytes, group: Group, timer_ms: int) -> None:
        if timer_ms != group.timer_ms:
            if group.timer_ms:
                self._timers.remove(group.timer_ms.to_bytes(8) + name)
            if timer_ms:
                self._timers.add(timer_ms.to_bytes(8) + name)
            group.timer_ms = timer_ms
