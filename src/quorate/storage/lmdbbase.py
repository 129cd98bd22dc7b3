"""A base on LMDB, for state larger than memory: one write transaction per checkpoint; readers never block writers.

Layout of the environment: the unnamed table holds `format`, `active` (b"a" or b"b") and `meta`; the tables "a" and "b"
hold pairs, and only the active one is current. A restore fills the other one in several transactions. The last of them
sets `active` and `meta` and empties the old table, so a crash leaves either the old or the new state, and views of the
old state stay valid.

Keys. LMDB supports keys of 1 to 511 bytes, but a base supports any length. So every stored key has a one-byte prefix,
and a key of more than 480 bytes is stored as its first 480 bytes and a digest, with the whole key before the value.
Long keys that share their first 480 bytes are adjacent but not in order, so a scan sorts each such run in memory.

Checksums. LMDB has none, so every stored value, and `meta`, ends in a CRC-32C of the stored key and the value. Every
read verifies it.

Space. LMDB reuses free pages but never shrinks its file. If more than four fifths of the file are unused after a
checkpoint, it is replaced by a compacted copy. Open views and scans keep the old file.

Threads. LMDB binds a write transaction to the thread that began it, so one worker thread, which the caller provides,
does all writing. Reads use one read transaction on the event loop's thread, which is renewed after each checkpoint, so
they always see the last complete checkpoint.
"""

import asyncio
import contextlib
import errno
import hashlib
import logging
import os
import shutil
import struct
import tempfile
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import google_crc32c
import lmdb

from quorate.kernel import marks
from quorate.kernel.errors import Corrupt, DiskError, DiskFull, ForeignData, QuorateError, SyncFailed
from quorate.storage.base import REMEDY, Changes, Usage, pairs_of
from quorate.storage.chunks import ChunkReader, chunks_of

if TYPE_CHECKING:
    from concurrent.futures import Executor, Future

log = logging.getLogger("quorate.state")

FORMAT = b"2"
# Size of the memory map. This only reserves address space; the file grows with the data. Halved if the map fails.
MAP_BYTES_MAX = 1 << 40
MAP_BYTES_MIN = 1 << 28
PREFIX_BYTES = 480
# With less than this free, an I/O error is reported as a full disk.
FULL_BYTES = 16 << 20
# Changes per call to the worker thread.
SLICE_COUNT = 1_000
# A file with less unused space than this is not compacted.
UNUSED_BYTES_MAX = 16 << 20
# A restore commits after this many bytes.
RESTORE_COMMIT_BYTES = 8 << 20

CRC_BYTES = 4
_CRC = struct.Struct("<I")

T = TypeVar("T")


def _is_long(stored: bytes) -> bool:
    return len(stored) > 1 + PREFIX_BYTES


def _encode_key(key: bytes) -> bytes:
    if len(key) <= PREFIX_BYTES:
        return b"\1" + key
    return b"\1" + key[:PREFIX_BYTES] + hashlib.blake2b(key, digest_size=16).digest()


def _encode_value(key: bytes, value: bytes) -> bytes:
    return value if len(key) <= PREFIX_BYTES else len(key).to_bytes(4, "big") + key + value


def _decode(stored: bytes, data: bytes) -> tuple[bytes, bytes]:
    if not _is_long(stored):
        return stored[1:], data
    end = 4 + int.from_bytes(data[:4], "big")
    return data[4:end], data[end:]


def _seal(stored: bytes, data: bytes) -> bytes:
    """Return the data with its checksum appended."""
    return data + _CRC.pack(google_crc32c.value(stored + data))


def unseal(path: Path, stored: bytes, sealed: bytes) -> bytes:
    """Return the data of a sealed value; raise Corrupt if the checksum of key and data does not match."""
    data = sealed[:-CRC_BYTES]
    if sealed[-CRC_BYTES:] != _CRC.pack(google_crc32c.value(stored + data)):
        raise Corrupt(
            f"{path / 'data.mdb'}: the value stored under {stored[:100]!r} is damaged (wrong checksum). {REMEDY}"
        )
    return data


def _is_full(path: Path) -> bool:
    """Return whether a file of `FULL_BYTES` does not fit; unlike the free space, this respects quotas."""
    try:
        with tempfile.TemporaryFile(dir=path) as probe:
            os.posix_fallocate(probe.fileno(), 0, FULL_BYTES)
    except OSError as cause:
        return cause.errno in {errno.ENOSPC, errno.EDQUOT}
    return False


def _translate(path: Path, cause: Exception) -> QuorateError:
    """Return the storage error for an LMDB error."""
    number = getattr(cause, "errno", None) or (cause.args[1] if len(cause.args) > 1 else None)
    if isinstance(cause, lmdb.MapFullError) or number in {errno.ENOSPC, errno.EDQUOT}:
        return DiskFull(f"{path}: no space left for the state")
    if isinstance(cause, lmdb.DiskError):
        return DiskFull(f"{path}: no space left for the state ({cause})")
    if isinstance(cause, lmdb.CorruptedError | lmdb.PageNotFoundError | lmdb.InvalidError | lmdb.PanicError):
        return Corrupt(f"{path / 'data.mdb'}: {cause}. {REMEDY}")
    if number == errno.EIO or "Input/output error" in str(cause):
        # LMDB also reports EIO when a full disk cuts a write short; nothing has been committed then.
        if _is_full(path):
            return DiskFull(f"{path}: no space left for the state")
        return SyncFailed(f"{path}: {cause}")
    return DiskError(f"{path}: {cause}")


class _Snapshot:
    """A view of an `LMDBBase`: a read transaction."""

    def __init__(self, base: "LMDBBase") -> None:
        self._base = base
        self._transaction: lmdb.Transaction | None = base._environment.begin()
        self._table = base._table
        self.meta = base._read_meta(self._transaction)

    def chunks(self, chunk_bytes: int) -> Iterator[bytes]:
        assert self._transaction is not None, "the view is closed"
        return chunks_of(self.meta, self._base._scan(self._transaction, self._table, b"", None), chunk_bytes)

    def close(self) -> None:
        if self._transaction is not None:
            self._transaction.abort()
            self._transaction = None
            self._base._snapshots.pop(self, None)


class _Restorer:
    """Writes a snapshot into the inactive table, in the worker thread."""

    def __init__(self, base: "LMDBBase") -> None:
        self._base = base
        self._reader = ChunkReader(f"{base._path}: snapshot")
        self._pairs: list[tuple[bytes, bytes]] = []
        self._bytes = 0
        self._futures: list[Future[None]] = [base._executor.submit(base._empty_spare)]
        self._is_over = False
        base._restore_count += 1

    def write(self, chunk: bytes) -> None:
        self._pairs += self._reader.feed(chunk)
        self._bytes += len(chunk)
        if self._bytes >= RESTORE_COMMIT_BYTES:
            self._submit_pairs()

    def _submit_pairs(self) -> None:
        pairs, self._pairs, self._bytes = self._pairs, [], 0
        self._futures.append(self._base._executor.submit(self._base._fill_spare, pairs))

    async def finish(self) -> None:
        self._reader.require_complete()
        self._submit_pairs()
        async with self._base._lock:
            for future in self._futures:
                await asyncio.wrap_future(future)
            await self._base._work(self._base._swap, self._reader.meta)
            self._is_over = True
            self._base._restore_count -= 1
            self._base._renew(self._reader.meta)
            await self._base._maybe_shrink()

    def abort(self) -> None:
        if not self._is_over:
            self._is_over = True
            self._pairs = []
            self._base._executor.submit(self._base._give_up_restore)


class LMDBBase:
    """State in an LMDB environment."""

    def __init__(self, path: Path, executor: "Executor") -> None:
        """Open the environment, or create it.

        Args:
            path: directory of the environment; created if missing.
            executor: one worker thread for this base alone; `close` shuts it down.

        Raises:
            DiskFull, DiskError: the environment cannot be created or read.
            Corrupt: the environment is damaged.
            ForeignData: the environment has an unknown format.
        """
        self._path = path
        self._executor = executor
        self._lock = asyncio.Lock()
        self._snapshots: dict[_Snapshot, None] = {}
        # Restores that still write to the environment in the worker thread.
        self._restore_count = 0
        self._is_closed = False
        path.mkdir(parents=True, exist_ok=True)
        shutil.rmtree(self._copy_path, ignore_errors=True)
        self._environment = _open_environment(path)
        try:
            self._prepare()
        except lmdb.Error as cause:
            self._environment.close()
            raise _translate(path, cause) from cause
        except QuorateError:
            self._environment.close()
            raise

    def _prepare(self) -> None:
        self._tables: dict[bytes, Any] = {}
        with self._environment.begin(write=True) as transaction:
            found = transaction.get(b"format")
            if found not in {None, FORMAT}:
                raise ForeignData(
                    f"{self._path}: has format {found!r}, but this version reads {FORMAT!r}. Save a snapshot with the "
                    "version that wrote it, and restore that snapshot."
                )
            if found is None:
                transaction.put(b"format", FORMAT)
                transaction.put(b"active", b"a")
            for name in (b"a", b"b"):
                self._tables[name] = self._environment.open_db(name, txn=transaction)
        self._read = self._environment.begin()
        self._active = self._read_active(self._read)
        # The metadata that the last checkpoint stored with the data; None before the first checkpoint.
        self.meta = self._read_meta(self._read)

    def _read_active(self, transaction: "lmdb.Transaction[bytes]") -> bytes:
        active: bytes = transaction.get(b"active", b"")
        if active not in self._tables:
            raise Corrupt(f"{self._path / 'data.mdb'}: the active table {active!r} does not exist. {REMEDY}")
        return active

    def _read_meta(self, transaction: "lmdb.Transaction[bytes]") -> bytes | None:
        sealed = transaction.get(b"meta")
        return None if sealed is None else unseal(self._path, b"meta", sealed)

    # -- reading --------

    @property
    def usage(self) -> Usage:
        """How much disk space the base uses."""
        stats = [self._read.stat(), *(self._read.stat(table) for table in self._tables.values())]
        used_count = 2 + sum(stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"] for stat in stats)
        page_bytes, page_count = stats[0]["psize"], self._environment.info()["last_pgno"] + 1
        return Usage(used_count * page_bytes, (page_count - used_count) * page_bytes)

    @property
    def _table(self) -> Any:
        return self._tables[self._active]

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key as of the last checkpoint."""
        stored = _encode_key(key)
        try:
            sealed: bytes | None = self._read.get(stored, db=self._table)
        except lmdb.Error as cause:
            raise _translate(self._path, cause) from cause
        return None if sealed is None else _decode(stored, unseal(self._path, stored, sealed))[1]

    def scan(self, start: bytes, end: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Yield the pairs with start <= key < end, ordered by key."""
        # A separate transaction, because a checkpoint may renew the shared one during the scan.
        with self._translated(), self._environment.begin() as transaction:
            yield from self._scan(transaction, self._table, start, end, is_reverse=reverse)

    def _scan(
        self, transaction: lmdb.Transaction, table: Any, start: bytes, end: bytes | None, *, is_reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        if end is not None and end <= start:
            return
        run: list[tuple[bytes, bytes]] = []
        run_prefix = b""
        for stored, sealed in _stored_pairs(transaction.cursor(db=table), start, end, is_reverse=is_reverse):
            prefix = stored[: 1 + PREFIX_BYTES] if _is_long(stored) else b""
            if run and prefix != run_prefix:
                yield from sorted(run, reverse=is_reverse)
                run = []
            key, value = _decode(stored, unseal(self._path, stored, sealed))
            if key < start or (end is not None and key >= end):
                continue
            if prefix:
                run_prefix = prefix
                run.append((key, value))
            else:
                yield key, value
        yield from sorted(run, reverse=is_reverse)

    def count(self) -> int:
        """Return the number of keys."""
        count: int = self._read.stat(self._table)["entries"]
        return count

    def _renew(self, meta: bytes | None) -> None:
        """Renew the read transaction, so that reads see the last commit."""
        self._read.abort()
        self._read = self._environment.begin()
        self._active = self._read_active(self._read)
        self.meta = meta

    # -- writing, in the worker thread --------

    async def _work(self, work: Callable[..., T], *args: Any) -> T:
        try:
            return await asyncio.get_running_loop().run_in_executor(self._executor, work, *args)
        except lmdb.Error as cause:
            raise _translate(self._path, cause) from cause

    async def checkpoint(self, changes: Changes, meta: bytes) -> None:
        """Make changes and metadata durable atomically, in slices.

        Complexity: O(changes · log state).
        """
        async with self._lock:
            transaction = await self._work(self._begin)
            try:
                # LMDB reuses a free page only when no reader is older than the commit that freed it.
                self._renew(self.meta)
                pairs = pairs_of(changes)
                while slice_ := list(islice(pairs, SLICE_COUNT)):
                    await self._work(_put_all, transaction, self._table, slice_)
                await self._work(_commit, transaction, meta)
            except BaseException:
                # Runs in the worker thread, after any work that is still queued.
                self._executor.submit(_abort, transaction)
                self._executor.submit(self._trim)
                raise
            self._renew(meta)
            await self._maybe_shrink()

    def _begin(self) -> lmdb.Transaction:
        return self._environment.begin(write=True)

    @property
    def _spare(self) -> Any:
        return self._tables[_other(self._active)]

    def _trim(self) -> None:
        """Truncate the pages that a failed write added to the file, so that the next write may fit."""
        page_count = self._environment.info()["last_pgno"] + 1
        os.truncate(self._path / "data.mdb", page_count * self._environment.stat()["psize"])
        # LMDB reuses the pages freed by a commit only after another commit.
        with self._environment.begin(write=True) as transaction:
            transaction.put(b"format", FORMAT)

    async def _maybe_shrink(self) -> None:
        """Replace the file by a compacted copy if it is mostly unused and the copy fits on the disk."""
        used_bytes, unused_bytes = self.usage
        if unused_bytes < UNUSED_BYTES_MAX + 4 * used_bytes or shutil.disk_usage(self._path).free < 2 * used_bytes:
            return
        try:
            await self._work(self._copy)
        except (QuorateError, OSError) as cause:
            log.warning("could not compact %s: %s", self._path / "data.mdb", cause)
            return
        if self._restore_count:
            return  # a restore writes to the old file; the next checkpoint retries
        os.replace(self._copy_path / "data.mdb", self._path / "data.mdb")
        # The old environment keeps its own lock file, and closes when its last view is released.
        (self._path / "lock.mdb").unlink()
        self._read.abort()
        self._environment = _open_environment(self._path)
        self._prepare()
        await self._work(_sync, self._path)
        marks.hit("lmdb: shrunk")

    @property
    def _copy_path(self) -> Path:
        return self._path / "copy"

    def _copy(self) -> None:
        self._copy_path.mkdir(exist_ok=True)
        try:
            self._environment.copy(str(self._copy_path), compact=True)
            _sync(self._copy_path / "data.mdb")
        except BaseException:
            shutil.rmtree(self._copy_path)
            raise

    def _give_up_restore(self) -> None:
        try:
            self._empty_spare()
            self._trim()
        finally:
            self._restore_count -= 1

    def _empty_spare(self) -> None:
        with self._translated(), self._environment.begin(write=True) as transaction:
            spare = self._tables[_other(self._read_active(transaction))]
            if transaction.stat(spare)["entries"]:
                transaction.drop(spare, delete=False)

    def _fill_spare(self, pairs: list[tuple[bytes, bytes]]) -> None:
        with self._translated(), self._environment.begin(write=True) as transaction:
            _put_all(transaction, self._spare, pairs)

    def _swap(self, meta: bytes | None) -> None:
        with self._environment.begin(write=True) as transaction:
            transaction.put(b"active", _other(self._active))
            if meta is None:
                transaction.delete(b"meta")
            else:
                transaction.put(b"meta", _seal(b"meta", meta))
            transaction.drop(self._table, delete=False)
        marks.hit("lmdb: restored")

    @contextlib.contextmanager
    def _translated(self) -> Iterator[None]:
        try:
            yield
        except lmdb.Error as cause:
            raise _translate(self._path, cause) from cause

    # -- snapshots --------

    def snapshot(self) -> _Snapshot:
        """Return a view of the last checkpoint; it holds disk space until it is closed."""
        snapshot = _Snapshot(self)
        self._snapshots[snapshot] = None
        return snapshot

    def restore(self) -> _Restorer:
        """Start to replace the whole state; only one restore at a time."""
        return _Restorer(self)

    def close(self) -> None:
        """Wait for the worker thread, shut it down, and close the environment."""
        if self._is_closed:
            return
        self._is_closed = True
        self._executor.shutdown(wait=True)
        for snapshot in list(self._snapshots):
            snapshot.close()
        self._read.abort()
        self._environment.close()


def _other(table: bytes) -> bytes:
    return b"b" if table == b"a" else b"a"


def _sync(path: Path) -> None:
    """Make a file or the names in a directory durable."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    except OSError as cause:
        raise SyncFailed(f"{path}: {cause}") from cause
    finally:
        os.close(descriptor)


def _open_environment(path: Path) -> lmdb.Environment:
    map_bytes = MAP_BYTES_MAX
    while True:
        try:
            return lmdb.open(
                str(path), map_size=map_bytes, max_dbs=2, max_readers=1024, subdir=True, metasync=True, sync=True
            )
        except lmdb.MemoryError as cause:
            if map_bytes <= MAP_BYTES_MIN:
                raise _translate(path, cause) from cause
            map_bytes //= 2
        except lmdb.Error as cause:
            raise _translate(path, cause) from cause


def _put_all(transaction: lmdb.Transaction, table: Any, pairs: Iterable[tuple[bytes, bytes | None]]) -> None:
    # Sorted, so that adjacent keys use the same pages; `putmulti` loops in C.
    items: list[tuple[bytes, bytes, bytes]] = []
    for key, value in sorted(dict(pairs).items()):
        if value is None:
            transaction.delete(_encode_key(key), db=table)
        else:
            items.append((_encode_key(key), key, value))
    if items:
        with transaction.cursor(table) as cursor:
            # Sealing copies a value, so only one at a time is sealed.
            cursor.putmulti((stored, _seal(stored, _encode_value(key, value))) for stored, key, value in items)


def _commit(transaction: lmdb.Transaction, meta: bytes) -> None:
    transaction.put(b"meta", _seal(b"meta", meta))
    transaction.commit()


def _abort(transaction: lmdb.Transaction) -> None:
    # A failed commit has already ended the transaction.
    with contextlib.suppress(lmdb.Error):
        transaction.abort()


def _stored_pairs(cursor: Any, start: bytes, end: bytes | None, *, is_reverse: bool) -> Iterator[tuple[bytes, bytes]]:
    """Yield the stored pairs from `start` to at least `end`, or in reverse; runs of long keys are complete."""
    first = b"\1" + start[:PREFIX_BYTES]
    beyond = None
    if end is not None:
        # All keys that share the first 480 bytes of a long `end` sort before this.
        beyond = b"\1" + (end if len(end) <= PREFIX_BYTES else end[:PREFIX_BYTES] + b"\xff" * 17)
    if not is_reverse:
        is_found = cursor.set_range(first)
        for stored, data in cursor.iternext(keys=True, values=True) if is_found else ():
            if beyond is not None and stored >= beyond:
                return
            yield stored, data
        return
    is_found = cursor.set_range(beyond) if beyond is not None else False
    is_found = cursor.prev() if is_found else cursor.last()
    for stored, data in cursor.iterprev(keys=True, values=True) if is_found else ():
        if stored < first:
            return
        yield stored, data
