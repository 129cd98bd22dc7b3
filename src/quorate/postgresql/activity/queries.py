"""The limits of all statements that read the activity of a server."""

from typing import Final, TypeVar

import msgspec

from quorate.postgresql.session import Session

T = TypeVar("T")

SILENCE_S: Final = 5.0
"""The timeout of their sessions."""
# They lock only the catalogs, and give up rather than queue behind a VACUUM FULL of one. Without the last setting, the
# server would first copy the counters of each table into the memory of the session.
LIMITS: Final = """SET lock_timeout = '10ms'; SET statement_timeout = '3s'; SET jit = off;
SET max_parallel_workers_per_gather = 0; SET log_statement = none; SET stats_fetch_consistency = none;"""


def read_json(session: Session, query: str, kind: type[T]) -> T:
    """Return the one value of a query. Python parses no rows, so it needs little time. Raise SqlFailed."""
    return msgspec.json.decode(session.value(f"{LIMITS} {query}"), type=kind)
