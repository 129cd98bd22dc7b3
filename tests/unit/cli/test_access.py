"""Commands accept the address of a cluster and its password in several ways."""

import re
from pathlib import Path

import pytest
from typer.testing import CliRunner

from quorate.cli import app
from quorate.cli.access import KNOCK_TIMEOUT_S, Access
from quorate.kernel.errors import Unreachable, UsageError

RUNNER = CliRunner(env={"QUORATE_ADMIN_PASSWORD": ""})


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> list[Access]:
    found: list[Access] = []
    monkeypatch.setattr(
        Access, "ask", lambda self, name, *_args, **_: "{}" if name == b"STATUS" else found.append(self)
    )
    return found


@pytest.mark.parametrize("line", ["cluster members --at a:1 remove 2 {}", "cluster members remove 2 --at a:1 {}"])
def test_options_are_accepted_before_and_after_a_subcommand(line: str, asked: list[Access], tmp_path: Path) -> None:
    """The password is given directly, in a file, or in the environment."""
    (file := tmp_path / "password").write_text("secret\n")
    for option, variable in (("--admin-password secret", ""), (f"--admin-password @{file}", ""), ("", "secret")):
        shown = RUNNER.invoke(app, line.format(option).split(), env={"QUORATE_ADMIN_PASSWORD": variable})
        assert shown.exit_code == 0, shown.output
    assert [(one.at, one.login["user"], one.login["password"]) for one in asked] == [("a:1", "admin", "secret")] * 3


def test_nodes_that_do_not_answer_are_reported_before_a_long_command(monkeypatch: pytest.MonkeyPatch) -> None:
    """Removing a member through a wrong address once took 90 seconds to fail."""
    timeouts: list[float] = []

    def connect(_url: str, *, timeout: float, **_login: str) -> None:
        timeouts.append(timeout)
        raise Unreachable("no node answers")

    monkeypatch.setattr("quorate.api.connect", connect)
    with pytest.raises(Unreachable):
        Access("a:1", {}).ask(b"MEMBERS", b"REMOVE", b"2")
    assert timeouts == [KNOCK_TIMEOUT_S]


def test_a_password_is_never_shown(asked: list[Access]) -> None:
    """A password that begins with @ is taken as a file name, and the error does not show it."""
    shown = RUNNER.invoke(app, ["cluster", "members", "remove", "2", "--admin-password", "@hunter2"])
    assert isinstance(shown.exception, UsageError)
    assert re.search(r"cannot be read \(No such file", str(shown.exception))
    assert "hunter2" not in str(shown.exception) + shown.output
    assert asked == []


def test_the_version_is_shown() -> None:
    assert re.fullmatch(r"quorate \d+\.\d+\.\d+\n", RUNNER.invoke(app, ["--version"]).output)
