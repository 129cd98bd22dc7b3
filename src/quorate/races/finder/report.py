"""The text with which a session of `pytest --find-races` ends."""

import re
import zlib
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from quorate.races.finder.findings import Finding, Sighting, merged, sightings_of
from quorate.races.finder.plans import KINDS, Ending, SearchPlan, SearchResult

_TITLES: Final = {"race": "double clicks", "crash": "crashes"}


def sections(
    results: Sequence[SearchResult], accepted: Collection[str], plan: SearchPlan, *, is_verbose: bool
) -> Iterator[tuple[str, list[str]]]:
    """Yield the title and the lines of each part. The last one has the totals."""
    totals = []
    for kind in KINDS:
        own = [one for one in results if one.kind == kind]
        findings = merged(sightings_of(own))
        new = [(finding, shown) for finding in findings if (shown := finding.first_new(accepted))]
        new.sort(key=lambda pair: pair[1].subject == "response")
        yield f"new findings of {_TITLES[kind]}", [line for pair in new for line in _finding(*pair, accepted, plan)]
        words = {ending: ending.value for ending in Ending}
        if kind == "race":
            words[Ending.HELD] = f"held up to {_counted(plan.switch_count_max, 'switch', 'switches')}"
        counts = Counter(one.ending for one in own)
        old_count = len(findings) - len(new)
        totals += [
            f"{_TITLES[kind]}: {_counted(len(new), 'new finding', 'new findings')}, {old_count} accepted",
            f"  {_counted(len(own), 'request', 'requests')}: "
            + ", ".join(f"{counts[ending]} {words[ending]}" for ending in Ending if counts[ending]),
        ]
    yield "not searched in full", list(_gaps(results))
    if is_verbose:
        yield "all searches", [f"{one.kind} {_request(one)}: {one.ending.value}" for one in results]
    yield "find-races", totals


def _counted(count: int, one: str, many: str) -> str:
    return f"{count} {one if count == 1 else many}"


def _request(result: SearchResult) -> str:
    return f"{result.target.name} in {result.target.position.test}"


def _finding(finding: Finding, shown: Sighting, accepted: Collection[str], plan: SearchPlan) -> Iterator[str]:
    yield shown.failure.card.summary()
    positions = {one.result.target.position for one in finding.sightings}
    yield f"  seen in   {_counted(len(positions), 'request', 'requests')}, as:"
    yield from (f"{'':<12}{entry}" for entry in sorted({one.entry for one in finding.sightings}))
    # The test must fail for this finding, and not for another one of the same request.
    own = {one.subject for one in finding.sightings if one.result is shown.result and one.entry not in accepted}
    ignored = sorted({one.subject for one in sightings_of([shown.result])} - own)
    yield from ["", *_test(shown.result, ignored, plan), "", ""]


def _test(result: SearchResult, ignored: list[str], plan: SearchPlan) -> list[str]:
    position, name, _ = result.target
    words = re.findall(r"[a-z0-9]+", re.sub(r"<[^<>]*+>|\{[^{}]*+\}", "", name.lower()))
    arguments = ["test", f"request={position.number}"]
    if position.fixture:
        arguments.append(f"fixture={position.fixture!r}")
    if result.kind == "race" and plan.switch_count_max != 1:
        arguments.append(f"switches={plan.switch_count_max}")
    if ignored:
        arguments.append(f"ignore={ignored!r}")
    if plan.redis:
        arguments.append(f"redis={plan.redis!r}")
    # A route may have several findings, whose tests need different names.
    digest = zlib.crc32(repr((position, ignored)).encode()) % 0x10000
    return [
        f"def test_{result.kind}_{'_'.join(words)}_{digest:04x}(quorate_replay):",
        f"    test = {position.test!r}",
        f"    quorate_replay.{result.kind}({', '.join(arguments)}).check()",
    ]


def _gaps(results: Sequence[SearchResult]) -> Iterator[str]:
    by_reason = defaultdict(list)
    for one in results:
        if one.ending in (Ending.OUTSIDE, Ending.UNKNOWN, Ending.REFUTED) and one.reason:
            by_reason[f"{one.ending.value}: {one.reason}"].append(one)
        for what in one.card._left_out if one.card else ():
            by_reason[f"left out: {what}"].append(one)
    for reason, own in sorted(by_reason.items()):
        yield reason.replace("a stand-in in `outside`", "a mock").replace("pass redis=", "pass --races-redis=")
        yield f"  {_counted(len({one.target for one in own}), 'request', 'requests')}, such as {_request(own[0])}"
