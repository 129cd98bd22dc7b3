"""Stops a server from acknowledging and writing WAL, and reads the position with which its node may vote."""

import contextlib
import logging
import signal

import msgspec

from quorate.postgresql.health import limits
from quorate.postgresql.positions import parse_lsn
from quorate.postgresql.record import Copy, Readiness
from quorate.postgresql.session import (
    Session,
    SqlFailed,
)
from quorate.postgresql.supervisor.home import Control
from quorate.postgresql.supervisor.instance import Instance
from quorate.postgresql.supervisor.processes import send

log = logging.getLogger("quorate.postgresql")


class Fence:
    """The fences of one supervisor."""

    def __init__(self, instance: Instance) -> None:
        self._instance, self._home = instance, instance.home
        # Whether a running server was far from having replayed its WAL at the last one.
        self.is_replay_late = False
        self._control: Control | None = None

    def is_untouched(self) -> bool:
        """Return False if someone has run or reset the copy since the last fence."""
        return self._home.control() == self._control

    def apply(self, *, stops_server: bool, is_only_member: bool) -> Copy | None:
        """Return the copy, once no process will acknowledge or write its WAL. A standby may keep running.

        The only member can outrank no other copy, and none could replace its own, so it may be repaired by hand, also
        with an older copy.
        """
        instance = self._instance
        self._home.prepare()
        for passfile in self._home.path.glob("passfile-*"):
            passfile.unlink()
        if stops_server or instance.may_be_primary or not instance.is_running or not self._has_ended_receiver():
            instance.kill()
        elif instance.setup.read_listen:
            self._end_readers()
        self._control = self._home.control()
        copy = self._home.examine(replayed_lsn := self._replayed_lsn())
        end_lsn = copy.position.lsn if copy and copy.position else 0
        self.is_replay_late = 0 < replayed_lsn < end_lsn and not self._will_catch_up(replayed_lsn, end_lsn)
        if copy is not None and (finding := self._why_untrusted(copy)):
            if is_only_member:
                log.warning("this copy %s, but it is used, because there is no other", finding)
                instance.high_water.reset(copy.system_id)
            else:
                # The files stay whole until a clone replaces them, so a backup of a last survivor can still save them.
                log.warning("this copy %s, so it has no vote until it is cloned", finding)
                copy = msgspec.structs.replace(copy, position=None)
        instance.high_water.follow_files(copy)
        if copy is None or copy.position is None:
            instance.kill()
        elif later := self._home.histories_after(copy.position.timeline):
            # The server aims at a timeline of which it has no record. It would take that one for the parent of its
            # own, and refuse to follow a primary that does not descend from it.
            instance.kill()
            for path in later:
                path.unlink()
        return copy

    def _why_untrusted(self, copy: Copy) -> str:
        """Return why the position of a whole copy may not cover the commits that this node has acknowledged."""
        if copy.position is not None and self._home.has_own_wal(copy.position):
            return "was promoted, started or reset by hand"
        return "is older than one that this node has had" if self._instance.high_water.is_above(copy) else ""

    def _has_ended_receiver(self) -> bool:
        """A reload is not enough: the server ends the receiver only when it has no WAL left to replay.

        The worker that copies slots ends too, because a promotion would wait for its request to a frozen primary.
        """
        if not self._instance.settings.remove_source():
            return True

        def has_none() -> bool:
            send(receivers := self._instance.processes.of_kind("walreceiver", "slotsync worker"), signal.SIGTERM)
            return not receivers

        # It ends after its last sync. To kill the server instead would cost a recovery from its last restartpoint.
        progress = self._instance.processes.progress("walreceiver")
        self._instance.wait_until(lambda: has_none() or progress.idle_s() > limits.RECEIVER_IDLE_S, limits.KILL_S)
        return has_none()

    def _replayed_lsn(self) -> int:
        """Return 0 if the server does not say. The position does not depend on it."""
        if self._instance.readiness() is not Readiness.READY:
            return 0
        with contextlib.suppress(SqlFailed, ValueError), Session(self._instance.login, limits.BRIEF_S) as session:
            return parse_lsn(session.value("SELECT pg_last_wal_replay_lsn()"))
        return 0

    def _will_catch_up(self, replayed_lsn: int, end_lsn: int) -> bool:
        """Even a few bytes take long if the replay stands still."""
        if end_lsn - replayed_lsn > limits.LAG_BYTES_MAX:
            return False
        return self._instance.wait_until(lambda: self._replayed_lsn() > replayed_lsn, limits.BRIEF_S)

    def _end_readers(self) -> None:
        """A reader would delay the replay, and could write after a promotion. The port ends them too, unless it hangs.

        The receiver has ended, so the port passes no new request. A login that has no title yet needs one more. No
        statement begins after the signal, so nothing waits for the end of a backend.
        """
        send(self._instance.processes.of_clients(), signal.SIGTERM)
