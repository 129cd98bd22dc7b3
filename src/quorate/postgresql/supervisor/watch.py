"""Watches the primary of one epoch over the network. Every member does, also the primary's own node.

A working primary answers, and its WAL grows, because its supervisor and its port commit several times a second. Both
are asked of the server itself. So neither the state of this node's standby nor that of Raft can cause a suspicion.
"""

import threading
from typing import Final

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


class Watch:
    """Runs from its creation until `close`.

    Args:
        login: a replication login at the primary.
        suspect_after_s: the longest silence of a working primary.
        on_history: is set when `history` is known.
    """

    def __init__(
        self, record: Record, login: Login, clock: AwakeClock, suspect_after_s: float, on_history: threading.Event
    ) -> None:
        self.epoch = record.epoch
        # Set once the primary has been promoted.
        self.history: History | None = None
        self._system_id, self._login, self._clock = record.system_id, login, clock
        self._suspect_after_s, self._stall_s = suspect_after_s, _STALL_FACTOR * suspect_after_s
        self._on_history = on_history
        self._began_s = self._answered_s = self._progressed_s = self._accepted_s = clock.now_s
        self._beat = record.beat
        self._is_closed = threading.Event()
        for work in (self._poll, self._connect_again):
            threading.Thread(target=work, name="watch", daemon=True).start()

    def close(self) -> None:
        """End the threads, without waiting for them."""
        self._is_closed.set()

    def note_beat(self, beat: int) -> None:
        """Take a beat in the record for progress, which the WAL cannot show before the promotion."""
        if beat != self._beat:
            self._beat, self._progressed_s = beat, self._clock.now_s

    def suspicion(self) -> str:
        """Return why the primary seems to have failed; empty if it does not."""
        if self._clock.since(self._answered_s) > self._suspect_after_s:
            return "does not answer"
        if self._clock.since(self._progressed_s) > self._stall_s:
            return "writes no WAL"
        return "accepts no connection" if self._clock.since(self._accepted_s) > self._stall_s else ""

    def _poll(self) -> None:
        flushed = ""
        with Session(self._login, self._stall_s) as session:
            while not self._is_closed.is_set():
                try:
                    [[system_id, timeline, lsn, _database]] = session.rows("IDENTIFY_SYSTEM")
                    if int(system_id) == self._system_id:
                        self._answered_s = self._clock.now_s
                        if int(timeline) == self.epoch and lsn != flushed:
                            flushed, self._progressed_s = lsn, self._clock.now_s
                            self._read_history(session)
                except SqlFailed as error:
                    if error.state:  # for example, it is still in its recovery
                        self._answered_s = self._clock.now_s
                is_eager = self.history is None and self._clock.since(self._began_s) < _EAGER_S
                self._is_closed.wait(_EAGER_POLL_S if is_eager else _POLL_S)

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
                    session.rows("IDENTIFY_SYSTEM")
                except SqlFailed as error:
                    if not error.state:
                        continue
            # An answer on this connection also counts, because the other one may hang after a partition.
            self._accepted_s = self._answered_s = self._clock.now_s
