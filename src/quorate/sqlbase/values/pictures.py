"""`to_char`, `to_date` and `to_timestamp`, which print and read by a picture such as `DD Mon YYYY` or `FM999.00`."""

import re
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from typing import Final
from zoneinfo import ZoneInfo

from quorate.sqlbase.values.decimals import number, rounded
from quorate.sqlbase.values.forms import FORMS
from quorate.sqlbase.values.integers import cut
from quorate.sqlbase.values.intervals import HOUR_US, MINUTE_US, SECOND_US, read_interval
from quorate.sqlbase.values.signatures import declare, function
from quorate.sqlbase.values.time_fields import DAY_FIELDS
from quorate.sqlbase.values.times import INFINITIES, MONTH_NUMBERS, MONTHS, STAMPS, read_moment, time_us
from quorate.sqlbase.values.types import sql_error, uncertain
from quorate.sqlbase.values.zones import zone_named

_DAYS: Final = ("Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday")
_KEYS: Final = (
    r"A\.D\.|B\.C\.|[AP]\.M\.|AD|BC|[AP]M|CC|DAY|DY|D{1,3}|FF[1-6]|FX|HH24|HH12|HH|IDDD|I[DW]|IY{0,3}|J|M[IMS]|MONTH|MON"
    r"|OF|Q|RM|S{4,5}|SS|TZ[HM]?|US|WW?|Y,YYY|Y{1,4}"
)
_TIME_TOKEN: Final = re.compile(
    rf"(?P<prefix>FM|fm|TM|tm)?(?:(?P<key>Day|Dy|Month|Mon|{_KEYS}|{_KEYS.lower()})(?P<suffix>TH|th|SP)?"
    r'|"(?P<quoted>(?:\\.?|[^"\\])*+)"?|(?:\\(?="))?(?P<other>.?))',
    re.DOTALL,
)
_ESCAPE: Final = re.compile(r"\\(.)", re.DOTALL)
_FIELD_TEXT: Final = re.compile(r"[0-9]+|[A-Za-z]+")
_NUMBER_PICTURE: Final = re.compile(
    r"(?P<before>[$€£¥ ]*+)(?P<lead>S?)(?P<whole>[09][09,G]*+)(?:[.D](?P<fraction>[09]++))?(?P<trail>S|MI)?"
    r"(?P<after>[$€£¥% ]*+)"
)
# The width and the value of each number, from the microseconds since midnight or from the day.
_CLOCK_NUMBERS: Final[dict[str, tuple[int, Callable[[int], int]]]] = {
    "HH24": (2, lambda us: us // HOUR_US),
    **dict.fromkeys(("HH", "HH12"), (2, lambda us: us // HOUR_US % 12 or 12)),
    "MI": (2, lambda us: us // MINUTE_US % 60),
    "SS": (2, lambda us: us // SECOND_US % 60),
    **dict.fromkeys(("SSSS", "SSSSS"), (1, lambda us: us // SECOND_US)),
}
_DAY_NUMBERS: Final[dict[str, tuple[int, Callable[[datetime], int]]]] = {
    **{"YYYY"[:width]: (width, DAY_FIELDS["year"]) for width in range(1, 5)},
    **{"IYYY"[:width]: (width, DAY_FIELDS["isoyear"]) for width in range(1, 5)},
    "MM": (2, DAY_FIELDS["month"]),
    "DD": (2, DAY_FIELDS["day"]),
    "DDD": (3, DAY_FIELDS["doy"]),
    "D": (1, lambda day: day.isoweekday() % 7 + 1),
    "ID": (1, DAY_FIELDS["isodow"]),
    "IW": (2, DAY_FIELDS["week"]),
    "WW": (2, lambda day: (DAY_FIELDS["doy"](day) + 6) // 7),
    "W": (1, lambda day: (day.day + 6) // 7),
    "Q": (1, DAY_FIELDS["quarter"]),
    "CC": (2, DAY_FIELDS["century"]),
    "J": (1, lambda day: day.toordinal() + 1_721_425),
}
_FRACTIONS: Final = {"MS": 3, "US": 6} | {f"FF{width}": width for width in range(1, 7)}
_READ_WIDTHS: Final = {"YYYY": 4, "MON": 3, "MONTH": 9, "MS": 3, "US": 6} | dict.fromkeys(
    ("YY", "MM", "DD", "HH24", "HH12", "HH", "MI", "SS", "AM", "PM"), 2
)


def _unsupported(picture: str) -> Exception:
    return sql_error("0A000", f'the format "{picture:.200}" is not supported for this value')


def _literal(token: re.Match[str]) -> str:
    return token["other"] or _ESCAPE.sub(r"\1", token["quoted"] or "")


def _digits(key: str, day: datetime | dict[str, int], elapsed_us: int, *, is_padded: bool) -> str | None:
    if key in _FRACTIONS:
        return f"{elapsed_us % SECOND_US:06}"[: _FRACTIONS[key]]
    if key in _CLOCK_NUMBERS:
        width, value = _CLOCK_NUMBERS[key][0], _CLOCK_NUMBERS[key][1](elapsed_us)
    elif key in (day if isinstance(day, dict) else _DAY_NUMBERS):
        width, value = _DAY_NUMBERS[key][0], day[key] if isinstance(day, dict) else _DAY_NUMBERS[key][1](day)
    else:
        return None
    return str(value % 10**width if key[-1] in "YI" and width < 4 else value).zfill(width * is_padded)


def _show_token(day: datetime | dict[str, int], elapsed_us: int, zone: str, token: re.Match[str]) -> str:
    if not (key := token["key"]):
        return _literal(token)
    is_padded = token["prefix"] not in {"FM", "fm"}
    if digits := _digits(key.upper(), day, elapsed_us, is_padded=is_padded):
        ending = "th" if digits[-2:-1] == "1" else {"1": "st", "2": "nd", "3": "rd"}.get(digits[-1], "th")
        return digits + {"th": ending, "TH": ending.upper()}.get(token["suffix"], "")
    words = {"FX": "", **dict.fromkeys(("AM", "PM", "A.M.", "P.M."), "AP"[elapsed_us // (12 * HOUR_US) % 2] + key[1:])}
    if isinstance(day, datetime):
        month, weekday, width = MONTHS[day.month - 1], _DAYS[day.weekday()], 0 if token["prefix"] else 9
        words |= {"MONTH": month.ljust(width), "MON": month[:3], "DAY": weekday.ljust(width), "DY": weekday[:3]}
        words |= {"TZ": zone, "TZH": "+00", "TZM": "00", "OF": "+00" if is_padded else "+0", "AD": "AD", "BC": "AD"}
    if (word := words.get(key.upper())) is None:
        raise _unsupported(key)
    return word.upper() if key.isupper() else word.lower() if key.islower() else word


@function()
def _timestamp_to_char(text: str, picture: str, zone: str) -> str | None:
    if not picture or text in INFINITIES:
        return None
    return _TIME_TOKEN.sub(partial(_show_token, read_moment(text), time_us(text[11:]), zone), picture)


def shows_zone(picture: str) -> bool:
    """Return whether a picture has the name or the offset of the time zone."""
    return any((token["key"] or "").upper() in ("TZ", "TZH", "TZM", "OF") for token in _TIME_TOKEN.finditer(picture))


@function()
def _zone_picture(picture: str, instant: str, zone: str) -> str:
    """Replace the fields of the zone with their texts in quotes."""
    if instant in INFINITIES:
        return picture
    local = read_moment(instant).replace(tzinfo=UTC).astimezone(zone_named(zone))
    offset = f"{local:%z}"
    hours = offset[:3]
    minutes = offset[3:5]
    texts = {"TZH": hours, "TZM": minutes, "OF": f"{hours}:{minutes}".removesuffix(":00")}
    if isinstance(local.tzinfo, ZoneInfo):
        texts["TZ"] = f"{local:%Z}"

    def replaced(token: re.Match[str]) -> str:
        if not shows_zone(key := token[0]):
            return key
        if (text := texts.get(key.upper())) is None:
            raise _unsupported(key)
        return f'"{text.lower() if key.islower() else text}"'

    return _TIME_TOKEN.sub(replaced, picture)


@function("to_char(interval, text) -> text")
def _interval_to_char(text: str, picture: str) -> str | None:
    value = read_interval(text)
    if min(value) < 0:
        raise sql_error("0A000", f"to_char of a negative interval is not supported, got {text}; use extract")
    years, months = cut(value.months, 12)
    fields = {"YYYY": years, "YY": years, "MM": months, "DD": value.days}
    return _TIME_TOKEN.sub(partial(_show_token, fields, value.microseconds, ""), picture) if picture else None


def _read_fields(text: str, picture: str) -> dict[str, str]:
    """Return the text of each field. PostgreSQL also guesses at text that does not fit the picture."""
    fields, offset = dict[str, str](), 0
    text = text.strip(" ")
    for token in _TIME_TOKEN.finditer(picture):
        key = (token["key"] or "").upper()
        if key and (key not in _READ_WIDTHS or key in fields or token["prefix"] or token["suffix"]):
            raise _unsupported(picture)
        if offset == len(text):
            continue
        if key and (match := _FIELD_TEXT.match(text, offset, offset + _READ_WIDTHS[key])):
            fields[key], offset = match[0], match.end()
        elif not key and text.startswith(_literal(token), offset):
            offset += len(_literal(token))
        else:
            break
    else:
        if not text[offset : offset + 1].isdigit():
            return fields
    error = sql_error("22007", f'"{text:.200}" does not have the format "{picture:.200}"')
    raise uncertain(error) if any(map(str.isdigit, text)) else error  # PostgreSQL allows other separators


def _require_agreement(fields: dict[str, str]) -> None:
    """Raise an error if a text gives one part of a time twice, with different values."""
    for keys in (("YYYY", "YY"), ("MM", "MON", "MONTH"), ("HH24", "HH12", "HH"), ("AM", "PM")):
        texts = [fields[key].lower() for key in keys if key in fields]
        if len({str(MONTH_NUMBERS.get(text, text)).lstrip("0") for text in texts}) > 1:
            raise sql_error("22007", f"conflicting values for the field {keys[0]}: {' and '.join(texts)}")


@function("to_timestamp(text, text) -> timestamptz")
def _timestamp_of_picture(text: str, picture: str) -> str:
    fields = _read_fields(text, picture)
    _require_agreement(fields)
    get = fields.get
    year = 1970 + (int(get("YY", "")) + 30) % 100 if get("YY") else int(get("YYYY", "0"))
    if not year:
        raise uncertain(sql_error("22008", f'"{text:.200}" has no year from 1 to 9999; add one, with YYYY'))
    name = get("MON") or get("MONTH")
    month = MONTH_NUMBERS.get(name.lower(), 0) if name else get("MM", "1")
    half = get("AM") or get("PM") or ("AM" if get("HH") or get("HH12") else "")
    clock = f"{get('HH24') or get('HH12') or get('HH', '0')}:{get('MI', '0')}:{get('SS', '0')}"
    if get("MS") and get("US"):
        raise _unsupported(picture)
    return str(
        FORMS["timestamp"].parse(f"{year:04}-{month}-{get('DD', '1')} {clock}.{get('US', get('MS', ''))} {half}")
    )


def _whole_part(digits: str, picture: str) -> str:
    """Fill a picture from the right, as far as there are digits or zeros in it."""
    rest, shown = list(digits.zfill(sum(map(str.isdigit, picture.lstrip("9,G"))))), ""
    for place in reversed(picture):
        if rest:
            shown = (rest.pop() if place.isdigit() else ",") + shown
    return shown


@function(*(f"to_char({name}, text) -> text" for name in ("numeric", "int4", "int8", "float8")))
def _number_to_char(value: str | float, picture: str) -> str:
    is_padded = "FM" not in picture.upper()
    match = _NUMBER_PICTURE.fullmatch(picture.upper().replace("FM", ""))
    if not match or (match["lead"] and match["trail"]):
        raise _unsupported(picture)
    places, room = match["fraction"] or "", sum(map(str.isdigit, match["whole"]))
    if isinstance(value, float) and places and len(f"{abs(value):.0f}{places}") > 15:
        raise _unsupported(picture)
    text = f"{value:.{len(places)}f}" if isinstance(value, float) else rounded(number(value), len(places))
    whole, point, fraction = text.lstrip("-").partition(".")
    if len(whole) > room or not whole.isdigit():
        whole, fraction = "#" * room, "#" * len(places)
    elif not is_padded:
        fraction = fraction.rstrip("0").ljust(len(places.rstrip("9")), "0")
    sign = "-" if text[0] == "-" else "+" if "S" in {match["lead"], match["trail"]} else " " * is_padded
    lead, trail = ("", sign) if match["trail"] else (sign, "")
    whole = lead + _whole_part(whole.lstrip("0") if fraction else whole, match["whole"])
    width = (len(lead) + len(match["whole"])) * is_padded
    return match["before"] + whole.rjust(width) + point + fraction + trail + match["after"]


declare("to_date(text, text) -> date", "substr(pg_timestamp_of_picture({all}), 1, 10)")
for _name, _zone in zip(STAMPS, ("", "UTC"), strict=True):
    declare(f"to_char({_name}, text) -> text", f"pg_timestamp_to_char({{all}}, '{_zone}')")
