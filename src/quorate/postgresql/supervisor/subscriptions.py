"""Makes the logical subscriptions of a primary wait for the standbys.

A subscription ignores the server's `synchronous_commit`, and its own is `off` by default. It then confirms rows to its
publisher once they are on this disk, and never gets them again after a failover. With `on`, its worker confirms a
commit only after the wait for the standbys. A running worker reads the change between two transactions.

Source: "CREATE SUBSCRIPTION" in the manual of PostgreSQL, and `maybe_reread_subscription` in its worker.c.
"""

import contextlib
import logging
from dataclasses import replace
from typing import Final

from quorate.postgresql.session import Session, SqlFailed, quoted_name

log = logging.getLogger("quorate.postgresql")

WEAK_COMMIT: Final = "(off|false|no|0|local|remote_write)"
"""A pattern for the values of `synchronous_commit` with which a failover can lose a commit."""

_WEAK_SUBSCRIPTIONS: Final = f"""SELECT datname, subname FROM pg_subscription JOIN pg_database d ON d.oid = subdbid
WHERE lower(subsynccommit) ~ '^{WEAK_COMMIT}$' AND datallowconn AND datconnlimit <> -2"""
# The supervisor waits for no lock and no standby. If a failover loses this commit, the next primary repeats it.
_CHANGE: Final = """SET synchronous_commit = local; SET lock_timeout = '100ms';
ALTER SUBSCRIPTION {} SET (synchronous_commit = on)"""
_TIMEOUT_S: Final = 1.0


def make_subscriptions_synchronous(sql: Session) -> None:
    """Change those that can be changed now. `quorate status` names the others."""
    for database, name in sql.rows(_WEAK_SUBSCRIPTIONS):
        with contextlib.suppress(SqlFailed), Session(replace(sql.login, database=database), _TIMEOUT_S) as session:
            session.rows(_CHANGE.format(quoted_name(name)))
            log.warning("the subscription %s of %s now has synchronous_commit=on, which failovers need", name, database)
