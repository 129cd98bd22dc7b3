"""The plugins of pytest that record a suite, have it searched after its last test, and fail it for new findings."""

import sys
from collections.abc import Generator
from pathlib import Path
from typing import Any, Final

import msgspec
import pytest

from quorate.kernel.errors import UsageError
from quorate.races.finder import launcher
from quorate.races.finder.actions import Listener
from quorate.races.finder.options import Options
from quorate.races.finder.plans import Command
from quorate.races.finder.recorder import Recorder
from quorate.races.finder.report import Report, pytest_replay
from quorate.races.finder.session import Session
from quorate.races.finder.targets import RecordedTest

# The attribute of a test's report that has its `RecordedTest`. xdist sends it to the controller.
_RECORDED: Final = "quorate_recorded"


def start_finder(config: pytest.Config) -> None:
    """Register the plugins. Under xdist the workers record, and the controller searches."""
    if not hasattr(config, "workerinput"):
        try:
            options = Options.of(config.option, config.rootpath, is_verbose=config.option.verbose > 0)
            session = Session(options, rerun_command(config), pytest_replay, configuration=config.inipath)
            config.pluginmanager.register(_Finder(config, session))
        except UsageError as error:
            raise pytest.UsageError(str(error)) from None
    recorder = Recorder(config.option.races_database)
    config.pluginmanager.register(FixtureNames(recorder))
    config.pluginmanager.register(_Recording(recorder))


def rerun_command(config: pytest.Config) -> Command:
    """Return the command of the second process."""

    def arguments(directory: Path) -> list[str]:
        command = [sys.executable, "-m", launcher.MODULE, "-m", "pytest"]
        command += ["-p", "quorate.races.finder.rerun", f"--races-plan={directory}"]
        if config.pluginmanager.hasplugin("pytest_cov"):
            command.append("--no-cov")
        if config.pluginmanager.hasplugin("cacheprovider"):
            command.append(f"--override-ini=cache_dir={directory / 'cache'}")
        # The arguments of the suite may choose its settings and plugins. `rerun` overrides those that do not apply.
        return [*command, *map(str, config.invocation_params.args)]

    return Command(arguments, config.invocation_params.dir)


class FixtureNames:
    """A plugin that tells a listener which fixture runs."""

    def __init__(self, listener: Listener) -> None:
        self._listener = listener

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: Any) -> Generator[None, Any, Any]:
        """Count for a fixture."""
        with self._listener.in_fixture(fixturedef.argname):
            return (yield)


class _Recording:
    def __init__(self, recorder: Recorder) -> None:
        self._recorder = recorder

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        """Attach the recording to the last report of a test."""
        report = yield
        if report.when == "teardown":
            recorded = self._recorder.end_test(_own_id(item), str(item.path))
            setattr(report, _RECORDED, msgspec.json.encode(recorded).decode())
        return report


def _own_id(item: pytest.Item) -> str:
    """Return the id that a test has without xdist."""
    if getattr(item.config.option, "loadgroup", False) and item.get_closest_marker("xdist_group"):
        return item.nodeid.rpartition("@")[0]
    return item.nodeid


class _Finder:
    def __init__(self, config: pytest.Config, session: Session) -> None:
        self._config = config
        self._session = session
        self._failed_ids: set[str] = set()
        self._report: Report | None = None

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self._failed_ids.add(report.nodeid)
        if text := getattr(report, _RECORDED, None):
            recorded = msgspec.json.decode(text, type=RecordedTest)
            self._session.tests[recorded.test] = recorded
            if report.nodeid in self._failed_ids:
                self._session.failed_tests.add(recorded.test)

    @pytest.hookimpl(trylast=True)
    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if session.exitstatus not in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED) or session.shouldfail:
            return
        terminal = self._config.pluginmanager.getplugin("terminalreporter")

        def say(line: str) -> None:
            if terminal is not None:
                terminal.write(f"\n{line}", flush=True)

        self._report = self._session.search(say)
        if self._report.has_error:
            session.exitstatus = pytest.ExitCode.INTERNAL_ERROR
        elif self._report.is_interrupted:
            session.exitstatus = pytest.ExitCode.INTERRUPTED
        elif self._report.failure:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        if self._report is None:
            terminalreporter.section("find-races")
            terminalreporter.line("Nothing was searched, because the suite has not run to its end.")
            return
        for title, lines in self._report.sections():
            terminalreporter.section(title)
            terminalreporter.line("\n".join(lines))
        if failure := self._report.failure:
            # Only the terminal gets this report, for its last line. To `--last-failed` it would be an unknown test.
            report = pytest.TestReport("find-races", ("find-races", None, ""), {}, "failed", failure, "call")
            terminalreporter.stats.setdefault("failed", []).append(report)
