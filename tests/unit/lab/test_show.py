"""`quorate show`."""

import pytest
from typer.testing import CliRunner

from quorate.cli.app import app
from quorate.kernel.errors import UsageError
from quorate.lab.show import DEMONSTRATIONS, demonstrate

POINTS = {
    "paxos": ["⇒ Decided(value=b'A')"],
    "failover": ["semi-sync  ######|.", "async      ######|x.", "semi-sync  ######|xxx", "down:\nsync       ######|."],
    "dirty-read": ["read x = 1", "read-committed invalid", "g1a", "read x = 0"],
    "2pl": ["write x waits for T1", "read y = 0, shared lock (lock point)", "serializable valid"],
    "2pc": ["blocked, waiting for 1", "⇒ committed\nOnly"],
    "2pc-replicated": ["⇒ committed\nNode 2"],
    "3pc": ["deliver 2→3 Move(phase='precommitted')", "⇒ committed\nNode 2"],
    "3pc-split": ["violated: all nodes have the same outcome"],
    "conflicts": ["150 ms        300      291"],
    "deadlock": ["deadlock T1 → T2 → T1", "serializable valid"],
    "coin-attack": ["0 of 3 decide\n  with Conf", "3 of 3 decide", "supported values: 0 of 20", "of Aux: 7 of 20"],
}


@pytest.mark.parametrize("name", DEMONSTRATIONS)
def test_a_demonstration_makes_its_point_on_one_screen(name):
    text = demonstrate(name)
    assert [point for point in POINTS[name] if point not in text] == []
    assert len(text.splitlines()) < 40


def test_the_command_lists_demonstrations_and_passes_arguments():
    assert "wait-for graph" in CliRunner().invoke(app, ["show"]).output
    lost_update = ["show", "2pl", "r1[x] r2[x] w1[x] c1 w2[x] c2", "read-committed"]
    assert "lost-update" in CliRunner().invoke(app, lost_update).output


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["4pc"], "must be one of"),
        (["deadlock", "now"], "takes no arguments"),
        (["2pl", "r1(x)"], "must look like"),
        (["2pl", ""], "between 1 and"),
        (["2pl", "c1 r1[x]"], "must end exactly once"),
        (["2pl", "c1", "snapshot"], "the level must be"),
    ],
)
def test_wrong_input_is_explained(words, message):
    with pytest.raises(UsageError, match=message):
        demonstrate(*words)
