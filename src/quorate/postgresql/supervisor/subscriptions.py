"""Makes the logical subscriptions of a primary wait for the standbys.

A subscription ignores the server's `synchronous_commit`, and its own is `off` by default. It then confirms rows to its
publisher once they are on this disk, and never gets them again after a failover. With `on`, its worker confirms a
commit only after the wait for the standbys. A running worker reads the change between two transactions.

A worker that starts confirms all that this copy has applied. After a promotion, a majority may lack the last of that,
so no worker may start until the epoch serves. PostgreSQL has no setting for this that a reload changes. But each worker
first loads the library `libpqwalreceiver` by its bare name, which nothing else on a primary does. So for that time, an
empty file of that name comes first in `dynamic_library_path`. The worker fails, and its launcher tries again.

Source: "CREATE SUBSCRIPTION" in the manual of PostgreSQL, and `maybe_reread_subscription` in its worker.c.
"""

import contextlib
import logging
from dataclasses import replace
from typing import Final

from quorate.postgresql.health import limits
from quorate.postgresql.moves.stream import INWARD
from quorate.postgresql.session import Session, SqlFailed, quoted_name
from quorate.postgresql.supervisor.instance import Instance

log = logging.getLogger("quorate.postgresql")

WEAK_COMMIT: Final = "(off|false|no|0|local|remote_write)"
"""A pattern for the values of `synchronous_commit` with which a failover can lose a commit."""

IS_WEAK: Final = f"lower(subsynccommit) ~ '^{WEAK_COMMIT}$' AND NOT subname ^@ '{INWARD}'"
"""A condition on a subscription. A move chooses for its own, and compares the rows after a failover."""

_WEAK_SUBSCRIPTIONS: Final = f"""SELECT datname, subname FROM pg_subscription JOIN pg_database d ON d.oid = subdbid
WHERE {IS_WEAK} AND datallowconn AND datconnlimit <> -2"""
# The supervisor waits for no lock and no standby. If a failover loses this commit, the next primary repeats it.
_CHANGE: Final = """SET synchronous_commit = local; SET lock_timeout = '100ms';
ALTER SUBSCRIPTION {} SET (synchronous_commit = on)"""
# PostgreSQL's own values; ours are short for the sake of the standbys. With those, a worker that keeps failing would
# log in twenty times a second. And a worker would never pass a large transaction of which its publisher sends nothing,
# because a publisher is then silent for up to 30 s.
_WORKER_TIMES: Final = {"wal_retrieve_retry_interval": "5s", "wal_receiver_timeout": "60s"}
# The error of a worker names it.
_BARRING_FOLDER: Final = "subscriptions-wait-for-a-majority"


def bar_subscriptions(instance: Instance) -> None:
    """Before a promotion, keep their workers from starting."""
    folder, setup = instance.home.path / _BARRING_FOLDER, instance.settings.loaded
    if not (library := folder / "libpqwalreceiver").exists():
        instance.home.make_folder(folder)
        instance.home.write(library, "")
    usual = (setup.cluster_settings | setup.settings).get("dynamic_library_path") or "$libdir"
    if ":" not in str(folder):  # the setting has no escape for its separator
        instance.settings.change_streams({"dynamic_library_path": f"{folder}:{usual}"})


def admit_subscriptions(instance: Instance) -> None:
    """Allow their workers to start, once a majority has the WAL from before the promotion."""
    given = instance.settings.loaded.cluster_settings | instance.settings.loaded.settings
    instance.settings.change_streams({name: value for name, value in _WORKER_TIMES.items() if name not in given})


def make_subscriptions_synchronous(sql: Session) -> None:
    """Change those that can be changed now. `quorate status` names the others."""
    for database, name in sql.rows(_WEAK_SUBSCRIPTIONS):
        with (
            contextlib.suppress(SqlFailed),
            Session(replace(sql.login, database=database), limits.SUBSCRIPTION_S) as session,
        ):
            session.rows(_CHANGE.format(quoted_name(name)))
            log.warning("the subscription %s of %s now has synchronous_commit=on, which failovers need", name, database)
