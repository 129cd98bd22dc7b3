"""Keeps committed entries on disk until they are archived, because a checkpoint removes them from the log.

    unarchived/GROUP-FIRST-LAST   MAGIC, a CRC-32, and the entries from the index FIRST on as MessagePack

Entries wait in memory until they fill a file or a checkpoint begins, so an archive that keeps up costs few writes. The
files are not synced, and no failure of theirs stops the node: every node has its own, and the archiver reports a gap if
none has the entries. The checksum includes the identity of the data directory, so a rebuilt node trusts no old file.
"""

import logging
import re
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Final, NamedTuple
from zlib import crc32

from msgspec.msgpack import decode, encode

from quorate.base.env import Disk
from quorate.kernel.errors import DiskError, DiskFull, HistoryCollected
from quorate.protocols.ordering import Entry

log = logging.getLogger("quorate.backups")

MAGIC: Final = b"quorate unarchived 1\n"
FILE_BYTES: Final = 4 << 20
DISK_SHARE: Final = 0.25
"""Of the space that would be free without these files, above the reserve of the node."""
_PREFIX: Final = "unarchived/"
_DISK_ERRORS: Final = (DiskError, DiskFull, OSError)
_ENTRY_OVERHEAD_BYTES: Final = 256


class _File(NamedTuple):
    group: int
    first: int
    last: int
    size_bytes: int

    @property
    def name(self) -> str:
        return f"{_PREFIX}{self.group}-{self.first}-{self.last}"


@dataclass(slots=True)
class _Backlog:
    """The entries of one group in ascending order. Those that wait have no hole, and follow the files."""

    archived_index: int = 0
    files: deque[_File] = field(default_factory=deque)
    waiting: deque[Entry] = field(default_factory=deque)
    waiting_bytes: int = 0


def memory_of(entry: Entry) -> int:
    """Return about how many bytes an entry occupies."""
    return len(entry.payload) + _ENTRY_OVERHEAD_BYTES


class Unarchived:
    """The entries of all groups of a node, including the files of its earlier runs."""

    def __init__(self, disk: Disk, directory_id: int, reserve_bytes: int) -> None:
        self._disk = disk
        self._directory_id = directory_id
        self._reserve_bytes = reserve_bytes
        self._backlogs: defaultdict[int, _Backlog] = defaultdict(_Backlog)
        self._used_bytes = 0
        self._has_warned = False
        for file in sorted(self._stored()):
            self._backlogs[file.group].files.append(file)
            self._used_bytes += file.size_bytes

    def _stored(self) -> Iterator[_File]:
        for name in self._disk.names(_PREFIX):
            if match := re.fullmatch(r"(\d+)-(\d+)-(\d+)", name.removeprefix(_PREFIX)):
                with suppress(*_DISK_ERRORS), closing(self._disk.open(name)) as opened:
                    yield _File(int(match[1]), int(match[2]), int(match[3]), opened.size_bytes())

    def add(self, group: int, entries: Iterable[Entry]) -> None:
        """Keep entries. After a restart or a revoked commit, they replace those from their index on."""
        backlog = self._backlogs[group]
        for entry in entries:
            if entry.index <= backlog.archived_index:
                continue
            if not backlog.waiting or backlog.waiting[-1].index + 1 != entry.index:
                self.flush(group)
                self._cut(backlog.files, entry.index)
            backlog.waiting.append(entry)
            backlog.waiting_bytes += memory_of(entry)
            if backlog.waiting_bytes >= FILE_BYTES:
                self.flush(group)

    def _cut(self, files: deque[_File], index: int) -> None:
        while files and files[-1].first >= index:
            self._remove(files.pop())
        if files and files[-1].last >= index:
            whole = files.pop()
            files.append(whole._replace(last=index - 1))
            with suppress(*_DISK_ERRORS):
                self._disk.rename(whole.name, files[-1].name)

    def flush(self, group: int) -> None:
        """Write the entries that wait in memory."""
        backlog = self._backlogs[group]
        if not (entries := list(backlog.waiting)):
            return
        backlog.waiting.clear()
        backlog.waiting_bytes = 0
        body = encode(entries)
        data = self._header(group, entries[0].index, body) + body
        file = _File(group, entries[0].index, entries[-1].index, len(data))
        backlog.files.append(file)
        self._used_bytes += file.size_bytes
        self.fit()
        if not backlog.files:
            return
        try:
            with closing(self._disk.open(file.name, create=True)) as opened:
                opened.write(0, data)
        except _DISK_ERRORS as cause:
            self._remove(backlog.files.pop())
            self._warn(str(cause))

    def _header(self, group: int, first: int, body: bytes) -> bytes:
        return MAGIC + crc32(body, crc32(b"%d-%d-%d" % (self._directory_id, group, first))).to_bytes(4)

    def fit(self) -> None:
        """Remove the oldest files of the longest backlog until the rest is within its share of the disk."""
        if not self._used_bytes:
            return
        limit_bytes = DISK_SHARE * max(0, self._disk.free_bytes() + self._used_bytes - self._reserve_bytes)
        while self._used_bytes > limit_bytes:
            self._remove(max((one.files for one in self._backlogs.values()), key=len).popleft())
            self._warn(f"it may use only {limit_bytes:,.0f} bytes of the disk")

    def _warn(self, cause: str) -> None:
        if not self._has_warned:
            log.warning("this node drops log that is not archived yet: %s", cause)
        self._has_warned = True

    def release(self, group: int, archived_index: int) -> None:
        """Remove the entries that the archive has."""
        backlog = self._backlogs[group]
        backlog.archived_index = archived_index
        while backlog.files and backlog.files[0].last <= archived_index:
            self._remove(backlog.files.popleft())
            self._has_warned = False
        while backlog.waiting and backlog.waiting[0].index <= archived_index:
            backlog.waiting_bytes -= memory_of(backlog.waiting.popleft())

    def clear(self) -> None:
        """Remove all entries."""
        while self._backlogs:
            for file in self._backlogs.popitem()[1].files:
                self._remove(file)

    def _remove(self, file: _File) -> None:
        self._used_bytes -= file.size_bytes
        with suppress(*_DISK_ERRORS):
            self._disk.remove(file.name)

    def between(self, group: int, since: int, until: int) -> Iterator[Entry] | None:
        """Return the entries after one index up to another; None if one is missing.

        The iterator reads one file at a time, and raises HistoryCollected if that is damaged or gone.
        """
        backlog = self._backlogs[group]
        files = [file for file in backlog.files if file.last > since and file.first <= until]
        waiting = [entry for entry in backlog.waiting if since < entry.index <= until]
        stored_count = sum(min(file.last, until) - max(file.first - 1, since) for file in files)
        if stored_count + len(waiting) != until - since:
            return None

        def entries() -> Iterator[Entry]:
            for file in files:
                yield from (entry for entry in self._read(file) if since < entry.index <= min(until, file.last))
            yield from waiting

        return entries()

    def _read(self, file: _File) -> list[Entry]:
        with suppress(*_DISK_ERRORS), closing(self._disk.open(file.name)) as opened:
            data = opened.read(0, file.size_bytes)
            body = data[len(MAGIC) + 4 :]
            if data.startswith(self._header(file.group, file.first, body)):
                return decode(body, type=list[Entry])
        raise HistoryCollected(f"{file.name} is damaged, or no longer kept")
