"""Gives autovacuum its counters back after a promotion.

PostgreSQL does not replicate its counts of dead and changed rows. A new primary would vacuum a table only after it has
collected a whole threshold of dead rows again. ANALYZE estimates those rows from a sample, so the new primary runs it
on each table. Nothing waits for that, so the work yields: it is throttled, mostly rests, and gives up its lock at once.
"""

import contextlib
import logging
import threading
import time
from collections import deque
from dataclasses import replace
from typing import Final

from quorate.postgresql.health import limits
from quorate.postgresql.session import Login, Session, SqlFailed, quoted_text

log = logging.getLogger("quorate.postgresql")

# The rest after each session is this many times as long, up to `ANALYSIS_DELAY_S`.
_REST_FACTOR: Final = 4
_ATTEMPT_COUNT_MAX: Final = 3
_DATABASES: Final = """SELECT datname FROM pg_database
WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2 AND current_setting('autovacuum')::bool ORDER BY 1"""
# The busiest first. A server that has been a primary before may still have the counters of that time.
_TABLES: Final = """SELECT relid FROM pg_stat_all_tables JOIN pg_class c ON c.oid = relid
WHERE relkind IN ('r', 'm') AND relpersistence = 'p' AND relid <> 'pg_statistic'::regclass
  AND (relpages > 0 OR reltuples < 0) AND NOT relisshared
  AND NOT EXISTS (SELECT FROM pg_options_to_table(reloptions)
    WHERE CASE option_name WHEN 'autovacuum_enabled' THEN NOT option_value::bool END)
  AND (greatest(last_analyze, last_autoanalyze) > {since}) IS NOT TRUE
ORDER BY n_tup_upd + n_tup_del DESC, relpages DESC"""
# It reads at the pace of autovacuum, but sleeps 4 ms for each page that it changes. A former standby lacks most hint
# bits, and setting one writes the whole page to the WAL. Autovacuum's pace would allow 40 MB/s of that, which fills
# 1 Gbit/s with two standbys and the archive, and every commit would wait behind it. This pace allows 2 MB/s.
_PACE: Final = """SET vacuum_cost_delay = '2ms'; SET vacuum_cost_limit = 200; SET vacuum_cost_page_dirty = 400;
SET synchronous_commit = local; SET lock_timeout = '100ms'; SELECT pg_backend_pid()"""
# Once that timer has fired, version 18 reads the rest of a sample without any sleep. SET would come after its start.
_WITHOUT_TIMER: Final = "-c client_connection_check_interval=0"
# Functions in indexes may rely on the usual search path, and run with their owner's rights.
_STATEMENT: Final = """SELECT format('SET search_path = public; ANALYZE %I.%I; RESET search_path', nspname, relname)
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid = {}"""
# As for a worker of autovacuum. Otherwise a migration would wait, and all queries behind it. To drop, rename or copy a
# database, PostgreSQL locks it and then gives its sessions 5 s to end.
_YIELD: Final = """SELECT pg_cancel_backend(pid) FROM pg_stat_progress_analyze a WHERE pid = {}
AND (EXISTS (SELECT FROM pg_stat_activity
    WHERE CASE wait_event_type WHEN 'Lock' THEN a.pid = ANY (pg_blocking_pids(pid)) END)
  OR EXISTS (SELECT FROM pg_locks
    WHERE (classid, objid) = ('pg_database'::regclass, a.datid) AND mode IN ('ShareLock', 'AccessExclusiveLock')))"""
# A lock was not free, or the statement was cancelled.
_STATES_OF_YIELDING: Final = ("55P03", "57014")


class Analysis:
    """Works in a thread of its own, from its creation until all tables are done or `close` is called."""

    def __init__(self, login: Login) -> None:
        self._login = login
        self._session: Session | None = None
        self._pid = 0
        self._is_closed = threading.Event()
        self.thread = threading.Thread(target=self._run, name="analysis", daemon=True)
        self.thread.start()

    def close(self) -> None:
        """End it, without waiting."""
        self._is_closed.set()
        if (session := self._session) is not None:
            session.interrupt()

    def yield_lock(self, sql: Session) -> None:
        """Cancel the present statement if another session waits for it."""
        if pid := self._pid:
            sql.rows(_YIELD.format(pid))

    def _run(self) -> None:
        since, done = "", set[str]()
        while not self._is_closed.is_set():
            with contextlib.suppress(SqlFailed):
                since = since or self._rows("postgres", "SELECT extract(epoch FROM now())")[0][0]
                if self._is_closed.wait(limits.ANALYSIS_DELAY_S):
                    return
                for (database,) in self._rows("postgres", _DATABASES):
                    if database not in done:
                        self._analyze_database(database, since)
                        done.add(database)
                if not self._is_closed.is_set():
                    log.info("the tables are analyzed, so autovacuum knows their dead rows again")
                return
            self._is_closed.wait(limits.ANALYSIS_DELAY_S)

    def _rows(self, database: str, query: str) -> list[list[str]]:
        with Session(replace(self._login, database=database), None) as self._session:
            return self._session.rows(query)

    def _analyze_database(self, database: str, since: str) -> None:
        """Raise SqlFailed if the server is busy. A database or a table that fails by itself is left out."""
        try:
            rows = self._rows(database, _TABLES.format(since=f"to_timestamp({quoted_text(since)})"))
            left = deque((table, 1) for (table,) in rows)
            while left and not self._is_closed.is_set():
                began_s = time.monotonic()
                self._analyze_some(database, left, began_s + limits.ANALYSIS_SESSION_S)
                self._is_closed.wait(min(_REST_FACTOR * (time.monotonic() - began_s), limits.ANALYSIS_DELAY_S))
        except SqlFailed as error:
            if error.is_passing:
                raise

    def _analyze_some(self, database: str, left: deque[tuple[str, int]], deadline_s: float) -> None:
        with Session(replace(self._login, database=database, options=_WITHOUT_TIMER), None) as session:
            self._session, self._pid = session, int(session.value(_PACE))
            try:
                while left and time.monotonic() < deadline_s:
                    table, attempt = left.popleft()
                    try:
                        session.rows(session.value(_STATEMENT.format(table)))
                    except SqlFailed as error:  # which has ended the session
                        if error.state in _STATES_OF_YIELDING and attempt < _ATTEMPT_COUNT_MAX:
                            left.append((table, attempt + 1))
                        return
            finally:
                self._pid = 0
