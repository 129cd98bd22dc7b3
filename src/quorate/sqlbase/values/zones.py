"""Time zones by the names that PostgreSQL takes. As there, their rules come from the operating system."""

import re
import zoneinfo
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from functools import cache, lru_cache
from typing import Final

from quorate.sqlbase.values.types import sql_error, uncertain

# An abbreviation is a fixed offset, even if a zone with summer time has the same name.
_HOURS: Final = {
    name: hours
    for hours, names in {
        -10: "hst",
        -9: "akst",
        -8: "pst akdt",
        -7: "mst pdt",
        -6: "cst mdt",
        -5: "est cdt",
        -4: "edt ast",
        0: "utc gmt z zulu ut uct wet",
        1: "cet met bst wat",
        2: "eet cest mest sast",
        3: "eest eat",
        8: "awst hkt",
        9: "jst kst",
        10: "aest",
        11: "aedt",
        12: "nzst",
        13: "nzdt",
    }.items()
    for name in names.split()
}
# As the zone of a session, these names are not abbreviations.
_WITH_SUMMER_TIME: Final = {
    "CET": "Europe/Brussels",
    "MET": "Europe/Brussels",
    "EET": "Europe/Athens",
    "WET": "Europe/Lisbon",
}
_POSIX: Final = re.compile(r"(?:[a-z]*+|etc/gmt)([-+]?)([01]?\d|2[0-3])(?::([0-5]\d)(?::([0-5]\d))?)?", re.ASCII)


@cache
def _spellings() -> dict[str, str]:
    return {name.lower(): name for name in zoneinfo.available_timezones()}


@lru_cache(1024)
def zone_named(name: str) -> tzinfo:
    """Return a zone. In a name such as `UTC+3`, the hours count to the west, as POSIX has it."""
    folded = name.lower()
    if folded in _HOURS:
        return timezone(timedelta(hours=_HOURS[folded]))
    if match := _POSIX.fullmatch(folded):
        hours, minutes, seconds = map(int, match.groups("0")[1:])
        return timezone(timedelta(hours=hours, minutes=minutes, seconds=seconds) * (1 if match[1] == "-" else -1))
    try:
        return zoneinfo.ZoneInfo(name)
    except KeyError, ValueError, OSError:
        if folded not in _spellings():
            error = sql_error("22023", f'time zone "{name:.200}" not recognized')
            # PostgreSQL knows more abbreviations and rules of POSIX, but the same names of places.
            raise (error if "/" in name else uncertain(error)) from None
        return zoneinfo.ZoneInfo(_spellings()[folded])


def to_local(moment: datetime, zone: tzinfo) -> datetime:
    """Return what the clocks of a zone show at a time in UTC."""
    return moment.replace(tzinfo=UTC).astimezone(zone).replace(tzinfo=None)


def to_utc(local: datetime, zone: tzinfo) -> datetime:
    """Return the time in UTC. A local time that is skipped or repeated has two readings, and the later one counts."""
    return local - min(zone.utcoffset(local.replace(fold=fold)) or timedelta() for fold in (0, 1))


def setting_of_zone(text: str) -> str:
    """Return a value of the setting TimeZone as PostgreSQL shows it. A plain number counts hours to the east."""
    if re.fullmatch(r"[-+]?1?\d(\.\d+)?", text, re.ASCII):
        hours, minutes = divmod(round(abs(float(text)) * 60), 60)
        offset = f"{hours:02}:{minutes:02}".removesuffix(":00")
        return f"<-{offset}>+{offset}" if float(text) < 0 else f"<+{offset}>-{offset}"
    if text.upper() in ("UTC", "GMT") or _POSIX.fullmatch(text.lower().rpartition(">")[2]):
        return text.upper().replace("ETC/", "Etc/")
    if text.lower() not in _spellings():
        raise sql_error("22023", f'invalid value for parameter "TimeZone": "{text:.200}"')
    return _spellings()[text.lower()]


def zone_of_setting(setting: str) -> str:
    """Return the name that `zone_named` takes for a result of `setting_of_zone`; the empty text for UTC."""
    name = setting.rpartition(">")[2]
    if name in ("UTC", "Etc/UTC", "-00"):
        return ""
    if name[0] in "+-":  # in the text of a time, a bare offset would count to the east
        return f"UTC{name}"
    return _WITH_SUMMER_TIME.get(name, name)
