"""Finds the pages that commands will need, so that a gateway fetches each level of the trees with one round.

The commands run on trees that never change. Where a page is missing, such a tree notes it and returns a guess, so the
command goes on to its other elements. Only scripts see the replies. A wrong guess costs only time: the real run stops
at any page that is still missing.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from math import isqrt
from typing import Final

import msgspec

from quorate.base.common.reply import CommandError, Reply
from quorate.base.datatypes.pages.head import Head
from quorate.base.datatypes.pages.streams import PagedStream
from quorate.base.datatypes.pages.tree import Tree
from quorate.base.datatypes.snapshot import MissingRowError, Snapshot
from quorate.node.store.state.machine import KeyValueStore

_AHEAD_BYTES_MAX: Final = 32 << 20
_AHEAD_FACTOR: Final = 8
# As long as the ID of a stream entry, and as a delivery.
_GUESS: Final = (bytes(16), bytes(16))
# A script often computes with what it reads, and would stop at a nil. This is valid as a number and as a stored score.
_SCRIPT_GUESS: Final = b"1" * 16


class Probe:
    """One run of commands that only collects the names of missing rows."""

    def __init__(self, store: KeyValueStore, snapshot: Snapshot) -> None:
        self.wanted: dict[bytes, None] = {}
        self.pages = snapshot.pages
        # Whether the current command has got a rank that is a guess, so that its positions have no meaning.
        self.is_lost = False
        self.has_met_script = False
        # Elements that the commands remove from each leaf.
        self.removed: Counter[bytes] = Counter()
        self._store = store
        self._start_count = 0
        self._left_bytes = _AHEAD_BYTES_MAX

    def attach(self, head: Head) -> None:
        """Replace the trees of a head, which the caller binds afterwards."""
        holders: list[msgspec.Struct] = [head, *(head.groups.values() if isinstance(head, PagedStream) else ())]
        for holder in holders:
            for field in holder.__struct_fields__:
                if isinstance(tree := getattr(holder, field), Tree):
                    probed = _ProbedTree(tree.root, tree.count, tree.size_bytes)
                    probed.attach(self)
                    setattr(holder, field, probed)

    def run(self, command: Callable[[], Reply]) -> Reply:
        """Run the next command, and return a guess of its reply."""
        self.is_lost, self._start_count = False, self._store.element_count
        try:
            return command()
        except MissingRowError as missing:
            self.wanted[missing.name] = None
        except CommandError as refused:
            return refused.reply
        except Exception:  # noqa: BLE001  (a guess can cause any error; the real run reports the true ones)
            return None
        return None

    @property
    def paid_count(self) -> int:
        """The cost of the current command so far. One that reads a known number of elements pays for them first."""
        return self._store.element_count - self._start_count

    def want_span(self, file_id: bytes, number: bytes, first: int, stop: int, step: int = 1) -> None:
        """Note the missing pages for positions [first, stop) below a page, up to a number of bytes."""
        page = self.pages.get(file_id + number)
        if page is None:
            self.wanted[file_id + number] = None
            return
        children, offset = [], 0
        for child, count, size_bytes in zip(page.values, page.counts, page.sizes, strict=False):  # none in a leaf
            if first < offset + count and offset < stop:
                children.append((child, offset, size_bytes))
            offset += count
        for child, offset, size_bytes in children[::step]:
            if page.height == 1 and file_id + child not in self.pages and file_id + child not in self.wanted:
                self._left_bytes -= size_bytes
            self.want_span(file_id, child, first - offset, stop - offset, step)
            if self._left_bytes < 0:
                return


class _ProbedTree(Tree):
    def attach(self, probe: Probe) -> None:
        self.probe, self.removed_count = probe, 0

    def get(self, key: bytes) -> bytes | None:
        try:
            return super().get(key)
        except MissingRowError as missing:
            self.probe.wanted[missing.name] = None
            return _SCRIPT_GUESS if self.probe.has_met_script else None

    def value_of(self, key: bytes) -> bytes:
        return self.get(key) or _GUESS[1]

    def numbers(self) -> Iterator[bytes]:
        self._want(0, self.count)
        return iter(())

    def rank(self, key: bytes) -> int:
        try:
            return super().rank(key)
        except MissingRowError as missing:
            self.probe.wanted[missing.name], self.probe.is_lost = None, True
            return 0

    def at(self, position: int) -> tuple[bytes, bytes]:
        if self.removed_count and position > 0:  # random removals have moved the elements by about this much
            drift = 2 * isqrt(self.removed_count)
            self._want(position - drift, position + drift + 1)
        try:
            return super().at(position)
        except MissingRowError as missing:
            if not self.probe.is_lost:
                self.probe.wanted[missing.name] = None
            return _GUESS

    def slices(self, first: int, stop: int, step: int = 1) -> Iterator[tuple[list[bytes], list[bytes]]]:
        if self.probe.is_lost:
            return
        stop, done_count = min(stop, self.count), 0
        try:
            for keys, values in super().slices(first, stop, step):
                done_count += len(keys)
                yield keys, values
        except MissingRowError:
            # A scan or a search may end anywhere, so the distance grows with what it has read.
            count = done_count + max(1, _AHEAD_FACTOR * done_count, self.probe.paid_count)
            if step > 0:
                self._want(first + done_count, min(stop, first + count))
            else:
                self._want(max(first, stop - count), stop - done_count, step)

    def _want(self, first: int, stop: int, step: int = 1) -> None:
        if self.root and not self.probe.is_lost:
            self.probe.want_span(self.file.id, self.root, first, stop, step)

    def write(self, changes: Sequence[tuple[bytes, bytes | None]]) -> None:
        for key, value in changes if self.root else ():
            self.removed_count += value is None
            self._want_path(key, is_removal=value is None)

    def _want_path(self, key: bytes, *, is_removal: bool) -> None:
        """Note the path to a key, and the siblings with which its pages may be merged."""
        probe, prefix = self.probe, self.file.id
        name, siblings = prefix + self.root, []
        while (page := probe.pages.get(name)) is not None and page.height:
            index = bisect_right(page.keys, key, 1) - 1
            name = prefix + page.values[index]
            siblings.append((name, page.values[max(0, index - 1) : index + 2]))
        if page is None:
            probe.wanted[name] = None
            return
        limits = self.file.store.limits
        for name, numbers in reversed(siblings) if is_removal else ():
            probe.removed[name] += 1
            page = probe.pages[name]
            left_count = len(page) - probe.removed[name]
            if 4 * left_count > limits.cell_count_max or 4 * page.own_bytes * left_count > limits.bytes_max * len(page):
                return
            probe.wanted.update((prefix + number, None) for number in numbers if prefix + number not in probe.pages)

    def insert(self, position: int, values: Sequence[bytes]) -> None:
        del values
        position = min(position, self.count - 1)
        self._want(position, position + 1)

    def replace(self, position: int, value: bytes) -> None:
        self.insert(position, [value])

    def cut(self, first: int, stop: int) -> None:
        if first < stop:
            self._want(first - 1, first + 1)
            self._want(stop - 1, stop + 1)
