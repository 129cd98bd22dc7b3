"""Limits the dead rows that the primary keeps for the readers of its standbys.

With a read port or copies of slots, a standby reports its oldest snapshot to the primary, whose vacuum then keeps the
rows that this snapshot can see. The primary stores that *horizon* in the standby's slot. So three things need a limit:
the transaction of a reader, the lag of the replay, whose own horizon is also reported, and the horizon of a standby
that has gone.
"""

import logging
from collections.abc import Collection
from typing import Final

from quorate.postgresql.health import limits
from quorate.postgresql.session import SqlFailed
from quorate.postgresql.supervisor.instance import Instance
from quorate.postgresql.wal_stream import WalSession

log = logging.getLogger("quorate.postgresql")

# With `track_activities = off`, only the beginning of the session is known.
_SNAPSHOTS: Final = """SELECT pid, usename, extract(epoch FROM now() - coalesce(xact_start, backend_start))
FROM pg_stat_activity WHERE backend_type = 'client backend' AND backend_xmin IS NOT NULL AND usename <> current_user"""
# Both times are from the primary's clock, and its port commits several times a second.
_LAG: Final = """SELECT extract(epoch FROM last_msg_send_time - pg_last_xact_replay_timestamp())
FROM pg_stat_wal_receiver WHERE status = 'streaming'"""


def limit_readers(instance: Instance) -> float:
    """End the sessions of a standby whose snapshots are too old. Return the age of the oldest other one, in seconds."""
    limit_s, oldest_s = instance.setup.read_transaction_s_max, 0.0
    if lag := instance.sql.value(_LAG):
        instance.settings.mute_feedback(is_needed=float(lag) > limit_s)
    for pid, user, age in instance.sql.rows(_SNAPSHOTS):
        if float(age) <= limit_s:
            oldest_s = max(oldest_s, float(age))
        elif instance.sql.value(f"SELECT pg_terminate_backend({int(pid)})") == "t":
            log.warning(
                "the reader with process %s and user %r is ended, because its transaction has lasted for over %g s; "
                "postgresql.read_transaction_ms_max sets that limit",
                *(pid, user, limit_s),
            )
    return oldest_s


class AbandonedHorizons:
    """The slots of one primary that have a horizon, but no standby."""

    def __init__(self, instance: Instance) -> None:
        self._instance = instance
        self._found_s: dict[str, float] = {}

    def look(self, slots: Collection[str]) -> None:
        """Clear the horizons that have been abandoned for long, given all such slots. The slots keep their WAL."""
        clock = self._instance.clock
        self._found_s = {slot: self._found_s.get(slot, clock.now_s) for slot in slots}
        for slot in slots:
            if clock.since(self._found_s[slot]) <= limits.ABSENCE_S:
                continue
            del self._found_s[slot]
            try:
                with WalSession(self._instance.login) as session:
                    session.clear_horizon(slot)
            except SqlFailed as cause:  # its standby may just have returned
                log.warning("the slot %s still keeps dead rows for the readers of its standby: %s", slot, cause)
            else:
                log.info("the slot %s no longer keeps dead rows for the readers of its absent standby", slot)
