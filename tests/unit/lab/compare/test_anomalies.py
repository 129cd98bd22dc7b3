"""Refusals of keyspaces are explained by short histories with the anomaly."""

import pytest

from quorate.lab.compare.anomalies import show_anomaly
from quorate.node.server import Keyspace, Replication

WEAK = Replication(by="leaderless", read=1, write=1)
QUORUM = Replication(by="leaderless")


@pytest.mark.parametrize(
    ("anomaly", "keyspace", "step_count_max", "words"),
    [
        ("stale read", Keyspace(replication=WEAK), 2, ("writes", "reads nothing")),
        (
            "stale read",
            Keyspace(replication=Replication(by="leaderless", sloppy=True)),
            3,
            ("partition", "reads"),
        ),
        ("swallowed write", Keyspace(replication=QUORUM), 4, ("its clock:", "reads")),
        ("lost update", Keyspace(replication=QUORUM), 2, ("reads nothing and writes",)),
        ("lost write", Keyspace(replication=QUORUM, acknowledge=False), 3, ("loses power", "reads nothing")),
    ],
)
@pytest.mark.slow
def test_a_refusal_is_explained_by_a_short_history(
    anomaly: str, keyspace: Keyspace, step_count_max: int, words: tuple[str, ...]
) -> None:
    shown = show_anomaly(keyspace, anomaly)
    assert shown is not None
    assert shown.finding.verdict == "invalid"
    assert len(shown.steps) <= step_count_max, shown.lines
    assert all(word in "\n".join(shown.lines) for word in words), shown.lines


def test_other_anomalies_have_no_history() -> None:
    assert show_anomaly(Keyspace(replication=WEAK), "resurrection") is None
    assert show_anomaly(Keyspace(replication=Replication(by="leaderless", read=99)), "stale read") is None


def test_contradictory_time_limits_do_not_matter() -> None:
    late = Replication(by="leaderless", read=1, write=1, hint_window_s=999_999_999)
    assert show_anomaly(Keyspace(replication=late), "stale read") is not None
