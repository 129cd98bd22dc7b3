"""The fields of times and intervals: `extract`, `date_part`, `date_trunc` and `date_bin`."""

from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Final

from quorate.sqlbase.values.decimals import EXACT, printed
from quorate.sqlbase.values.integers import cut
from quorate.sqlbase.values.intervals import (
    DAY_US,
    HOUR_US,
    MICROSECOND,
    MINUTE_US,
    UNIT_MONTHS,
    UNIT_US,
    UNITS,
    Interval,
    read_interval,
)
from quorate.sqlbase.values.signatures import declare, function
from quorate.sqlbase.values.times import EPOCH, INFINITIES, STAMPS, read_moment, shifted, time_us
from quorate.sqlbase.values.types import sql_error
from quorate.sqlbase.values.zones import to_local, to_utc, zone_named

DAY_FIELDS: Final[dict[str, Callable[[datetime], int]]] = {
    "day": lambda day: day.day,
    "month": lambda day: day.month,
    "quarter": lambda day: (day.month + 2) // 3,
    "year": lambda day: day.year,
    "decade": lambda day: day.year // 10,
    "century": lambda day: (day.year + 99) // 100,
    "millennium": lambda day: (day.year + 999) // 1000,
    "week": lambda day: day.isocalendar().week,
    "isoyear": lambda day: day.isocalendar().year,
    "dow": lambda day: day.isoweekday() % 7,
    "isodow": lambda day: day.isoweekday(),
    "doy": lambda day: day.timetuple().tm_yday,
}
_ZONE_FIELDS: Final = ("timezone", "timezone_hour", "timezone_minute")


def _unit(word: str) -> str:
    return UNITS.get(word.lower(), word.lower())


def _no_unit(unit: str, type_name: str) -> Exception:
    if unit in UNITS or unit in DAY_FIELDS or unit in {*_ZONE_FIELDS, "julian"}:
        return sql_error("0A000", f'unit "{unit}" not supported for type {type_name}')
    return sql_error("22023", f'unit "{unit:.200}" not recognized for type {type_name}')


def _clock_field(unit: str, elapsed_us: int) -> tuple[int, int]:
    hours, rest = cut(elapsed_us, HOUR_US)
    minutes, rest = cut(rest, MINUTE_US)
    return {"hour": hours, "minute": minutes}.get(unit, rest), {"second": 6, "millisecond": 3}.get(unit, 0)


def _interval_field(unit: str, value: Interval, type_name: str) -> tuple[int, int]:
    years, months = cut(value.months, 12)
    if unit in UNIT_US:
        return _clock_field(unit, value.microseconds)
    if unit == "epoch":
        return years * 1461 * DAY_US // 4 + value._replace(months=months).length_us, 6
    if type_name == "time" or (unit != "day" and unit not in UNIT_MONTHS):
        raise _no_unit(unit, type_name)
    small = {"day": value.days, "month": months, "quarter": cut(months, 3)[0] + 1}
    return small[unit] if unit in small else cut(value.months, UNIT_MONTHS[unit])[0], 0


def _field(word: str, text: str, type_name: str) -> tuple[int, int]:
    """Return the digits of a field, and how many of them are after the point."""
    unit = _unit(word)
    if type_name in {"time", "interval"}:
        return _interval_field(unit, read_interval(text), type_name)
    moment = read_moment(text)
    if unit in DAY_FIELDS:
        return DAY_FIELDS[unit](moment), 0
    if unit == "epoch":
        return ((moment - EPOCH).days * 86_400, 0) if type_name == "date" else ((moment - EPOCH) // MICROSECOND, 6)
    if unit in UNIT_US and type_name != "date":
        return _clock_field(unit, time_us(str(moment.time())))
    if unit in _ZONE_FIELDS and type_name == "timestamptz":
        return 0, 0
    raise _no_unit(unit, type_name)


@function()
def _extract(word: str, text: str, type_name: str) -> str:
    digits, scale = _field(word, text, type_name)
    return printed(EXACT.scaleb(digits, -scale)) if scale else str(digits)


@function()
def _date_part(word: str, text: str, type_name: str) -> float:
    # The order of these operations decides the last bit.
    digits, scale = _field(word, text, "timestamp" if type_name == "date" else type_name)
    if scale and _unit(word) != "epoch":
        seconds, fraction = cut(digits, 10**6)
        return seconds * 10.0 ** (6 - scale) + fraction / 10.0**scale
    if scale and type_name == "interval":
        value = read_interval(text)
        years, months = cut(value.months, 12)
        return value.microseconds / 1e6 + 365.25 * 86_400 * years + 30 * 86_400 * months + 86_400 * value.days
    return digits / 10.0**scale


def _truncated(unit: str, moment: datetime) -> datetime:
    if unit in UNIT_US:
        return moment - (moment - EPOCH) % (UNIT_US[unit] * MICROSECOND)
    day = moment.replace(hour=0, minute=0, second=0, microsecond=0)
    if unit in {"day", "week"}:
        return day - timedelta(day.weekday() if unit == "week" else 0)
    if unit not in UNIT_MONTHS:
        raise _no_unit(unit, "timestamp")
    # Decades begin with a year 0, and centuries with a year 1.
    months = (day.year - (unit != "decade")) * 12 + day.month - 1
    return shifted(day.replace(day=1), Interval(months % UNIT_MONTHS[unit]), -1)


@function(*(f"date_trunc(text, {name}) -> {name}" for name in STAMPS))
def _date_trunc(word: str, text: str) -> str:
    return text if text in INFINITIES else str(_truncated(_unit(word), read_moment(text)))


@function("date_trunc(text, timestamptz, text) -> timestamptz")
def _date_trunc_in_zone(word: str, text: str, zone_name: str) -> str:
    unit, moment, zone = _unit(word), read_moment(text), zone_named(zone_name)
    local = to_local(moment, zone)
    start = _truncated(unit, local)
    return str(moment - (local - start) if unit in UNIT_US else to_utc(start, zone))


@function("date_trunc(text, interval) -> interval")
def _interval_trunc(word: str, text: str) -> str:
    unit, (months, days, rest) = _unit(word), read_interval(text)
    if unit in UNIT_MONTHS:
        return str(Interval(months - cut(months, UNIT_MONTHS[unit])[1]))
    if unit != "day" and unit not in UNIT_US:
        raise _no_unit(unit, "interval")
    return str(Interval(months, days, 0 if unit == "day" else rest - cut(rest, UNIT_US[unit])[1]))


@function(*(f"date_bin(interval, {name}, {name}) -> {name}" for name in STAMPS))
def _date_bin(interval: str, text: str, origin: str) -> str:
    stride, moment = read_interval(interval), read_moment(text)
    if stride.months:
        raise sql_error("0A000", "timestamps cannot be binned into intervals containing months or years")
    if stride.length_us <= 0:
        raise sql_error("22008", "stride must be greater than zero")
    return str(moment - (moment - read_moment(origin)) % (stride.length_us * MICROSECOND))


for _name in ("date", "time", "interval", *STAMPS):
    declare(f"extract(text, {_name}) -> numeric", f"pg_extract({{all}}, '{_name}')")
    declare(f"date_part(text, {_name}) -> float8", f"pg_date_part({{all}}, '{_name}')")
