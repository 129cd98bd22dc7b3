"""A run keeps each first result, continues where it stopped, leaves no process, and is green only if all has passed."""

import importlib
import json
import os
import re
import signal
import subprocess
import sys
import time
from dataclasses import replace
from pathlib import Path

import psutil
import pytest

from tests import tiers
from tests.gate import keeper, recorder, runner, suites
from tests.gate.report import report
from tests.gate.results import Event, Journal, Plan, Unit
from tests.tidy.test_promises import marks_of
from tests.waiting import wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]

ROOT = Path(__file__).parents[2]
HEAD = """import os, pathlib, subprocess, time, pytest
from tests.bounds import check_bound

def note(word):
    with open("notes", "a") as file:
        print(word, file=file)

def leave_a_daemon():
    note(subprocess.check_output("setsid env -i sleep 600 >/dev/null 2>&1 & echo $!", shell=True, text=True).strip())

def wait_in_the_first_run():
    if not os.path.exists("notes.waited"):
        pathlib.Path("notes.waited").touch()
        time.sleep(600)

"""
CONFTEST = """pytest_plugins = ["tests.bounds"]
def pytest_addoption(parser):
    parser.addoption("--long", action="store_true")
    parser.addoption("--soak", action="store_true")
"""
PASSES = "def test_it(): pass"
SKIPS = "def test_it(): pytest.skip('a server')"


class Project:
    """A repository in the current directory, whose files belong to the suite `acceptance`."""

    def __init__(self):
        Path("tests/gate").mkdir(parents=True)
        Path("tests/conftest.py").write_text(CONFTEST)
        Path("pytest.ini").write_text(
            "[pytest]\naddopts = --import-mode=importlib\nmarkers =\n real\n slow\n long\n promise"
        )
        Path(".gitignore").write_text("notes*\n*cache*\n")
        self.allow_skips()
        self.git("init")

    def git(self, *arguments):
        identity = ["-c", "user.name=test", "-c", "user.email=test@example.invalid"]
        subprocess.run(["git", *identity, *arguments], capture_output=True, check=True)

    def write(self, folder="acceptance", **files):
        Path("tests", folder).mkdir(parents=True, exist_ok=True)
        for name, text in files.items():
            Path("tests", folder, f"test_{name}.py").write_text(HEAD + text)
        self.git("add", ".")
        self.git("commit", "--allow-empty", "--message=next")

    def allow_skips(self, *tests, message="a server", reason="none here"):
        names = json.dumps([f"tests/acceptance/{test}" for test in tests])
        Path(recorder.SKIPS).write_text(f'[[skip]]\ntests = {names}\nmessage = "{message}"\nreason = "{reason}"')

    def start(self, *options, suite="acceptance"):
        command = [sys.executable, "-m", "tests.gate", suite, *options]
        return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def run(self, *options, suite="acceptance"):
        process = self.start(*options, suite=suite)
        output, _ = process.communicate(timeout=120)
        return process.returncode, output.replace("tests/acceptance/", "")

    def notes(self):
        return Path("notes").read_text().split()


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    return Project()


def test_a_run_is_green_with_listed_skips_and_counts_them_apart(project):
    project.allow_skips("test_b.py::test_it", "test_c.py")
    project.write(a=PASSES, b=SKIPS, c="pytest.skip('a server', allow_module_level=True)")

    status, output = project.run()

    assert status == 0, output
    assert "Files and checks: 1 passed, 0 failed, 2 skipped, 0 unfinished, 0 not run." in output
    assert "Their tests: 1 passed, 0 failed, 2 skipped, 0 without a result." in output
    assert "SKIPPED test_c.py: a server" in output
    assert re.fullmatch(r"GREEN: acceptance on \w+", output.splitlines()[-1])


FAULTS = {
    "assertion": ("def test_it(): assert 1 == 2", "::test_it: assert 1 == 2"),
    "teardown": ("def test_it(request): request.addfinalizer(lambda: 1 / 0)", "::test_it: ZeroDivisionError"),
    "import": ("import absent_package", ": ModuleNotFoundError"),
    "crash": ("def test_it(): os.kill(os.getpid(), 9)", ": ended with status 137 before the end of"),
    "silent_exit": ("def test_it(): os._exit(0)", ": ended with status 0 before the end of"),
    "exit_at_import": ("if 'journal' in str(os.sys.argv): os._exit(0)", ": recorded no test"),
    "crash_at_exit": ("def test_it(): import atexit; atexit.register(os._exit, 7)", ": ended with status 7"),
    "empty": ("", f": skipped, and not listed in {recorder.SKIPS}: {recorder.NO_TESTS}"),
    "unlisted": (SKIPS, "::test_it: skipped, and not listed"),
    "unlisted_file": ("pytest.importorskip('absent_package')", ": skipped, and not listed"),
    "expected_failure": ("def test_it(): pytest.xfail()", "::test_it: skipped, and not listed"),
    "other_message": ("def test_it(): pytest.skip('root')", "::test_it: skipped, and not listed"),
    "listed_promise": (f"@pytest.mark.promise('A')\n{SKIPS}", "::test_it: a test of a promise was skipped"),
    "listed_promises": (
        f"pytest.skip('a server', allow_module_level=True)\n@pytest.mark.promise('A')\n{PASSES}",
        ": a test of a promise was skipped",
    ),
    "bound_without_mark": ("def test_it(): check_bound(True, '')", "::test_it: AssertionError: a test with a bound"),
}


@pytest.mark.parametrize("name", FAULTS)
def test_each_fault_fails_its_file_and_the_run_goes_on(project, name):
    text, finding = FAULTS[name]
    project.allow_skips("test_other_message.py::test_it", "test_listed_promise.py::test_it", "test_listed_promises.py")
    project.write(**{name: text}, z=f"@pytest.mark.real\n{PASSES}")

    status, output = project.run()

    assert status == 1, output
    assert f"FAILED test_{name}.py{finding}" in output
    assert "Files and checks: 1 passed, 1 failed, 0 skipped, 0 unfinished, 0 not run." in output


def test_a_listed_skip_needs_a_reason(project):
    project.allow_skips("test_a.py::test_it", reason="")

    with pytest.raises(pytest.UsageError, match="gives no reason"):
        recorder.listed_skips(Path())


def test_a_file_that_has_ended_runs_again_only_on_another_commit_or_in_a_fresh_run(project):
    project.write(a="def test_it():\n note('a')\n assert open('notes').read().count('a') > 1")

    assert [project.run()[0], project.run()[0], project.notes()] == [1, 1, ["a"]]
    assert [project.run("--fresh")[0], project.notes()] == [0, ["a", "a"]]
    project.write()
    assert [project.run()[0], project.notes()] == [0, ["a", "a", "a"]]


@pytest.mark.parametrize("stop", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_a_stopped_run_leaves_no_process_and_continues_with_the_files_that_never_ended(project, stop):
    waits = "@pytest.mark.real\ndef test_it(): leave_a_daemon(); wait_in_the_first_run()"
    project.write(a="def test_it(): note('a')", b=waits, c="@pytest.mark.real\ndef test_it(): note('c')")
    with project.start() as process:
        wait_until(Path("notes.waited").exists)
        status, output = project.run("--status")
        second = project.run()
        process.send_signal(stop)
        process.communicate()

    assert (status, "UNFINISHED test_b.py\nNOT RUN test_c.py\n" in output) == (3, True), output
    assert (second[0], "is in progress" in second[1]) == (2, True)
    assert process.returncode == (-stop if stop == signal.SIGKILL else 3)
    wait_until(lambda: not psutil.pid_exists(int(project.notes()[1])), "the end of the daemon")
    assert project.run()[0] == 0
    _, _, second_daemon, _ = project.notes()
    assert not psutil.pid_exists(int(second_daemon))


def test_a_failure_before_a_stop_counts_although_the_test_passes_afterwards(project):
    project.write(a="def test_it(): assert os.path.exists('notes.waited')\ndef test_next(): wait_in_the_first_run()")
    with project.start() as process:
        wait_until(Path("notes.waited").exists)
        process.terminate()
        process.communicate()

    status, output = project.run()

    assert (process.returncode, status) == (1, 1)
    assert "Their tests: 1 passed, 1 failed" in output


def test_a_failure_that_the_stop_causes_does_not_count(project):
    project.write(a="def test_it():\n try: wait_in_the_first_run()\n except KeyboardInterrupt: assert False")
    with project.start() as process:
        wait_until(Path("notes.waited").exists)
        process.terminate()
        process.communicate()

    assert (process.returncode, project.run()[0]) == (3, 0)


def test_a_file_that_hangs_fails_and_is_killed_although_it_ignores_signals(project, capsys, monkeypatch):
    deaf = "import signal; signal.signal(signal.SIGINT, signal.SIG_IGN)"
    project.write(a=f"def test_it(): {deaf}; leave_a_daemon(); note(os.getpid()); time.sleep(600)")
    (directory := Path(".cache").resolve()).mkdir()
    units = [replace(unit, silence_s_max=0.2) for unit in suites.acceptance(directory)]

    def wait_for_the_hang(_seconds):
        wait_until(lambda: Path("notes").exists() and len(project.notes()) == 2)
        time.sleep(0.05)

    monkeypatch.setattr(runner, "time", type("Time", (), {"sleep": wait_for_the_hang, "monotonic": time.monotonic}))
    runner.run(units, directory, lambda: False)

    assert report(units, directory) == "FAILED"
    assert "hung for 0 s before the end of tests/acceptance/test_a.py::test_it" in capsys.readouterr().out
    assert not any(psutil.pid_exists(int(number)) for number in project.notes())


def test_quick_files_come_first_two_at_a_time_and_clusters_alone(project):
    """`meet` ends only if two files run together."""
    meet = "note('(')\n while open('notes').read().count('(') < 2: time.sleep(0.01)\n time.sleep(0.3); note(')')"
    alone = "note('['); time.sleep(0.5); note(']')"
    project.write(
        a=f"@pytest.mark.real\ndef test_it(): {alone}",
        b=f"@pytest.fixture\ndef make_cluster(): pass\ndef test_it(make_cluster): {alone}",
        c="@pytest.mark.long\ndef test_it(): note('long')",
        d=f"def test_it():\n {meet}",
        e=f"def test_it():\n {meet}",
    )

    assert project.run()[0] == 0
    assert "".join(project.notes()) in ("(())long[][]", "(()long)[][]")


def test_a_file_whose_checkout_changes_fails(project):
    project.write(a="def test_it(): open('new.py', 'w').close()")

    status, output = project.run("--results=.cache/run")

    assert (status, "FAILED test_a.py: the checkout changed while it ran" in output) == (1, True), output
    status, output = project.run("--results=.cache/run")
    assert (status, "but the checkout has" in output) == (2, True), output


def test_a_selection_does_not_make_the_whole_run_green(project):
    project.write(a=PASSES, b=PASSES)

    assert project.run("--status")[0] == 2
    assert project.run("--only", "tests/typo")[0] == 2
    status, output = project.run("--only", "tests/acceptance/test_a")
    assert (status, "only 1 of 2 files" in output) == (0, True)
    assert project.run("--status")[0] == 3


def test_a_check_passes_only_with_its_statuses(tmp_path):
    statuses = {"zero": 0, "other": 3, "one": 1}
    units = [Unit(name, ["sh", "-c", f"exit {n}"], has_tests=False, other_status=3) for name, n in statuses.items()]
    units.append(Unit("absent", ["absent-program"], has_tests=False))

    runner.run(units, tmp_path, lambda: False)

    assert [Journal.of(tmp_path, unit.name).state() for unit in units] == ["passed", "passed", "failed", "failed"]


def test_a_line_that_a_crash_has_cut_hides_no_later_failure(tmp_path):
    journal = Journal(tmp_path / "journal")
    journal.path.write_text('\n{"outcome": "pas')

    journal.record(Event("failed", "test_it"))

    assert journal.state() == "failed"


@pytest.mark.parametrize(("first", "status"), [("pass", 0), ("assert False", 1)])
def test_a_rotation_names_the_file_that_it_cuts_and_keeps_a_failure_before_the_cut(project, first, status):
    long = f"def test_first(): {first}\n@pytest.mark.long\ndef test_it(): wait_in_the_first_run()"
    project.write("sim", cut=long, quick=PASSES)
    project.write(elsewhere=long)

    found, output = project.run(f"--minutes={(runner.STOP_S + keeper.GRACE_S) / 60}", suite="rotation")

    assert (found, "UNFINISHED tests/sim/test_cut.py" in output) == (status, True), output
    assert f"0 passed, {status} failed, 0 skipped, {1 - status} unfinished, 0 not run." in output


def test_the_commit_alone_chooses_the_order_of_a_rotation(project):
    project.write("sim", **{f"n{number}": f"@pytest.mark.long\n{PASSES}" for number in range(8)})

    first, again, other = ([unit.name for unit in suites.rotation(Path.cwd(), commit, None)] for commit in "aab")

    assert first == again != other
    assert len(set(first) & set(other)) == 8


@pytest.mark.parametrize(("last", "status"), [("pass", 0), ("assert 1 == 2", 1)])
def test_a_missed_bound_fails_only_the_benchmark_and_the_test_goes_on(project, last, status):
    mark = "@pytest.mark." + "bounds"  # this file is not a part of that suite
    project.write(a=f"{mark}\ndef test_it(): check_bound(False, '1 s'); {last}", b=PASSES)

    found, output = project.run()
    assert (found, "MISSED BOUND test_a.py::test_it: 1 s" in output) == (status, not status), output
    found, output = project.run(suite="bounds")
    assert (found, "0 passed, 1 failed" in output) == (1, True), output


def test_a_missed_bound_fails_a_program_that_is_not_a_test():
    code = "from tests.bounds import check_bound; check_bound(False, '1 s')"

    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=False)

    assert "missed the bound: 1 s" in done.stderr


def test_the_slices_of_a_campaign_share_their_seeds_and_the_last_one_judges_the_coverage(tmp_path):
    Plan("commit", suites.campaigns(tmp_path, hours=0.75)).save(tmp_path)

    first, last = (unit for unit in Plan.load(tmp_path).units if unit.name.startswith("campaign/"))

    assert first.command == last.command
    assert "--hours=0.125" in first.command
    assert (first.other_status, last.other_status) == (suites.MARK_MISSED, 0)


@pytest.mark.parametrize("test", sorted({test for test, _message in recorder.listed_skips(ROOT)}))
def test_each_listed_skip_exists_and_is_not_a_test_of_a_promise(test):
    path, _, name = test.partition("[")[0].partition("::")
    if name:
        module = importlib.import_module(path.removesuffix(".py").replace("/", "."))
        assert "promise" not in {mark.name for mark in marks_of(module) + marks_of(getattr(module, name))}
    else:
        assert "mark.promise" not in (ROOT / path).read_text("utf-8")


def test_no_file_in_the_places_without_clusters_starts_one():
    starts = re.compile(r"\b(new_rig|running_site|run_real|QuorateSystem)\(|\bRealCluster\(.*, [2-9]\b")
    files = [path for path in ROOT.glob("tests/**/*.py") if tiers.WITHOUT_CLUSTERS.has(os.path.relpath(path, ROOT))]

    assert [path for path in files if starts.search(path.read_text("utf-8"))] == []
