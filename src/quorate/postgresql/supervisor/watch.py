"""Asks the primary of one epoch over the network, and reports how it answers. `health/suspicion.py` judges that."""

import errno
import socket
import ssl
import threading
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from quorate.base.env import Address, parse_address
from quorate.postgresql.addresses import current_addresses, known_addresses
from quorate.postgresql.health import limits
from quorate.postgresql.health.facts import Answer, Asked, HistoryRead, OthersTried
from quorate.postgresql.health.machine import Health
from quorate.postgresql.positions import History, Position, parse_lsn
from quorate.postgresql.record import Record
from quorate.postgresql.session import Login, Session, SqlFailed
from quorate.postgresql.supervisor.monitor import Monitor

# This machine has no descriptor, memory or port left.
_OWN_ERRORS: Final = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS, errno.EADDRNOTAVAIL)
# Its answer fills several packets. A network with a wrong MTU passes only small ones, and so no WAL.
_LARGE_ANSWER: Final = "SHOW all"


class Watch:
    """The threads for the present `Suspicion` of a monitor. They run until `close`.

    Args:
        login: a replication login at the primary.
        node: this node.
        own_server: that of this node.
        suspect_after_s: the longest silence of a working primary.
        on_history: is set when the history is known.
        is_linked: returns whether this node reaches the primary's node.
    """

    def __init__(
        self,
        record: Record,
        login: Login,
        monitor: Monitor,
        *,
        node: int,
        own_server: Address,
        suspect_after_s: float,
        on_history: threading.Event,
        is_linked: Callable[[], bool],
    ) -> None:
        assert monitor.health.suspicion is not None, "the record names a primary"
        self.number = monitor.health.suspicion.number
        # The supervisor keeps it current.
        self.record = record
        self._node, self._login, self._monitor = node, login, monitor
        self._own_login = replace(login, address=own_server)
        self._suspect_after_s, self._stall_s = suspect_after_s, limits.STALL_FACTOR * suspect_after_s
        self._on_history, self._is_linked = on_history, is_linked
        self._has_history = False
        self._is_closed = threading.Event()
        # Each may wait for a timeout, which must not look like a silence to the others.
        for work in (self._poll, self._connect_again, self._try_others):
            threading.Thread(target=work, name="watch", daemon=True).start()

    def close(self) -> None:
        """End the threads, without waiting for them."""
        self._is_closed.set()

    def _poll(self) -> None:
        quick_count = limits.NEW_CONNECTION_S / limits.QUICK_S
        with Session(self._login, self._stall_s) as session:
            while not self._is_closed.is_set():
                try:
                    [[system_id, timeline, lsn, _database]] = self._identify(session)
                    flushed = Position(int(timeline), parse_lsn(lsn))
                    self._monitor.note(Asked(self.number, Answer.GIVEN, system_id=int(system_id), flushed=flushed))
                    if (int(system_id), flushed.timeline) == (self.record.system_id, self.record.epoch):
                        self._read_history(session)
                except SqlFailed as error:
                    self._monitor.note(Asked(self.number, Answer.REFUSED) if error.state else self._silence(error))
                quick_count -= 1
                self._is_closed.wait(limits.QUICK_S if quick_count > 0 and not self._has_history else limits.ASK_S)

    def _identify(self, session: Session) -> list[list[str]]:
        host = self._login.address.host
        if not known_addresses(host) and not current_addresses(host):  # a wait for it would look like a silence
            raise SqlFailed(f"no address of {host} is known") from socket.gaierror()
        return session.rows("IDENTIFY_SYSTEM")

    def _read_history(self, session: Session) -> None:
        if not self._has_history:
            [[_name, text]] = session.rows(f"TIMELINE_HISTORY {self.record.epoch}")
            self._monitor.note(HistoryRead(self.number, History.parse(self.record.epoch, text)))
            self._has_history = True
            self._on_history.set()

    def _connect_again(self) -> None:
        """A frozen postmaster accepts no connection, while its children go on."""
        while not self._is_closed.wait(min(limits.NEW_CONNECTION_S, self._stall_s / 3)):
            asked = Asked(self.number, Answer.GIVEN)
            with Session(self._login, self._stall_s) as session:
                try:
                    self._identify(session)
                    session.rows(_LARGE_ANSWER)
                except SqlFailed as error:
                    asked = self._refusal(error) if error.state else self._silence(error)
            self._monitor.note(asked._replace(is_new_connection=True))

    def _refusal(self, error: SqlFailed) -> Asked:
        """If this node's server refuses the login too, then the cause is in the data or the settings of all copies."""
        is_alone = not error.is_passing and self._accepts_connection(self._own_login.address)
        return Asked(self.number, Answer.REFUSED if is_alone else Answer.EXCUSED)

    def _silence(self, error: SqlFailed) -> Asked:
        if self._is_own(error.__cause__):
            return Asked(self.number, Answer.NOT_ASKED, trouble=str(error), is_linked=self._is_linked())
        return Asked(self.number, Answer.NONE)

    def _try_others(self) -> None:
        """The primary is tried last, so that a firewall that opens again causes no failover."""
        while not self._is_closed.wait(self._stall_s / 10):
            record = self.record
            servers = [
                parse_address(entry.server, "the address of a server")
                for node, entry in record.nodes.items()
                if node in record.all_members and node not in (self._node, record.primary)
            ]
            reaches_other = self._monitor.ask(Health.wants_others_tried) and any(map(self._accepts_connection, servers))
            reaches_only_others = reaches_other and not self._accepts_connection(self._login.address)
            self._monitor.note(OthersTried(self.number, reaches_only_others))

    def _accepts_connection(self, server: Address) -> bool:
        with Session(replace(self._login, address=server), self._suspect_after_s) as session:
            try:
                session.rows(_LARGE_ANSWER)
            except SqlFailed as error:
                return bool(error.state) and error.is_passing
        return True

    def _is_own(self, cause: BaseException | None) -> bool:
        if isinstance(cause, ssl.SSLCertVerificationError):
            # If this node's server fails too, then the cause is its clock, its authority, or the certificate of all.
            with Session(self._own_login, self._suspect_after_s / 2) as own:
                try:
                    own.rows("IDENTIFY_SYSTEM")
                except SqlFailed as error:
                    return isinstance(error.__cause__, ssl.SSLCertVerificationError)
            return False
        return isinstance(cause, socket.gaierror) or (isinstance(cause, OSError) and cause.errno in _OWN_ERRORS)
