"""Recognizes that both requests of a race succeed, although one is refused in every serial order.

The rows may then be right: a ticket that two passengers have used is used. Two deletes of one row do the same, and
do no harm, so they are excepted.
"""

import itertools
import re
from collections.abc import Sequence
from typing import Final

from quorate.races.cures import RacingPair
from quorate.races.finder.targets import SESSIONS
from quorate.races.interleaving import Trace
from quorate.races.outcomes import CLIENT_ERROR_MIN, Outcome, Record, result_of, status_of
from quorate.races.points import Point
from quorate.races.refusals import outline_of

_REQUESTS: Final = ("1", "2")
# Random letters and digits, as `repr` writes them. A UUID is rather the id of the request.
_KEY: Final = re.compile(r"'(?![\da-f]{8}-[\da-f]{4}-)(?=.*\d|.*[a-z][A-Z].*[a-z][A-Z])[\w+/=-]{20,}'", re.ASCII)
# An outcome has the content of a JSON web token. Source: RFC 7519, section 4.1.4.
_EXPIRY_CLAIM: Final = ".exp"


def succeeds_twice(race: Trace, serial_runs: Sequence[Trace]) -> bool:
    """See the module. A request shows how it answers in case of success when it is the first of a serial order."""
    successes = {}
    for run in serial_runs:
        first = run.order[0].partition(".")[0]
        if (answer := result_of(run.outcome, first)) and not _is_refused(run, first, answer):
            successes[first] = answer
    if successes.keys() != {*_REQUESTS}:
        return False

    def has_refusal(run: Trace) -> bool:
        return any(_is_refused(run, request, successes[request]) for request in _REQUESTS)

    return not has_refusal(race) and all(map(has_refusal, serial_runs))


def _is_refused(run: Trace, request: str, success: Record) -> bool:
    """A form with errors has 200 where success redirects. GraphQL always has 200, but another body, and no write."""
    answer = result_of(run.outcome, request)
    if answer is None or request in run.errors or status_of(answer) >= CLIENT_ERROR_MIN:
        return True
    if status_of(answer) != status_of(success):
        return status_of(answer) // 100 != status_of(success) // 100
    has_written = any(point.committed - {("", SESSIONS)} for point in _points_of(run, request))
    return not has_written and _outline_of_body(answer) != _outline_of_body(success)


def _outline_of_body(answer: Record) -> str:
    return outline_of(answer._replace(fields=tuple(field for field in answer.fields if ".cookies" not in field[0])))


def are_two_deletes(race: Trace, names: Sequence[str], cause: RacingPair | None) -> bool:
    """Return whether both requests have the method DELETE, or both delete a row that the stale read has found."""
    if all(name.startswith("DELETE ") for name in names):
        return True
    first, second = (
        {
            (table, point.bound_text)
            for point in _points_of(race, own)
            if point.verb == "delete"
            for table in point.subjects
        }
        for own in _REQUESTS
    )
    tables = {table for table, _ in first & second} - {SESSIONS}
    return bool(tables if cause is None else tables & cause.first.point.subjects)


def issues_credential(race: Trace, before: Outcome) -> bool:
    """Return whether both answers have a new key or a JSON web token. A delete has no reason to hand those out."""
    known = {value for record in before for _, value in record.fields}

    def is_credential(path: str, value: str) -> bool:
        is_key = value not in known and _KEY.fullmatch(value) is not None
        return path.startswith(".body.") and (is_key or path.endswith(_EXPIRY_CLAIM))

    answers = [result_of(race.outcome, request) for request in _REQUESTS]
    return all(answer and any(itertools.starmap(is_credential, answer.fields)) for answer in answers)


def _points_of(run: Trace, request: str) -> list[Point]:
    return [event.point for event in run.events if event.actor.partition(".")[0] == request]
