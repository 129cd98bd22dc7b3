"""Measures the load of the primary. Every member asks the primary's server, so each node's console shows the same."""

import json
import threading
import time
from collections.abc import Callable
from typing import Final

from quorate.postgresql.health import limits
from quorate.postgresql.positions import History, Position
from quorate.postgresql.record import Record
from quorate.postgresql.session import Session, SqlFailed
from quorate.postgresql.supervisor.home import SLOT_PREFIX
from quorate.postgresql.supervisor.instance import Instance

# The result has the fields of `PostgresqlLoad` in `base/common/backend.py`. Any user may see it, so it has no names
# and no text of statements. Reading `pg_locks` briefly stops all locking, so that happens only if a session waits.
_LOAD: Final = """WITH sessions AS (
  SELECT * FROM pg_stat_activity WHERE backend_type = 'client backend' AND usename <> current_user
), oldest AS (
  SELECT xact_start, pid FROM sessions WHERE xact_start IS NOT NULL
  UNION ALL SELECT prepared, 0 FROM pg_prepared_xacts ORDER BY 1 LIMIT 1
), longest AS (
  SELECT waitstart, pid FROM pg_locks
  WHERE EXISTS (SELECT FROM sessions WHERE wait_event_type = 'Lock') AND NOT granted
    AND pid IN (SELECT pid FROM sessions) ORDER BY 1 LIMIT 1
), standbys AS (
  SELECT node, replay_lsn, replay_lag FROM pg_stat_replication JOIN (VALUES {names}) AS names (node, application_name)
    USING (application_name)
  WHERE state IN ('streaming', 'catchup') AND replay_lsn IS NOT NULL
), wal AS (SELECT pg_current_wal_flush_lsn() AS lsn)
SELECT json_strip_nulls(json_build_object(
  'wal_lsn', lsn - '0/0',
  'replay_lag_bytes', (SELECT json_object_agg(node, greatest(0, lsn - replay_lsn)) FROM standbys),
  'replay_lag_s', (SELECT json_object_agg(node, coalesce(extract(epoch FROM replay_lag), 0)) FROM standbys),
  'connection_count', (SELECT count(*) FROM sessions),
  'oldest_transaction_s', (SELECT greatest(0, extract(epoch FROM now() - xact_start)) FROM oldest),
  'oldest_transaction_pid', (SELECT pid FROM oldest),
  'blocked_count', (SELECT count(*) FROM sessions WHERE wait_event_type = 'Lock'),
  'longest_block_s', (SELECT greatest(0, extract(epoch FROM now() - waitstart)) FROM longest),
  'blocker_pid', (SELECT (pg_blocking_pids(pid))[1] FROM longest),
  'transaction_id_age', (SELECT max(greatest(age(datfrozenxid), mxid_age(datminmxid))) FROM pg_database),
  'standby_xmin_age', (SELECT json_object_agg(substring(slot_name FROM '[0-9]+$'), greatest(0, age(xmin)))
    FROM pg_replication_slots WHERE slot_name ~ '^{slot_prefix}[0-9]+$' AND xmin IS NOT NULL)
)) FROM wal"""


class Meter:
    """Works in a thread of its own.

    Args:
        last_record: returns the record as the supervisor knows it.
    """

    def __init__(self, instance: Instance, last_record: Callable[[], Record | None]) -> None:
        self._instance, self._last_record = instance, last_record
        self._measured = (0, "")
        threading.Thread(target=self._run, name="meter", daemon=True).start()

    @property
    def load(self) -> str:
        """The last result as JSON; empty if the primary of this epoch has not answered."""
        (epoch, load), record = self._measured, self._last_record()
        return load if record is not None and record.epoch == epoch else ""

    @property
    def lag_bytes(self) -> dict[int, int] | None:
        """The WAL that each streaming standby has not replayed; None if the primary of this epoch has not answered."""
        if not (load := self.load):
            return None
        return {int(node): int(lag) for node, lag in json.loads(load).get("replay_lag_bytes", {}).items()}

    def sightings(self, record: Record, history: History) -> dict[int, Position]:
        """Return what the other nodes have on their disks at least, given the history of the record's primary."""
        epoch, load = self._measured
        if epoch != record.epoch:
            return {}
        measured = json.loads(load)
        lsns = {int(node): measured["wal_lsn"] - lag for node, lag in measured.get("replay_lag_bytes", {}).items()}
        if lsns:  # its own flush may end inside a record, but it sends only what it has flushed
            lsns[record.primary] = max(lsns.values())
        return {node: history.position_of(lsn) for node, lsn in lsns.items() if node != self._instance.setup.node}

    def _measurable_record(self) -> Record | None:
        record = self._last_record()
        if record is None or not record.primary or self._instance.setup.node not in record.all_members:
            return None
        return record

    def _run(self) -> None:
        while True:
            if (record := self._measurable_record()) is not None:
                self._measure_epoch(record)
            self._measured = (0, "")
            time.sleep(limits.MEASURE_S)

    def _measure_epoch(self, first: Record) -> None:
        with Session(self._instance.logins.at(first), limits.STATEMENT_S) as session:
            while (record := self._measurable_record()) is not None and record.epoch == first.epoch:
                names = ", ".join(f"({node}, '{record.standby_name(node)}')" for node in record.nodes)
                try:
                    self._measured = (record.epoch, session.value(_LOAD.format(names=names, slot_prefix=SLOT_PREFIX)))
                except SqlFailed:  # the watch reports a primary that does not answer
                    return
                time.sleep(limits.MEASURE_S)
