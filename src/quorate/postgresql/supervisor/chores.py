"""Performs the chores that `Health` finds due, and reports what they see. Each chore fails alone."""

import logging
import shutil
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final, assert_never

from msgspec.structs import replace

from quorate.kernel.errors import QuorateError
from quorate.postgresql.channel import Spare
from quorate.postgresql.election import runs_server
from quorate.postgresql.health import facts, limits
from quorate.postgresql.health.chores import Chore, Lane, OfNode, OfPrimary, OfStandby, OwnLane
from quorate.postgresql.health.machine import Health
from quorate.postgresql.health.room import Space
from quorate.postgresql.moves.cluster import Cluster
from quorate.postgresql.moves.watch import MoveWatch
from quorate.postgresql.record import Record
from quorate.postgresql.steps import Signs
from quorate.postgresql.supervisor.instance import Instance
from quorate.postgresql.supervisor.inventory import Inventory
from quorate.postgresql.supervisor.meter import Meter
from quorate.postgresql.supervisor.monitor import Monitor
from quorate.postgresql.supervisor.primary import Primary
from quorate.postgresql.supervisor.router import Router
from quorate.postgresql.supervisor.standby import Standby
from quorate.postgresql.supervisor.subscriptions import admit_subscriptions, make_subscriptions_synchronous
from quorate.postgresql.supervisor.temporary_files import delete_temporary_files, maybe_cancel_largest_writer

log = logging.getLogger("quorate.postgresql")

_PAUSES_S: Final = {Lane.DISK: limits.QUICK_S, Lane.INVENTORY: limits.QUICK_S, Lane.MOVES: limits.LOOK_S}


def look_at_disk(home: Path) -> facts.Disk:
    """Return the room on the disk of a node's folder for PostgreSQL, which may not exist."""
    usage = shutil.disk_usage(home.parent)
    return facts.Disk(usage.free, usage.total)


class Chores:
    """The chores of one supervisor.

    Args:
        own_port: returns the port of this node; None unless it serves as the primary.
        on_findings: is set after each inventory.
    """

    def __init__(
        self,
        monitor: Monitor,
        instance: Instance,
        *,
        router: Router,
        meter: Meter,
        inventory: Inventory,
        own_port: Callable[[], Cluster | None],
        on_findings: threading.Event,
    ) -> None:
        self._monitor, self._health, self._instance = monitor, monitor.health, instance
        self._router, self._meter, self._inventory = router, meter, inventory
        self._own_port, self._on_findings = own_port, on_findings
        self._moves = MoveWatch(instance.login)

    def start_lanes(self) -> None:
        """Start the threads of all lanes but the main one."""
        for lane in _PAUSES_S:
            threading.Thread(target=self._keep_running, args=[lane], name=lane.name.lower(), daemon=True).start()

    def _keep_running(self, lane: Lane) -> None:
        while True:
            time.sleep(_PAUSES_S[lane])
            self._run_round(lane, self._in_own_lane)

    def run(self, server: Primary | Standby | None, record: Record, signs: Signs) -> None:
        """Do what is due in the main thread. `server` is None while the node has no place in the epoch."""
        self._run_round(Lane.MAIN, partial(self._in_main_lane, server, record, signs))

    def _run_round(self, lane: Lane, perform: Callable[[Chore], None]) -> None:
        clock = self._instance.clock
        round_s = clock.now_s
        while chore := self._monitor.ask(Health.take_chore, lane, round_s):
            try:
                perform(chore)
            except (QuorateError, OSError) as cause:
                self._monitor.note(facts.ChoreEnded(chore, str(cause) or type(cause).__name__))
            else:
                self._monitor.note(facts.ChoreEnded(chore))

    @property
    def _is_space_tight(self) -> bool:
        return self._health.room.level >= Space.TIGHT

    def _in_own_lane(self, chore: Chore) -> None:
        assert isinstance(chore, OwnLane), "it touches no file of the server"
        match chore:
            case OwnLane.LOOK_AT_DISK:
                self._monitor.note(look_at_disk(self._instance.home.path))
            case OwnLane.QUIT_SERVER:
                self._instance.quit()
            case OwnLane.TAKE_INVENTORY:
                self._monitor.note(self._inventory.take(self._health.needs))
                self._on_findings.set()
            case OwnLane.TEND_MOVES:
                if (cluster := self._own_port()) is not None:
                    epoch, is_tight = self._health.epoch, self._is_space_tight
                    self._monitor.note(facts.MovesSeen(*self._moves.look(cluster, epoch, is_space_tight=is_tight)))
            case _:
                assert_never(chore)

    def _in_main_lane(self, server: Primary | Standby | None, record: Record, signs: Signs, chore: Chore) -> None:
        if isinstance(chore, OfNode):
            self._as_node(chore, record)
        elif isinstance(chore, OfPrimary) and isinstance(server, Primary):
            self._as_primary(chore, server, record, signs)
        else:
            assert isinstance(chore, OfStandby) and isinstance(server, Standby), "the machine knows the role"
            self._as_standby(chore, server)

    def _as_node(self, chore: OfNode, record: Record) -> None:
        instance, home, suspicion = self._instance, self._instance.home, self._health.suspicion
        history = suspicion.history if suspicion else None
        match chore:
            case OfNode.CANCEL_LARGEST_WRITER:
                if maybe_cancel_largest_writer(instance):
                    self._monitor.note(facts.WriterCancelled())
            case OfNode.DELETE_TEMPORARY_FILES:
                if instance.server is None:
                    delete_temporary_files(home)
            case OfNode.RESTORE_HISTORY:
                if history and home.replace_lost_history(history):
                    log.warning("the history files in %s were deleted, and are written again", home.wal)
            case OfNode.NOTE_SIGHTINGS:
                if history:
                    instance.high_water.note_sightings(record.system_id, self._meter.sightings(record, history))
            case OfNode.SAVE_NOTE:
                note = replace(home.note(), secret=record.secret, served_system_id=record.system_id)
                home.save_note(replace(note, settings=record.settings))
            case OfNode.LIMIT_LOG:
                instance.log.limit()
            case OfNode.RENEW_CERTIFICATES:
                if instance.logins.install_certificates():
                    instance.reload()
                self._router.update_setup()  # a start may have installed them
            case _:
                assert_never(chore)

    def _as_primary(self, chore: OfPrimary, primary: Primary, record: Record, signs: Signs) -> None:
        instance = self._instance
        standbys = [node for node in record.nodes if node != instance.setup.node and runs_server(node, record, signs)]
        match chore:
            case OfPrimary.UNDO_ROLE_CHANGES:
                primary.own_roles.undo_changes()
            case OfPrimary.UNDO_ALTER_SYSTEM:
                if instance.settings.has_foreign():
                    log.warning("ALTER SYSTEM is undone; use `quorate postgresql settings` instead")
                    instance.reload()
            case OfPrimary.STOP_WRITERS:
                instance.settings.change(default_transaction_read_only="on")
                with self._router.closed():  # open transactions could still write
                    primary.end_sessions()
            case OfPrimary.MAKE_READ_ONLY:
                instance.settings.change(default_transaction_read_only="on")
            case OfPrimary.MAKE_WRITABLE:
                instance.settings.change(default_transaction_read_only="off")
            case OfPrimary.CHECKPOINT:
                primary.maybe_begin_checkpoint()
            case OfPrimary.ADMIT_SUBSCRIPTIONS:
                admit_subscriptions(instance)
            case OfPrimary.KEEP_SLOTS:
                primary.keep_slots(record, standbys, is_space_tight=self._is_space_tight)
            case OfPrimary.LOOK_AT_STANDBYS:
                primary.follow_standbys(record, standbys, is_space_tight=self._is_space_tight)
                acknowledging_count = len({*primary.lags.acknowledging} & {*record.members})
                self._router.port.set_spare(Spare(max(0, acknowledging_count - len(record.members) // 2)))
            case OfPrimary.BEAT:
                primary.beat()
            case OfPrimary.MAKE_SUBSCRIPTIONS_SYNCHRONOUS:
                make_subscriptions_synchronous(instance.sql)
            case OfPrimary.ANALYZE:
                primary.analyze(record)
            case OfPrimary.REBUILD_INDEXES:
                primary.rebuilds.look()
            case OfPrimary.LOOK_FOR_DAMAGE:
                if primary.has_damaged_pages():
                    self._monitor.note(facts.PagesDamaged())
            case _:
                assert_never(chore)

    def _as_standby(self, chore: OfStandby, standby: Standby) -> None:
        home = self._instance.home
        match chore:
            case OfStandby.LOOK_AT_REPLAY:
                self._monitor.note(standby.look())
            case OfStandby.ASK_FOR_WAL:
                if standby.lacks_wal():
                    self._monitor.note(facts.WalRemoved())
            case OfStandby.NOTE_STREAMING:
                home.save_note(replace(home.note(), is_standby=True))
            case OfStandby.HOLD_WAL | OfStandby.RELEASE_WAL:
                self._instance.settings.hold_wal(is_needed=chore is OfStandby.HOLD_WAL)
            case OfStandby.COPY_SLOTS:
                standby.slots.look(is_space_tight=self._is_space_tight)
            case OfStandby.LIMIT_READERS:
                standby.limit_readers()
            case _:
                assert_never(chore)
