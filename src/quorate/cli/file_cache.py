"""The gateway's copy of recently used objects, on its own disk.

Chunks are stored under the hash of their object, so they are never outdated. Only the record that leads from a name
to that hash is checked with the cluster again. While the cluster does not answer, the last record is used.
"""

import asyncio
import contextlib
import functools
import hashlib
import logging
import os
import time
import zlib
from collections import OrderedDict
from collections.abc import AsyncIterator, Callable, Coroutine
from pathlib import Path
from typing import Any, Final

import msgspec

from quorate.kernel.errors import QuorateError
from quorate.services import objects

log = logging.getLogger(__name__)

FRESH_S: Final = 5.0
"""A gateway may serve a replaced or deleted file for this time."""
# How long a request waits for the cluster although the cache has the file.
_PATIENCE_S: Final = 1.0
_BLOCK_BYTES: Final = 4_096


class Replaced(Exception):
    """The version of an object that the cache knew is no longer in the cluster."""


class DiskCache:
    """Values in files, of which the least recently used are removed. A damaged or unwritable file is only a miss."""

    def __init__(self, directory: Path, limit_bytes: int) -> None:
        self._directory, self._limit_bytes = directory, limit_bytes
        found = sorted((path.stat().st_mtime, path.name, path.stat().st_size) for path in directory.glob("*.cached"))
        self._sizes = OrderedDict((name, _on_disk(size)) for _, name, size in found)
        self._used_bytes = sum(self._sizes.values())
        self._make_room(0)

    def get(self, key: str) -> bytes | None:
        """Return a value, if it is here."""
        if (name := _file_name(key)) in self._sizes:
            with contextlib.suppress(OSError):
                data = (self._directory / name).read_bytes()
                if data[:4] == _checksum(value := data[4:]):
                    self._sizes.move_to_end(name)
                    return value
        return None

    def put(self, key: str, value: bytes | None) -> None:
        """Store a value, or remove it."""
        self._remove(name := _file_name(key))
        if value is None or (size := _on_disk(len(value) + 4)) > self._limit_bytes:
            return
        self._make_room(size)
        self._sizes[name] = size
        self._used_bytes += size
        with contextlib.suppress(OSError):
            # The values include private files and signing keys.
            descriptor = os.open(self._directory / name, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
            with os.fdopen(descriptor, "wb") as file:
                file.writelines([_checksum(value), value])

    def _make_room(self, size: int) -> None:
        while self._used_bytes + size > self._limit_bytes:
            self._remove(next(iter(self._sizes)))

    def _remove(self, name: str) -> None:
        self._used_bytes -= self._sizes.pop(name, 0)
        with contextlib.suppress(OSError):
            (self._directory / name).unlink()


def _file_name(key: str) -> str:
    return hashlib.sha256(key.encode()).hexdigest() + ".cached"


def _checksum(value: bytes) -> bytes:
    return zlib.crc32(value, 1).to_bytes(4)


def _on_disk(size: int) -> int:
    return -(-size // _BLOCK_BYTES) * _BLOCK_BYTES


class ChunksByHash:
    """The chunks that a gateway shares. Their keys name the bucket, because a peer may have the right to only one."""

    def __init__(self, bucket: str, cache: DiskCache) -> None:
        self._bucket = bucket
        self._cache = cache

    def get(self, digest: bytes) -> bytes | None:
        """Return a chunk, if it is here."""
        return self._cache.get(self._key(digest))

    def put(self, digest: bytes, data: bytes) -> None:
        """Store a chunk."""
        self._cache.put(self._key(digest), data)

    def _key(self, digest: bytes) -> str:
        return f"{{{self._bucket}}}{digest.hex()}"


class CachedBucket:
    """Reads a bucket through a cache. Simultaneous requests for one record or chunk share one read."""

    def __init__(self, bucket: objects.Bucket, cache: DiskCache, *, has_peers: bool = False) -> None:
        self._bucket, self._cache = bucket, cache
        self._has_peers = has_peers
        self.by_hash = ChunksByHash(bucket.name, cache)
        self._reads: dict[str, asyncio.Task[Any]] = {}
        # After the cluster has failed to answer, requests for cached files do not wait for it until this time.
        self._impatient_until = 0.0

    async def info(self, name: str) -> objects.ObjectInfo:
        """Return the record of an object, or raise FileNotFoundError."""
        key = f"{self._bucket.name}/{name}"
        data = self._cache.get(key)
        checked_at, known = msgspec.json.decode(data, type=tuple[float, objects.ObjectInfo]) if data else (0.0, None)
        if known and 0 <= time.time() - checked_at < FRESH_S:
            return known
        read = self._shared(key, lambda: self._open(name))
        if known:
            if time.monotonic() < self._impatient_until:
                return known
            await asyncio.wait([read], timeout=_PATIENCE_S)
            if not read.done() or isinstance(read.exception(), QuorateError):
                self._impatient_until = time.monotonic() + FRESH_S
                return known
        reader: objects.ObjectReader = await asyncio.shield(read)
        return reader.info

    async def stream(self, info: objects.ObjectInfo, start: int, end: int) -> AsyncIterator[bytes]:
        """Yield the bytes [start:end] of this version, or raise Replaced."""
        reader: objects.ObjectReader | None = None

        async def fetch(key: str, offset: int) -> bytes:
            nonlocal reader
            reader = reader or await self._open(info.name)
            if reader.info.sha256 != info.sha256:
                raise Replaced(f"{info.name!r} was replaced during a download")
            chunk = await reader.read(offset, offset + objects.CHUNK_BYTES)
            if self._has_peers:  # the read has put it into `by_hash`
                self._cache.put(f"hash of {key}", hashlib.sha256(chunk).hexdigest().encode())
            else:
                self._cache.put(key, chunk)
            return chunk

        for offset in range(start - start % objects.CHUNK_BYTES, end, objects.CHUNK_BYTES):
            key = f"{info.sha256}:{offset}"
            chunk = self._cached_chunk(key) or b""
            if not chunk:
                chunk = await asyncio.shield(self._shared(key, functools.partial(fetch, key, offset)))
            yield chunk[max(0, start - offset) : end - offset]

    def _cached_chunk(self, key: str) -> bytes | None:
        if chunk := self._cache.get(key):
            return chunk
        if digest := self._cache.get(f"hash of {key}"):
            return self.by_hash.get(digest)
        return None

    async def _open(self, name: str) -> objects.ObjectReader:
        key, asked_at = f"{self._bucket.name}/{name}", time.time()
        try:
            reader = await self._bucket.open(name)
        except FileNotFoundError:
            self._cache.put(key, None)
            raise
        self._cache.put(key, msgspec.json.encode((asked_at, reader.info)))
        return reader

    def _shared(self, key: str, read: Callable[[], Coroutine[Any, Any, Any]]) -> asyncio.Task[Any]:
        def forget(task: asyncio.Task[Any]) -> None:
            del self._reads[key]
            if not task.cancelled() and isinstance(error := task.exception(), QuorateError):
                log.warning(
                    "the bucket %r cannot be read, so only cached files are served: %s", self._bucket.name, error
                )

        if key not in self._reads:
            self._reads[key] = asyncio.create_task(read(), name="read for the cache of files")
            self._reads[key].add_done_callback(forget)
        return self._reads[key]
