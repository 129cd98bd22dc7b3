"""The server of this node: its settings, its start as a standby, its end, and the fence."""

import contextlib
import hashlib
import logging
import os
import re
import shutil
import signal
import ssl
import stat
import time
from collections.abc import Callable, Collection
from dataclasses import replace
from pathlib import Path
from typing import Final

import msgspec

from quorate.base.env import Address, parse_address
from quorate.base.system.operating_system import command_lines, is_port_taken
from quorate.kernel.errors import TimedOut, UsageError
from quorate.postgresql.addresses import current_addresses
from quorate.postgresql.channel import Setup, Tuned, passfile_name
from quorate.postgresql.positions import History, parse_lsn
from quorate.postgresql.programs import Programs
from quorate.postgresql.record import Copy, Readiness, Record
from quorate.postgresql.server import Server
from quorate.postgresql.session import (
    NO_LIBRARIES,
    NO_TIMEOUTS,
    OPERATOR_ROLE,
    OWN_ROLE,
    Login,
    Session,
    SqlFailed,
    looks_like_own_process,
    password_of,
)
from quorate.postgresql.settings import (
    NO_STANDBY,
    OF_THE_PRIMARY,
    changeable_settings,
    held_wal_size,
    login_rules,
    server_settings,
    settings_text,
    why_refused,
)
from quorate.postgresql.statement_library import with_library
from quorate.postgresql.supervisor.clock import AwakeClock
from quorate.postgresql.supervisor.high_water import HighWater
from quorate.postgresql.supervisor.home import Control, Home
from quorate.postgresql.supervisor.progress import Progress
from quorate.postgresql.supervisor.unlogged_tables import UnloggedTables
from quorate.postgresql.supervisor.wal_files import read_history, segment_start

log = logging.getLogger("quorate.postgresql")

_POLL_S: Final = 0.005
_SQL_TIMEOUT_S: Final = 3.0
_CONNECT_TIMEOUT_S: Final = 20
# A process that takes longer to obey a signal is killed.
_SIGNAL_S: Final = 0.5
_RECEIVER_IDLE_S: Final = 2.0
# A few times `wal_retrieve_retry_interval`.
_NEW_TIMELINE_S: Final = 0.25
_KILL_S: Final = 10.0
_LOG_BYTES_MAX: Final = 16 << 20
# Only the title of a process with a client has its host and port.
_CLIENT_PORT: Final = re.compile(r"\S\(\d+\)")
_RECOVERY_TITLE: Final = re.compile(r"startup (?:recovering|waiting for) ([0-9A-F]{24})")


class Instance:
    """It always starts as a standby without a primary. Only a promotion lets it write."""

    def __init__(self, setup: Setup, home: Home, secret: str, clock: AwakeClock) -> None:
        self.setup, self.home, self.clock = setup, home, clock
        self.high_water, self.unlogged = HighWater(home), UnloggedTables(home)
        listen = parse_address(setup.server, "postgresql.server")
        own = Address({"0.0.0.0": "127.0.0.1", "::": "::1"}.get(listen.host, listen.host), listen.port)
        self.login = Login(own, OWN_ROLE, password_of(OWN_ROLE, secret))
        # For the main thread. Its commits do not wait for standbys if they say so.
        self.sql = Session(self.login, _SQL_TIMEOUT_S)
        # This one stays a superuser if the cluster's own role is dropped or loses its rights.
        self.operator_sql = Session(replace(self.login, role=OPERATOR_ROLE), _SQL_TIMEOUT_S)
        self.may_be_primary = False
        self.server: Server | None = None
        self.release = ""
        self.start_count = 0
        # Rises while a checkpoint, a stop or a recovery that the supervisor waits for makes progress.
        self.work_count = 0
        # What a running server had left to replay at the last fence; 0 if it did not say.
        self.unreplayed_bytes = 0
        # `setup` has the settings for the next start. These are the ones that the server has read.
        self.loaded = setup
        self.tuned: Tuned | None = None
        self._log = home.path / "postgresql.log"
        # It is in the title of each process, which finds those that have outlived their postmaster.
        self._name = f"quorate-{setup.node}-{hashlib.sha256(bytes(home.path.resolve())).hexdigest()[:8]}"
        self._of_start: dict[str, str] = {}
        self._of_role: dict[str, str] = {}
        self._of_streams: dict[str, str] = {}
        self._holds_wal = False
        # Whether a primary has shut down, and only its postmaster may be left.
        self._is_exiting = False
        # Where the lines of this run begin in the log.
        self._log_offset = 0
        self._identity: tuple[int, ...] = ()
        self._fenced_control: Control | None = None
        self.tls: ssl.SSLContext | None = None

    # -- observations --------

    @property
    def is_running(self) -> bool:
        """Whether the postmaster exists."""
        return self.server is not None and self.server.pid is not None

    @property
    def was_started(self) -> bool:
        """Whether it should run, because it has not been stopped since its start."""
        return self.server is not None and not self._is_exiting

    @property
    def is_stopping(self) -> bool:
        """Whether a shutdown has begun, so that it accepts no further session."""
        return self.server is not None and self.server.status() == "stopping"

    def is_as_fenced(self) -> bool:
        """Return False if someone has run or reset the copy since the last fence."""
        return self.home.control() == self._fenced_control

    def has_foreign_settings(self) -> bool:
        """Return whether a superuser has run ALTER SYSTEM."""
        return (self.home.data / "postgresql.auto.conf").stat().st_size > 0

    def readiness(self) -> Readiness:
        """Return how far it has started."""
        status = "stopped" if self.server is None else self.server.status()
        return {"stopped": Readiness.DOWN, "ready": Readiness.READY}.get(status, Readiness.RECOVERING)

    def has_lost_files(self) -> bool:
        """Return whether its copy was deleted or replaced. It would go on acknowledging WAL into deleted files."""
        return self.home.identity() != self._identity

    def has_been_consistent(self) -> bool:
        """Return whether the last run has replayed up to the minimum recovery point that it began with."""
        return self._has_logged(b"consistent recovery state reached at", self._log_offset)

    def has_reached_end_of_wal(self) -> bool:
        """Return whether the last run has had to wait for more WAL."""
        return self._has_logged(b"waiting for WAL to become available", self._log_offset)

    def lacks_wal(self) -> bool:
        """Return whether the last run has asked for WAL that its primary has removed."""
        return self._has_logged(b"has already been removed", self._log_offset)

    def _has_logged(self, text: bytes, offset: int) -> bool:
        with self._log.open("rb") as file:
            file.seek(offset)
            return any(text in line for line in file)

    def _log_bytes(self) -> int:
        return self._log.stat().st_size if self._log.exists() else 0

    def replayed_segment_lsn(self) -> int:
        """Return where the file begins that the recovery reads or waits for; 0 if its title does not say."""
        own = f"postgres: {self._name}: "
        found = (_RECOVERY_TITLE.match(line, len(own)) for line in command_lines().values() if line.startswith(own))
        return max((segment_start(match[1]) for match in found if match), default=0)

    def progress(self, *kinds: str, polls: bool = False) -> Progress:
        """Begin to watch some processes, such as "checkpointer". A recovery that waits for a file does no work."""

        def find() -> list[int]:
            return [*{*self._processes(*kinds)} - {*self._processes("startup waiting for")}]

        return Progress(find, self.clock, self._count_work, polls=polls)

    def _count_work(self) -> None:
        self.work_count += 1

    def _processes(self, *kinds: str) -> list[int]:
        """Return the children of any postmaster of this copy whose titles begin with a word, such as "startup"."""
        titles = tuple(f"postgres: {self._name}: {kind}" for kind in kinds)
        return [pid for pid, line in command_lines().items() if line.startswith(titles)]

    def wait_until(self, is_so: Callable[[], object], timeout_s: float) -> bool:
        """Return whether a condition has become true in time."""
        began_s = self.clock.now_s
        while not is_so():
            if self.clock.since(began_s) > timeout_s:
                return False
            time.sleep(_POLL_S)
        return True

    # -- settings --------

    def install_certificates(self) -> bool:
        """Copy the files of TLS to where the server can read them. Return whether they have changed."""
        setup, has_changed = self.setup, False
        if not setup.certificate:
            return False
        sources = {"server.pem": setup.certificate, "server.key": setup.key, "authority.pem": setup.authority}
        contents = {self.home.path / name: Path(source).read_bytes() for name, source in sources.items()}
        # This raises for a key that does not match yet, because an operator is still copying the files.
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(setup.certificate, setup.key, password="")
        for path, content in contents.items():
            # PostgreSQL refuses a key that others can read.
            if not path.exists() or path.read_bytes() != content or path.stat().st_mode & (stat.S_IRWXG | stat.S_IRWXO):
                self.home.write(path, content)
                has_changed = True
        if has_changed or self.tls is None:
            context = ssl.create_default_context(cafile=setup.authority)
            # The certificate may lack a host that was added later. The server also proves that it has the password.
            context.check_hostname = False
            context.verify_flags &= ~ssl.VERIFY_X509_STRICT
            self.tls = context
        return has_changed

    def configure(self, **of_role: str) -> None:
        """Change some settings of this run, and have the server read its files again."""
        self._of_role |= of_role
        settings = self._of_start | self._of_streams | self._of_role
        if self._holds_wal:
            settings["wal_keep_size"] = held_wal_size(settings)
        self.home.write(self.home.path / "postgresql.conf", settings_text(settings))
        self.reload()

    def aim_at(self, history: History) -> None:
        """Give a standby the history of its next primary, and a moment to notice it before it gets a source.

        Each stream repeats the present segment from its beginning, and the first commits of the new primary wait
        behind that. A server that has not noticed the history would first stream on its old timeline, and so receive
        the segment twice. It looks for a history only while it waits for WAL, and says so only in its log.
        """
        is_new, offset = read_history(self.home.wal, history.timeline) is None, self._log_bytes()
        self.home.write_histories(history)
        if is_new and offset:
            line = b"new target timeline is %d" % history.timeline
            self.wait_until(lambda: self._has_logged(line, offset), _NEW_TIMELINE_S)

    def hold_wal(self, *, is_needed: bool) -> None:
        """Keep the server from removing old WAL, within the limit of a slot, or allow that again.

        A rewind needs the WAL since the last common checkpoint on both copies. No slot holds that: those of a new
        primary begin at its own first checkpoint, and those of a deposed one at the fork.
        """
        if is_needed != self._holds_wal:
            self._holds_wal = is_needed
            self.configure()

    def mute_feedback(self, *, is_needed: bool) -> None:
        """Keep a standby from holding dead rows on its primary, or follow the settings again."""
        if is_needed != ("hot_standby_feedback" in self._of_role):
            self._of_role.pop("hot_standby_feedback", None)
            self.configure(**({"hot_standby_feedback": "off"} if is_needed else {}))

    def configure_streams(self, settings: dict[str, str]) -> None:
        """Replace the settings for copies of slots, or for subscriptions. They last until the next fence."""
        if settings != self._of_streams:
            self._of_streams = settings
            self.configure()

    def _settings_of(self, setup: Setup, programs: Programs) -> dict[str, str]:
        home = self.home
        settings = server_settings(setup, version=home.version(), disk_bytes=shutil.disk_usage(home.path).total)
        settings = with_library(settings, programs)
        settings |= {"cluster_name": self._name, "hba_file": str(home.path / "pg_hba.conf")}
        settings["ident_file"] = str(home.path / "pg_ident.conf")
        settings |= {"log_directory": str(home.path), "log_filename": self._log.name}  # for `logging_collector`
        if setup.certificate:
            files = {"ssl_cert_file": str(home.path / "server.pem"), "ssl_key_file": str(home.path / "server.key")}
            settings |= {"ssl": "on", **files}
        control = programs.run("pg_controldata", "-D", home.data)
        for label, of_primary in re.findall(r"(?m)^(\w+ setting): +(\d+)$", control):
            if label in OF_THE_PRIMARY:
                name, default = OF_THE_PRIMARY[label]
                settings[name] = str(max(int(of_primary), int(settings.get(name, default))))
        return settings

    def check_settings(self, setup: Setup) -> None:
        """Raise UsageError if the running server would refuse a name or a value."""
        assert self.server is not None, "it was started"
        file, programs = self.home.path / "postgresql.next.conf", self.server.programs
        self.home.write(file, settings_text(self._settings_of(setup, programs)))
        try:
            programs.run("postgres", "-D", self.home.data, "-c", f"config_file={file}", "-C", "port")
        finally:
            file.unlink()

    def load_settings(self, setup: Setup, **further: str) -> None:
        """Have the running server read the settings of a setup."""
        assert self.server is not None, "it was started"
        self.loaded, self._of_start = setup, self._settings_of(setup, self.server.programs) | further
        self.configure()

    def note_settings(self, awaiting_restart: tuple[str, ...] = ()) -> None:
        """Make `tuned` describe the loaded settings."""
        values = changeable_settings(self.loaded, disk_bytes=shutil.disk_usage(self.home.path).total)
        limits = {
            name: values.get(name, str(default))
            for name, default in OF_THE_PRIMARY.values()
            if not why_refused(name, "0")
        }
        raised = {
            name: self._of_start[name] for name, value in limits.items() if int(self._of_start[name]) > int(value)
        }
        self.tuned = Tuned(
            cluster=self.loaded.cluster_settings,
            awaiting_restart=awaiting_restart,
            values=values | raised,
            of_file=tuple(self.loaded.settings),
            of_primary=tuple(raised),
        )

    def reload(self) -> None:
        """Have a running server read its files again."""
        if self.is_running:
            self.home.write(self.home.data / "postgresql.auto.conf", "")  # that of ALTER SYSTEM, which would prevail
            self._signal(signal.SIGHUP)

    def _signal(self, number: signal.Signals) -> None:
        server = self.server
        assert server is not None, "it was started"
        if not self.wait_until(lambda: server.status() != "launched", _KILL_S):  # until then, any signal ends it
            raise TimedOut("PostgreSQL does not start")
        server.signal(number)

    def login_at(self, record: Record, *, node: int = 0, is_replication: bool = False) -> Login:
        """Return the login at the server of a node, by default at the primary."""
        address = parse_address(record.nodes[node or record.primary].server, "the address of a server")
        return replace(self.login, address=address, tls=self.tls, is_replication=is_replication)

    def passfile(self, epoch: int) -> Path:
        """Return the file with the password for an epoch. A primary asks its standbys whether they still have it."""
        return self.home.path / passfile_name(epoch)

    def source(self, record: Record, name: str) -> str:
        """Allow the programs of PostgreSQL to log in at the primary under a name, and return their `conninfo`.

        Each epoch has its own file with the password, which the next fence deletes. A receiver that starts with
        outdated settings thus cannot log in.
        """
        if not (self.home.path / "authority.pem").exists():  # the folder was deleted, and a clone comes before a start
            self.install_certificates()
        passfile = self.passfile(record.epoch)
        self.home.write(passfile, f"*:*:*:{OWN_ROLE}:{self.login.password}\n")
        address = self.login_at(record).address
        words = {
            "host": address.host,
            "port": address.port,
            "user": OWN_ROLE,
            "passfile": passfile,
            "dbname": "postgres",
            "options": f"{NO_TIMEOUTS} {NO_LIBRARIES}",
        }
        if hosts := current_addresses(address.host):  # libpq would ask the name server for each connection
            words |= {"host": ",".join(address.host for _ in hosts), "hostaddr": ",".join(hosts)}
        words |= {"application_name": name, "connect_timeout": _CONNECT_TIMEOUT_S, "gssencmode": "disable"}
        if self.tls is None:
            words["sslmode"] = "disable"
        else:
            words |= {"sslmode": "verify-ca", "sslrootcert": self.home.path / "authority.pem"}
            # Otherwise libpq looks in the home directory of this process, which the user of the server may not read.
            words |= {"sslcert": self.home.path / "no-certificate", "channel_binding": "require"}
        escaped = {key: re.sub(r"['\\]", r"\\\g<0>", str(value)) for key, value in words.items()}
        return " ".join(f"{key}='{value}'" for key, value in escaped.items())

    # -- start and end --------

    def start(self, programs: Programs) -> None:
        """Start the server, without waiting for it."""
        home = self.home
        self.kill()
        self.install_certificates()
        self.release = "".join(re.findall(r"\(PostgreSQL\) (\S+)", programs.run("postgres", "--version")))
        self.loaded, self._of_start = self.setup, self._settings_of(self.setup, programs)
        self._of_role, self._of_streams = {"synchronous_standby_names": NO_STANDBY}, {}
        self._holds_wal = True
        self._log_offset = self._log_bytes()
        self.note_settings()
        home.prepare_start()
        self.unlogged.prepare_start()
        if self._of_start.get("wal_level") != "logical":
            for slot in home.logical_slots():  # the server would refuse to start
                log.warning("the logical replication slot %s is dropped, because wal_level is not logical", slot.name)
                shutil.rmtree(slot)
        home.write(home.path / "pg_hba.conf", login_rules(has_tls=bool(self.setup.certificate)))
        home.write(home.path / "pg_ident.conf", "")
        self.configure()
        self._identity = home.identity()
        self._log.touch()
        programs.give(self._log)
        server = Server(programs, home.data, self._log)
        server.start(*self._options())
        self.server = server
        self.start_count += 1

    def expect_foreign_wal(self) -> bool:
        """Give up the unlogged tables. Return whether that has ended the server, because only a start empties them."""
        if were_kept := self.unlogged.are_kept:
            self.kill()
        self.unlogged.give_up()
        return were_kept

    def _options(self) -> list[str]:
        return ["-c", f"config_file={self.home.path / 'postgresql.conf'}"]

    def run_single_user(self, script: bytes) -> None:
        """Stop a primary, and run some statements on its timeline without a login."""
        assert self.server is not None and self.may_be_primary, "a standby would get WAL of its own"
        programs = self.server.programs
        self.stop(_KILL_S)
        options = [*self._options(), "-c", "synchronous_commit=local", "-c", "default_transaction_read_only=off"]
        options += NO_LIBRARIES.split()
        programs.run("postgres", "--single", "-D", self.home.data, *options, "postgres", given=script)

    def why_ended(self) -> tuple[str, bool]:
        """Return why the server has ended by itself, and whether the cause may be in its copy."""
        assert self.server is not None, "it was started"
        server = self.server
        self.kill()
        if is_port_taken(*parse_address(self.setup.server, "postgresql.server")):
            return f"postgresql.server: {self.setup.server} is in use", False
        try:  # this reads the settings and loads their libraries
            server.programs.run("postgres", "-D", self.home.data, *self._options(), "-C", "shared_memory_size")
        except (UsageError, OSError) as cause:
            return self._refusal_of_settings(str(cause)), False
        if re.search("could not (map|create) .{0,40}(shared memory|semaphores)", last_words := server.last_words()):
            return self._refusal_of_settings(last_words), False
        return last_words, True

    def _refusal_of_settings(self, reason: str) -> str:
        self.tuned = self.tuned and msgspec.structs.replace(self.tuned, refusal=reason)
        return reason

    def stop(
        self,
        idle_s_max: float,
        *,
        may_wait: Callable[[], bool] = lambda: True,
        slow_senders: Collection[int] = (),
        waits_for_exit: bool = True,
    ) -> None:
        """End the server with a checkpoint, after which a primary sends all its WAL.

        Args:
            idle_s_max: it is killed after this time without progress.
            may_wait: while this returns False, progress does not count.
            slow_senders: the processes for standbys that a primary should not wait for.
            waits_for_exit: if False, return as soon as a primary has sent its last WAL. Its postmaster then needs about
                a second for each 4 GB of buffers to free them, for which the next fence or start waits.
        """
        self.sql.close()
        if self.is_running:
            self._signal(signal.SIGINT)
            if slow_senders:
                _send([pid for pid in self._processes("walsender") if pid in slow_senders], signal.SIGTERM)
            progress, free_s = self.progress("checkpointer", "startup"), self.clock.now_s
            while self.is_running and max(progress.idle_s(), self.clock.since(free_s)) < idle_s_max:
                if not waits_for_exit and self._has_shut_down_as_primary():
                    self._is_exiting = True
                    return
                if may_wait():
                    free_s = self.clock.now_s
                time.sleep(_POLL_S)
        self.kill()

    def _has_shut_down_as_primary(self) -> bool:
        return self.home.has_shut_down() and not self._processes("checkpointer", "walsender")

    def quit(self) -> None:
        """Have the server end at once, without waiting. Another thread may call this."""
        if (server := self.server) is not None:
            server.signal(signal.SIGQUIT)

    def kill(self) -> None:
        """Return when no process of this copy is left, also of an earlier supervisor. Raise TimedOut if one hangs."""
        self.sql.close()
        self.operator_sql.close()
        self.quit()
        self.wait_until(lambda: not self.is_running, _SIGNAL_S)

        def has_killed_all() -> bool:
            own = (f"postgres: {self._name}: ", f"postgres -D {self.home.data} {' '.join(self._options())}")
            left = [pid for pid, line in command_lines().items() if line.startswith(own[0]) or line.endswith(own[1])]
            _send(left, signal.SIGKILL)
            return not left and not self.is_running

        if not self.wait_until(has_killed_all, _KILL_S):
            raise TimedOut("a process of PostgreSQL does not end; its disk may hang")
        # It may name a process that has ended, but has not been reaped yet.
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            (self.home.data / "postmaster.pid").unlink()
        self.server, self.may_be_primary, self._is_exiting = None, False, False

    def limit_log(self) -> None:
        """Keep the log below a size, with one older part."""
        if self._log_bytes() > _LOG_BYTES_MAX:
            shutil.copyfile(self._log, self._log.with_suffix(".log.1"))
            os.truncate(self._log, 0)
            self._log_offset = 0

    # -- the fence --------

    def fence(self, *, stops_server: bool, is_only_member: bool) -> Copy | None:
        """Return the copy, once no process will acknowledge or write its WAL. A standby may keep running.

        The only member can outrank no other copy, and none could replace its own, so it may be repaired by hand, also
        with an older copy.
        """
        self.home.prepare()
        for passfile in self.home.path.glob("passfile-*"):
            passfile.unlink()
        if stops_server or self.may_be_primary or not self.is_running or not self._has_ended_receiver():
            self.kill()
        elif self.setup.read_listen:
            self._end_readers()
        self._fenced_control = self.home.control()
        copy = self.home.examine(replayed_lsn := self._replayed_lsn())
        self.unreplayed_bytes = copy.position.lsn - replayed_lsn if copy and copy.position and replayed_lsn else 0
        if copy is not None and (finding := self._why_untrusted(copy)):
            if is_only_member:
                log.warning("this copy %s, but it is used, because there is no other", finding)
                self.high_water.reset(copy.system_id)
            else:
                # The files stay whole until a clone replaces them, so a backup of a last survivor can still save them.
                log.warning("this copy %s, so it has no vote until it is cloned", finding)
                copy = msgspec.structs.replace(copy, position=None)
        self.high_water.follow_files(copy)
        if copy is None or copy.position is None:
            self.kill()
        elif later := self.home.histories_after(copy.position.timeline):
            # The server aims at a timeline of which it has no record. It would take that one for the parent of its
            # own, and refuse to follow a primary that does not descend from it.
            self.kill()
            for path in later:
                path.unlink()
        return copy

    def _why_untrusted(self, copy: Copy) -> str:
        """Return why the position of a whole copy may not cover the commits that this node has acknowledged."""
        if copy.position is not None and self.home.has_own_wal(copy.position):
            return "was promoted, started or reset by hand"
        return "is older than one that this node has had" if self.high_water.is_above(copy) else ""

    def _has_ended_receiver(self) -> bool:
        """A reload is not enough: the server ends the receiver only when it has no WAL left to replay.

        The worker that copies slots ends too, because a promotion would wait for its request to a frozen primary.
        """
        if not self._of_role.get("primary_conninfo"):
            return True

        def has_none() -> bool:
            _send(receivers := self._processes("walreceiver", "slotsync worker"), signal.SIGTERM)
            return not receivers

        self._of_streams = {}
        self.configure(primary_conninfo="", primary_slot_name="")
        # It ends after its last sync. To kill the server instead would cost a recovery from its last restartpoint.
        progress = self.progress("walreceiver")
        self.wait_until(lambda: has_none() or progress.idle_s() > _RECEIVER_IDLE_S, _KILL_S)
        return has_none()

    def _end_readers(self) -> None:
        """A reader would delay the replay, and could write after a promotion. The port ends them too, unless it hangs.

        The receiver has ended, so the port passes no new request. A login that has no title yet needs one more. No
        statement begins after the signal, so nothing waits for the end of a backend.
        """
        own = f"postgres: {self._name}: "
        titles = {pid: line.removeprefix(own) for pid, line in command_lines().items() if line.startswith(own)}
        clients = [pid for pid, title in titles.items() if _CLIENT_PORT.search(title)]
        _send([pid for pid in clients if not looks_like_own_process(titles[pid])], signal.SIGTERM)

    def _replayed_lsn(self) -> int:
        """Return 0 if the server does not say. The position does not depend on it."""
        if self.readiness() is not Readiness.READY:
            return 0
        with contextlib.suppress(SqlFailed, ValueError), Session(self.login, _SIGNAL_S) as session:
            return parse_lsn(session.value("SELECT pg_last_wal_replay_lsn()"))
        return 0


def _send(pids: list[int], number: signal.Signals) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)
