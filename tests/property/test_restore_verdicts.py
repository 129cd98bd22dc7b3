"""Whatever happens to the objects, a restore has the rows of its time or fails, and no verdict is falsely green.

A model writes the histories; tests/sim/archive runs the real archiver. The readers, the prunes and all verdicts are the
real ones. The WAL stands for the rows.
"""

import random

import pytest
from msgspec.structs import replace

from quorate.cli.backup_options import open_timeline
from quorate.cli.backup_reach import with_postgresql
from quorate.kernel.errors import Corrupt, UsageError
from quorate.node import backups
from quorate.node.backups import Repository, Timeline, reach
from quorate.node.backups.histories import _Below
from quorate.node.backups.postgresql.archive import Archive
from quorate.node.backups.postgresql.formats import WalPiece
from quorate.node.backups.pruning import remove_before
from quorate.node.backups.repository import to_date
from quorate.node.backups.upkeep import find_loss
from quorate.node.process import lineage
from quorate.postgresql.positions import History, Position
from tests.searches import search
from tests.sim.test_backups import Memory
from tests.unit.node.backups.test_postgresql_archive import HISTORY, moment_at
from tests.unit.node.backups.test_postgresql_reach import SECOND_US, Site

pytestmark = pytest.mark.slow

STEPS = ("base", "backup", "failover", "outage", "upgrade", "prune", "drill")
BEFORE_NEXT_ROUND_US = 10 * SECOND_US - 1
OF_DATA = ("site/archive", "site/backups", "site/blocks")


class Cluster(Site):
    """Each piece of its WAL has random rows."""

    def __init__(self, objects, location, rng):
        super().__init__(Repository(_Below(objects, f"{location}/")))
        self.history, self.rows, self.gaps, self.rng = HISTORY, {}, [], rng
        # The moments of its backups too.
        self.all_moments = []

    def write_wal(self, number):
        rows = self.rng.randbytes(10)
        self.repository.write(
            str(WalPiece(number, *self.system, self.history.timeline, self.lsn, self.lsn + 10, 5)), rows
        )
        return rows

    def _advance(self, number):
        self.log()
        self.rows[self.lsn] = self.write_wal(number)
        self.lsn += 10
        moment = moment_at(self.lsn, time_us=self.time_us, index=self.index, history=self.history)
        self.last = replace(moment, system=self.system)
        self.all_moments.append(self.last)
        return self.last

    def fail_over(self):
        """The archive has WAL of the old primary that no majority had."""
        self.write_wal(self.number)
        self.history = History(
            self.history.timeline + 1, (*self.history.forks, Position(self.history.timeline, self.lsn))
        )
        self.round(2)


def write_history(objects, rng):
    """Return production, and the repository that `init --for-restore` then gives to its successor."""
    site = Cluster(objects, "site", rng).fill("N")
    for step in rng.sample(STEPS, 4):
        if step == "prune":
            remove_before(site.repository, rng.choice(site.repository.numbers()))
        elif step == "failover":
            site.fail_over()
        elif step == "drill":
            Cluster(objects, lineage.successor_location("site", site.time_us / 1e6), rng).fill("N").log()
        elif step in ("outage", "upgrade"):
            site.gaps.append(site.interrupt(is_upgrade=step == "upgrade"))
            site.round(2)
        else:
            site.fill("N" if step == "base" else "s")
    site.log()
    return site, lineage.successor_location("site", site.time_us / 1e6 + 1)


def harms_of(objects):
    """Yield a description, and the new content of some objects; None removes one."""
    own = [name for name in objects if name.split("/")[1] not in (lineage.SUCCESSORS, lineage.SHARED_PLACE)]
    yield "nothing", {}
    for prefix in sorted({"/".join(name.split("/")[:depth]) for name in own for depth in range(2, 6)}):
        names = [name for name in own if f"{name}/".startswith(f"{prefix}/")]
        yield f"remove {prefix}", dict.fromkeys(names)
        yield f"truncate {prefix}", {name: objects[name][:-1] for name in names if objects[name]}
    for count in range(1, len(own)):
        yield f"expire the oldest {count}", dict.fromkeys(own[:count])
        yield f"lose the newest {count}", dict.fromkeys(own[-count:])
    yield "remove all marks", dict.fromkeys(name for name in own if not name.startswith(OF_DATA))


def recover(timeline, point):
    """Return the moment and the rows, after reading all that a restore needs."""
    for name in point.backup.blocks:
        timeline.repository.read(f"blocks/{name}", object)
    for image in point.backup.logged:
        list(timeline._entries(point, image))
    return point.moment, dict(map(timeline.archive.read_piece, timeline.archive.pieces(point.backup, point.moment)))


def outcome_of(work):
    try:
        return work()
    except Corrupt, UsageError:
        return None


def is_listed(time_us):
    lines = outcome_of(lambda: list(open_timeline("site", "").describe())) or []
    spans = [line.split()[3::2] for line in lines if line.startswith("PostgreSQL: restorable")]
    return any(start <= to_date(time_us) <= end for start, end in spans)


def is_wal_lost(site, before_us):
    timeline = Timeline(Repository(site.repository.objects))
    point = outcome_of(lambda: timeline.with_postgresql(timeline.before(before_us)))
    return point is not None and not outcome_of(lambda: timeline.archive.pieces(point.backup, point.moment))


def findings_in(site, location, wanted, harm, changes):
    """`wanted` has the moment for each time, which is None in a gap."""

    def restore(before_us):
        timeline = open_timeline(location, "", before_us)
        return recover(
            timeline, with_postgresql(timeline, timeline.before(before_us) if before_us else timeline.latest())
        )

    def test():
        return recover(timeline := open_timeline("site", ""), reach.latest_whole(timeline, site.last.time_us))

    def verify():
        timeline = open_timeline("site", "")
        return not [*timeline.problems(), *reach.problems_of_latest(timeline)]

    # What is left is the whole repository of an earlier time. Only the cluster knows better.
    is_traceless = harm.startswith("lose the newest")
    results = {before_us: outcome_of(lambda: restore(before_us)) for before_us in wanted}  # noqa: B023
    for before_us, result in results.items():
        if result is None:
            if wanted[before_us] and not any(name.startswith(OF_DATA) for name in changes):
                yield "a restore needs a mark"
        elif not result[1].items() <= site.rows.items():
            yield "a restore has foreign rows"
        elif result[0] != wanted[before_us] and not is_traceless:
            yield "a restore ends early" if wanted[before_us] else "a restore into a gap succeeds"
    verdicts = {"the test": test} | ({} if is_traceless else {"verify": verify})
    if not harm.startswith("truncate"):  # the status learns of that from the test
        verdicts["the status"] = lambda: not find_loss(Repository(site.repository.objects), site.last.time_us)
    if not harm.startswith("truncate"):  # a listing does not show that
        for before_us, result in results.items():
            if result is None and before_us and is_listed(before_us) and is_wal_lost(site, before_us):
                yield "the list has a time whose WAL is lost"
    is_promise_kept = results[None] is not None and results[None][0] == site.last
    for name, verdict in verdicts.items():
        is_green = bool(outcome_of(verdict))
        if is_green and not is_promise_kept:
            yield f"{name} is falsely green"
        elif not is_green and not changes:
            yield f"{name} fails without a reason"


def findings_of(seed, monkeypatch):
    rng, objects = random.Random(seed), Memory()
    monkeypatch.setattr(backups, "open_objects", lambda location: _Below(objects, f"{location}/"))
    site, location = write_history(objects, rng)
    first_us = site.repository.backup(site.repository.numbers()[0]).cluster.time_us
    kept = [moment for moment in site.all_moments if moment.time_us > first_us]
    moment = rng.choice(kept)
    wanted = {None: site.last, moment.time_us + BEFORE_NEXT_ROUND_US: moment}
    gaps = [(start_us, end_us) for start_us, end_us in site.gaps if start_us > first_us]
    wanted |= {start_us + BEFORE_NEXT_ROUND_US: None for start_us, _end_us in gaps}
    if sum(line.startswith("PostgreSQL: gap") for line in open_timeline("site", "").describe()) != len(gaps):
        yield "the list hides a gap"
    whole = dict(objects)
    for harm, changes in harms_of(whole):
        objects.clear()
        objects.update({name: data for name, data in (whole | changes).items() if data is not None})
        yield from (f"{finding}: {harm}" for finding in findings_in(site, location, wanted, harm, changes))


@pytest.mark.parametrize("seed", search(range(20), quick_count=1))
def test_a_restore_has_the_rows_of_its_time_or_fails_and_green_means_restorable(seed, monkeypatch):
    assert list(findings_of(seed, monkeypatch)) == []


def list_no_log_without_one_mark_and_trust_the_result(patch):
    segments = Repository.segments
    patch.setattr(Repository, "segments", lambda self: segments(self) if self.format == 5 else self.flat_segments())
    patch.setattr(reach, "require_no_loss", lambda *_: None)


def ignore_the_promise_of_the_status(patch):
    latest_whole = reach.latest_whole
    patch.setattr(reach, "latest_whole", lambda timeline, _promised_us=0: latest_whole(timeline))


def hide_the_gaps(patch):
    patch.setattr(Archive, "gaps", lambda *_: [])


def list_moments_without_their_wal(patch):
    patch.setattr(Archive, "last_whole", Archive.last_moment)


def share_one_place(patch):
    patch.setattr(lineage, "successor_location", lambda location, _time_s: f"{location}/{lineage.SHARED_PLACE}")


BUGS = {
    list_no_log_without_one_mark_and_trust_the_result: ["a restore ends early: remove site/pruned"],
    ignore_the_promise_of_the_status: ["the test is falsely green"],
    hide_the_gaps: ["the list hides a gap", "a restore into a gap succeeds"],
    list_moments_without_their_wal: ["the list has a time whose WAL is lost"],
    share_one_place: ["a restore has foreign rows: nothing"],
}


@pytest.mark.long
@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.__name__)
def test_the_bug_is_found(bug, monkeypatch):
    bug(monkeypatch)
    findings = (finding for seed in range(10) for finding in findings_of(seed, monkeypatch))
    for words in BUGS[bug]:
        assert any(finding.startswith(words) for finding in findings), words
