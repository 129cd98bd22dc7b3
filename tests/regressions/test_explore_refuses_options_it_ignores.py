"""`quorate lab explore 2pc --crashes 1` explored no crash and said that every property holds."""

import pytest
from typer.testing import CliRunner

from quorate.cli.app import app
from quorate.kernel.errors import UsageError


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["2pc", "--crashes", "1"], "2pc does not use --crashes; it supports: --nodes"),
        (["flp", "--nodes", "3"], "flp does not use --nodes"),
        (["raft-forgets-votes", "--bug", "x"], "does not use --bug"),
        (["leaderless", "--proposals", "3"], "between 0 and 2, got 3"),
        (["2pc", "--guided"], "--walks"),
    ],
)
def test_an_option_that_a_scope_ignores_is_refused(arguments, words):
    result = CliRunner().invoke(app, ["lab", "explore", *arguments])
    assert isinstance(result.exception, UsageError)
    assert words in str(result.exception)
    assert result.exception.exit_status == 3
