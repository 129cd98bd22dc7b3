"""Checks a cure: searches a finding again, with a transaction and a lock applied to the statements of its requests."""

import contextlib
import functools
import sys
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

from quorate.races.cures import RacingPair
from quorate.races.finder.actions import Send
from quorate.races.finder.steps import shape_of
from quorate.races.finder.targets import SESSIONS
from quorate.races.interleaving import Event
from quorate.races.points import Point, calling_line, has_django
from quorate.races.statement_texts import Precautions

# Each needs a search.
_CURE_COUNT_MAX: Final = 2


class Cure(NamedTuple):
    """One transaction around each request, in which the queries of some lines lock their rows of a table."""

    text: str
    table: str = ""
    lines: Sequence[str] = ()


def cures_of_race(pair: RacingPair, events: Sequence[Event]) -> list[Cure]:
    """Return a lock for the stale read, and then for the rows that its request has read before, such as a parent."""
    queries = [event for event in events if _can_lock(event.point) and not event.remark]
    end = next((index for index, event in enumerate(events) if event.point is pair.first.point), -1)
    before = [event.point for event in events[: end + 1] if event.actor == pair.first.actor and _can_lock(event.point)]
    cures = []
    for table in list(dict.fromkeys(min(point.subjects) for point in reversed(before)))[:_CURE_COUNT_MAX]:
        firsts: dict[str, Point] = {}
        for event in queries:
            if table in event.point.subjects:
                firsts.setdefault(event.actor, event.point)
        points = list(firsts.values())
        places = " and ".join(dict.fromkeys(point.place or point.line for point in points))
        lock = "select_for_update()" if has_django() else "with_for_update()"
        text = f"lock {_row_of(points[0], table)} with {lock} at {places}, in one transaction for each request"
        cures.append(Cure(text, table, [point.line for point in points]))
    return cures


def cures_of_crash() -> list[Cure]:
    """Return the one that needs no knowledge of the run."""
    return [Cure("put the whole request into one transaction.atomic()")] if has_django() else []


def _can_lock(point: Point) -> bool:
    if point.verb != "select" or not point.has_rows or not point.line:
        return False
    return (
        len(point.subjects) == 1 and SESSIONS not in point.subjects and not Precautions.of(point.bound_text).is_summary
    )


def _row_of(query: Point, table: str) -> str:
    filters = query.own_access.filters.get(f"rows of {table}", ())
    parts = {f"{name}={min(map(repr, values))}" for own in filters for name, values in own.values.items() if values}
    return f"{table} {', '.join(sorted(parts))}".strip()


def send_with(cure: Cure, send: Send) -> object:
    """Send a request as if its code had a cure. The process of a run ends afterwards, and with it the hooks."""
    if sqlalchemy := sys.modules.get("sqlalchemy"):
        hook = functools.partial(_execute_in_sqlalchemy, cure)
        sqlalchemy.event.listen(sqlalchemy.engine.Engine, "before_cursor_execute", hook, retval=True)
    with _in_django(cure) if has_django() else contextlib.nullcontext():
        return send()


@contextlib.contextmanager
def _in_django(cure: Cure) -> Iterator[None]:
    from django.db import connection, transaction

    def execute(real: Any, sql: str, parameters: object, *args: object) -> Any:
        return real(_with_lock(cure, sql, parameters), parameters, *args)

    with transaction.atomic(), connection.execute_wrapper(execute):
        yield


def _execute_in_sqlalchemy(
    cure: Cure, _connection: object, _cursor: object, sql: str, parameters: object, *_: object
) -> Any:
    return _with_lock(cure, sql, parameters), parameters


def _with_lock(cure: Cure, sql: str, parameters: object) -> str:
    if calling_line() not in cure.lines:
        return sql
    step = shape_of(sql, has_parameters=parameters is not None).step("", None)
    return f"{sql} FOR UPDATE" if step.verb == "select" and step.tables == {cure.table} else sql
