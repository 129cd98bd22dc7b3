"""`quorate lab show`. The output of each demonstration is checked in test_tour.py."""

import pytest
from typer.testing import CliRunner

from quorate.cli.app import app
from quorate.kernel.errors import UsageError
from quorate.lab.show import demonstrate


def test_the_command_lists_demonstrations_and_passes_arguments():
    assert "wait-for graph" in CliRunner().invoke(app, ["lab", "show"]).output
    lost_update = ["lab", "show", "2pl", "r1[x] r2[x] w1[x] c1 w2[x] c2", "read-committed"]
    assert "lost-update" in CliRunner().invoke(app, lost_update).output
    assert "async def cells(world" in CliRunner().invoke(app, ["lab", "show", "cells", "--code"]).output


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["4pc"], "must be one of"),
        (["deadlock", "now"], "takes no arguments"),
        (["2pl", "r1(x)"], "must look like"),
        (["cells", "x"], "the seed must be"),
        (["history", "A:x"], "a step must look like"),
        (["2pl", ""], "between 1 and"),
        (["2pl", "c1 r1[x]"], "must end exactly once"),
        (["amdahl", "1", "5", "7"], r"takes \[SEED\] \[SERIAL_PERCENT\]"),
        (["amdahl", "1", "101"], "from 1 to 100"),
        (["merges", "L3=1"], "a step must be like"),
        (["checklist", "no-such.toml"], "cannot read no-such.toml"),
        (["burn-rate", "99", "no-such.yml"], "cannot read no-such.yml"),
        (["burn-rate", "99", __file__], "has no alert"),
        (["stellar", "all of them"], "all"),
        (["2pl", "c1", "snapshot"], "the level must be"),
    ],
)
def test_wrong_input_is_explained(words, message):
    with pytest.raises(UsageError, match=message):
        demonstrate(*words)
