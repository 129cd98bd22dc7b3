"""Where a restored cluster keeps its backups: `ANCESTOR/successors/TIME-ID`, a whole repository of its own.

The location names the ancestor, so no object can expire that links the two. It is below the ancestor, because the mount
or the policy of a bucket may end there. Version 0.6.0 gave all restored clusters `ANCESTOR/restored`.
"""

import re
import secrets
from datetime import UTC, datetime
from typing import Final, NamedTuple

SUCCESSORS: Final = "successors"
SHARED_PLACE: Final = "restored"
_TIME: Final = "%Y%m%dT%H%M%SZ"
_LOCATION: Final = re.compile(rf"(.+)/(?:{SHARED_PLACE}|{SUCCESSORS}/(\d{{8}}T\d{{6}}Z)-[0-9a-f]+)/*")


class Ancestor(NamedTuple):
    """The repository of the cluster from which another one was restored."""

    location: str
    # The restore was prepared at this time, so all earlier times are the ancestor's. 0 if that is unknown.
    until_us: int


def successor_location(location: str, time_s: float) -> str:
    """Return a new place for the backups of a cluster that is restored from a repository at a time."""
    return f"{location.rstrip('/')}/{SUCCESSORS}/{datetime.fromtimestamp(time_s, UTC):{_TIME}}-{secrets.token_hex(3)}"


def first_location(location: str) -> str:
    """Return the repository below which `successor_location` has put this one, over any number of restores."""
    while (ancestor := ancestor_of(location)) and ancestor.until_us:
        location = ancestor.location
    return location


def ancestor_of(location: str) -> Ancestor | None:
    """Undo `successor_location`."""
    if (match := _LOCATION.fullmatch(location)) is None:
        return None
    if not match[2]:
        return Ancestor(match[1], 0)
    try:
        return Ancestor(match[1], int(datetime.strptime(match[2], _TIME).replace(tzinfo=UTC).timestamp()) * 1_000_000)
    except ValueError:
        return None
