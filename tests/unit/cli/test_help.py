"""Every command has help for itself and its options, and an error is one sentence."""

import inspect
import re
from pathlib import Path
from typing import Any

import pytest
import typer.main
from typer.testing import CliRunner

from quorate.cli import app, main

RUNNER = CliRunner(env={"COLUMNS": "200", "TERM": "dumb", "NO_COLOR": "1"})


def commands() -> list[tuple[str, ...]]:
    found: list[tuple[str, ...]] = [()]

    def walk(group: Any, path: tuple[str, ...]) -> None:
        for name, command in sorted(getattr(group, "commands", {}).items()):
            if path or not command.hidden:
                found.append((*path, name))
                walk(command, (*path, name))

    walk(typer.main.get_command(app), ())
    return found


@pytest.mark.parametrize("path", commands(), ids=" ".join)
def test_every_command_and_option_has_help(path: tuple[str, ...]) -> None:
    shown = RUNNER.invoke(app, [*path, "--help"])
    assert shown.exit_code == 0
    assert "Usage: " in shown.output
    command: Any = typer.main.get_command(app)
    for name in path:
        command = command.commands[name]
    assert command.help, path
    assert (
        inspect.cleandoc(command.help).splitlines()[0].split("(")[0].rstrip().endswith((".", "…", "s", "e", "d", "t"))
    )
    for parameter in command.params:
        if parameter.param_type_name == "option" and parameter.name != "help" and not parameter.hidden:
            assert parameter.help, f"{path}: {parameter.name} has no help"


def test_the_first_help_fits_on_one_screen_and_says_what_the_readme_says() -> None:
    lines = RUNNER.invoke(app, ["--help"]).output.splitlines()
    listed = [line.split()[0] for line in lines if line.startswith("  ")]
    assert len(lines) < 24
    assert listed[0] == "up"
    assert sorted(listed) == [path[0] for path in commands() if len(path) == 1]
    assert lines[1].removesuffix(".") in (Path(__file__).parents[3] / "README.md").read_text("utf-8").replace("**", "")


def test_all_documented_commands_exist() -> None:
    names = {" ".join(path) for path in commands()}
    assert names >= {
        "up",
        "serve",
        "status",
        "cluster members",
        "cluster members add",
        "cluster members remove",
        "cluster transfer-leader",
        "cluster kill-command",
        "cluster snapshot save",
        "cluster snapshot restore",
        "cluster snapshot join",
        "cluster doctor",
        "cluster repair",
        "security certs",
        "lab trial",
        "lab check",
    }


@pytest.mark.parametrize(
    ("args", "sentence", "status"),
    [
        (["status", "--at", "nowhere"], "config: url: 'nowhere' is not host:port", 2),
        (["cluster", "doctor", "/nowhere/at/all"], "usage: /nowhere/at/all is not a node's data directory", 2),
        (["cluster", "snapshot", "restore", "/nowhere"], "Missing option '--config'", 2),
        (["serve"], "Missing option '--config'", 2),
        (["up", "--nodes", "10"], "Invalid value for '--nodes'", 2),
        (["cluster", "doctor", "/nowhere[at]all"], "usage: /nowhere[at]all is not a node's data directory", 2),
        (["security", "certs", "../a"], "usage: '../a' is not a valid certificate name", 2),
        (
            ["lab", "bench", "--clients", "x"],
            "usage: --clients: expected numbers above 0 separated by commas, got 'x'",
            2,
        ),
        (["lab", "bench", "--kinds", "x"], "usage: unknown kind of load 'x' (known: write, read)", 2),
        (["lab", "compare", "raft", "--jitter", "inf"], "usage: latency and jitter must be between 0 and 10,000 ms", 2),
        (["lab", "compare", "raft", "--real", "--on", "local:2"], "usage: --real runs on processes of this machine", 2),
        (["lab", "compare", "membership", "--profile", "x"], "usage: unknown profile 'x' (known: local, lan, wan)", 2),
        (
            ["lab", "placement", "compare", "--nodes", "3", "--replicas", "5"],
            "usage: 5 copies of each key need 5 nodes",
            2,
        ),
        (["lab", "placement", "compare", "--svg", "/nowhere/x"], "usage: cannot write to /nowhere/x", 2),
        (["lab", "explore", "2pc", "--html", "/nowhere/x"], "usage: cannot write to /nowhere/x", 3),
        (["lab", "sim", "--seed", "1", "--save", "/nowhere/x"], "usage: cannot write to /nowhere/x", 2),
        (["lab", "trial", "--fault-duration", "-1"], "Invalid value for '--fault-duration'", 3),
        (["lab", "trial", "--rate", "nan"], "usage: a trial needs at least one worker, one key and a rate above 0", 3),
        (["lab", "trial", "--rate", "nan"], "usage: a trial needs at least one worker", 3),
        (["lab", "nonsense"], "No such command 'nonsense'", 2),
        (["nonsense"], "No such command 'nonsense'", 2),
        (["cluster", "transfer-leader", "x"], "Invalid value for 'node'", 2),
    ],
)
def test_an_error_is_a_sentence_and_a_status(
    args: list[str], sentence: str, status: int, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("sys.argv", ["quorate", *args])
    monkeypatch.setenv("COLUMNS", "200")
    with pytest.raises(SystemExit) as end:
        main()
    shown = " ".join(capsys.readouterr().err.split())
    assert sentence in shown
    assert end.value.code == status
    assert "Traceback" not in shown


@pytest.mark.parametrize(
    ("path", "words"),
    [
        (["up"], "TOML file of [keyspaces.NAME] tables"),
        (["lab", "check"], "file with lines of [index, position] or [index, start, commit]"),
    ],
)
def test_brackets_in_a_help_text_are_not_markup(path: list[str], words: str) -> None:
    assert words in " ".join(RUNNER.invoke(app, [*path, "--help"]).output.split())


def test_an_invalid_schedule_file_is_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (file := tmp_path / "faults.json").write_text('{"items":')
    monkeypatch.setattr("sys.argv", ["quorate", "lab", "sim", "--seed", "1", "--schedule", str(file)])
    with pytest.raises(SystemExit):
        main()
    assert "is not a fault schedule" in " ".join(capsys.readouterr().err.split())


@pytest.mark.parametrize("path", commands(), ids=" ".join)
def test_no_help_is_cut_off_on_a_narrow_screen(path: tuple[str, ...]) -> None:
    """A long word without spaces would be truncated with an ellipsis."""
    shown = RUNNER.invoke(app, [*path, "--help"], env={"COLUMNS": "80"}).output.splitlines()
    assert all(len(line) <= 80 for line in shown)
    assert not [line for line in shown if re.search(r"[a-z]…", line)]
