"""Decides when a change may go on to the next copy of a real PostgreSQL."""

from collections.abc import Iterable

from quorate.base.common.backend import PostgresqlInfo


def newest_info(infos: Iterable[PostgresqlInfo]) -> PostgresqlInfo:
    """Return the answer that knows the most about the present epoch."""
    return max(infos, key=lambda info: (info.epoch, info.is_serving, info.activity == "primary", bool(info.load)))


def slot_warnings(info: PostgresqlInfo, successor: int = 0) -> list[str]:
    """Return a line for each replication slot that a switchover to a node could lose. With 0, it is any standby."""
    if successor == info.primary:
        return []
    return [
        f"warning: the switchover {'may lose' if slot.copies and not successor else 'loses'} the replication slot "
        f"{slot.name}, because {slot.risk}"
        for slot in info.slots
        if slot.risk and successor not in slot.copies
    ]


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
