"""Makes a copy: a new one with `initdb`, or a prefix of the primary's by a rewind or a clone."""

import contextlib
import logging
import shutil
import sys
import time
from collections.abc import Callable
from typing import Final

from quorate.kernel.errors import QuorateError, Refused, Stopped, TimedOut, UsageError
from quorate.postgresql.damage_report import maybe_report_damage
from quorate.postgresql.positions import History, Position, parse_lsn
from quorate.postgresql.programs import Programs
from quorate.postgresql.record import Record
from quorate.postgresql.scram import stored_password
from quorate.postgresql.server import run_while
from quorate.postgresql.session import OPERATOR_ROLE, OWN_ROLE, Session, SqlFailed, password_of, quoted_text
from quorate.postgresql.settings import UNUSED_SETTINGS_FILE
from quorate.postgresql.supervisor.home import Note, system_id_in
from quorate.postgresql.supervisor.instance import Instance
from quorate.postgresql.supervisor.standby import stream_from

log = logging.getLogger("quorate.postgresql")

APP_ROLE: Final = "app"
"""The first role for applications, and its database."""
_POLL_S: Final = 0.05
_STALL_S: Final = 5.0
_CHECKPOINT_S: Final = 600.0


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
        statements += [
            f"CREATE ROLE {APP_ROLE} LOGIN CREATEDB PASSWORD {quoted_text(password)}",
            f"CREATE DATABASE {APP_ROLE} OWNER {APP_ROLE}",
            f"REVOKE ALL ON DATABASE {APP_ROLE} FROM PUBLIC",
        ]
    script = "".join(f"{statement}\n" for statement in statements).encode()
    programs.run("postgres", "--single", "-D", home.new_data, "-c", "exit_on_error=on", "postgres", given=script)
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
            # `pg_rewind` undoes only what the control file knows to be replayed.
            self._wait_for_replay(end.lsn)
            instance.stop(_CHECKPOINT_S)
            with Session(instance.login_at(self._record), _CHECKPOINT_S) as primary:
                if self._record.version < 16:  # it takes both timelines from the last checkpoints
                    if home.checkpoint_timeline() != end.timeline:
                        raise Refused(f"it has no checkpoint on timeline {end.timeline}")
                    primary.rows("CHECKPOINT")
                home.mark_defect("a rewind was not completed")
                source = instance.source(self._record, self._name)
                self._run("pg_rewind", "-D", str(home.data), "--source-server", source, "--no-ensure-shutdown")
                goal_lsn = parse_lsn(primary.value("SELECT pg_current_wal_flush_lsn()"))
            home.write_histories(history)
            instance.start(self._programs)
            stream_from(instance, self._record, self._name)
            self._wait_for_replay(goal_lsn)
        except QuorateError as cause:
            if not self._is_wanted():
                raise
            log.warning("the copy cannot be rewound, so it is cloned: %s", cause)
            return False
        instance.high_water.reset(self._record.system_id)
        home.mark_defect("")
        return True

    def clone(self, *, reserve_bytes: int) -> None:
        """Replace the copy. The former one stays until the clone is complete, if the disk has room for both."""
        instance, home = self._instance, self._instance.home
        instance.kill()
        with Session(instance.login_at(self._record), _CHECKPOINT_S) as primary:
            size_bytes = int(primary.value("SELECT sum(pg_database_size(oid)) FROM pg_database"))
        if home.data.exists() and shutil.disk_usage(home.path).free < size_bytes + reserve_bytes:
            home.discard()
        home.make_new_data()
        try:
            source = instance.source(self._record, self._name)
            options = ["--checkpoint=fast", "--wal-method=stream", "--no-manifest", "--no-password"]
            self._run("pg_basebackup", "-D", str(home.new_data), "-d", source, *options)
            if system_id_in(home.new_data) != self._record.system_id:  # an upgrade has begun or ended meanwhile
                raise Stopped("the primary's node has another copy now")
            home.install(Note(secret=self._record.secret, is_standby=True))
            instance.high_water.reset(self._record.system_id)
        except UsageError as cause:
            maybe_report_damage(instance.login_at(self._record), str(cause))
            raise
        finally:
            shutil.rmtree(home.new_data, ignore_errors=True)

    def _run(self, name: str, *arguments: str) -> None:
        run_while(self._programs, [name, *arguments], self._is_wanted)

    def _wait_for_replay(self, lsn: int) -> None:
        """Wait for as long as the recovery makes progress."""
        instance, clock = self._instance, self._instance.clock
        replayed_lsn, moved_s = 0, clock.now_s
        progress = instance.progress("startup", polls=True)
        while replayed_lsn < lsn:
            if not instance.is_running or not self._is_wanted():
                raise Stopped("the server has ended")
            time.sleep(_POLL_S)
            with contextlib.suppress(SqlFailed, ValueError):
                if (found := parse_lsn(instance.sql.value("SELECT pg_last_wal_replay_lsn()"))) > replayed_lsn:
                    replayed_lsn, moved_s = found, clock.now_s
            if min(clock.since(moved_s), progress.idle_s()) > _STALL_S:
                raise TimedOut("its recovery makes no progress")
