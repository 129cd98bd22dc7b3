"""Gathers the requests of a suite, has them searched after its last test, and fails the session for new findings."""

import sys
from collections import Counter
from collections.abc import Iterable
from typing import Any

import msgspec
import pytest

from quorate.races.finder.databases import close_idle_connections
from quorate.races.finder.findings import add_accepted, read_accepted, sightings_of
from quorate.races.finder.plans import KINDS, Ending, RerunFailed, SearchPlan, SearchResult, Target, run_plan
from quorate.races.finder.report import sections
from quorate.races.finder.watch import REQUESTS, SeenRequest, Watch


def start_finder(config: pytest.Config) -> None:
    """Register the plugins. Under xdist the workers watch, and the controller searches."""
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(_Finder(config))
    config.pluginmanager.register(Watch())


def batches_of(requests: Iterable[SeenRequest]) -> list[list[SeenRequest]]:
    """Order requests so that a short budget covers many routes. Each batch needs a new database.

    First comes one request of each route, then those that write other tables, then repetitions. Requests without a
    visible write come last: they may still write through a function, a cache or a task.

    Among these, the sets of writes take turns. Otherwise one write of a middleware would use up the budget.
    """
    shapes: Counter[object] = Counter()
    routes: Counter[str] = Counter()
    turns: Counter[object] = Counter()
    ranks = {}
    ordered = sorted(requests, key=lambda one: (-len(one.writes), msgspec.structs.astuple(one.position)))
    for one in ordered:
        shape = (one.name, frozenset(one.writes))
        is_minor = shapes[shape] > 0 or not one.writes
        rank = (is_minor, one.is_flushed, not one.writes, shapes[shape], routes[one.name])
        peers = (rank, frozenset(one.writes))
        ranks[one.position] = (*rank, turns[peers])
        turns[peers] += 1
        routes[one.name] += 1
        shapes[shape] += 1
    batches: list[list[SeenRequest]] = []
    for one in sorted(ordered, key=lambda one: (ranks[one.position], len(one.writes))):
        if not batches or (batches[-1][-1].is_flushed and not one.is_flushed):
            batches.append([])
        batches[-1].append(one)
    return batches


class _Finder:
    def __init__(self, config: pytest.Config) -> None:
        option = config.option
        if not option.races_budget >= 0:
            raise pytest.UsageError(f"--races-budget must be 0 or more seconds, got {option.races_budget}")
        if option.races_switches < 1:
            raise pytest.UsageError(f"--races-switches must be at least 1, got {option.races_switches}")
        self._config = config
        self._plan = SearchPlan([], option.races_switches, option.races_redis, option.races_budget)
        self._path = config.rootpath / option.races_file
        self._accepted = read_accepted(self._path)
        self._requests: dict[str, list[SeenRequest]] = {}
        self._failed_tests: set[str] = set()
        self._results: list[SearchResult] = []
        self._closing_lines: list[str] = []
        # Why the search fails the session, or "".
        self._failure = ""

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self._failed_tests.add(report.nodeid)
        if found := getattr(report, REQUESTS, None):
            self._requests[report.nodeid] = msgspec.convert(found, list[SeenRequest])

    @pytest.hookimpl(trylast=True)
    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if session.exitstatus not in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED) or session.shouldfail:
            self._closing_lines.append("Nothing was searched, because the suite has not run to its end.")
            return
        if not self._requests:
            self._closing_lines.append(
                "Nothing was searched: no test has sent a writing request through the test client of Django, "
                "REST framework, WebTest, Flask or Starlette."
            )
            return
        try:
            self._search()
        except RerunFailed as failure:
            self._closing_lines.append(str(failure))
            self._end_the_rest(Ending.UNKNOWN, "the process of the search has ended early")
            self._failure = "the search has ended early"
            session.exitstatus = pytest.ExitCode.INTERNAL_ERROR
        new = {one.entry for one in sightings_of(self._results)} - self._accepted
        if new and self._config.option.races_accept:
            add_accepted(self._path, new)
            self._closing_lines.append(f"The new findings are now accepted in {self._path}.")
        elif new:
            self._closing_lines.append("FAILED: fix the new findings, or accept them with --races-accept.")
            self._failure = self._failure or "there are new findings"
            session.exitstatus = session.exitstatus or pytest.ExitCode.TESTS_FAILED

    def _search(self) -> None:
        chosen = []
        for test, requests in self._requests.items():
            for one in requests:
                if test in self._failed_tests:
                    one.obstacle = "the test has failed"
                if not one.obstacle and not one.outside_effect:
                    chosen.append(one)
        left_s = self._plan.budget_s
        if terminal := self._config.pluginmanager.getplugin("terminalreporter"):
            terminal.write(f"\nfind-races: searching for up to {left_s:g} s", flush=True)
        if orm := sys.modules.get("sqlalchemy.orm"):
            orm.close_all_sessions()
        close_idle_connections()
        for batch in batches_of(chosen):
            if left_s > 0:
                targets = [Target(one.position, one.name) for one in batch]
                run_plan(self._config, self._plan._replace(targets=targets, budget_s=left_s), self._results)
                left_s -= self._results[-1].spent_s
        self._end_the_rest(Ending.OUT_OF_TIME, "")

    def _end_the_rest(self, ending: Ending, reason: str) -> None:
        """Give each request a result of each kind, so that the totals leave none out."""
        done = {(one.target.position, one.kind) for one in self._results}
        for request in [one for requests in self._requests.values() for one in requests]:
            target = Target(request.position, request.name)
            for kind in KINDS:
                if request.obstacle:
                    self._results.append(SearchResult(target, kind, Ending.UNKNOWN, request.obstacle))
                elif request.outside_effect:
                    self._results.append(SearchResult(target, kind, Ending.OUTSIDE, request.outside_effect))
                elif (request.position, kind) not in done:
                    self._results.append(SearchResult(target, kind, ending, reason))

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        if self._results:
            is_verbose = self._config.option.verbose > 0
            for title, lines in sections(self._results, self._accepted, self._plan, is_verbose=is_verbose):
                if lines:
                    terminalreporter.section(title)
                    terminalreporter.line("\n".join(lines))
        else:
            terminalreporter.section("find-races")
        for line in self._closing_lines:
            terminalreporter.line(line, bold=True)
        if self._failure:
            # Only the terminal gets this report, for its last line. To `--last-failed` it would be an unknown test.
            report = pytest.TestReport("find-races", ("find-races", None, ""), {}, "failed", self._failure, "call")
            terminalreporter.stats.setdefault("failed", []).append(report)
