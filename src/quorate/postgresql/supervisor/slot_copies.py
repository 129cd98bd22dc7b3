"""The replication slots of users on a standby: it drops those from its time as a primary, and copies the primary's.

PostgreSQL's own worker makes the copies. It runs only while there is something to copy, because it needs
`hot_standby_feedback`, which keeps dead rows on the primary. And it runs only beside a primary that keeps the ledger in
this epoch: the port of an earlier release does not hold streams, so a copy could skip commits without any error.

`synchronized_standby_slots` stays empty. It would stop all streams while one standby is down, and the port's hold does
its work for a majority.

Source: "Replication Slot Synchronization" in the manual of PostgreSQL, and its slotsync.c.
"""

from typing import Final

from quorate.postgresql.session import quoted_text
from quorate.postgresql.slot_ledger import read_ledger
from quorate.postgresql.supervisor.instance import Instance
from quorate.postgresql.supervisor.slot_rules import FIRST_VERSION_WITH_COPIES

# A former primary's slots stand still, and the new primary removes the rows of the catalog that they need. They would
# hold WAL, keep a copy of the same name from being made, and after a later promotion decode old changes wrongly.
_DROP_LEFTOVERS: Final = """SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots AS slots
WHERE NOT active AND (slot_type = 'logical' OR slot_name = ANY (ARRAY[{}]::name[]))
  AND to_jsonb(slots) ->> 'synced' IS DISTINCT FROM 'true'"""
# Up to version 17.5, a server without that `wal_level` ends if it is told to copy.
_STATE: Final = """SELECT
  coalesce(current_setting('effective_wal_level', true), current_setting('wal_level')) = 'logical',
  current_setting('hot_standby_feedback'), EXISTS (SELECT FROM pg_replication_slots WHERE synced),
  (SELECT min(setting::int) FROM pg_settings WHERE name IN ('max_wal_size', 'max_slot_wal_keep_size'))"""
_FEEDBACK: Final = {"hot_standby_feedback": "on", "wal_receiver_status_interval": "1s"}


class SlotCopies:
    """One epoch of a standby. It is created before the server streams."""

    def __init__(self, instance: Instance, epoch: int) -> None:
        self._instance, self._epoch = instance, epoch
        self._can_copy = instance.home.version() >= FIRST_VERSION_WITH_COPIES
        self._may_have_leftovers = True
        # Whether the primary keeps dead rows for the copies. They need that from the first message of the stream on.
        self.has_feedback = self._can_copy and bool(instance.home.logical_slots())
        instance.settings.change_streams(_FEEDBACK if self.has_feedback else {})

    def look(self, *, is_space_tight: bool) -> None:
        """Call this only while the server streams, so that a primary that is elected again still has its slots."""
        sql = self._instance.sql
        if self._may_have_leftovers:
            sql.rows(_DROP_LEFTOVERS.format(", ".join(map(quoted_text, read_ledger(sql).slots))))
            self._may_have_leftovers = False
        if not self._can_copy:
            return
        [[is_logical, feedback, has_copies, least_mb]], ledger = sql.rows(_STATE), read_ledger(sql)
        is_asked = any(entry.has_failover for entry in ledger.slots.values())
        self.has_feedback = is_logical == "t" and (is_asked or has_copies == "t")
        settings = dict(_FEEDBACK) if self.has_feedback else {}
        if self.has_feedback and feedback == "on" and ledger.epoch == self._epoch:
            settings["sync_replication_slots"] = "on"
        if self.has_feedback and is_space_tight:  # a copy cannot be dropped, but the next restartpoint invalidates it
            settings["max_slot_wal_keep_size"] = f"{least_mb}MB"
        self._instance.settings.change_streams(settings)
