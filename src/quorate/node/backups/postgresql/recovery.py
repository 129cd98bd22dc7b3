"""Turns a base backup and its WAL into a data directory, and runs a server of its own on that."""

import contextlib
import os
import re
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

import msgspec

from quorate.base.env import Address
from quorate.base.runtime import free_address
from quorate.base.system.operating_system import IS_MACOS
from quorate.kernel.errors import Corrupt, UsageError
from quorate.node.backups.allowance import Allowance
from quorate.node.backups.postgresql import attempts
from quorate.node.backups.postgresql.archive import Archive
from quorate.node.backups.postgresql.attempts import Attempt, Stage
from quorate.node.backups.postgresql.formats import BaseBackup, Moment
from quorate.node.backups.postgresql.stops import last_commit_before
from quorate.node.backups.postgresql.tar_stream import MANIFEST
from quorate.node.backups.postgresql.tickets import allow_connections, open_databases
from quorate.node.backups.postgresql.unpacking import Unpacking
from quorate.node.backups.postgresql.wal_feed import RESTORE_COMMAND, Wal, WalFeed
from quorate.node.backups.repository import Backup, Repository, to_date
from quorate.postgresql.positions import lsn_text
from quorate.postgresql.programs import Programs
from quorate.postgresql.scram import stored_password
from quorate.postgresql.server import Server, run_while
from quorate.postgresql.session import OPERATOR_ROLE, OWN_ROLE, Login, Session, password_of, quoted_text
from quorate.postgresql.settings import settings_text
from quorate.postgresql.statement_library import without_library
from quorate.postgresql.supervisor.home import Home, sync_directory
from quorate.postgresql.supervisor.wal_files import SEGMENT_BYTES, read_history, segment_name
from quorate.postgresql.versions import why_closed

_POLL_S: Final = 0.02
_START_S_MAX: Final = 120
_FINDINGS_BYTES_MAX: Final = 700
# The old cluster may have begun a few timelines that it has not archived.
_TIMELINE_JUMP: Final = 16
_BUFFERS_BYTES_MIN: Final = 128 << 20
_BUFFERS_BYTES_MAX: Final = 16 << 30
# `pg_amcheck` wants two bytes for each row of a table, and uses at most this much. With less, it overlooks more.
_CHECK_BYTES_MAX: Final = 512 << 20
_CHECK_BYTES_MIN: Final = 64 << 20
# What the log of a server says if the machine is at fault, and not the backup.
_OF_THE_MACHINE: Final = re.compile(
    "No space left|quota exceeded|Input/output error|Read-only file system|out of memory|Cannot allocate memory|"
    "could not (bind|create|access file|load library)|lock file|pre-existing shared memory|by signal (9|15)\\b|"
    "shutdown request|system is shutting down|due to administrator command|"
    "could not (extend|write)"  # after a partial write, the server does not name the cause
)
_KILLING_SIGNALS: Final = (signal.SIGKILL, signal.SIGTERM)
_KILLED: Final = re.compile(r"terminated by signal 9\b")
_SETTINGS: Final = {
    "listen_addresses": "127.0.0.1",
    "unix_socket_directories": "",
    "lc_messages": "C",
    "timezone": "UTC",
    "log_timezone": "UTC",
    # Each restart point ends soon, and removes the WAL before it.
    "checkpoint_completion_target": "0.1",
    "wal_recycle": "off",
    # A standby that serves reads would need all limits of the primary.
    "hot_standby": "off",
    "restart_after_crash": "off",
    # As on the nodes. Before version 18 this also limits the origins of subscriptions, which the WAL has.
    "max_replication_slots": "32",
    # Nothing may act by itself: a subscription would take the original's changes, and pg_cron would run its jobs.
    "max_worker_processes": "0",
    "max_logical_replication_workers": "0",
    "autovacuum": "off",
    # The units for systemd forbid generated code.
    "jit": "off",
    # That memory is then inside the data directory, so a killed server leaves nothing behind.
    "dynamic_shared_memory_type": "mmap",
}
# `pg_amcheck` runs the functions of indexes with an empty search path, so they would miss what they name without a
# schema. This gives them all schemas, beginning with the likely ones.
_SEARCH_PATHS: Final = """SELECT format('ALTER FUNCTION %s SET search_path = %s', p.oid::regprocedure, (
  SELECT string_agg(quote_ident(nspname), ', ' ORDER BY n.oid <> pronamespace, nspname <> 'public', nspname)
  FROM pg_namespace n WHERE nspname !~ '^pg_'))
FROM pg_proc p JOIN pg_language l ON l.oid = prolang
WHERE lanname NOT IN ('c', 'internal') AND NOT EXISTS (SELECT FROM unnest(proconfig) s WHERE s ^@ 'search_path=')
  AND p.oid IN (SELECT refobjid FROM pg_depend JOIN pg_index ON indexrelid = objid
    WHERE classid = 'pg_class'::regclass AND refclassid = 'pg_proc'::regclass)"""


def is_fault_of_machine(last_words: str) -> bool:
    """Return whether the end of a server says nothing about the backup."""
    return bool(_OF_THE_MACHINE.search(last_words))


def prepared_transactions(login: Login) -> list[list[str]]:
    """Return the name and the database of each transaction that waits for COMMIT PREPARED."""
    with Session(login, None) as session:
        return session.rows("SELECT gid, database FROM pg_prepared_xacts ORDER BY 1")


def disable_subscriptions(login: Login) -> list[str]:
    """Disable the logical subscriptions of all databases, and return the names of those that were enabled.

    The publisher has one slot for the original and for each copy. So a copy for a test would take changes that the
    original then never gets. And the publisher does not send again what the original has confirmed since the moment.
    """
    with Session(login, None) as session:  # ALTER SUBSCRIPTION would need a login to each database
        rows = session.rows("UPDATE pg_subscription SET subenabled = false WHERE subenabled RETURNING subname")
    return sorted(name for (name,) in rows)


def roll_back_prepared(login: Login, databases: Sequence[str]) -> None:
    """Release the locks of prepared transactions, in a copy that will be thrown away."""
    for name, database in prepared_transactions(login):
        if database in databases:
            with Session(replace(login, database=database), None) as session:
                session.rows(f"ROLLBACK PREPARED {quoted_text(name)}")


def _target(wal: Wal, base: BaseBackup, before_us: int | None) -> dict[str, str]:
    """Return the settings that end a recovery at its moment, or before a time."""
    target = {"recovery_target_timeline": str(wal.moment.history.timeline), "recovery_target_action": "promote"}
    if before_us is None:
        return target | ({"recovery_target_name": wal.moment.name} if wal.moment.name else {})
    if (lsn := last_commit_before(wal, before_us, after_lsn=base.moment.lsn)) is not None:
        return target | {"recovery_target_lsn": lsn_text(lsn)}
    time_text = to_date(before_us).replace("T", " ").replace("Z", "+00")
    return target | {"recovery_target_time": time_text, "recovery_target_inclusive": "off"}


class Recovery:
    """A folder like that of a node. Its methods raise Corrupt if the backup is at fault, and otherwise UsageError.

    Args:
        programs: The major version of the backup.
        path: The folder. If it is that of an interrupted recovery, that one is continued where possible.
        secret: The passwords of the two superusers are derived from it.
        allowance: What it may take from this machine.
        is_durable: Whether the result must be on the disk. Only then can a recovery be continued.
        scratch: A folder to remove if this process is killed while the server runs.
    """

    def __init__(
        self,
        programs: Programs,
        path: Path,
        secret: str,
        allowance: Allowance,
        *,
        is_durable: bool = False,
        scratch: Path | None = None,
    ) -> None:
        if obstacle := why_closed(programs, path.parent):
            raise UsageError(obstacle)
        self.home = Home(path)
        self._programs, self._secret, self._allowance, self._is_durable = programs, secret, allowance, is_durable
        self._server = Server(programs, self.home.data, path / "postgresql.log", scratch=scratch)
        self._settings = _SETTINGS | {"hba_file": str(path / "pg_hba.conf"), "ident_file": str(path / "pg_ident.conf")}
        self._settings["fsync"] = "on" if is_durable else "off"
        if not IS_MACOS:  # the server would otherwise open and sync each file at its start
            self._settings["recovery_init_sync_method"] = "syncfs"

    def recover(
        self,
        archive: Archive,
        backup: Backup,
        moment: Moment,
        *,
        before_us: int | None = None,
        report: Callable[[str], None] = lambda _line: None,
    ) -> int:
        """Replay the WAL up to a moment, or to a time before it. Return the new timeline, which no archived WAL has."""
        base, home = backup.postgresql, self.home
        assert base is not None, "it has moments"
        wal = Wal(archive, backup, moment)  # reports a gap before the long part
        attempt = self._resume(attempts.first_attempt(base, moment), report)
        home.write(home.path / "pg_hba.conf", "host all all 127.0.0.1/32 scram-sha-256\n")
        home.write(home.path / "pg_ident.conf", "")
        self._server.log.write_bytes(b"")
        buffers_bytes = min(self._allowance.memory_bytes // 2, base.size_bytes, wal.size_bytes, _BUFFERS_BYTES_MAX)
        self._settings |= without_library(moment.settings)
        if attempt.stage is Stage.FETCHING:
            self._unpack(archive.repository, base)
        elif attempt.stage is Stage.REPLAYING:
            self._remove_end_of(attempt.moment, wal)
        if attempt.stage is not Stage.RECOVERED:
            timeline = max(archive.highest_timeline(), moment.history.timeline) + _TIMELINE_JUMP
            attempt = self._note(attempt, stage=Stage.REPLAYING, moment=moment, timeline=timeline)
            self._prepare(moment, timeline)
            settings = _target(wal, base, before_us) | {"restore_command": RESTORE_COMMAND}
            settings["shared_buffers"] = f"{max(_BUFFERS_BYTES_MIN, buffers_bytes) >> 20}MB"
            with contextlib.closing(WalFeed(wal, home, self._allowance)) as feed:
                self._start(settings, feed.serve)
            # PostgreSQL 15.18 resets unlogged sequences before it has written those that it has replayed, which leaves
            # them unreadable. Its checkpoint at the end has written them now, and a crash repeats the reset.
            self._server.stop(is_immediate=True)
        history = read_history(home.wal, attempt.timeline)
        if history is None or (before_us is None and not history.contains(moment.position)):
            raise Corrupt(f"the recovery of PostgreSQL has ended before {moment.position}")
        self._note(attempt, stage=Stage.RECOVERED)
        self._start({}, time.sleep)  # after a crash it syncs all files, for which `_change_passwords` has no time
        self._server.stop()
        self._change_passwords()
        return attempt.timeline

    def _resume(self, wanted: Attempt, report: Callable[[str], None]) -> Attempt:
        """Return the earlier attempt if it can be continued, and otherwise begin a new one."""
        folder, found = self.home.path, attempts.read_attempt(self.home.path)
        if found is not None and found.stage is Stage.REPLAYING and self.home.checkpoint_timeline() == found.timeline:
            found = msgspec.structs.replace(found, stage=Stage.RECOVERED)
        if found is not None and found.leads_to(wanted):
            report("continuing the interrupted restore of PostgreSQL")
            return found
        if found is not None:
            report(f"the interrupted restore was to {to_date(found.moment.time_us)}, and is of no use for this one")
        attempts.discard_attempt(folder)
        return self._note(wanted)

    def _note(self, attempt: Attempt, **changes: object) -> Attempt:
        attempt = msgspec.structs.replace(attempt, **changes)
        if self._is_durable:
            self.home.write(self.home.path / attempts.NOTE, msgspec.json.encode(attempt), is_durable=True)
        return attempt

    def end_attempt(self) -> None:
        """Call this before the rows are changed for a new cluster. No later restore can continue from here."""
        (self.home.path / attempts.NOTE).unlink(missing_ok=True)
        sync_directory(self.home.path)

    def _unpack(self, repository: Repository, base: BaseBackup) -> None:
        home, partial = self.home, self.home.path / attempts.PARTIAL
        if home.data.exists():  # the earlier attempt has ended just before its first start
            os.chown(home.data, os.geteuid(), os.getegid())
            home.data.rename(partial)
        Unpacking(repository, base, partial, home.path / attempts.JOURNAL).run(self._allowance)
        if (account := self._programs.account) is not None:
            os.chown(partial, account.user_id, account.group_id)
        partial.rename(home.data)
        if self._is_durable:
            run_while(self._programs, ["initdb", "--sync-only", "-D", str(home.data)], lambda: True)

    def _remove_end_of(self, earlier: Moment, wal: Wal) -> None:
        """Remove the incomplete last segment of an earlier attempt, and what its promotion has begun to write."""
        for path in self.home.histories_after(earlier.history.timeline):
            for segment in self.home.wal.glob(f"{path.stem}????????????????"):
                segment.unlink()
            path.unlink()
        if earlier.lsn - earlier.lsn % SEGMENT_BYTES in wal.starts:
            (self.home.wal / segment_name(earlier.history.timeline, earlier.lsn)).unlink(missing_ok=True)
        sync_directory(self.home.wal)

    def _prepare(self, moment: Moment, timeline: int) -> None:
        home = self.home
        home.forbid_tablespaces()
        home.write_histories(moment.history, below=timeline)
        home.write(home.data / "postgresql.auto.conf", "")
        home.write(home.data / "recovery.signal", "")
        for name in (MANIFEST, "standby.signal", "promote"):  # the last two are of a stopped node
            (home.data / name).unlink(missing_ok=True)

    def _start(self, settings: dict[str, str], wait: Callable[[float], None]) -> None:
        """Start the server, and let it recover for as long as it needs."""
        self._launch(free_address().port, settings)
        try:
            while not self._is_recovered():
                wait(_POLL_S)
        except BaseException:
            self._server.kill()
            raise

    def _is_recovered(self) -> bool:
        try:
            return self._server.is_ready()
        except UsageError as cause:
            if is_fault_of_machine(str(cause)):
                raise
            raise Corrupt(f"the recovery has failed. {cause}") from cause

    def _launch(self, port: int, settings: dict[str, str]) -> None:
        self._configure(settings | {"port": str(port)})
        self._server.start(*self._options())

    def _configure(self, settings: dict[str, str]) -> None:
        self.home.write(self.home.path / "postgresql.conf", settings_text(self._settings | settings))

    def _options(self) -> list[str]:
        return ["-c", f"config_file={self.home.path / 'postgresql.conf'}"]

    def _change_passwords(self) -> None:
        """No node of the old cluster can log in afterwards, and this server knows no password of that cluster."""
        script = "".join(
            f"ALTER ROLE {role} PASSWORD {quoted_text(stored_password(password_of(role, self._secret)))}\n"
            for role in (OWN_ROLE, OPERATOR_ROLE)
        )
        self._configure({"exit_on_error": "on"})
        self._programs.run(
            "postgres", "--single", "-D", self.home.data, *self._options(), "postgres", given=script.encode()
        )

    @contextlib.contextmanager
    def running(self, port: int = 0, **settings: str) -> Iterator[Login]:
        """Run the recovered server on loopback, and yield the login of the cluster's own role."""
        port = port or free_address().port
        self._launch(port, settings)
        try:
            self._server.wait_until_ready(_START_S_MAX)
            yield Login(Address("127.0.0.1", port), OWN_ROLE, password_of(OWN_ROLE, self._secret))
        except BaseException:
            self._server.kill()
            raise
        self._server.stop()

    def wait(self) -> None:
        """Raise UsageError when the running server has ended."""
        while self._server.is_ready():
            time.sleep(10 * _POLL_S)

    def check_contents(self) -> None:
        """Check the structure of all tables, that each B-tree has each row, and the checksums of all pages.

        This changes the copy, so it must be thrown away afterwards.
        """
        memory_bytes = self._allowance.memory_bytes
        job_count = max(1, min(self._allowance.core_count, memory_bytes // _CHECK_BYTES_MAX))
        check_bytes = min(max(memory_bytes, _CHECK_BYTES_MIN), _CHECK_BYTES_MAX)
        with self.running(maintenance_work_mem=f"{check_bytes >> 20}MB") as login:
            with Session(login, None) as session:  # a database's timeout or role would fail the check of sound tables
                session.rows("DELETE FROM pg_db_role_setting")
            allow_connections(login)
            databases = open_databases(login, lambda _warning: None)  # `pg_amcheck` reports the others
            roll_back_prepared(login, databases)
            for database in databases:
                with Session(replace(login, database=database), None) as session:
                    for (statement,) in session.rows(_SEARCH_PATHS):
                        session.rows(statement)
            passfile = self.home.path / "passfile"
            self.home.write(passfile, f"*:*:*:{login.user}:{login.password}\n")
            path = re.sub(r"['\\]", r"\\\g<0>", str(passfile))
            source = f"host=127.0.0.1 port={login.address.port} user={login.user} dbname=postgres passfile='{path}'"
            source += " sslmode=disable"
            options = ["--all", "--install-missing", "--heapallindexed", f"--jobs={job_count}"]
            self._check("pg_amcheck", *options, "--maintenance-db", source)
        self._check("pg_checksums", "--check", "-D", str(self.home.data))

    def _check(self, name: str, *arguments: str) -> None:
        if not Path(self._programs.path(name)).exists():
            raise UsageError(f"{self._programs.directory} lacks {name}; install the contrib package of PostgreSQL")
        command, options = [self._programs.path(name), *arguments], self._programs.process_options()
        with tempfile.TemporaryFile() as output:
            status = subprocess.call(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, **options)
            output.seek(0)
            findings = " ".join(output.read(_FINDINGS_BYTES_MAX).decode(errors="replace").split())
        if 'extension "amcheck" is not available' in findings:
            raise UsageError("the extension amcheck is missing; install the contrib package of PostgreSQL")
        if not status:
            return
        self._server.stop()  # its log then says whether one of its processes was killed
        if -status in _KILLING_SIGNALS or _KILLED.search(self._server.last_words()):
            raise UsageError(f"{name} of PostgreSQL or its server was killed, as by a lack of memory on this machine")
        if is_fault_of_machine(findings):
            raise UsageError(f"{name} of PostgreSQL cannot finish on this machine: {findings}")
        raise Corrupt(f"{name} of PostgreSQL reports: {findings or f'the status {status}'}")

    def tidy(self) -> None:
        """Remove the files of this server, so that only the data directory is left."""
        for name in ("postgresql.conf", "postgresql.log", "pg_hba.conf", "pg_ident.conf", attempts.JOURNAL):
            (self.home.path / name).unlink()
