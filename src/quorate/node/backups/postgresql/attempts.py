"""What an interrupted restore leaves in its folder, so that the next one can continue.

restore.json    an `Attempt` (format 1)
fetched         the journal of `unpacking.py`
data.partial/   the files of the base backup, until they are complete and on the disk
data/           from then on. Its server syncs like any other, so it outlasts a power cut
"""

import shutil
from enum import StrEnum
from hashlib import sha256
from pathlib import Path
from typing import Final

import msgspec

from quorate.node.backups.postgresql.formats import BaseBackup, Moment

NOTE: Final = "restore.json"
JOURNAL: Final = "fetched"
PARTIAL: Final = "data.partial"
_FORMAT: Final = 1


class Stage(StrEnum):
    """How far an attempt has come."""

    FETCHING = "fetching"
    REPLAYING = "replaying"
    RECOVERED = "recovered"


class Attempt(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a restore."""

    format: int = _FORMAT
    # The hash of the names of the base backup's blocks.
    base: str
    stage: Stage = Stage.FETCHING
    # Where the replay ends, and the timeline that begins there.
    moment: Moment
    timeline: int = 0

    def leads_to(self, other: "Attempt") -> bool:
        """Return whether all of its work is a part of another attempt."""
        if (self.format, self.base) != (other.format, other.base):
            return False
        if self.stage is Stage.FETCHING:
            return True
        return other.moment == self.moment or (self.stage is Stage.REPLAYING and other.moment.follows(self.moment))


def first_attempt(base: BaseBackup, moment: Moment) -> Attempt:
    """Return one that has done nothing yet."""
    return Attempt(base=sha256(msgspec.msgpack.encode(base.blocks)).hexdigest(), moment=moment)


def read_attempt(folder: Path) -> Attempt | None:
    """Return None if the note is missing or damaged."""
    try:
        return msgspec.json.decode((folder / NOTE).read_bytes(), type=Attempt)
    except FileNotFoundError, msgspec.DecodeError:
        return None


def discard_attempt(folder: Path) -> None:
    """Empty a folder. The note goes first, so that no later attempt trusts the rest."""
    (folder / NOTE).unlink(missing_ok=True)
    for path in folder.iterdir():
        remove(path)


def remove(path: Path) -> None:
    """Remove a file, or a folder with its contents."""
    if path.is_dir():
        shutil.rmtree(path)
    else:
        path.unlink()
