"""The election and the health machine together: they leave a healthy primary alone, and replace a harmed one."""

import pytest

from quorate.postgresql.health import replay
from quorate.postgresql.health.machine import Health
from quorate.postgresql.health.replay import Replay
from quorate.postgresql.health.room import Room
from quorate.postgresql.health.suspicion import Suspicion
from tests.searches import search
from tests.sim.health.incidents import NUISANCES, Incident, draw, failover_s, findings_of
from tests.sim.sql.test_planted_bugs import plant

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", search(range(400), quick_count=4))
def test_two_incidents_at_once_harm_no_healthy_server_and_the_cluster_becomes_whole(seed):
    assert findings_of(draw(seed)) == [], draw(seed)


@pytest.mark.long
@pytest.mark.parametrize("kind", [*NUISANCES, "firewall", "refused logins"])
def test_a_trouble_that_an_election_would_not_end_causes_none(kind):
    assert findings_of([Incident(kind, "all", span_s=2 if kind == "full lock table" else 40)]) == []


def test_one_refusal_after_slow_chores_restarts_no_standby():
    assert (
        findings_of([Incident("locked catalog", "standbys", 0.8), Incident("full lock table", "standbys", 5.7, 1.8)])
        == []
    )


BOUNDS_S = dict.fromkeys(["off", "paused", "cut", "crash", "frozen server", "short disk", "full disk"], 5)
BOUNDS_S |= dict.fromkeys(["frozen postmaster", "hung disk", "wrong MTU", "firewall", "refused logins"], 15)


@pytest.mark.parametrize("kind", search(BOUNDS_S, quick_count=1))
def test_another_node_takes_over_from_a_harmed_primary(kind):
    assert (failover_s(kind) or 1e9) <= BOUNDS_S[kind]


# Each was a fault of an earlier release: the change that brings it back, and the incidents that show it.
BUGS = {
    "an outage of the name server deposes the primary": (
        (Suspicion.note, "asked.answer is Answer.NOT_ASKED and asked.is_linked", "False"),
        [Incident("no names or descriptors", "all")],
    ),
    "a firewall for new connections causes a failover": (
        (Suspicion.needs_failover, "return self.reaches_only_others or", "return True or"),
        [Incident("firewall", "all")],
    ),
    "exhausted connections look like a failure": (
        (Suspicion.note, "(Answer.GIVEN, Answer.EXCUSED)", "(Answer.GIVEN,)"),
        [Incident("crowded", "all")],
    ),
    "two members that return together depose the primary": (
        (Health._note_view, "(former.is_cut_off and not view.is_cut_off)", "False"),
        [Incident("cut", "standbys", span_s=5)],
    ),
    "one statement that fills the disk ends all sessions": (
        (Room.is_short, "now_s - self._cancelled_s > limits.DELETION_S", "True"),
        [Incident("large sort", "primary")],
    ),
    "an error in one chore skips all later ones": (
        (Health.take_chore, "and at_s - round_s > limits.LOOK_S", "or at_s >= 0"),
        [Incident("broken ledger", "primary")],
    ),
    "a moment with a full lock table restarts both standbys": (
        (Replay._after_failure, "> limits.STANDBY_IDLE_S", ">= 0"),
        [Incident("full lock table", "standbys", span_s=1)],
    ),
    "a long recovery is interrupted": (
        (replay._condition, "min(still_s, look.idle_s)", "still_s"),
        [Incident("long recovery", "standby")],
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("name", BUGS)
def test_the_bug_is_found(name, monkeypatch):
    change, incidents = BUGS[name]
    assert findings_of(incidents) == []
    plant(monkeypatch, *change)
    assert any("the healthy node" in finding for finding in findings_of(incidents))
