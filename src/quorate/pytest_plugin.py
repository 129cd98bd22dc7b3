"""The pytest plugin: options, fixtures, and reports for tests under `quorate.sim.simulate`.

Under xdist the seeds of one test are spread over the workers: the test becomes several items, each with some of its
seeds. The first item that fails writes its seed to a file. The others check this file before each seed and stop, so
only one failure is reported.

pytest loads this module in every project that it runs, so the simulator and the store are imported only when needed.
"""

import contextlib
import hashlib
import os
import sys
import tempfile
from collections.abc import AsyncIterator, Generator, Iterator
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any

import pytest

from quorate.race_options import add_options, why_no_finder

if TYPE_CHECKING:
    from quorate.races.finder.replays import Replays
    from quorate.sim import World
    from quorate.workers.app import App
    from quorate.workers.skipping import SkippingDatabase, SyncSkippingDatabase

# Items per worker, so that a worker that finishes early can take another one; and the minimum of seeds in an item.
_PARTS_PER_WORKER = 2
_PART_SEEDS_MIN = 4
_PART = "quorate_part"
_FAILURES = "quorate_failures"
_ASYNCIO_FIXTURES = "quorate_asyncio_fixtures"
_REPORTS = pytest.StashKey[list[str]]()
_DIRECTORY = pytest.StashKey[tempfile.TemporaryDirectory[str]]()
_IS_CONFIGURED = pytest.StashKey[bool]()
_current: list[pytest.Item] = []


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the command-line options."""
    group = parser.getgroup("quorate", "simulation")
    group.addoption("--sim-seed", metavar="SEED", help="run simulated tests with this seed (or shrunk run) only")
    group.addoption("--sim-seeds", metavar="COUNT", type=int, help="number of seeds to run, overriding each test's own")
    group.addoption("--sim-shrink-runs", metavar="COUNT", type=int, help="runs that shrinking may use")
    group.addoption("--sim-reports", metavar="DIR", type=Path, help="where to write the page and the run of a failure")
    group.addoption("--sim-no-shrink", action="store_true", help="do not shrink failing runs")
    group.addoption(
        "--sim-no-spread", action="store_true", help="under xdist: run all seeds of a test in one worker, as one item"
    )
    group.addoption(
        "--sim-audit",
        action="store_true",
        help="run one seed in fresh processes and report the first callback that differs",
    )
    add_options(parser.getgroup("quorate-races", "finding races").addoption)


def pytest_addhooks(pluginmanager: pytest.PytestPluginManager) -> None:
    """Keep pytest from rewriting the assertions of this package, as it does in every package that has a plugin.

    That would compile each module again, in every run where pytest cannot save the result. pytest has no public way
    to prevent it: a module with its marker PYTEST_DONT_REWRITE is still compiled. This hook precedes all others.
    """
    hook = getattr(pluginmanager, "rewrite_hook", None)
    getattr(hook, "_must_rewrite", set()).discard("quorate")
    getattr(hook, "_marked_for_rewrite_cache", {}).clear()


@pytest.hookimpl(wrapper=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> Generator[None, Any, Any]:
    """Replace SQLite before a conftest uses it."""
    given = vars(early_config.known_args_namespace)
    if any(map(given.get, ("find_races", "races_accept", "races_postgresql"))) and (problem := why_no_finder()):
        raise pytest.UsageError(problem)
    if given.get("races_postgresql"):
        _use_throwaway_postgresql(early_config)
    return (yield)


def _use_throwaway_postgresql(config: pytest.Config) -> None:
    from quorate.kernel.errors import UsageError
    from quorate.races.finder.throwaway import throwaway_postgresql

    stack = contextlib.ExitStack()
    config.add_cleanup(stack.close)
    try:
        stack.enter_context(throwaway_postgresql())
    except UsageError as error:
        raise pytest.UsageError(str(error)) from None


def pytest_configure(config: pytest.Config) -> None:
    """Load the simulator or the race finder if one of its options is given."""
    _add_asyncio_fixture(config)
    if (config.option.find_races or config.option.races_accept) and not config.option.collectonly:
        from quorate.races.finder.plugin import start_finder

        start_finder(config)
    if any(value for name, value in vars(config.option).items() if name.startswith("sim_")):
        _settings(config)


def _settings(config: pytest.Config) -> Any:
    """Return the simulator's settings; on the first call, pass the command-line options to them."""
    from quorate.kernel.errors import UsageError
    from quorate.sim import Recipe, settings

    if _IS_CONFIGURED in config.stash:
        return settings
    config.stash[_IS_CONFIGURED] = True
    token = config.getoption("--sim-seed")
    try:
        settings.recipe = None if token is None else Recipe.from_token(token)
    except UsageError as error:
        raise pytest.UsageError(f"--sim-seed: {error}") from error
    settings.seed_count = config.getoption("--sim-seeds")
    settings.is_shrinking = not config.getoption("--sim-no-shrink")
    settings.on_report = _keep
    settings.shrink_run_count = config.getoption("--sim-shrink-runs")
    settings.reports = config.getoption("--sim-reports") or config.rootpath / ".pytest_cache" / "simulation"
    settings.auditor = None
    log = os.environ.get("QUORATE_STEP_LOG")
    if log is not None:
        settings.auditor = _write_log
    elif config.getoption("--sim-audit"):
        settings.auditor = _audit
    return settings


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    """Give an xdist worker the directory in which the parts of a test report failures."""
    config = node.config
    if _DIRECTORY not in config.stash:
        config.stash[_DIRECTORY] = tempfile.TemporaryDirectory(prefix="quorate-failures-")
    node.workerinput[_FAILURES] = config.stash[_DIRECTORY].name


def pytest_unconfigure(config: pytest.Config) -> None:
    """Remove the failure files of the workers."""
    directory = config.stash.get(_DIRECTORY, None)
    if directory is not None:
        directory.cleanup()


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Split the seeds of a simulated test into parts, if there are workers to run them."""
    seed_count = getattr(metafunc.function, "quorate_seed_count", None)
    workers = getattr(metafunc.config, "workerinput", {}).get("workercount", 1)
    if seed_count is None or workers < 2:
        return
    settings = _settings(metafunc.config)
    is_one_run = (
        settings.recipe is not None or settings.auditor is not None or metafunc.config.getoption("--sim-no-spread")
    )
    if is_one_run:
        return
    if settings.seed_count is not None:
        seed_count = settings.seed_count
    part_count = min(workers * _PARTS_PER_WORKER, seed_count // _PART_SEEDS_MIN)
    if part_count > 1:
        metafunc.fixturenames.append(_PART)
        parts = [(number, part_count) for number in range(part_count)]
        metafunc.parametrize(_PART, parts, ids=[f"part{number + 1}of{part_count}" for number in range(part_count)])


@pytest.fixture
def quorate_part(request: pytest.FixtureRequest) -> tuple[int, int]:
    """Return which part of its seeds a simulated test runs. For the plugin only."""
    part: tuple[int, int] = request.param
    return part


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> Generator[None, Any, Any]:
    """Run one part of the seeds, if this item is a part."""
    callspec = getattr(pyfuncitem, "callspec", None)
    part = callspec.params.get(_PART) if callspec is not None else None
    if part is None:
        return (yield)
    from quorate.sim import FailedElsewhere, settings

    assert callspec is not None, "a part is a parameter"
    words = [word for word in callspec.id.split("-") if word != f"part{part[0] + 1}of{part[1]}"]
    settings.identity = pyfuncitem.nodeid.rsplit("[", 1)[0] + (f"[{'-'.join(words)}]" if words else "")
    failed = _failure_file(pyfuncitem, settings.identity)
    settings.part = part
    settings.failed_elsewhere = lambda: _seed_in(failed)
    settings.is_first_failure = lambda seed: _is_first(failed, seed)
    try:
        return (yield)
    except FailedElsewhere as news:
        pytest.skip(f"seed {news.seed} of this test has already failed in another part")
    finally:
        settings.part, settings.identity = (0, 1), None
        settings.failed_elsewhere = settings.is_first_failure = None


def _failure_file(item: pytest.Item, identity: str) -> Path:
    """Return the file that holds the failing seed of a test in this pytest run."""
    directory = Path(getattr(item.config, "workerinput")[_FAILURES])  # noqa: B009  xdist puts it there
    directory.mkdir(exist_ok=True)
    return directory / hashlib.blake2b(identity.encode(), digest_size=12).hexdigest()


def _is_first(file: Path, seed: int) -> bool:
    """Record the seed of a failure unless another part has done so; return whether this part was first."""
    try:
        with file.open("x", encoding="utf-8") as fresh:
            fresh.write(str(seed))
    except FileExistsError:
        return False
    return True


def _seed_in(file: Path) -> int | None:
    try:
        return int(file.read_text("utf-8"))
    except FileNotFoundError, ValueError:
        # Missing, or not completely written yet.
        return None


def _keep(report: str) -> None:
    if _current:
        _current[-1].stash.setdefault(_REPORTS, []).append(report)


def _write_log(_: str, program: Any, setup: Any, seed: int) -> None:
    """Run once and log every step; the test's result does not matter here."""
    from quorate.sim import Recipe, StepLog, measured, run_trial, settings

    setup = measured(program, setup)
    recipe = settings.recipe or Recipe(seed=seed)
    if "QUORATE_SECOND_RUN" in os.environ:
        run_trial(program, setup, Recipe(seed=recipe.seed + 1))
    with Path(os.environ["QUORATE_STEP_LOG"]).open("w", encoding="utf-8") as file:
        run_trial(program, setup, recipe, log=StepLog(file))


def _audit(identity: str, program: Any, setup: Any, seed: int) -> None:
    from quorate.sim import Recipe, audit, settings

    recipe = settings.recipe or Recipe(seed=seed)
    config = _current[-1].config
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "-x",
        "--rootdir",
        str(config.rootpath),
        "--sim-seed",
        recipe.to_token(),
    ]
    if config.pluginmanager.hasplugin("xdist"):
        command += ["-n", "0"]
    path, _, rest = identity.partition("::")
    step_count = audit([*command, f"{config.rootpath / path}::{rest}"], seed=seed)
    _keep(f"seed {seed}: {step_count} steps and payloads are equal in five processes")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, Any, Any]:
    """Remember which test is running."""
    _current.append(item)
    if "quorate.sim" in sys.modules:
        settings = _settings(item.config)
        settings.regressions = item.path.parent / "sim-regressions"
        settings.on_pass = lambda line: item.user_properties.append(("simulation", line))
        settings.on_notice = lambda line: item.user_properties.append(("simulation notice", line))
    try:
        return (yield)
    finally:
        _current.pop()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Attach the simulator's report."""
    report = yield
    if report.when == "call":
        report.sections += [("simulation", text) for text in item.stash.get(_REPORTS, [])]
    return report


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    """Print what each passing simulated test has covered, unless pytest is quiet; and always its notices."""
    shown = ("simulation", "simulation notice") if config.getoption("verbose") >= 0 else ("simulation notice",)
    lines = [
        (f"{report.nodeid}: {line}", name != "simulation")
        for report in terminalreporter.getreports("passed")
        for name, line in report.user_properties
        if name in shown
    ]
    if lines:
        terminalreporter.section("simulation")
    for line, is_notice in lines:
        terminalreporter.line(line, yellow=is_notice, bold=is_notice)


@pytest.fixture
def world() -> Iterator["World"]:
    """Provide a patched world whose seed is 0, or that of `--sim-seed`."""
    from quorate.sim import World, settings

    with World(settings.recipe.seed if settings.recipe is not None else 0, patch=True) as made:
        yield made


@pytest.fixture
def quorate_replay(pytestconfig: pytest.Config) -> "Replays":
    """Race or crash one request of another test, as the tests do that `--find-races` prints."""
    from quorate.races.finder.replays import Replays

    return Replays(pytestconfig)


@pytest.fixture
def quorate_app() -> "App | None":
    """Override this fixture to return the `quorate.App` that `quorate_db` and `quorate_async_db` run."""
    return None


@pytest.fixture
def quorate_db(quorate_app: "App | None") -> Iterator["SyncSkippingDatabase"]:
    """Provide an empty store whose time can be skipped, for a test that is a plain function."""
    from quorate.workers.skipping import open_skipping_sync

    with open_skipping_sync(quorate_app) as db:
        yield db


@pytest.fixture
def quorate_async_db(request: pytest.FixtureRequest, quorate_app: "App | None") -> Any:
    """Provide an empty store whose time can be skipped, for a test that pytest-asyncio or anyio runs."""
    # The store must be opened on the loop of the test, so by the plugin that runs the test.
    if request.node.get_closest_marker("asyncio") and request.config.pluginmanager.hasplugin(_ASYNCIO_FIXTURES):
        return request.getfixturevalue("_quorate_asyncio_db")
    if "anyio_backend" in request.fixturenames:
        return request.getfixturevalue("_quorate_anyio_db")
    pytest.fail("quorate_async_db needs a test with the mark asyncio or anyio; otherwise use quorate_db", pytrace=False)


@pytest.fixture
async def _quorate_anyio_db(quorate_app: "App | None") -> AsyncIterator["SkippingDatabase"]:
    from quorate.workers.skipping import open_skipping

    async with open_skipping(quorate_app) as db:
        yield db


def _add_asyncio_fixture(config: pytest.Config) -> None:
    """Declare the fixture for pytest-asyncio, which in its strict mode runs only those of its own decorator."""
    if (plugin := sys.modules.get("pytest_asyncio")) is None:
        return

    async def open_async(quorate_app: "App | None") -> AsyncIterator["SkippingDatabase"]:
        from quorate.workers.skipping import open_skipping

        async with open_skipping(quorate_app) as db:
            yield db

    fixtures = ModuleType(_ASYNCIO_FIXTURES)
    vars(fixtures)["db"] = plugin.fixture(name="_quorate_asyncio_db")(open_async)
    config.pluginmanager.register(fixtures, _ASYNCIO_FIXTURES)
