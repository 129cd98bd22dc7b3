"""Stores blobs as chunks, and removes the chunks that no blob uses. A blob is immutable, and has a random id.

Keys, after a prefix:

    chunk:HASH      up to `CHUNK_BYTES` with this SHA-256
    count:HASH      the number of rows that name the chunk
    row:ID:INDEX    the hash of one chunk of a blob
    mark:ID         the blob is not a named object: it is being uploaded, has been deleted, or is a payload
    until:ID        the lease of a marked blob. It expires by the clock of the store
    peer:ADDRESS    the secret of a client that shares chunks (`peers.py`). It expires within seconds

One transaction changes a row and its count, and adds or removes the chunk. So a chunk exists exactly while a row names
it, however uploads and collectors interleave. Rows are removed only from a marked blob without a lease.

The lease is `NEW` during the upload. Every later chunk requires that, and so does the transaction that gives the blob
a name or a job. So an uploader that was too slow fails, and never publishes a blob that has lost chunks. Deleting an
object marks its blob with an `OLD` lease, which readers extend.

A mark may name an owner. When the lease of such a blob has ended, the collector asks whether the owner still uses it.
"""

import asyncio
import contextlib
import hashlib
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Container
from typing import Final, TypeAlias

from quorate.base.common.keys import cleanup_marker
from quorate.base.env import restarted
from quorate.client import Database, Transaction
from quorate.kernel.errors import Corrupt, Denied, DiskFull, QuorateError, Refused

log = logging.getLogger("quorate.objects")

CHUNK_BYTES: Final = 1 << 20
NEW: Final = b"new"
OLD: Final = b"old"
_RELEASED_ROW_COUNT: Final = 64
_MARK_PAGE_COUNT: Final = 256
_ROW_PAGE_COUNT: Final = 256
# An owner that still uses a blob is asked again after this many grace times.
_REVIEW_GRACE_COUNT: Final = 6

UsedBy: TypeAlias = Callable[[bytes], Awaitable[Container[bytes]]]
"""Returns the ids of the blobs that an owner uses."""


def new_id(db: Database) -> bytes:
    """Return the id of a new blob."""
    return b"%032x" % db.executor.rng.getrandbits(128)


def hash_of(data: bytes) -> bytes:
    """Return the name of a chunk."""
    return hashlib.sha256(data).hexdigest().encode()


class Chunks:
    """The blobs under one prefix. `grace_s` is the length of the leases that this client starts."""

    def __init__(self, db: Database, prefix: bytes, grace_s: float, used_by: UsedBy | None = None) -> None:
        self.db = db
        self.prefix = prefix
        self.grace_s = grace_s
        self._used_by = used_by
        # Returns a verified chunk by its blob and its hash. It is asked before the cluster.
        self.source: Callable[[str, bytes], Awaitable[bytes | None]] | None = None

    def lease_key(self, blob: bytes) -> bytes:
        """Return the key of the lease of a blob."""
        return self._key(b"until", blob)

    def _key(self, kind: bytes, name: bytes) -> bytes:
        return b"%b%b:%b" % (self.prefix, kind, name)

    def _row_key(self, blob: bytes, index: int) -> bytes:
        return self._key(b"row", b"%b:%08x" % (blob, index))

    # Writing

    async def add(self, tx: Transaction, blob: bytes, index: int, data: bytes, owner: bytes = b"") -> None:
        """Add the next chunk of a blob, unless an earlier call has added it. Raise Refused if the lease has ended."""
        digest, row = hash_of(data), self._row_key(blob, index)
        chunk, counter = self._key(b"chunk", digest), self._key(b"count", digest)
        lease, added, count, stored = await tx.get_many([self.lease_key(blob), row, counter, chunk])
        if index and lease != NEW:
            raise Refused(f"the upload was discarded, because it added no chunk for {self.grace_s:g} s; start it again")
        if added is not None:
            return
        if stored != data:  # also repairs a damaged chunk, which the new blob must not inherit
            tx.put(chunk, data)
        tx.put(counter, int(count or 0) + 1)
        tx.put(row, digest)
        tx.put(self.lease_key(blob), NEW, ttl=self.grace_s)
        if not index:
            tx.put(self._key(b"mark", blob), owner)

    def keep(self, tx: Transaction, blob: bytes) -> None:
        """Keep a blob until `retire`. The transaction must add its last chunk."""
        tx.delete(self._key(b"mark", blob))
        tx.delete(self.lease_key(blob))

    def retire(self, tx: Transaction, blob: bytes, grace_s: float) -> None:
        """Leave a blob to the collector, after a time for its readers."""
        tx.put(self._key(b"mark", blob), b"")
        tx.put(self.lease_key(blob), OLD, ttl=grace_s)

    def declare_cleanup(self, tx: Transaction) -> None:
        """Allow a transaction that leads to the removal of chunks even if the disks are short of space."""
        tx.delete(cleanup_marker(self.prefix))

    # Reading

    async def read(self, blob: bytes, index: int, what: str) -> bytes | None:
        """Return a chunk of a blob; None if it has been collected. Raise Corrupt, which names the blob as `what`."""
        row = self._row_key(blob, index)
        if (digest := await self.db.get(row)) is None:
            return None
        if self.source is not None and (shared := await self.source(blob.decode(), digest)):
            return shared
        data = await self.stored(digest)
        if data is not None and hash_of(data) == digest:
            return data
        if await self.db.get(row) is None:  # collected between the two reads
            return None
        problem = "is missing" if data is None else "does not match its hash"
        raise Corrupt(f"{what} is damaged: the chunk at byte {index * CHUNK_BYTES:,} {problem}; store it again")

    async def stored(self, digest: bytes) -> bytes | None:
        """Return what the cluster has under a hash, without checking it."""
        return await self.db.get(self._key(b"chunk", digest))

    async def digests(self, blob: bytes, count: int) -> list[bytes]:
        """Return the hashes of the first chunks of a blob. That of a collected chunk is empty."""
        found: list[bytes] = []
        for start in range(0, count, _ROW_PAGE_COUNT):
            rows = [self._row_key(blob, index) for index in range(start, min(start + _ROW_PAGE_COUNT, count))]
            found += [digest or b"" for digest in await self.db.get_many(rows)]
        return found

    async def extend(self, blob: bytes, grace_s: float) -> None:
        """Extend the lease of a blob if it has been retired, and this client may write."""
        if await self.db.get(key := self.lease_key(blob)) is not None:
            with contextlib.suppress(Denied, DiskFull):
                await self.db.execute("PEXPIRE", key, round(grace_s * 1000))

    # Collecting

    async def collect(self, *, is_forced: bool = False) -> tuple[int, bool]:
        """Remove the blobs whose leases have ended. Return the number of removed chunks, and whether marks remain."""
        marks, start, removed_count, has_marks = self._key(b"mark", b""), b"", 0, False
        while page := [item async for item in self.db.scan(marks, start=start, limit=_MARK_PAGE_COUNT)]:
            start, blobs = page[-1].key + b"\0", [item.key.removeprefix(marks) for item in page]
            leases = await self.db.get_many(map(self.lease_key, blobs))
            owned: dict[bytes, list[bytes]] = {}
            for blob, mark, lease in zip(blobs, page, leases, strict=True):
                if is_ended := is_forced and lease == OLD and not mark.value:  # a deleted blob never gets a name again
                    await self.db.delete(self.lease_key(blob))
                if is_ended or (lease is None and not mark.value):
                    removed_count += await self._release(blob)
                    continue
                has_marks = True
                if lease is None and mark.value:
                    owned.setdefault(mark.value, []).append(blob)
            for owner, expired in owned.items():
                await self._review(owner, expired)
        return removed_count, has_marks

    async def _review(self, owner: bytes, blobs: list[bytes]) -> None:
        """Retire the blobs that their owner does not use. Their leases have ended, so it cannot begin to use them."""
        if self._used_by is None:
            return
        used = await self._used_by(owner)

        async def decide(tx: Transaction) -> None:
            self.declare_cleanup(tx)
            for blob in blobs:
                if await tx.get_many([self._key(b"mark", blob), self.lease_key(blob)]) != [owner, None]:
                    continue
                if blob in used:
                    tx.put(self.lease_key(blob), OLD, ttl=_REVIEW_GRACE_COUNT * self.grace_s)
                else:
                    self.retire(tx, blob, self.grace_s)

        await self.db.run(decide)

    async def _release(self, blob: bytes) -> int:
        """Remove the rows of a blob in several transactions, and last its mark. Return the number of removed chunks."""
        mark = self._key(b"mark", blob)

        async def release_some(tx: Transaction) -> tuple[int, bool]:
            # The blob may have got a name, and so lost its lease, since its mark was listed.
            if await tx.get_many([mark, self.lease_key(blob)]) != [b"", None]:
                return 0, True
            # Not `tx.scan`, which needs a single group. No row is added without a change of the mark or the lease.
            rows = [row.key async for row in self.db.scan(self._key(b"row", blob), limit=_RELEASED_ROW_COUNT)]
            released, unused_count = Counter(filter(None, await tx.get_many(rows))), 0
            counts = await tx.get_many([self._key(b"count", digest) for digest in released])
            for (digest, released_count), count in zip(released.items(), counts, strict=True):
                if (left_count := int(count or 0) - released_count) > 0:
                    tx.put(self._key(b"count", digest), left_count)
                else:
                    tx.delete(self._key(b"count", digest))
                    tx.delete(self._key(b"chunk", digest))
                    unused_count += 1
            self.declare_cleanup(tx)
            for key in rows:
                tx.delete(key)
            if is_last := len(rows) < _RELEASED_ROW_COUNT:
                tx.delete(mark)
            return unused_count, is_last

        removed_count, is_done = 0, False
        while not is_done:
            count, is_done = await self.db.run(release_some)
            removed_count += count
        return removed_count

    def collect_soon(self) -> None:
        """Collect in the background, now and then until no mark remains, unless this client does that already."""
        name = f"collect {self.prefix!r}{' and ask owners' * bool(self._used_by)}"
        if not self.db.is_closed and all(task.get_name() != name for task in self.db._tasks):
            self.db.spawn(self._collect_often(), name)

    @restarted
    async def _collect_often(self) -> None:
        is_first = True  # the write that has started this may not have left its mark yet
        while True:
            try:
                _, has_marks = await self.collect()
                if not has_marks and not is_first:
                    return
            except Denied:
                return
            except QuorateError as error:
                log.info("unused chunks in %r are removed later: %s", self.prefix, error)
            is_first = False
            await asyncio.sleep(self.grace_s / 2)
