"""Leases: the leader measures how long tenures were not renewed, and proposes their end."""

import heapq
from collections.abc import Callable
from typing import Final, Literal

from quorate.base.env import Clock
from quorate.kernel import Instant, milliseconds, seconds
from quorate.node.replication import Group
from quorate.node.server.raft_recovery import SYSTEM_DB
from quorate.node.store import ETCD_STATE, Answer, Command, KeyValueStore, all_tenures

Key = tuple[Literal["tenure"], bytes, bytes] | tuple[Literal["etcd"], int]
"""A key of `KeyValueStore.renewals`."""

_RETRY_DELAY: Final = seconds(1)
# A node that has not looked for longer has not read renewals either, so the rest of that time does not count.
_GAP_MAX: Final = seconds(1)


def _ending(key: Key, index: int, *, is_unheard: bool) -> Command:
    """Return the command that ends a lease, unless it was renewed after this index."""
    if key[0] == "tenure":
        return Command(SYSTEM_DB, [b"QUORATE.RELEASE", key[1], key[2], str(index).encode(), *[b"UNHEARD"] * is_unheard])
    from quorate.node.store import etcd

    return etcd.command_of(SYSTEM_DB, "Expire", etcd.messages.Expire(key[1], index))


class Leases:
    """The leases of one group, measured with this node's monotonic clock. Only the leader ends them.

    A new leader does not know when they were renewed, so they all begin again.
    """

    def __init__(self, clock: Clock, group: Group, state: KeyValueStore) -> None:
        self._clock = clock
        self._group = group
        self._state = state
        # The epoch that this node leads; None while it does not lead.
        self._epoch: int | None = None
        # Key → end of its lease and index of the renewal; and the same in the order of the ends, with outdated ones.
        self._ends: dict[Key, tuple[Instant, int]] = {}
        self._queue: list[tuple[Instant, int, Key]] = []
        self._looked_ns = self._stalled_ns = 0

    def look(self, is_relied_on: Callable[[bytes], bool] = lambda _holder: False, excused_ns: int = 0) -> None:
        """Note renewals, and propose the end of overdue leases. Complexity: O(renewals + ends), amortized.

        `excused_ns` is the total time in which long commands have kept renewals waiting.
        """
        renewals, self._state.renewals = self._state.renewals, {}
        if not self._group.is_leader:
            self._epoch = None
            return
        if self._epoch != self._group.epoch:
            self._epoch = self._group.epoch
            self._ends, self._queue = {}, []
            for name, holder in all_tenures(self._state.spaces[SYSTEM_DB]):
                renewals["tenure", name, holder.name] = (holder.lease_ms, holder.renewed_index)
            if self._state.spaces[SYSTEM_DB].find(ETCD_STATE):
                from quorate.node.store import etcd

                renewals |= etcd.all_leases(self._state.spaces[SYSTEM_DB])
        before_ns, self._looked_ns = self._looked_ns, self._clock.now() - excused_ns
        self._stalled_ns += max(0, self._looked_ns - before_ns - _GAP_MAX)
        now = self._looked_ns - self._stalled_ns
        for key, (lease_ms, index) in renewals.items():
            if lease_ms:
                self._plan(key, Instant(now + milliseconds(lease_ms)), index)
            else:
                self._ends.pop(key, None)
        while self._queue and self._queue[0][0] <= now:
            end, index, key = heapq.heappop(self._queue)
            if self._ends.get(key) == (end, index):
                # The write may be refused, so try again until the state machine reports the end.
                self._plan(key, Instant(now + _RETRY_DELAY), index)
                if key[0] != "tenure" or not is_relied_on(key[2]):
                    is_unheard = index < self._group.epoch_start_index and self._state.format >= 4
                    self._group.write(_ending(key, index, is_unheard=is_unheard), Answer())
        if len(self._queue) > 1024 + 4 * len(self._ends):  # long leases that are renewed often must not fill it
            self._queue = sorted((end, index, key) for key, (end, index) in self._ends.items())

    def _plan(self, key: Key, end: Instant, index: int) -> None:
        self._ends[key] = (end, index)
        heapq.heappush(self._queue, (end, index, key))
