"""Tells a state that was lost from one that is new: each `state/NAME` gets an empty file `has-state/NAME`.

The log cannot always tell, because it keeps no record of a keyspace that has not changed since its last checkpoint.
"""

import re
from contextlib import suppress
from pathlib import Path
from typing import Final

from quorate.node.storage.lmdbpages import damaged
from quorate.node.storage.lmdbsums import sync_path

MARKER_PREFIX: Final = "has-"
_MARKERS: Final = f"{MARKER_PREFIX}state"
_NAME: Final = re.compile(r"[a-z]+-[0-9]+")


def state_paths(directory: Path, kind: str = "*") -> list[Path]:
    """Return the states in a node's directory, sorted by name. Ignore other files, such as a copy `group-1.bak`."""
    return sorted(path for path in directory.glob(f"state/{kind}-*") if _NAME.fullmatch(path.name))


def note_state(directory: Path, name: str) -> None:
    """Record that a node's directory has a state file."""
    marker = directory / _MARKERS / name
    if not marker.exists():
        with suppress(OSError):  # a node must start on a full disk; its next start tries again
            marker.parent.mkdir(exist_ok=True)
            sync_path(directory)
            sync_path(directory / "state")
            marker.touch()
            sync_path(marker.parent)


def require_states(directory: Path) -> None:
    """Raise Corrupt if a node's directory has lost a state file."""
    for marker in sorted(directory.glob(f"{_MARKERS}/*-*")):
        data = directory / "state" / marker.name / "data.mdb"
        if _NAME.fullmatch(marker.name) and not (data.exists() and data.stat().st_size):
            raise damaged(data.parent, "the file is missing or empty")
