"""PostgreSQL's part in each round of the archiver: a cut before the log is archived, and its WAL afterwards.

A failure here never stops the archive of the log. Nor do standbys that are slow to confirm a cut, or a backlog of WAL.
A round waits only briefly for either, and a later one takes the result.
"""

import asyncio
from collections.abc import Callable
from contextlib import closing
from typing import Any, Final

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
_WAIT_S_MAX: Final = 10.0


class PostgresqlRounds:
    """The state between the rounds. `on_problem` gets "postgresql" or "gap", and a cause unless that has ended."""

    def __init__(
        self, archiver: PostgresqlArchiver, source: Source, clock: Clock, on_problem: Callable[[str, str], None]
    ) -> None:
        # The time up to which rows and log can be restored together; 0 if there is none.
        self.restorable_us = 0
        # Whether the archived log has entries that may be later than the last cut.
        self.has_later_entries = True
        # How long the last round has waited for its cut and its WAL.
        self.waited_s = 0.0
        self._archiver, self._source, self._clock, self._on_problem = archiver, source, clock, on_problem
        self._cutting: asyncio.Task[Moment] | None = None
        self._storing: asyncio.Task[None] | None = None
        self._has_new_moment = False
        self._system_id = 0
        self._pending: Moment | None = None
        self._since_moment = Stopwatch(clock)
        self._since_failure = Stopwatch(clock)
        self._is_failing = False

    @property
    def is_busy(self) -> bool:
        """Whether a cut is not yet confirmed, or its WAL is still on its way."""
        return self._cutting is not None or self._storing is not None

    def stop(self) -> None:
        """End the work between the rounds."""
        self._drop_cut()
        _end(self._storing)
        self._storing = None

    def needs_base(self, newest: Backup | None) -> bool:
        """Return whether the cluster has a PostgreSQL that no moment after a backup can have."""
        return bool(self._system_id) and not self._archiver.can_continue(newest, self._system_id)

    async def is_idle(self) -> bool:
        """Return whether the last moment still has all rows, and all of the archived log."""
        is_complete = self._since_moment.is_within(2 * QUIET_S_MAX) and not self.has_later_entries
        return is_complete and not self.is_busy and await self._archiver.is_idle(self._source)

    async def begin(self, repository: Repository, cluster: exports.Description, *, is_idle: bool) -> None:
        """Make a cut. A directory gets the log of an idle cluster in each round, but needs a moment only rarely."""
        self._system_id, self._pending = cluster.postgresql_id, None
        last = await self._archiver.resume()
        if last is not None and is_idle and not repository.is_metered and self._since_moment.is_within(QUIET_S_MAX):
            self.restorable_us = cluster.time_us
            return
        self._since_moment.forget()
        if last is None:
            self._drop_cut()
            self._fail("it waits for a base backup")
            return
        self.restorable_us = max(self.restorable_us, last.time_us)
        if self._cutting is None:
            self._cutting, self.has_later_entries = asyncio.create_task(self._cut()), False
        await self._wait_for(cutting := self._cutting)
        if cutting.done():
            self._cutting = None
            try:
                self._pending = cutting.result()
            except OperationError as cause:
                self.has_later_entries = True
                self._fail(str(cause))

    def _drop_cut(self) -> None:
        _end(self._cutting)
        self._cutting, self.has_later_entries = None, True

    async def _cut(self) -> Moment:
        with closing(self._source.fork()) as source:
            return await self._archiver.cut(source)

    async def _wait_for(self, task: asyncio.Task[Any]) -> None:
        began_at = self._clock.now()
        await asyncio.wait([task], timeout=_WAIT_S_MAX)
        self.waited_s += (self._clock.now() - began_at) / 1e9

    async def finish(self) -> bool:
        """Store the cut, now that its log is archived. Return whether there is a new moment since the last call."""
        if self._pending is not None:
            self._archiver.add(self._pending)
            self._pending = None
        self._note_outcome()
        if self._storing is None and self._archiver.has_waiting_moments:
            self._storing = asyncio.create_task(self._store())
        if self._storing is not None:
            await self._wait_for(self._storing)
            self._note_outcome()
        has_new_moment, self._has_new_moment = self._has_new_moment, False
        return has_new_moment

    async def _store(self) -> None:
        def note(moment: Moment) -> None:
            self.restorable_us, self._has_new_moment = moment.time_us, True

        with closing(self._source.fork()) as source:
            await self._archiver.store_waiting(source, note)

    def _note_outcome(self) -> None:
        """Report how the storing has ended, if it has. Raise OSError, which concerns the whole archive."""
        if (task := self._storing) is None:
            return
        try:
            if task.done():
                self._storing = None
                task.result()
                self._since_moment.start()
        except HistoryCollected as cause:
            self._on_problem("gap", str(cause))
        except OperationError as cause:
            self._fail(str(cause))
        else:
            if self._has_new_moment:
                self._is_failing = False
                self._on_problem("postgresql", "")

    def _fail(self, cause: str) -> None:
        if not self._is_failing:
            self._is_failing = True
            self._since_failure.start()
        if not self._since_failure.is_within(_PATIENCE_S):
            self._on_problem("postgresql", cause)


def _end(task: asyncio.Task[Any] | None) -> None:
    if task is not None and not task.cancel() and not task.cancelled():
        task.exception()  # no round will report it
