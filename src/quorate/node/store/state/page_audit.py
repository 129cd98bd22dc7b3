"""Checks that every stored page belongs to a collection or waits for the sweeper."""

from collections import Counter
from collections.abc import Iterator
from itertools import islice
from typing import TYPE_CHECKING, Final

from quorate.base.common.keys import prefix_end
from quorate.base.common.reply import printable
from quorate.base.datatypes.pages.head import Head
from quorate.base.datatypes.pages.page import NUMBER_BYTES, PageFile
from quorate.base.datatypes.pages.tree import Tree
from quorate.base.datatypes.values import decode_entry, is_head
from quorate.kernel.errors import Corrupt
from quorate.node.store.state.ordered_keys import live_keys
from quorate.node.store.state.page_space import OWNER, PAGE, PageSpace, Work

if TYPE_CHECKING:
    from quorate.node.store.state.machine import KeyValueStore

_STEP_COUNT: Final = 1_000


def _rows(pages: PageSpace, prefix: bytes) -> Iterator[bytes]:
    """Yield the names of rows; the cache may be trimmed in the meantime."""
    start = prefix
    while rows := list(islice(live_keys(pages, start, prefix_end(prefix)), _STEP_COUNT)):
        yield from rows
        start = rows[-1] + b"\0"


def _page_count(pages: PageSpace, tree: Tree) -> int:
    count = 0
    for count, _ in enumerate(tree.numbers(), 1):
        if count % _STEP_COUNT == 0:
            pages.store.cache.trim()
    return count


def _detached_counts(pages: PageSpace, queue: list[Work]) -> Counter[bytes]:
    """Return, by collection, the number of pages that were cut off and are not yet removed."""
    counts: Counter[bytes] = Counter()
    for work in queue:
        file, tree = PageFile(work.start[:-NUMBER_BYTES]), Tree(work.start[-NUMBER_BYTES:])
        if work.end is None and not _is_covered(queue, file.id + b"\xff") and pages.peek(work.start):
            file.bind(pages)
            tree.bind(file)
            counts[file.id] += _page_count(pages, tree)
    return counts


def _is_covered(queue: list[Work], row: bytes) -> bool:
    return any(work.end is not None and work.start <= row < work.end for work in queue)


def audit_pages(store: "KeyValueStore", *, is_deep: bool = False) -> list[str]:
    """Return a sentence for each collection with leaked or missing pages.

    Args:
        store: it is not changed.
        is_deep: also read all leaves and assert the invariants of all trees.

    Complexity: O(pages) time, O(paged collections) memory.
    """
    pages, problems = store.pages, []
    queue = pages.waiting_work()
    # Stored pages that nothing accounts for yet.
    left = Counter(name[:-NUMBER_BYTES] for name in _rows(pages, PAGE) if not _is_covered(queue, name))
    left.subtract(_detached_counts(pages, queue))
    for row in _rows(pages, OWNER):
        key, head = pages.owner_of(row)
        count = left.pop(row[2:], 0)
        name = f"key '{printable(key)}' of database {row[1]}"
        if head is not None:
            problems += _audit_head(pages, name, head, count, is_deep=is_deep)
        elif not _is_covered(queue, row):
            problems.append(f"{count:,} pages have leaked; they belonged to {name}")
        store.cache.trim()
    return problems + [f"{count:,} pages have leaked; they have no owner" for count in left.values() if count]


def pages_of(store: "KeyValueStore", data: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the stored rows of all pages of a stored value; there are none unless it is a head."""
    if not is_head(data):
        return
    head, pages = decode_entry(data).value, store.pages
    assert isinstance(head, Head), "the type is that of a head"
    for tree in head.bind(pages).trees():
        for number in tree.numbers():
            row = pages.prefix + head.file.id + number
            yield row, store.base.get(row) or b""
            store.cache.trim()


def _audit_head(pages: PageSpace, name: str, head: Head, stored_count: int, *, is_deep: bool) -> list[str]:
    try:
        used_count = sum(_page_count(pages, tree) for tree in head.trees())
        for tree in head.trees() if is_deep else ():
            tree.check_invariants()
    except Corrupt as cause:
        return [f"{name}: {cause}"]
    if stored_count == used_count:
        return []
    return [
        f"{name}: {abs(stored_count - used_count):,} pages "
        + ("have leaked" if stored_count > used_count else "are missing")
    ]
