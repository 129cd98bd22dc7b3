"""Scattered changes of a large tree wait in the parents of their leaves. From format 4 on; not in ranges.

Changing a leaf means decoding it, encoding it, and writing all of it at the next checkpoint. So a change is only
appended to the leaf's *patch*, which follows its number in the parent. The totals in the parent include the patch.
`PageStore.read` returns a leaf with its patch applied, and `PageFile.change_child` moves the patch into the leaf.
A change that would split or merge the leaf is never a patch, so the shape of the tree is the same as without them.

Source: Brodal and Fagerberg 2003, "Lower bounds for external memory dictionaries", with buffers on one level only.
"""

from bisect import bisect_left, bisect_right
from typing import Final

from quorate.base.datatypes.pages.page import CELL_BYTES, NUMBER_BYTES, with_change
from quorate.base.datatypes.pages.tree import Tree

FORMAT: Final = 4
# Of a leaf's number with its patch: about a dozen changes. It decides the stored rows.
_REFERENCE_BYTES_MAX: Final = 400


def reference_for(tree: Tree, key: bytes) -> bytes:
    """Return the number and the patch of the leaf where a key belongs, in a tree that is not empty."""
    read, prefix, reference = tree.file.store.read, tree.file.id, tree.root
    while (page := read(prefix + reference)).height:
        reference = page.values[bisect_right(page.keys, key, 1) - 1]
        if page.height == 1:
            break
    return reference


def get(tree: Tree, key: bytes) -> bytes | None:
    """Like `Tree.get`, but decode a leaf or its patch only if the bytes of the key occur in it."""
    store = tree.file.store
    if not (tree.root and store.has_patches):
        return tree.get(key)
    if key not in (reference := reference_for(tree, key)):
        reference = reference[:NUMBER_BYTES]
        if not store.may_contain(tree.file.id + reference, key):
            return None
    page = store.read(tree.file.id + reference)
    index = bisect_left(page.keys, key)
    return page.values[index] if index < page.count and page.keys[index] == key else None


def write(tree: Tree, key: bytes, value: bytes | None, added_count: int, grown_bytes: int) -> None:
    """Like `Tree.write` for one key, given what that adds to the totals."""
    store, prefix = tree.file.store, tree.file.id
    page, path, is_first, is_last = store.change(prefix + tree.root), [], True, True
    while page.height:
        index = bisect_right(page.keys, key, 1) - 1
        is_first, is_last = is_first and not index, is_last and index + 1 == len(page.keys)
        path.append((page, index))
        if page.height == 1:
            break
        page = store.change(prefix + page.values[index])
    if not (is_first or is_last):  # queues and leaderboards read these two leaves all the time
        limits, count = store.limits, page.counts[index] + added_count
        if (
            count <= limits.cell_count_max < 4 * count
            and page.sizes[index] + grown_bytes + CELL_BYTES * count <= limits.bytes_max
            and len(reference := with_change(page.values[index], key, value)) <= _REFERENCE_BYTES_MAX
        ):
            page.values[index] = reference
            if store.on_write is not None:
                store.on_write(prefix + reference[:NUMBER_BYTES])
            for parent, at in path:
                parent.counts[at] += added_count
                parent.sizes[at] += grown_bytes
                parent.count += added_count
                parent.size_bytes += grown_bytes
            tree.count += added_count
            tree.size_bytes += grown_bytes
            return
    tree.write([(key, value)])
