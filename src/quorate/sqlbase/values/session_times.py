"""What the compiler calls for a connection whose time zone is not UTC."""

import itertools
import json
from collections.abc import Callable
from typing import Any

from quorate.sqlbase.values import times
from quorate.sqlbase.values.intervals import Interval, read_interval
from quorate.sqlbase.values.signatures import function


def _each(text: str, convert: Callable[[str], str]) -> str:
    """Convert a value, or each element of an array."""

    def converted(item: Any) -> Any:
        return list(map(converted, item)) if isinstance(item, list) else item if item is None else convert(item)

    return json.dumps(converted(json.loads(text)), separators=(",", ":")) if text.startswith("[") else convert(text)


@function()
def _zone_shift(text: str, zone: str, is_instant: int) -> str:
    """Convert from UTC to the zone, or back."""
    return _each(text, lambda one: (times._local_time if is_instant else times._universal_time)(zone, one))


@function()
def zone_read(text: str, zone: str) -> str:
    """Return the instant for a text, or for each text of an array."""
    return _each(text, times._parser("timestamptz", zone))


@function()
def zone_show(text: str, zone: str, is_json: int = 0) -> str:
    """Return the text of an instant, or of each instant of an array."""

    def shown(instant: str) -> str:
        local = times._local_time(zone, instant)
        offset = times.read_moment(local) - times.read_moment(instant)
        full = times._show(local) + ("-" if offset.days < 0 else "+") + str(abs(offset)).zfill(8).removesuffix(":00")
        return full.replace(" ", "T") if is_json else full.removesuffix(":00")

    return _each(text, times._if_finite(shown))


@function()
def _zone_add(text: str, interval: str, zone: str, sign: int) -> str:
    """Months and days follow the calendar of the zone, and the rest is elapsed time."""
    months, days, rest = read_interval(interval)
    for step in filter(any, (Interval(months, 0, 0), Interval(0, days, 0))):
        text = times._universal_time(zone, times._timestamp_add(times._local_time(zone, text), str(step), sign))
    return times._timestamp_add(text, str(Interval(0, 0, rest)), sign)


@function(is_storable=False)
def _zone_offset(instant: str, zone: str) -> int:
    return int((times.read_moment(times._local_time(zone, instant)) - times.read_moment(instant)).total_seconds())


@function(role="set", is_storable=False)
def _zone_series(start: str, stop: str, interval: str, zone: str) -> str:
    stride = read_interval(interval)
    moments = itertools.accumulate(
        itertools.repeat(interval), lambda last, step: _zone_add(last, step, zone, 1), initial=start
    )
    is_within = stop.__ge__ if stride.length_us > 0 else stop.__le__
    return times.time_series(itertools.takewhile(is_within, moments), start, stop, stride)
