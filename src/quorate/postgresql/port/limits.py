"""The limits of the port. docs/postgresql/port.md has the behaviour at each."""

from typing import Final, NamedTuple

from quorate.postgresql.channel import DRAIN_S, OPERATOR_SESSION_COUNT

# For the listener, the channel, the relays, the barriers and the event loop.
_OWN_FILE_COUNT: Final = 64
_NEWCOMER_COUNT_MIN: Final = 16


class Limits(NamedTuple):
    """The configuration changes only `drain_s`."""

    # Without a usable primary, new connections are held for `hold_s`, and all sessions end after `outage_s`. So do
    # those of another port that has been silent for that long.
    hold_s: float = 6.0
    outage_s: float = 20.0
    # After a drain a new primary is about to serve, and no other port leads to one sooner. So it holds them longer.
    planned_hold_s: float = 15.0
    # It replaces all three while the node is cut off, because the other ports will then lead to a primary.
    cut_off_s: float = 3.0
    # The replies of one session that wait for a barrier.
    held_reply_s: float = 15.0
    held_bytes_max: int = 256 << 10
    # The time for a login, and the part of it in which no other client can take its place.
    login_s: float = 10.0
    protected_login_s: float = 2.0
    # How long a client may keep its cancel from taking effect.
    cancel_s: float = 5.0
    # A client's machine that acknowledges nothing for this long is lost, unless the server's settings say otherwise.
    client_silence_s: float = 60.0
    # The deadline of a drain. In its last `closing_s`, it closes sessions with this silence outside a transaction.
    drain_s: float = DRAIN_S
    closing_s: float = 0.25
    drain_silence_s: float = 1.0
    # For this long after the deadline, the owner waits for the last reports of the relays.
    drain_report_s: float = 0.25
    # This long before the deadline, it also withholds the health checks of sessions that stay for their state.
    last_check_s: float = 0.5
    # Once a statement of a drain has run for this long, the ports look for cancels among the new connections.
    slow_statement_s: float = 0.25
    # Connections that are neither logged in nor forwarded.
    newcomer_count_max: int = 1_024
    # Connections for replication. Each takes a WAL sender before the server checks its password, and the standbys and
    # backups need the rest of `max_wal_senders`.
    sender_count_max: int = 10
    # The bytes of one of them that wait for a barrier. At 50 MB/s, the stream goes on during a barrier of 0.25 s.
    stream_held_bytes_max: int = 16 << 20
    # A standby that is further behind takes no new readers.
    reader_lag_s: float = 2.0
    # New readers wait this long for their standby before they go elsewhere. Meanwhile its crash would be noticed.
    reader_offer_s: float = 3.0
    # After such a crash, they are refused until it has recovered, but at most for this long.
    reader_crash_s: float = 600.0
    # A reader is closed when its request has waited this long. Within a transaction, it has more to lose.
    reader_request_s: float = 5.0
    reader_transaction_request_s: float = 60.0
    # A large result costs the primary one barrier for this many bytes.
    reader_held_bytes_max: int = 4 << 20
    # A relay that does not answer is killed after the first time if it uses no processor, or else after the second.
    relay_idle_s: float = 5.0
    relay_busy_s: float = 60.0


class Capacity(NamedTuple):
    """How many connections of each kind the port takes."""

    session_count: int
    newcomer_count: int

    @property
    def forwarded_count(self) -> int:
        """More than the primary's port keeps, which can tell sessions from newcomers and drops only the latter."""
        return self.session_count + OPERATOR_SESSION_COUNT + self.newcomer_count + _NEWCOMER_COUNT_MIN

    @property
    def file_count(self) -> int:
        """The files that this needs. A connection has two sockets, and a session may have one more for a cancel.

        Each process has this limit, because one relay may get all connections while the others are slow.
        """
        return 2 * (self.forwarded_count + self.newcomer_count) + self.session_count + _OWN_FILE_COUNT

    def within(self, file_count: int) -> "Capacity":
        """Return the capacity for a limit on open files. Newcomers are reduced first."""
        capacity = self
        while capacity.file_count > file_count and capacity.newcomer_count > _NEWCOMER_COUNT_MIN:
            capacity = capacity._replace(newcomer_count=capacity.newcomer_count - 1)
        while capacity.file_count > file_count and capacity.session_count > 1:
            capacity = capacity._replace(session_count=capacity.session_count - 1)
        return capacity
