"""The server of this node: its start as a standby, its signals, and its end."""

import contextlib
import logging
import math
import re
import shutil
import signal
import time
from collections.abc import Callable, Collection
from dataclasses import replace

from quorate.base.env import parse_address
from quorate.base.system.operating_system import is_port_taken
from quorate.kernel.errors import TimedOut, UsageError
from quorate.postgresql.channel import Setup
from quorate.postgresql.health import limits
from quorate.postgresql.positions import History
from quorate.postgresql.programs import Programs
from quorate.postgresql.record import Readiness
from quorate.postgresql.server import Server
from quorate.postgresql.session import (
    NO_LIBRARIES,
    OPERATOR_ROLE,
    Session,
)
from quorate.postgresql.settings import (
    login_rules,
)
from quorate.postgresql.supervisor.clock import AwakeClock
from quorate.postgresql.supervisor.high_water import HighWater
from quorate.postgresql.supervisor.home import Home
from quorate.postgresql.supervisor.logins import Logins
from quorate.postgresql.supervisor.processes import Processes, send
from quorate.postgresql.supervisor.server_log import ServerLog
from quorate.postgresql.supervisor.server_settings import ServerSettings
from quorate.postgresql.supervisor.unlogged_tables import UnloggedTables
from quorate.postgresql.supervisor.wal_files import read_history

log = logging.getLogger("quorate.postgresql")


class Instance:
    """It always starts as a standby without a primary. Only a promotion lets it write."""

    def __init__(self, setup: Setup, home: Home, secret: str, clock: AwakeClock) -> None:
        self.setup, self.home, self.clock = setup, home, clock
        self.high_water, self.unlogged = HighWater(home), UnloggedTables(home)
        self.logins, self.log = Logins(setup, home, secret), ServerLog(home.path)
        self.processes = Processes(setup.node, home.path, clock)
        # `setup` has those for the next start.
        self.settings = ServerSettings(
            setup, home, self.reload, cluster_name=self.processes.name, log_name=self.log.path.name
        )
        self.login = self.logins.own
        # For the main thread. Its commits do not wait for standbys if they say so.
        self.sql = Session(self.login, limits.STATEMENT_S)
        # This one stays a superuser if the cluster's own role is dropped or loses its rights.
        self.operator_sql = Session(replace(self.login, role=OPERATOR_ROLE), limits.STATEMENT_S)
        self.may_be_primary = False
        self.server: Server | None = None
        self.release = ""
        self.start_count = 0
        # Whether a primary has shut down, and only its postmaster may be left.
        self._is_exiting = False
        self._identity: tuple[int, ...] = ()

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

    def readiness(self) -> Readiness:
        """Return how far it has started."""
        status = "stopped" if self.server is None else self.server.status()
        return {"stopped": Readiness.DOWN, "ready": Readiness.READY}.get(status, Readiness.RECOVERING)

    def has_lost_files(self) -> bool:
        """Return whether its copy was deleted or replaced. It would go on acknowledging WAL into deleted files."""
        return self.home.identity() != self._identity

    def wait_until(self, is_so: Callable[[], object], timeout_s: float) -> bool:
        """Return whether a condition has become true in time."""
        began_s = self.clock.now_s
        while not is_so():
            if self.clock.since(began_s) > timeout_s:
                return False
            time.sleep(limits.POLL_S)
        return True

    # -- signals --------

    def aim_at(self, history: History) -> None:
        """Give a standby the history of its next primary, and a moment to notice it before it gets a source.

        Each stream repeats the present segment from its beginning, and the first commits of the new primary wait
        behind that. A server that has not noticed the history would first stream on its old timeline, and so receive
        the segment twice. It looks for a history only while it waits for WAL, and says so only in its log.
        """
        is_new, offset = read_history(self.home.wal, history.timeline) is None, self.log.size_bytes
        self.home.write_histories(history)
        if is_new and offset:
            line = b"new target timeline is %d" % history.timeline
            self.wait_until(lambda: self.log.has(line, offset), limits.NEW_TIMELINE_S)

    def reload(self) -> None:
        """Have a running server read its files again."""
        if self.is_running:
            self.home.write(self.home.data / "postgresql.auto.conf", "")  # that of ALTER SYSTEM, which would prevail
            self._signal(signal.SIGHUP)

    def _signal(self, number: signal.Signals) -> None:
        server = self.server
        assert server is not None, "it was started"
        if not self.wait_until(lambda: server.status() != "launched", limits.KILL_S):  # until then, any signal ends it
            raise TimedOut("PostgreSQL does not start")
        server.signal(number)

    # -- start and end --------

    def start(self, programs: Programs) -> None:
        """Start the server, without waiting for it."""
        home = self.home
        self.kill()
        self.logins.require_certificates()
        self.release = "".join(re.findall(r"\(PostgreSQL\) (\S+)", programs.run("postgres", "--version")))
        self.settings.begin_run(self.setup, programs)
        home.prepare_start()
        self.unlogged.prepare_start()
        if (slots := home.logical_slots()) and not self.settings.allows_logical_slots():
            for slot in slots:  # the server would refuse to start
                log.warning("the logical replication slot %s is dropped, because wal_level is not logical", slot.name)
                shutil.rmtree(slot)
        home.write(home.path / "pg_hba.conf", login_rules(has_tls=bool(self.setup.certificate)))
        home.write(home.path / "pg_ident.conf", "")
        self.settings.change()
        self._identity = home.identity()
        self.log.begin_run(programs)
        server = Server(programs, home.data, self.log.path)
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
        return ["-c", f"config_file={self.settings.path}"]

    def run_single_user(self, script: bytes) -> None:
        """Stop a primary, and run some statements on its timeline without a login."""
        assert self.server is not None and self.may_be_primary, "a standby would get WAL of its own"
        programs = self.server.programs
        self.stop(limits.KILL_S)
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
            return self.settings.note_refusal(str(cause)), False
        if re.search("could not (map|create) .{0,40}(shared memory|semaphores)", last_words := server.last_words()):
            return self.settings.note_refusal(last_words), False
        return last_words, True

    def stop(
        self,
        idle_s_max: float,
        *,
        may_wait: Callable[[], bool] = lambda: True,
        slow_senders: Collection[int] = (),
        waits_for_exit: bool = True,
        sessions_s_max: float = math.inf,
    ) -> None:
        """End the server with a checkpoint, after which a primary sends all its WAL.

        Args:
            idle_s_max: it is killed after this time without progress.
            may_wait: while this returns False, progress does not count.
            slow_senders: the processes for standbys that a primary should not wait for.
            waits_for_exit: if False, return as soon as a primary has sent its last WAL. Its postmaster then needs about
                a second for each 4 GB of buffers to free them, for which the next fence or start waits.
            sessions_s_max: it is killed if a session is left after this time.
        """
        self.sql.close()
        if self.is_running:
            self._signal(signal.SIGINT)
            if slow_senders:
                send([pid for pid in self.processes.of_kind("walsender") if pid in slow_senders], signal.SIGTERM)
            progress, free_s = self.processes.progress("checkpointer", "startup"), self.clock.now_s
            sessions_end_s = free_s + sessions_s_max
            while self.is_running and max(progress.idle_s(), self.clock.since(free_s)) < idle_s_max:
                if not waits_for_exit and self._has_shut_down_as_primary():
                    self._is_exiting = True
                    return
                if self.clock.now_s > sessions_end_s:
                    if self.processes.of_sessions():
                        log.warning("PostgreSQL is killed, because a statement cannot be interrupted")
                        break
                    sessions_end_s = math.inf
                if may_wait():
                    free_s = self.clock.now_s
                time.sleep(limits.POLL_S)
        self.kill()

    def _has_shut_down_as_primary(self) -> bool:
        return self.home.has_shut_down() and not self.processes.of_kind("checkpointer", "walsender")

    def quit(self) -> None:
        """Have the server end at once, without waiting. Another thread may call this."""
        if (server := self.server) is not None:
            server.signal(signal.SIGQUIT)

    def kill(self) -> None:
        """Return when no process of this copy is left, also of an earlier supervisor. Raise TimedOut if one hangs."""
        self.sql.close()
        self.operator_sql.close()
        self.quit()
        self.wait_until(lambda: not self.is_running, limits.BRIEF_S)

        def has_killed_all() -> bool:
            send(
                left := self.processes.all(f"postgres -D {self.home.data} {' '.join(self._options())}"), signal.SIGKILL
            )
            return not left and not self.is_running

        if not self.wait_until(has_killed_all, limits.KILL_S):
            raise TimedOut("a process of PostgreSQL does not end; its disk may hang")
        # It may name a process that has ended, but has not been reaped yet.
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            (self.home.data / "postmaster.pid").unlink()
        self.server, self.may_be_primary, self._is_exiting = None, False, False
