"""Makes the application's workers hold their tasks during a switch. `services/tickets/fences.py` is their part."""

import contextlib
import functools
import time
from collections.abc import Callable, Iterator
from typing import Final

from quorate.kernel.errors import Refused
from quorate.postgresql.imports.copy import listed
from quorate.postgresql.move_locks import ANNOUNCEMENT_KEY, RUNNING_TASKS_KEY
from quorate.postgresql.moves.link import Link
from quorate.postgresql.moves.move import TICKET_SCHEMAS, Move
from quorate.postgresql.session import SqlFailed

# A worker notices the announcement within a second, and then takes its lock again and again.
_QUIET_S: Final = 2.5
_LOOK_S: Final = 0.05
# If this process freezes, the server ends the announcement this long after the pause would have ended.
_SLACK_S: Final = 120.0
_BUSY_WORKERS: Final = f"""SELECT concat_ws(' from ', 'the process ' || pid, host(client_addr))
FROM pg_locks JOIN pg_stat_activity USING (pid) WHERE locktype = 'advisory' AND datname = current_database()
  AND (classid::bigint << 32 | objid::bigint) = {RUNNING_TASKS_KEY}"""


@contextlib.contextmanager
def holding_tasks(move: Move, *, patience_s: float, pause_s_max: float) -> Iterator[Callable[[], None]]:
    """Keep all tasks from beginning during a block. Raise Refused if some that must not run twice go on for long.

    Yields:
        A function to call before the pause. It renews the hold, or raises Refused if that has ended.
    """
    writer = move.writer.link
    if not writer.rows(TICKET_SCHEMAS):
        yield lambda: None
        return
    with Link(writer.clients, writer.place) as link:
        link.run(
            f"SET idle_session_timeout = {round((pause_s_max + _SLACK_S) * 1000)}",
            f"SELECT pg_advisory_lock({ANNOUNCEMENT_KEY})",
        )
        move.report("the workers hold their tasks; waiting for those that are running")
        began_s = busy_s = time.monotonic()
        while time.monotonic() - busy_s < _QUIET_S:
            time.sleep(_LOOK_S)
            if workers := link.column(_BUSY_WORKERS):
                busy_s = time.monotonic()
            if busy_s - began_s > patience_s:
                raise Refused(
                    f"after {patience_s:,.0f} s, tasks of Celery that must not start twice are still running; the "
                    f"sessions of their workers are {listed(workers)}. Nothing was switched, and no write was stopped. "
                    "Repeat the command when they have ended, or first stop those workers gracefully"
                )
        yield functools.partial(_renew, link)


def _renew(link: Link) -> None:
    try:
        link.run("SELECT")
    except SqlFailed as cause:
        raise Refused(
            "the workers no longer hold their tasks, because the preparation has taken too long. Nothing was switched, "
            "and no write was stopped; repeat the command"
        ) from cause
