"""The port's own statements for the gate: barriers and looks. They block, so a thread runs them."""

from collections.abc import Collection
from typing import Final, NamedTuple

from quorate.postgresql.port.gate import Backend, Sight
from quorate.postgresql.positions import parse_lsn
from quorate.postgresql.session import Session, SqlFailed

# A commit waits for the standbys only if it has a transaction id and has written WAL. This one needs no table or lock.
_BARRIER: Final = """SET synchronous_commit = on; SET client_min_messages = warning;
SELECT pg_logical_emit_message(true, 'quorate', '')"""
_BACKENDS: Final = """SELECT pid, state, extract(epoch FROM query_start), wait_event, backend_xid IS NOT NULL
FROM pg_stat_activity WHERE pid IN ({})"""
_OWNERS: Final = "SELECT backend_xid, pid FROM pg_stat_activity WHERE backend_xid IS NOT NULL"
# The virtual id of a transaction is cleared under the lock that makes its commit visible (ProcArrayEndTransaction).
_STAGES: Final = """SELECT pid, coalesce(virtualtransaction, CASE state WHEN 'idle' THEN state_change::text END, '')
FROM pg_stat_activity LEFT JOIN (SELECT pid, virtualtransaction FROM pg_locks WHERE virtualxid = virtualtransaction) own
USING (pid) WHERE pid IN ({})"""
_SNAPSHOT: Final = "SELECT pg_current_snapshot(), current_setting('max_prepared_transactions')"
_COMMITTED: Final = """SELECT id FROM unnest('{{{}}}'::xid8[]) AS id
WHERE pg_xact_status(id) IS DISTINCT FROM 'aborted'"""
_NEW_ID_COUNT_MAX: Final = 1_000
# `pg_stat_activity` has only the lower half of an id.
_ID_MODULUS: Final = 1 << 32


def look_and_commit(session: Session, pids: Collection[int]) -> tuple[dict[int, Backend], int]:
    """Read some backends, then commit a barrier. Return those that exist, and its position. Raise SqlFailed."""
    backends = _backends(session, pids)
    position = session.value(_BARRIER)
    if session.has_skipped_standbys:  # a script that cancels all slow statements also meets this one
        raise SqlFailed("its wait for the standbys was cancelled")
    return backends, parse_lsn(position)


class _Transactions(NamedTuple):
    """A snapshot. A commit that waits for the standbys is still running in it."""

    # No transaction with this id or a higher one has ended.
    end: int
    running: frozenset[int]
    # The backend of each transaction that had an id shortly before.
    owners: dict[int, int]


class Looks:
    """A series of looks at one server.

    A commit has become visible between two looks if its transaction has ended in the second snapshot but not in the
    first, and was not aborted. Its backend is known if it had its id at the first look.
    """

    def __init__(self) -> None:
        self._former: _Transactions | None = None

    def look(self, session: Session, pids: Collection[int]) -> Sight:
        """Look at some backends, and then at the transactions. Raise SqlFailed."""
        former, self._former = self._former, None  # after a failure, the server may be another one
        backends = _backends(session, pids)
        owners = {int(xid): int(pid) for xid, pid in session.rows(_OWNERS)}
        [(snapshot, prepared_count_max)] = session.rows(_SNAPSHOT)
        _oldest, end, running = snapshot.split(":")
        present = _Transactions(int(end), frozenset(int(xid) for xid in running.split(",") if xid), owners)
        # PREPARE TRANSACTION also waits for the standbys, but its transaction goes on, and any backend may end it.
        committers, has_other_commits = None, True
        if former is not None and prepared_count_max == "0":
            committers, has_other_commits = _committers(session, former, present)
        stages = session.rows(_STAGES.format(", ".join(map(str, pids)))) if pids else []
        self._former = present
        return Sight(backends, committers, has_other_commits, {int(pid): stage for pid, stage in stages})


def _committers(session: Session, former: _Transactions, present: _Transactions) -> tuple[frozenset[int], bool]:
    """Return the known backends that have committed, and whether others may have."""
    are_many = present.end > former.end + _NEW_ID_COUNT_MAX
    new = range(former.end, min(present.end, former.end + _NEW_ID_COUNT_MAX))
    ended = {*former.running, *new} - present.running
    rows = session.rows(_COMMITTED.format(",".join(map(str, ended)))) if ended else []
    committed = {int(xid) % _ID_MODULUS for (xid,) in rows}
    known = committed & former.owners.keys()
    return frozenset(former.owners[xid] for xid in known), are_many or known != committed


def _backends(session: Session, pids: Collection[int]) -> dict[int, Backend]:
    rows = session.rows(_BACKENDS.format(", ".join(map(str, pids)))) if pids else []
    return {
        int(pid): Backend(
            state,
            start,
            is_waiting_for_client=event in ("ClientRead", "ClientWrite"),
            has_written=has_id == "t",
            is_waiting_for_standbys=event == "SyncRep",
        )
        for pid, state, start, event, has_id in rows
    }
