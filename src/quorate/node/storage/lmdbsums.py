"""The file `data.sums`, which has the checksums of the pages of `data.mdb` and says which commit is the current one.

    header = magic, version, whether it is final, size of data.mdb, LMDB's record of the commit; XXH3 of all that
    from offset 4096: the XXH3 of each page, by page number

After LMDB has committed, `PageSums.seal` compares the trees of the last two commits. It verifies the pages that were
replaced, because LMDB has copied their content. Then it syncs the checksums of the new pages, and then the header. New
pages were free before, so the previous commit stays verifiable until then. Only a sealed commit is read or reported as
durable.

Older versions ignore this file, and may commit without it. So if the header is missing, damaged or outdated, all of
`data.mdb` is checked by its structure and its rows, and the checksums are computed again. Once no older version can
open the directory, the header is *final*: then one further commit can only be an interrupted one, and is undone.

Before a write, the pages that lead to its keys and the lists of free pages are verified too. A crash while a compacted
copy is renamed also causes the complete check. The header is final from cluster format 4 on.

New pages are hashed from the kernel's cache just after their commit; until then, only their values have checksums.
"""

import mmap
import os
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import groupby
from pathlib import Path
from typing import Final, NamedTuple

from xxhash import xxh3_64_digest, xxh3_64_intdigest

from quorate.base.system.operating_system import sync_file
from quorate.kernel import marks
from quorate.kernel.errors import SyncFailed
from quorate.node.storage.lmdbpages import COMMIT_BYTES, FREE, MAIN, NUMBER, CommitRecord, PageFile, Shape, damaged
from quorate.node.storage.lmdbwalks import read_changes, read_tree

SUMS_NAME: Final = "data.sums"
_MAGIC: Final = b"QRSUMS\1"
_HEADER: Final = struct.Struct(f"=7s?Q{COMMIT_BYTES}s")
_BLOCK_BYTES: Final = 4096
_BLOCK_COUNT: Final = _BLOCK_BYTES // NUMBER.size
_PENDING_COUNT_MAX: Final = 1 << 16


class Seal(NamedTuple):
    """The header."""

    commit: CommitRecord
    size_bytes: int
    is_final: bool


def _offset(number: int) -> int:
    return _BLOCK_BYTES + number * NUMBER.size


class PageSums:
    """The checksums of one open file. Only one thread at a time may use them."""

    last: Seal

    def __init__(self, file: PageFile) -> None:
        self._file = file
        self._path = file.path / SUMS_NAME

    def load(self) -> bool:
        """Give the file its checksums, without writing; return False if it has no current ones. Raise Corrupt."""
        try:
            with self._path.open("rb") as source:
                header = source.read(_HEADER.size)
                if source.read(8) != xxh3_64_digest(header) or not header.startswith(_MAGIC):
                    return False
        except FileNotFoundError:
            return False
        _, is_final, size_bytes, data = _HEADER.unpack(header)
        commit = CommitRecord.decode(data)
        self.last = Seal(commit, size_bytes, is_final)
        same, other = self._commits()
        if self._path.stat().st_size < _offset(commit.last_page + 1):
            return False
        if same != commit or other.number > commit.number + 1:
            if is_final:
                raise damaged(self._file.path, "page 0 or 1 is damaged, or the file is from another time")
            return False
        self._require_size()
        self._map()
        if other.number > commit.number and not is_final:
            self.verify_all()  # the last commit may have copied a damaged page
            self._file.sums = None
            return False
        return True

    def _commits(self) -> tuple[CommitRecord, CommitRecord]:
        """Return what the page of the sealed commit holds, and the other one."""
        even, odd = self._file.commits()
        return (odd, even) if self.last.commit.number % 2 else (even, odd)

    def _map(self) -> None:
        count = self._path.stat().st_size // NUMBER.size
        with self._path.open("rb") as source:
            mapped = mmap.mmap(source.fileno(), count * NUMBER.size, access=mmap.ACCESS_READ)
        self._file.sums = memoryview(mapped)[_BLOCK_BYTES:].cast("Q")

    def _require_size(self) -> None:
        if (found := os.fstat(self._file.descriptor).st_size) < self.last.size_bytes:
            raise damaged(self._file.path, f"the file is truncated from {self.last.size_bytes:,} to {found:,} bytes")

    def undo_unsealed(self) -> None:
        """Discard an interrupted commit, before LMDB opens the file. The log still has its changes."""
        commit = self.last.commit
        if self._commits()[1].number >= commit.number > 0:
            place = 1 - commit.number % 2
            with (self._file.path / "data.mdb").open("r+b", buffering=0) as target:
                target.seek(place * self._file.page_bytes)
                target.write(NUMBER.pack(place) + commit.data[8:-8] + NUMBER.pack(commit.number - 1))
                sync_file(target.fileno())
            marks.hit("lmdb: an unsealed commit was undone")

    def verify_roots(self) -> None:
        """Verify what LMDB reads for any write. Raise Corrupt."""
        file, commit = self._file, self.last.commit
        data = file.path / "data.mdb"
        if not (data.exists() and os.path.samestat(data.stat(), os.fstat(file.descriptor))):
            raise damaged(file.path, "the file was deleted, moved or replaced while the node ran")
        same, other = self._commits()
        if same != commit or other.number >= commit.number or other.free.flags != commit.free.flags:
            raise damaged(file.path, "page 0 or 1 is damaged")
        self._require_size()
        read_tree(MAIN, commit.main, file.read)
        # With a damaged list of free pages, LMDB would overwrite data.
        read_tree(FREE, commit.free, file.read)

    def verify_all(self) -> None:
        """Verify all pages. Raise Corrupt."""
        for name, tree in self._file.trees(self.last.commit).items():
            read_tree(name, tree.shape, self._file.read)

    def reserve(self, size_bytes: int) -> None:
        """Allocate the checksums for a file of this size, so that a commit that fills the disk can be sealed."""
        end = _offset(size_bytes // self._file.page_bytes + _BLOCK_COUNT) // _BLOCK_BYTES * _BLOCK_BYTES
        # If this does not fit, the file cannot grow either.
        with suppress(OSError), self._path.open("r+b", buffering=0) as target:
            while (missing_bytes := end - target.seek(0, os.SEEK_END)) > 0:
                target.write(bytes(min(missing_bytes, 1 << 20)))

    def create(self, commit: CommitRecord, *, is_final: bool) -> None:
        """Compute the checksums of a file that is known to be sound. Complexity: O(file), in bounded memory."""
        self._path.write_bytes(b"")
        sync_path(self._file.path)
        sums: dict[int, int] = {}

        def read(number: int) -> bytes:
            if len(sums) >= _PENDING_COUNT_MAX:
                self._store(sums)
                sums.clear()
            sums[number] = xxh3_64_intdigest(page := self._file.unverified(number))
            return page

        for name, tree in self._file.trees(commit, is_new=True).items():
            read_tree(name, tree.shape, read)
        self._finish(commit, sums, is_final=is_final)

    def seal(self, *, is_final: bool) -> None:
        """Make the commit that LMDB has just written the current one. Complexity: O(changed pages).

        Raises:
            Corrupt: it is derived from a damaged page.
            SyncFailed: the checksums cannot be written.
        """
        file, sums = self._file, dict[int, int]()
        old, new = self._commits()
        if old != self.last.commit or new.number != old.number + 1:
            raise damaged(file.path, "page 0 or 1 is damaged")

        def read_new(number: int) -> bytes:
            sums[number] = xxh3_64_intdigest(page := file.unverified(number))
            return page

        with file.distrusted(), _as_sync_failure(self._path):
            before = {name: tree.shape for name, tree in file.trees(old).items()}
            for name, tree in file.trees(new, is_new=True).items():
                if (shape := before.get(name, Shape())) != tree.shape:
                    read_changes(name, (shape, tree.shape), (file.read, read_new))
            self._finish(new, sums, is_final=is_final or self.last.is_final)

    def _store(self, sums: dict[int, int]) -> None:
        with self._path.open("r+b") as target:
            for place, numbers in groupby(sorted(sums), lambda number: number // _BLOCK_COUNT):
                offset = target.seek(_offset(place * _BLOCK_COUNT))
                block = bytearray(os.pread(target.fileno(), _BLOCK_BYTES, offset).ljust(_BLOCK_BYTES, b"\0"))
                for number in numbers:
                    NUMBER.pack_into(block, number % _BLOCK_COUNT * NUMBER.size, sums[number])
                target.write(block)

    def _finish(self, commit: CommitRecord, sums: dict[int, int], *, is_final: bool) -> None:
        file, page_count = self._file, commit.last_page + 1
        size_bytes = min(os.fstat(file.descriptor).st_size, page_count * file.page_bytes)
        header = _HEADER.pack(_MAGIC, is_final, size_bytes, commit.data)
        self.reserve(page_count * file.page_bytes)
        self._store(sums)
        with self._path.open("r+b", buffering=0) as target:
            sync_file(target.fileno())  # on macOS, this also takes LMDB's commit out of the cache of the drive
            target.write(header + xxh3_64_digest(header))
            sync_file(target.fileno())
        if file.sums is None or len(file.sums) < page_count:
            self._map()
        self.last = Seal(commit, size_bytes, is_final)


@contextmanager
def _as_sync_failure(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as cause:
        raise SyncFailed(f"{path}: {cause}") from cause


def sync_path(path: Path) -> None:
    """Make a file or the names in a directory durable."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        with _as_sync_failure(path):
            sync_file(descriptor)
    finally:
        os.close(descriptor)
