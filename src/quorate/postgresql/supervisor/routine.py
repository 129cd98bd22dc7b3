"""The work of the supervisor between two steps. It never stops the server: what it finds becomes a sign."""

import contextlib
import logging
import math
from typing import Final

from msgspec.structs import replace

from quorate.postgresql.channel import Spare
from quorate.postgresql.election import runs_server
from quorate.postgresql.record import Record, Stage
from quorate.postgresql.session import SqlFailed
from quorate.postgresql.steps import Fault, Signs
from quorate.postgresql.supervisor.failures import Failures
from quorate.postgresql.supervisor.instance import Instance
from quorate.postgresql.supervisor.lags import LAG_BYTES_MAX
from quorate.postgresql.supervisor.meter import Meter
from quorate.postgresql.supervisor.primary import Primary
from quorate.postgresql.supervisor.router import Router
from quorate.postgresql.supervisor.space import Space, SpaceGuard
from quorate.postgresql.supervisor.standby import Condition, Standby
from quorate.postgresql.supervisor.temporary_files import delete_temporary_files, maybe_cancel_largest_writer

log = logging.getLogger("quorate.postgresql")

LOOK_S: Final = 0.5
_CHORES_S: Final = 5.0
# A cancelled statement gets this long to delete its temporary files, before the disk counts as short.
_DELETION_S: Final = 3.0


class Routine:
    """Only the main thread uses it."""

    def __init__(self, instance: Instance, router: Router, meter: Meter, space: SpaceGuard, failures: Failures) -> None:
        self._instance, self._router, self._meter = instance, router, meter
        self._space, self._failures = space, failures
        self._looked_s = self._chores_s = instance.clock.now_s
        # The level of the disk as of the last run, and the last cancel of a statement before that level was SHORT.
        self._space_level = space.level
        self._cancelled_s = -math.inf

    @property
    def is_short_of_space(self) -> bool:
        """Whether the disk is short, and no cancelled statement is about to change that."""
        return self._space_level >= Space.SHORT and self._instance.clock.since(self._cancelled_s) > _DELETION_S

    def run(self, server: Primary | Standby | None, record: Record, signs: Signs) -> None:
        """Do what is due. `server` is None while the node has no place in the epoch."""
        instance, clock = self._instance, self._instance.clock
        # A sort can pass from one level to the next between two looks.
        if (level := self._space.level) > self._space_level:
            self._free_temporary_files(is_in_use=server is not None)
        self._space_level = level
        has_mode_changed = isinstance(server, Primary) and server.is_read_only != self._must_be_read_only(record)
        if has_mode_changed or clock.since(self._looked_s) > LOOK_S:
            self._looked_s = clock.now_s
            self._look(server, record, signs)
        if clock.since(self._chores_s) > _CHORES_S:
            self._chores_s = clock.now_s
            instance.limit_log()
            if instance.install_certificates():
                self._router.port.reload_certificate()
                instance.reload()

    def _look(self, server: Primary | Standby | None, record: Record, signs: Signs) -> None:
        home = self._instance.home
        if self._space.level >= Space.TIGHT:
            self._free_temporary_files(is_in_use=server is not None)
        if signs.history is not None:
            if server is not None and home.replace_lost_history(signs.history):
                log.warning("the history files in %s were deleted, and are written again", home.wal)
            self._instance.high_water.note_sightings(record.system_id, self._meter.sightings(record, signs.history))
        if isinstance(server, Primary):
            self.look_as_primary(server, record, signs)
        elif server is not None:
            self._look_as_standby(server, record, signs)
        if record.has_served and server is not None:
            note = replace(home.note(), secret=record.secret, served_system_id=record.system_id)
            home.save_note(replace(note, settings=record.settings))

    def _free_temporary_files(self, *, is_in_use: bool) -> None:
        if is_in_use:
            with contextlib.suppress(SqlFailed):  # the rest of the look reports a server that does not answer
                if maybe_cancel_largest_writer(self._instance) and self._space_level < Space.SHORT:
                    self._cancelled_s = self._instance.clock.now_s
        elif self._instance.server is None:
            delete_temporary_files(self._instance.home)

    def _is_short(self, record: Record) -> bool:
        """Standbys that were stopped for their disks could never replay the rollback or the DROP that makes room."""
        short = [node for node, entry in record.nodes.items() if entry.is_short_of_space]
        return self.is_short_of_space or not record.is_quorum({*record.all_members} - {*short})

    def _must_be_read_only(self, record: Record) -> bool:
        """A converted copy would lack later commits, and the closed port does not stop jobs such as pg_cron's."""
        return self._is_short(record) or record.stage is Stage.CONVERTING

    def look_as_primary(self, primary: Primary, record: Record, signs: Signs) -> None:
        """Look at the server of a primary now."""
        instance = self._instance
        if instance.has_foreign_settings():
            log.warning("ALTER SYSTEM is undone; use `quorate postgresql settings` instead")
            instance.reload()
        if primary.is_read_only != (is_read_only := self._must_be_read_only(record)):
            instance.configure(default_transaction_read_only="on" if is_read_only else "off")
            if self._is_short(record):  # open transactions could still write; a conversion ends them itself
                with self._router.closed():
                    primary.end_sessions()
            primary.is_read_only = is_read_only
        standbys = [node for node in record.nodes if node != instance.setup.node and runs_server(node, record, signs)]
        primary.look(record, standbys, is_space_tight=self._space.level >= Space.TIGHT)
        acknowledging_count = len({*primary.lags.acknowledging} & {*record.members})
        self._router.port.set_spare(Spare(max(0, acknowledging_count - len(record.members) // 2)))
        self._failures.has_damaged_pages |= primary.has_damaged_pages()
        self._failures.note_success()

    def _hold_wal_for_members(self, record: Record) -> None:
        """Only the primary has slots. If it is lost, commits need a member that is behind, and it needs this WAL."""
        if not self._space.has_plenty:
            self._instance.hold_wal(is_needed=False)
        elif (lags := self._meter.lag_bytes) is not None:
            others = {*record.all_members} - {record.primary, self._instance.setup.node}
            self._instance.hold_wal(is_needed=any(node not in lags or lags[node] > LAG_BYTES_MAX for node in others))

    def _look_as_standby(self, standby: Standby, record: Record, signs: Signs) -> None:
        home, is_space_tight = self._instance.home, self._space.level >= Space.TIGHT
        if is_space_tight:
            self._instance.hold_wal(is_needed=False)
        match standby.look(is_primary_up=signs.history is not None, is_space_tight=is_space_tight):
            case Condition.STREAMING:
                home.save_note(replace(home.note(), is_standby=True))
                self._hold_wal_for_members(record)
                self._failures.note_success()
            case Condition.BROKEN:
                self._failures.note_end_of_server(standby.error, may_be_in_copy=True)
                standby.fault = Fault.REFUSES_SESSIONS
            case Condition.NEEDS_RESTART:
                self._failures.note_stuck_standby()
                standby.fault = Fault.STUCK
            case Condition.NEEDS_CLONE:
                self._failures.lacks_wal = True
            case Condition.WAITING:
                pass
