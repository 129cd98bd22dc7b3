"""Counts the requests whose candidates and witness are settled, and finds out why other requests and pairs are not."""

from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from quorate.races.finder.accepted import unsearched_line
from quorate.races.finder.plans import Ending, SearchResult
from quorate.races.finder.targets import Kind, RecordedTest, SeenRequest, Target

BEYOND_BUDGET: Final = "the budget has ended before their search; run again to continue, or raise --races-budget"
TOO_MANY_VALUES: Final = "the same code was searched with other values; raise --races-values to try these too"
TEST_FAILED: Final = "their test has failed"
NO_RIVAL: Final = "a rival cannot be made"
_OBSTACLE_OF_TASK: Final = "a task of their test uses the network or a child process; mock that call"


class Gap(NamedTuple):
    """A request or a pair without a verdict."""

    title: str
    test: str
    reason: str
    # Its candidates and witnesses that are not settled.
    unsettled: set[str]
    # See `SeenRequest`.
    statements: str

    @property
    def line(self) -> str:
        """Its line in the file of accepted findings."""
        return unsearched_line(self.title, self.statements)


@dataclass
class Coverage:
    """The writing requests of a suite, for one kind of search."""

    request_count: int = 0
    # Those without a candidate.
    needless_count: int = 0
    search_count: int = 0
    # The pairs of different tests that were searched.
    borrowed_count: int = 0
    # The predicted pairs that were not tried, and the requests that are not covered.
    untried_pairs: list[Gap] = field(default_factory=list)
    gaps: list[Gap] = field(default_factory=list)
    # Whether the result says anything. Requests that were refused are always covered, so they alone do not count.
    is_meaningful: bool = False

    @property
    def covered_count(self) -> int:
        """The number of requests that were searched, are equal to one that was, or need no search."""
        return self.request_count - len(self.gaps)


def coverage_of(
    kind: Kind,
    tests: Sequence[RecordedTest],
    failed_tests: Collection[str],
    results: Sequence[SearchResult],
    rest: str,
    surplus: Collection[str] = (),
) -> Coverage:
    """Count the requests of some tests. `rest` says why the search has ended before some targets.

    `surplus` has the witnesses that were left out.
    """
    coverage = Coverage()
    settled: set[str] = set()
    # By candidate, and by the test and name of a request that was itself tried.
    reasons: dict[str, str] = {}
    own_reasons: dict[tuple[str, str], str] = {}
    for result in [result for result in results if result.target.kind == kind]:
        if result.target.borrowed is not None:
            if result.ending.is_verdict:
                coverage.borrowed_count += 1
        elif result.ending.is_verdict:
            settled |= result.target.settles
            coverage.search_count += 1
        else:
            reasons |= dict.fromkeys(result.target.settles, reason_of(result))
            if result.target.made is None:
                own_reasons[result.target.test, result.target.name] = reason_of(result)
    reasons = _obstacles(kind, tests, failed_tests) | dict.fromkeys(surplus, TOO_MANY_VALUES) | reasons
    of_two_users = _routes_of_two_users(results)
    covered: list[SeenRequest] = []
    # Those that lack only a rival which cannot be made.
    searched: list[SeenRequest] = []
    requests = [(test.test, request) for test in tests for request in test.requests]
    for test_id, request in requests:
        unmade = {name for name in request.needs(kind) - settled if reasons.get(name, "").startswith(NO_RIVAL)}
        unsettled = sorted(request.needs(kind) - settled - unmade)
        excuses = _without_rivals(request, unmade, reasons, of_two_users) if kind == "race" else []
        # Without a candidate, an obstacle means that the recording is not complete, or is of another database.
        if unsettled or (request.obstacle and not request.candidates[kind]):
            reason = request.obstacle or own_reasons.get((test_id, request.name))
            if not reason and test_id in failed_tests:
                reason = TEST_FAILED
            reason = reason or next((reasons[name] for name in unsettled if name in reasons), rest)
            coverage.gaps.append(Gap(request.name, test_id, reason, set(unsettled), request.statements))
        elif excuses:
            coverage.gaps.append(Gap(request.name, test_id, excuses[0], unmade, request.statements))
            searched.append(request)
        else:
            covered.append(request)
    coverage.request_count = len(requests)
    coverage.needless_count = sum(1 for request in covered if not request.candidates[kind])
    has_writers = any(request.has_written for _, request in requests)
    coverage.is_meaningful = any(request.has_written or not has_writers for request in [*covered, *searched])
    return coverage


def untried_pairs(
    targets: Sequence[Target], blocked: Sequence[tuple[Target, str]], results: Sequence[SearchResult], rest: str
) -> list[Gap]:
    """Return `Coverage.untried_pairs`. Pairs with the same witness are one, and a finding needs no further rivals."""
    pairs = {target.witness: (target, reason) for target, reason in blocked}
    pairs |= {target.witness: (target, rest) for target in targets if target.is_of_suite}
    for result in results:
        if result.ending.is_verdict:
            pairs.pop(result.target.witness, None)
        elif result.target.witness in pairs:
            pairs[result.target.witness] = result.target, reason_of(result)
    found = [result.target for result in results if result.ending is Ending.FOUND and result.target.borrowed]
    return [
        Gap(target.title, target.test, reason, {target.witness}, target.statements)
        for target, reason in pairs.values()
        if not any(map(target.repeats, found))
    ]


def _obstacles(kind: Kind, tests: Sequence[RecordedTest], failed_tests: Collection[str]) -> dict[str, str]:
    """Return the candidates that no target can settle, each with the reason."""
    found: dict[str, str] = {}
    reachable: set[str] = set()
    for test in tests:
        obstacle = next((request.obstacle for request in test.requests if request.obstacle), _OBSTACLE_OF_TASK)
        if test.test in failed_tests:
            obstacle = TEST_FAILED
        else:
            reachable.update(*(target.settles for target in test.targets))
        for request in test.requests:
            found |= dict.fromkeys(request.needs(kind), obstacle)
    return {candidate: obstacle for candidate, obstacle in found.items() if candidate not in reachable}


def _routes_of_two_users(results: Sequence[SearchResult]) -> set[str]:
    return {result.target.name for result in results if result.target.has_two_users and result.ending.is_verdict}


def _without_rivals(
    request: SeenRequest, unmade: set[str], reasons: dict[str, str], of_two_users: set[str]
) -> list[str]:
    """Return why a request lacks some rivals. `unmade` has the candidates of those that the search could not make."""
    found = {rival: reasons[name] for rival, name in request.rivals.items() if name in unmade}
    found |= {rival: _without_rival(rival, reason) for rival, reason in request.unmade.items()}
    if request.name in of_two_users:
        found.pop("another user", None)
    return list(found.values())


def rivals_by_route(
    tests: Sequence[RecordedTest], targets: Sequence[Target], results: Sequence[SearchResult]
) -> dict[str, dict[str, str]]:
    """Return the rivals of each route that needs a search, each with "" if it has met that rival, or else a remark."""
    remarks: dict[str, str] = {}
    for result in sorted(results, key=lambda result: result.ending.is_verdict):
        remark = "not made" if result.ending is Ending.NO_RIVAL else "not searched"
        if result.ending.is_verdict:
            remark = result.reason if result.target.made and result.ending is Ending.NO_EFFECT else ""
        remarks |= dict.fromkeys(result.target.settles, remark)
    found: defaultdict[str, dict[str, str]] = defaultdict(dict)
    for target in [target for target in targets if target.kind == "race"]:
        names = [target.witness] if target.is_of_suite else target.candidates
        remark = max(remarks.get(name, "not searched") for name in names)
        meetings = [(target.name, target.made.kind if target.made else target.earlier_name or "its double click")]
        if target.is_of_suite:
            meetings.append((target.earlier_name, target.name))
        for route, rival in meetings:
            found[route][rival] = min(remark, found[route].get(rival, remark))
    requests = [request for test in tests for request in test.requests]
    for request in requests:
        for rival in request.unmade:
            found[request.name].setdefault(rival, "not made")
    for route in _routes_of_two_users(results):
        found[route]["another user"] = ""
    return {route: found[route] for route in sorted(found.keys() & {request.name for request in requests})}


def _without_rival(kind: str, reason: str) -> str:
    return f"{NO_RIVAL} ({kind}): {reason}"


def reason_of(result: SearchResult) -> str:
    """Return why a search has no verdict, in the words of `--find-races`."""
    if result.ending is Ending.OUT_OF_TIME:
        return BEYOND_BUDGET
    if result.ending is Ending.NO_RIVAL:
        return _without_rival(result.target.made.kind if result.target.made else "another role", result.reason)
    if result.ending is Ending.ERROR:
        return f"an error of Quorate has ended their search: {result.reason.strip().splitlines()[-1]}"
    return result.reason.replace("a stand-in in `outside`", "a mock").replace("pass redis=", "pass --races-redis=")
