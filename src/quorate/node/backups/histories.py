"""The record of who writes to a repository, and of the history that a plain restore takes.

    writers/N        a `Record`. The highest number counts, and only one run can create it
    histories/N/     a whole repository for each history but the first, which is the repository itself

So two histories share no object, no key and no pruning. Earlier releases ignore both folders.
"""

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from enum import Enum
from typing import Final

import msgspec

from quorate.kernel.errors import Corrupt, UsageError
from quorate.node.backups.objects import Objects, Unreadable, open_objects
from quorate.node.backups.repository import Repository
from quorate.node.server import exports

FIRST: Final = 1
_KEPT_RECORD_COUNT: Final = 16


class Standing(Enum):
    """What a history is to the repository."""

    OWNER = "owner"
    # Its members run elsewhere, or an operator has chosen another one.
    FORK = "fork"
    # It cannot be told from the owner.
    RIVAL = "rival"
    # An operator has dealt with it, and it has not written since.
    CLOSED = "closed"


class History(msgspec.Struct):
    """One line of backups, and the cluster that writes it."""

    number: int
    standing: Standing
    members: list[exports.Place]
    former_members: list[exports.Place] = []
    # Only a cluster that has the last one may continue. Empty if only earlier releases have written.
    marks: list[str] = []

    def __str__(self) -> str:
        return f"history {self.number} ({self.standing.value}; {', '.join(map(str, self.members))})"


class Record(msgspec.Struct):
    """All histories, oldest first. Its number is that in its name."""

    number: int
    histories: list[History]
    format: int = 1

    def having(self, *standings: Standing) -> list[History]:
        """Return the histories with some standings."""
        return [one for one in self.histories if one.standing in standings]

    def get(self, number: int) -> History:
        """Return a history, or raise UsageError."""
        for history in self.histories:
            if history.number == number:
                return history
        raise UsageError(f"the repository has no history {number}; `quorate backup owner` shows them")


class Histories:
    """Reads and changes the record of a repository."""

    def __init__(self, root: Repository) -> None:
        self.root = root
        self._last: tuple[int, msgspec.Raw] | None = None

    def read(self) -> Record:
        """Return the newest record that is readable, with the highest number. If it is unchanged, this only lists."""
        numbers = sorted(int(name) for name in self.root.objects.names("writers") if name.isdecimal())
        for number in reversed(numbers):
            with suppress(Corrupt, Unreadable):
                last = self._last  # another thread may replace it
                if last is None or last[0] != number:
                    last = self._last = (number, self.root.read(f"writers/{number}", msgspec.Raw))
                record = msgspec.msgpack.decode(last[1], type=Record)
                record.number = numbers[-1]
                return record
        return Record(max(numbers, default=0), [])

    def write(self, record: Record) -> None:
        """Store a changed record. Raise Conflict if another run has changed it since it was read."""
        record.number += 1
        self._last = None
        self.root.write(f"writers/{record.number}", record)
        if record.number > _KEPT_RECORD_COUNT:
            self.root.discard([f"writers/{record.number - _KEPT_RECORD_COUNT}"])

    def repository(self, number: int) -> Repository:
        """Return the backups and the log of a history."""
        if number == FIRST:
            return self.root
        repository = Repository(_Below(self.root.objects, f"histories/{number}/"), self.root.keys)
        repository.is_metered = self.root.is_metered
        repository.progress = self.root.progress
        return repository

    def of_owner(self, record: Record) -> Repository:
        """Return what a plain restore takes. Raise UsageError if an operator must choose."""
        is_newest = self._last is not None and self._last[0] == record.number
        if not is_newest and is_used(self.repository(FIRST + 1).objects):
            raise UsageError(
                f"the repository has several histories, and writers/{record.number}, which names the owner, cannot be "
                "read. Read one of them as REPOSITORY/histories/N"
            )
        if record.having(Standing.RIVAL):
            candidates = " and ".join(map(str, record.having(Standing.OWNER, Standing.RIVAL)))
            raise UsageError(
                f"{candidates} cannot be told apart. Compare them with `quorate backup owner`, and then give it "
                "--choose N, or read one as REPOSITORY/histories/N"
            )
        for owner in record.having(Standing.OWNER):
            return self.repository(owner.number)
        return self.root

    def choose(self, number: int) -> None:
        """Make a history the owner, and close the others. Nothing is deleted."""
        record = self.read()
        chosen = record.get(number)
        if not self.repository(number).highest("backups"):
            raise UsageError(f"history {number} has no backup yet; nothing was changed")
        for history in record.histories:
            history.standing = Standing.CLOSED
        chosen.standing = Standing.OWNER
        self.write(record)

    def unused_number(self, record: Record) -> int:
        """Return the number for a new history. A record that was lost may have named more of them."""
        number = record.histories[-1].number + 1
        while self.repository(number).objects.names("cluster"):
            number += 1
        return number


def is_used(objects: Objects) -> bool:
    """Return whether a cluster has written to a place. Its identity is the oldest object, so it may have expired."""
    return bool(objects.names("cluster") or objects.names("backups"))


def warnings_of(record: Record) -> Iterator[str]:
    """Yield what the reader of the owner's history must know."""
    for fork in record.having(Standing.FORK):
        yield f"warning: {fork} is left out. If your cluster has moved there, see `quorate backup owner`"


def history_location(location: str, number: int) -> str:
    """Return the location by which commands read one history."""
    return f"{location.rstrip('/')}/histories/{number}"


def split_location(location: str) -> tuple[str, int | None]:
    """Undo `history_location`. A repository of its own may happen to have such a name."""
    root, _, number = location.rstrip("/").rpartition("/histories/")
    if root and re.fullmatch(r"\d{1,9}", number) and open_objects(root).names("cluster"):
        return root, int(number)
    return location, None


class _Below:
    """The `Objects` with a prefix."""

    def __init__(self, objects: Objects, prefix: str) -> None:
        self._objects = objects
        self._prefix = prefix

    def create(self, name: str, data: bytes) -> bool:
        return self._objects.create(self._prefix + name, data)

    def read(self, name: str) -> bytes:
        return self._objects.read(self._prefix + name)

    def names(self, folder: str) -> list[str]:
        return self._objects.names(self._prefix + folder)

    def scan(self, folder: str, after: str = "") -> Iterator[str]:
        return self._objects.scan(self._prefix + folder, after)

    def scan_sizes(self, folder: str, after: str = "") -> Iterator[tuple[str, int]]:
        return self._objects.scan_sizes(self._prefix + folder, after)

    def delete(self, name: str) -> None:
        self._objects.delete(self._prefix + name)

    def delete_all(self, names: Iterable[str]) -> None:
        self._objects.delete_all(self._prefix + name for name in names)
