"""Decides when a change may go on to the next copy of a real PostgreSQL."""

from collections.abc import Iterable
from typing import Final

from quorate.base.common.backend import PostgresqlInfo, SlotInfo
from quorate.kernel.errors import Refused

SLOT_REMEDY: Final = "Their consumers would need new copies of the tables; to accept that, give --allow-slot-loss"


def newest_info(infos: Iterable[PostgresqlInfo]) -> PostgresqlInfo:
    """Return the answer that knows the most about the present epoch."""
    return max(infos, key=lambda info: (info.epoch, info.is_serving, info.activity == "primary", bool(info.load)))


def successor_with_slots(info: PostgresqlInfo, wanted: int = 0) -> int:
    """Return the node for a switchover that keeps all replication slots, or 0 if any will do. Raise Refused."""
    at_risk = [slot for slot in info.slots if slot.risk]
    if not at_risk or wanted == info.primary or len(info.members) < 2:
        return wanted
    for node in [wanted] if wanted else info.members:
        if all(node in slot.copies for slot in at_risk):
            return node
    raise _loss_of([slot for slot in at_risk if wanted not in slot.copies])


def require_lasting_slots(info: PostgresqlInfo) -> None:
    """Raise Refused if a later change of the primary is sure to lose a slot. Long commands ask before they begin."""
    if len(info.members) > 1 and (doomed := [slot for slot in info.slots if slot.risk and not slot.has_failover]):
        raise _loss_of(doomed)


def _loss_of(slots: Iterable[SlotInfo]) -> Refused:
    listed = ", ".join(f"{slot.name} ({slot.risk})" for slot in slots)
    return Refused(f"a new primary would lack the replication slots {listed}. {SLOT_REMEDY}")


class StandbyCheck:
    """Passes once each standby has replayed WAL that the primary wrote after the first look.

    It is not enough that a standby streams: one that fails on the primary's WAL, for example with another minor
    version, streams again after each restart. An idle primary writes several times a second, so the check also ends.

    Args:
        ignored_node: a node whose copy may be in any state, because it is the next to be stopped.
    """

    def __init__(self, ignored_node: int = 0) -> None:
        # How far the standby has replayed for which the check has last waited.
        self.awaited_lsn = 0
        self._ignored_node = ignored_node
        self._epoch = self._stale_lsn = self._first_lsn = 0

    def obstacle(self, info: PostgresqlInfo) -> str:
        """Return what is still missing, given the newest answer; empty if nothing is."""
        if not info.is_serving:
            return "PostgreSQL does not serve"
        if info.successor:
            return f"a switchover to node {info.successor} is in progress"
        if info.load is None:
            return "the primary of PostgreSQL does not answer"
        if info.epoch != self._epoch:
            self._epoch, self._stale_lsn = info.epoch, info.load.wal_lsn
            self._first_lsn = self._stale_lsn
        if self._first_lsn <= self._stale_lsn:  # a node measures once a second, so only its next result is of now
            self._first_lsn = info.load.wal_lsn
        for node in info.members:
            if node in (info.primary, self._ignored_node):
                continue
            if node not in info.load.replay_lag_bytes:
                return f"the PostgreSQL of node {node} does not replicate"
            if (replayed_lsn := info.load.wal_lsn - info.load.replay_lag_bytes[node]) <= self._first_lsn:
                self.awaited_lsn = replayed_lsn
                return f"the PostgreSQL of node {node} has not caught up"
        return ""
