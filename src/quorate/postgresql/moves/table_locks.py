"""The locks behind which an application's sessions queue, and how a move gets them without stopping the site.

An attempt waits only briefly. After one that has failed, the move waits outside the queue until the holders have
ended, so a long transaction costs the others one short wait. If new holders have come meanwhile, the table is never
free, and the next attempt waits twice as long, up to the allowed pause.
"""

import time
from collections.abc import Sequence
from typing import Final

from quorate.kernel.errors import Refused
from quorate.postgresql.imports.copy import listed
from quorate.postgresql.moves.link import LOCK_NOT_AVAILABLE, Link
from quorate.postgresql.session import SqlFailed, quoted_text

PAUSE_S_MAX: Final = 5.0
"""The longest time for which a move stops writers, unless the user allows another."""
PATIENCE_S: Final = 60.0
"""How long the attempts at one table are repeated."""
CONFLICTS: Final = (LOCK_NOT_AVAILABLE, "40P01")
"""The errors of an attempt that has waited in vain, or for a deadlock."""

_FIRST_WAIT_S: Final = 0.2
_REST_S: Final = 0.5
# Autovacuum is left out, because it gives way. A login sees the role of any session, and a prepared one has none.
_HOLDERS: Final = """SELECT DISTINCT virtualtransaction, coalesce('the process ' || pid || ' of ' || usename,
  'a prepared transaction') FROM pg_locks LEFT JOIN pg_stat_activity USING (pid)
WHERE granted AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
  AND relation = ANY (ARRAY[{tables}]::regclass[]) AND (pid IS NULL OR usename IS NOT NULL)
  AND ({stops_readers} OR mode NOT IN ('AccessShareLock', 'RowShareLock'))"""


class TableLock:
    """The attempts at some tables, which are given by their names in SQL."""

    def __init__(self, link: Link, tables: Sequence[str], pause_s_max: float, *, stops_readers: bool = False) -> None:
        self._link, self._tables, self._pause_s_max = link, tables, pause_s_max
        self._query = _HOLDERS.format(tables=", ".join(map(quoted_text, tables)), stops_readers=stops_readers)
        self._wait_s = min(_FIRST_WAIT_S, pause_s_max)
        # The transactions that have made the last attempt fail.
        self._awaited: set[str] = set()

    def statements(self) -> list[str]:
        """Return those that precede the lock.

        The first lock stops no reader or writer. Its wait displaces autovacuum, which gives way after a second.
        """
        tables = ", ".join(f"ONLY {table}" for table in self._tables)
        return [
            f"LOCK {tables} IN SHARE UPDATE EXCLUSIVE MODE",
            f"SET LOCAL lock_timeout = {round(self._wait_s * 1000)}",
        ]

    def note_failure(self) -> None:
        """Call it after an attempt has met one of `CONFLICTS`."""
        self._awaited = set(self._holders())

    def is_worth_trying(self) -> bool:
        """Return whether the holders of the last attempt have ended."""
        if not self._awaited:
            return True
        if self._awaited & (holders := self._holders()).keys():
            return False
        self._awaited = set()
        if holders:
            self._wait_s = min(2 * self._wait_s, self._pause_s_max)
        return True

    def run(self, what: str, *statements: str) -> None:
        """Run some statements that need the lock, as one transaction. Raise Refused if it stays out of reach."""
        deadline = time.monotonic() + PATIENCE_S
        while time.monotonic() < deadline:
            try:
                if self.is_worth_trying():
                    self._link.run(*self.statements(), *statements)
                    return
            except SqlFailed as cause:
                if cause.state not in CONFLICTS:
                    raise
                self.note_failure()
            time.sleep(_REST_S)
        raise self.refusal(what, PATIENCE_S)

    def refusal(self, what: str, waited_s: float) -> Refused:
        """Return the error of a command that gives up."""
        holders = listed(sorted(self._holders().values())) or "no session"
        return Refused(
            f"other transactions in {self._link.place.title} have kept {what} locked for {waited_s:,.0f} s; now "
            f"{holders} holds a lock. Repeat the command when they have ended. If transactions of more than "
            f"{self._pause_s_max:g} s overlap all the time, give a longer --pause-limit"
        )

    def _holders(self) -> dict[str, str]:
        return {transaction: name for transaction, name in self._link.rows(self._query)}  # noqa: C416
