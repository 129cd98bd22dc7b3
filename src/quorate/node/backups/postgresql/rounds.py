"""PostgreSQL's part in each round of the archiver: a cut before the log is archived, and its WAL afterwards.

A failure here never stops the archive of the log.
"""

from collections.abc import Callable
from typing import Final

from quorate.base.env import Clock
from quorate.kernel.errors import HistoryCollected, OperationError
from quorate.node.backups.pacing import QUIET_S_MAX, Stopwatch
from quorate.node.backups.postgresql.archiver import PostgresqlArchiver
from quorate.node.backups.postgresql.formats import Moment
from quorate.node.backups.repository import Backup, Repository
from quorate.node.backups.source import Source
from quorate.node.server import exports

# A failover or a first base backup is reported as a problem only after this time.
_PATIENCE_S: Final = 15


class PostgresqlRounds:
    """The state between the rounds. `on_problem` gets "postgresql" or "gap", and a cause unless that has ended."""

    def __init__(
        self, archiver: PostgresqlArchiver, source: Source, clock: Clock, on_problem: Callable[[str, str], None]
    ) -> None:
        # The time up to which rows and log can be restored together; 0 if there is none.
        self.restorable_us = 0
        # Whether the archived log has entries that may be later than the last cut.
        self.has_later_entries = True
        self._archiver, self._source, self._on_problem = archiver, source, on_problem
        self._system_id = 0
        self._pending: Moment | None = None
        self._since_moment = Stopwatch(clock)
        self._since_failure = Stopwatch(clock)
        self._is_failing = False

    @property
    def positions(self) -> dict[str, int]:
        """What the nodes may release; see `archived_lsn`."""
        last = self._archiver.last
        return {} if last is None else {f"postgresql.{last.system.id}": last.lsn}

    def needs_base(self, newest: Backup | None) -> bool:
        """Return whether the cluster has a PostgreSQL that no moment after a backup can have."""
        return bool(self._system_id) and not self._archiver.can_continue(newest, self._system_id)

    async def is_idle(self) -> bool:
        """Return whether the last moment still has all rows, and all of the archived log."""
        is_complete = self._since_moment.is_within(2 * QUIET_S_MAX) and not self.has_later_entries
        return is_complete and await self._archiver.is_idle(self._source)

    async def begin(
        self, repository: Repository, newest: Backup | None, cluster: exports.Description, *, is_idle: bool
    ) -> None:
        """Make a cut. A directory gets the log of an idle cluster in each round, but needs a moment only rarely."""
        self._system_id, self._pending = cluster.postgresql_id, None
        self._archiver.continue_from(repository, newest, self._system_id)
        last = self._archiver.last
        if last is not None and is_idle and not repository.is_metered and self._since_moment.is_within(QUIET_S_MAX):
            self.restorable_us = cluster.time_us
            return
        self._since_moment.forget()
        if last is None:
            self._fail("it waits for a base backup")
            return
        self.restorable_us = max(self.restorable_us, last.time_us)
        try:
            self._pending = await self._archiver.cut(self._source)
        except OperationError as cause:
            self._fail(str(cause))
        else:
            self.has_later_entries = False

    async def finish(self, repository: Repository) -> bool:
        """Store the cut, now that its log is archived. Return whether there is a new moment."""
        if (moment := self._pending) is None:
            return False
        try:
            await self._archiver.store(self._source, repository, moment)
        except HistoryCollected as cause:
            self._on_problem("gap", str(cause))
            return False
        except OperationError as cause:
            self._fail(str(cause))
            return False
        self.restorable_us, self._is_failing = moment.time_us, False
        self._since_moment.start()
        self._on_problem("postgresql", "")
        return True

    def _fail(self, cause: str) -> None:
        if not self._is_failing:
            self._is_failing = True
            self._since_failure.start()
        if not self._since_failure.is_within(_PATIENCE_S):
            self._on_problem("postgresql", cause)
