"""Plans the units of each suite, in the order in which they start."""

import hashlib
import json
import math
import random
import re
import subprocess
import sys
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest

from tests import tiers
from tests.gate.results import TEST_S_MAX, Journal, Unit

_PYTEST = [sys.executable, "-m", "pytest", "-p", "tests.gate.recorder"]
# The commands that try new seeds. They share the hours of the soak equally.
CAMPAIGNS = {
    "campaign": ["quorate", "lab", "sim", "--level=all", "--turns"],
    "campaign-scenarios": ["tests.sim.scenarios"],
    "campaign-tickets": ["tests.contract.tickets.generator"],
}
# A campaign is divided into units of at most this length, so that a stop loses no more.
SLICE_S = 600
# The exit status of a campaign if no run failed but a coverage mark was missed.
MARK_MISSED = 3


@dataclass(frozen=True)
class File:
    """A file, with the marks and fixtures of its tests. Each name occurs once for each test that has it."""

    name: str
    marks: list[str] = field(default_factory=list)
    fixtures: list[str] = field(default_factory=list)
    is_collected: bool = False

    def may_have_cluster(self) -> bool:
        """A wrong yes costs only time, so that is the answer for all `real` tests outside the known places."""
        if not tiers.CLUSTER_FIXTURES.isdisjoint(self.fixtures):
            return True
        return "real" in self.marks and not tiers.WITHOUT_CLUSTERS.has(self.name)


def _names_in(folder: str) -> list[str]:
    return sorted(path.as_posix() for path in Path(folder).rglob("test_*.py"))


def _survey(names: list[str], directory: Path, timeout_s: float | None = None) -> list[File]:
    """Collect the files, and return them with the quick ones first. One that cannot be imported fails in its unit."""
    path = directory / "survey.json"
    command = [*_PYTEST, "--long", "--collect-only", "-qq", f"--survey={path}", *names]
    done = subprocess.run(command, capture_output=True, text=True, timeout=timeout_s, check=False)
    if not path.exists():
        sys.exit(f"pytest cannot collect the tests:\n{done.stdout}{done.stderr}")
    found = json.loads(path.read_text())
    path.unlink()
    files = [File(name, is_collected=name in found, **found.get(name, {})) for name in names]
    return sorted(files, key=lambda file: (file.may_have_cluster(), *map(file.marks.count, ("long", "slow"))))


def _journal_option(name: str, directory: Path) -> str:
    return f"--journal={Journal.of(directory, name).path}"


def _unit_of(file: File, directory: Path, *options: str) -> Unit:
    options += ("-q", "--durations=5", "-o", f"faulthandler_timeout={TEST_S_MAX}")
    command = [*_PYTEST, _journal_option(file.name, directory), *options, file.name]
    # The recorder judges a file without tests.
    return Unit(file.name, command, file.may_have_cluster(), other_status=pytest.ExitCode.NO_TESTS_COLLECTED)


def full(directory: Path) -> list[Unit]:
    """The checks, all files, and the other versions of the libraries."""
    units = [
        Unit("checks/types", [sys.executable, "-m", "mypy", "src"], has_tests=False),
        Unit("checks/lint", ["make", "lint"], has_tests=False),
        Unit("checks/layers", ["make", "layers"], has_tests=False),
        # It writes pages into `docs`, which tests read.
        Unit("checks/manual", ["make", "docs"], is_alone=True, has_tests=False),
        *(_unit_of(file, directory, "--long") for file in _survey(_names_in("tests"), directory)),
    ]
    for kind in ("lowest", "newest"):
        options = f"PYTEST_OPTIONS=-p tests.gate.recorder {_journal_option(f'versions/{kind}', directory)}"
        units.append(Unit(f"versions/{kind}", ["env", options, ".ci/versions", kind], is_alone=True))
    return sorted(units, key=lambda unit: unit.is_alone)


def rotation(directory: Path, commit: str, timeout_s: float | None) -> list[Unit]:
    """The files with `long` tests whose programs `.ci/run` installs, in an order that depends only on the commit."""
    files = _survey(list(filter(tiers.ROTATION.has, _names_in("tests"))), directory, timeout_s)
    files.sort(key=lambda file: hashlib.sha256(f"{commit} {file.name}".encode()).digest())
    return [_unit_of(file, directory, "--long") for file in files if "long" in file.marks or not file.is_collected]


def bounds(directory: Path) -> list[Unit]:
    """The files with bounds on time or rate, each alone."""
    names = [name for name in _names_in("tests") if re.search(rb"(?m)^\S.*mark\.bounds", Path(name).read_bytes())]
    return [replace(_unit_of(File(name), directory, "--long", "--bounds"), is_alone=True) for name in names]


def acceptance(directory: Path) -> list[Unit]:
    """The complete test suites of other projects."""
    return [_unit_of(file, directory, "--soak") for file in _survey(_names_in("tests/acceptance"), directory)]


def campaigns(directory: Path, hours: float) -> list[Unit]:
    """Each slice takes the results of the earlier ones from a file, so the last one judges the coverage of all."""
    units = []
    count = math.ceil(hours * 3600 / len(CAMPAIGNS) / SLICE_S)
    for name, module in CAMPAIGNS.items():
        command = [sys.executable, "-u", "-m", *module, "--seeds=0", f"--first={random.randrange(1 << 32)}"]
        command += [f"--results={directory / name}.jsonl", f"--hours={hours / len(CAMPAIGNS) / count}"]
        for number in range(1, count + 1):
            other_status = MARK_MISSED if number < count else 0
            units.append(Unit(f"{name}/{number}", command, is_alone=True, has_tests=False, other_status=other_status))
    return units


def soak(directory: Path, hours: float) -> list[Unit]:
    """New seeds, and then the files that do more with `--soak` than with `--long`."""
    names = [
        name
        for name in _names_in("tests")
        if not name.startswith("tests/acceptance/")
        and re.search(rb"soak|mark\.long|\bsearches\b", Path(name).read_bytes())
    ]
    return campaigns(directory, hours) + [_unit_of(file, directory, "--soak") for file in _survey(names, directory)]
