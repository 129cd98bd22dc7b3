"""`quorate postgresql sessions`: `pg_stat_activity` with the machine of each session, which only the port knows."""

from typing import Final

import msgspec
from rich.table import Column, Table
from rich.text import Text

from quorate.cli.access import KNOCK_TIMEOUT_S, Access, for_admin
from quorate.cli.console import Console
from quorate.cli.postgresql_access import current_info, node_accesses, superuser_session
from quorate.kernel.errors import Refused

_TITLES: Final = ("process", "machine", "user", "database", "state", "transaction", "blocked by", "query")
# `pg_blocking_pids` briefly stops all locking, so it is called only for a session that waits.
_SESSIONS: Final = """SELECT pid, usename, datname, state,
  floor(extract(epoch FROM clock_timestamp() - xact_start)) || ' s',
  CASE WHEN wait_event_type = 'Lock' THEN array_to_string(pg_blocking_pids(pid), ' ') END, left(query, 60)
FROM pg_stat_activity WHERE backend_type = 'client backend' AND usename <> 'quorate' AND pid <> pg_backend_pid()
ORDER BY xact_start, pid"""


@for_admin
def sessions(access: Access) -> None:
    """List the sessions with their machines, the oldest transaction first."""
    info = current_info(access)
    if not info.is_serving or (primary := node_accesses(access).get(info.primary)) is None:
        raise Refused("PostgreSQL has no primary that answers; `quorate postgresql status` says why")
    with superuser_session(access, info, "postgres") as session:
        rows = session.rows(_SESSIONS)
    answer = primary.ask(b"POSTGRESQL", b"SESSIONS", timeout=KNOCK_TIMEOUT_S)
    hosts = msgspec.json.decode(answer, type=dict[str, str])
    table = Table(*(Column(title, overflow="fold") for title in _TITLES), box=None, pad_edge=False)
    for pid, *cells in rows:
        table.add_row(*map(_printable, (pid, hosts.get(pid, "unknown"), *cells)))
    Console().print(table)


def _printable(cell: str) -> Text:
    """Applications choose these texts, so neither the terminal nor the table may interpret them."""
    return Text("".join(letter if letter.isprintable() else " " for letter in cell))
