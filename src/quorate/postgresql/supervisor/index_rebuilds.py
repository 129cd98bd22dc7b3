"""Rebuilds the indexes that an upgrade in place has marked, on the primary; see `outdated_indexes.py`."""

import logging
import math
import threading
import time
from dataclasses import replace

from quorate.kernel.errors import Refused, Stopped
from quorate.postgresql.health import limits
from quorate.postgresql.outdated_indexes import DATABASES, rebuild
from quorate.postgresql.record import listed
from quorate.postgresql.session import Login, Session, SqlFailed

log = logging.getLogger("quorate.postgresql")


class IndexRebuilds:
    """Those of one epoch."""

    def __init__(self, login: Login) -> None:
        self.is_done = False
        self._login = login
        self._session: Session | None = None
        self._thread = threading.Thread()
        self._is_closed = False
        self._failure, self._due_s = "", -math.inf

    def look(self) -> None:
        """Begin a pass in the background if one is due. Raise Refused while the last one has failed."""
        if not self._thread.is_alive() and time.monotonic() >= self._due_s:
            self._thread = threading.Thread(target=self._run, name="rebuilds", daemon=True)
            self._thread.start()
        if self._failure:
            raise Refused(self._failure)

    def close(self) -> None:
        """End the pass, without waiting."""
        self._is_closed = True
        if (session := self._session) is not None:
            session.interrupt()

    def rebuild_all(self, *, is_serving: bool) -> list[str]:
        """Do the same as `rebuild` for all databases."""
        failures = []
        with Session(self._login, limits.STATEMENT_S) as session:
            databases = session.rows(DATABASES)
        for (database,) in databases:
            with Session(replace(self._login, database=database), None) as self._session:
                if self._is_closed:
                    raise Stopped("the rebuild was interrupted")
                failures += rebuild(self._session, is_serving=is_serving)
        return failures

    def _run(self) -> None:
        try:
            failures = self.rebuild_all(is_serving=True)
        except (SqlFailed, Stopped) as cause:
            self._failure, self._due_s = str(cause), time.monotonic() + limits.RETRY_PAUSE_S_MAX
            return
        self.is_done, self._due_s = not failures, time.monotonic() + limits.REBUILD_PAUSE_S
        self._failure = listed(failures) and f"{listed(failures)}. Correct the rows, and run REINDEX INDEX CONCURRENTLY"
        if self.is_done:
            log.info("the indexes that the upgrade had outdated are rebuilt")
