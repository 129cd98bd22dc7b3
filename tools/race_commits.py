"""Measures how soon `--find-races` has judged each of some consecutive commits, against the plain suite.

    python tools/race_commits.py --count 20 --finder='--races-postgresql' -- pytest -q

Run it in a clone of a project, whose checkout it changes. It searches the whole suite at the commit before the first,
and accepts its findings, as a team does.
Each later search ends as soon as only the verdicts are left that can wait. Times are those of the processor, for all
processes of a command.
"""

import argparse
import contextlib
import re
import shlex
import signal
import statistics
import subprocess
import sys
from typing import Final

import psutil

_JUDGED: Final = "the new and changed code has been searched"
_TOTALS: Final = re.compile(r"races: \d+ of|memory: |FAILED[: ]|.*\d+ (passed|failed)")


def _spent_s(root: psutil.Process) -> float:
    """Return the time of some processes, and of the children for which they have waited."""
    total_s = 0.0
    for process in [root, *root.children(recursive=True)]:
        with contextlib.suppress(psutil.NoSuchProcess):
            total_s += sum(process.cpu_times()[:4])
    return total_s


def _measure(command: list[str]) -> tuple[float, list[str]]:
    """Return the time until a command has ended or has judged the change, and its totals."""
    began_s, ended_s = _spent_s(psutil.Process()), 0.0
    totals = []
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as child:
        assert child.stdout is not None
        text = ""
        while letter := child.stdout.read(1):  # a line of progress ends only when the next one begins
            text += letter
            if not ended_s and text.endswith(_JUDGED):
                ended_s = _spent_s(psutil.Process())
                child.send_signal(signal.SIGINT)
        totals = [line for line in text.splitlines() if _TOTALS.match(line)]
    return (ended_s or _spent_s(psutil.Process())) - began_s, totals


def main() -> None:
    """Print one line for each commit, and the median."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--count", type=int, default=20, help="the number of commits that change a Python file")
    parser.add_argument("--last", default="HEAD", help="the last of them")
    parser.add_argument("--finder", default="", help="the further arguments of a search")
    parser.add_argument("--plain", default="", help="those of the plain suite, such as '-p no:quorate'")
    parser.add_argument("--continue", dest="continues", action="store_true", help="use the memory of an earlier call")
    parser.add_argument("suite", nargs="+", help="the command of the plain suite")
    given = parser.parse_args()
    log = ["git", "log", "--first-parent", "--format=%h", f"-{given.count + 1}", given.last, "--", ":/*.py"]
    first, *commits = reversed(subprocess.check_output(log, text=True).split())
    search = [*given.suite, "--find-races", "--races-budget=inf", *shlex.split(given.finder)]
    plain = [*given.suite, *shlex.split(given.plain)]
    if not given.continues:
        subprocess.check_call(["git", "checkout", "-q", first])
        sys.stdout.write(f"{first} first search: {_measure([*search, '--races-fresh', '--races-accept'])}\n")
    ratios = []
    for commit in commits:
        subprocess.check_call(["git", "checkout", "-q", commit])
        (plain_s, _), (search_s, totals) = _measure(plain), _measure(search)
        ratios.append(search_s / plain_s)
        sys.stdout.write(f"{commit} {search_s:.1f} s / {plain_s:.1f} s = {ratios[-1]:.1f} {totals}\n")
        sys.stdout.flush()
    if ratios:
        sys.stdout.write(f"median: {statistics.median(ratios):.1f}\n")


if __name__ == "__main__":
    main()
