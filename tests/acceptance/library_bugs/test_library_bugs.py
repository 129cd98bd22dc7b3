"""The simulator finds public bugs in the releases that had them, and blames no release that is correct.

With `-s` the test prints the rows of docs/testing/event-loop-orders.md.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.acceptance.suites import from_index

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

HERE = Path(__file__).parent
HASHES = dict(line.split() for line in (HERE / "releases.txt").read_text().splitlines()[1:])
NEEDS = {"anyio": ["sniffio==1.3.1"], "psycopg-pool": ["psycopg==3.1.20"]}
# Test in cases.py → library, affected release, fixed release, and how the bug shows.
BUGS = {
    "aiohttp_connector": ("aiohttp", "3.10.10", "3.10.11", "TimeoutError"),
    "aiorwlock_lock": ("aiorwlock", "1.5.0", "1.5.1", "TimeoutError"),
    "anyio_limiter": ("anyio", "4.9.0", "4.10.0", "TimeoutError"),
    "anyio_lock": ("anyio", "4.13.0", "4.14.0", "TimeoutError"),
    "anyio_stream": ("anyio", "4.3.0", "4.4.0", "an item was lost"),
    "async_lru_cache": ("async-lru", "2.0.3", "2.0.4", "KeyError"),
    "asynciolimiter_bucket": ("asynciolimiter", "1.1.1", "1.1.2", "TimeoutError"),
    "psycopg_pool_check": ("psycopg-pool", "3.2.7", "3.2.8", "PoolTimeout|a connection was lost"),
    "psycopg_pool_queue": ("psycopg-pool", "3.1.6", "3.1.7", "PoolTimeout|a connection was lost"),
    "redis_pool": ("redis", "5.0.1", "5.0.2", "TimeoutError"),
}
# The common load never does what this bug needs. It has a second test, written after its fix was read.
MISSED = ("anyio_lock",)
# This fixed release still loses a wake-up; lost_wake_ups.py shows it without the simulator.
STILL_WRONG = ("aiohttp_connector",)
# The same seeds fail with both releases. The last test shows that they fail because of the reported bug.
NOT_TOLD_APART = ("aiohttp_connector",)


def unpacked(release):
    # The wheels of aiohttp depend on the platform. Its sdist runs without its C extensions.
    return from_index(release, HASHES[release], sdist=release.startswith("aiohttp"), is_isolated=True)


def run(program, library, version, *args):
    return run_with(
        [unpacked(release) for release in (f"{library}=={version}", *NEEDS.get(library, ()))], program, *args
    )


def run_with(paths, program, *args):
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(str, paths)), "PYTHONHASHSEED": "0"}
    command = [sys.executable, HERE / program, *args]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=900, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


@pytest.mark.parametrize("case", [*BUGS, *(f"{case}_changed" for case in MISSED)])
def test_a_bug_is_found_and_its_fix_passes(case):
    library, affected, fixed, symptom = BUGS[case.removesuffix("_changed")]
    before, after = (run("cases.py", library, version, case) for version in (affected, fixed))
    without_turns = run("cases.py", library, affected, case, "0")
    first, first_without, first_after = (next(iter(errors), "none") for errors in (before, without_turns, after))
    print(f"\n| {case} | {affected} | {first} | {first_without} | {fixed} | {first_after} |")
    found = [seed for seed, error in before.items() if re.search(symptom, error) and seed not in after]
    assert bool(found) == (case not in (*MISSED, *NOT_TOLD_APART)), (before, after)
    assert bool(after) == (case in STILL_WRONG), after


@pytest.mark.parametrize("case", STILL_WRONG)
def test_a_fixed_release_that_fails_also_fails_on_asyncio(case):
    library, _, fixed, _ = BUGS[case]
    assert run("lost_wake_ups.py", library, fixed, library) == {"early": False, "between": True}


def test_the_installed_aiohttp_still_loses_the_wake_up():
    """When this fails, a release has the fix: report it in docs/testing/event-loop-orders.md."""
    assert run_with([], "lost_wake_ups.py", "aiohttp") == {"early": False, "between": True}


def test_aiohttp_passes_with_the_fix_that_the_report_proposes(tmp_path):
    """A waiter that is cancelled after its wake-up wakes the next one. No release has this line."""
    shutil.copytree(unpacked("aiohttp==3.10.10") / "aiohttp", tmp_path / "aiohttp")
    connector, place = tmp_path / "aiohttp" / "connector.py", "  # fut may no longer be in list\n"
    assert connector.read_text().count(place) == 1
    connector.write_text(connector.read_text().replace(place, f"\n{' ' * 24}self._release_waiter()\n"))
    assert run_with([tmp_path], "cases.py", "aiohttp_connector") == {}
