"""Settings and order of the whole suite.

A test that needs a program which is not installed is left out, and the last lines say how to run it. Continuous
integration installs those programs, so there it fails, unless it is long or needs what no package provides. In
the runs of `tests/gate`, each skip fails that `skips.toml` there does not list.
"""

import gc
import os
import signal
import sys
from collections.abc import Generator
from pathlib import Path

import hypothesis
import pytest

from quorate.lab.processes.programs import NotInstalled
from tests import forks, searches

pytest_plugins = ["tests.bounds", "tests.heap", "tests.patches", "tests.tiers", "tests.timing"]

# Tests with real processes mostly wait, so they get a worker in addition to one per core. They come first in the order,
# and xdist hands out consecutive tests, so one worker runs them while the others compute at a lower priority. A worker
# that has finished takes tests from the end of another's share. A cluster under load needs more than a core, and three
# of them starve each other. So those tests come first of all, where they run one after the other.
REAL_RANKS = {
    "tests/contract/journey/": -3,
    "tests/contract/live_import/": -3,
    "tests/contract/supervisor/": -3,
    "tests/contract/test_trial": -3,
    "tests/releases/": -3,
    "tests/contract/foreign/": -1,
    "tests/contract/scale/": -1,
    "tests/unit/": -1,
}
NICENESS = 5
# Campaigns leave a large heap behind, and each run of a foreign program visits all objects. So those come first.
RANKS = {
    "tests/unit/sim/": 0,
    "tests/contract/foreign/": 0,
    "tests/regressions/": 0,
    "tests/unit/lab/": 3,
    "tests/broken/": 3,
    "tests/sim/": 4,
}
SHARED_CLUSTERS = {"module_cluster", "shared_cluster"}
NEEDS_OF_THE_MACHINE = {"root, for network namespaces", "loop devices"}
_HAS_BEGUN = pytest.StashKey[bool]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--rewrite", action="store_true", help="rewrite golden transcripts and the cards of quorate prove")
    parser.addoption("--long", action="store_true", help="add the tests marked long, with one seed and size of each")
    parser.addoption("--soak", action="store_true", help="add the tests marked long, with all seeds and sizes")


def pytest_configure(config: pytest.Config) -> None:
    """Append the programs of this environment to the PATH, which the processes that tests start inherit."""
    gc.set_threshold(20_000, 10, 50)  # with the default, the collector keeps scanning the large heap of the test suite
    # A shell starts background jobs with SIGINT ignored, and the programs that tests interrupt would inherit that.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    for name in [name for name in os.environ if name.startswith("QUORATE_")]:  # they may name a cluster in production
        del os.environ[name]
    os.environ["QUORATE_PAGE_CACHE"] = "off"
    forks.install()
    searches.is_soaking = config.getoption("--soak")
    hypothesis.settings.load_profile("ci")  # the same examples in every run, and no limits on real time
    os.environ["PATH"] = os.pathsep.join([os.environ.get("PATH", os.defpath), str(Path(sys.executable).parent)])


def _leave_out_if_missing(item: pytest.Item) -> Generator[None, object, object]:
    try:
        return (yield)
    except NotInstalled as missing:
        if "CI" in os.environ and not searches.is_long(item) and missing.package not in NEEDS_OF_THE_MACHINE:
            raise
        pytest.skip(missing.package)


def _rank(item: pytest.Item) -> int:
    ranks, other = (RANKS, 2) if item.get_closest_marker("real") is None else (REAL_RANKS, -2)
    return next((rank for start, rank in ranks.items() if item.nodeid.startswith(start)), other)


@pytest.hookimpl(wrapper=True, optionalhook=True)
def pytest_xdist_auto_num_workers() -> Generator[None, int, int]:
    return (yield) + ("PYTEST_XDIST_AUTO_NUM_WORKERS" not in os.environ)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Leave out the long tests, unless an option adds them. Put the others in order, unless all are in one file."""
    if not searches.is_soaking:
        if config.getoption("--long"):
            left_out = set(searches.further_cases(items))
        else:
            left_out = set(filter(searches.is_long, items))
        config.hook.pytest_deselected(items=list(left_out))
        items[:] = [item for item in items if item not in left_out]
    places = {path: place for place, path in enumerate(dict.fromkeys(item.path for item in items))}
    if len(places) == 1:
        return
    # A module's cluster also uses the processor while it is idle, so it starts after the tests that do not need it.
    items.sort(key=lambda item: (_rank(item), places[item.path], not SHARED_CLUSTERS.isdisjoint(item.fixturenames)))
    # The tests that need a small heap begin the share of the second worker.
    if (worker_count := getattr(config, "workerinput", {}).get("workercount", 1)) > 1:
        early, others = [item for item in items if _rank(item) == 0], [item for item in items if _rank(item) != 0]
        share = len(items) // worker_count
        items[:] = others[:share] + early + others[share:]


def pytest_collection_finish() -> None:
    # Tests start pytest dozens of times, and these plugins would slow down each start.
    os.environ["PYTEST_ADDOPTS"] = "-p no:hypothesispytest -p no:anyio"


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item: pytest.Item) -> Generator[None, object, object]:
    if "PYTEST_XDIST_WORKER" in os.environ and _HAS_BEGUN not in item.session.stash:
        item.session.stash[_HAS_BEGUN] = True
        os.nice(0 if item.get_closest_marker("real") else NICENESS)
    return (yield from _leave_out_if_missing(item))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    return (yield from _leave_out_if_missing(item))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Report in one line how many tests were left out and how to run them."""
    needs = [report.longrepr[2].removeprefix("Skipped: ") for report in terminalreporter.stats.get("skipped", ())]
    if needs:
        names = ", ".join(sorted(set(needs)))
        terminalreporter.write_line(
            f"{len(needs)} tests were left out because they need {names}. On Debian, as root, .ci/full installs most."
        )
