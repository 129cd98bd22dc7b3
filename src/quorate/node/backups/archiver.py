"""Writes backups and the committed log of a running cluster to a repository.

The rounds, the backups, the prunes and the inventories are separate tasks, and each waits for the repository in a
thread. So none of them delays the rounds, which are what keeps the restorable time recent.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import Final, TypeAlias

import msgspec

from quorate.base.env import Address
from quorate.client import LocalExecutor, RemoteExecutor
from quorate.kernel.errors import (
    Corrupt,
    Fenced,
    HistoryCollected,
    OperationError,
    TooLarge,
    UsageError,
)
from quorate.node.backups.backup_run import BackupRun, start_of
from quorate.node.backups.expiry import remove_expired
from quorate.node.backups.images import fetch_readable
from quorate.node.backups.log_pieces import pieces_after
from quorate.node.backups.ownership import Ownership
from quorate.node.backups.pacing import CLOCK_ERROR_US_MAX, ClusterTime, Stopwatch, is_own_report, quiet_s
from quorate.node.backups.postgresql.archive import MOMENT_AGE_US_MAX
from quorate.node.backups.postgresql.archiver import PostgresqlArchiver
from quorate.node.backups.postgresql.primary import LocalFiles
from quorate.node.backups.postgresql.rounds import PostgresqlRounds
from quorate.node.backups.repository import CONTINUOUS, FLAT, Backup, Repository, Segment, is_group, to_date
from quorate.node.backups.source import Relay, Source
from quorate.node.backups.upkeep import Pruner, SpanReporter, find_loss
from quorate.node.backups.waiting import answer_of, in_thread
from quorate.node.server import exports
from quorate.node.store import decisions, range_calls

_REPORT_INTERVAL_US: Final = 60_000_000
_RETRY_S: Final = 30.0
_LOOK_INTERVAL_S: Final = 1.0
_INVENTORY_INTERVAL_S: Final = 300
# The log waits for the first one. In a network file system, that of a large base backup takes minutes.
_FIRST_INVENTORY_S_MAX: Final = 10
# Where requests cost money: the time between two inventories, and between two checks while the cluster is idle.
_METERED_INTERVAL_S: Final = 3_600
_GAP_SHOWN_S: Final = 3_600
_Claim: TypeAlias = Callable[[Source, exports.Description], Awaitable[None]]


class Archiver:
    """Copies one cluster to one repository. With `keep_s`, it prunes after each backup.

    `follow` calls `on_outcome` with "log", "backup", "prune", "gap" or "postgresql", and the reason for a problem.
    `files` are needed only if the cluster runs PostgreSQL.
    """

    def __init__(
        self,
        executor: RemoteExecutor | LocalExecutor | Relay,
        repository: Repository,
        report: Callable[[str], None],
        keep_s: float | None = None,
        *,
        on_outcome: Callable[[str, str], None] = lambda _work, _cause: None,
        files: LocalFiles | None = None,
    ) -> None:
        # Set while there is a backup, and the log continues it.
        self.is_following = asyncio.Event()
        self._on_outcome = on_outcome
        self.ownership = Ownership(repository, report)
        self._report = report
        self._keep_s = keep_s
        self._pruner = Pruner(keep_s, self._note_prune)
        self._spans = SpanReporter()
        # The log has its own connections, so that it is archived during a backup.
        self._source, self._log_source = Source(executor), Source(executor)
        self._lock = asyncio.Lock()
        self._newest: Backup | None = None
        # The highest number of a backup, under which the log is filed. That backup may be of no use.
        self._highest = 0
        # Whether the archived log may have commits after its last cut.
        self._lacks_cut = True
        # The backup in progress.
        self._run: BackupRun | None = None
        # The archived rows that the nodes were not told about, besides the entries that tell them.
        self._untold_count = 0
        clock = executor.env.clock
        self._time = ClusterTime(clock)
        self._published_us = 0
        # The date of the archived log that the nodes were last told about.
        self._promised_log_us = 0
        self._published_wal: dict[str, int] = {}
        self._tested_us = 0
        self._since_check = Stopwatch(clock)
        self._since_gap = Stopwatch(clock)
        # Runs from a complete round that has found no changes.
        self._since_idle_round = Stopwatch(clock)
        self._is_hurried = asyncio.Event()
        self._on_archived: Callable[[], None] | None = None
        self._postgresql = PostgresqlArchiver(files or LocalFiles(), self._source.may_work)
        self._postgresql_problem = ""
        self._moments = PostgresqlRounds(self._postgresql, self._log_source, clock, self._note_postgresql)

    @property
    def postgresql_id(self) -> int:
        """The system identifier of the PostgreSQL in the newest backup; 0 if it has none."""
        return self._newest.cluster.postgresql_id if self._newest and self._newest.postgresql else 0

    @property
    def promised_us(self) -> int:
        """The time that a restore must reach. While no row changes, the status has a later one for the same rows."""
        if not self.postgresql_id:
            return self._promised_log_us
        return last.time_us if (last := self._postgresql.last) else 0

    def _note_postgresql(self, work: str, cause: str) -> None:
        if cause not in ("", self._postgresql_problem):
            self._report(f"warning: PostgreSQL is not archived: {cause}")
        self._postgresql_problem = cause
        if work == "gap":
            self._note_gap(cause)
        else:
            self._on_outcome(work, cause)

    def _note_gap(self, cause: str) -> None:
        self._since_gap.start()
        self._on_outcome("gap", cause)

    def _note_prune(self, cause: str) -> None:
        if cause:
            self._report(f"warning: old backups were not removed: {cause}")
        self._on_outcome("prune", cause)
        self._report_spans()

    def _report_spans(self) -> None:
        if self.postgresql_id:
            self._spans.is_wanted.set()

    @property
    def _repository(self) -> Repository:
        return self.ownership.repository

    def hurry(self, on_archived: Callable[[], None]) -> None:
        """Make `follow` archive the log at once, and call back if that succeeds. It replaces a waiting callback."""
        self._on_archived = on_archived
        if self._newest is not None:
            self._is_hurried.set()

    @contextmanager
    def testing(self) -> Iterator[None]:
        """Prune nothing during a restore test, and tell the nodes soon after it."""
        self._pruner.may_work.clear()
        try:
            yield
        finally:
            self._pruner.may_work.set()
            self._untold_count = 1

    async def create(self, *, is_full: bool = False) -> Backup:
        """Add a backup. After an error, the repository has the complete backup or only unused blocks.

        It takes a base of its own. So it checks all pages of the primary, and needs no WAL from before its start.
        """
        backup = await self._add(self.ownership.claim, is_full=is_full, needs_postgresql=True, may_share_base=False)
        if self._keep_s is not None:
            await in_thread(remove_expired, self._repository, backup.cluster.time_us, self._keep_s)
        return backup

    async def _add_and_try_to_prune(self) -> None:
        # While an earlier backup and the log have the keys, a backup without PostgreSQL would add nothing.
        has_keys = self._newest is not None
        backup = await self._add(self.ownership.renew, is_full=False, needs_postgresql=has_keys, may_share_base=True)
        self._pruner.request(backup.cluster.time_us)

    async def _add(self, claim: _Claim, *, is_full: bool, needs_postgresql: bool, may_share_base: bool) -> Backup:
        async with self._lock:
            with closing(self._source):
                await claim(self._source, cluster := await self._source.describe())
                self._run = BackupRun(
                    source=self._source,
                    ownership=self.ownership,
                    postgresql=self._postgresql,
                    keep_s=self._keep_s,
                    may_share_base=may_share_base,
                    report=self._report,
                    on_added=self._continue_from,
                    on_gap=self._note_gap,
                )
                try:
                    backup = await self._run.create(cluster, is_full=is_full, needs_postgresql=needs_postgresql)
                finally:
                    self._run = None
                self._report(str(backup))
                await self._look_for_test(backup.cluster)
                if backup.postgresql is not None:
                    await self._publish(self._source, "backup", backup.postgresql.moment.time_us)
                    self._since_idle_round.forget()
                    self._is_hurried.set()  # its next moment needs the WAL since then
                elif not cluster.postgresql_id:
                    await self._publish(self._source, "backup", backup.cluster.time_us)
        return backup

    def _continue_from(self, backup: Backup) -> None:
        self._newest, self._highest = backup, backup.number
        self._time.has_gone_back = False
        self._time.note(backup.cluster.time_us)
        self._postgresql.continue_from(self._repository, backup, backup.cluster.postgresql_id)
        self._report_spans()

    async def _look_for_test(self, cluster: exports.Description) -> None:
        with suppress(OSError):  # only the status needs it
            tests = await answer_of(self._repository.last_tests_us, cluster.time_us, cluster.postgresql_id)
            self._tested_us, failed_us = tests
            cause = "the last restore test has failed; `quorate backup test` shows why"
            self._on_outcome("damage", cause if failed_us > self._tested_us else "")

    async def _publish(self, source: Source, name: str, time_us: int, heads: Iterable[Segment] = ()) -> None:
        """Pass a time and that of the last restore test to the nodes, and let them release the log before `heads`."""
        times = (f"backup:{name}", time_us // 1_000, "backup:restore_test", self._tested_us // 1_000)
        positions = {head.part: head.position for head in heads}
        if positions:
            self._published_wal = self._postgresql.positions
            positions |= self._published_wal

        async def tell(at: Address) -> None:
            archived = ("backup:archived", json.dumps(positions)) if positions else ()
            await source.ask(at, "DONE", source.history, *times, *archived)

        try:
            await source.on_any(tell)
        except OperationError as cause:
            self._report(f"warning: the metrics of the nodes were not updated: {cause}")

    async def _release_wal(self) -> None:
        """During a first base backup, let the nodes release the WAL that it has stored. No time is restorable yet."""
        if (positions := self._postgresql.positions) and positions != self._published_wal:
            source, self._published_wal = self._log_source, positions
            with suppress(OperationError):  # the WAL only stays longer
                await source.ask(source.addresses[0], "DONE", source.history, "backup:archived", json.dumps(positions))

    async def follow(self, next_backup: Callable[[float], float], interval_s: float) -> None:
        """Archive the log forever. Outages are reported and retried; only another cluster ends it with an error.

        Args:
            next_backup: Returns when a backup is due, given the time of the last one, both in seconds since 1970.
            interval_s: The pause between two segments.
        """
        with closing(self._log_source):
            while True:
                cluster = await self._log_source.describe()
                try:
                    await self.ownership.claim(self._log_source, cluster)
                except Fenced:
                    await self.ownership.claim(self._log_source, cluster)  # begins another history
                await answer_of(partial(self._repository.claim, cluster, has_log=True))
                try:
                    await self._follow_history(next_backup, interval_s)
                except Fenced as cause:
                    self._report(f"warning: {cause}")
                self.is_following.clear()
                self._since_idle_round.forget()
                await asyncio.sleep(1)

    async def _follow_history(self, next_backup: Callable[[float], float], interval_s: float) -> None:
        with closing(self._log_source):
            repository = self._repository
            self._highest = await answer_of(repository.highest, "backups")
            self._newest = await fetch_readable(repository, self._highest, self._report)
            if not repository.is_metered:  # a directory may have been unmounted for a part of the log
                with suppress(TimeoutError):
                    async with asyncio.timeout(_FIRST_INVENTORY_S_MAX):
                        await self._take_inventory()
            self._postgresql.continue_from(repository, None, 0)  # it may have been another history
            self._postgresql.continue_from(repository, self._newest, self.postgresql_id)
            await self._postgresql.resume()
            jobs = [self._archive(interval_s), self._back_up(next_backup, interval_s), self._take_inventories()]
            jobs += [self._pruner.run(repository), self._log_source.watch()]
            jobs.append(self._spans.run(repository, self._log_source.fork()))
            self._report_spans()
            tasks = [*map(asyncio.create_task, [*jobs, self.ownership.watch(self._log_source.fork())])]
            try:
                await asyncio.gather(*tasks)
            finally:
                self._moments.stop()
                for task in tasks:
                    task.cancel()

    async def _back_up(self, next_backup: Callable[[float], float], interval_s: float) -> None:
        if self._newest is None:
            await self._add_and_try_to_prune()
        self._report(f"archiving the log every {interval_s:g} s")
        while True:
            await asyncio.sleep(_LOOK_INTERVAL_S)
            newest, key = self._newest, self._repository.keys.current
            due_s = next_backup(newest.cluster.time_us / 1e6) if newest and newest.key == key else 0
            if due_s <= self._time.now_s() or self._time.has_gone_back or self._moments.needs_base(newest):
                try:
                    self._source.addresses = list(self._log_source.addresses)
                    await self._add_and_try_to_prune()
                except Fenced:
                    raise
                except (OperationError, Corrupt, OSError) as cause:
                    self._report(f"warning: {cause}; the next attempt is in {_RETRY_S:g} s")
                    self._on_outcome("backup", str(cause))
                    await asyncio.sleep(_RETRY_S)
                    continue
            self._on_outcome("backup", "")

    async def _take_inventories(self) -> None:
        while True:
            await asyncio.sleep(_METERED_INTERVAL_S if self._repository.is_metered else _INVENTORY_INTERVAL_S)
            await self._take_inventory()

    async def _take_inventory(self) -> None:
        """Make a backup due if files were deleted, as by the expiry rule of a bucket. The later log is of no use."""
        if (newest := self._newest) is None:
            return
        try:
            loss = await in_thread(find_loss, self._repository, self.promised_us if self.postgresql_id else None)
        except OSError, UsageError:
            self._since_idle_round.forget()  # the next round reports an absent repository
            self._since_check.forget()
            return
        if loss and self._newest is newest:
            self._report(f"warning: a new backup begins, because the last one cannot be restored: {loss}")
            self._on_outcome("backup", f"the last one cannot be restored, so a new one begins: {loss}")
            self._newest = None

    async def _archive(self, interval_s: float) -> None:
        heads = await in_thread(self._repository.log_ends)
        self._since_gap.start()  # the previous archiver may just have reported one
        if self._newest is not None:
            dates = [head.time_us for head in heads.values() if is_group(head.part)]
            self._time.note(max([self._newest.cluster.time_us, *dates]))
        while True:
            on_archived, self._on_archived = self._on_archived, None
            self._is_hurried.clear()
            self._moments.waited_s = 0
            was_busy = self._moments.is_busy  # the moment of this round may then be from before the hurry
            try:
                if await self._round(heads):
                    if self._moments.needs_base(self._newest):
                        self.is_following.clear()
                    else:
                        self.is_following.set()
                    if on_archived is not None and not (was_busy or self._moments.is_busy):
                        on_archived()
                    if not self._since_gap.is_within(_GAP_SHOWN_S):
                        self._on_outcome("gap", "")
                else:
                    self.is_following.clear()
                self._on_outcome("log", "")
            except Fenced:
                raise
            except (OperationError, OSError) as cause:
                self._report(f"warning: the log is not being archived: {cause}")
                self._on_outcome("log", str(cause))
                await asyncio.sleep(min(1, interval_s))  # also in a hurry
            with suppress(TimeoutError):
                async with asyncio.timeout(max(0, interval_s - self._moments.waited_s)):
                    await self._is_hurried.wait()

    async def _round(self, heads: dict[str, Segment]) -> bool:
        """Archive what is new; return whether a backup and the log now hold everything."""
        cluster = await self._log_source.describe()
        self._time.note(cluster.time_us)
        is_metered, has_postgresql = self._repository.is_metered, bool(cluster.postgresql_id)
        is_idle = (is_metered or has_postgresql) and await self._is_idle(cluster, heads)
        if is_metered and is_idle and self._since_idle_round.is_within(quiet_s(cluster)):
            return True
        self._since_idle_round.forget()
        if not (is_metered and is_idle and self._since_check.is_within(_METERED_INTERVAL_S)):
            await self._check_repository(cluster, heads)
            await self._look_for_test(cluster)
            self._since_check.start()
        await self.ownership.confirm(self._log_source, cluster)
        if has_postgresql:
            self._postgresql.continue_from(self._repository, self._newest, cluster.postgresql_id)
            await self._moments.begin(self._repository, cluster, is_idle=is_idle)
        if not await self._poll(cluster, heads):
            await self._release_wal()
            return False
        earlier_us = self._moments.restorable_us
        has_moment = has_postgresql and await self._moments.finish()
        if self._moments.restorable_us - earlier_us > MOMENT_AGE_US_MAX:
            self._report_spans()
        has_wal = self._postgresql.positions != self._published_wal
        if self._untold_count <= 0:
            self._since_idle_round.start()
        is_overdue = abs(cluster.time_us - self._published_us) > _REPORT_INTERVAL_US
        if self._untold_count > 0 or has_moment or has_wal or is_overdue:
            self._untold_count = -1
            self._published_us = cluster.time_us
            self._promised_log_us = min(head.time_us for head in heads.values())
            time_us = self._moments.restorable_us if has_postgresql else cluster.time_us
            await self._publish(self._log_source, "backup_log", time_us, heads.values())
        return True

    async def _is_idle(self, cluster: exports.Description, heads: dict[str, Segment]) -> bool:
        """Return whether nothing has changed in the last round or since. This asks only the nodes."""
        if self._newest is None or self._newest.cluster.layout.keyspaces != cluster.layout.keyspaces:
            return False
        if self._untold_count > 0 or (cluster.needs_cut and self._lacks_cut):
            return False
        if not self._since_idle_round.is_within(_METERED_INTERVAL_S):
            return False
        try:
            for part, start in _starts(self._newest).items():
                if await self._log_source.on_any(partial(self._has_changes, heads.get(part, start))):
                    return False
        except OperationError:  # the round deals with it
            return False
        return not cluster.postgresql_id or await self._moments.is_idle()

    async def _has_changes(self, head: Segment, at: Address) -> bool:
        view = await self._log_source.open_log(at, head.part, head.position, head.checksum)
        async for _number, row in self._log_source.pairs(at, view):
            if not (is_group(head.part) and is_own_report(row)):
                return True
        return False

    async def _check_repository(self, cluster: exports.Description, heads: dict[str, Segment]) -> None:
        newest = self._newest
        await answer_of(partial(self._repository.claim, cluster, has_log=True))
        highest = await answer_of(self._repository.highest, "backups") if newest else 0
        if newest is None or self._newest is not newest:  # the answer may be from before a backup of this archiver
            return
        self._highest = highest
        if highest > newest.number and cluster.postgresql_id:
            # `backup create` has added one. A restore takes that, so the next moments must continue it.
            added = await fetch_readable(self._repository, highest, self._report)
            if self._newest is newest:
                self._newest = added
        elif highest < newest.number:
            self._report("warning: backups were removed from the repository, or it is no longer mounted")
            self._newest = None
            heads.clear()

    async def _poll(self, cluster: exports.Description, heads: dict[str, Segment]) -> bool:
        """Add a segment to each part; return whether all have one. Without `_newest`, a backup is due at once."""
        if self._newest is None or self._newest.cluster.layout.keyspaces != cluster.layout.keyspaces:
            self._newest = None
            # Otherwise the log of a busy cluster would have its next gap before a long backup ends.
            await self._extend(list(self._run.begun.values()) if self._run else [], heads)
            return False
        starts = _starts(self._newest)
        groups = [start for start in starts.values() if is_group(start.part)]
        # The groups come last, so that their log has the decision of every commit in that of the ranges.
        try:
            await self._extend((start for start in starts.values() if not is_group(start.part)), heads)
            has_cut = await self._maybe_cut(cluster, heads)
        except OperationError:
            await self._extend(groups, heads)  # they would have a gap when the ranges are available again
            raise
        await self._extend(groups, heads)
        if not has_cut and await self._maybe_cut(cluster, heads):
            await self._extend(groups, heads)
        return starts.keys() <= heads.keys()

    async def _maybe_cut(self, cluster: exports.Description, heads: dict[str, Segment]) -> bool:
        """Make a cut if there were commits, so that an idle cluster gets no entries."""
        if not (cluster.needs_cut and self._lacks_cut):
            return False
        cut_us = await self._log_source.cut()
        # The clock of the node that has answered may be behind.
        self._lacks_cut = any(head.position > cut_us for head in heads.values() if not is_group(head.part))
        return True

    async def _extend(self, starts: Iterable[Segment], heads: dict[str, Segment]) -> None:
        for start in starts:
            part = start.part
            try:
                await self._log_source.on_any(partial(self._copy, start, heads))
            except (HistoryCollected, TooLarge) as cause:
                head = heads.get(part, start)
                gap = f"{part} after {to_date(head.time_us)}: {cause}"
                self._report(f"warning: gap in the log of {gap}")
                if heads.pop(part, None) is not None:  # otherwise the archive only begins
                    self._note_gap(gap)
                if start.position <= head.position:
                    self._newest = None

    async def _copy(self, start: Segment, heads: dict[str, Segment], at: Address) -> None:
        head = heads.get(start.part, start)
        async for view, rows in pieces_after(head, self._log_source, at):
            head = heads[start.part] = await self._store(head, view, rows)

    async def _store(self, head: Segment, view: exports.Opened, rows: list[msgspec.Raw]) -> Segment:
        self._lacks_cut |= any(not is_group(head.part) or decisions.DECIDE in bytes(row) for row in rows)
        if not self._moments.has_later_entries:
            self._moments.has_later_entries = any(
                not (is_group(head.part) and is_own_report(bytes(row))) for row in rows
            )
        # An empty segment is replaced by the next one, so that an idle cluster adds no objects.
        since = head.position if head.row_count else head.since
        folder = self._highest if self._repository.format >= CONTINUOUS else FLAT
        segment = Segment(view.position, view.time_us, since, view.checksum, len(rows), head.part, folder)
        writes = (msgspec.msgpack.decode(row)[::2] for row in rows if not is_group(head.part))
        has_pages = any(range_calls.rows.needs_format(*one) for one in writes)
        await answer_of(partial(self._repository.write, str(segment), rows, has_pages=has_pages))
        # Not after a jump back of the clock: its date tells a restore that the rows which follow are later.
        if not head.row_count and head != segment and head.time_us < segment.time_us + CLOCK_ERROR_US_MAX:
            await answer_of(self._repository.discard, [str(head)])
        self._untold_count += len(rows)
        return segment


def _starts(backup: Backup | None) -> dict[str, Segment]:
    """Return an empty segment at the position of each image."""
    return {one.part: start_of(one) for one in (backup.logged if backup else [])}
