"""Counts what an idle cluster with PostgreSQL asks of its repository, with a clock that skips the waiting."""

import asyncio
import collections
import math
import os
import tempfile
from pathlib import Path
from types import SimpleNamespace

import pytest

from quorate.cli.access import Access
from quorate.kernel import seconds
from quorate.node import backups
from quorate.node.backups import archiver as archiver_module
from quorate.node.backups.pacing import QUIET_S_MAX, Stopwatch
from quorate.node.backups.postgresql import rounds
from quorate.postgresql.programs import Programs
from tests.contract.drill.postgresql_rig import PATIENCE_S, LocalNode

pytestmark = [pytest.mark.real, pytest.mark.slow]

# Two other nodes try their login every two hours, with two requests.
OF_OTHER_NODES = 2 * 12 * 2
# Each of three nodes looks for a notice of a restore every hour.
FOR_NOTICES = 3 * 24


class Counted:
    def __init__(self, objects):
        self.objects, self.counts = objects, collections.Counter()

    def __getattr__(self, method):
        def call(name, *arguments):
            if method == "delete_all":
                name = list(name)
                self.counts[method, ""] += math.ceil(len(name) / 1_000)
            else:
                self.counts[method, name.removeprefix("archive/").partition("/")[0]] += 1
            return getattr(self.objects, method)(name, *arguments)

        return call


async def count_six_hours(db, repository, programs, skip):
    """Return the requests from the end of one backup to the end of the next, which prunes the first."""
    outcomes, pruned, counts = asyncio.Queue(), asyncio.Event(), repository.objects.counts
    archiver = backups.Archiver(
        db.executor,
        repository,
        print,
        0,
        on_outcome=lambda work, cause: (
            outcomes.put_nowait(cause) if work == "log" else work == "prune" and pruned.set()
        ),
        files=backups.LocalFiles(str(programs.directory)),
    )

    async def settle():
        """Wait for two rounds without a request."""
        quiet_count = 0
        while quiet_count < 2:
            before = counts.total()
            assert await asyncio.wait_for(outcomes.get(), PATIENCE_S) == ""
            quiet_count = quiet_count + 1 if counts.total() == before and outcomes.empty() else 0

    following = asyncio.create_task(archiver.follow(lambda _last_s: float("inf"), 0.02))
    await asyncio.wait_for(archiver.is_following.wait(), PATIENCE_S)
    await settle()
    counts.clear()
    for step in range(6 * 3_600 // QUIET_S_MAX):
        skip(QUIET_S_MAX + 1)
        await settle()
        if step % (3_600 // QUIET_S_MAX) == 0:
            await archiver._take_inventory()
    pruned.clear()
    await archiver._add_and_try_to_prune()
    await asyncio.wait_for(pruned.wait(), PATIENCE_S)
    await settle()
    following.cancel()
    return counts.copy()


def test_an_idle_cluster_makes_at_most_3000_requests_a_day(programs, monkeypatch):
    clock, programs = SimpleNamespace(now_ns=0), Programs(programs and Path(programs))
    clock.now = lambda: clock.now_ns

    def skip(span_s):
        clock.now_ns += seconds(span_s)

    for module in (archiver_module, rounds):
        monkeypatch.setattr(module, "Stopwatch", lambda _clock: Stopwatch(clock))
    with tempfile.TemporaryDirectory(prefix="quorate-requests-") as name:
        os.chmod(name, 0o755)
        repository = backups.Repository(objects := Counted(backups.open_objects(f"{name}/backups")))
        repository.is_metered = True
        with LocalNode(Path(name), programs, "secret").running() as site:
            access = Access(site.at, {"user": "admin", "password": "admin-secret"})
            counts = access.run(lambda db: count_six_hours(db, repository, programs, skip))
        objects.counts.clear()
        asyncio.run(backups.rehearse(backups.Timeline(repository), print, programs=str(programs.directory)))
    # The test of a real day also reads the WAL of up to six hours.
    total = 4 * counts.total() + objects.counts.total() + counts["create", "wal"] + OF_OTHER_NODES + FOR_NOTICES
    print(f"{total} requests a day; in six hours: {dict(counts)}")
    assert counts["create", "moments"] >= 6 * 3_600 // QUIET_S_MAX
    assert total <= 3_000
