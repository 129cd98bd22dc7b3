"""Finds the blocks of a version through its index; see `layout.py`."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from typing import Final

from quorate.sqlbase.core.changes import ZEROS
from quorate.sqlbase.core.layout import FANOUT, NO_TAG, TAG_BYTES, Head, Layout, page_name, tag_at

EMPTY_NODE: Final = bytes(FANOUT * TAG_BYTES)


class BlockIndex(ABC):
    """The stored pages of one database. A client fetches them, and a node reads its own state."""

    layout: Layout

    @abstractmethod
    def wall_ms(self) -> int:
        """Return the time for records."""

    @abstractmethod
    def cached(self, head: Head, number: int) -> bytes | None:
        """Return a block; None if that needs a request."""

    @abstractmethod
    async def load(self, level: int, tags: dict[int, bytes]) -> dict[int, bytes]:
        """Return pages of one level by their number. Raise HistoryCollected."""

    async def tags(self, head: Head, level: int, numbers: Iterable[int]) -> dict[int, bytes]:
        """Return the tags of some pages of one level."""
        if level == 2:
            return {number: root_tag(head, number) for number in numbers}
        recent = head.recent if level == 0 else {}
        numbers = list(numbers)
        parents = dict.fromkeys(number // FANOUT for number in numbers if number not in recent)
        nodes = await self.load(level + 1, await self.tags(head, level + 1, parents)) if parents else {}
        return {number: recent.get(number) or tag_at(nodes[number // FANOUT], number) for number in numbers}


def find_block(head: Head, number: int, page: Callable[[bytes], bytes | None]) -> bytes | None:
    """Return a block; None if `page` does not have it, or a page of the index above it."""
    tag = find_tag(head, 0, number, page)
    return None if tag is None else ZEROS if tag == NO_TAG else page(page_name(0, number, tag))


def find_tag(head: Head, level: int, number: int, page: Callable[[bytes], bytes | None]) -> bytes | None:
    """Return the tag of a page of level 0 or 1; None if `page` does not have a page of the index above it."""
    if not level and number in head.recent:
        return head.recent[number]
    parent = number // FANOUT
    tag = root_tag(head, parent) if level else find_tag(head, 1, parent, page)
    if tag is None or tag == NO_TAG:
        return tag
    node = page(page_name(level + 1, parent, tag))
    return None if node is None else tag_at(node, number)


def root_tag(head: Head, number: int) -> bytes:
    """Return the tag of a page of level 2."""
    return head.roots[number] if number < len(head.roots) else NO_TAG
