"""The stages of a major upgrade in the record, and the copies that a node puts aside. The explorer checks their order."""

import contextlib
import itertools
import os
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from quorate.kernel.errors import Refused
from quorate.node.server.postgresql.upgrade_commands import _begun, _without_former_copies
from quorate.postgresql import steps
from quorate.postgresql.positions import Position
from quorate.postgresql.record import Copy, Readiness, Stage, Vote
from quorate.postgresql.steps import Conversion, Fenced
from quorate.postgresql.supervisor.home import Home, Note
from quorate.postgresql.supervisor.upgrader import KeptCopies, Upgrader
from tests.unit.postgresql.test_election import END, LEADING, SERVING, step_of

OLD = replace(SERVING, version=15)
CONVERTING = OLD.upgrading(18, Stage.CONVERTING, attempt="second")
SPREADING = CONVERTING.spreading(88)
DONE = replace(SPREADING, upgrade=replace(SPREADING.upgrade, stage=Stage.DONE), primary=1, is_serving=True)


def fenced(system_id):
    return Fenced(Copy("s", system_id, END, has_served=True), "mine")


def test_an_election_leads_back_to_the_old_version_only_until_the_new_one_serves():
    for record in (CONVERTING, SPREADING):
        after = record.next_epoch()
        assert (after.epoch, after.version, after.system_id, after.stage) == (record.epoch + 1, 15, 77, Stage.FAILED)
        assert 77 not in (*after.former_system_ids, *after.discarded_system_ids)

    assert (DONE.next_epoch().version, DONE.next_epoch().system_id) == (18, 88)
    assert step_of(2, fenced(77), DONE.next_epoch(), readiness=Readiness.DOWN) == steps.Exchange()


def test_the_copy_of_an_earlier_attempt_is_not_spread():
    assert step_of(1, LEADING, CONVERTING, conversion=Conversion("first", 88)) == steps.Convert()
    assert step_of(1, LEADING, CONVERTING, conversion=Conversion("second", 88)).record == SPREADING


def test_a_vote_for_another_identifier_counts_for_nothing():
    record = replace(DONE.next_epoch(), votes={2: Vote(END, Readiness.READY, 88)})
    for system_id, is_claimed in ((77, False), (88, True)):
        votes = record.votes | {3: Vote(Position(1, 1), Readiness.READY, system_id)}

        step = step_of(2, fenced(88), replace(record, votes=votes), waited_s=9)

        assert isinstance(step, steps.Change) == is_claimed


def test_a_copy_that_the_record_does_not_know_is_not_put_aside():
    assert step_of(2, fenced(99), DONE).record.nodes[2].foreign_copy.system_id == 99


def test_an_upgrade_needs_its_rehearsal_and_the_programs_on_all_members():
    with pytest.raises(Refused, match="rehearsal"):
        _begun(OLD, version=18, stage=Stage.CONVERTING)
    with pytest.raises(Refused, match=r"nodes \[1, 2, 3\] lack PostgreSQL 17"):
        _begun(OLD, version=17, stage=Stage.REHEARSING)


@pytest.mark.real
def test_a_kept_copy_is_deleted_only_if_the_record_has_discarded_it(tmp_path):
    for system_id in (77, 88, 99):
        (tmp_path / f"kept/{system_id}/data").mkdir(parents=True)
    kept = KeptCopies(Home(tmp_path))

    def deleted(record):
        return [int(place.name) for place in kept.discarded(record)]

    assert [deleted(record) for record in (OLD, CONVERTING, SPREADING, DONE, DONE.next_epoch())] == [[]] * 5
    assert deleted(SPREADING.next_epoch()) == [88]
    assert deleted(_without_former_copies(DONE)) == [77]
    for record in (SPREADING, replace(SPREADING, is_serving=True), DONE.next_epoch()):
        with pytest.raises(Refused, match="all copies are kept"):
            _without_former_copies(record)


def upgrader_of(node, folder):
    return Upgrader(SimpleNamespace(home=Home(folder), setup=SimpleNamespace(node=node)), None, None)


@pytest.mark.real
def test_a_converter_that_has_restarted_gives_the_upgrade_up_and_a_standby_does_not(tmp_path):
    running, restarted, standby = (upgrader_of(node, tmp_path) for node in (1, 1, 2))
    running.conversion = Conversion("second", 88)

    for upgrader in (running, restarted, standby):
        upgrader.look(SPREADING)

    assert "restarted" in restarted.failure
    assert (running.failure, standby.failure) == ("", "")


@pytest.mark.real
def test_the_result_of_a_conversion_is_kept_while_the_record_needs_it(tmp_path):
    (result := tmp_path / "upgrade/new").mkdir(parents=True)
    upgrader = upgrader_of(1, tmp_path)
    upgrader.conversion = Conversion("second", 88)

    for record, is_kept in ((CONVERTING, True), (SPREADING, True), (SPREADING.next_epoch(), False)):
        upgrader.look(record)
        if upgrader._thread.ident:
            upgrader._thread.join()
        assert (result.exists(), 88 in upgrader.other_system_ids(record)) == (is_kept, is_kept)


class Crash(Exception):
    pass


def plant_crashes(monkeypatch, *names):
    """Return a list with the number of this thread's calls of `os` until a crash. Other threads only delete trash."""
    calls_left, thread = [-1], threading.current_thread()

    def crashing(function):
        def call(*args, **options):
            if threading.current_thread() is thread:
                calls_left[0] -= 1
                if not calls_left[0]:
                    raise Crash
            return function(*args, **options)

        return call

    for name in names:
        monkeypatch.setattr(os, name, crashing(getattr(os, name)))
    return calls_left


@pytest.mark.real
@pytest.mark.slow
def test_a_crash_at_any_point_of_an_exchange_leaves_each_copy_with_its_own_note(tmp_path, monkeypatch):
    """A half-rewound copy that got the note of a whole one would vote."""
    calls_left = plant_crashes(monkeypatch, "rename", "replace", "mkdir", "unlink", "rmdir")

    def exchange(home):
        kept = KeptCopies(home)
        if (home.data / "old").exists():
            kept.put_aside(77)
        if not home.data.exists():
            kept.take_back(88)

    for call_count in itertools.count(1):
        calls_left[0] = -1
        home = Home(Path(tmp_path, str(call_count)))
        for name, note in (("new", Note(secret="new")), ("old", Note(defect="half rewound"))):
            (home.data / name).mkdir(parents=True)
            home.save_note(note)
            if name == "new":
                KeptCopies(home).put_aside(88)
        calls_left[0] = call_count
        with contextlib.suppress(Crash):
            exchange(home)
            break
        calls_left[0] = -1
        if home.data.exists():
            assert bool(home.note().defect) == (home.data / "old").exists()
        exchange(home := Home(home.path))
        assert ((home.data / "new").exists(), home.note()) == (True, Note(secret="new"))
        assert "half rewound" in (home.path / "kept/77/copy.json").read_text()
    calls_left[0] = -1
    for thread in threading.enumerate():  # `rmtree` fails if `os.rmdir` is exchanged while it runs
        if thread.name == "deletion":
            thread.join(30)
    assert call_count > 5
