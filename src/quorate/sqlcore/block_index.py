"""Finds the blocks of a version through its index; see `layout.py`."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from typing import Final

from quorate.sqlcore.changes import ZEROS
from quorate.sqlcore.layout import FANOUT, NO_TAG, TAG_BYTES, Head, Layout, page_name, tag_at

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
    tag = head.recent.get(number)
    if tag is None:
        tag = root_tag(head, number // FANOUT**2)
        for level in (2, 1):
            if tag == NO_TAG:
                break
            node = page(page_name(level, number // FANOUT**level, tag))
            if node is None:
                return None
            tag = tag_at(node, number // FANOUT ** (level - 1))
    return ZEROS if tag == NO_TAG else page(page_name(0, number, tag))


def root_tag(head: Head, number: int) -> bytes:
    """Return the tag of a page of level 2."""
    return head.roots[number] if number < len(head.roots) else NO_TAG
