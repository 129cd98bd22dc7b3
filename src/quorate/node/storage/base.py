"""The interface of a base, which stores applied state on disk."""

import asyncio
import errno
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple, Protocol, runtime_checkable

from quorate.kernel.annotations import signature_of

Changes = Mapping[bytes, bytes | None] | Iterable[tuple[bytes, bytes | None]]
"""The changes of a checkpoint: keys with their new value. None removes the key; the last pair of a key wins."""


class Erasure(NamedTuple):
    """A span of keys that a checkpoint removes before its changes. Its functions may be called in another thread."""

    start: bytes
    # None: no end. Both bounds have at most 100 bytes.
    end: bytes | None
    # Returns whether to remove a key, of which it may get only the first 100 bytes. None: all keys.
    covers: Callable[[bytes], bool] | None = None
    # Given a removed key and its value, returns a key outside the span that is removed too, or None.
    dependent: Callable[[bytes, bytes], bytes | None] | None = None


REMEDY = (
    "Start the node while the other members run: if they have a majority without it, they send it all data again. "
    "Otherwise add it with an empty data directory under a new id, or restore a cluster of one node from a snapshot."
)
"""What an operator must do when the state is damaged."""


class Snapshot(Protocol):
    """A consistent view of the last checkpoint; later checkpoints do not change it."""

    @property
    def meta(self) -> bytes | None:
        """The metadata that the checkpoint stored with the data; None before the first checkpoint."""

    def chunks(self, chunk_bytes: int) -> Iterator[bytes]:
        """Yield the whole state as self-checking chunks (see `chunks`); may be called repeatedly."""

    def close(self) -> None:
        """Release the view and the disk space that it holds."""


@runtime_checkable
class KeyedSnapshot(Snapshot, Protocol):
    """A view that can also be read like its base."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key."""

    def scan(self, start: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        """Yield the pairs with start <= key < end, ordered by key. The view must stay open meanwhile."""


class Restorer(Protocol):
    """Receives a snapshot while the old state stays in use."""

    def write(self, chunk: bytes) -> None:
        """Add the next chunk. Raise Corrupt if it is damaged; after that, only `abort` may be called."""

    async def drain(self) -> None:
        """Wait until only a bounded amount of the chunks is in memory. Raise what writing them has raised."""

    async def finish(self) -> None:
        """Replace all data and metadata in one atomic, durable step; raise Corrupt if chunks are missing."""

    def abort(self) -> None:
        """Discard the chunks received so far and keep the old state. Does nothing after `finish`."""


class Usage(NamedTuple):
    """How much disk space a base uses."""

    used_bytes: int
    # Unused space inside the file, available to later checkpoints.
    reusable_bytes: int


class Base(Protocol):
    """An ordered map from bytes to bytes that changes only by whole, atomic, durable checkpoints."""

    @property
    def usage(self) -> Usage:
        """How much disk space the base uses."""

    @property
    def meta(self) -> bytes | None:
        """The metadata that the last checkpoint stored with the data; None before the first checkpoint."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key as of the last checkpoint. Raise DiskError, Corrupt."""

    def scan(self, start: bytes, end: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Yield the pairs with start <= key < end, ordered by key, as of the start of the scan; None: no end."""

    def scan_keys(self, start: bytes, end: bytes | None) -> Iterator[bytes]:
        """Yield the keys that `scan` would, if possible without reading their values."""

    def count(self) -> int:
        """Return the number of keys."""

    async def checkpoint(self, changes: Changes, meta: bytes, erasures: Sequence[Erasure] = ()) -> None:
        """Make erasures, changes and metadata durable atomically; block the event loop for about 10 ms at a time.

        Raises:
            DiskFull: nothing has changed.
            SyncFailed, DiskError: some changes may be on disk; the node must stop.
        """

    def snapshot(self) -> Snapshot:
        """Return a view of the last checkpoint."""

    def restore(self) -> Restorer:
        """Start to replace the whole state; only one restore at a time."""

    def close(self) -> None:
        """Wait for writes in progress, then release all resources."""


def erased_pairs(base: Base, erasures: Sequence[Erasure]) -> Iterator[tuple[bytes, None]]:
    """Yield the changes that have the same effect as erasures."""
    for start, end, covers, dependent in erasures:
        for key, value in base.scan(start, end):
            if covers is None or covers(key):
                yield key, None
                if dependent is not None and (other := dependent(key, value)) is not None:
                    yield other, None


async def checkpoint_any(base: Base, changes: dict[bytes, bytes | None], meta: bytes, erasures: list[Erasure]) -> None:
    """Call `checkpoint`. A subclass that does not know the argument `erasures` gets their keys among the changes."""
    if erasures and _accepts_erasures(base):
        await base.checkpoint(changes, meta, erasures=erasures)
        return
    for place, (key, _none) in enumerate(erased_pairs(base, erasures), 1):
        changes.setdefault(key, None)
        if place % 2_000 == 0:
            await asyncio.sleep(0)
    await base.checkpoint(changes, meta)


def _accepts_erasures(base: Base) -> bool:
    try:
        signature_of(base.checkpoint).bind({}, b"", erasures=())
    except TypeError:
        return False
    return True


async def restore_chunks(base: Base, chunks: Iterable[bytes]) -> None:
    """Replace the state of a base by a stream of chunks, without holding them in memory."""
    restorer = base.restore()
    try:
        for chunk in chunks:
            restorer.write(chunk)
            await restorer.drain()
        await restorer.finish()
    finally:
        restorer.abort()


def pairs_of(changes: Changes) -> Iterator[tuple[bytes, bytes | None]]:
    """Yield changes as pairs."""
    return iter(changes.items() if isinstance(changes, Mapping) else changes)


def is_device_error(error: BaseException | None) -> bool:
    """Return whether an error comes from a bad sector, or from a checksum of the file system."""
    if isinstance(error, OSError):
        return errno.errorcode.get(error.errno or 0) in ("EIO", "EBADMSG", "EUCLEAN")
    return error is not None and is_device_error(error.__cause__)
