"""A change of a user has not succeeded while some node ignores it."""

import pytest
from typer.testing import CliRunner

from quorate.cli.access import Access
from quorate.cli.app import app
from quorate.kernel.errors import Refused
from quorate.node.doors.access import DEFINED_IN_FILE


@pytest.mark.parametrize("words", ["users delete ann", "users set ann off", "login ann"])
def test_a_user_that_stays_in_the_file_of_a_node_fails_the_command(monkeypatch, words):
    def ask(access, *args, **_options):
        if access.at == "b:1":
            raise Refused(DEFINED_IN_FILE)
        return "{}" if args == (b"STATUS",) else 1

    monkeypatch.setattr(Access, "ask", ask)
    command = ["security", *words.split(), "--admin-password", "secret", "--at"]

    assert CliRunner().invoke(app, [*command, "a:1,c:1"]).exit_code == 0
    with pytest.raises(Refused, match="b:1 has the user ann in its own file"):
        CliRunner().invoke(app, [*command, "a:1,b:1"], catch_exceptions=False)
