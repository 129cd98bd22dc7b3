"""Dates, times of day and timestamps of the years 1 to 9999: their input, output and arithmetic.

A form is Python's `str` of a value without a zone, so that bytes have the right order. That also holds for `infinity`
and `-infinity`, which can be stored and compared, but not used in arithmetic.
"""

import calendar
import itertools
import re
from collections.abc import Iterable
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from typing import Any, Final

from quorate.sqlbase.values.forms import CLASSES, FORMS, Converter, PythonClass, ValueForm, add_casts, invalid_input
from quorate.sqlbase.values.integers import SPACES, cut, series
from quorate.sqlbase.values.intervals import (
    DAY_US,
    MICROSECOND,
    SECOND_US,
    Interval,
    read_interval,
    round_microseconds,
    show_clock,
)
from quorate.sqlbase.values.signatures import declare, function
from quorate.sqlbase.values.types import SqlType, sql_error, uncertain
from quorate.sqlbase.values.zones import to_local, to_utc, zone_named

read_moment: Final = datetime.fromisoformat
EPOCH: Final = read_moment("1970-01-01")
STAMPS: Final = ("timestamp", "timestamptz")
INFINITIES: Final = ("infinity", "-infinity")
MONTHS: Final = "January February March April May June July August September October November December".split()  # noqa: SIM905
MONTH_NUMBERS: Final = {name.lower()[:end]: number for number, name in enumerate(MONTHS, 1) for end in (3, None)}
# PostgreSQL counts from here, which shows in how it rounds.
_ORIGIN: Final = read_moment("2000-01-01")
_DATE: Final = re.compile(
    r"(?:(\d{4})([-/.])(\d\d?|[a-z]{3})\2(\d\d?)|(\d{4})(\d\d)(\d\d)|(\d\d?|[a-z]{3,9})[-/ ](\d\d?)(?:[-/ ]|, )(\d{4})"
    r"|(\d\d?)[- ]([a-z]{3,9})[- ](\d{4}))(?:t(?=\d)| ++|(?=[+z])|\Z)",
    re.ASCII | re.IGNORECASE,
)
_CLOCK: Final = re.compile(r"(\d\d?):(\d\d?)(?::(\d\d?)(\.\d*+)?)? *+(?:([ap])m\b *+)?", re.ASCII | re.IGNORECASE)
_OFFSET: Final = re.compile(r"([-+])(0?\d|1[0-5])(?:([0-5]\d)|:([0-5]\d)(?::([0-5]\d))?)?", re.ASCII)
# PostgreSQL reads many more spellings. Each has a long number, two numbers, or one of a few words.
_MAY_BE_TIME: Final = re.compile(r"\d{4}|\d\D++\d|allballs|today|tomorrow|yesterday", re.IGNORECASE).search


def _out_of_range(what: object) -> Exception:
    return sql_error("22008", f'date/time field value out of range: "{what!s:.200}"')


def _zone_of_input(text: str) -> tzinfo:
    if match := _OFFSET.fullmatch(text):
        offset = timedelta(hours=int(match[2]), minutes=int(match[3] or match[4] or 0), seconds=int(match[5] or 0))
        return timezone(-offset if match[1] == "-" else offset)
    return zone_named(text or "utc")


def _read(text: str, type_name: str, default_zone: str = "") -> tuple[datetime, int, tzinfo]:
    """Return the day, the microseconds since its start, and the zone."""
    rest, day, elapsed_us = text.strip(SPACES), EPOCH, 0
    if rest.lower() in {"now", "today", "tomorrow", "yesterday"}:
        raise sql_error("0A000", f"'{rest}' is not supported as a {type_name}; use now() or CURRENT_DATE")
    if rest.lower() == "epoch" and type_name != "time":
        return EPOCH, 0, UTC
    if dated := _DATE.match(rest):
        places = next(places for places in ((1, 3, 4), (5, 6, 7), (10, 8, 9), (13, 12, 11)) if dated[places[0]])
        year, month, number = (dated[place] for place in places)
        month_number = int(month) if month.isdigit() else MONTH_NUMBERS.get(month.lower(), 0)
        day, rest = read_moment(_make_date(int(year), month_number, int(number))), rest[dated.end() :]
    if clock := _CLOCK.match(rest):
        hour = int(clock[1])
        if clock[5] and hour > 12:
            raise _out_of_range(text)
        hour = hour % 12 + 12 * (clock[5] in "pP") if clock[5] else hour
        fraction_us = round(float("0" + (clock[4] or "")) * SECOND_US)
        elapsed_us = _elapsed_us(hour, int(clock[2]), int(clock[3] or 0) * SECOND_US + fraction_us)
        rest = rest[clock.end() :]
    if not (clock if type_name == "time" else dated) or (
        rest and not rest[0].isalpha() and not _OFFSET.fullmatch(rest)
    ):
        error = invalid_input(type_name, text, "22007")
        raise uncertain(error) if _MAY_BE_TIME(text) else error
    return day, elapsed_us, _zone_of_input(rest or default_zone)


def _elapsed_us(hour: int, minute: int, microseconds: int) -> int:
    total = (hour * 60 + minute) * 60 * SECOND_US + microseconds
    if hour < 0 or not 0 <= minute < 60 or not 0 <= microseconds < 61 * SECOND_US or total > DAY_US:
        raise _out_of_range(f"{hour}:{minute}:{microseconds / SECOND_US}")
    return total


def _time_form(elapsed_us: int) -> str:
    return "24:00:00" if elapsed_us == DAY_US else str((EPOCH + elapsed_us * MICROSECOND).time())


def time_us(text: str) -> int:
    """Return the microseconds since midnight for the form of a time."""
    return ((int(text[:2]) * 60 + int(text[3:5])) * 60 + int(text[6:8])) * SECOND_US + int(text[9:].ljust(6, "0"))


def _parser(type_name: str, default_zone: str = "") -> Converter:
    def parse(text: str) -> str:
        if (word := text.strip(SPACES).lower()) in INFINITIES:
            return word
        day, elapsed_us, zone = _read(text, type_name, default_zone)
        if type_name == "date":
            return str(day.date())
        moment = shifted(day, Interval(0, 0, elapsed_us))
        return str(to_utc(moment, zone) if type_name == "timestamptz" else moment)

    return parse


def _show(text: str) -> str:
    return text.rstrip("0").rstrip(".") if "." in text else text


def _if_finite(convert: Converter) -> Converter:
    return lambda text: text if text in INFINITIES else convert(text)


def _decoder(read: Converter) -> Converter:
    def decode(text: str) -> Any:
        try:
            return read(text)
        except ValueError, TypeError:
            raise sql_error("22008", f"Python has no date or time for {text!r}") from None

    return decode


def _read_in_utc(text: str) -> datetime:
    try:
        return read_moment(text + "Z")
    except ValueError:  # raw SQL may have stored an offset in an untyped column
        moment = read_moment(text)
        return moment.replace(tzinfo=moment.tzinfo or UTC).astimezone(UTC)


def _fit(text: str, digit_count: int) -> str:
    if "." not in text:
        return text
    return str(_ORIGIN + round_microseconds((read_moment(text) - _ORIGIN) // MICROSECOND, digit_count) * MICROSECOND)


def shifted(moment: datetime, by: Interval, sign: int = 1) -> datetime:
    """Add the months, then the days and the rest. A day beyond the end of a month becomes its last day."""
    try:
        if by.months:
            year, month = divmod(moment.year * 12 + moment.month - 1 + sign * by.months, 12)
            moment = moment.replace(year, month + 1, min(moment.day, calendar.monthrange(year, month + 1)[1]))
        return moment + timedelta(sign * by.days, 0, sign * by.microseconds)
    except ValueError, OverflowError:
        raise uncertain(sql_error("22008", "timestamp out of range: the years 1 to 9999 are supported")) from None


@function()
def _timestamp_add(text: str, interval: str, sign: int = 1) -> str:
    return text if text in INFINITIES else str(shifted(read_moment(text), read_interval(interval), sign))


@function()
def _date_add(text: str, days: int, sign: int = 1) -> str:
    return text if text in INFINITIES else str(shifted(read_moment(text), Interval(0, days), sign).date())


@function()
def _time_add(text: str, interval: str, sign: int = 1) -> str:
    return _time_form((time_us(text) + sign * read_interval(interval).microseconds) % DAY_US)


@function(*(f"-({name}, {name}) -> interval" for name in STAMPS))
def _timestamp_subtract(left: str, right: str) -> str:
    return str(Interval(0, *cut((read_moment(left) - read_moment(right)) // MICROSECOND, DAY_US)))


@function("-(date, date) -> int4")
def _date_subtract(left: str, right: str) -> int:
    return (read_moment(left) - read_moment(right)).days


@function(*(f"age({name}, {name}) -> interval" for name in STAMPS))
def _age(left: str, right: str) -> str:
    early, late = sorted((read_moment(left), read_moment(right)))
    borrowed, rest = divmod(time_us(str(late.time())) - time_us(str(early.time())), DAY_US)
    months, days = (late.year - early.year) * 12 + late.month - early.month, late.day - early.day + borrowed
    if days < 0:
        months, days = months - 1, days + calendar.monthrange(early.year, early.month)[1]
    return str(Interval().plus(Interval(months, days, rest), -1 if left < right else 1))


@function("timezone(text, timestamptz) -> timestamp")
def _local_time(zone: str, text: str) -> str:
    return text if text in INFINITIES else str(to_local(read_moment(text), zone_named(zone)))


@function("timezone(text, timestamp) -> timestamptz")
def _universal_time(zone: str, text: str) -> str:
    return text if text in INFINITIES else str(to_utc(read_moment(text), zone_named(zone)))


@function("timezone(interval, timestamptz) -> timestamp")
def _offset_time(interval: str, text: str, sign: int = 1) -> str:
    months, days, rest = read_interval(interval)
    if months or days:
        raise sql_error("22023", f'interval time zone "{interval}" must not include months or days')
    return _timestamp_add(text, str(cut(rest, SECOND_US)[0]), sign)


@function("make_date(int4, int4, int4) -> date")
def _make_date(year: int, month: int, day: int) -> str:
    try:
        return str(date(year, month, day))
    except ValueError:
        raise _out_of_range(f"{year}-{month:02}-{day:02}") from None


@function("make_time(int4, int4, float8) -> time")
def _make_time(hour: int, minute: int, seconds: float) -> str:
    if not -1 < seconds <= 60:
        raise _out_of_range(seconds)
    return _time_form(_elapsed_us(hour, minute, round(seconds * SECOND_US)))


@function(
    *(f"make_{name}(int4, int4, int4, int4, int4, float8) -> {name}" for name in STAMPS),
    "make_timestamptz(int4, int4, int4, int4, int4, float8, text) -> timestamptz",
)
def _make_timestamp(year: int, month: int, day: int, hour: int, minute: int, seconds: float, zone: str = "") -> str:
    if zone and not zone[0].isalpha() and not _OFFSET.fullmatch(zone):  # as a name, it would count to the west
        raise sql_error("22023", f'a numeric time zone must be between -15:59 and +15:59, with its sign, got "{zone}"')
    local = _timestamp_add(_make_date(year, month, day), _make_time(hour, minute, seconds))
    return str(to_utc(read_moment(local), _zone_of_input(zone)))


@function("to_timestamp(float8) -> timestamptz")
def _timestamp_of_seconds(seconds: float) -> str:
    return str(shifted(_ORIGIN, Interval(0, 0, round((seconds - (_ORIGIN - EPOCH).total_seconds()) * SECOND_US))))


@function(*(f"generate_series({name}, {name}, interval) -> {name}" for name in STAMPS), role="set")
def _timestamp_series(start: str, stop: str, interval: str) -> str:
    end, step = read_moment(stop), read_interval(interval)
    moments = itertools.accumulate(itertools.repeat(step), shifted, initial=read_moment(start))
    is_within = end.__ge__ if step.length_us > 0 else end.__le__
    return time_series(map(str, itertools.takewhile(is_within, moments)), start, stop, step)


def time_series(values: Iterable[str], start: str, stop: str, step: Interval) -> str:
    """Return the rows of `generate_series`. A change of the clocks adds at most a day to a month or a day."""
    longest_us = (abs(step.months) * 32 + abs(step.days) * 2) * DAY_US + abs(step.microseconds)
    if step.length_us == 0:
        longest_us = 0
    elif step.length_us < 0:
        longest_us = -longest_us
    return series(values, longest_us, (read_moment(stop) - read_moment(start)) // MICROSECOND)


def _encode_datetime(value: datetime) -> str:
    try:
        return datetime.isoformat(value.replace(tzinfo=None) - (value.utcoffset() or timedelta()), " ")
    except OverflowError:
        raise _out_of_range(value) from None


def _encode_time(value: time) -> str:
    if value.tzinfo is not None:
        raise sql_error("0A000", f"time with time zone is not supported, got {value}; use a datetime")
    return time.isoformat(value)


for _left, _right, _result, _name in (
    ("timestamp", "interval", "timestamp", "pg_timestamp_add"),
    ("timestamptz", "interval", "timestamptz", "pg_timestamp_add"),
    ("date", "interval", "timestamp", "pg_timestamp_add"),
    ("date", "time", "timestamp", "pg_timestamp_add"),
    ("date", "int4", "date", "pg_date_add"),
    ("time", "interval", "time", "pg_time_add"),
):
    declare(f"+({_left}, {_right}) -> {_result}", _name + "({0}, {1})")
    declare(f"+({_right}, {_left}) -> {_result}", _name + "({1}, {0})")
    declare(f"-({_left}, {_right}) -> {_result}", _name + "({0}, {1}, -1)")
declare("-(time, time) -> interval", "pg_interval_add({all}, -1)")
declare("timezone(interval, timestamp) -> timestamptz", "pg_offset_time({all}, -1)")
for _name in ("date", *STAMPS):
    declare(f"isfinite({_name}) -> bool", "({0} NOT IN ('infinity', '-infinity'))")
    declare(f"date({_name}) -> date", "substr({0}, 1, 10)")

FORMS["date"] = ValueForm(_parser("date"), str, _decoder(date.fromisoformat))
FORMS["timestamp"] = ValueForm(_parser("timestamp"), _show, _decoder(read_moment), fit=_fit)
FORMS["timestamptz"] = ValueForm(
    _parser("timestamptz"), _if_finite(lambda text: _show(text) + "+00"), _decoder(_read_in_utc), fit=_fit
)
FORMS["time"] = ValueForm(
    lambda text: _time_form(_read(text, "time")[1]),
    _show,
    _decoder(time.fromisoformat),
    fit=lambda text, digit_count: _time_form(round_microseconds(time_us(text), digit_count)),
)
add_casts("date", "timestamp timestamptz", "implicit", _if_finite(lambda text: text + " 00:00:00"))
add_casts("timestamp", "timestamptz", "implicit")
add_casts("timestamptz", "timestamp", "assignment")
add_casts("timestamp timestamptz", "date", "assignment", lambda text: text[:10], "substr({0}, 1, 10)")
add_casts("timestamp timestamptz", "time", "assignment", lambda text: text[11:] or None, "nullif(substr({0}, 12), '')")
add_casts("time", "interval", "implicit", lambda text: show_clock(time_us(text)))
add_casts("interval", "time", "assignment", lambda text: _time_add("00:00:00", text))
_NAIVE, _AWARE = map(SqlType, STAMPS)
CLASSES["datetime.datetime"] = PythonClass(lambda value: _AWARE if value.tzinfo else _NAIVE, _encode_datetime)
CLASSES["datetime.date"] = PythonClass(SqlType("date"), date.isoformat)
CLASSES["datetime.time"] = PythonClass(SqlType("time"), _encode_time)
