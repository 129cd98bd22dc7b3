"""The port's own statements. They block, so a thread runs them."""

from collections.abc import Sequence
from typing import Final

from quorate.postgresql.port.gate import Backend
from quorate.postgresql.session import Session, SqlFailed

# A commit waits for the standbys only if it has a transaction id and has written WAL. This one needs no table or lock.
_BARRIER: Final = """SET synchronous_commit = on; SET client_min_messages = warning;
SELECT pg_logical_emit_message(true, 'quorate', '')"""
_LOOK: Final = """SELECT pid, state, extract(epoch FROM query_start), wait_event = 'ClientRead', backend_xid IS NOT NULL
FROM pg_stat_activity WHERE pid IN ({})"""


def look_and_commit(session: Session, pids: Sequence[int]) -> dict[int, Backend]:
    """Look at some backends, then commit a barrier. Return the backends that exist. Raise SqlFailed."""
    rows = session.rows(_LOOK.format(", ".join(map(str, pids)))) if pids else []
    session.rows(_BARRIER)
    if session.has_skipped_standbys:  # a script that cancels all slow statements also meets this one
        raise SqlFailed("its wait for the standbys was cancelled")
    return {
        int(pid): Backend(state, start, is_waiting_for_client=is_waiting == "t", has_written=has_id == "t")
        for pid, state, start, is_waiting, has_id in rows
    }
