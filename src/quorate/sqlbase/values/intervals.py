"""Intervals, which count months, days and microseconds apart. The form is the text that PostgreSQL prints."""

import operator
import re
from collections.abc import Callable
from datetime import timedelta
from functools import lru_cache
from typing import Final, NamedTuple

from quorate.sqlbase.values.forms import CLASSES, FORMS, PythonClass, ValueForm, invalid_input
from quorate.sqlbase.values.integers import SPACES, cut
from quorate.sqlbase.values.signatures import declare, function
from quorate.sqlbase.values.types import SqlType, sql_error, uncertain

SECOND_US: Final = 1_000_000
MINUTE_US: Final = 60 * SECOND_US
HOUR_US: Final = 60 * MINUTE_US
DAY_US: Final = 24 * HOUR_US
MICROSECOND: Final = timedelta(microseconds=1)
UNIT_US: Final = {"microsecond": 1, "millisecond": 1000, "second": SECOND_US, "minute": MINUTE_US, "hour": HOUR_US}
UNIT_MONTHS: Final = {"month": 1, "quarter": 3, "year": 12, "decade": 120, "century": 1200, "millennium": 12_000}
UNITS: Final = {
    word: words.split()[0]
    for words in (
        "microsecond microseconds us usec usecs usecond useconds",
        "millisecond milliseconds ms msec msecs msecond mseconds",
        "second seconds s sec secs",
        "minute minutes m min mins",
        "hour hours h hr hrs",
        "day days d",
        "week weeks w",
        "month months mon mons",
        "quarter qtr",
        "year years y yr yrs",
        "decade decades dec decs",
        "century centuries c cent",
        "millennium millennia mil mils",
    )
    for word in words.split()
}
_PART: Final = re.compile(
    r"(?P<sign>[-+]?) *+(?:(?P<clock>\d++:\d*+(?::\d*+)?)(?P<fraction>\.\d*+)?|(?P<years>\d++)-(?P<months>\d++)"
    r"|(?P<amount>\d++\.?\d*+|\.\d++) *+(?P<unit>[a-z]*+))[\s,]*+",
    re.ASCII,
)
# The form of a positive difference of two times. It is read ten times as fast as the others.
_USUAL: Final = re.compile(
    r"(?:(\d{1,4}) years? )?(?:(\d\d?) mons? )?(?:(\d{1,9}) days? )?(\d\d):([0-5]\d):([0-5]\d)(?:\.(\d{1,6}))?",
    re.ASCII,
)
_ISO: Final = re.compile(
    r"P(?=.)(?:{0}Y)?(?:{0}M)?(?:{0}W)?(?:{0}D)?(?:T(?:{0}H)?(?:{0}M)?(?:{0}S)?)?".format(r"(-?\d++\.?\d*+)"), re.ASCII
)


def show_clock(microseconds: int) -> str:
    """Return hours, minutes and seconds, without zeros at the end of the fraction."""
    seconds, fraction = divmod(microseconds, SECOND_US)
    return f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}" + f".{fraction:06}".rstrip(".0")


class Interval(NamedTuple):
    """The three fields. Its `str` is the form."""

    months: int = 0
    days: int = 0
    microseconds: int = 0

    @property
    def length_us(self) -> int:
        """The length by which intervals compare."""
        return (self.months * 30 + self.days) * DAY_US + self.microseconds

    def plus(self, other: "Interval", factor: int = 1) -> "Interval":
        """Add a multiple of another interval, field by field."""
        return Interval(self[0] + factor * other[0], self[1] + factor * other[1], self[2] + factor * other[2])

    def __str__(self) -> str:
        months, days, rest = self
        if not (-(2**31) <= months < 2**31 and -(2**31) <= days < 2**31 and -(2**63) <= rest < 2**63):
            raise sql_error("22008", "interval out of range")
        parts, plus = [], ""
        for count, unit in zip((*cut(months, 12), days), ("year", "mon", "day"), strict=True):
            if count:
                parts.append(f"{count:{plus}} {unit}{'s' * (count != 1)}")
                plus = "+" * (count < 0)
        if rest or not parts:
            parts.append(("-" if rest < 0 else plus) + show_clock(abs(rest)))
        return " ".join(parts)


def _nearest(microseconds: float) -> int:
    return int(microseconds) + round(microseconds - int(microseconds))


def _amount(text: str, unit: str) -> Interval:
    """Return an amount of one unit. Its fraction goes to the smaller fields."""
    if text.startswith("-"):
        return Interval().plus(_amount(text[1:], unit), -1)
    before, _, after = text.partition(".")
    whole, fraction = int(before or 0), float("0." + after)
    if unit in UNIT_US:
        return Interval(0, 0, whole * UNIT_US[unit] + _nearest(fraction * UNIT_US[unit]))
    size = {"day": 1, "week": 7, "month": 30}.get(unit)
    if size is None:
        return Interval(whole * UNIT_MONTHS[unit] + round(fraction * UNIT_MONTHS[unit]))
    rest = Interval(0, int(fraction * size), _nearest(fraction * size % 1 * DAY_US))
    return rest.plus(Interval(whole) if unit == "month" else Interval(0, whole * size))


def _part(match: re.Match[str], default_unit: str) -> tuple[list[str], Interval]:
    """Return the units that a part of a text uses up, and its value without the sign."""
    if match["amount"]:
        unit = UNITS.get(match["unit"] or default_unit)
        if unit is None or unit == "quarter":
            raise invalid_input("interval", match.string, "22007")
        return [unit], _amount(match["amount"], unit)
    if match["clock"]:
        fields = [int(one or 0) for one in match["clock"].split(":")]
        hours, minutes, seconds = [0, *fields][-3:] if match["fraction"] else [*fields, 0][:3]
        fraction = round(float("0" + (match["fraction"] or "")) * SECOND_US)
        if minutes < 60 and seconds <= 60:
            return list(UNIT_US), Interval(0, 0, hours * HOUR_US + minutes * MINUTE_US + seconds * SECOND_US + fraction)
    elif int(match["months"]) < 12:
        return ["month"], Interval(int(match["years"]) * 12 + int(match["months"]))
    raise sql_error("22015", f'interval field value out of range: "{match.string:.200}"')


@lru_cache(1024)
def read_interval(text: str) -> Interval:
    """Read a form, or any other text of an interval."""
    if usual := _USUAL.fullmatch(text):
        years, months, days, hours, minutes, seconds, fraction = usual.groups("0")
        whole = int(hours) * HOUR_US + int(minutes) * MINUTE_US + int(seconds) * SECOND_US
        return Interval(12 * int(years) + int(months), int(days), whole + int(fraction.ljust(6, "0")))
    total = Interval()
    if iso := _ISO.fullmatch(text):
        for amount, unit in zip(iso.groups("0"), ("y", "mon", "w", "d", "h", "m", "s"), strict=True):
            total = total.plus(_amount(amount, UNITS[unit]))
        return total
    words = text.lower().strip(SPACES + "@")
    body, offset = words.removesuffix(" ago"), 0
    matches: list[re.Match[str]] = []
    while offset < len(body) or not matches:
        if not (match := _PART.match(body, offset)):
            error = invalid_input("interval", text, "22007")
            raise uncertain(error) if any(map(str.isdigit, text)) else error  # PostgreSQL has further spellings
        matches.append(match)
        offset = match.end()
    # A number without a unit counts seconds at the end, and days before hours.
    default_unit, used = "second" if body == words else "", set[str]()
    for match in reversed(matches):
        units, value = _part(match, default_unit)
        if used.intersection(units):
            raise invalid_input("interval", text, "22007")
        used.update(units)
        default_unit = "day" if "hour" in units else ""
        total = total.plus(value, -1 if (match["sign"] == "-") == (body == words) else 1)
    return total


def round_microseconds(value: int, digit_count: int) -> int:
    """Round to some digits of a second, away from zero at a tie."""
    unit: int = 10 ** max(6 - digit_count, 0)
    return cut(value + (unit // 2 if value >= 0 else -(unit // 2)), unit)[0] * unit


def _fit(text: str, digit_count: int) -> str:
    months, days, rest = read_interval(text)
    return str(Interval(months, days, round_microseconds(rest, digit_count)))


def _decode(text: str) -> timedelta:
    value = read_interval(text)
    years, months = cut(value.months, 12)
    try:
        return timedelta(years * 365 + months * 30 + value.days, 0, value.microseconds)
    except OverflowError:
        raise sql_error("22008", f"the interval {text} is too long for a timedelta") from None


@function()
def _interval_of_microseconds(count: int) -> str:
    return str(Interval(0, *divmod(int(count), DAY_US)))


@function()
def _microseconds_of_interval(text: str) -> int:
    return read_interval(text).length_us


@function("+(interval, interval) -> interval")
def interval_add(left: str, right: str, factor: int = 1) -> str:
    """Add a multiple of an interval."""
    return str(read_interval(left).plus(read_interval(right), factor))


def _scaled(text: str, apply: Callable[[float, float], float], factor: float) -> str:
    months, days, rest = (apply(field, factor) for field in read_interval(text))
    if not abs(months) + abs(days) + abs(rest) < 2**64:
        raise sql_error("22008", "interval out of range")
    more_days = round((months - int(months)) * 30 * 1e6) / 1e6
    seconds = round((days - int(days) + more_days - int(more_days)) * 86_400 * 1e6) / 1e6
    carried = int(seconds / 86_400)
    rest += (seconds - carried * 86_400) * 1e6
    return str(Interval(int(months), int(days) + carried + int(more_days), round(rest)))


@function("*(interval, float8) -> interval")
def interval_multiply(text: str, factor: float) -> str:
    """Multiply each field, and pass its fraction to the next one."""
    return _scaled(text, operator.mul, float(factor))


@function("/(interval, float8) -> interval")
def interval_divide(text: str, divisor: float) -> str:
    """Divide each field, and pass its fraction to the next one."""
    return _scaled(text, operator.truediv, float(divisor))


@function("justify_hours(interval) -> interval")
def _justify_hours(text: str) -> str:
    months, days, rest = read_interval(text)
    return str(Interval(months, *cut(days * DAY_US + rest, DAY_US)))


@function("justify_days(interval) -> interval")
def _justify_days(text: str) -> str:
    months, days, rest = read_interval(text)
    return str(Interval(*cut(months * 30 + days, 30), rest))


@function("justify_interval(interval) -> interval")
def _justify_interval(text: str) -> str:
    days, rest = cut(read_interval(text).length_us, DAY_US)
    return str(Interval(*cut(days, 30), rest))


@function(*(f"make_interval({', '.join((['int4'] * 6 + ['float8'])[:count])}) -> interval" for count in range(8)))
def _make_interval(
    years: int = 0, months: int = 0, weeks: int = 0, days: int = 0, hours: int = 0, mins: int = 0, secs: float = 0
) -> str:
    return str(Interval(years * 12 + months, weeks * 7 + days, hours * HOUR_US + mins * MINUTE_US + round(secs * 1e6)))


declare("-(interval, interval) -> interval", "pg_interval_add({all}, -1)")
declare("-(interval) -> interval", "pg_interval_add('0', {0}, -1)")
declare("*(float8, interval) -> interval", "pg_interval_multiply({1}, {0})")
FORMS["interval"] = ValueForm(lambda text: str(read_interval(text)), str, _decode, _microseconds_of_interval, _fit)
CLASSES["datetime.timedelta"] = PythonClass(SqlType("interval"), lambda x: _interval_of_microseconds(x // MICROSECOND))
