"""Runs the real archiver for months against a simulated site, and checks what its status has promised.

    python -m tests.sim.archive.months

The real code decides on rounds, backups, bases, inventories and prunes, and reads the repository for the checks. The
cluster, PostgreSQL and the bucket are models. Pieces and blocks may be larger than real ones, which only saves time.
"""

import argparse
import asyncio
import contextlib
import gc
import math
import random
import sys
import types
from collections import deque
from dataclasses import dataclass, field, replace

import pytest

from quorate.cli.backup_reach import with_postgresql
from quorate.kernel.errors import Corrupt, OperationError, Stopped, UsageError
from quorate.node.backups import Archiver, Timeline, archiver, ownership
from quorate.node.backups.folders import MOMENTS, missing_blocks, split_name
from quorate.node.backups.postgresql import archive, bases, blocks, wal_writer
from quorate.node.backups.postgresql import archiver as postgresql_archiver
from tests.sim.archive import bucket, clock, cluster

HOUR_S, DAY_S = 3_600, 86_400
# As the keeper and its node do.
FAILING_S_MAX, TAKEOVER_S = 20, 5


@dataclass(frozen=True, kw_only=True)
class Plan:
    """A large site. Each week has the same peaks, an outage of the bucket, and three failovers."""

    week_count: float = 90 / 7
    keep_s: float = 7 * DAY_S
    every_s: float = 6 * HOUR_S
    log_every_s: float = 10
    base_bytes: int = 500 * 10**9
    wal_rate: float = 5e6
    peak_rate: float = 50e6
    peak_s: float = 1_200
    outage_s: float = HOUR_S
    slot_bytes: int = 64 << 30
    stall_chance: float = 1e-4
    segment_bytes: int = 16 << 20
    block_bytes: int = 128 << 20
    # Until then, the cluster has the format of 0.5.0.
    finalized_s: float = 0
    # Then a restore test fails, and none passes afterwards.
    failed_test_s: float = math.inf
    seed: int = 1

    @property
    def week_s(self):
        return self.keep_s


@dataclass
class Week:
    """The peaks of a week."""

    requests_per_day: int = 0
    memory_bytes: int = 0
    listed_names: int = 0
    stored_bytes: int = 0


@dataclass
class Outcome:
    weeks: list[Week] = field(default_factory=list)
    age_s_max: float = 0
    backup_count: int = 0
    base_count: int = 0
    interrupted_count: int = 0
    checked_count: int = 0
    stall_count: int = 0
    uploaded_bytes: int = 0
    wal_bytes: int = 0
    object_count: int = 0
    # The lowest backup whose blocks the last base has.
    oldest_block_number: int = 0

    def growth(self, earlier, later):
        """Return the ratio of each peak in two weeks, which count from 1."""
        before, after = vars(self.weeks[earlier - 1]), vars(self.weeks[later - 1])
        return {name: round(after[name] / before[name], 3) for name in before}


class Site:
    def __init__(self, plan, loop):
        self.plan, self.loop, self.outcome = plan, loop, Outcome()
        self._rng = random.Random(plan.seed)
        self.storage = bucket.Storage(loop, random.Random(plan.seed), plan.stall_chance)
        self.storage.on_stall, self.storage.on_delete = self._note_stall, self._check_deletion
        self.storage.on_sent_again = self._check_repetition
        self.server = cluster.Server(loop, plan)
        self.node = cluster.Node(loop, random.Random(plan.seed), self.server, self._note_restorable)
        self._reader = bucket.SizedRepository(bucket.Client(self.storage, is_free=True))
        self._failure = loop.create_future()
        self._promised_ms, self._first_promise_ms = deque(), 0
        # The age of the restorable time counts only if that time is later.
        self._excused_until_s = float("inf")
        self._backup_at_s = 0.0
        self._keeper = None
        self._dates_us = {}

    def fail(self, finding):
        if not self._failure.done():
            self._failure.set_exception(AssertionError(f"on day {self.loop.now_s / DAY_S:.3f}, {finding}"))

    async def run(self):
        jobs = [self._keep(), self._peaks(), self._outages(), self._failovers(), self._measure(), self._finalize()]
        tasks = [*map(asyncio.create_task, [*jobs, self._fail_test()])]
        end_s = self.plan.week_count * self.plan.week_s
        for done in (await asyncio.wait([self._failure, *tasks], timeout=end_s - 1, return_when="FIRST_EXCEPTION"))[0]:
            done.result()
        self._check_promises()
        if self._failure.done():
            self._failure.result()
        self.outcome.base_count, self.outcome.uploaded_bytes = self.server.base_count, self.storage.uploaded_bytes
        self.outcome.wal_bytes, self.outcome.object_count = self.server.lsn - (1 << 32), len(self.storage.objects)
        base = next(backup.postgresql for backup in self._reader.newest_first() if backup.postgresql)
        self.outcome.oldest_block_number = min(split_name(name)[0] for name, _size in base.blocks)

    # -- the keeper --------

    async def _keep(self):
        while True:
            client = bucket.Client(self.storage)
            self._keeper = asyncio.create_task(self._follow(client))
            await asyncio.wait([self._keeper])
            client.is_killed = True
            if not self._keeper.cancelled() and not isinstance(self._keeper.exception(), OperationError | OSError):
                raise self._keeper.exception()
            await asyncio.sleep(TAKEOVER_S)

    async def _follow(self, client):
        archived_at_s = self.loop.now_s

        def note(work, cause):
            nonlocal archived_at_s
            if work == "log" and not cause:
                archived_at_s = self.loop.now_s
            elif work == "log" and self.loop.now_s - archived_at_s > FAILING_S_MAX:
                raise Stopped(cause)
            elif work == "gap" and cause:
                self.fail(f"the archive has a gap: {cause}")
            elif work == "prune" and cause and not self._is_excused(self.loop.now_s):
                self.fail(f"a prune has failed: {cause}")

        follower = Archiver(self.node, bucket.SizedRepository(client), self._say, self.plan.keep_s, on_outcome=note)
        await follower.follow(lambda last_s: last_s + self.plan.every_s, self.plan.log_every_s)

    def _say(self, line):
        if line.startswith("backup ") and "with PostgreSQL" in line:
            self.outcome.backup_count += 1
            self._backup_at_s = self.loop.now_s
        if "cannot be restored" in line:
            self.fail(line)

    # -- faults --------

    def _excuse(self, span_s):
        if self._promised_ms:
            self._excused_until_s = max(self._excused_until_s, self.loop.now_s + span_s)

    def _is_excused(self, since_s):
        return since_s <= self._excused_until_s

    def _note_stall(self, _name):
        self.outcome.stall_count += 1
        self._excuse(bucket.STALL_S)

    async def _finalize(self):
        self.node.format = 5 if self.plan.finalized_s else 6
        await asyncio.sleep(self.plan.finalized_s)
        self.node.format = 6

    async def _fail_test(self):
        if self.plan.failed_test_s < math.inf:
            await asyncio.sleep(self.plan.failed_test_s)
            self._reader.note_failed_test(self.node.time_us)

    async def _peaks(self):
        """They do not fill the link, so they excuse nothing. But format 4 stores the WAL twice during a copy."""
        while True:
            await asyncio.sleep(self.plan.week_s / 7 - self.plan.peak_s)
            if self.node.format < 6 and self.server.holds:
                self._excuse(self.plan.peak_s)
            self.server.set_rate(self.plan.peak_rate)
            await asyncio.sleep(self.plan.peak_s)
            self.server.set_rate(self.plan.wal_rate)

    async def _outages(self):
        """No slot would outlast one during a whole peak, so these end before the peak of their day."""
        plan, day_s = self.plan, self.plan.week_s / 7
        for week in range(1_000):
            start_s = (
                week * plan.week_s
                + self._rng.randrange(2, 7) * day_s
                + self._rng.uniform(0, day_s - plan.peak_s - plan.outage_s)
            )
            await asyncio.sleep(start_s - self.loop.now_s)
            self._excuse(1.25 * plan.outage_s + 60)
            self.storage.is_down = True
            await asyncio.sleep(plan.outage_s)
            self.storage.is_down = False

    async def _failovers(self):
        """The first one of each week waits for a base backup. Every second one also ends the keeper."""
        for count in range(1_000):
            await asyncio.sleep((count + self._rng.random() / 2 + 0.5) * self.plan.week_s / 3 - self.loop.now_s)
            while count % 3 == 0 and not self.server.holds:
                await asyncio.sleep(self.plan.base_bytes / bucket.LINK_BYTES_PER_S / 2)
            self.outcome.interrupted_count += bool(self.server.holds)
            self._excuse(30)
            self.server.fail()
            if count % 2:
                self._keeper.cancel()
            await asyncio.sleep(5)
            self.server.promote(getattr(self.server, "confirmed_lsn", 0))

    # -- checks --------

    def _note_restorable(self, time_ms):
        if not self._promised_ms:
            self._excused_until_s, self._first_promise_ms = self.loop.now_s, time_ms
        elif time_ms <= self._promised_ms[-1]:
            return
        self._check_age()
        self._promised_ms.append(time_ms)

    def _check_age(self):
        if self._promised_ms and not self._is_excused(since_s := self._promised_ms[-1] / 1e3 - cluster.FIRST_US / 1e6):
            age_s = self.loop.now_s - since_s
            self.outcome.age_s_max = max(self.outcome.age_s_max, round(age_s, 1))
            if age_s > 3 * self.plan.log_every_s:
                self.fail(f"the restorable time was {age_s:.0f} s old")

    def _check_deletion(self, name):
        is_moment = name.startswith((MOMENTS, "moments/"))
        if is_moment and int(name.rpartition("-")[2]) > self.node.time_us - self.plan.keep_s * 1e6:
            self.fail(f"a moment was deleted too early: {name}")

    def _check_repetition(self, name):
        if name.startswith("blocks/") and len(self.storage.objects[name]) >= self.plan.block_bytes:
            self.fail(f"a block was sent again: {name}")

    def _check_promises(self):
        """Restore the oldest promise, the newest, and the last one of each backup, which needs all that others do."""
        promised, plan = self._promised_ms, self.plan
        copy_s = plan.base_bytes / bucket.LINK_BYTES_PER_S
        if self.loop.now_s - self._backup_at_s > plan.every_s + plan.outage_s + 6 * copy_s:
            self.fail("the backups have stopped")
        if not promised:
            return
        self._check_age()
        while promised[0] < self.node.time_us / 1e3 - plan.keep_s * 1e3 and len(promised) > 1:
            promised.popleft()
        timeline = Timeline(self._reader)
        backups = [*self._reader.newest_first()][::-1]
        self._check_ages(backups)
        ends, later = {promised[0], promised[-1]}, iter([*(backup.cluster.time_us for backup in backups), float("inf")])
        next_us, previous_ms = next(later), promised[0]
        for time_ms in promised:
            while time_ms * 1_000 >= next_us:
                ends.add(previous_ms)
                next_us = next(later)
            previous_ms = time_ms
        for time_ms in sorted(ends):
            try:
                self._restore(timeline, time_ms)
            except (Corrupt, UsageError) as cause:
                self.fail(f"a time that was called restorable is lost: {cause}")

    def _check_ages(self, backups):
        """A block is younger than the backup before its own. An outage and a copy may delay a prune."""
        plan = self.plan
        self._dates_us |= {backup.number: backup.cluster.time_us for backup in backups}
        number = min(split_name(name)[0] for backup in backups for name in backup.blocks)
        age_s = (self.node.time_us - self._dates_us.get(number - 1, cluster.FIRST_US)) / 1e6
        step_s = plan.every_s + plan.base_bytes / bucket.LINK_BYTES_PER_S
        if age_s > 2.5 * plan.keep_s + 4 * step_s + plan.outage_s:
            self.fail(f"a kept backup needs a block that is {age_s / plan.keep_s:.1f} times as old as `keep`")

    def _restore(self, timeline, time_ms):
        if time_ms == self._promised_ms[-1]:
            point = timeline.latest()
        elif time_ms == self._first_promise_ms:  # no log reaches a time before the end of the first backup
            point = timeline.of_backup(
                next(one.number for one in [*self._reader.newest_first()][::-1] if one.postgresql)
            )
        else:
            point = timeline.before(time_ms * 1_000 + 1_000)
        point = with_postgresql(timeline, point)
        if point.moment.time_us // 1_000 < time_ms:
            raise Corrupt(f"a restore to {time_ms} ends at {point.moment.time_us // 1_000}")
        timeline.archive.pieces(point.backup, point.moment)
        if missing := missing_blocks(self._reader.objects, point.backup.blocks):
            raise Corrupt(f"{missing[0]} is missing")
        self.outcome.checked_count += 1

    async def _measure(self):
        storage, step_s = self.storage, self.plan.week_s / 7 / 24
        while True:
            self.outcome.weeks.append(week := Week())
            storage.listed_count_max = 0
            for _day in range(7):
                before = storage.request_count
                for hour in range(24):
                    await asyncio.sleep(step_s)
                    week.stored_bytes = max(week.stored_bytes, storage.stored_bytes)
                    week.listed_names = storage.listed_count_max
                    if hour % 4 == 0:
                        week.memory_bytes = max(week.memory_bytes, self._memory_bytes())
                week.requests_per_day = max(week.requests_per_day, storage.request_count - before)
                self._check_promises()

    def _memory_bytes(self):
        """Return the size of all that the tasks of the archiver refer to, without the models."""
        foreign = (type, types.ModuleType, types.FunctionType, types.CodeType, Site, clock.Loop, bucket.Storage)
        foreign += (cluster.Node, cluster.Server)
        seen, total_bytes, rest = set(), 0, [*asyncio.all_tasks() - {asyncio.current_task()}]
        while rest:
            if id(found := rest.pop()) not in seen and not isinstance(found, foreign):
                seen.add(id(found))
                total_bytes += sys.getsizeof(found)
                if not (isinstance(found, dict) and "__builtins__" in found):
                    rest += gc.get_referents(found)
        return total_bytes


@contextlib.contextmanager
def _models(site):
    plan = site.plan
    with pytest.MonkeyPatch.context() as patch:
        for module in (archive, blocks, wal_writer):
            patch.setattr(module, "in_threads", clock.in_threads)
        for module in (bases, wal_writer):
            patch.setattr(module, "threading", types.SimpleNamespace(Event=clock.Event))
            patch.setattr(module, "PIECE_BYTES", plan.segment_bytes // 2)
        for module in (archive, bases):
            patch.setattr(module, "SEGMENT_BYTES", plan.segment_bytes)
        patch.setattr(bases, "_STRETCH_BYTES", max(bases._STRETCH_BYTES, plan.segment_bytes))
        patch.setattr(bases, "split_tar", lambda stream: stream)
        patch.setattr(bases, "WalHold", cluster.WalHold)
        patch.setattr(postgresql_archiver, "Primary", lambda servers, _files: cluster.Primary(servers, site.server))
        patch.setattr(postgresql_archiver, "Cut", cluster.Cut)
        # A larger block pauses longer. The other three only look, and find nothing new most of the time.
        patch.setattr(bases, "_PAUSE_S", bases._PAUSE_S * plan.block_bytes / blocks.BLOCK_BYTES / 4)
        patch.setattr(bases, "_LOOK_INTERVAL_S", plan.log_every_s / 2)
        patch.setattr(archiver, "_LOOK_INTERVAL_S", plan.log_every_s)
        patch.setattr(ownership, "_WATCH_INTERVAL_S", plan.every_s)
        yield


def simulate(plan):
    """Return what was measured. Raise AssertionError at the first broken promise."""
    with asyncio.Runner(loop_factory=clock.Loop) as runner:
        site = Site(plan, runner.get_loop())
        with _models(site):
            try:
                runner.run(site.run())
            finally:
                site.storage.is_down = True  # ends the threads
                runner.close()
    return site.outcome


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--days", type=float, default=91)
    parser.add_argument("--log-every", type=float, default=10)
    parser.add_argument("--segment-mib", type=int, default=16)
    parser.add_argument("--seed", type=int, default=1)
    given = parser.parse_args()
    changes = {"week_count": given.days / 7, "log_every_s": given.log_every, "segment_bytes": given.segment_mib << 20}
    found = simulate(replace(Plan(seed=given.seed), **changes))
    print(*found.weeks, replace(found, weeks=[]), sep="\n")
    if len(found.weeks) >= 13:
        print("week 13 / week 5:", found.growth(5, 13))
