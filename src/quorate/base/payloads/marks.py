"""Marks: arrays such as `[1e999,"float","inf"]`, which stand for values that plain JSON would change.

No float is written as 1e999, so no other value looks like a mark and nothing needs escaping. A reader that does not
know marks refuses that number as out of range, whatever type it expects. It still passes a mark on as `msgspec.Raw`.

A tree is parsed JSON in which that number is `MARK`.

    [1e999,"float","inf"]             also "-inf" and "nan"
    [1e999,"int","0x…"]               an integer of more than 4,300 characters
    [1e999,"path","a/b"]              a Path
    [1e999,"map",[[KEY,VALUE],…]]     a dict whose keys cannot be text
    [1e999,"datetime","2026-10-25T02:30:00+01:00","Europe/Paris",1]
        The time, the zone or null, and the fold; also "time". A reader with other rules for the zone keeps the instant.
    [1e999,"type",["shop.Tipped","shop.Paid"],VALUE]
        A class, and its bases up to the annotated one; without an annotation, all of them.

Format 3 says more in the list of names. A reader of format 2 finds no class there, and reads VALUE as it always has.

    [1e999,"type",["decimal.Decimal"],"4.50"]
        One of `BUILTINS`, where no annotation would bring it back.
    [1e999,"type",["shop.Tipped","shop.Paid",true],VALUE]
        An object or the member of an enum. A receiver without an annotation needs that class; see `classes.py`.
    [1e999,"type",[{"unset":[["email"],{"address":[["zip"],{}]}]}],VALUE]
        Around a whole value; see `unset_fields.py`.
"""

import math
import zoneinfo
from collections import Counter, OrderedDict
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any, Final
from uuid import UUID

import msgspec

MARK_BYTES: Final = b"1e999"
MARK: Final = msgspec.Raw(MARK_BYTES)
# Integers of more than 4,300 characters are refused as decimal text.
_INTEGERS: Final = range(1 - 10**4299, 10**4300)

parse: Final = msgspec.json.Decoder(float_hook=lambda text: MARK if text == "1e999" else float(text)).decode
dump: Final = msgspec.json.Encoder().encode


def tag_of(tree: Any) -> str | None:
    """Return the second element of a mark, or None for any other tree."""
    return str(tree[1]) if type(tree) is list and len(tree) > 2 and tree[0] is MARK else None


def name_of(cls: type) -> str:
    """Return the name of a class in a mark."""
    return f"{cls.__module__}.{cls.__qualname__}"


BUILTINS: Final[dict[str, type]] = {
    name_of(cls): cls
    for cls in (Decimal, UUID, bytes, date, datetime, time, timedelta, tuple, set, frozenset, OrderedDict, Counter)
}
"""The classes that JSON turns into text, lists or dicts, by name."""


def scalar_mark(value: object) -> list[Any] | None:
    """Return the mark for a number, time or path, or None if it needs none."""
    if isinstance(value, float):
        return None if math.isfinite(value) else [MARK, "float", repr(float(value))]
    if type(value) is int:
        return None if _INTEGERS.start <= value < _INTEGERS.stop else [MARK, "int", hex(value)]
    if isinstance(value, Path):
        return [MARK, "path", str(value)]
    if isinstance(value, datetime | time):
        zone = value.tzinfo.key if isinstance(value.tzinfo, zoneinfo.ZoneInfo) else None
        offset = value.utcoffset()
        # RFC 3339 has offsets of whole minutes only. Without an offset, only the fold tells which instant is meant.
        if zone or (value.fold if offset is None else offset.total_seconds() % 60):
            return [MARK, "datetime" if isinstance(value, datetime) else "time", value.isoformat(), zone, value.fold]
    return None


def _to_datetime(text: str, zone: str | None, fold: int) -> datetime:
    written = datetime.fromisoformat(text).replace(fold=fold)
    if zone is None:
        return written
    value = written.replace(tzinfo=_to_zone(zone))
    # If this machine has other rules for the zone, the instant is kept.
    return value if value.utcoffset() == written.utcoffset() else written.astimezone(value.tzinfo)


def _to_time(text: str, zone: str | None, fold: int) -> time:
    written = time.fromisoformat(text)
    return written.replace(tzinfo=_to_zone(zone) if zone else written.tzinfo, fold=fold)


def _to_zone(key: str) -> zoneinfo.ZoneInfo:
    try:
        return zoneinfo.ZoneInfo(key)
    except (KeyError, OSError) as cause:
        raise ValueError(f"the time zone {key!r} is not known here; install the package tzdata") from cause


SCALARS: Final[dict[str, Callable[..., Any]]] = {
    "float": float,
    "int": lambda text: int(text, 16),
    "path": Path,
    "datetime": _to_datetime,
    "time": _to_time,
}
"""Tag → the function that makes the value from the other elements of its mark."""
