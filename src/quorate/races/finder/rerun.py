"""The plugin of the second process. It runs a test up to one request, searches from there, and ends the test.

Up to that request the test runs exactly as in the suite, also inside the transaction of a `TestCase`. So its fixtures
call no `on_commit` function that the suite would not call. The request itself is only ever sent inside a search.
"""

import contextlib
import os
import pickle
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import Any, Final

import pytest
from _pytest.runner import runtestprotocol

from quorate.kernel.errors import UsageError
from quorate.races.finder.clients import ClientRequest, watch_clients
from quorate.races.finder.databases import SeparateDatabases
from quorate.races.finder.plans import PLAN_FILE, RESULTS_FILE, Ending, Kind, SearchPlan, SearchResult, Target
from quorate.races.finder.survey import Extent, OutsideEffect, SurveyCard, real_time_s, survey
from quorate.races.finder.watch import Numbering
from quorate.races.forks import NoVerdict
from quorate.races.source import Scenario

# These cannot commit with the rows of a view, so a crash can always lose them.
_LOST_IN_CRASHES: Final = ("mail", "mock", "cache", "django_session")
# The options that choose or distribute tests, wait for a terminal, or would overwrite a report of the suite.
_OVERRIDES: Final = {
    **dict.fromkeys(["find_races", "races_accept", "lf", "stepwise", "usepdb", "trace", "pyargs", "distload"], False),
    **dict.fromkeys(["xmlpath", "htmlpath", "report_log", "json_report", "allure_report_dir", "pastebin"]),
    **dict.fromkeys(["deselect", "splits", "group"]),
    "keyword": "",
    "markexpr": "",
    "numprocesses": 0,
    "dist": "no",
    "tbstyle": "line",
}


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the option with which `run_plan` starts this process."""
    parser.addoption("--races-plan", type=Path)


@pytest.hookimpl(wrapper=True)
def pytest_cmdline_main(config: pytest.Config) -> Generator[None, Any, Any]:
    """Replace the options of the suite, before other plugins read them."""
    directory = config.option.races_plan
    plan = pickle.loads((directory / PLAN_FILE).read_bytes())
    vars(config.option).update(_OVERRIDES, basetemp=directory / "temp", log_file=str(directory / "test-log"))
    files = {one.position.test.partition("::")[0] for one in plan.targets}
    config.args = [str(config.rootpath / one) for one in sorted(files)]
    config.pluginmanager.register(_Rerun(plan, directory / RESULTS_FILE))
    return (yield)


class _Rerun(Numbering):
    def __init__(self, plan: SearchPlan, results: Path) -> None:
        super().__init__()
        self._plan = plan
        self._results = results
        self._parent = os.getppid()
        self._databases = SeparateDatabases()
        self._target = plan.targets[0]
        # The searches of the target that have no result yet.
        self._pending: list[Kind] = []
        self._is_in_request = False
        # The budget begins with the first search, so creating the databases does not count.
        self._began_s: float | None = None
        watch_clients(self)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: Any) -> bool:
        items = {item.nodeid: item for item in session.items}
        for target in self._plan.targets:
            if os.getppid() != self._parent:  # the suite was killed
                break
            self._target = target
            self._pending = list(target.kinds)
            if self._spent_s() >= self._plan.budget_s:
                self._end_all(Ending.OUT_OF_TIME, "")
            elif item := items.get(target.position.test):
                # With the session as the next item, the fixtures of the class and the module end with the test.
                reports = runtestprotocol(item, log=False, nextitem=session)
                self._end_all(Ending.UNKNOWN, _why_not_reached(target, reports))
                self._began_s = self._began_s or real_time_s()
            else:
                self._end_all(Ending.UNKNOWN, "no test has this id; was it renamed, or does its id change?")
        session.testsfailed = 0  # the results say which tests have failed or were not collected
        return True

    def pytest_unconfigure(self) -> None:
        self._databases.close()

    def on_route(self, pattern: str) -> None:
        """See `Listener`. A request is searched before its route is known."""

    @contextlib.contextmanager
    def around(self, request: ClientRequest) -> Iterator[None]:
        """See `Listener`."""
        if self._is_in_request:
            yield
            return
        self._is_in_request = True
        try:
            if self.next_position() == self._target.position:
                self._search(request)
                pytest.skip("the request has been searched")
            yield
        finally:
            self._is_in_request = False

    def _search(self, request: ClientRequest) -> None:
        self._began_s = self._began_s or real_time_s()
        try:
            sends = [request.duplicate(), request.duplicate()]
            with self._databases.committed_fixtures():
                while self._pending:
                    kind = self._pending[0]
                    card = survey(
                        self._target.name or f"{request.method} {request.path}",
                        sends if kind == "race" else sends[:1],
                        self._scenario(kind),
                        Extent(self._began_s + self._plan.budget_s, self._plan.needs_one_failure),
                    )
                    self._end(_ending_of(card), card.obstacle, card)
                    if card.has_no_effect:
                        self._end_all(Ending.NO_EFFECT, card.obstacle)
        except OutsideEffect as effect:
            self._end_all(Ending.OUTSIDE, str(effect))
        except (NoVerdict, UsageError) as obstacle:
            self._end_all(Ending.UNKNOWN, str(obstacle))
        except Exception as error:  # noqa: BLE001  (the test must not catch it)
            self._end_all(Ending.UNKNOWN, f"the search has failed: {type(error).__name__}: {error}")

    def _scenario(self, kind: Kind) -> Scenario:
        plan = self._plan
        access: dict[str, Any] = {"redis": plan.redis, "allow_database": self._databases.names}
        if kind == "race":
            return Scenario(kind=kind, switches=plan.switch_count_max, ignore=plan.ignore, **access)
        return Scenario(kind=kind, ignore=[*plan.ignore, *_LOST_IN_CRASHES], **access)

    def _spent_s(self) -> float:
        return 0.0 if self._began_s is None else real_time_s() - self._began_s

    def _end(self, ending: Ending, reason: str, card: SurveyCard | None = None) -> None:
        result = SearchResult(self._target, self._pending.pop(0), ending, reason, card, self._spent_s())
        with self._results.open("ab") as file:
            file.write(pickle.dumps(result))

    def _end_all(self, ending: Ending, reason: str) -> None:
        while self._pending:
            self._end(ending, reason)


def _ending_of(card: SurveyCard) -> Ending:
    if card.failures:
        return Ending.REFUTED
    if card.has_no_effect:
        return Ending.NO_EFFECT
    if card.is_out_of_time:
        return Ending.OUT_OF_TIME
    if card.obstacle:
        return Ending.UNKNOWN
    return Ending.HELD


def _why_not_reached(target: Target, reports: list[pytest.TestReport]) -> str:
    reason = f"run alone, the test does not reach request {target.position.number}"
    for report in reports:
        if crash := getattr(report.longrepr, "reprcrash", None):
            return f"{reason}: {' '.join(crash.message.splitlines()[:1])}"
    return reason
