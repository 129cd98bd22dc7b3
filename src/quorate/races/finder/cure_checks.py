"""Checks a cure: searches a finding again, with a transaction, a lock or a constraint applied to its requests."""

import contextlib
import functools
import sys
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from quorate.races.cures import RacingPair
from quorate.races.finder.actions import Send
from quorate.races.finder.steps import shape_of
from quorate.races.finder.targets import SESSIONS
from quorate.races.interleaving import Event
from quorate.races.outcomes import SERVER_ERROR
from quorate.races.points import Point, calling_line, has_django
from quorate.races.statement_texts import Precautions, looked_up_columns
from quorate.sim.running import running_incarnation

# Each needs a search.
_CURE_COUNT_MAX: Final = 2
_VIOLATION: Final = "UniqueViolation"


class Cure(NamedTuple):
    """One transaction around each request, in which the queries of some lines lock their rows of a table."""

    text: str
    table: str = ""
    lines: Sequence[str] = ()
    # The columns of that table that get a unique constraint.
    unique: Sequence[str] = ()
    # Whether a request is made again if it fails after it has violated a unique constraint.
    has_retry: bool = False


def cures_of_race(pair: RacingPair, events: Sequence[Event]) -> list[Cure]:
    """Return those to check, the best one first. A constraint on several texts may forbid more than the query does."""
    constraints, locks = _constraints(pair, events), _locks(pair, events)
    is_plain = all(len(own.unique) <= 1 or all(name.endswith("id") for name in own.unique) for own in constraints)
    return [*constraints, *locks] if is_plain else [*locks, *constraints]


def _constraints(pair: RacingPair, events: Sequence[Event]) -> list[Cure]:
    """Return one for an insert of the row that a query has not found."""
    query, insert = pair.first.point, pair.second.point
    if insert.verb != "insert" or query.verb not in ("select", "lock"):
        return []
    retry = "and repeat the whole transaction of a request whose insert at {} raises IntegrityError"
    if failed := next((event.point for event in events if event.point.error == _VIOLATION), None):
        return [Cure(f"keep the constraint, {retry.format(failed.place or failed.line)}", has_retry=True)]
    columns = list(dict.fromkeys(looked_up_columns(query.bound_text))) if query.subjects == insert.subjects else []
    # A query for `EXISTS` always has a row.
    if not columns or (query.has_rows and "exists" not in query.text.lower()):
        return []
    table = min(insert.subjects)
    partial = " (a partial one, if the query always looks for the same state)" if len(columns) > 1 else ""
    text = f"add a unique constraint on {table} ({', '.join(columns)}){partial}"
    return [Cure(f"{text}, {retry.format(insert.place or insert.line)}", table, unique=columns, has_retry=True)]


def _locks(pair: RacingPair, events: Sequence[Event]) -> list[Cure]:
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
    process = running_incarnation()
    errors: list[str] = []

    def note(error: BaseException | None) -> None:
        if running_incarnation() is process:
            errors.append(type(error).__name__)

    def attempt() -> object:
        with _in_django(cure, note) if has_django() else contextlib.nullcontext():
            response = send()
            if cure.has_retry and _VIOLATION in errors and getattr(response, "status_code", 0) >= SERVER_ERROR:
                raise RuntimeError("the request has violated a constraint")  # its transaction rolls back
            return response

    if sqlalchemy := sys.modules.get("sqlalchemy"):
        listen = functools.partial(sqlalchemy.event.listen, sqlalchemy.engine.Engine)
        listen("before_cursor_execute", functools.partial(_execute_in_sqlalchemy, cure), retval=True)
        listen("handle_error", lambda context: note(context.original_exception))
    try:
        return attempt()
    except Exception:
        if not cure.has_retry or _VIOLATION not in errors:
            raise
    errors.clear()
    return attempt()


@contextlib.contextmanager
def _in_django(cure: Cure, note: Callable[[BaseException | None], None]) -> Iterator[None]:
    from django.db import IntegrityError, connection, transaction

    def execute(real: Any, sql: str, parameters: object, *args: object) -> Any:
        try:
            return real(_with_lock(cure, sql, parameters), parameters, *args)
        except IntegrityError as error:
            note(error.__cause__)
            raise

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
