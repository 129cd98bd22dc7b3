"""The changes of one side on their way to the other: a publication, a slot and a subscription.

Both streams of a move stay connected all the time. That of the follower carries nothing, because its publication is
switched off, and so a switch needs no new connection.

Source: "Logical Replication" in the manual of PostgreSQL.
"""

import math
import time
from collections.abc import Callable, Collection, Mapping
from typing import Final

from quorate.kernel.errors import Refused
from quorate.postgresql.imports.copy import listed, size_text
from quorate.postgresql.moves.connections import keywords_text
from quorate.postgresql.moves.link import batches
from quorate.postgresql.moves.pacing import Stall, StreamState, TableCopy
from quorate.postgresql.moves.side import PUBLICATION, Relation, Side
from quorate.postgresql.moves.table_locks import TableLock
from quorate.postgresql.session import SqlFailed, quoted_text

INWARD: Final = "quorate_move_"
OUTWARD: Final = "quorate_back_"
"""With the id of a move, the names of its subscriptions and slots."""
FAILOVER_VERSION: Final = 17
"""From this version on, a slot survives a failover."""
SLOT_S: Final = 600.0
"""How long a new slot waits for the transactions that are open."""
UNLOGGED_STATEMENTS: Final = (
    "SET log_min_error_statement = panic",
    "SET log_statement = none",
    "SET log_min_duration_statement = -1",
    "SET log_min_duration_sample = -1",
    "SET log_transaction_sample_rate = 0",
    "SET track_activities = off",
    "SET pg_stat_statements.track = none",
)
"""A superuser's session then leaves the text of no statement behind, and so no password."""

# Each table of a transaction needs an entry in the server's table of locks.
_TABLES_PER_STATEMENT: Final = 100
_PROGRESS_S: Final = 5.0
CURRENT_S: Final = 1.0
"""A stream is behind if it takes longer to drain."""
_FAR_BEHIND_BYTES: Final = 128 << 20
_RELEASE_S: Final = 30.0
_OWN: Final = "subname = '{0}' AND subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())"
# Its worker sets this when it begins to apply a message, or gets a keepalive. It has then applied all earlier commits.
_RECEIVED: Final = "SELECT max(received_lsn) FROM pg_stat_subscription WHERE subname = '{0}' AND relid IS NULL"
_SUBSCRIPTION: Final = f"""SELECT s.oid::bigint, subenabled, coalesce(obj_description(s.oid, 'pg_subscription'), ''),
  count(srrelid), count(*) FILTER (WHERE srsubstate = 'r'), subsynccommit <> 'off', ({_RECEIVED}) IS NOT NULL
FROM pg_subscription s LEFT JOIN pg_subscription_rel ON srsubid = s.oid WHERE {_OWN}
GROUP BY s.oid, subenabled, subsynccommit"""
# The columns for the errors of a first copy differ between the versions.
_ERROR_COUNT: Final = """SELECT sum(value::bigint)::bigint FROM pg_stat_subscription_stats s, json_each_text(to_json(s))
WHERE subname = '{}' AND key LIKE '%error_count'"""
_COPIES: Final = """SELECT relid::bigint, pid, tuples_processed FROM pg_stat_progress_copy
JOIN pg_stat_subscription USING (pid, relid) WHERE subname = '{}' ORDER BY 1"""
_SUBSCRIBED: Final = f"""SELECT nspname, relname FROM pg_subscription s JOIN pg_subscription_rel ON srsubid = s.oid
JOIN pg_class c ON c.oid = srrelid JOIN pg_namespace n ON n.oid = relnamespace WHERE {_OWN}"""
_PUBLISHED: Final = f"""SELECT nspname, relname FROM pg_publication p JOIN pg_publication_rel ON prpubid = p.oid
JOIN pg_class c ON c.oid = prrelid JOIN pg_namespace n ON n.oid = relnamespace WHERE pubname = '{PUBLICATION}'"""
_SLOTS: Final = """SELECT slot_name, wal_status = 'lost' OR to_json(s) ->> 'invalidation_reason' IS NOT NULL,
  coalesce(pg_current_wal_lsn() - restart_lsn, 0)::bigint,
  coalesce(pg_current_wal_lsn() - confirmed_flush_lsn, 0)::bigint, confirmed_flush_lsn
FROM pg_replication_slots s WHERE database = current_database() AND (slot_name = '{}' OR slot_name ^@ '{}')"""
# This commit also flushes earlier asynchronous ones. Unlike a logical message, it reaches no other consumer.
_MARK: Final = "SELECT pg_current_wal_insert_lsn() FROM setval('quorate_move.marks', 1)"
_END_OF_LOG: Final = """SELECT encode(pg_read_binary_file('../postgresql.log',
  greatest(0, (pg_stat_file('../postgresql.log', true)).size - 262144), 262144, true), 'hex')"""


class Stream:
    """One direction. Only the stream towards the cluster has a limit of its own; the cluster limits all its slots."""

    def __init__(
        self, name: str, publisher: Side, subscriber: Side, *, wal_bytes_max: Callable[[], int] | None = None
    ) -> None:
        self.name, self.publisher, self.subscriber = name, publisher, subscriber
        self._wal_bytes_max = wal_bytes_max
        self._has_warned = False

    # -- looking --------

    def state(self) -> StreamState:
        """Ask both sides."""
        oid, *values = next(iter(self.subscriber.link.rows(_SUBSCRIPTION.format(self.name))), [0])
        state = StreamState(True, *values) if oid else StreamState()  # noqa: FBT003
        slots = self.publisher.link.rows(_SLOTS.format(self.name, f"pg_{oid}_sync_"))
        for name, is_invalid, kept_bytes, lag_bytes, confirmed_lsn in slots:
            state = state._replace(kept_bytes=max(state.kept_bytes, kept_bytes))
            if name == self.name:
                state = state._replace(
                    has_slot=not is_invalid, confirmed_lsn=confirmed_lsn, lag_bytes=max(0, lag_bytes)
                )
        if oid and self.subscriber.link.version >= 15:
            state = state._replace(error_count=self.subscriber.link.value(_ERROR_COUNT.format(self.name)) or 0)
        if state.is_copying:
            copies = self.subscriber.link.rows(_COPIES.format(self.name))
            state = state._replace(copies=tuple(TableCopy(*row) for row in copies))
        return state

    def guarded_state(self) -> StreamState:
        """Return the state, but first give up if the publisher keeps too much WAL. This needs no lock."""
        state = self.state()
        if self._wal_bytes_max is None or state.kept_bytes <= self._wal_bytes_max():
            return state
        failure = (
            f"it was given up, because {self.publisher.title} kept {size_text(state.kept_bytes)} of WAL for it, and "
            f"the limit is {size_text(self._wal_bytes_max())}"
        )
        if state.exists:
            self.subscriber.link.run(
                f"ALTER SUBSCRIPTION {self.name} DISABLE",
                f"COMMENT ON SUBSCRIPTION {self.name} IS {quoted_text(failure)}",
            )
        self.drop_slots()
        return self.state()

    def wal_warning(self, state: StreamState) -> str:
        """Return how to raise the limit, once half of it is used; otherwise nothing."""
        if self._wal_bytes_max is None or state.kept_bytes <= self._wal_bytes_max() // 2:
            return ""
        return (
            f"{self.publisher.title} keeps {size_text(state.kept_bytes)} of WAL, and the move gives up at "
            f"{size_text(self._wal_bytes_max())}. If its disk has room, interrupt any command of the move, and repeat "
            "`quorate postgresql import --live` with a higher --wal-limit; a large table goes on being copied"
        )

    def loss(self, state: StreamState) -> str:
        """Return why a lost stream is lost."""
        reason = state.failure or f"{self.publisher.title} has lost its slot {self.name}, as in a failover"
        return f"{self.subscriber.title} no longer follows: {reason}"

    def trouble(self) -> str:
        """Return what is known about the last error of its workers, as a sentence."""
        if not self.name.startswith(INWARD):
            return f"The log of {self.subscriber.title} has the errors of the subscription {self.name}"
        text = bytes.fromhex(self.subscriber.link.value(_END_OF_LOG) or "").decode(errors="replace")
        # By default, a line begins with the time and the process id in brackets.
        lines = [(line.partition("[")[2].partition("]")[0], line) for line in text.splitlines()]
        workers = {pid for pid, line in lines if f'subscription "{self.name}"' in line}
        errors = [line.partition("ERROR:")[2].strip() for pid, line in lines if pid in workers and "ERROR:" in line]
        return f"The last error of the subscription was: {errors[-1]}" if errors else "See `quorate postgresql logs`"

    def published(self) -> set[Relation]:
        """Return the tables of its publication."""
        return {Relation(*row) for row in self.publisher.link.rows(_PUBLISHED)}

    def subscribed(self) -> set[Relation]:
        """Return the tables whose changes it applies."""
        return {Relation(*row) for row in self.subscriber.link.rows(_SUBSCRIBED.format(self.name))}

    # -- waiting --------

    def has_drained(self, timeout_s: float) -> bool:
        """Return whether the subscriber has applied all commits so far, within some time."""
        return self.has_passed(self.mark(), timeout_s)

    def make_durable(self) -> None:
        """Commit on the subscriber. All that it has applied then survives its failover."""
        self.subscriber.link.run(_MARK)

    def mark(self) -> str:
        """Return a position behind all commits so far."""
        return self.publisher.link.run(_MARK)

    def has_passed(self, mark: str, timeout_s: float) -> bool:
        """Return whether the subscriber reaches a position within some time."""
        began_s = time.monotonic()
        while not self.subscriber.link.value(f"SELECT ({_RECEIVED.format(self.name)}) >= '{mark}'"):
            if (waited_s := time.monotonic() - began_s) > timeout_s:
                return False
            time.sleep(min(0.2, max(0.002, waited_s / 20)))
        return True

    def catch_up(self, report: Callable[[str], None]) -> None:
        """Wait until all tables are copied and the stream is current. Raise Refused if it is lost or stuck."""
        reported_s, stall = time.monotonic(), Stall()
        while True:
            state = self.guarded_state()
            if state.is_lost:
                raise Refused(self.loss(state))
            if not self._has_warned and (warning := self.wal_warning(state)):
                self._has_warned = True
                report(f"warning: {warning}")
            if not state.is_enabled or stall.is_stuck(state, time.monotonic()):
                raise Refused(
                    f"{self.subscriber.title} does not catch up with {self.publisher.title}. {self.trouble()}"
                )
            if state.is_copying:
                time.sleep(0.5)
            elif self.has_drained(CURRENT_S):
                return
            if state.is_connected and state.is_synchronous:
                self.set_synchronous(is_synchronous=False)
            if time.monotonic() - reported_s > _PROGRESS_S:
                reported_s = time.monotonic()
                report(f"  {progress_text(state)}")

    def pace_without_locks(self, state: StreamState) -> None:
        """Stop the waiting of one that is far behind. A command may hold the locks for hours without looking at it.

        Two changes of a subscription at the same time fail. But a command that looks has made this one much earlier.
        """
        if state.is_synchronous and state.lag_bytes > _FAR_BEHIND_BYTES:
            self.set_synchronous(is_synchronous=False)

    def set_synchronous(self, *, is_synchronous: bool) -> None:
        """Set whether its commits wait for the follower's standbys, from its next transaction on."""
        value = "on" if is_synchronous else "off"
        self.subscriber.link.run(f"ALTER SUBSCRIPTION {self.name} SET (synchronous_commit = {value})")

    # -- changing --------

    def subscription_statement(self, login: Mapping[str, str], *options: str) -> str:
        """Return the one that creates the subscription."""
        options = ("synchronous_commit = on", "streaming = off", *options)
        return (
            f"CREATE SUBSCRIPTION {self.name} CONNECTION {quoted_text(keywords_text(login))} "
            f"PUBLICATION {PUBLICATION} WITH ({', '.join(options)})"
        )

    def change_login(self, login: Mapping[str, str]) -> None:
        """Give the subscription another address or password."""
        self.subscriber.link.run(f"ALTER SUBSCRIPTION {self.name} CONNECTION {quoted_text(keywords_text(login))}")

    def start(self, *, survives_failover: bool = False) -> None:
        """Create the slot, and enable the subscription. It gets the changes from now on."""
        self.drop_slots()
        arguments = f"'{self.name}', 'pgoutput'" + (", false, false, true" if survives_failover else "")
        # This waits for the transactions that are writing, in any database. It stops none.
        self.publisher.link.run(
            f"SET LOCAL lock_timeout = '{SLOT_S:.0f}s'",
            f"SELECT pg_create_logical_replication_slot({arguments})",
            timeout_s=2 * SLOT_S,
        )
        self.enable()

    def enable(self) -> None:
        """Start its workers."""
        altered = f"SUBSCRIPTION {self.name}"
        self.subscriber.link.run(f"ALTER {altered} ENABLE", f"COMMENT ON {altered} IS NULL")

    def disable(self) -> None:
        """Stop its workers. The slot goes on keeping WAL."""
        self.subscriber.link.run(f"ALTER SUBSCRIPTION {self.name} DISABLE")

    def publish(self, tables: Collection[Relation], action: str = "ADD") -> None:
        """Add tables to the publication, or DROP them. Its locks stop no reader and no writer."""
        for batch in batches(sorted(tables), _TABLES_PER_STATEMENT):
            statement = f"ALTER PUBLICATION {PUBLICATION} {action} TABLE " + ", ".join(f"ONLY {t.sql}" for t in batch)
            lock = TableLock(self.publisher.link, [table.sql for table in batch], self.publisher.pause_s_max)
            lock.run(f"one of {listed([str(table) for table in batch])}", statement)

    def follow_publication(self, *, copies: bool) -> None:
        """Make the subscription apply the changes of exactly the published tables, and perhaps copy the new ones."""
        published, subscribed = self.published(), self.subscribed()
        if published == subscribed:
            return
        if copies:
            self.empty(published - subscribed)
        refresh = f"ALTER SUBSCRIPTION {self.name} REFRESH PUBLICATION WITH (copy_data = {str(copies).lower()})"
        self.subscriber.link.run(refresh, timeout_s=SLOT_S)

    def empty(self, tables: Collection[Relation]) -> None:
        """Delete the subscriber's rows."""
        link = self.subscriber.owner
        for batch in batches(sorted(tables), _TABLES_PER_STATEMENT):
            query = " UNION ALL ".join(f"SELECT EXISTS (SELECT FROM ONLY {t.sql})" for t in batch)
            has_rows = link.rows(query, timeout_s=math.inf)  # it reads all rows that an earlier attempt has deleted
            for table in [table for table, (is_filled,) in zip(batch, has_rows, strict=True) if is_filled]:
                link.run(*self.emptying_statements(), f"DELETE FROM ONLY {table.sql}", timeout_s=math.inf)

    def emptying_statements(self) -> list[str]:
        """Return those after which neither the fence nor foreign keys apply. Raise Refused if the login may not."""
        link, statement = self.subscriber.owner, "SET LOCAL session_replication_role = replica"
        if link.value("SELECT current_setting('session_replication_role') = 'replica'"):
            return []
        try:
            link.run("BEGIN", statement, "ROLLBACK")
        except SqlFailed as cause:
            link.run("ROLLBACK")
            raise Refused(
                f"a table must be emptied before it is copied again ({cause}). Give the login that right, with "
                "GRANT SET ON PARAMETER session_replication_role"
            ) from None
        return [statement]

    def drop_slots(self) -> None:
        """Drop its slot, and those of unfinished copies."""
        drop_slots(self.publisher, self.name, subscription_oid(self.subscriber, self.name))


def drop_slots(publisher: Side, name: str, oid: int | None) -> None:
    """Drop the slots of a stream, also while they are in use. Those of copies are named by the subscription's OID."""
    deadline, link = time.monotonic() + _RELEASE_S, publisher.link
    while slots := link.column(_SLOTS.format(name, f"pg_{oid or 0}_sync_")):
        try:
            slot = quoted_text(slots[0])
            link.run(
                f"SELECT pg_terminate_backend(active_pid, 2000) FROM pg_replication_slots WHERE slot_name = {slot}"
            )
            link.run(f"SELECT pg_drop_replication_slot({slot})")
        except SqlFailed as cause:
            if not cause.state or time.monotonic() > deadline:
                raise
            time.sleep(0.1)


def subscription_oid(subscriber: Side, name: str) -> int | None:
    """Return None if a side does not have the subscription."""
    oid: int | None = subscriber.link.value(f"SELECT oid::bigint FROM pg_subscription WHERE {_OWN.format(name)}")
    return oid


def incomplete_tables(subscriber: Side, name: str) -> list[Relation]:
    """Return those that a subscription has not copied yet."""
    copied = {Relation(*row) for row in subscriber.link.rows(f"{_SUBSCRIBED.format(name)} AND srsubstate = 'r'")}
    return [table for table in subscriber.streamed_tables() if table not in copied]


def is_streaming(subscriber: Side, name: str) -> bool:
    """Return whether the publisher has just sent something. A worker that is still connecting has no position."""
    is_recent = "last_msg_receipt_time > now() - interval '10 s'"
    return subscriber.link.value(f"{_RECEIVED.format(name)} AND {is_recent}") is not None


def unsubscribe_statements(name: str) -> list[str]:
    """Return those that drop a subscription without its publisher."""
    altered = f"ALTER SUBSCRIPTION {name}"
    return [f"{altered} DISABLE", f"{altered} SET (slot_name = NONE)", f"DROP SUBSCRIPTION {name}"]


def progress_text(state: StreamState) -> str:
    """Return how far a stream is."""
    row_count = sum(copy.row_count for copy in state.copies)
    copied = f"{state.copied_count:,} of {state.table_count:,} tables and {row_count:,} further rows copied, "
    lag = f"{size_text(state.lag_bytes)} behind, {size_text(state.kept_bytes)} of WAL kept"
    return (copied if state.is_copying else "") + lag
