"""Gathers the recorded tests of a suite, has them searched after the last one, and makes the report."""

import functools
import sys
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import Final

from quorate.races.finder.accepted import add_accepted, read_accepted
from quorate.races.finder.agenda import Agenda, add_limits, surplus_witnesses
from quorate.races.finder.borrowing import pairs_among
from quorate.races.finder.coverage import (
    BEYOND_BUDGET,
    TEST_FAILED,
    TOO_MANY_VALUES,
    coverage_of,
    reason_of,
    rivals_by_route,
    untried_pairs,
)
from quorate.races.finder.databases import close_idle_connections
from quorate.races.finder.demands import Demands
from quorate.races.finder.findings import Finding, Sighting, merged, sightings_of
from quorate.races.finder.memory import Memory
from quorate.races.finder.options import Options
from quorate.races.finder.plans import Command, Ending, RerunFailed, SearchPlan, SearchResult, Stop, run_plan
from quorate.races.finder.report import TITLES, Report, Shown, counted
from quorate.races.finder.report_files import write_html, write_junit
from quorate.races.finder.surroundings import surroundings
from quorate.races.finder.survey import RESPONSE, real_time_s
from quorate.races.finder.targets import KINDS, SESSIONS, RecordedTest, Target
from quorate.races.statement_texts import printable

_PROGRESS_S: Final = 10
# A CI may kill the run at its own time limit, so the memory is also saved this often.
_SAVE_S: Final = 60
# The search stops when this many routes in a row have no verdict for the same reason.
_EQUAL_FAILURE_COUNT_MAX: Final = 3
_STOPPED: Final = f"the search has stopped after {_EQUAL_FAILURE_COUNT_MAX} equal failures"
_INTERRUPTED: Final = "the search was interrupted"
_NO_REQUESTS: Final = (
    "no test has sent a writing request through RequestFactory, or through a test client of Django, REST framework, "
    "Ninja, WebTest, Flask, Starlette or httpx"
)


class Session:
    """One search of a suite.

    Args:
        options: those of the command line.
        command: starts the second process.
        replay: returns the lines that tell how to search a finding again.
        configuration: the file of the test runner's settings, if there is one.

    Raises:
        UsageError: the file of accepted findings cannot be read.
    """

    def __init__(
        self,
        options: Options,
        command: Command,
        replay: Callable[[Shown, Options], list[str]],
        configuration: Path | None = None,
    ) -> None:
        self._options = options
        self._command = command
        self._replay = replay
        self._accepted = read_accepted(options.accepted_file)
        found = surroundings(
            {
                "the options": (options.switch_count_max, options.redis, options.of_database),
                "the configuration of the tests": configuration and configuration.read_bytes(),
            }
        )
        self._memory = Memory(options.memory_folder, command.directory, found, is_fresh=options.is_fresh)
        self.tests: dict[str, RecordedTest] = {}
        self.failed_tests: set[str] = set()
        self._results: list[SearchResult] = []
        # The last of the equal failures at which the search has stopped.
        self._obstacle: SearchResult | None = None
        # The lines of older formats that have accepted something → the lines that say exactly what.
        self._replacements: defaultdict[str, set[str]] = defaultdict(set)

    def search(self, say: Callable[[str], object]) -> Report:
        """Search, accept and write files as the options say. `say` gets the lines of progress."""
        # Workers of xdist end in any order, and the choice of targets must not depend on it.
        tests = [self.tests[name] for name in sorted(self.tests)]
        add_limits(tests)
        passed = [test for test in tests if test.test not in self.failed_tests]
        borrowed, blocked = pairs_among(passed)
        own = [target for test in passed for target in test.targets]
        surplus = surplus_witnesses(own, self._options.witness_count_max)
        targets = [*(target for target in own if target.witness not in surplus), *borrowed]
        blocked += [(target, TOO_MANY_VALUES) for target in own if target.is_pair and target.witness in surplus]
        for test in tests:
            blocked += test.blocked
            if test.test in self.failed_tests:
                blocked += [(target, TEST_FAILED) for target in test.targets if target.is_of_suite]
        self._results += self._memory.recall(self.tests, targets, functools.partial(self._accepted_among, targets))
        demands = Demands(tests, targets, self._memory, self._accepted)
        errors = []
        rest = BEYOND_BUDGET
        try:
            self._run(tests, targets, demands, say)
            if self._obstacle is not None:
                rest = _STOPPED
        except RerunFailed as failure:
            errors.append(str(failure))
            rest = "the process of the search has ended early"
        except KeyboardInterrupt:
            rest = _INTERRUPTED
        failure_to_save = self._memory.save() if targets else ""
        errors += [result.reason for result in self._results if result.ending is Ending.ERROR][:1]
        coverage = {kind: coverage_of(kind, tests, self.failed_tests, self._results, rest, surplus) for kind in KINDS}
        coverage["race"].untried_pairs = untried_pairs(targets, blocked, self._results, rest)
        report = Report(self._options, self._replay, self._results, coverage, closing_lines=[*errors])
        report.rivals = rivals_by_route(tests, targets, self._results)
        report.directory = self._command.directory
        report.changes = self._memory.changes
        report.unmet = demands.unmet(coverage.values())
        report.waiting_count = self._memory.waiting_count(self._results)
        if failure_to_save:
            report.closing_lines.append(failure_to_save)
        self._add_findings(report, targets)
        if errors:
            report.has_error = True
            report.problem = "an error has ended a search"
        elif rest == _INTERRUPTED:
            report.is_interrupted = True
            report.problem = _INTERRUPTED
        elif self._obstacle is not None:
            report.closing_lines += self._obstacle.traceback.splitlines()
            report.problem = f"{_STOPPED}: {reason_of(self._obstacle)}"
        else:
            report.problem = self._lack_of_coverage(report)
        self._conclude(report)
        return report

    def _lack_of_coverage(self, report: Report) -> str:
        """Return why too little was searched, or ""."""
        percent_min = self._options.coverage_percent_min
        races = report.coverage["race"]
        if not races.request_count:
            if percent_min == 0:
                return ""
            failures = f"; {counted(len(self.failed_tests), 'test')} failed first" if self.failed_tests else ""
            return f"nothing was searched: {_NO_REQUESTS}{failures}"
        requests = [request for test in self.tests.values() for request in test.requests]
        needs_search = any(candidates for request in requests for candidates in request.candidates.values())
        has_verdict = any(result.ending.is_verdict for result in self._results)
        has_no_result = not races.is_meaningful or (needs_search and not has_verdict)
        if has_no_result and not self._memory.waiting:
            lack = "no request that writes is covered" if has_verdict else "nothing was searched"
            return f"{lack}; see the reasons above"
        for kind, coverage in report.coverage.items():
            if percent_min and 100 * coverage.covered_count < percent_min * coverage.request_count:
                share = f"{100 * coverage.covered_count // coverage.request_count}% of the requests are covered"
                return f"only {share} for {TITLES[kind]}, but --races-coverage is {percent_min:g}"
        return ""

    def _run(
        self, tests: list[RecordedTest], targets: list[Target], demands: Demands, say: Callable[[str], object]
    ) -> None:
        options = self._options
        agenda = Agenda(tests, targets, demands.urgent)
        modules = list(dict.fromkeys(name for test in tests for name in test.modules))
        test_ids = sorted({target.test for target in targets})
        for result in self._results:
            _learn(agenda, result)
        files = {test.test: test.file for test in tests}
        plan = SearchPlan(agenda, test_ids, modules, options.switch_count_max, options.redis, options.databases)
        plan = plan._replace(files=files, uncut=self._memory.cut_numbers, has_trial=not self._results)
        plan = plan._replace(accepted=self._accepted)
        if orm := sys.modules.get("sqlalchemy.orm"):
            orm.close_all_sessions()
        close_idle_connections()
        progress = _Progress(agenda, self._results, self._memory, say)
        left_s = options.budget_s
        if agenda.peek() and left_s > 0:
            request_count = sum(len(test.requests) for test in tests)
            say(f"find-races: searching {counted(request_count, 'writing request')} for up to {left_s:g} s")
            progress.tell_of_waiting()
        failures: list[SearchResult] = []

        def add(result: SearchResult) -> None:
            progress.add(result)
            progress.tell_of_waiting()
            if result.ending.is_verdict or (failures and failures[-1].reason != result.reason):
                failures.clear()
            if result.ending is Ending.UNKNOWN and not result.target.is_pair and not demands.is_accepted(result.target):
                failures.append(result)
            # To accept what is left, a suite that can be searched at all is searched to its end.
            goes_on = options.accepts and any(known.ending.is_verdict for known in self._results)
            if len({failure.target.name for failure in failures}) >= _EQUAL_FAILURE_COUNT_MAX and not goes_on:
                self._obstacle = failures[-1]
                raise Stop

        while agenda.peek() and left_s > 0 and self._obstacle is None:
            result_count = len(self._results)
            run_plan(self._command, plan._replace(budget_s=left_s), add, min(options.process_count, agenda.open_count))
            if len(self._results) == result_count:
                raise RerunFailed("the process of the search has ended without running a test")
            left_s -= max(result.spent_s for result in self._results[result_count:])

    def _accepted_among(self, targets: list[Target], results: list[SearchResult]) -> set[int]:
        numbers = {result.number for result in results}
        for finding in merged(self._serious_among(sightings_of(results, targets))):
            if not all(sighting.is_accepted(self._accepted) for sighting in finding.sightings):
                numbers -= {sighting.result.number for sighting in [*finding.sightings, *finding.implied]}
        return numbers

    def _serious_among(self, sightings: list[Sighting]) -> list[Sighting]:
        serious = [sighting for sighting in sightings if self._is_serious(sighting)]
        # A response that differs because rows are wrong is part of that finding.
        wrong_rows = {(sighting.result.number, sighting.group) for sighting in serious if not _is_answer(sighting)}
        return [
            sighting
            for sighting in serious
            if not _is_answer(sighting) or (sighting.result.number, sighting.group) not in wrong_rows
        ]

    def _add_findings(self, report: Report, targets: list[Target]) -> None:
        sightings = sightings_of(self._results, targets)
        serious = self._serious_among(sightings)
        for finding in merged(serious):
            if new := [sighting for sighting in finding.sightings if not sighting.is_accepted(self._accepted)]:
                report.new.append(_shown(Finding(new, finding.implied)))
            else:
                report.accepted.append(_shown(finding))
            for sighting in finding.sightings:
                for line in sighting.accepting_lines(self._accepted) & self._accepted.old_lines:
                    self._replacements[line].add(sighting.line)
        report.new.sort(key=lambda shown: shown.finding.rank)
        groups = {sighting.group for sighting in serious if sighting.failure.cause}
        harmless = [sighting for sighting in sightings if not self._is_serious(sighting)]
        apart = [sighting for sighting in harmless if not _is_answer(sighting) or sighting.group not in groups]
        report.harmless = [_shown(finding) for finding in merged(apart)]

    def _is_serious(self, sighting: Sighting) -> bool:
        """An accepted finding stays one if a later rule calls it harmless, because it stands for its pairs too."""
        if not sighting.failure.is_harmless or self._options.is_strict:
            return True
        return not _is_answer(sighting) and sighting.is_accepted(self._accepted)

    def _accept(self, report: Report) -> None:
        path = self._options.accepted_file
        lines = {sighting.line for shown in report.new for sighting in shown.finding.sightings}
        unsearched = set() if report.problem else {gap.line for gap in report.unmet}
        if lines or unsearched or self._replacements:
            add_accepted(path, lines | unsearched, self._replacements)
        if lines:
            report.closing_lines.append(f"The new findings are now accepted in {path}.")
        if unsearched:
            report.closing_lines.append(
                f"{path} now has {counted(len(unsearched), 'more line')} for what was not searched."
            )

    def _conclude(self, report: Report) -> None:
        options = self._options
        if options.accepts:
            self._accept(report)
        elif report.new:
            report.closing_lines.append("FAILED: fix the new findings, or accept them with --races-accept.")
        if report.unmet and not options.accepts and not report.problem:
            report.closing_lines += report.unmet_lines()
            report.problem = "code that is new or has changed has no verdict"
        if report.problem:
            report.closing_lines.append(f"FAILED: {report.problem}.")
        if options.html_file is not None:
            write_html(report, options.html_file)
        if options.junit_file is not None:
            write_junit(report, options.junit_file)


def _is_answer(sighting: Sighting) -> bool:
    return sighting.subject in (RESPONSE, SESSIONS)


def _shown(finding: Finding) -> Shown:
    finding.share_cure()
    return Shown(finding, finding.most_telling)


def _learn(agenda: Agenda, result: SearchResult) -> None:
    agenda.learn(result.number, has_verdict=result.ending.is_verdict, has_finding=result.ending is Ending.FOUND)


class _Progress:
    """Collects the results, and prints a line for each find, and otherwise one every few seconds."""

    def __init__(
        self, agenda: Agenda, results: list[SearchResult], memory: Memory, say: Callable[[str], object]
    ) -> None:
        self._agenda = agenda
        self._results = results
        self._memory = memory
        self._say = say
        self._began_s = real_time_s()
        self._said_s = self._began_s
        self._saved_s = self._began_s
        self._has_told_of_waiting = False

    def tell_of_waiting(self) -> None:
        if not self._has_told_of_waiting and self._memory.waiting and self._agenda.only_waiting_are_left:
            self._has_told_of_waiting = True
            self._say("find-races: the new and changed code has been searched; other outdated verdicts follow")

    def add(self, result: SearchResult) -> None:
        agenda = self._agenda
        self._results.append(result._replace(usage=None))
        self._memory.add(result)
        _learn(agenda, result)
        now_s = real_time_s()
        if now_s - self._saved_s >= _SAVE_S:
            self._saved_s = now_s
            self._memory.save()
        if now_s - self._said_s < _PROGRESS_S and result.ending is not Ending.FOUND:
            return
        self._said_s = now_s
        percent = 100 * (agenda.candidate_count - agenda.open_count) // agenda.candidate_count
        search = f"{result.target.kind} {result.target.title}: {result.ending.value}"
        self._say(printable(f"find-races: [{percent:3}%] {now_s - self._began_s:.0f} s, {search}"))
