"""What the compiler calls for a connection whose time zone is not UTC."""

import re

from quorate.sqlcore.values import times
from quorate.sqlcore.values.intervals import Interval, read_interval
from quorate.sqlcore.values.signatures import function


@function()
def _zone_shift(text: str, zone: str, is_instant: int) -> str:
    """Convert a time, or those of an array, from UTC to the zone or back."""
    convert = times._local_time if is_instant else times._universal_time
    return re.sub(r"\d[-\d :.]+", lambda found: convert(zone, found[0]), text)


@function()
def _zone_read(text: str, zone: str) -> str:
    return str(times._parser("timestamptz", zone)(text))


@function()
def _zone_show(text: str, zone: str) -> str:
    if text in times.INFINITIES:
        return text
    local = times._local_time(zone, text)
    offset = times.read_moment(local) - times.read_moment(text)
    digits = str(abs(offset)).zfill(8).removesuffix(":00").removesuffix(":00")
    return f"{times._show(local)}{'-' if offset.days < 0 else '+'}{digits}"


@function()
def _zone_add(text: str, interval: str, zone: str, sign: int) -> str:
    """Months and days follow the calendar of the zone, and the rest is elapsed time."""
    months, days, rest = read_interval(interval)
    for step in filter(any, (Interval(months, 0, 0), Interval(0, days, 0))):
        text = times._universal_time(zone, times._timestamp_add(times._local_time(zone, text), str(step), sign))
    return times._timestamp_add(text, str(Interval(0, 0, rest)), sign)
