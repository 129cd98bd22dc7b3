"""Local times, and the fields and starts of dates."""

import re
from itertools import groupby
from typing import Final

from quorate.sql.typed.fast.decimals import as_float, of_units
from quorate.sql.typed.fast.natives import Native, Units, derived, merged, unless
from quorate.sql.typed.fast.numbers import is_beyond
from quorate.sql.typed.fast.rules import Application, rule
from quorate.sql.typed.local_times import ZONE
from quorate.sqlbase.values import intervals, shortcuts, zones

_INSTANT: Final = "timestamptz"
_DAY_FIELDS: Final = {
    "year": "substr({0}, 1, 4)",
    "quarter": "(substr({0}, 6, 2) + 2) / 3",
    "month": "substr({0}, 6, 2)",
    "day": "substr({0}, 9, 2)",
    "week": "strftime('%V', {0})",
    "isoyear": "strftime('%G', {0})",
    "dow": "strftime('%w', {0})",
    "isodow": "strftime('%u', {0})",
    "doy": "strftime('%j', {0})",
}
_FIELDS: Final = _DAY_FIELDS | {"hour": "substr({0}, 12, 2)", "minute": "substr({0}, 15, 2)"}
_WITH_MICROSECONDS: Final = {"second": "substr({0}, 18, 2)", "epoch": "unixepoch(substr({0}, 1, 19))"}
_DAY_STARTS: Final = {
    "year": "(substr({0}, 1, 4) || '-01-01 00:00:00')",
    "quarter": "datetime({0}, 'start of month', -((substr({0}, 6, 2) - 1) % 3) || ' months')",
    "month": "(substr({0}, 1, 7) || '-01 00:00:00')",
    "week": "datetime({0}, 'start of day', '-6 days', 'weekday 1')",
    "day": "(substr({0}, 1, 10) || ' 00:00:00')",
}
_STARTS: Final = _DAY_STARTS | {
    "hour": "(substr({0}, 1, 13) || ':00:00')",
    "minute": "(substr({0}, 1, 16) || ':00')",
    "second": "substr({0}, 1, 19)",
}
_FIELDS_OF_LENGTH: Final = {
    "day": f"({{}} / {intervals.DAY_US})",
    "hour": f"({{}} / {intervals.HOUR_US} % 24)",
    "minute": f"({{}} / {intervals.MINUTE_US} % 60)",
}
_FIELDS_OF_MONTHS: Final = {"year": "({} / 12)", "month": "({} % 12)"}
_FORMATS: Final = {"YYYY": "%Y", "MM": "%m", "DD": "%d", "HH24": "%H", "MI": "%M", "SS": "%S", "IYYY": "%G", "IW": "%V"}
_MONTH_NAMES: Final = (
    "January  February March    April    May      June     July     August   SeptemberOctober  November December "
)
_DAY_NAMES: Final = "Monday   Tuesday  WednesdayThursday Friday   Saturday Sunday   "
# The patterns of `to_char` that `strftime` lacks.
_OTHER_FORMATS: Final = {
    "YY": "substr({0}, 3, 2)",
    "Q": f"({_DAY_FIELDS['quarter']})",
    "Mon": f"substr('{_MONTH_NAMES}', substr({{0}}, 6, 2) * 9 - 8, 3)",
    "Month": f"substr('{_MONTH_NAMES}', substr({{0}}, 6, 2) * 9 - 8, 9)",
    "Dy": f"substr('{_DAY_NAMES}', strftime('%u', {{0}}) * 9 - 8, 3)",
    "Day": f"substr('{_DAY_NAMES}', strftime('%u', {{0}}) * 9 - 8, 9)",
}
# From the years of `_is_far`, no shorter step leaves the years 1 to 9999.
_STEP_DAYS_MAX: Final = 100_000


def _is_far(sql: str) -> str:
    """Return the doubt that a time is infinite, or near an end of the calendar."""
    return f"{sql} NOT BETWEEN '1000-' AND '9000-'"


def _finite(time: Native) -> Native:
    """Return a time with `seconds`. One that has them already has a doubt about infinity."""
    if time.seconds:
        return time
    instant = time.exact if time.is_indexed and time.is_column else ""
    return derived(time.quick, [time], _is_far(time.quick))._replace(seconds=time.quick, instant=instant)


def _shifted(sql: str, zone: str, direction: str) -> str:
    """Return NULL on the days that the table lacks. Before 1970, the place would count from its end."""
    length = shortcuts.SHIFT_LENGTH
    place = f"unixepoch({sql}) / 86400 * {length} + 1"
    return f"datetime({sql}, substr(pg_day_shifts({zone}, '{direction}'), {place}, {length}))"


def _local(time: Native, zone: str) -> Native:
    sql = time.guarded
    exact = f"iif({sql} NOTNULL, substr(pg_local_time({zone}, {sql}), 1, 19))"
    seconds = f"coalesce({_shifted(sql, zone, 'local')}, {exact})"
    doubt = f"{sql} NOT BETWEEN '1972-' AND '2070-'"
    return Native(f"({seconds} || substr({sql}, 20))", (doubt,), seconds=seconds, instant=_finite(time).instant)


def _on_clock(call: Application, place: int) -> Native:
    """Return an operand as the clocks in the zone of the connection show it."""
    if call.types[place].name == _INSTANT and ZONE.get():
        return _local(call.operands[place], ZONE.get())
    return _finite(call.operands[place])


def _is_zone(name: str) -> bool:
    return bool(zones.zone_named(name))


def _unit(word: str) -> str:
    return intervals.UNITS.get(word.lower(), word.lower())


@rule("timezone", "text timestamptz")
def _in_zone(call: Application) -> Native | None:
    zone, time = call.operands
    return _local(time, zone.exact) if call.known(0, _is_zone) else None


@rule("cast", "timestamptz timestamp")
def _without_zone(call: Application) -> Native | None:
    return None if call.result.modifiers else _on_clock(call, 0)


@rule("cast", "timestamp date", "timestamptz date")
@rule("date", "timestamp", _INSTANT)
def _date(call: Application) -> Native:
    time = _on_clock(call, 0)
    sql = f"substr({time.seconds}, 1, 10)"
    return derived(sql, [time])._replace(seconds=sql, instant=time.instant)


@rule("cast", "timestamp time", "timestamptz time")
def _time_of_day(call: Application) -> Native | None:
    time = _on_clock(call, 0)
    return None if call.result.modifiers else derived(f"substr({time.quick}, 12)", [time])


def _midnight_in_utc(midnight: Native, zone: str, exact: str) -> Native:
    sql = midnight.quick
    return derived(f"coalesce({_shifted(sql, zone, 'utc')}, iif({sql} NOTNULL, {exact}))", [midnight])


@rule("cast", "date timestamp", "date timestamptz")
def _midnight(call: Application) -> Native:
    day = _finite(call.operands[0])
    sql = f"({day.quick} || ' 00:00:00')"
    if call.result.name == _INSTANT and ZONE.get():
        return _midnight_in_utc(derived(sql, [day], f"{day.quick} < '1970-'"), ZONE.get(), call.exact)
    return derived(sql, [day])._replace(seconds=sql)


@rule("date_trunc", "text timestamp", "text timestamptz", "text timestamptz text")
def _start(call: Application) -> Native | None:
    if (unit := call.known(0, _unit)) not in _STARTS:
        return None
    zone = ZONE.get() if call.result.name == _INSTANT else ""
    if len(call.operands) == 3:
        if not call.known(2, _is_zone):
            return None
        zone = call.operands[2].exact
    if not zone:
        time = _finite(call.operands[1])
        sql = _STARTS[unit].format(time.seconds)
        return derived(sql, [time])._replace(seconds=sql)
    time = _local(call.operands[1], zone)
    if unit in _DAY_STARTS:
        return _midnight_in_utc(derived(_STARTS[unit].format(time.seconds), [time]), zone, call.exact)
    excess = f"unixepoch({time.seconds}) % {intervals.UNIT_US[unit] // intervals.SECOND_US}"
    return derived(f"datetime(unixepoch({call.operands[1].guarded}) - {excess}, 'unixepoch')", [time])


@rule("extract date_part", "text date", "text timestamp", "text timestamptz")
def _field(call: Application) -> Native | None:
    unit = call.known(0, _unit)
    if call.types[1].name == "date" and unit not in _DAY_FIELDS:
        return None
    time = _finite(call.operands[1]) if unit == "epoch" else _on_clock(call, 1)
    if unit in _FIELDS:
        sql = f"({_FIELDS[unit].format(time.seconds)} + 0)"
        if call.name == "date_part":
            return derived(f"({sql} + 0.0)", [time])
        return of_units(Units(sql, 0, "0", 9999, time.doubts))
    if unit in _WITH_MICROSECONDS and call.name == "extract":
        return of_units(Units(_microseconds(time, unit), 6, "6", 10**18, time.doubts))
    if unit == "epoch":
        return derived(f"({_microseconds(time)} / 1e6)", [time], f"{time.seconds} NOT BETWEEN '1700-' AND '2250-'")
    return None


def _microseconds(time: Native, unit: str = "epoch") -> str:
    return f"({_WITH_MICROSECONDS[unit].format(time.seconds)} * 1000000 + substr({time.quick}, 21))"


@rule("-", "timestamp timestamp", "timestamptz timestamptz")
def _time_between(call: Application) -> Native:
    late, early = map(_finite, call.operands)
    quick = f"({_microseconds(late)} - {_microseconds(early)})"
    length = unless(merged([late.doubts, early.doubts]), quick, f"pg_interval_length({call.exact})")
    return Native(call.exact, microseconds=length)


@rule("age", "timestamp timestamp", "timestamptz timestamptz")
def _age(call: Application) -> Native:
    """The last month is whole if the rest of the later time is not less."""
    late, early = (_on_clock(call, place) for place in (0, 1))
    last, first = (f"(substr({one.seconds}, 1, 4) * 12 + substr({one.seconds}, 6, 2))" for one in (late, early))
    sql = f"({last} - {first} - (substr({late.quick}, 9) < substr({early.quick}, 9)))"
    return Native(call.exact, months=Units(sql, 0, "0", 10**6, merged([late.doubts, early.doubts, (f"{sql} < 0",)])))


@rule("extract date_part", "text interval")
def _field_between(call: Application) -> Native | None:
    span = call.operands[1]
    unit = call.known(0, _unit)
    if span.microseconds and unit == "epoch" and call.name == "extract":
        return of_units(Units(span.microseconds, 6, "6", 10**18))
    if span.microseconds and unit in _FIELDS_OF_LENGTH:
        units = Units(_FIELDS_OF_LENGTH[unit].format(span.microseconds), 0, "0", 10**7)
    elif span.months and unit in _FIELDS_OF_MONTHS:
        units = span.months._replace(sql=_FIELDS_OF_MONTHS[unit].format(span.months.sql))
    else:
        return None
    return of_units(units) if call.name == "extract" else as_float(units)


@rule("-", "date date")
def _days_between(call: Application) -> Native:
    late, early = map(_finite, call.operands)
    return derived(f"((unixepoch({late.quick}) - unixepoch({early.quick})) / 86400)", [late, early])


@rule("+ -", "date int4")
def _later_day(call: Application) -> Native:
    day = _finite(call.operands[0])
    count = call.operands[1]
    sql = f"date(unixepoch({day.quick}) {call.name} {count.quick} * 86400, 'unixepoch')"
    return derived(sql, [day, count], is_beyond(count.quick, _STEP_DAYS_MAX))


def _step(text: str) -> tuple[int, int, int] | None:
    """Return the months, days and seconds of an interval that is short and has no fraction."""
    step = intervals.read_interval(text)
    seconds, fraction = divmod(step.microseconds, intervals.SECOND_US)
    if fraction or abs(step.months) * 31 + abs(step.days) + abs(seconds) // 86_400 > _STEP_DAYS_MAX:
        return None
    return step.months, step.days, seconds


@rule("+ -", "date interval", "timestamp interval", "timestamptz interval")
def _later_time(call: Application) -> Native | None:
    if (step := call.known(1, _step)) is None:
        return None
    sign = -1 if call.name == "-" else 1
    months, days, seconds = (sign * one for one in step)
    if call.result.name == _INSTANT and ZONE.get() and (months or days):
        return None
    time = _finite(call.operands[0])
    sql = f"datetime(substr({time.seconds}, 1, 19), '{months} months', 'floor', '{days * 86_400 + seconds} seconds')"
    return derived(f"({sql} || substr({time.quick}, 20))", [time])


def _format_of(picture: str) -> str | None:
    """Return a template for a picture of `to_char` that has only common patterns with separators."""
    parts = re.split(r"([-./:, ]+)", picture)
    if not all(one in _FORMATS or one in _OTHER_FORMATS for one in parts[::2]):
        return None
    pieces = []
    for is_other, run in groupby(parts, _OTHER_FORMATS.__contains__):
        if is_other:
            pieces += [_OTHER_FORMATS[one] for one in run]
        else:
            pieces.append(f"strftime('{''.join(_FORMATS.get(one, one) for one in run)}', {{0}})")
    return f"({' || '.join(pieces)} || '')"


@rule("to_char", "timestamp text", "timestamptz text")
def _formatted(call: Application) -> Native | None:
    if (picture := call.known(1, _format_of)) is None:
        return None
    time = _on_clock(call, 0)
    return derived(picture.format(time.seconds), [time])
