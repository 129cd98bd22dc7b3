"""The server as a standby: it follows the primary, and reports how far it is. `health/replay.py` judges that."""

import contextlib
import logging
from typing import Final

from quorate.postgresql.addresses import known_addresses
from quorate.postgresql.health import limits
from quorate.postgresql.health.facts import Replayed, Segment, StandbyFailed
from quorate.postgresql.positions import History, parse_lsn
from quorate.postgresql.record import Record
from quorate.postgresql.session import Session, SqlFailed
from quorate.postgresql.supervisor.home import SLOT_PREFIX
from quorate.postgresql.supervisor.instance import Instance
from quorate.postgresql.supervisor.readers import limit_readers
from quorate.postgresql.supervisor.slot_copies import SlotCopies
from quorate.postgresql.supervisor.wal_files import has_first_page, segment_name

log = logging.getLogger("quorate.postgresql")

_STATE: Final = """SELECT pg_last_wal_replay_lsn(), (SELECT status FROM pg_stat_wal_receiver),
pg_get_wal_replay_pause_state()"""
_OLDEST_SEGMENT: Final = """SELECT min(substr(name, 9) COLLATE "C") FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{24}$'"""


def stream_from(instance: Instance, record: Record, name: str) -> None:
    """Have the server stream from the primary under a name."""
    slot = f"{SLOT_PREFIX}{instance.setup.node}"
    instance.settings.change(primary_conninfo=instance.logins.source(record, name), primary_slot_name=slot)


class Standby:
    """One epoch of this node as a standby that counts. Its WAL must be a prefix of the primary's."""

    def __init__(self, instance: Instance, record: Record, history: History) -> None:
        self._instance, self._record, self._history = instance, record, history
        self._marked_lsn = 0
        self._recovery = instance.processes.progress("startup", polls=True)
        self.slots = SlotCopies(instance, record.epoch)
        self.oldest_report_s = 0.0
        instance.aim_at(history)
        self._addresses = self._addresses_of_primary()
        stream_from(instance, record, record.standby_name(instance.setup.node))

    def _addresses_of_primary(self) -> list[str]:
        return sorted(known_addresses(self._instance.logins.at(self._record).address.host))

    def _follow_addresses(self) -> None:
        """The server connects to the addresses in its settings, and never looks up the name."""
        if (addresses := self._addresses_of_primary()) != self._addresses:
            self._addresses = addresses
            stream_from(self._instance, self._record, self._record.standby_name(self._instance.setup.node))

    def look(self) -> Replayed | StandbyFailed:
        """Return how far it has come, and raise the mark of its copy to that."""
        try:
            [[replayed, receiver, pause]] = self._instance.sql.rows(_STATE)
        except SqlFailed as error:
            if not error.state or not error.is_passing:
                return StandbyFailed(str(error) if error.state else "")
            replayed, receiver, pause = "", "", ""  # it accepts no connection yet
        lsn, is_streaming = parse_lsn(replayed) if replayed else 0, receiver == "streaming"
        if not is_streaming:
            self._follow_addresses()
        if lsn not in (0, self._marked_lsn):
            self._instance.high_water.follow_server(self._history.position_of(lsn))
            self._marked_lsn = lsn
        idle_s = 0.0 if is_streaming else self._recovery.idle_s()
        return Replayed(lsn, is_streaming, pause == "paused", self._segment_at(lsn), idle_s)

    def _segment_at(self, lsn: int) -> Segment:
        if lsn <= self._history.first_lsn:
            return Segment.WHOLE
        timeline = self._history.timeline
        path = self._instance.home.wal / segment_name(timeline, lsn - 1)
        if has_first_page(path, lsn - 1):
            return Segment.WHOLE
        later_lsn = parse_lsn(self._instance.sql.value("SELECT pg_last_wal_replay_lsn()"))
        if path.name != segment_name(timeline, later_lsn - 1):  # a restartpoint may have removed a former one
            return Segment.WHOLE
        if path.exists():
            return Segment.BLANK
        log.warning("the file %s was deleted while PostgreSQL wrote to it", path)
        return Segment.MISSING

    def limit_readers(self) -> None:
        """Keep the readers and the copies of slots from holding dead rows for too long."""
        if self._instance.setup.read_listen or self.slots.has_feedback:
            self.oldest_report_s = limit_readers(self._instance)

    def lacks_wal(self) -> bool:
        """Return whether the primary has removed the WAL that this copy needs next."""
        instance = self._instance
        login = instance.logins.at(self._record)
        with contextlib.suppress(SqlFailed, OSError), Session(login, limits.STATEMENT_S) as primary:
            oldest = primary.value(_OLDEST_SEGMENT)
            copy = instance.home.examine()
            return copy is not None and copy.position is not None and segment_name(0, copy.position.lsn)[8:] < oldest
        return False
