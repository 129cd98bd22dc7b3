"""Watches the primary of one epoch over the network. Every member does, also the primary's own node.

A working primary answers, and its WAL grows, because its supervisor and its port commit several times a second. Both
are asked of the server itself. So neither the state of this node's standby nor that of Raft can cause a suspicion.

A member that cannot ask, for example because it knows no address or has no descriptor left, has learnt nothing about
the primary. All members may have such a trouble at once, and an election would not end it. So the member then suspects
the primary only if its node has lost the link to the primary's node as well.

A firewall may also stop new connections between all servers, while the open ones still replicate. An election would end
those, and no standby could connect to its winner. So a primary that only refuses new connections is suspected only by a
member that can connect to a third one, or after the primary's own node has failed to connect too.

A refused login counts as a failed connection only if the member's own server accepts that login. Otherwise its cause is
in the data or the settings of all copies, and an election would only end the sessions that still work.
"""

import errno
import socket
import ssl
import threading
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from quorate.base.env import Address, parse_address
from quorate.postgresql.addresses import current_addresses, known_addresses
from quorate.postgresql.positions import History
from quorate.postgresql.record import Record
from quorate.postgresql.session import Login, Session, SqlFailed
from quorate.postgresql.supervisor.clock import AwakeClock

_EAGER_POLL_S: Final = 0.03
_POLL_S: Final = 0.2
_EAGER_S: Final = 3.0
_NEW_CONNECTION_INTERVAL_S: Final = 3.0
# A primary that answers, but cannot write or accept connections, gets this many times as long as a silent one. A
# checkpoint or a bulk load may hold up its disk for seconds.
_STALL_FACTOR: Final = 5
# This machine has no descriptor, memory or port left.
_OWN_ERRORS: Final = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS, errno.EADDRNOTAVAIL)
# Its answer fills several packets. A network with a wrong MTU passes only small ones, and so no WAL.
_LARGE_ANSWER: Final = "SHOW all"
_NO_CONNECTION: Final = "accepts no connection"


class Watch:
    """Runs from its creation until `close`.

    Args:
        login: a replication login at the primary.
        node: this node.
        own_server: that of this node.
        suspect_after_s: the longest silence of a working primary.
        on_history: is set when `history` is known.
        is_linked: returns whether this node reaches the primary's node.
    """

    def __init__(
        self,
        record: Record,
        login: Login,
        clock: AwakeClock,
        *,
        node: int,
        own_server: Address,
        suspect_after_s: float,
        on_history: threading.Event,
        is_linked: Callable[[], bool],
    ) -> None:
        self.epoch = record.epoch
        # Set once the primary has been promoted.
        self.history: History | None = None
        # Why this node could not ask the last time; empty if it could.
        self.own_trouble = ""
        self._system_id, self._login, self._clock = record.system_id, login, clock
        self._own_login = replace(login, address=own_server)
        self._suspect_after_s, self._stall_s = suspect_after_s, _STALL_FACTOR * suspect_after_s
        self._on_history, self._is_linked = on_history, is_linked
        self._began_s = self._answered_s = self._progressed_s = self._accepted_s = clock.now_s
        self._node, self._record = node, record
        self._reaches_only_others = False
        self._is_closed = threading.Event()
        for work in (self._poll, self._connect_again, self._try_others):
            threading.Thread(target=work, name="watch", daemon=True).start()

    def close(self) -> None:
        """End the threads, without waiting for them."""
        self._is_closed.set()

    def note_record(self, record: Record) -> None:
        """Handle a view. A beat counts as progress, which the WAL cannot show before the promotion."""
        if record.beat != self._record.beat:
            self._progressed_s = self._clock.now_s
        self._record = record

    def needs_failover(self) -> bool:
        """Return whether the primary seems to have failed, and another one could do better."""
        if (suspicion := self.suspicion()) == _NO_CONNECTION:
            return self._reaches_only_others or self._record.primary in (self._node, *self._record.suspects)
        return bool(suspicion)

    def suspicion(self) -> str:
        """Return why the primary seems to have failed; empty if it does not."""
        if self._clock.since(self._answered_s) > self._suspect_after_s:
            return "does not answer"
        if self._clock.since(self._progressed_s) > self._stall_s:
            return "writes no WAL"
        return _NO_CONNECTION if self._clock.since(self._accepted_s) > self._stall_s else ""

    def silence_s(self) -> float:
        """Return the time since the primary has last shown every sign of life."""
        return self._clock.since(min(self._answered_s, self._progressed_s, self._accepted_s))

    def _poll(self) -> None:
        flushed = ""
        with Session(self._login, self._stall_s) as session:
            while not self._is_closed.is_set():
                try:
                    [[system_id, timeline, lsn, _database]] = self._identify(session)
                    if int(system_id) == self._system_id:
                        self._answered_s = self._clock.now_s
                        if int(timeline) == self.epoch and lsn != flushed:
                            flushed, self._progressed_s = lsn, self._clock.now_s
                            self._read_history(session)
                except SqlFailed as error:
                    if error.state:  # for example, it is still in its recovery
                        self._answered_s = self._clock.now_s
                    elif self._is_excused(error):
                        self._answered_s = self._progressed_s = self._clock.now_s
                is_eager = self.history is None and self._clock.since(self._began_s) < _EAGER_S
                self._is_closed.wait(_EAGER_POLL_S if is_eager else _POLL_S)

    def _identify(self, session: Session) -> list[list[str]]:
        host = self._login.address.host
        if not known_addresses(host) and not current_addresses(host):  # a wait for it would look like a silence
            raise SqlFailed(f"no address of {host} is known") from socket.gaierror()
        return session.rows("IDENTIFY_SYSTEM")

    def _read_history(self, session: Session) -> None:
        if self.history is None:
            [[_name, text]] = session.rows(f"TIMELINE_HISTORY {self.epoch}")
            self.history = History.parse(self.epoch, text)
            self._on_history.set()

    def _connect_again(self) -> None:
        """A frozen postmaster accepts no connection, while its children go on."""
        while not self._is_closed.wait(min(_NEW_CONNECTION_INTERVAL_S, self._stall_s / 3)):
            with Session(self._login, self._stall_s) as session:
                try:
                    self._identify(session)
                    session.rows(_LARGE_ANSWER)
                except SqlFailed as error:
                    if not error.state:
                        if self._is_excused(error):
                            self._accepted_s = self._clock.now_s
                        continue
                    if not error.is_passing and self._accepts_connection(self._own_login.address):
                        continue
            # An answer on this connection also counts, because the other one may hang after a partition.
            self._accepted_s = self._answered_s = self._clock.now_s
            self.own_trouble = ""

    def _try_others(self) -> None:
        """The primary is tried last, so that a firewall that opens again causes no failover."""
        while not self._is_closed.wait(self._stall_s / 10):
            record, is_late = self._record, self._clock.since(self._accepted_s) > self._stall_s / 2
            servers = [
                parse_address(entry.server, "the address of a server")
                for node, entry in record.nodes.items()
                if node in record.all_members and node not in (self._node, record.primary)
            ]
            reaches_other = is_late and any(map(self._accepts_connection, servers))
            self._reaches_only_others = reaches_other and not self._accepts_connection(self._login.address)

    def _accepts_connection(self, server: Address) -> bool:
        with Session(replace(self._login, address=server), self._suspect_after_s) as session:
            try:
                session.rows(_LARGE_ANSWER)
            except SqlFailed as error:
                return bool(error.state) and error.is_passing
        return True

    def _is_excused(self, error: SqlFailed) -> bool:
        """Return whether a question without an answer says nothing about the primary."""
        is_own = self._is_own(error.__cause__)
        self.own_trouble = str(error) if is_own else ""
        return is_own and self._is_linked()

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


class Watches:
    """Keeps a watch on the primary of each epoch. Only the main thread changes it.

    The silence that a node sees while it is cut off may be its own. So it suspects no primary then, and begins a new
    watch when it returns. Otherwise two members that return together would depose a primary that works.
    """

    def __init__(self, begin: Callable[[Record], Watch]) -> None:
        # None while the record names no primary.
        self.current: Watch | None = None
        self._begin = begin
        self._is_cut_off = False
        self._tls: ssl.SSLContext | None = None

    def follow(self, record: Record, *, is_cut_off: bool, tls: ssl.SSLContext | None = None) -> None:
        """Handle a view. A watch with a former `tls` would distrust the certificates of a new authority."""
        has_returned, self._is_cut_off = self._is_cut_off and not is_cut_off, is_cut_off
        has_new_tls, self._tls = tls is not self._tls, tls
        if self.current is not None and (self.current.epoch != record.epoch or has_returned or has_new_tls):
            self.current.close()
            self.current = None
        if self.current is None and record.primary:
            self.current = self._begin(record)
        if self.current is not None:
            self.current.note_record(record)

    def suspects_primary(self) -> bool:
        """Return whether this node has evidence against the primary."""
        return self.current is not None and self.current.needs_failover() and not self._is_cut_off
