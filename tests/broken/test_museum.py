"""Test the tests: every bug of the museum is caught within its seeds, and without the bug those seeds pass."""

import importlib
import subprocess
import sys

import pytest

from quorate.kernel import errors
from quorate.lab.campaigns import run_one
from quorate.lab.campaigns.options import LEVELS
from quorate.lab.hunts.guide import row_of, write_table
from quorate.lab.hunts.hunt import Measured, hunt
from quorate.lab.museum import BUGS, Bug, bug_named, planted
from quorate.lab.museum.bug import CHECKERS
from quorate.protocols.raft import Raft

# These hunts take as long as all other quick ones together.
_LONG = {
    "answer-before-the-repair",
    "halves-never-meet-again",
    "hint-dropped-when-sent",
    "lease-from-the-answer",
    "lease-on-a-drifting-clock",
    "new-owners-alone",
    "transfer-keeps-the-lease",
}
_SLOW = [bug for bug in BUGS.values() if bug.is_slow or bug.name in _LONG]
_QUICK = [bug for bug in BUGS.values() if bug not in _SLOW]
# A replay depends on the kind of run and not on the bug, so `make test-all` replays one bug of each kind.
_REPLAYED = {(bug.level, bug.design, bug.layer): bug for bug in _QUICK}


def _check(bug: Bug, *, is_replayed: bool = True) -> None:
    found = hunt(bug, first_seed=bug.first_seed, seed_count_max=bug.seeds_max)
    assert found.caught is not None, f"{bug.name} was not caught in {found.seed_count} seeds: the campaign is too weak"
    assert found.caught.kind in bug.caught_by
    if not found.caught.simulated_ns:  # other tests run each scope and script without a bug
        return
    options = found.caught.options
    if is_replayed:
        assert run_one(options).trace_hash == found.caught.trace_hash, "the command that was printed runs it again"
    without = run_one(options, is_planted=False)
    assert not without.is_failed, f"without the bug: {without.kind}: {without.sentence}"


@pytest.mark.slow
@pytest.mark.parametrize("bug", _QUICK, ids=lambda bug: bug.name)
def test_the_bug_is_caught_and_its_absence_is_not(bug: Bug) -> None:
    """One of its checkers catches it; the same run of the correct system passes."""
    _check(bug, is_replayed=bug in _REPLAYED.values())


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("bug", BUGS.values(), ids=lambda bug: bug.name)
def test_every_bug_is_caught_and_replayed(bug: Bug) -> None:
    """This includes the bugs whose moments are rare, which only `--long` runs."""
    _check(bug)


def test_there_are_enough_exhibits_and_each_says_where_it_was_seen() -> None:
    """Forty bugs, each with story, source, layer, checker and level."""
    assert len(BUGS) >= 40
    for bug in BUGS.values():
        assert bug.story.strip()
        assert bug.source
        assert bug.level in LEVELS
        assert set(bug.caught_by) <= set(CHECKERS)


def test_nothing_stays_planted() -> None:
    """After the block every module refers to the production class again."""
    import quorate.node.server.journals as module

    with planted(bug_named("no-up-to-date-check")):
        assert module.Raft is not Raft
    assert module.Raft is Raft


def test_what_is_loaded_while_a_bug_is_planted_names_the_production_class_after_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Runs load modules on demand; a bug left in one would affect every later run of the process."""
    import quorate.lab.campaigns as package
    import quorate.lab.campaigns.core_run as before

    monkeypatch.delitem(sys.modules, before.__name__)
    monkeypatch.setattr(package, "core_run", before)  # so that it is put back

    with planted(bug_named("no-up-to-date-check")):
        module = importlib.import_module(before.__name__)
        assert module.Raft is not Raft
    assert module is not before
    assert module.Raft is Raft


_TWO_HUNTS = """
from quorate.lab.campaigns import SimOptions, run_one
from quorate.lab.museum import bug_named

for name in ("answers-before-commit", "read-from-any-replica", "figure-8", "commits-beyond-the-message"):
    options = SimOptions(seed=bug_named(name).first_seed, level=bug_named(name).level, bug=name)
    print(run_one(options).kind)
print(run_one(options, is_planted=False).kind)
"""


@pytest.mark.slow
@pytest.mark.real
def test_one_exhibit_does_not_stand_in_the_way_of_the_next() -> None:
    """In a fresh process, the second bug of a level is planted like the first, and afterwards none is left."""
    said = subprocess.run([sys.executable, "-c", _TWO_HUNTS], capture_output=True, text=True, check=True)

    kinds = said.stdout.split("\n")

    assert kinds[1] == "not linearizable", "the second bug of whole servers"
    assert kinds[3], "the second bug of machines alone"
    assert not kinds[4], "the same run without it"


def test_an_unknown_bug_is_refused_with_the_known_names() -> None:
    """The error lists the known names."""
    with pytest.raises(errors.UsageError, match="figure-8"):
        bug_named("figure-9")


def test_a_measured_row_replaces_the_old_one_in_the_page(tmp_path) -> None:  # type: ignore[no-untyped-def]
    """The table is generated; the text around it stays."""
    page = tmp_path / "museum.md"
    page.write_text("before\n<!-- measured: begin -->\n<!-- measured: end -->\nafter\n", encoding="utf-8")
    one = Measured(
        bug="figure-8", hunt_count=4, caught_count=4, mean_seeds=9.0, mean_s=0.5, most_seeds=12, kinds=("invariant",)
    )

    write_table(page, [one])
    write_table(page, [one])

    text = page.read_text(encoding="utf-8")
    assert text.count(row_of(one)) == 1
    assert text.startswith("before\n")
    assert text.endswith("after\n")
