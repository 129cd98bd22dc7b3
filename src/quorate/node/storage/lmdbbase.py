"""A base on LMDB, for state larger than memory: one write transaction per checkpoint; readers never block writers.

Layout of the environment: the unnamed table holds `format`, `active` (b"a" or b"b") and `meta`; the tables "a" and "b",
each with a table of values, hold pairs (see `lmdbrows`), and only the active one is current. A restore fills the other
one in several transactions. The last of them sets `active` and `meta` and empties the old tables, so a crash leaves
either the old or the new state, and views of the old state stay valid.

Space. LMDB reuses free pages but never shrinks its file. If more than four fifths of the file are unused after a
checkpoint, it is replaced by a compacted copy. Open views and scans keep the old file. The memory map
grows with the file; see `lmdbfile`.

Threads. LMDB binds a write transaction to the thread that began it, so one worker thread, which the caller provides,
does all writing. Reads happen on the event loop's thread, and always see the last complete checkpoint.

Damage. Every read and every commit verifies the pages that it depends on; see `lmdbpages` and `lmdbsums`.
"""

import asyncio
import contextlib
import heapq
import logging
import tempfile
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, TypeVar

import lmdb
import msgspec

from quorate.kernel import marks
from quorate.kernel.errors import Corrupt, DiskFull, QuorateError
from quorate.node.storage.base import Changes, Erasure, Usage, pairs_of
from quorate.node.storage.chunks import ChunkReader, chunks_of
from quorate.node.storage.lmdbfile import FAILURES, LMDBFile
from quorate.node.storage.lmdbfilter import FilterBudget, KeyFilter
from quorate.node.storage.lmdbrows import Writer, encode_key, orphan_lists, read_pair, scan_keys, scan_pairs, seal
from quorate.node.storage.lmdbstate import FORMAT
from quorate.node.storage.lmdbwalks import read_tree

if TYPE_CHECKING:
    from concurrent.futures import Executor, Future

log = logging.getLogger("quorate.state")

# Changes per call to the worker thread, and the bytes of values after which a call takes no more.
SLICE_COUNT = 1_000
SLICE_BYTES = 4 << 20
# A file with less unused space than this is not compacted.
UNUSED_BYTES_MAX = 16 << 20
# With more unused space than this, a checkpoint first makes all of it reusable, which costs a sync.
RECYCLED_BYTES_MIN = 4 << 20
# A restore commits when its pairs take this much memory.
RESTORE_COMMIT_BYTES = 8 << 20
_PAIR_OVERHEAD_BYTES = 128
# Sorting holds the interpreter's lock, for about 2 ms with this many keys.
_RUN_COUNT = 5_000

T = TypeVar("T")
_Slice = list[tuple[bytes, bytes | None]]


def _next_slice(pairs: Iterator[tuple[bytes, bytes | None]]) -> _Slice:
    taken, size_bytes = [], 0
    for pair in islice(pairs, SLICE_COUNT):
        taken.append(pair)
        if (size_bytes := size_bytes + len(pair[1] or b"")) > SLICE_BYTES:
            break
    return taken


def _sorted_runs(keys: Iterator[bytes]) -> list[list[bytes]]:
    runs = []
    while run := sorted(islice(keys, _RUN_COUNT)):
        runs.append(run)
    return runs


class _Slices:
    """The changes of a checkpoint in slices, which can be read again after the map was too small.

    A mapping is read in the order of its keys, so that a slice has adjacent pages, and no page is searched twice.
    """

    def __init__(self, changes: Changes, spool: IO[bytes]) -> None:
        self._changes = changes
        self._runs = _sorted_runs(iter(changes)) if isinstance(changes, Mapping) else []
        # An iterator can be read only once, and may be larger than memory, so its slices are kept in a file.
        self._spool = spool
        self._spooled_sizes: list[int] = []

    def __iter__(self) -> Iterator[_Slice]:
        self._spool.seek(0)
        for size_bytes in self._spooled_sizes:
            yield msgspec.msgpack.decode(self._spool.read(size_bytes), type=_Slice)
        changes, pairs = self._changes, pairs_of(self._changes)
        if isinstance(changes, Mapping):
            pairs = ((key, changes[key]) for key in heapq.merge(*self._runs))
        while slice_ := _next_slice(pairs):
            if isinstance(self._changes, Iterator):
                self._spooled_sizes.append(self._spool.write(msgspec.msgpack.encode(slice_)))
            yield slice_


class _Snapshot:
    """A view of an `LMDBBase`: a read transaction."""

    def __init__(self, base: "LMDBBase") -> None:
        self._base = base
        with base._file.translated(), contextlib.ExitStack() as held:
            self._state = held.enter_context(base._file.view())
            self.meta = self._state.meta()
            self._held = held.pop_all()

    def chunks(self, chunk_bytes: int) -> Iterator[bytes]:
        assert self in self._base._snapshots, "the view is closed"
        return chunks_of(self.meta, self.scan(b"", None), chunk_bytes)

    def get(self, key: bytes) -> bytes | None:
        assert self in self._base._snapshots, "the view is closed"
        stored, trees = encode_key(key), self._state.current
        with self._base._file.translated():
            row = trees.keys.get(stored)
            return None if row is None else read_pair(self._base._path, trees, stored, row)[1]

    def scan(self, start: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        with self._base._file.translated():
            for pair in scan_pairs(self._base._path, self._state.current, start, end):
                yield pair
                if self not in self._base._snapshots:  # its pages may have been reused
                    raise lmdb.Error("the view is closed")

    def close(self) -> None:
        self._held.close()
        self._base._snapshots.pop(self, None)


class _Restorer:
    """Writes a snapshot into the inactive table, in the worker thread."""

    def __init__(self, base: "LMDBBase") -> None:
        self._base = base
        self._reader = ChunkReader(f"{base._path}: snapshot")
        self._pairs: list[tuple[bytes, bytes]] = []
        self._bytes = 0
        self._waiting: deque[Callable[[lmdb.Transaction[bytes]], None]] = deque([base._empty_spare])
        self._is_over = False
        self._futures: deque[Future[None]] = deque([base._executor.submit(self._write_waiting)])

    def write(self, chunk: bytes) -> None:
        pairs = self._reader.feed(chunk)
        self._pairs += pairs
        self._bytes += len(chunk) + len(pairs) * _PAIR_OVERHEAD_BYTES
        if self._bytes >= RESTORE_COMMIT_BYTES:
            self._submit_pairs()

    def _submit_pairs(self) -> None:
        pairs, self._pairs, self._bytes = self._pairs, [], 0
        self._waiting.append(partial(self._base._fill_spare, pairs))
        self._futures.append(self._base._executor.submit(self._write_waiting))

    def _write_waiting(self) -> None:
        # There can be only one write transaction. During a checkpoint, the changes wait for a later call.
        while self._waiting and self._base._transaction is None and not self._is_over:
            self._base._file.write(self._waiting.popleft())

    async def drain(self) -> None:
        # One batch may be written while the next one is collected.
        while len(self._futures) > 1:
            await asyncio.shield(asyncio.wrap_future(self._futures.popleft()))
        if len(self._waiting) > 1:  # a checkpoint is in progress
            async with self._base._lock:
                await self._base._work(self._write_waiting)

    async def finish(self) -> None:
        self._reader.require_complete()
        base = self._base
        async with base._lock:
            self._submit_pairs()
            for future in self._futures:
                await asyncio.wrap_future(future)
            base._filter.clear()
            await base._work(base._file.write, partial(base._swap, self._reader.meta))
            marks.hit("lmdb: restored")
            self._is_over = True
            base._renew(self._reader.meta)
            await base._maybe_shrink()

    def abort(self) -> None:
        if not self._is_over:
            self._is_over = True
            self._pairs = []
            self._base._executor.submit(self._base._give_up_restore)


class LMDBBase:
    """State in an LMDB environment."""

    def __init__(
        self,
        path: Path,
        executor: "Executor",
        *,
        may_raise_format: Callable[[], bool] = bool,
        is_final: Callable[[], bool] = bool,
        filters: FilterBudget | None = None,
    ) -> None:
        """Open the environment, or create it.

        Args:
            path: directory of the environment; created if missing.
            executor: runs all work in one thread; `close` or an error shuts it down.
            may_raise_format: returns whether older versions no longer need to read the file; called in that thread.
            is_final: returns whether versions without checksums of pages can no longer open it; called in any thread.
            filters: limits the memory of the filter for new keys; by default to 16 MiB.

        Raises:
            DiskFull, DiskError: the environment cannot be created or read.
            Corrupt: the environment is damaged.
            ForeignData: the environment has an unknown format.
        """
        self._path = path
        self._executor = executor
        self._may_raise_format = may_raise_format
        self._lock = asyncio.Lock()
        self._filter = KeyFilter(filters or FilterBudget(16 << 20))
        self._snapshots: dict[_Snapshot, None] = {}
        # The write transaction of the checkpoint in progress; only the worker thread uses it.
        self._transaction: lmdb.Transaction[bytes] | None = None
        self._is_closed = False
        with contextlib.ExitStack() as undo:
            undo.callback(executor.shutdown)
            self._file = LMDBFile(path, is_final)
            undo.callback(self._file.close)
            with self._file.translated():
                # The metadata that the last checkpoint stored with the data; None before the first checkpoint.
                self.meta = self._file.shown.meta()
            undo.pop_all()

    # -- reading --------

    @property
    def usage(self) -> Usage:
        """How much disk space the base uses."""
        return self._file.shown.usage

    @property
    def value_bytes(self) -> int:
        """The part of the used space that holds values apart from their keys."""
        return self._file.shown.current.values.size_bytes

    @property
    def filter_bytes(self) -> int:
        """The memory of the filter for new keys."""
        return self._filter.size_bytes

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key as of the last checkpoint."""
        stored, file = encode_key(key), self._file
        if self._filter.lacks(stored):
            return None
        try:
            with file.guard:
                trees = file.shown.current
                if (row := trees.keys.get(stored)) is None:
                    self._filter.note_vain_lookup()
                    return None
                return read_pair(self._path, trees, stored, row)[1]
        except FAILURES as cause:
            self._file.reraise(cause)

    def scan(self, start: bytes, end: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Yield the pairs with start <= key < end, ordered by key."""
        # A separate transaction, because a checkpoint may renew the shared one during the scan.
        try:
            with self._file.view() as state:
                yield from scan_pairs(self._path, state.current, start, end, is_reverse=reverse)
        except FAILURES as cause:
            self._file.reraise(cause)

    def scan_keys(self, start: bytes, end: bytes | None) -> Iterator[bytes]:
        """Yield the keys with start <= key < end, in order."""
        try:
            with self._file.view() as state:
                yield from scan_keys(self._path, state.current, start, end)
        except FAILURES as cause:
            self._file.reraise(cause)

    def count(self) -> int:
        """Return the number of keys."""
        return self._file.shown.current.keys.shape.row_count

    def _renew(self, meta: bytes | None) -> None:
        """Renew the read transaction, so that reads see the last commit."""
        with self._file.translated():
            self._file.renew()
        self.meta = meta

    # -- writing, in the worker thread --------

    async def _work(self, work: Callable[..., T], *args: Any) -> T:
        with self._file.translated():
            return await asyncio.get_running_loop().run_in_executor(self._executor, work, *args)

    async def checkpoint(self, changes: Changes, meta: bytes, erasures: Sequence[Erasure] = ()) -> None:
        """Make erasures, changes and metadata durable atomically, in slices.

        Complexity: O((changes + keys in the erased spans) · log state).
        """
        async with self._lock:
            try:
                spool = tempfile.SpooledTemporaryFile(RESTORE_COMMIT_BYTES, dir=str(self._path))  # noqa: SIM115
                with self._file.translated(), spool:
                    slices = await self._work(_Slices, changes, spool)
                    while not await self._maybe_commit(slices, meta, erasures):
                        await self._work(self._abort)
                        await self._work(self._file.grow)
            except BaseException:
                # Runs in the worker thread, after any work that is still queued.
                self._executor.submit(self._abort)
                self._executor.submit(self._file.trim)
                raise
            self._renew(meta)
            await self._sweep()
            await self._maybe_shrink()

    async def _maybe_commit(self, slices: _Slices, meta: bytes, erasures: Sequence[Erasure]) -> bool:
        """Write a checkpoint; return False if the map is too small."""
        writer = await self._work(self._begin)
        # LMDB reuses a free page only when no reader is older than the commit that freed it.
        self._renew(self.meta)
        spans = deque(erasures)
        while spans:
            if not await self._work(_fits, _erase, writer, spans):
                return False
        for slice_ in slices:
            if not await self._work(_fits, self._put, writer, slice_):
                return False
        return await self._work(_fits, self._commit, writer, meta)

    def _begin(self) -> Writer:
        if self.usage.reusable_bytes > RECYCLED_BYTES_MIN:
            self._file.recycle()
        transaction = self._transaction = self._file.begin_write()
        self._filter.begin_checkpoint(self._file.latest.current.keys.shape.row_count)
        return self._writer(transaction, self._file.latest.active)

    def _put(self, writer: Writer, slice_: _Slice) -> None:
        keys = [encode_key(key) for key, value in slice_ if value is not None]
        self._filter.add(keys, self._file.latest.current.keys)
        writer.put_all(slice_)

    def _writer(self, transaction: "lmdb.Transaction[bytes]", name: bytes) -> Writer:
        keeps_apart = transaction.get(b"format") == FORMAT or self._may_raise_format()
        before = self._file.latest.tables(name)
        return Writer(self._path, transaction, self._file.tables[name], before, keeps_apart=keeps_apart)

    def _commit(self, writer: Writer, meta: bytes) -> None:
        transaction = self._transaction
        assert transaction is not None, "a checkpoint is in progress"
        _finish(writer, transaction)
        transaction.put(b"meta", seal(b"meta", meta))
        transaction.commit()
        self._transaction = None
        self._file.seal()

    async def _sweep(self) -> None:
        """Remove the values of erased keys. What does not fit on the disk is left to the next checkpoint."""
        file = self._file
        try:
            while await self._work(self._has_orphans):
                await self._work(file.write, lambda each: self._writer(each, file.latest.active).sweep())
                self._renew(self.meta)
        except DiskFull as cause:
            log.warning("could not free the space of removed values: %s", cause)
            self._executor.submit(file.trim)

    def _has_orphans(self) -> bool:
        return any(orphan_lists(self._file.latest.current))

    def _abort(self) -> None:
        transaction, self._transaction = self._transaction, None
        if transaction is not None:
            # A failed commit has already ended the transaction.
            with contextlib.suppress(lmdb.Error):
                transaction.abort()

    async def _maybe_shrink(self) -> None:
        """Replace the file by a compacted copy if it is mostly unused and the copy fits on the disk."""
        used_bytes, unused_bytes = self.usage
        if unused_bytes >= UNUSED_BYTES_MAX + 4 * used_bytes and self._file.has_space_for_copy():
            await self._work(self._shrink)

    def _shrink(self) -> None:
        try:
            self._file.copy()
        except Corrupt:
            raise
        except (lmdb.Error, QuorateError, OSError) as cause:
            log.warning("could not compact %s: %s", self._path / "data.mdb", cause)
            return
        self._file.use_copy()
        marks.hit("lmdb: shrunk")

    def _give_up_restore(self) -> None:
        if self._transaction is None:  # otherwise the next restore empties the table
            self._file.write(self._empty_spare)
            self._file.trim()

    def _empty_spare(self, transaction: "lmdb.Transaction[bytes]") -> None:
        self._empty(transaction, _other(self._file.latest.active))

    def _empty(self, transaction: "lmdb.Transaction[bytes]", name: bytes) -> None:
        for table, tree in zip(self._file.tables[name], self._file.latest.tables(name), strict=True):
            if tree.shape.row_count:
                read_tree(name, tree.shape, tree.file.read)  # LMDB may crash on a damaged page
                transaction.drop(table, delete=False)

    def _fill_spare(self, pairs: list[tuple[bytes, bytes]], transaction: "lmdb.Transaction[bytes]") -> None:
        writer = self._writer(transaction, _other(self._file.latest.active))
        writer.put_all(pairs)
        _finish(writer, transaction)

    def _swap(self, meta: bytes | None, transaction: "lmdb.Transaction[bytes]") -> None:
        transaction.put(b"active", _other(self._file.latest.active))
        if meta is None:
            transaction.delete(b"meta")
        else:
            transaction.put(b"meta", seal(b"meta", meta))
        self._empty(transaction, self._file.latest.active)

    # -- snapshots --------

    def require_undamaged(self) -> None:
        """Raise Corrupt if any operation has met damage, even if its caller only reported that to a client or peer."""
        if self._file.damage is not None:
            raise Corrupt(self._file.damage)

    def tolerate_damage(self) -> None:
        """Pass `require_undamaged` again, because only a check has met the damage, and its caller repairs it."""
        self._file.damage = None

    def lost_files(self) -> list[Path]:
        """Return the file if another program has removed or replaced it."""
        return self._file.lost_files()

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
        self._file.close()


def _other(table: bytes) -> bytes:
    return b"b" if table == b"a" else b"a"


def _fits(step: Callable[..., None], *args: Any) -> bool:
    try:
        step(*args)
    except lmdb.MapFullError:
        return False
    return True


def _erase(writer: Writer, spans: deque[Erasure]) -> None:
    """Erase a slice of the first span, and replace the span by its rest."""
    if (rest := writer.erase(spans.popleft(), SLICE_COUNT)) is not None:
        spans.appendleft(rest)


def _finish(writer: Writer, transaction: "lmdb.Transaction[bytes]") -> None:
    writer.finish()
    if writer.has_addresses:
        transaction.put(b"format", FORMAT)
