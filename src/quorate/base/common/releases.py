"""Which releases may run in one cluster.

A release runs beside the previous minor version only, whose upgrade must be finalized. An older cluster stops, installs
and starts. It then finalizes itself, once all members are up. Both limits follow from the number of this release.
"""

import re
from typing import Final

from quorate.version import __version__

FIRST_RELEASES: Final = {6: (0, 6), 7: (0, 7)}
"""The first minor version that supports each cluster format. A new format needs a row."""


def minor_of(version: str) -> tuple[int, int]:
    """Return the first two numbers of a version; (0, 0) if it has none."""
    found = re.match(r"(\d{1,9})\.(\d{1,9})", version)
    return (int(found[1]), int(found[2])) if found else (0, 0)


_MAJOR, _MINOR = minor_of(__version__)
OLDEST_PEER: Final = (_MAJOR, max(0, _MINOR - 1))
"""The oldest minor version that may run beside this one."""
ROLLBACK_FORMAT: Final = max(number for number, release in FIRST_RELEASES.items() if release <= OLDEST_PEER)
"""The newest format of that version. No lower one is worth keeping for a rollback."""

STOP_ADVICE: Final = (
    f"Stop all nodes, install {__version__} on each, and start them; the cluster then finalizes the upgrade by itself"
)


def why_too_old(node: int, version: str, format_max: int) -> str:
    """Return why a node cannot run beside this release, with the remedy; "" if it can.

    Args:
        node: Its id.
        version: Its release; empty if it has not named that, so that only its format tells its age.
        format_max: The newest format that it supports.
    """
    minor = minor_of(version) if version else FIRST_RELEASES.get(format_max, (0, 0))
    if minor >= OLDEST_PEER:
        return ""
    oldest = ".".join(map(str, OLDEST_PEER))
    release = f"version {version}" if version else f"a version before {oldest}"
    return f"node {node} runs {release}, but {__version__} runs only beside {oldest} or later. {STOP_ADVICE}"
