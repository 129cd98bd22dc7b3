"""Makes a copy: a new one with `initdb`, or a prefix of the primary's by a rewind or a clone."""

import contextlib
import logging
import re
import shutil
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from functools import partial
from typing import Final

from quorate.kernel.errors import QuorateError, Refused, Stopped, TimedOut, UsageError
from quorate.postgresql.collations import icu_order
from quorate.postgresql.damage_report import maybe_report_damage
from quorate.postgresql.health import limits
from quorate.postgresql.positions import History, Position, parse_lsn
from quorate.postgresql.programs import Programs
from quorate.postgresql.record import Record
from quorate.postgresql.scram import stored_password
from quorate.postgresql.server import run_while
from quorate.postgresql.session import OPERATOR_ROLE, OWN_ROLE, Session, SqlFailed, password_of, quoted_text
from quorate.postgresql.settings import UNUSED_SETTINGS_FILE
from quorate.postgresql.supervisor.clone_room import floor_bytes
from quorate.postgresql.supervisor.home import SLOT_PREFIX, Note, system_id_in
from quorate.postgresql.supervisor.instance import Instance
from quorate.postgresql.supervisor.standby import stream_from
from quorate.postgresql.supervisor.wal_files import SEGMENT_BYTES
from quorate.postgresql.supervisor.wal_spool import WalSpool

log = logging.getLogger("quorate.postgresql")

APP_ROLE: Final = "app"
"""The first role for applications, and its database."""
# A standby replays this much WAL at once, so the primary's slot easily keeps what is written meanwhile.
_BACKLOG_BYTES_MAX: Final = 4 * SEGMENT_BYTES
# PostgreSQL can be built without it.
_FIND_ICU: Final = "SELECT 'icu-' || 'found' FROM pg_collation WHERE collprovider = 'i' AND collname = 'und-x-icu'"
_REPLAYED: Final = "SELECT max(replay_lsn) FROM pg_stat_replication WHERE application_name = {}"


def initdb_options(version: int) -> list[str]:
    """Return those of every new copy."""
    # This order of text does not depend on the libraries of a machine, so their upgrades corrupt no index.
    of_library = "C" if sys.platform == "darwin" else "C.UTF-8"
    locale = [f"--locale={of_library}"]
    if version >= 17:
        # Text search and pg_trgm still ask the C library what a letter is. In its locale C, only ASCII has letters.
        locale = ["--locale=C", f"--lc-ctype={of_library}", "--locale-provider=builtin", "--builtin-locale=C.UTF-8"]
    return ["-U", OPERATOR_ROLE, "-A", "reject", "-E", "UTF8", "--data-checksums", *locale]


def create(instance: Instance, programs: Programs, version: int, secret: str) -> None:
    """Make a new copy, with the cluster's own roles and the first database."""
    home = instance.home
    instance.kill()
    home.make_new_data()
    programs.run("initdb", "-D", home.new_data, *initdb_options(version))
    home.write(home.new_data / "postgresql.conf", UNUSED_SETTINGS_FILE)
    passwords = {role: quoted_text(stored_password(password_of(role, secret))) for role in (OPERATOR_ROLE, OWN_ROLE)}
    statements = [
        f"ALTER ROLE {OPERATOR_ROLE} PASSWORD {passwords[OPERATOR_ROLE]}",
        f"CREATE ROLE {OWN_ROLE} LOGIN SUPERUSER REPLICATION PASSWORD {passwords[OWN_ROLE]}",
    ]
    if password := instance.setup.app_password:
        statements.append(f"CREATE ROLE {APP_ROLE} LOGIN CREATEDB PASSWORD {quoted_text(password)}")

    def run(*lines: str) -> str:
        script = "".join(f"{line}\n" for line in lines).encode()
        options = ("--single", "-D", home.new_data, "-c", "exit_on_error=on", "postgres")
        return programs.run("postgres", *options, given=script)

    printed = run(*statements, _FIND_ICU)
    if password:
        order = icu_order() if "icu-found" in printed else ""
        run(f"CREATE DATABASE {APP_ROLE} OWNER {APP_ROLE} {order}", f"REVOKE ALL ON DATABASE {APP_ROLE} FROM PUBLIC")
    home.install(Note(secret=secret))


class Repairer:
    """One attempt to make the copy a prefix of the primary's. Its name at the primary does not count.

    Args:
        is_wanted: returns False when the attempt must end, for example because the epoch has.
    """

    def __init__(self, instance: Instance, programs: Programs, record: Record, is_wanted: Callable[[], bool]) -> None:
        self._instance, self._programs, self._record, self._is_wanted = instance, programs, record, is_wanted
        self._name = f"repair_{instance.setup.node}"

    def maybe_rewind(self, history: History, end: Position) -> bool:
        """Undo the WAL between the fork and its end. Return False if only a clone can repair the copy."""
        instance, home = self._instance, self._instance.home
        try:
            self._stop_at_end(end.lsn)
            if self._record.version < 16:  # it takes both timelines from the last checkpoints
                if home.checkpoint_timeline() != end.timeline:
                    raise Refused(f"it has no checkpoint on timeline {end.timeline}")
                self._keep_asking("CHECKPOINT")
            home.mark_defect("a rewind was not completed")
            source = instance.logins.source(self._record, self._name)
            rewind = ["pg_rewind", "-D", str(home.data), "--source-server", source, "--no-ensure-shutdown"]
            run_while(self._programs, rewind, self._is_wanted)
            goal_lsn = parse_lsn(self._keep_asking("SELECT pg_current_wal_flush_lsn()"))
            home.write_histories(history)
            instance.start(self._programs)
            stream_from(instance, self._record, self._name)
            with Session(instance.logins.at(self._record), limits.STATEMENT_S) as primary:
                # The primary also knows it while this server accepts no session.
                streamed = partial(_lsn_of, primary, _REPLAYED.format(quoted_text(self._name)))
                if not self._has_replayed(
                    goal_lsn, lambda: self._own_replayed_lsn() or streamed(), instance.log.lacks_wal
                ):
                    raise TimedOut("its recovery makes no progress after the rewind")
        except QuorateError as cause:
            # The copy is still whole, and `Failures` decides whether the ends of its server call for a clone.
            if not self._is_wanted() or (isinstance(cause, Stopped) and not home.note().defect):
                raise
            log.warning("the copy cannot be rewound, so it is cloned: %s", cause)
            return False
        instance.high_water.reset(self._record.system_id)
        home.mark_defect("")
        return True

    def _stop_at_end(self, end_lsn: int) -> None:
        """Stop the server after it has replayed all its WAL, because `pg_rewind` undoes only what has been replayed.

        A server accepts no session while its WAL ends in a transaction with over 64 subtransactions. Its control file
        then has to tell, which may need a stop. A stop that makes a restartpoint may leave it out, but not a second.
        """
        instance = self._instance
        for attempt in range(2):
            if attempt:
                instance.start(self._programs)
            has_replayed = self._has_replayed(
                end_lsn, lambda: self._own_replayed_lsn() or self._recovered_lsn(), instance.log.has_reached_end_of_wal
            )
            instance.stop(limits.LONG_IDLE_S, may_wait=self._is_wanted)
            if has_replayed or self._recovered_lsn() >= end_lsn:
                return
        raise TimedOut("its recovery makes no progress")

    def _own_replayed_lsn(self) -> int:
        return _lsn_of(self._instance.sql, "SELECT pg_last_wal_replay_lsn()")

    def _recovered_lsn(self) -> int:
        """Return a position that the last run has certainly replayed. An earlier run may have left a higher one."""
        if not self._instance.log.has_been_consistent():
            return 0
        control = self._programs.run("pg_controldata", "-D", self._instance.home.data)
        found = re.search(r"(?m)^Minimum recovery ending location: +(\S+)$", control)
        return parse_lsn(found[1]) if found and "WARNING" not in control else 0

    def _has_replayed(self, lsn: int, replayed: Callable[[], int], is_at_end: Callable[[], bool]) -> bool:
        """Wait until a function returns a position, for as long as the recovery makes progress.

        A slow sync or a broken connection also stops it for a while, and a clone may take hours. So a short stall ends
        the wait only if `is_at_end` returns True, because the recovery will get no further WAL.
        """
        instance, clock = self._instance, self._instance.clock
        replayed_lsn, began_s, moved_s = 0, clock.now_s, clock.now_s
        progress = instance.processes.progress("startup", "walreceiver", polls=True)
        while replayed_lsn < lsn:
            if not instance.is_running or not self._is_wanted():
                raise Stopped("the server has ended")
            time.sleep(limits.TICK_S if clock.since(began_s) < limits.REPAIR_STALL_S else 10 * limits.TICK_S)
            if (found := replayed()) > replayed_lsn:
                replayed_lsn, moved_s = found, clock.now_s
            idle_s = min(clock.since(moved_s), progress.idle_s())
            if idle_s > limits.LONG_IDLE_S or (idle_s > limits.REPAIR_STALL_S and is_at_end()):
                return False
        return True

    # -- clones --------

    def clone(self, *, reserve_bytes: int, may_resume: bool, on_installed: Callable[[], None]) -> None:
        """Replace the copy. The former one stays until the clone is complete, or until the disk needs its room.

        Args:
            reserve_bytes: what must stay free on the disk.
            may_resume: whether the former copy replicates again after an interruption, and so needs the node's slot.
            on_installed: is called when the new copy is whole, and has its vote.
        """
        instance, home = self._instance, self._instance.home
        instance.kill()
        self._make_room(int(self._ask_primary("SELECT sum(pg_database_size(oid)) FROM pg_database")), reserve_bytes)
        slot = "" if may_resume else self._advanced_slot()
        source = instance.logins.source(self._record, self._name)
        home.make_folder(home.new_wal)
        with WalSpool(self._programs, home.new_wal, source, slot) as spool:
            try:
                with self._noting_full_disk(reserve_bytes):
                    self._copy(source, spool, reserve_bytes)
                home.install(Note(secret=self._record.secret, is_standby=True))
            except UsageError as cause:
                maybe_report_damage(instance.logins.at(self._record), str(cause))
                raise
            finally:
                home.delete_later(home.new_data)
            instance.high_water.reset(self._record.system_id)
            on_installed()
            self._catch_up(spool)

    def _make_room(self, size_bytes: int, reserve_bytes: int) -> None:
        home = self._instance.home
        while home.is_deleting():
            if not self._is_wanted():
                raise Stopped("the clone was interrupted")
            time.sleep(limits.TICK_S)
        disk = shutil.disk_usage(home.path)
        room_bytes = disk.free - floor_bytes(disk.total, reserve_bytes) + home.size_bytes()
        home.clone_room.require(size_bytes=size_bytes, room_bytes=room_bytes, now_s=self._instance.clock.now_s)
        if disk.free < size_bytes + reserve_bytes and home.data.exists():
            home.discard()

    @contextlib.contextmanager
    def _noting_full_disk(self, reserve_bytes: int) -> Iterator[None]:
        home, clock = self._instance.home, self._instance.clock
        began_s = clock.now_s
        try:
            yield
        except QuorateError, OSError:
            disk = shutil.disk_usage(home.path)
            if disk.free < floor_bytes(disk.total, reserve_bytes):
                took_s = clock.since(began_s)
                home.clone_room.note_full_disk(filled_bytes=home.clone_bytes(), took_s=took_s, now_s=clock.now_s)
            raise

    def _advanced_slot(self) -> str:
        """Return the node's slot, which no longer keeps WAL from before the clone."""
        slot, clock = f"{SLOT_PREFIX}{self._instance.setup.node}", self._instance.clock
        began_s = clock.now_s
        while True:
            try:
                self._ask_primary(f"SELECT pg_replication_slot_advance('{slot}', pg_current_wal_flush_lsn())")
            except SqlFailed:
                if clock.since(began_s) > limits.SLOT_S:
                    raise
                time.sleep(10 * limits.TICK_S)
            else:
                return slot

    def _copy(self, source: str, spool: WalSpool, reserve_bytes: int) -> None:
        """Fill `new_data` with the files of the primary, and with the WAL that makes them consistent."""
        home = self._instance.home

        def goes_on() -> bool:
            spool.check()
            if shutil.disk_usage(home.path).free < reserve_bytes and home.data.exists():  # the WAL has taken the room
                home.discard()
            return self._is_wanted()

        def wait() -> None:
            if not goes_on():
                raise Stopped("the clone was interrupted")
            time.sleep(limits.TICK_S)

        home.make_new_data()
        while not spool.has_begun():
            wait()
        options = ["--checkpoint=fast", "--wal-method=none", "--no-manifest", "--no-password"]
        run_while(self._programs, ["pg_basebackup", "-D", str(home.new_data), "-d", source, *options], goes_on)
        if system_id_in(home.new_data) != self._record.system_id:  # an upgrade has begun or ended meanwhile
            raise Stopped("the primary's node has another copy now")
        # The server has ended the segment with the backup's last record, so the current one is not needed.
        flush_lsn = parse_lsn(self._keep_asking("SELECT pg_current_wal_flush_lsn()"))
        while spool.end_lsn < flush_lsn - flush_lsn % SEGMENT_BYTES:
            wait()
            spool.move_to(home.new_data / "pg_wal")

    def _catch_up(self, spool: WalSpool) -> None:
        """Feed the server until it has nearly nothing to replay. Whenever this ends, the copy is whole."""
        instance = self._instance
        if spool.end_lsn - spool.first_lsn <= _BACKLOG_BYTES_MAX:
            return
        log.info(
            "replaying the %d MiB of WAL that were written during the clone", (spool.end_lsn - spool.first_lsn) >> 20
        )
        instance.start(self._programs)

        def has_caught_up() -> bool:
            spool.move_to(instance.home.wal)
            replayed_lsn = self._own_replayed_lsn() or instance.processes.replayed_segment_lsn()
            return spool.end_lsn - replayed_lsn <= _BACKLOG_BYTES_MAX

        progress = instance.processes.progress("startup", polls=True)
        while (
            instance.is_running and self._is_wanted() and not has_caught_up() and progress.idle_s() < limits.LONG_IDLE_S
        ):
            time.sleep(5 * limits.TICK_S)
        spool.stop()
        spool.move_to(instance.home.wal)

    def _keep_asking(self, statement: str) -> str:
        """Return its value, also if the primary is unreachable or crowded for a while."""
        clock = self._instance.clock
        began_s = clock.now_s
        while True:
            try:
                return self._ask_primary(statement)
            except SqlFailed as error:
                if not error.is_passing or not self._is_wanted() or clock.since(began_s) > limits.REPAIR_SILENCE_S:
                    raise
            time.sleep(10 * limits.TICK_S)

    def _ask_primary(self, statement: str) -> str:
        """Return its value. The time for a checkpoint or for the size of all files grows, so there is no limit."""
        primary, answer = Session(self._instance.logins.at(self._record), None), Future[str]()

        def ask() -> None:
            with primary:
                try:
                    answer.set_result(primary.value(statement))
                except SqlFailed as cause:
                    answer.set_exception(cause)

        (thread := threading.Thread(target=ask, name="repair", daemon=True)).start()
        while not answer.done():
            if not self._is_wanted():
                primary.interrupt()
                raise Stopped("the repair was interrupted")
            thread.join(limits.TICK_S)
        return answer.result()


def _lsn_of(session: Session, query: str) -> int:
    """Return 0 if the server does not say."""
    with contextlib.suppress(SqlFailed, ValueError):
        return parse_lsn(session.value(query))
    return 0
