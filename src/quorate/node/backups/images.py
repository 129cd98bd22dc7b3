"""Stores the pairs of an image as their differences from the previous backup."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from functools import partial
from typing import Final

from quorate.kernel.errors import Corrupt
from quorate.node.backups.objects import Unreadable
from quorate.node.backups.repository import Backup, Change, Digest, Image, Pair, Repository, is_group
from quorate.node.backups.waiting import answer_of, in_thread
from quorate.node.store import range_calls

BLOCK_BYTES: Final = 1 << 20
LAYER_COUNT_MAX: Final = 32


def readable(repository: Repository, number: int, report: Callable[[str], None]) -> Backup | None:
    """Return a backup; None if the number is 0, or after a warning if it cannot be read."""
    try:
        return repository.backup(number) if number else None
    except (Corrupt, Unreadable) as cause:
        report(f"warning: {cause}")
        return None


async def fetch_readable(repository: Repository, number: int, report: Callable[[str], None]) -> Backup | None:
    """Like `readable`, without blocking the event loop."""
    lines: list[str] = []
    backup = await answer_of(readable, repository, number, lines.append)
    for line in lines:  # not from that thread
        report(line)
    return backup


async def add_backup(
    repository: Repository,
    parent: Backup | None,
    save: Callable[[list[Image]], Awaitable[Backup]],
    report: Callable[[str], None],
) -> Backup:
    """Store the backup that `save` builds on the images of a parent, as far as they may be shared and can be read."""
    parents = await answer_of(_shared_images, repository, parent) if parent else []
    try:
        backup = await save(parents)
    except (Corrupt, Unreadable) as cause:
        report(f"warning: {cause}; saving a full backup")
        backup = await save([])
    backup.key = repository.keys.current
    await in_thread(repository.add, backup)
    return backup


def _shared_images(repository: Repository, parent: Backup) -> list[Image]:
    if parent.key != repository.keys.current:
        return []
    aged = repository.aged_blocks(parent)
    return [image for image in parent.images if aged.isdisjoint(name for layer in image.layers for name, _ in layer)]


async def store_pairs(
    repository: Repository, number: int, parents: list[Image], image: Image, pairs: AsyncIterator[Pair]
) -> None:
    """Write the blocks of an image of a backup, and set its layers and its digest."""
    parent = next((one for one in parents if (one.part, one.node) == (image.part, image.node) and _is_short(one)), None)
    digest, layer, is_in_ranges = Digest(), [], not (is_group(image.part) or image.node)
    old = _read_in_threads(repository.pairs(parent) if parent else iter(()))
    async for block in _blocks(_differences(old, pairs, digest)):
        has_pages = is_in_ranges and any(range_calls.rows.needs_format(*one) for one in block)
        layer.append(await in_thread(partial(repository.write_block, number, block, has_pages=has_pages)))
    image.digest, image.layers = bytes(digest), (parent.layers if parent else []) + ([layer] if layer else [])


def _is_short(image: Image) -> bool:
    """Return whether an image may get another layer. This limits the time and memory of a restore."""
    sizes = [sum(size for _name, size in layer) for layer in image.layers]
    return len(sizes) < LAYER_COUNT_MAX and sum(sizes[1:]) <= sum(sizes[:1])


async def _read_in_threads(pairs: Iterator[Pair]) -> AsyncIterator[Pair]:
    def next_portion() -> list[Pair]:
        portion, size_bytes = [], 0
        for key, value in pairs:
            portion.append((key, value))
            if (size_bytes := size_bytes + len(key) + len(value)) >= BLOCK_BYTES:
                break
        return portion

    while portion := await in_thread(next_portion):
        for pair in portion:
            yield pair


async def _differences(old: AsyncIterator[Pair], new: AsyncIterator[Pair], digest: Digest) -> AsyncIterator[Change]:
    """Yield the changes between two sorted sequences, and add the new one to a digest."""
    known = await anext(old, None)
    async for pair in new:
        digest.add(pair)
        while known and known[0] < pair[0]:
            yield known[0], None
            known = await anext(old, None)
        if known != pair:
            yield pair
        if known and known[0] == pair[0]:
            known = await anext(old, None)
    while known:
        yield known[0], None
        known = await anext(old, None)


async def _blocks(changes: AsyncIterator[Change]) -> AsyncIterator[list[Change]]:
    block, size_bytes = [], 0
    async for key, value in changes:
        block.append((key, value))
        if (size_bytes := size_bytes + len(key) + len(value or b"")) >= BLOCK_BYTES:
            yield block
            block, size_bytes = [], 0
    if block:
        yield block
