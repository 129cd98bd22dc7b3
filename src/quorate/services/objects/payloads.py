"""Large payloads of a queue or workflow. Each is a blob (`chunks.py`), and a short reference takes its place.

The blob is uploaded when its transaction commits, and that transaction requires its lease. What keeps it afterwards:

    payload of a job    the store stops the expiry of the lease while the job exists (`node/store/queues/jobs.py`)
    result, reply       the lease lasts as long as their key
    value of a run      the run is the owner of the blob, and the collector looks for the reference in its keys

The keys are parts of the queue, so they share its Raft group, permissions and deletion.
"""

import asyncio
import contextlib
import functools
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

import msgspec

from quorate.base.common import queue_messages as messages
from quorate.base.payloads import UNKNOWN, encode
from quorate.client import Database, SqlConnection, Transaction
from quorate.kernel.errors import Refused, TooLarge, UsageError
from quorate.services.objects.chunks import CHUNK_BYTES, NEW, Chunks, UsedBy, new_id
from quorate.services.running import OUTAGES, RETRY_S

LARGE_BYTES_MAX: Final = 64 << 20
"""Senders and receivers hold a payload in memory, as JSON and decoded."""


def encode_large(value: object, what: str, kind: object = UNKNOWN, *, size_max: int = LARGE_BYTES_MAX) -> bytes:
    """Return a value as JSON, within the limit of payloads that can become blobs."""
    data = encode(value, what, kind, is_limited=False)
    if len(data) > size_max:
        raise TooLarge(
            f"{what} may have at most {size_max:,} bytes as JSON, got {len(data):,}; "
            "store the data with db.objects(), and pass its name"
        )
    return data


@dataclass(eq=False)
class _Attachment:
    """The participant of a transaction that uploads a blob."""

    chunks: Chunks
    blob: bytes
    data: bytes
    owner: bytes
    keep_ms: int
    # Reads through the transaction's executor, which in a worker waits for the end of an upgrade.
    check_format: Callable[[], Awaitable[object]]
    stored_count: int = 0

    async def prepare(self) -> Transaction:
        chunks, lease = self.chunks, self.chunks.lease_key(self.blob)
        if not self.stored_count:
            await self.check_format()
        chunks.collect_soon()
        while chunk := self.data[self.stored_count * CHUNK_BYTES : (self.stored_count + 1) * CHUNK_BYTES]:
            await chunks.db.run(lambda tx: chunks.add(tx, self.blob, self.stored_count, chunk, self.owner))
            self.stored_count += 1
        part = chunks.db.transaction()
        part.execute("QUORATE.EXPECT", lease, NEW)
        if self.keep_ms:
            part.execute("PEXPIRE", lease, self.keep_ms + messages.BLOB_GRACE_MS)
        return part

    def finish(self, *, is_applied: bool) -> None:
        """Do nothing: the lease of a blob that was not used ends by itself."""


class Payloads:
    """The large payloads of one queue."""

    def __init__(self, db: Database, queue: bytes, used_by: UsedBy | None = None) -> None:
        self._db = db
        self._chunks_of = functools.partial(
            Chunks, prefix=messages.blob_prefix(queue), grace_s=messages.BLOB_GRACE_MS / 1000, used_by=used_by
        )

    def store(self, tx: Transaction | SqlConnection, data: bytes, *, owner: bytes = b"", keep_ms: int = 0) -> bytes:
        """Return a reference to data that is stored when a transaction commits. This needs cluster format 3."""
        blob = new_id(self._db)

        def enlist(own: Transaction) -> None:
            if own.db is None:
                raise UsageError("only a transaction from db.transaction() can store a large payload")
            chunks = self._chunks_of(own.db)  # a SQL connection may have another client, on another event loop
            # Older formats refuse this command. Their stores would not keep the blobs of jobs.
            probe = [b"QUORATE.EXPECT", chunks.prefix, b""]
            check = functools.partial(own._executor.read, probe, "linearizable")
            own.enlist(blob, _Attachment(chunks, blob, data, owner, keep_ms, check))

        async def step(own: Transaction) -> None:
            enlist(own)

        if hasattr(tx, "_join"):
            tx._join(step)
        else:
            enlist(tx)
        return messages.to_reference(blob, len(data))

    async def load(self, data: bytes | msgspec.Raw, what: str, *, is_patient: bool = False) -> bytes:
        """Return the data of a reference, and other data unchanged. `is_patient` waits through outages."""
        if (reference := messages.from_reference(data)) is None:
            return bytes(data)
        (blob, size_bytes), chunks, pieces = reference, self._chunks_of(self._db), list[bytes]()
        chunks.collect_soon()
        while len(pieces) * CHUNK_BYTES < size_bytes:
            with contextlib.suppress(*(OUTAGES if is_patient and not self._db.is_closed else ())):
                if (piece := await chunks.read(blob, len(pieces), what)) is None:
                    raise Refused(f"{what} has been removed, together with its job or run")
                pieces.append(piece)
                continue
            await asyncio.sleep(RETRY_S)
        return b"".join(pieces)

    def collect_soon(self) -> None:
        """Remove the unused blobs in the background."""
        self._chunks_of(self._db).collect_soon()
