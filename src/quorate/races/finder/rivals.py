"""Predicts the rivals that a request needs although no test sends them. `made_rivals` makes them in the search.

A double click is the only rival that each test has by itself. But many races need a second actor:

another user     The request reads rows that it also writes, and that it does not choose by its user.
the limit        It counts rows and adds one, or checks a number and changes it with an expression.
a sibling row    It changes the row that it names, and reads the other rows of the same parent.
the other order  It names two rows of a table, and locks one after the other.

Each is a request that a client could send, in a state that the application could reach. So a limit is reached by real
requests, and a sibling is a row that the test already has. Only the user is a copy.
"""

from collections.abc import Iterator
from itertools import combinations
from typing import Final

from quorate.races.finder.analysis import INCIDENTAL, Analysis
from quorate.races.finder.steps import ANY_TABLE, Rows, Step, comparable
from quorate.races.finder.targets import Made, RivalKind, Target, candidate_of
from quorate.races.interleaving import STEP_COUNT_MAX

_REPETITION_COUNT_MAX: Final = 50
# A request also has steps that no recording shows, such as the begin and the end of a transaction.
_HIDDEN_STEP_COUNT: Final = 6
_SUFFIXES: Final[dict[RivalKind, str]] = {
    "another user": "by another user",
    "a sibling row": "for a sibling row",
    "the other order": "in the other order",
}


def made_targets(test: str, analysis: Analysis, candidates: set[str]) -> Iterator[Target]:
    """Yield a target for each rival of a request. `candidates` are those of its double click."""
    if not candidates:
        return
    for predict in (_other_user, _limit, _sibling, _other_order):
        if made := predict(analysis):
            target = analysis.target("race", test)
            target.made = made
            target.candidates = {candidate_of(made.kind, sorted(candidates))}
            if made.kind in _SUFFIXES:
                target.earlier_name = f"{target.name} {_SUFFIXES[made.kind]}"
            yield target


def why_not_made(analysis: Analysis, made: Made) -> str:
    """Return why a rival cannot be made, as far as the recording shows; or ""."""
    if made.kind == "another user" and analysis.recording.users is None:
        return "only a user of Django can be copied"
    if made.kind == "the limit" and any(step.is_deferred for step in analysis.steps):
        return "the request starts tasks or callbacks, so it is not repeated"
    return ""


def _stale_queries(analysis: Analysis) -> Iterator[tuple[int, Rows, Step]]:
    """Yield the rows of each query that the request's own writes can change, with the first such write."""
    for index, step, rows in analysis.reads:
        if step.write is None and rows.table not in (*INCIDENTAL, ANY_TABLE) and (write := analysis.rival_of(rows)):
            yield index, rows, write


def _other_user(analysis: Analysis) -> Made | None:
    users = analysis.recording.users
    if not analysis.recording.login or (users is not None and analysis.role is None):
        return None
    for _, rows, _ in _stale_queries(analysis):
        if users is not None and (
            rows.table == users.name or any((rows.table, column) in users.references for column in rows.equal)
        ):
            continue
        unchanged = {read.table for _, _, read in analysis.reads} - analysis.tables - {*INCIDENTAL}
        return Made("another user", rows.table, copied=sorted(unchanged))
    return None


def _limit(analysis: Analysis) -> Made | None:
    if not analysis.recording.status:
        return None
    for index, rows, write in _stale_queries(analysis):
        is_relative = write.verb == "update" and any(isinstance(value, tuple) for value in write.assigned.values())
        is_later = any(step is write for step in analysis.steps[index:])
        if (write.verb == "insert" or is_relative) and is_later and analysis.steps[index].verb == "select":
            count_max = min(_REPETITION_COUNT_MAX, STEP_COUNT_MAX // (len(analysis.steps) + _HIDDEN_STEP_COUNT))
            return Made("the limit", rows.table, count_max=count_max)
    return None


def _sibling(analysis: Analysis) -> Made | None:
    for _, rows, write in _stale_queries(analysis):
        parents = sorted(column for column in rows.equal if column.endswith("_id"))
        place = analysis.keys.get(f"{rows.table}.id")
        if place and parents and "id" not in rows.equal and write.verb in ("update", "delete"):
            return Made("a sibling row", rows.table, places=[place], columns=parents)
    return None


def _other_order(analysis: Analysis) -> Made | None:
    message = analysis.recording.message
    # Of several places with one value, a path wins, and otherwise the first one.
    places: dict[str, str] = {}
    for place, value in message.values().items() if message else ():
        places.setdefault(comparable(value), place)
    locks = [
        (step.transaction, rows.table, column, places[value])
        for _, step, rows in analysis.reads
        for column, values in rows.equal.items()
        for value in values
        if step.verb in ("lock", "update", "delete") and len(values) == 1 and value in places
    ]
    for first, second in combinations(dict.fromkeys(locks), 2):
        if first[:3] == second[:3] and first[1] in analysis.tables:
            return Made("the other order", first[1], places=[first[3], second[3]])
    return None
