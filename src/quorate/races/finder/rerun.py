"""The plugin of the second process of pytest, which runs the tests that its `Searcher` asks for."""

import contextlib
from collections.abc import Generator
from pathlib import Path
from typing import Any, Final

import pytest
from _pytest.runner import runtestprotocol

from quorate.races.finder.plugin import FixtureNames
from quorate.races.finder.searcher import Searcher

# The options that choose or distribute tests, wait for a terminal, or would overwrite a report of the suite.
_OVERRIDES: Final = {
    **dict.fromkeys(["find_races", "races_accept", "lf", "stepwise", "usepdb", "trace", "pyargs", "distload"], False),
    **dict.fromkeys(["xmlpath", "htmlpath", "report_log", "json_report", "allure_report_dir", "pastebin"]),
    **dict.fromkeys(["deselect", "splits", "group"]),
    "keyword": "",
    "markexpr": "",
    "numprocesses": 0,
    "dist": "no",
    "tbstyle": "short",
}


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the option with which `run_plan` starts this process."""
    parser.addoption("--races-plan", type=Path)


@pytest.hookimpl(wrapper=True)
def pytest_cmdline_main(config: pytest.Config) -> Generator[None, Any, Any]:
    """Replace the options of the suite, before other plugins read them."""
    directory = config.option.races_plan
    searcher = Searcher(directory, pytest.skip)
    vars(config.option).update(_OVERRIDES, basetemp=directory / "temp", log_file=str(directory / "test-log"))
    files = {test.partition("::")[0] for test in searcher.plan.tests}
    config.args = [str(config.rootpath / file) for file in sorted(files)]
    config.pluginmanager.register(FixtureNames(searcher))
    config.pluginmanager.register(_Rerun(searcher))
    return (yield)


class _Rerun:
    def __init__(self, searcher: Searcher) -> None:
        self._searcher = searcher

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: Any) -> Generator[None, Any, Any]:
        log = self._searcher.usage_log
        is_kept = fixturedef.scope in ("session", "package")
        with log.for_all_tests() if log and is_kept else contextlib.nullcontext():
            return (yield)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: Any) -> bool:
        items = {item.nodeid: item for item in session.items}

        def run_test(test: str) -> str:
            if test not in items:
                return "no test has this id; was it renamed, or does its id change?"
            # With the session as the next item, the fixtures of the class and the module end with the test.
            for report in runtestprotocol(items[test], log=False, nextitem=session):
                if crash := getattr(report.longrepr, "reprcrash", None):
                    return "\n".join([crash.message.partition("\n")[0], report.longreprtext])
            return ""

        self._searcher.run(run_test)
        session.testsfailed = 0  # the results say which tests have failed or were not collected
        return True

    def pytest_unconfigure(self) -> None:
        self._searcher.close()
