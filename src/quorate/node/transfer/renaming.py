"""Copies the keys of one queue, bucket or prefix from a temporary cluster to another one, under a new name."""

import pickle
import re
import tempfile
from collections.abc import AsyncIterator
from typing import IO, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from quorate.client import RemoteExecutor
from quorate.kernel.errors import Stopped, UsageError
from quorate.node.store import queue_messages
from quorate.node.transfer.cluster import SERVICE_PREFIX, Cluster
from quorate.node.transfer.loader import Loader
from quorate.node.transfer.pieces import PIECE_COUNT_MAX, Name, Place
from quorate.node.transfer.report import Report

_DELETING: Final = b"deleting"
# The place of `last_id` in the stored header of a queue, in all formats.
_LAST_ID: Final = 2


class Selection(NamedTuple):
    """The keys of one thing."""

    title: str
    place: Place
    # In the order in which they are written, so that no key refers to one that is missing.
    prefixes: list[bytes]
    # The header of a queue. It is written last, and refuses all commands until then.
    header: bytes = b""

    @classmethod
    def of(cls, kind: str, name: str, place: Place) -> "Selection":
        """Return the keys of a "queue", "bucket" or "prefix". Raise UsageError if they cannot be copied."""
        title, text = f"the {kind} {name!r}", name.encode(errors="surrogateescape")
        if kind == "prefix":
            if place == 0 and text.startswith(SERVICE_PREFIX):
                raise UsageError(
                    "keys that begin with quorate: belong to services; use --database, --queue or --bucket"
                )
            return cls(title, place, [text])
        if kind == "bucket":
            parts = (b"chunk", b"count", b"row", b"until", b"mark", b"name")
            return cls(title, 0, [b"quorate:objects:{%b}:%b:" % (text, part) for part in parts])
        if name.startswith(("workflow.", "schedule.")):
            raise UsageError(f"{title} belongs to a workflow or schedule, and is of no use without it")
        header = queue_messages.HEADER_PREFIX + b"{%b}" % text
        return cls(title, 0, [queue_messages.parts_prefix(header), header], header)


class _Side(Cluster):
    """A cluster with a selection."""

    def __init__(self, executor: RemoteExecutor, selection: Selection) -> None:
        super().__init__(executor)
        self._selection = selection

    def is_service_key(self, name: Name) -> bool:
        """Return whether a key belongs to a service other than the selected one."""
        return not self._selection.prefixes[0].startswith(SERVICE_PREFIX) and super().is_service_key(name)

    async def below(self, prefix: bytes) -> AsyncIterator[list[Name]]:
        """Yield the keys with a prefix, in pages that are not empty."""
        async for keys in self._pages(prefix):
            names = (Name(self._selection.place, key) for key in keys if key.startswith(prefix))
            if page := [name for name in names if not self.is_service_key(name)]:
                yield page

    async def _pages(self, prefix: bytes) -> AsyncIterator[list[bytes]]:
        if (place := self._selection.place) not in self.keyspaces:
            raise UsageError(f"there is no keyspace {place} without a database and a prefix; give --db and whole keys")
        pattern = re.sub(rb"[][*?\\]", rb"\\\g<0>", prefix) + b"*"
        for keyspace in self.keyspaces[place]:
            if keyspace.is_ordered and not keyspace.prefix:  # its scan includes the prefixes in ranges
                cursor = None
                while cursor != b"0":
                    args = [b"SCAN", cursor or b"0", b"MATCH", pattern, b"COUNT", b"%d" % PIECE_COUNT_MAX]
                    cursor, keys = await keyspace.executor.read(args, "linearizable")
                    yield [key for key in keys if self.route(Name(place, key)).keyspace.is_ordered]
            elif not keyspace.is_ordered and prefix.startswith(keyspace.prefix[: len(prefix)]):
                async for keys in keyspace.keys():
                    yield keys

    async def exists(self) -> bool:
        """Return whether the selection has a key."""
        return any([await anext(self.below(prefix), None) for prefix in self._selection.prefixes])


async def require_unused(executor: RemoteExecutor, selection: Selection) -> None:
    """Raise UsageError if a selection has keys."""
    async with _Side(executor, selection) as side:
        if await side.exists():
            raise UsageError(f"{selection.title} is in use; choose another name, or overwrite it with --replace")


async def copy_renamed(
    past: RemoteExecutor, old: Selection, present: RemoteExecutor, new: Selection, report: Report, *, replaces: bool
) -> int:
    """Copy a selection, and return the number of its keys. After an error, a part of it may have been written."""
    async with _Side(past, old) as source, _Side(present, new) as target:
        if not await source.exists():
            raise UsageError(f"{old.title} had no data at that time; nothing was written")
        if not replaces:
            await require_unused(present, new)
        if new.header:
            # As in `Queue.delete`, which can remove the rest.
            replaced = await present.write([b"GETSET", new.header, _DELETING])
            header = await past.read([b"GET", old.header], "linearizable")
            if replaced and header:
                # A caller that waits for the result of a discarded job must not get that of a new one.
                await past.write([b"SET", old.header, _continuing_ids(header, replaced)])
        for prefix in (one for one in reversed(new.prefixes) if replaces and one != new.header):
            async for names in target.below(prefix):
                await target.delete(names)
        loader = Loader(target, report, replaces=True)
        for old_prefix, new_prefix in zip(old.prefixes, new.prefixes, strict=True):
            with tempfile.TemporaryFile() as file:  # the loader cannot wait for its pieces
                count = await _spool(source, old_prefix, new_prefix, file, report)
                size_bytes = file.tell()
                file.seek(0)
                await loader.load((pickle.load(file) for _ in range(count)), lambda: file.tell() / size_bytes)  # noqa: B023
            if report.problem_count:
                raise Stopped(f"{new.title} is incomplete; remove the cause above, and repeat this with --replace")
        return loader.written_count


def _continuing_ids(header: bytes, replaced: bytes) -> bytes:
    """Return the header of a queue, with job ids that also continue after those of another header."""
    if _DELETING in (header, replaced):
        return header
    fields = msgspec.msgpack.decode(header)
    fields[_LAST_ID] = max(fields[_LAST_ID], msgspec.msgpack.decode(replaced)[_LAST_ID])
    return msgspec.msgpack.encode(fields)


async def _spool(source: _Side, old: bytes, new: bytes, file: IO[bytes], report: Report) -> int:
    """Write the pieces of the keys with a prefix to a file, with another prefix; return their number."""
    count = 0
    async for names in source.below(old):
        async for name, found in source.first_pieces(names):
            if found is not None:
                start, piece_count, piece = file.tell(), 0, found.piece
                async for piece in source.pieces(found):
                    pickle.dump(replace(piece, name=name._replace(key=new + name.key[len(old) :])), file)
                    piece_count += 1
                if piece.is_last:
                    count += piece_count
                else:  # it has expired meanwhile
                    file.seek(start)
        report.progress("reading", count)
    return count
