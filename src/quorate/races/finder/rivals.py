"""Predicts the rivals that a request needs although no test sends them. `made_rivals` makes them in the search.

A double click is the only rival that each test has by itself. But many races need a second actor:

another user     The request reads rows that it also writes, and that it does not choose by its user.
the limit        It counts rows and adds one, or checks a number and changes it with an expression.
a sibling row    It changes the row that it names, or that of its user, and reads the other rows of the same parent,
                 or asks whether a value is free. Or it guards the named row, and not the one that its siblings share.
the other order  It locks two rows of a table, or relates one to the other. It names both, or one is that of its user.

`edits` has two more. Each is a request that a client could send, in a state that the application could reach. So a
limit is reached by real requests, and only users and rows that a request names are copied.
"""

import re
from collections.abc import Iterator
from itertools import combinations
from typing import Final

from quorate.races.finder.analysis import INCIDENTAL, Analysis
from quorate.races.finder.edits import other_field, other_value
from quorate.races.finder.steps import ANY_TABLE, Rows, Step, comparable
from quorate.races.finder.targets import Made, RivalKind, Target, candidate_of
from quorate.races.finder.witnesses import changed_columns

USUAL_REPETITION_COUNT: Final = 50
# For a request that counts or sums its rows, or that has read a number up to this one.
_REPETITION_COUNT_MAX: Final = 1_000
_SUMMARY: Final = re.compile(r"\b(count|sum)\(", re.IGNORECASE)
_LOOKUP: Final = re.compile(r"\b(limit|exists|max)\b", re.IGNORECASE)
_EXCLUSION: Final = re.compile(r"\bNOT \(|!=|<>")
_STATES: Final = frozenset(("role", "state", "status"))
_SUFFIXES: Final[dict[RivalKind, str]] = {
    "another user": "by another user",
    "a sibling row": "for a sibling row",
    "the other order": "in the other order",
    "another field": "with another field",
    "another value": "with another value",
}


def made_targets(test: str, analysis: Analysis, candidates: set[str]) -> Iterator[Target]:
    """Yield a target for each rival of a request. `candidates` are those of its double click."""
    # A request in the other order reads what this one writes, so a double click need not conflict.
    others = (_other_user, _limit, _sibling, other_field, other_value) if candidates else ()
    for predict in (*others, _other_order):
        if made := predict(analysis):
            target = analysis.target("race", test)
            target.made = made
            target.candidates = {candidate_of(made.kind, sorted(candidates) or [step.name for step in analysis.steps])}
            if made.kind in _SUFFIXES:
                target.earlier_name = f"{target.name} {_SUFFIXES[made.kind]}"
            yield target


def why_not_made(analysis: Analysis, made: Made) -> str:
    """Return why a rival cannot be made, as far as the recording shows; or ""."""
    if made.kind == "another user" and analysis.recording.users is None:
        return "no table of PostgreSQL looks like that of the users"
    return ""


def _stale_queries(analysis: Analysis) -> Iterator[tuple[int, Rows, Step]]:
    """Yield the rows of each query that the request's own writes can change, with the first such write."""
    for index, step, rows in analysis.reads:
        if step.write is None and rows.table not in (*INCIDENTAL, ANY_TABLE) and (write := analysis.rival_of(rows)):
            yield index, rows, write


def _is_of_user(analysis: Analysis, table: str, column: str) -> bool:
    users = analysis.recording.users
    return users is not None and (table, column) in users.references


def _other_user(analysis: Analysis) -> Made | None:
    recording, users = analysis.recording, analysis.recording.users
    if not recording.login or (users is not None and analysis.role is None and not recording.has_token):
        return None
    for index, rows, _ in _stale_queries(analysis):
        # A query that finds no user asks whether a name is free.
        is_login = _is_table_of_users(analysis, rows.table) and bool(analysis.steps[index].rows)
        if not is_login and not any(_is_of_user(analysis, rows.table, column) for column in rows.equal):
            return Made("another user", rows.table, copied=_only_read(analysis))
    return None


def _only_read(analysis: Analysis) -> list[str]:
    return sorted({read.table for _, _, read in analysis.reads} - analysis.tables - {*INCIDENTAL})


def _limit(analysis: Analysis) -> Made | None:
    checks = [
        (analysis.steps[index], rows, write)
        for index, rows, write in _stale_queries(analysis)
        if (write.verb == "insert" or _is_relative(write))
        and analysis.steps[index].verb == "select"
        and any(step is write for step in analysis.steps[index:])
    ]
    if not checks or not analysis.recording.status:
        return None
    # A query for one row may well stop a repetition, but it is no limit for requests that differ.
    counts = [(query, rows, write) for query, rows, write in checks if _is_relative(write) or _may_count(query)]
    _, rows, _ = (counts or checks)[0]
    made = Made("the limit", rows.table, count_max=USUAL_REPETITION_COUNT)
    if not counts:
        return made
    if any(_SUMMARY.search(query.text) for query, _, _ in counts):
        made.count_max = _REPETITION_COUNT_MAX
    else:
        numbers = [number for query, _, _ in counts for number in query.numbers if number <= _REPETITION_COUNT_MAX]
        made.count_max = max([made.count_max, *numbers])
    if (other := _other_user(analysis)) and not why_not_made(analysis, other):
        made.has_users, made.copied = True, other.copied
    inserts = [step.assigned for _, step, _ in analysis.writes if step.verb == "insert"]
    inserted = {name: comparable(value) for values in inserts for name, value in values.items()}
    made.texts = _texts_of(analysis, {value for name, value in inserted.items() if not name.endswith("id")})
    keys = [value for name, value in inserted.items() if name.endswith("_id") and name not in rows.equal]
    parents = [frozenset([key]) for key in keys]
    for _, _, parent in analysis.reads:
        place = analysis.keys.get(f"{parent.table}.id")
        is_other = parent.table != rows.table and not _is_table_of_users(analysis, parent.table)
        if place and is_other and parent.equal.get("id") in parents:
            made.parent, made.places = parent.table, [place]
    return made


def _is_table_of_users(analysis: Analysis, table: str) -> bool:
    users = analysis.recording.users
    return users is not None and users.name == table


def _is_relative(write: Step) -> bool:
    """An expression without a constant, such as `now()`, counts nothing."""
    return write.verb == "update" and any(isinstance(value, tuple) and value for value in write.assigned.values())


def _may_count(query: Step) -> bool:
    """Return whether a query counts or sums rows, or loads all those of a parent."""
    columns = {column for rows in query.reads for column in rows.equal} - _STATES
    is_list = not _LOOKUP.search(query.text) and all(column.endswith("_id") for column in columns)
    return bool(query.text) and (is_list or bool(_SUMMARY.search(query.text)))


def _texts_of(analysis: Analysis, inserted: set[str]) -> list[str]:
    """Return the places of the texts that may have to be new: those that it looks up and inserts, or else the first."""
    message = analysis.recording.message
    values = {place: comparable(value) for place, value in (message.values() if message else {}).items()}
    texts = {place: value for place, value in values.items() if value and value in inserted and not value.isdecimal()}
    looked_up = {value for _, rows, _ in _stale_queries(analysis) for own in rows.equal.values() for value in own}
    return [place for place, value in texts.items() if value in looked_up] or list(texts)[:1]


def _sibling(analysis: Analysis) -> Made | None:
    made = _sibling_that_is_read(analysis) or _sibling_with_shared_row(analysis)
    if made is not None and made.places:
        writes = [index for index, _, rows in analysis.writes if rows.table == (made.parent or made.table)]
        made.changed = sorted({name for index in writes for name in changed_columns(analysis.steps, index)})
        made.copied = _only_read(analysis)
    return made


def _sibling_with_shared_row(analysis: Analysis) -> Made | None:
    """The lock of an invoice stops its double click, but two invoices are paid from one wallet."""
    for index, rows, write in _stale_queries(analysis):
        query = analysis.steps[index]
        if query.verb != "select" or not any(step is write for step in analysis.steps[index:]):
            continue
        for position, guard, named in analysis.reads:
            place = analysis.keys.get(f"{named.table}.id")
            is_guard = guard.verb in ("lock", "update") and position < index and "id" in named.equal
            is_other = named.table != rows.table and not _is_table_of_users(analysis, named.table)
            if place and is_guard and is_other and not any(_refers_to(name, named.table) for name in rows.equal):
                return Made("a sibling row", rows.table, places=[place], parent=named.table)
    return None


def _refers_to(column: str, table: str) -> bool:
    """Return whether the name of a column says so, as `order_id` does of `shop_order` and `orders`."""
    return column.endswith("_id") and column.removesuffix("_id").replace("_", "") in table.replace("_", "")


def _sibling_that_is_read(analysis: Analysis) -> Made | None:
    for index, rows, write in _stale_queries(analysis):
        parents = sorted(column for column in rows.equal if column.endswith("_id"))
        if write.verb not in ("update", "delete") or "id" in rows.equal:
            continue
        is_before = any(step is write for step in analysis.steps[index:])
        asks_if_free = not analysis.steps[index].rows and not _is_table_of_users(analysis, rows.table)
        asks_if_free &= any(values == {comparable(write.assigned.get(name))} for name, values in rows.equal.items())
        if not parents and not (is_before and (asks_if_free or _has_counted_others(analysis.steps[index]))):
            continue
        choices = {name for _, _, read in analysis.reads if read.table == rows.table for name in read.equal}
        keys = choices - {*parents}
        is_user = _is_table_of_users(analysis, rows.table)
        of_user = [key for key in keys if _is_of_user(analysis, rows.table, key) or (is_user and key == "id")]
        of_user = sorted(of_user) if analysis.recording.login else []
        of_parents = {analysis.keys.get(f"{rows.table}.{column}") for column in parents}
        for key in ["id", *of_user]:
            # The id of a row may be equal to that of its parent, which the request names.
            place = analysis.keys.get(f"{rows.table}.{key}")
            if place and not (of_user and place in of_parents):
                return Made("a sibling row", rows.table, places=[place], key=key, columns=parents)
        if of_user:
            return Made("a sibling row", rows.table, key=of_user[0], columns=parents)
    return None


def _has_counted_others(query: Step) -> bool:
    """Return whether a query without a parent has found rows by their state, such as the doctors who are on call."""
    if not query.text or not query.rows or any(rows.equal.keys() - _STATES for rows in query.reads):
        return False
    if _SUMMARY.search(query.text):
        return any(query.numbers[1:])
    return len(query.rows) > 1 or bool(_EXCLUSION.search(query.text))


def _other_order(analysis: Analysis) -> Made | None:
    message = analysis.recording.message
    # Of several places with one value, a path wins, and otherwise the first one.
    places: dict[str, str] = {}
    for place, value in message.values().items() if message else ():
        places.setdefault(comparable(value), place)
    pairs = [*_locked_pairs(analysis), *_related_pairs(analysis)]
    for table, first, second in pairs:
        if first in places and second in places:
            return Made("the other order", table, places=[places[first], places[second]])
    users = analysis.recording.users
    if users is None or not analysis.recording.login:
        return None
    for table, *values in pairs:
        for key, place in analysis.keys.items():
            named, _, column = key.partition(".")
            is_of_user = named == users.name or any(own == named for own, _ in users.references)
            is_loaded = any(
                rows.table == named and not {*values}.isdisjoint(map(comparable, step.rows[0].values()))
                for _, step, rows in analysis.reads
                if step.rows and column in rows.equal
            )
            if is_of_user and (is_loaded or place in map(places.get, values)):
                return Made("the other order", table, places=[place], parent=named, key=column)
    return None


def _locked_pairs(analysis: Analysis) -> Iterator[tuple[str, str, str]]:
    """Yield each table of which a transaction locks two rows in turn, with the values that choose them."""
    locks = [
        (step.transaction, rows.table, column, min(values))
        for _, step, rows in analysis.reads
        for column, values in rows.equal.items()
        if step.verb in ("lock", "update", "delete") and len(values) == 1
    ]
    for first, second in combinations(dict.fromkeys(locks), 2):
        if first[:3] == second[:3] and first[1] in analysis.tables:
            yield first[1], first[3], second[3]


def _related_pairs(analysis: Analysis) -> Iterator[tuple[str, str, str]]:
    """Yield the same for a write that relates two rows, if the request reads what the opposite write would change.

    That is a like which looks for the like in return, or a move of a folder which checks the parents of its target.
    """
    for _, step, written in analysis.writes:
        own = {name: min(values) for name, values in written.equal.items() if len(values) == 1}
        own |= {name: text for name, value in step.assigned.items() if (text := comparable(value))}
        keys = [(name, value) for name, value in own.items() if name == "id" or name.endswith("_id")]
        for (first, one), (second, other) in combinations(keys, 2):
            for _, query, rows in analysis.reads:
                if query.verb != "select" or rows.table != written.table or one == other:
                    continue
                is_parent = first == "id" and step.verb == "update" and rows.equal.get("id") == frozenset([other])
                if is_parent or (other in rows.equal.get(first, ()) and one in rows.equal.get(second, ())):
                    yield written.table, one, other
