"""What the fast forms of the compiler call: once for a statement or a group, or for the rare row that fails a guard.

No schema stores these calls. A decimal's *units* are its digits without the point, at some scale.
"""

import math
import re
import sqlite3
from collections import Counter
from collections.abc import Iterator
from datetime import datetime, timedelta
from decimal import Decimal
from functools import lru_cache, reduce
from itertools import chain
from typing import Final

from quorate.sqlbase.values.aggregates import decimal_spread
from quorate.sqlbase.values.decimals import EXACT, number, numeric_divide, printed
from quorate.sqlbase.values.integers import cut
from quorate.sqlbase.values.intervals import DAY_US, Interval, read_interval
from quorate.sqlbase.values.json_text import check_depth
from quorate.sqlbase.values.signatures import function
from quorate.sqlbase.values.times import EPOCH
from quorate.sqlbase.values.zones import to_local, to_utc, zone_named

LOW_BIT_COUNT: Final = 32
SHIFT_LENGTH: Final = len("+01:00")
_PIECE: Final = re.compile(r"[^,].{0,65536}+[^,]*+")
# From 1970 to the end of 2069.
_DAY_COUNT: Final = 36_528
# No zone has changed its offset twice within this many days.
_STRIDE: Final = 4
_NO_SHIFT: Final = b"?" * SHIFT_LENGTH


@function(is_storable=False)
def _units(text: str, scale: int, rounding: str = "") -> float:
    """Return a number to compare with integers of 64 bits. Without a rounding, a fraction equals none of them."""
    value = EXACT.scaleb(number(text), scale)
    if not -(2**63) <= value <= 2**63 - 1:
        return math.inf if value > 0 else -math.inf
    if rounding:
        return int(value.to_integral_value(rounding, EXACT))
    return int(value) if value == int(value) else 0.5


@function(is_storable=False)
def _tie_of_units(text: str, scale: int) -> int | str:
    """Return what orders the decimals whose units have the same floor. The one that equals the floor is first."""
    return 0 if isinstance(_units(text, scale), int) else text


@function(is_storable=False)
def _correction(text: str, counted: int, scale: int) -> str:
    """Return what a sum lacks that has counted some units in place of a decimal."""
    return printed(EXACT.subtract(number(text), EXACT.scaleb(counted, -scale)))


def _items(listed: str) -> Iterator[Decimal]:
    """Read the result of `group_concat` in pieces, so that only few of its decimals exist at a time."""
    pieces = (one[0].split(",") for one in _PIECE.finditer(listed))
    return map(number, chain.from_iterable(pieces))


@function(is_storable=False)
def _min_of_list(listed: str) -> str:
    return printed(min(_items(listed)))


@function(is_storable=False)
def _max_of_list(listed: str) -> str:
    return printed(max(_items(listed)))


@function(is_storable=False)
def _sum_of_list(listed: str) -> str:
    return printed(reduce(EXACT.add, _items(listed)))


@function(is_storable=False)
def _avg_of_list(listed: str) -> str:
    return numeric_divide(_sum_of_list(listed), str(listed.count(",") + 1))


@function(is_storable=False)
def _spread_of_list(listed: str, lost_count: int, result: str) -> str | None:
    count = listed.count(",") + 1
    if count <= lost_count:
        return None
    total = squares = number(0)
    for piece in _PIECE.finditer(listed):
        repeats = Counter(piece[0].split(","))
        values = list(map(number, repeats))
        sums = list(map(EXACT.multiply, values, repeats.values()))
        total = reduce(EXACT.add, sums, total)
        squares = reduce(EXACT.add, map(EXACT.multiply, sums, values), squares)
    return decimal_spread(count, total, squares, lost_count, is_root=result == "root")


@function(is_storable=False)
def _jsonb_of_items(listed: str) -> str:
    text = f"[{listed}]"
    check_depth(text)
    return text


@function(is_storable=False, is_strict=False)
def _sum_of_halves(high: int | None, low: int, scale: int, corrections: str | None = None) -> str | None:
    if high is None:
        return corrections and _sum_of_list(corrections)
    total = EXACT.scaleb((high << LOW_BIT_COUNT) + low, -scale)
    return printed(reduce(EXACT.add, _items(corrections), total) if corrections else total)


@function(is_storable=False)
def _interval_length(text: str) -> float:
    return _units(str(read_interval(text).length_us), 0)


@function(is_storable=False)
def _interval_of_sums(days: int, microseconds: int) -> str:
    return str(Interval().plus(Interval(0, days, microseconds), 1))


@function(is_storable=False)
def _interval_of_length(microseconds: int) -> str:
    return str(Interval(0, *cut(microseconds, DAY_US)))


def _shift(offset: timedelta) -> bytes:
    minutes, seconds = divmod(abs(offset).seconds, 60)
    sign = b"-" if offset.days < 0 else b"+"
    return _NO_SHIFT if seconds else b"%s%02d:%02d" % (sign, *divmod(minutes, 60))


@function(is_storable=False)
@lru_cache(32)
def _day_shifts(name: str, direction: str) -> bytes:
    """Return a modifier of SQLite's `datetime` for each day since 1970, which is invalid where none fits.

    With the direction "local", it turns any time of that day in UTC into the time of the zone. With "utc", it turns
    the zone's midnight into UTC.
    """
    try:
        zone = zone_named(name)
    except sqlite3.DataError:  # the exact function reports it, if there is a row
        return _NO_SHIFT
    convert = to_local if direction == "local" else to_utc

    def offset_at(day: int) -> timedelta:
        midnight: datetime = EPOCH + timedelta(day)
        return convert(midnight, zone) - midnight

    shifts = []
    offset = offset_at(0)
    shift = _shift(offset)
    for first in range(0, _DAY_COUNT, _STRIDE):
        if offset_at(first + _STRIDE) == offset:
            shifts.append(shift * _STRIDE)
            continue
        for day in range(first, first + _STRIDE):
            following = offset_at(day + 1)
            shifts.append(shift if following == offset or direction == "utc" else _NO_SHIFT)
            offset = following
            shift = _shift(offset)
    return b"".join(shifts)
