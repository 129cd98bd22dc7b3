"""What a backup does with the running PostgreSQL. All of it blocks, so the archiver calls it in threads."""

import contextlib
import os
import secrets
import ssl
import subprocess
import tempfile
import threading
import time
from collections.abc import Generator, Iterator
from typing import IO, Final, NamedTuple, Self

from quorate.base.env import parse_address
from quorate.kernel.errors import HistoryCollected, Refused, Unreachable
from quorate.node.backups.postgresql.formats import Moment, System
from quorate.node.server import exports
from quorate.postgresql.damage_report import maybe_report_damage
from quorate.postgresql.positions import History, lsn_text, parse_lsn
from quorate.postgresql.programs import Programs
from quorate.postgresql.reply_hold import ReplyHold
from quorate.postgresql.session import NO_TIMEOUTS, OWN_ROLE, Login, Session, SqlFailed
from quorate.postgresql.versions import find_versions, why_missing
from quorate.postgresql.wal_stream import WAL_REMOVED, WalSession

RECOVERY_SETTINGS: Final = (
    *("max_prepared_transactions", "max_locks_per_transaction", "shared_preload_libraries"),
    "track_commit_timestamp",  # a server without it deletes the timestamps
    "max_active_replication_origins",  # from version 18 on
)
_TIMEOUT_S: Final = 5.0
# A reader sends no replies, and a server ends such a connection after `wal_sender_timeout`.
_STREAM_S_MAX: Final = 4.0
_NO_FREE_SLOT: Final = "53400"
# The commit gives a recovery to a time a place to stop. Without the first setting, each restore point is logged.
_BEFORE_CUT: Final = f"""SET log_min_messages = fatal; SET synchronous_commit = local;
SELECT (extract(epoch FROM clock_timestamp()) * 1e6)::bigint, pg_logical_emit_message(true, 'quorate', ''),
{", ".join(f"current_setting('{name}', true)" for name in RECOVERY_SETTINGS)}"""


class LocalFiles(NamedTuple):
    """What this machine needs to reach or run PostgreSQL."""

    # The folder of its programs; empty for the usual places.
    programs: str = ""
    # The certificate of the cluster's authority.
    authority: str = ""

    def find_programs(self, version: int) -> Programs:
        """Return the installation of a major version, or raise Refused."""
        if (programs := find_versions(self.programs).get(version)) is None:
            raise Refused(f"on this machine, {why_missing(self.programs, version)}")
        return programs


class Span(NamedTuple):
    """A part of a segment, in the files of a timeline."""

    timeline: int
    start_lsn: int
    end_lsn: int


class Primary:
    """The primary of one epoch. Its methods raise OperationError."""

    def __init__(self, servers: exports.PostgresqlServers, files: LocalFiles) -> None:
        self.servers, self._files = servers, files
        self.system = System(servers.system_id, servers.version)
        if servers.has_tls and not files.authority:
            raise Refused("this PostgreSQL uses TLS; give the file of its authority with --authority")
        self._history: History | None = None

    @property
    def _logins(self) -> list[Login]:
        """The authority is read for each use, because an operator may replace it within an epoch."""
        servers, tls = self.servers, None
        if servers.has_tls:
            # As between the nodes: the certificate may lack a later host, and the server proves the password.
            tls = ssl.create_default_context(cafile=self._files.authority)
            tls.check_hostname = False
            tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
        return [Login(parse_address(text, "a server"), OWN_ROLE, servers.password, tls=tls) for text in servers.servers]

    def session(self) -> Session:
        """Return a session at its server, which does not pass the port."""
        return Session(self._logins[0], _TIMEOUT_S)

    def history(self) -> History:
        """Return that of its timeline."""
        if self._history is None:
            with WalSession(self._logins[0]) as session:
                [[_name, text]] = session.rows(f"TIMELINE_HISTORY {self.servers.epoch}")
            self._history = History.parse(self.servers.epoch, text)
        return self._history

    def flushed_lsn(self) -> int:
        """Return the end of the WAL on its disk."""
        with self.session() as session:
            return parse_lsn(session.value("SELECT pg_current_wal_flush_lsn()"))

    def read_wal(self, timeline: int, start_lsn: int, end_lsn: int) -> bytes:
        """Return a part of a segment. Raise HistoryCollected if all servers have removed it.

        Only one server has ever written a timeline, so a standby has the same bytes. It may have kept more of them.
        """
        failures = []
        for login in self._logins:
            try:
                with WalSession(login) as session:
                    return session.read(self.system.id, timeline, start_lsn, end_lsn)
            except SqlFailed as failure:
                failures.append(failure)
        if failures[0].state == WAL_REMOVED:
            raise HistoryCollected(f"PostgreSQL no longer has its WAL at {lsn_text(start_lsn)}")
        raise failures[0]

    def read_spans(self, spans: Iterator[Span]) -> Generator[tuple[Span, bytes], None, None]:
        """Like `read_wal` for spans that follow each other.

        They share a connection, because a server sends ahead, and what is on its way at the end is wasted.
        """
        span = next(spans, None)
        while span is not None:
            timeline, deadline_s = span.timeline, time.monotonic() + _STREAM_S_MAX
            try:
                with WalSession(self._logins[0]) as session:
                    session.begin(self.system.id, timeline, span.start_lsn)
                    while span is not None and span.timeline == timeline:
                        yield span, session.receive(span.end_lsn)
                        span = next(spans, None)
                        if time.monotonic() > deadline_s:
                            break
                    session.end()
            except SqlFailed:
                if span is not None:
                    yield span, self.read_wal(*span)
                    span = next(spans, None)

    @contextlib.contextmanager
    def base_backup(self, is_unwanted: threading.Event) -> Iterator[IO[bytes]]:
        """Run `pg_basebackup`, and yield its tar file. Setting the event ends it; so does the end of the block."""
        login, programs = self._logins[0], self._files.find_programs(self.system.version)
        options = ["--format=tar", "--pgdata=-", "--wal-method=none", "--checkpoint=fast", "--no-password"]
        options += ["--host", login.address.host, "--port", str(login.address.port), "--username", OWN_ROLE]
        options += ["--dbname", "connect_timeout=20 gssencmode=disable keepalives_idle=20 keepalives_interval=5"]
        variables = programs.process_options()["env"] | {"PGPASSWORD": login.password, "PGSSLMODE": "disable"}
        variables["PGOPTIONS"] = NO_TIMEOUTS
        if login.tls is not None:
            variables |= {"PGSSLMODE": "verify-ca", "PGSSLROOTCERT": self._files.authority}
            variables |= {"PGCHANNELBINDING": "require", "PGSSLCERT": os.path.join(os.devnull, "no-certificate")}
        command = [programs.path("pg_basebackup"), *options]
        with (
            tempfile.TemporaryFile() as errors,
            subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=errors, env=variables
            ) as process,
        ):

            def end_when_unwanted() -> None:
                is_unwanted.wait()
                process.kill()

            assert process.stdout is not None, "it is a pipe"
            threading.Thread(target=end_when_unwanted, daemon=True).start()
            try:
                yield process.stdout
                process.wait()
            finally:
                is_unwanted.set()
            if process.returncode:
                errors.seek(0)
                lines = [line for line in errors.read().decode(errors="replace").splitlines() if "NOTICE" not in line]
                maybe_report_damage(login, " ".join(lines))
                raise Unreachable(f"pg_basebackup failed: {' '.join(lines[-3:]) or 'it was interrupted'}")


class WalHold:
    """A temporary slot, which keeps the WAL of a base backup until it is stored."""

    def __init__(self, primary: Primary) -> None:
        self._session = primary.session()
        self._name = f"quorate_backup_{secrets.token_hex(4)}"
        self._lsn = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self._session.interrupt()  # a thread may still wait for it
        self._session.close()

    def begin(self) -> None:
        """Keep the WAL from now on."""
        try:
            self._session.rows(f"SELECT pg_create_physical_replication_slot('{self._name}', true, true)")
        except SqlFailed as cause:
            if cause.state != _NO_FREE_SLOT:
                raise
            raise Refused(
                "a base backup needs a replication slot, but all of the primary's are in use; find an unused one in "
                "pg_replication_slots, and drop it with pg_drop_replication_slot"
            ) from cause

    def advance(self, lsn: int) -> None:
        """Release the WAL before a position. A slot that has gone, with its session, is made again."""
        if lsn <= self._lsn:
            return
        own, text = f"FROM pg_replication_slots WHERE slot_name = '{self._name}'", lsn_text(lsn)
        if not self._session.rows(f"SELECT 1 {own}"):
            self.begin()
        self._session.rows(f"SELECT pg_replication_slot_advance(slot_name, '{text}') {own} AND restart_lsn < '{text}'")
        self._lsn = lsn


class _Silence:
    """Takes the place of a `ReplyHold` while the port is closed. No reply is due if no transaction ends."""

    def __init__(self, primary: Primary) -> None:
        self._session, self._snapshot = primary.session(), ""

    def begin(self, _hold_s: float) -> None:
        self._snapshot = self._session.value("SELECT pg_current_snapshot()")

    def confirm(self) -> None:
        if self._session.value("SELECT pg_current_snapshot()") != self._snapshot:
            raise Unreachable("a transaction has ended during the cut")
        # This commit waits until a majority has all earlier WAL.
        self._session.rows("SET synchronous_commit = on; SELECT pg_logical_emit_message(true, 'quorate', '')")

    def close(self) -> None:
        self._session.close()


class Cut:
    """One attempt to find a moment. Read the ends of the logs between `begin` and `confirm`.

    While the port holds its replies, no client learns of a commit. So the logs, which are read later than the restore
    point, have no effect of a commit after that point. And they have the cause of each commit before it.
    """

    def __init__(self, primary: Primary) -> None:
        self._primary, servers = primary, primary.servers
        port = parse_address(servers.port, "the port")
        self._hold = _Silence(primary) if servers.is_closed else ReplyHold(port, servers.epoch, servers.password)
        self._name = f"quorate_{secrets.token_hex(8)}"
        self._lsn = self._commit_us = 0
        self._settings: dict[str, str] = {}

    def begin(self, hold_s: float) -> None:
        """Hold the replies for at most some time, and write the restore point."""
        with self._primary.session() as session:
            [[commit_us, _lsn, *values]] = session.rows(_BEFORE_CUT)
            self._hold.begin(hold_s)
            # The session is older than the hold, and only one run of a server is the primary of an epoch.
            self._lsn = parse_lsn(session.value(f"SELECT pg_create_restore_point('{self._name}')"))
        self._commit_us = int(commit_us)
        self._settings = {name: value for name, value in zip(RECOVERY_SETTINGS, values, strict=True) if value}

    def confirm(self, ends: exports.LogIndexes) -> Moment:
        """Release the replies, and return the moment once a majority has its WAL."""
        self._hold.confirm()
        return Moment(
            system=self._primary.system,
            history=self._primary.history(),
            lsn=self._lsn,
            name=self._name,
            indexes=ends.indexes,
            time_us=ends.time_us,
            commit_us=self._commit_us,
            cluster_id=self._primary.servers.cluster_id,
            settings=self._settings,
        )

    def close(self) -> None:
        """Release the replies, if they are still held."""
        self._hold.close()
