"""Stores a tar file in blocks, and writes only those that the previous backup lacks.

The blocks are the tar file itself, cut at places that do not move when other files grow. A large file has blocks of
its own, at fixed offsets. Small files share a block, which ends after a file whose name has a certain hash.
"""

import tarfile
from collections.abc import Generator, Iterable, Iterator
from typing import IO, Final
from zlib import crc32

from quorate.kernel.errors import Corrupt
from quorate.node.backups.folders import missing_blocks, split_name
from quorate.node.backups.objects import Unreadable
from quorate.node.backups.postgresql.threads import in_threads
from quorate.node.backups.repository import CONTINUOUS, Backup, Repository

BLOCK_BYTES: Final = 4 << 20
_LARGE_FILE_BYTES: Final = 1 << 20
_FILES_PER_BLOCK: Final = 128


def split_tar(stream: IO[bytes]) -> Iterator[bytes]:
    """Yield a tar file in blocks. Only the exit status of its program tells whether it is complete."""
    shared = bytearray()
    while header := stream.read(tarfile.BLOCKSIZE):
        shared += header
        try:
            member = tarfile.TarInfo.frombuf(header, "utf-8", "surrogateescape")
        except tarfile.HeaderError:  # the zeros at the end
            member = tarfile.TarInfo()
        size_bytes = member.size + -member.size % tarfile.BLOCKSIZE
        is_large = size_bytes >= _LARGE_FILE_BYTES
        if not is_large:
            shared += stream.read(size_bytes)
        is_boundary = crc32(header[: tarfile.LENGTH_NAME]) % _FILES_PER_BLOCK == 0
        if is_large or is_boundary or len(shared) >= BLOCK_BYTES:
            yield bytes(shared)
            shared.clear()
        if is_large:
            for offset in range(0, size_bytes, BLOCK_BYTES):
                yield stream.read(min(BLOCK_BYTES, size_bytes - offset))
    if shared:
        yield bytes(shared)


def reusable_blocks(repository: Repository, parent: Backup | None) -> dict[str, tuple[str, int]]:
    """Return the blocks of a backup by their hashes; none if they have another key, or seem to be unreadable."""
    if parent is None or parent.postgresql is None or parent.key != repository.keys.current:
        return {}
    sizes = dict(parent.postgresql.blocks)
    for name in missing_blocks(repository.objects, sizes):
        del sizes[name]
    if not sizes:
        return {}
    try:  # cold storage takes the oldest objects first
        repository.read(f"blocks/{min(sizes, key=split_name)}", bytes)
    except Corrupt, Unreadable:
        return {}
    return _by_hash(sizes)


def young_blocks(repository: Repository, parent: Backup | None) -> dict[str, tuple[str, int]]:
    """Return those of `reusable_blocks` that a new base may share."""
    known = reusable_blocks(repository, parent)
    aged = repository.aged_blocks(parent) if parent and known else ()
    return {digest: entry for digest, entry in known.items() if entry[0] not in aged}


def arrived_blocks(repository: Repository, number: int, parent: Backup | None) -> dict[str, tuple[str, int]]:
    """Return what interrupted runs have stored for a backup. The hashes of another key match no block.

    Their number may since have gone to the parent. A prune of 0.5.0 would remove such blocks at any time.
    """
    sizes = repository.blocks_of(number)
    if parent is not None and repository.format >= CONTINUOUS:
        named = parent.blocks
        sizes |= {name: size for name, size in repository.blocks_of(parent.number).items() if name not in named}
    return _by_hash(sizes)


def _by_hash(sizes: dict[str, int]) -> dict[str, tuple[str, int]]:
    return {split_name(name)[1]: (name, size) for name, size in sizes.items()}


def store_blocks(
    repository: Repository, number: int, blocks: Iterable[bytes], known: dict[str, tuple[str, int]]
) -> tuple[list[tuple[str, int]], int]:
    """Write the blocks of a backup that are not known. Return the names and stored sizes of all, and their bytes."""
    has_earlier_names = repository.has_quick_digests and any("/" not in name for name, _size in known.values())

    def store(block: bytes) -> tuple[tuple[str, int], int]:
        if has_earlier_names and (entry := known.get(repository.earlier_digest(block))):
            return entry, len(block)
        digest = repository.digest(block)
        if digest not in known:
            name = repository.block_name(number, digest)
            known[digest] = name, repository.write(f"blocks/{name}", block)
        return known[digest], len(block)

    stored, total_bytes = [], 0
    for entry, size_bytes in in_threads(store, blocks, weight=lambda block: len(block) / BLOCK_BYTES):
        stored.append(entry)
        total_bytes += size_bytes
        repository.progress.tell("saving PostgreSQL", total_bytes, 0, "bytes")
    return stored, total_bytes


def read_blocks(repository: Repository, blocks: list[tuple[str, int]]) -> Generator[bytes, None, None]:
    """Yield the tar file again."""
    return in_threads(lambda block: repository.read(f"blocks/{block[0]}", bytes), blocks)
