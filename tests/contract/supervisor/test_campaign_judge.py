"""After deleted WAL, the campaign excuses the commits of one second and no others."""

import contextlib
from types import SimpleNamespace

import psycopg
import pytest

from tests.contract.supervisor import load, mistakes
from tests.contract.supervisor.campaign import incidents, judge

DELETED_AT = 100


class Database:
    """A rig, its session and the clock. A failover has removed all rows."""

    def __init__(self):
        self.now, self.answer_at, self.is_answering = 0, 0, True

    def running(self):
        return []

    def connect(self):
        return contextlib.nullcontext(self)

    def execute(self, statement, _parameters=()):
        if statement.startswith("INSERT"):
            self.now = self.answer_at
            if not self.is_answering:
                raise psycopg.OperationalError
        return []


@pytest.fixture
def anomalies(monkeypatch):
    def play(began_s, ended_s, *, may_lose_commits=True, is_acknowledged=True):
        """Lose one commit that a reader has seen. Its times count from the deletion."""
        history = load.Load(database, is_heavy=False)
        database.now = DELETED_AT
        scene = SimpleNamespace(judge=judge.Judge(database), load=history, may_lose_commits=may_lose_commits)
        incidents.delete_wal_of_primary(scene, None)
        database.now, database.answer_at = DELETED_AT + began_s, DELETED_AT + ended_s
        database.is_answering = is_acknowledged
        with contextlib.suppress(psycopg.OperationalError):
            history._write(database, 1, writer := history.new_writer())
        history.reads.append((database.now, {writer: 1}))
        return set(history.anomalies())

    database = Database()
    for module in (load, judge):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: database.now, sleep=lambda _: None))
    monkeypatch.setattr(mistakes, "delete_wal", lambda _: None)
    return play


@pytest.mark.parametrize(("began_s", "ended_s"), [(-0.1, 0.1), (0.4, 0.5), (0.9, 16)])
def test_a_commit_in_the_second_after_the_deletion_may_be_lost(anomalies, began_s, ended_s):
    assert anomalies(began_s, ended_s) == set()
    assert anomalies(began_s, ended_s, is_acknowledged=False) == set()


@pytest.mark.parametrize(("began_s", "ended_s"), [(-0.2, -0.1), (1.1, 1.2), (10, 10.1)])
def test_a_commit_outside_that_second_is_reported_as_lost(anomalies, began_s, ended_s):
    assert anomalies(began_s, ended_s) == {"lost", "vanished"}
    assert anomalies(began_s, ended_s, is_acknowledged=False) == {"vanished"}


def test_nothing_is_excused_unless_the_primary_fails_afterwards(anomalies):
    assert anomalies(0.4, 0.5, may_lose_commits=False) == {"lost", "vanished"}
