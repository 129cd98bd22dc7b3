"""A failure of ours never has the exit status of a verdict."""

import asyncio
import io
import json
import os
import re
import signal
import subprocess
import sys
from concurrent.futures.process import BrokenProcessPool
from pathlib import Path

import pytest
import typer
from rich.console import Console

from quorate.check.history import DEPTH_MAX
from quorate.cli import app, main
from quorate.cli.verdicts import COMMANDS, TRACEBACK_VARIABLE, statuses_of
from quorate.kernel.errors import Corrupt, DiskError, UsageError
from quorate.lab.campaigns import CampaignOptions, print_result
from quorate.lab.campaigns.campaign import CampaignResult
from quorate.node.process import maintenance

FAILURES = [
    KeyError("a bug"),
    AssertionError("two\nlines"),
    RecursionError(),
    MemoryError(),
    BrokenProcessPool(),
    BrokenPipeError(32, "Broken pipe"),
    PermissionError(13, "Permission denied", "file"),
    EOFError(),
    asyncio.CancelledError(),
    ExceptionGroup("tasks", [ValueError("inner")]),
    SystemExit(0),
    SystemExit(1),
    DiskError("broken"),
]
CHECKERS = [
    "demo",
    "lab check",
    "lab explore",
    "prove",
    "lab trust check",
    "lab trial",
    "lab league",
    "lab maelstrom-run",
]


@pytest.fixture
def quorate(monkeypatch, capsys):
    """Return a function that runs a command line, and returns its exit status and its standard error."""

    def run(*words):
        monkeypatch.setattr(sys, "argv", ["quorate", *map(str, words)])
        with pytest.raises(SystemExit) as end:
            main()
        return end.value.code, capsys.readouterr().err

    monkeypatch.setattr(sys, "excepthook", sys.excepthook)  # typer replaces it
    return run


def commands(group, prefix=""):
    for name, command in group.commands.items():
        yield prefix + name, command
        if hasattr(command, "commands"):
            yield from commands(command, f"{prefix}{name} ")


@pytest.fixture(scope="module")
def tree():
    return dict(commands(typer.main.get_command(app)))


@pytest.mark.parametrize("name", COMMANDS)
def test_every_failure_gives_the_error_status_and_one_line(name, tree, quorate, monkeypatch):
    monkeypatch.setattr(tree[name], "params", [])
    for failure in FAILURES:

        def fail(failure=failure):
            raise failure

        monkeypatch.setattr(tree[name], "callback", fail)
        status, error = quorate(*name.split())
        assert (status, error.count("\n")) == (4 if name == "lab sim" else 3, 1), error


def test_every_command_that_documents_a_verdict_is_guarded(tree):
    # Comparisons exit with 3 for their verdict.
    documented = [name for name, one in tree.items() if re.search(r"(?i)exit\s+status", one.help or "")]
    assert len(documented) > 10
    assert [name for name in documented if not statuses_of(name.split()) and "compare" not in name] == []


@pytest.mark.parametrize("name", CHECKERS)
def test_a_wrong_option_does_not_look_like_the_verdict_unknown(name, quorate):
    assert quorate(*name.split(), "--absent")[0] == 3


@pytest.mark.parametrize("name", COMMANDS)
def test_a_mistake_of_the_user_is_not_a_verdict(name, tree, quorate, monkeypatch):
    def fail():
        raise UsageError("wrong")

    monkeypatch.setattr(tree[name], "params", [])
    monkeypatch.setattr(tree[name], "callback", fail)
    assert quorate(*name.split()) == (3 if name in CHECKERS else 2, "usage: wrong\n")


def test_a_missing_file_is_an_error_and_a_bad_one_is_a_finding(quorate, tmp_path):
    absent, bad, members = tmp_path / "absent", tmp_path / "bad", tmp_path / "members"
    bad.write_text("node = 'one'")
    members.write_text(f'public.1 = "{"a" * 64}"')
    for command in (
        ["lab", "check"],
        ["lab", "trust", "check"],
        ["cluster", "keyspaces", "check"],
        ["cluster", "doctor"],
        ["import"],
        ["backup", "test"],
        ["backup", "verify"],
        ["security", "trail", "verify", "--trail-key", "k"],
    ):
        assert quorate(*command, absent)[0] == (3 if " ".join(command) in CHECKERS else 2), command
    assert quorate("security", "audit", "verify", bad, "--members", members)[0] == 1
    assert quorate("cluster", "keyspaces", "check", bad)[0] == 1


def test_the_traceback_is_available(tree, quorate, monkeypatch):
    monkeypatch.setattr(tree["lab check"], "callback", lambda **_: 1 / 0)
    assert "ZeroDivisionError at test_verdicts.py" in quorate("lab", "check")[1]
    monkeypatch.setenv(TRACEBACK_VARIABLE, "1")
    assert "1 / 0" in quorate("lab", "check")[1]


def history(value, form):
    """Return a read of a value that was never written, with that value on line 2."""
    steps = [("invoke", "null"), ("ok", value)]
    if form == "edn":
        return "".join(f"{{:process 1 :type :{kind} :f :read :value {one}}}\n" for kind, one in steps)
    lines = [f'{{"process": 1, "type": "{kind}", "f": "read", "value": {one}}}' for kind, one in steps]
    return "[" + ",\n".join(lines) + "]" if form == "json" else "\n".join(lines)


@pytest.mark.parametrize("brackets", ["[]", "{}"])
@pytest.mark.parametrize("form", ["jsonl", "stream", "json", "edn"])
def test_histories_are_checked_up_to_a_fixed_depth(form, brackets, quorate, tmp_path):
    path = tmp_path / "history"
    opening = "[" if brackets == "[]" else "{:a " if form == "edn" else '{"a": '
    options = ["--model", "register", *(["--stream"] if form == "stream" else ["--html", tmp_path / "page"])]
    for depth in (DEPTH_MAX - 1, DEPTH_MAX, 600, 100_000):
        path.write_text(history(opening * depth + "1" + brackets[1] * depth, form))
        status, error = quorate("lab", "check", path, *options)
        refusal = f"badhistory: {path}: line 2: values are nested deeper than {DEPTH_MAX} levels\n"
        assert (status, error) == ((1, "") if depth < DEPTH_MAX else (3, refusal))


def test_brackets_in_text_and_long_lists_are_not_nesting(quorate, tmp_path):
    (path := tmp_path / "history").write_text(history(json.dumps([["[{" * 500]] * 500), "jsonl"))
    assert quorate("lab", "check", path, "--model", "register") == (1, "")


def test_a_second_array_is_not_ignored(quorate, tmp_path):
    (path := tmp_path / "history").write_text(history("null", "json") + history("1", "json"))
    assert quorate("lab", "check", path) == (
        3,
        f"badhistory: {path}: line 2: the array ends here, but the file continues\n",
    )


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.parametrize("options", [[], ["--to", "edn"]])
def test_a_closed_pipe_does_not_make_a_valid_history_invalid(options, tmp_path):
    (path := tmp_path / "history").write_text(history("null", "jsonl"))
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as pipe:
        command = [sys.executable, "-m", "quorate", "lab", "check", path, *options]
        done = subprocess.run(command, stdout=pipe, stderr=pipe if options else subprocess.PIPE, check=False)
    assert (done.returncode, done.stderr) == (3, None if options else b"error: no verdict: [Errno 32] Broken pipe\n")


def test_a_campaign_with_a_dead_worker_has_not_found_a_bug():
    assert CampaignResult(troubles=["the process died twice"]).exit_status == 4
    assert CampaignResult(broken="the engine is gone").exit_status == 4


def test_a_campaign_without_a_run_has_not_passed():
    console = Console(file=io.StringIO())
    print_result(console, CampaignOptions(), CampaignResult())
    assert CampaignResult().exit_status == 4
    assert "no run failed" not in console.file.getvalue()


@pytest.mark.parametrize(
    ("options", "words"),
    [(["--schedule", "plan.json"], "--schedule needs --seed"), (["--seed", 1, "--level", "both"], "one --level")],
)
def test_a_replay_is_refused_if_it_would_leave_out_what_was_asked_for(options, words, quorate):
    status, error = quorate("lab", "sim", "--seeds", 1, *options)
    assert (status, words in error) == (2, True)


class Fatal:
    """Ends the process that unpickles it."""

    def __init__(self, number):
        self.number = number

    def __reduce__(self):
        return exec, (
            f"import os, resource; resource.setrlimit(resource.RLIMIT_CORE, (0, 0)); os.kill(os.getpid(), {self.number:d})",
        )


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.parametrize(("number", "error"), [(signal.SIGKILL, ChildProcessError), (signal.SIGABRT, Corrupt)])
def test_the_doctor_does_not_call_data_damaged_because_its_worker_was_killed(number, error, monkeypatch):
    monkeypatch.setattr(maintenance, "inspect_lmdb", Fatal(number))
    with pytest.raises(error):
        maintenance._require_sound(Path("state"))
