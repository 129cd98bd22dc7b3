"""Copies an object into a file. The file is also the store from which peers get chunks, so it needs no other space."""

import asyncio
import contextlib
import fcntl
import hashlib
import math
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from quorate.base.system.operating_system import sync_file
from quorate.kernel.errors import Corrupt, UsageError
from quorate.services.objects.bucket import Bucket, ObjectInfo, ObjectReader
from quorate.services.objects.chunks import CHUNK_BYTES
from quorate.services.objects.peers import ShareAt, Swarm

_PARALLEL_COUNT: Final = 4
_OVERTIME_S_MAX: Final = 60.0


async def fetch_file(
    bucket: Bucket,
    name: str,
    path: Path,
    *,
    share_at: ShareAt | None,
    linger_s: float,
    on_done: Callable[[ObjectInfo, int], None],
) -> None:
    """Replace a file, at once, with the version that an object has now.

    `on_done` gets the object and the bytes that came from peers, as soon as the file is in place. Peers that are behind
    would have to ask the cluster again if this one left then. So it stays until none has asked for `linger_s`.
    """
    reader = await bucket.open(name)
    blob = reader._stored.blob
    digests = await bucket._chunks.digests(blob.encode(), -(-reader.info.size_bytes // CHUNK_BYTES))
    # In one order, all peers would ask the same peer at the same time.
    indexes = list(range(len(digests)))
    bucket.db.executor.rng.shuffle(indexes)
    with contextlib.closing(_PartialFile(path, digests)) as file:
        if share_at is None:
            await file.fill(reader, iter(indexes))
            on_done(reader.info, 0)
            return
        swarm = Swarm(bucket.db, share_at, blob)
        async with swarm.sharing({bucket: file}):
            await file.fill(reader, iter(indexes))
            on_done(reader.info, swarm.received_bytes)
            await _linger(swarm, linger_s)


async def _linger(swarm: Swarm, linger_s: float) -> None:
    # New peers may keep coming, and a script may be waiting for this process.
    latest = swarm.clock.now() + _OVERTIME_S_MAX
    left_s = linger_s
    while left_s > 0:
        await asyncio.sleep(math.ceil(left_s))
        left_s = min(swarm.served_at, latest) + linger_s - swarm.clock.now()


class _PartialFile:
    """Has a fixed name beside the final one, so that fetches that were killed leave at most one such file."""

    def __init__(self, path: Path, digests: list[bytes]) -> None:
        if path.exists() and not path.is_file():
            raise UsageError(f"{path} is not a regular file; give the name of the file to write")
        self._final = path.resolve()
        self._partial = self._final.with_name(f".{self._final.name}.quorate-partial")
        self._digests = digests
        self._offsets: dict[bytes, list[int]] = {}
        for index, digest in enumerate(digests):
            self._offsets.setdefault(digest, []).append(index * CHUNK_BYTES)
        self._written: set[bytes] = set()
        self._is_complete = False
        self._descriptor = os.open(self._partial, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o666)
        if not self._try_lock():
            os.close(self._descriptor)
            raise UsageError(f"another process is fetching {path}")
        os.ftruncate(self._descriptor, 0)
        with contextlib.suppress(FileNotFoundError):  # a private file stays private
            os.fchmod(self._descriptor, self._final.stat().st_mode & 0o777 | 0o600)

    def _try_lock(self) -> bool:
        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            # The last holder may have given the file its final name since it was opened here.
            return os.path.samestat(os.fstat(self._descriptor), self._partial.stat())
        except BlockingIOError, FileNotFoundError:
            return False

    def close(self) -> None:
        if not self._is_complete:
            self._partial.unlink(missing_ok=True)
        # Calls of peers that are still ending must not use the descriptor.
        self._offsets.clear()
        self._written.clear()
        os.close(self._descriptor)

    def get(self, digest: bytes) -> bytes | None:
        if digest not in self._written:
            return None
        return os.pread(self._descriptor, CHUNK_BYTES, self._offsets[digest][0])

    def put(self, digest: bytes, data: bytes) -> None:
        if digest in self._written or digest not in self._offsets:
            return
        for offset in self._offsets[digest]:
            done_bytes = 0
            while done_bytes < len(data):
                done_bytes += os.pwrite(self._descriptor, data[done_bytes:], offset + done_bytes)
        self._written.add(digest)

    async def fill(self, reader: ObjectReader, indexes: Iterator[int]) -> None:
        """Read the missing chunks, check the whole file, and give it its final name."""

        async def read_some() -> None:
            for index in indexes:
                if self._digests[index] not in self._written:
                    self.put(self._digests[index], await reader.read(index * CHUNK_BYTES, (index + 1) * CHUNK_BYTES))

        try:
            async with asyncio.TaskGroup() as group:
                for _ in range(_PARALLEL_COUNT):
                    group.create_task(read_some())
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        whole = hashlib.sha256()
        while piece := os.read(self._descriptor, CHUNK_BYTES):
            whole.update(piece)
            await asyncio.sleep(0)  # peers are waiting for chunks
        if whole.hexdigest() != reader.info.sha256:
            raise Corrupt(f"the copy of {reader.info.name!r} does not match its hash; {self._final} is unchanged")
        await asyncio.to_thread(sync_file, self._descriptor)
        self._partial.replace(self._final)
        self._is_complete = True
        fcntl.flock(self._descriptor, fcntl.LOCK_UN)
