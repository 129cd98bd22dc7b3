"""The commands and options of release 0.1.0 (commit cf03c0e)."""

import os
import subprocess
import sys

import pytest
import typer
from typer.testing import CliRunner

from quorate.cli import app
from quorate.cli.access import Access
from quorate.kernel.errors import UsageError, from_code

RUNNER = CliRunner(env={"QUORATE_ADMIN_PASSWORD": None, "QUORATE_PASSWORD": None})
COMMANDS = [
    "transfer-leader 2 {}",
    "repair carts --only {}",
    "snapshot join file {}",
    "members {} remove 2",
    "members {} add 4 a:1 a:2",
]


@pytest.fixture
def logins(monkeypatch, tmp_path):
    """Record who logs in, in a directory without the password file of `quorate up`."""
    found = []

    def log_in(login):
        found.append((login.get("user", "default"), login["password"]))
        raise typer.Exit

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(Access, "ask", lambda self, *_args, **_options: log_in(self.login))
    monkeypatch.setattr("quorate.backups.joining.join_snapshots", lambda *_args, access, key: log_in(access))
    return found


@pytest.mark.parametrize("line", COMMANDS)
def test_an_administrative_command_logs_in_with_the_old_password(line, logins):
    shown = [
        RUNNER.invoke(app, line.format("--password secret").split()),
        RUNNER.invoke(app, line.format("").split(), env={"QUORATE_PASSWORD": "secret"}),
        RUNNER.invoke(app, line.format("").split()),
    ]

    assert logins == [("default", "secret"), ("default", "secret"), ("default", "")]
    assert [one.stderr.count("deprecated; use --admin-password\n") for one in shown] == [1, 1, 0]


@pytest.mark.parametrize("line", COMMANDS)
def test_the_password_of_the_administrator_takes_precedence(line, logins, tmp_path):
    """Operators export QUORATE_PASSWORD for other commands, which must neither change this login nor warn."""
    args = line.format("").split()
    shown = [RUNNER.invoke(app, args, env={"QUORATE_PASSWORD": "secret", "QUORATE_ADMIN_PASSWORD": "given"})]
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "admin-password").write_text("stored\n")
    shown.append(RUNNER.invoke(app, args, env={"QUORATE_PASSWORD": "secret"}))

    assert logins == [("admin", "given"), ("admin", "stored")]
    assert [one.stderr for one in shown] == ["", ""]


def test_a_refusal_names_the_option_that_is_missing(monkeypatch, tmp_path):
    def refuse(*_args, **_options):
        raise from_code("NOPERM", "this user has no permissions to run the 'quorate.transfer' command")

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(Access, "ask", refuse)
    error = RUNNER.invoke(app, ["transfer-leader", "2"]).exception

    assert isinstance(error, UsageError)
    assert "--admin-password" in str(error)


@pytest.mark.parametrize(("command", "word"), [("bench", "parts"), ("bench", "check"), ("repair", " --password")])
def test_help_does_not_show_what_is_deprecated(command, word):
    shown = RUNNER.invoke(app, [command, "--help"])

    assert (shown.exit_code, word in shown.output) == (0, False)


@pytest.mark.slow
@pytest.mark.real
def test_bench_measures_the_checkers_from_any_directory(monkeypatch, tmp_path, capfd):
    (tmp_path / "benchmarks.py").write_text("raise SystemExit('the benchmarks of another project')")
    monkeypatch.chdir(tmp_path)
    shown = RUNNER.invoke(app, ["bench", "check", "--scale", "0.0002", "--only", "distinct", "--seed", "2"])

    assert shown.exit_code == 0
    assert "python -m benchmarks check" in shown.stderr
    assert "200 operations" in capfd.readouterr().out


def test_bench_measures_the_parts_that_are_named_or_all(monkeypatch):
    commands = []
    monkeypatch.setattr(
        subprocess, "run", lambda args, **_: commands.append(args) or subprocess.CompletedProcess(args, 0)
    )
    shown = [RUNNER.invoke(app, ["bench", "parts", *names]) for names in (["clocks"], [], ["gears"])]

    assert [command[command.index("parts") + 1 :] for command in commands] == [
        ["clocks"],
        ["anti_entropy", "clocks", "crdt", "leaderless", "sketches", "placement"],
    ]
    assert "unknown part 'gears'" in str(shown[2].exception)


TEST = """
from quorate.sim import settings, simulate

@simulate(seeds=50)
async def test_run(world):
    print("seed", world.choices.seed, "shrinks", settings.is_shrinking)
"""


def run_pytest(directory, *options):
    (directory / "test_program.py").write_text(TEST)
    (directory / "pytest.ini").write_text("[pytest]\nfilterwarnings = error\n")
    command = [sys.executable, "-m", "pytest", "-qs", "-p", "no:cacheprovider", "-p", "quorate.pytest_plugin", *options]
    environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=True).stdout


@pytest.mark.slow
@pytest.mark.real
def test_pytest_accepts_the_options_without_a_prefix(tmp_path):
    shown = run_pytest(tmp_path, "--seed", "7", "--no-shrink", "--no-spread")

    assert [line for line in shown.splitlines() if "shrinks" in line] == ["seed 7 shrinks False"]
    assert "warning: --seed is deprecated; use --sim-seed\n" in shown


@pytest.mark.slow
@pytest.mark.real
def test_a_project_keeps_its_own_option_of_the_same_name(tmp_path):
    (tmp_path / "conftest.py").write_text("def pytest_addoption(parser):\n    parser.addoption('--seed')\n")
    shown = run_pytest(tmp_path, "--seed", "own", "--seeds=3")

    assert shown.count("shrinks True") == 3
    assert [line for line in shown.splitlines() if "deprecated" in line] == [
        "warning: --seeds is deprecated; use --sim-seeds"
    ]
