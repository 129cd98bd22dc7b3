"""Finds the commits that have changed a table. It replays the archived log, which also has the commits that failed.

Counts from the writers would be faster to search, but would miss older clients and changes of the schema.
"""

import re
import struct
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import lru_cache
from itertools import chain
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from msgspec.msgpack import decode

from quorate.base.runtime import worker
from quorate.kernel.errors import Refused, UsageError
from quorate.node.backups.repository import Backup, Image, is_group, to_date
from quorate.node.backups.scratch import DiskMap
from quorate.node.backups.table_pages import StoredFile, TableHistory
from quorate.node.backups.timeline import Point, Timeline
from quorate.node.server import apply_tail
from quorate.node.storage import LMDBBase
from quorate.node.store import Command, KeyValueStore
from quorate.protocols.ordering import Entry
from quorate.sqlbase import core

_REPLAY_BYTES: Final = 32 << 20
_HEAD: Final = re.compile(rb"quorate:sql:\{([\w.@+\x80-\xff-]{1,200})\}:head")
_UNREADABLE: Final = (LookupError, ValueError, struct.error, Refused)

_Get = Callable[[bytes], bytes | None]


class _Database:
    """The versions of one database, whose keys `get` returns."""

    def __init__(self, name: str, table: str, get: _Get, head: bytes | None) -> None:
        self.layout = core.Layout(name)
        self._name, self._table, self._get, self._head = name, table, get, head
        self._history: TableHistory | None = None
        self._block = lru_cache(8)(lambda block: get(self.layout.page(block)))

    def _file(self, head: bytes | None) -> StoredFile:
        return StoredFile(core.decode(head, core.Head) if head else core.Head(), self._block)

    def advance(self, head: bytes | None) -> str:
        """Describe what the commit of a head has done to the table; empty if nothing."""
        before, self._head = self._head, head
        if head == before:
            return ""
        history, self._history = self._history, None
        try:
            file = self._file(head)
            if file.head.sequence == 1:
                history, before = None, None
            elif not (head and before):  # its keys move to another keyspace
                return ""
            history = history or TableHistory(self._table, self._file(before))
            facts, self._history = history.advance(file), history
            return facts and f"{self._name}.{self._table}  {self._users(file.head)}  {facts}"
        except _UNREADABLE as cause:
            return f"{self._name}  its pages cannot be read ({cause}); was a key of it changed without SQL?"

    def _users(self, head: core.Head) -> str:
        data = self._get(self.layout.record(head.sequence, head.tag))
        users = core.decode(data, core.Record).users if data else {}
        names = [name for name, tables in users.items() if self._table.lower() in map(str.lower, tables)] or users
        return f"user {', '.join(names) or 'unknown'}"


class TableSearch:
    """One search. `show` gets a line for each commit, in the order of its group or keyspace."""

    def __init__(self, timeline: Timeline, table: str, database: str, since_us: int, show: Callable[[str], None]):
        self.found_count = 0
        self._timeline, self._table, self._since_us, self._show = timeline, table, since_us, show
        self._prefix = core.Layout(database).prefix if database else core.PREFIX

    async def run(self, warn: Callable[[str], None]) -> None:
        """Search all parts, and warn of the gaps in their logs."""
        timeline, backups = self._timeline, list[Backup]()
        for backup in timeline.repository.newest_first():
            backups.insert(0, backup)
            if backup.cluster.time_us <= self._since_us:
                break
        reached: dict[str, Image] = {}
        for backup, image in ((one, part) for one in backups for part in one.logged):
            if image.part in reached:
                if image.position <= (end := timeline.reach(reached[image.part])).position:
                    continue
                warn(f"warning: {image.part} has no log from {to_date(end.time_us)} to {to_date(image.time_us)}")
            reached[image.part] = image
            if not is_group(image.part):
                self._search_ranges(image, backup.cluster.layout.keyspaces[image.part.partition(".")[2]].prefix)
            elif any(any(self._names(data)) for _time, _key, data in self._rows(image)):
                with TemporaryDirectory() as scratch, closing(LMDBBase(Path(scratch), worker("restore"))) as base:
                    start = Point(backup, before_entry=(image.part, image.position + 1))
                    await self._search_group(image, await timeline.load_group(start, image, base))
        start_us = max(self._since_us, backups[0].cluster.time_us)
        warn(f"searched from {to_date(start_us)} to {to_date(timeline.end_of(backups[-1]))}")

    def _rows(self, image: Image) -> Iterator[tuple[int, bytes, bytes]]:
        repository, segments = self._timeline.repository, self._timeline.chain(image)
        shown = repository.progress.each(f"searching {image.part}", segments, len(segments), "pieces of the log")
        return ((time_us, key, data or b"") for _, (key, time_us, data) in repository.rows(shown, image.position))

    def _names(self, data: bytes) -> Iterator[str]:
        for name in dict.fromkeys(_HEAD.findall(data)):
            try:
                layout = core.Layout(name.decode(errors="replace"))
            except UsageError:  # a value that only looks like a head
                continue
            if layout.prefix.startswith(self._prefix):
                yield name.decode()

    def _report(self, time_us: int, place: str, facts: str) -> None:
        if facts and time_us >= self._since_us:
            self.found_count += 1
            self._show(f"{to_date(time_us)}  {place}  {facts}")

    async def _search_group(self, image: Image, state: KeyValueStore) -> None:
        databases, commits = dict[str, _Database](), dict[int, tuple[int, list[str]]]()

        def get(key: bytes) -> bytes | None:
            return value if isinstance(value := state.query(Command(0, [b"GET", key]), 0), bytes) else None

        def on_applied(entry: Entry) -> None:
            time_us, names = commits.pop(entry.index, (0, []))
            for database in map(databases.__getitem__, names):
                place = f"{image.part.replace('.', ' ')}  index {entry.index}"
                self._report(time_us, place, database.advance(get(database.layout.head)))

        entries, size_bytes = list[Entry](), 0
        for time_us, _key, data in self._rows(image):
            entries.append(entry := decode(data, type=Entry))
            if names := list(self._names(data)):
                commits[entry.index] = time_us, names
            for name in (one for one in names if one not in databases):
                databases[name] = _Database(name, self._table, get, get(core.Layout(name).head))
            if (size_bytes := size_bytes + len(data)) > _REPLAY_BYTES:
                await apply_tail(state, entries, on_applied=on_applied)
                entries, size_bytes = [], 0
        if entries:
            await apply_tail(state, entries, on_applied=on_applied)

    def _search_ranges(self, image: Image, prefix: str) -> None:
        """Search a log that has only commits, but by key. Pages and records never change, so all of them are kept."""
        if not any(key.endswith(b"head") for _time, key, _data in self._rows(image)):
            return
        values, heads, databases = DiskMap(), DiskMap(), dict[str, _Database]()
        saved = ((0, *pair) for pair in self._timeline.repository.pairs(image))
        for time_us, own_key, stored in chain(saved, self._rows(image)):
            # A database that has moved into the keyspace by its prefix is stored without that.
            key = own_key if own_key.startswith(core.PREFIX) else prefix.encode() + own_key
            if time_us and _HEAD.fullmatch(key):
                heads[time_us.to_bytes(8) + key] = stored[1:]  # the first byte is the type
            elif stored and key.startswith(self._prefix):
                values[key] = stored[1:]
        for place, head in heads.items():
            for name in self._names(place[8:]):
                if name not in databases:
                    databases[name] = _Database(name, self._table, values.get, values.get(place[8:]))
                self._report(int.from_bytes(place[:8]), image.part.replace(".", " "), databases[name].advance(head))
