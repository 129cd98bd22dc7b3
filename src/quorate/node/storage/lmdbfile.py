"""The LMDB environment of a base: its memory map, which grows with the data, and its compacted copies.

LMDB maps its whole file, and a write beyond the map fails. Address space is limited, and one process may open
thousands of files, so a map is only a few times as large as its file. The worker thread enlarges it between write
transactions.

Reads do not go through LMDB (see `lmdbpages`); a read transaction only keeps it from reusing their pages.

A new map ends all read transactions. That is harmless for the shared one, which is begun again while `guard` keeps the
event loop's thread out. But a view (a scan or a snapshot) must keep showing an earlier state. So the map grows early,
while no view is open. If it fills up during a view nevertheless, the file is replaced by a copy with a larger map, and
the view keeps the old file.
"""

import contextlib
import errno
import logging
import mmap
import os
import shutil
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, NoReturn

import lmdb

from quorate.base.system.operating_system import allocate, sync_file
from quorate.kernel import marks
from quorate.kernel.errors import Corrupt, DiskError, DiskFull, QuorateError, SyncFailed
from quorate.node.storage import readahead
from quorate.node.storage.lmdbpages import PageFile, damaged
from quorate.node.storage.lmdbrows import open_tables
from quorate.node.storage.lmdbstate import INLINE_FORMAT, StoredState, is_unwritten
from quorate.node.storage.lmdbsums import SUMS_NAME, PageSums, sync_path
from quorate.node.storage.lmdbwalks import check_structure

log = logging.getLogger("quorate.state")

MAP_BYTES_MIN: Final = 1 << 20
"""The size of the first map; all sizes are multiples of it."""
STATE_FILE_DESCRIPTOR_COUNT: Final = 5
STATE_FILE_ADDRESS_BYTES: Final = MAP_BYTES_MIN + (4 << 20)
"""The address space of an empty file: its map, and the lists of pages that LMDB allocates."""
# With less than this free, an I/O error is reported as a full disk.
FULL_BYTES: Final = 16 << 20
_GROWTH_FACTOR: Final = 4
_FREED_BYTES_MAX: Final = 16 << 20
# Most views are short scans. Waiting for them is cheaper than a copy.
_VIEW_WAIT_COUNT, _VIEW_WAIT_S = 50, 0.002
FAILURES: Final = (Corrupt, lmdb.Error, OSError)
DAMAGE: Final = (
    lmdb.BadTxnError,
    lmdb.CorruptedError,
    lmdb.IncompatibleError,
    lmdb.InvalidError,
    lmdb.MapResizedError,
    lmdb.NotFoundError,
    lmdb.PageFullError,
    lmdb.PageNotFoundError,
    lmdb.PanicError,
)
_NO_ADDRESS_SPACE: Final = "this process has no address space left for the state; raise ulimit -v or LimitAS"


def can_map(size_bytes: int) -> bool:
    """Return whether this process has this much address space left."""
    try:
        mmap.mmap(-1, max(1, size_bytes), flags=mmap.MAP_PRIVATE, prot=0).close()
    except OSError, OverflowError:
        return False
    return True


def _larger(size_bytes: int, *, extra_bytes: int = 0) -> int:
    """Return the next size of a map; the same if it cannot grow. `extra_bytes` must also fit."""
    count = (_GROWTH_FACTOR - 1) * size_bytes // MAP_BYTES_MIN
    # Half of the remaining address space is left for the heap and for other files.
    while count and not can_map(extra_bytes + 2 * count * MAP_BYTES_MIN):
        count //= 2
    return size_bytes + count * MAP_BYTES_MIN


def _is_full(path: Path) -> bool:
    """Return whether a file of `FULL_BYTES` does not fit; unlike the free space, this respects quotas."""
    try:
        with tempfile.TemporaryFile(dir=path) as probe:
            allocate(probe, FULL_BYTES)
    except OSError as cause:
        return cause.errno in {errno.ENOSPC, errno.EDQUOT}
    return False


def translate(path: Path, cause: Exception) -> QuorateError:
    """Return the storage error for an error of LMDB or of the operating system."""
    number = getattr(cause, "errno", None) or (cause.args[1] if len(cause.args) > 1 else None)
    if number in {errno.ENOSPC, errno.EDQUOT}:
        return DiskFull(f"{path}: no space left for the state")
    if isinstance(cause, lmdb.DiskError):
        return DiskFull(f"{path}: no space left for the state ({cause})")
    if isinstance(cause, lmdb.MapFullError):
        return DiskFull(f"{path}: {_NO_ADDRESS_SPACE}")
    if isinstance(cause, lmdb.MemoryError):
        return DiskError(f"{path}: {_NO_ADDRESS_SPACE}")
    if isinstance(cause, DAMAGE):
        return damaged(path, str(cause))
    if number == errno.EIO or "Input/output error" in str(cause):
        # LMDB also reports EIO when a full disk cuts a write short; nothing has been committed then.
        if _is_full(path):
            return DiskFull(f"{path}: no space left for the state")
        return SyncFailed(f"{path}: {cause}")
    if os.strerror(errno.EMFILE) in str(cause):
        return DiskError(f"{path}: this process has too many open files; raise ulimit -n or LimitNOFILE")
    return DiskError(f"{path}: {cause}")


class LMDBFile:
    """An open environment with the tables "a" and "b".

    Only the worker thread replaces the environment. Other threads hold `guard` while they use any attribute.
    """

    def __init__(self, path: Path, is_final: Callable[[], bool]) -> None:
        self.guard = threading.Lock()
        self._is_final = is_final
        # The first damage that any operation has met.
        self.damage: str | None = None
        self._path = path
        self._copy_path = path / "copy"
        path.mkdir(parents=True, exist_ok=True)
        shutil.rmtree(self._copy_path, ignore_errors=True)
        with self.translated():
            if is_unwritten(path):
                _create(path)
            self._open_pages()
            self._identities = [(path / "data.mdb").stat()]
            self._open(_map_bytes_for(self._identities[0].st_size))

    def lost_files(self) -> list[Path]:
        """Return the file if another program has removed or replaced it. Any thread may call this."""
        data, earlier = self._path / "data.mdb", self._identities
        try:
            status = data.stat()
        except FileNotFoundError, NotADirectoryError:
            return [data]
        return [] if any(os.path.samestat(status, one) for one in earlier + self._identities) else [data]

    def _open_pages(self) -> None:
        pages = self._pages = PageFile(self._path)
        sums = self._sums = PageSums(pages)
        if sums.load():
            sums.undo_unsealed()
        else:
            if (size_bytes := os.fstat(pages.descriptor).st_size) > MAP_BYTES_MIN:
                log.info("checking all %d MiB of %s once, to compute its checksums", size_bytes >> 20, self._path)
            commit = check_structure(pages)
            StoredState(pages, commit).check_rows()
            sums.create(commit, is_final=self._is_final())
            marks.hit("lmdb: checksums were computed")
        # The last sealed commit.
        self.latest = StoredState(pages, sums.last.commit)

    def _open(self, map_bytes: int) -> None:
        self._sums.verify_roots()
        self._reads_ahead = readahead.pays(self._path, self._file_bytes())
        self._pages.set_readahead(is_on=self._reads_ahead)
        self.environment = lmdb.open(
            str(self._path), map_size=map_bytes, max_dbs=4, max_readers=1024, readahead=self._reads_ahead
        )
        self._map_bytes = map_bytes
        self._views: set[lmdb.Transaction[bytes]] = set()
        try:
            with self.environment.begin(write=True) as transaction:
                self.tables = {name: open_tables(self.environment, transaction, name) for name in (b"a", b"b")}
            if b"a-values" not in self.latest.trees:
                self.seal()
            self._begin_read()
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Close the environment; the worker thread must be idle."""
        readahead.forget(self._path)
        self._pages.close()
        self.environment.close()

    @contextlib.contextmanager
    def translated(self) -> Iterator[None]:
        """Raise the errors of LMDB and of the operating system as storage errors."""
        try:
            yield
        except FAILURES as cause:
            self.reraise(cause)

    def reraise(self, cause: Exception) -> NoReturn:
        """Raise one of `FAILURES` as a storage error, and remember damage."""
        if isinstance(cause, Corrupt):
            self.damage = self.damage or str(cause)
            raise cause
        error = translate(self._path, cause)
        if isinstance(error, Corrupt):
            self.damage = self.damage or str(error)
        raise error from cause

    # -- reading --------

    def _begin_read(self) -> None:
        # The shared read transaction, and the state whose pages it keeps.
        self.read = self.environment.begin()
        self.shown = self.latest

    def renew(self) -> None:
        """Renew the shared read transaction, so that it sees the last commit."""
        with self.guard:
            self.read.abort()
            self._begin_read()

    @contextlib.contextmanager
    def view(self) -> Iterator[StoredState]:
        """Yield the last sealed commit; nothing but `close` disturbs it."""
        with self.guard:
            views, transaction = self._views, self.environment.begin()
            # The transaction may be one commit ahead. LMDB also keeps the pages of the commit before a reader's.
            state = self.latest
            views.add(transaction)
        try:
            yield state
        finally:
            # Without the guard: the garbage collector may end an abandoned scan in a thread that holds it.
            transaction.abort()
            views.discard(transaction)

    # -- in the worker thread, while no write transaction is open --------

    def begin_write(self) -> "lmdb.Transaction[bytes]":
        """Begin a write transaction, after enlarging a half-full map or ending readahead if no view is open."""
        self._sums.verify_roots()
        if 2 * self._file_bytes() > self._map_bytes:
            self._maybe_remap()
        if not readahead.pays(self._path, self._file_bytes()) and self._reads_ahead:
            with self.guard:
                if not self._views:
                    self.environment.close()
                    self._open(self._map_bytes)
        self._sums.reserve(min(self._map_bytes, self._file_bytes() + shutil.disk_usage(self._path).free))
        return self.environment.begin(write=True)

    def seal(self) -> None:
        """Complete the commit of a transaction that has changed something; see `PageSums.seal`."""
        self._sums.seal(is_final=self._is_final())
        self.latest = StoredState(self._pages, self._sums.last.commit)

    def write(self, change: Callable[["lmdb.Transaction[bytes]"], object]) -> None:
        """Commit a change, which is repeated if the map was too small."""
        with self.translated():
            while True:
                with contextlib.suppress(lmdb.MapFullError):
                    with self.begin_write() as transaction:
                        change(transaction)
                        # LMDB would skip a commit without changes.
                        transaction.put(b"active", transaction.get(b"active", b""))
                    self.seal()
                    return
                self.grow()

    def grow(self) -> None:
        """Enlarge the map. Raise DiskFull if there is no address space, or no disk space for a necessary copy."""
        for _ in range(_VIEW_WAIT_COUNT):
            if self._maybe_remap():
                return
            if self._views:
                time.sleep(_VIEW_WAIT_S)
        map_bytes = _larger(self._map_bytes, extra_bytes=self._map_bytes)
        if map_bytes == self._map_bytes:
            raise DiskFull(f"{self._path}: {_NO_ADDRESS_SPACE}")
        if not self.has_space_for_copy():
            raise DiskFull(f"{self._path}: no space left for the state until a backup or a transfer has ended")
        self.copy()
        self.use_copy(map_bytes)
        marks.hit("lmdb: grown by a copy")

    def _maybe_remap(self) -> bool:
        with self.guard:
            old_bytes = self._map_bytes
            if self._views or (new_bytes := _larger(old_bytes)) == old_bytes:
                return False
            self._sums.verify_roots()
            # Not `set_mapsize`: if it fails, the environment has no map at all.
            self.environment.close()
            try:
                self._open(new_bytes)
            except lmdb.MemoryError:  # another thread took the address space
                self._open(old_bytes)
                return False
        marks.hit("lmdb: grown")
        return True

    def _file_bytes(self) -> int:
        return sum(self.latest.usage)

    def trim(self) -> None:
        """Truncate the pages that a failed write added to the file, so that the next write may fit."""
        self._sums.verify_roots()
        os.truncate(self._path / "data.mdb", self._file_bytes())
        self.recycle()

    def recycle(self) -> None:
        """Commit no change, because LMDB reuses the pages freed by a commit only after another commit."""
        self.write(lambda _transaction: None)

    def has_space_for_copy(self) -> bool:
        """Return whether a compacted copy leaves enough space for the log."""
        return shutil.disk_usage(self._path).free >= 2 * self.latest.usage.used_bytes

    def copy(self) -> None:
        """Write a compacted copy for `use_copy`. An error changes nothing."""
        self._copy_path.mkdir(exist_ok=True)
        try:
            self._sums.verify_roots()
            self._sums.verify_all()
            self.environment.copy(str(self._copy_path), compact=True)
            self._sums.verify_all()  # again, because a copy can take minutes
            sync_path(self._copy_path / "data.mdb")
            with contextlib.closing(PageFile(self._copy_path)) as pages:
                PageSums(pages).create(pages.commits()[1], is_final=self._sums.last.is_final)
        except BaseException:
            shutil.rmtree(self._copy_path)
            raise

    def use_copy(self, map_bytes: int = 0) -> None:
        """Replace the file by its copy; without a size, the map is chosen for the copy."""
        data = self._path / "data.mdb"
        with data.open("r+b") as old_file:
            self._identities = [*self._identities, (self._copy_path / "data.mdb").stat()]
            # A crash may leave either file without checksums, but never with those of the other one.
            (self._path / SUMS_NAME).unlink()
            for name in ("data.mdb", SUMS_NAME):
                sync_path(self._path)
                os.replace(self._copy_path / name, self._path / name)
            self._identities = self._identities[-1:]
            # The old environment keeps its own lock file, and closes when its last view is released.
            (self._path / "lock.mdb").unlink()
            with self.guard:
                self.read.abort()
                old_environment, has_views = self.environment, bool(self._views)
                self._open_pages()
                self._open(map_bytes or _map_bytes_for(data.stat().st_size))
            sync_path(self._path)
            if not has_views:
                _free_gradually(old_file.fileno())
                old_environment.close()


def _create(path: Path) -> None:
    with (
        lmdb.open(str(path), map_size=MAP_BYTES_MIN, max_dbs=4, max_readers=1024, lib_version=0) as environment,
        environment.begin(write=True) as transaction,
    ):
        transaction.put(b"format", INLINE_FORMAT)
        transaction.put(b"active", b"a")
        for name in (b"a", b"b"):
            open_tables(environment, transaction, name)


def _free_gradually(descriptor: int) -> None:
    """Empty a file that has no name. Freeing gigabytes at once would delay the syncs of the log, and all reads."""
    status = os.fstat(descriptor)
    if status.st_nlink == 0:
        for size_bytes in reversed(range(0, status.st_size, _FREED_BYTES_MAX)):
            os.ftruncate(descriptor, size_bytes)
            sync_file(descriptor)


def _map_bytes_for(file_bytes: int) -> int:
    size_bytes = (file_bytes // MAP_BYTES_MIN + 1) * MAP_BYTES_MIN
    return size_bytes if 2 * file_bytes <= size_bytes else _larger(size_bytes, extra_bytes=size_bytes)
