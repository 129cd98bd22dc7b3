"""Keeps the pages of a tree within their limits: splits large ones, merges small ones and removes empty ones.

Every decision depends only on the content of the pages, so all replicas build the same tree.
"""

from enum import Enum
from itertools import pairwise

from quorate.base.common.limits import PageLimits
from quorate.base.datatypes.pages.page import CELL_BYTES, NUMBER_BYTES, Page, PageFile


class Edge(Enum):
    """Where a tree was changed. Queues and logs grow at one end, so a split there leaves full pages behind."""

    NONE = 0
    FIRST = 1
    LAST = 2


def is_too_large(page: Page, limits: PageLimits) -> bool:
    """Return whether a page must be split. A leaf may hold one element of any size, an inner page three keys."""
    length = len(page.keys)
    return length > limits.cell_count_max or (page.own_bytes > limits.bytes_max and length > (3 if page.height else 1))


def _is_small(page: Page, limits: PageLimits) -> bool:
    return 4 * len(page.keys) <= limits.cell_count_max and 4 * page.own_bytes <= limits.bytes_max


def _lengths(sizes: list[int], piece_count: int, length_min: int, limits: PageLimits) -> list[int]:
    """Return the lengths of pieces that are as equal as possible; with a `piece_count` of 1, as full as possible."""
    count_goal, bytes_goal = min(len(sizes) / piece_count, limits.cell_count_max), sum(sizes) / piece_count
    lengths, total = [0], 0
    for size in sizes:
        is_full = lengths[-1] >= count_goal or total >= bytes_goal or total + size > limits.bytes_max
        if is_full and lengths[-1] >= length_min:
            lengths.append(0)
            total = 0
        lengths[-1] += 1
        total += size
    return lengths


def _separator(low: bytes, high: bytes) -> bytes:
    """Return a short beginning of `high` that is above `low`."""
    length = 8
    while length < len(high) and high[:length] <= low:
        length *= 2
    return high[:length]


def _split(file: PageFile, parent: Page, index: int, page: Page, edge: Edge) -> None:
    limits = file.store.limits
    if page.height:
        sizes = [len(key) + NUMBER_BYTES + 2 * CELL_BYTES for key in page.keys]
    else:
        sizes = [len(key) + len(value) + CELL_BYTES for key, value in zip(page.keys, page.values, strict=True)]
    needed = max(-(-len(sizes) // limits.cell_count_max), -(-sum(sizes) // limits.bytes_max))
    step = -1 if edge is Edge.FIRST else 1
    starts = [0]
    for length in _lengths(sizes[::step], needed if edge is Edge.NONE else 1, 2 if page.height else 1, limits)[::step]:
        starts.append(starts[-1] + length)
    keys = page.keys
    pieces = [page.part(start, stop) for start, stop in pairwise(starts[1:])]
    bounds = [keys[at] if page.height else _separator(keys[at - 1], keys[at]) for at in starts[1:-1]]
    page.remove(starts[1], None)
    page.recount()
    after = slice(index + 1, index + 1)
    parent.keys[after], parent.values[after] = bounds, map(file.create, pieces)
    parent.counts[index : index + 1] = [one.count for one in (page, *pieces)]
    parent.sizes[index : index + 1] = [one.size_bytes for one in (page, *pieces)]


def _merge(file: PageFile, parent: Page, index: int) -> None:
    """Move the cells of a child to the one before it, if they fit well."""
    store, limits = file.store, file.store.limits
    left_name, right_name = file.id + parent.values[index - 1], file.id + parent.values[index]
    left, right = store.read(left_name), store.read(right_name)
    merged_bytes = left.own_bytes + right.own_bytes + (len(parent.keys[index]) if left.height else 0)
    if len(left.keys) + len(right.keys) > limits.cell_count_max or merged_bytes > limits.bytes_max:
        return
    left = file.change_child(parent, index - 1)
    left.keys += [parent.keys[index], *right.keys[1:]] if left.height else right.keys
    left.values += right.values
    left.counts += right.counts
    left.sizes += right.sizes
    left.recount()
    parent.remove(index, index + 1)
    parent.counts[index - 1], parent.sizes[index - 1] = left.count, left.size_bytes
    store.drop(right_name[: len(file.id) + NUMBER_BYTES])


def fit(file: PageFile, parent: Page, index: int, page: Page, edge: Edge) -> None:
    """Update a parent after a change of one child. This may split the child, merge it or remove it."""
    is_shrunk = page.count < parent.counts[index]
    parent.count += page.count - parent.counts[index]
    parent.size_bytes += page.size_bytes - parent.sizes[index]
    parent.counts[index], parent.sizes[index] = page.count, page.size_bytes
    limits = file.store.limits
    if not page.count:
        file.store.drop(file.id + parent.values[index])
        parent.remove(index, index + 1)
    elif is_too_large(page, limits):
        _split(file, parent, index, page, edge)
    elif is_shrunk and edge is Edge.NONE and len(parent.keys) > 1 and _is_small(page, limits):
        _merge(file, parent, index or 1)


def fit_root(file: PageFile, number: bytes, page: Page, edge: Edge) -> bytes:
    """Add or remove levels after a change of the root; return the number of the root, empty for an empty tree."""
    store = file.store
    if not page.count:
        store.drop(file.id + number)
        return b""
    while is_too_large(page, store.limits):
        root = Page(page.height + 1, [b""], [number], page.count, page.size_bytes, [page.count], [page.size_bytes])
        _split(file, root, 0, page, edge)
        number, page = file.create(root), root
    while page.height and len(page.keys) == 1:
        if len(page.values[0]) > NUMBER_BYTES:  # a root has no patch
            file.change_child(page := store.change(file.id + number), 0)
        store.drop(file.id + number)
        number = page.values[0]
        page = store.read(file.id + number)
    return number
