"""Snapshot: the pages of some collections as of a commit time, as far as they have been fetched.

Clients can write heads and pages, because they restore backups. So each page is checked against the row that refers to
it: the pages form a tree with exact counts, and belong to the key. No command can loop or reach the data of other keys.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Final, NamedTuple, TypeAlias

from quorate.base.common.range_messages import RESERVED, STRING, Row
from quorate.base.common.reply import NeedsLogError, printable
from quorate.base.datatypes import rows
from quorate.base.datatypes.pages.head import Head
from quorate.base.datatypes.pages.page import CELL_BYTES, NUMBER_BYTES, Page
from quorate.kernel.errors import Refused, TooLarge

Read: TypeAlias = Callable[[list[bytes]], Awaitable[list[Row]]]
"""Reads sorted keys at the time of the snapshot."""

_READ_ROW_COUNT: Final = 256
_BYTES_MAX: Final = 256 << 20
_SIBLING_BYTES_MAX: Final = 32 << 20


class MissingRowError(NeedsLogError):
    """A command needs a row that is not fetched yet. Like its base class, it passes through the store."""

    def __init__(self, name: bytes) -> None:
        super().__init__()
        self.name = name


class _Place(NamedTuple):
    """Where a page is in its tree. A root has no parent."""

    element_count: int
    parent: Page | None = None
    position: int = 0


class Snapshot:
    """See the module. Its pages are never changed."""

    def __init__(self, heads: Mapping[bytes, Head]) -> None:
        """Begin with the heads, by key."""
        self.pages: dict[bytes, Page] = {}
        # The keys and heads that claim each id, and the ids whose owner row has confirmed that.
        self._claims: dict[bytes, list[tuple[bytes, Head]]] = {}
        self._confirmed: set[bytes] = set()
        self._places: dict[bytes, _Place] = {}
        self._size_bytes = self._sibling_bytes = 0
        for key, head in heads.items():
            self._claims.setdefault(head.file.id, []).append((key, head))

    def page(self, name: bytes) -> Page:
        """Return a page. Raise MissingRowError."""
        page = self.pages.get(name)
        if page is None:
            raise MissingRowError(name)
        return page

    def require_owner(self, file_id: bytes) -> None:
        """Raise MissingRowError if a stored collection is not yet known to belong to its key."""
        if file_id in self._claims and file_id not in self._confirmed:
            raise MissingRowError(file_id)

    def is_stored(self, name: bytes) -> bool:
        """Return whether a row belongs to a collection of the snapshot, and not to one that a command has made."""
        return name[: 1 + rows.ID_BYTES] in self._claims

    def around(self, name: bytes) -> list[bytes]:
        """Return a missing row, and as many siblings after it as are fetched before it, in both directions."""
        place, found = self._places.get(name), [name]
        if place is not None and place.parent is not None:
            names = [name[:-NUMBER_BYTES] + number for number in place.parent.values]
            before, after = names[: place.position][::-1], names[place.position + 1 :]
            for behind, ahead in ((before, after), (after, before)):
                found += ahead[: next((at for at, one in enumerate(behind) if one not in self.pages), len(behind))]
        return [one for one in found if one not in self.pages]

    def siblings(self, names: Iterable[bytes]) -> set[bytes]:
        """Return the missing siblings of pages. All calls together return a limited number of bytes."""
        found: set[bytes] = set()
        for name in names:
            parent = self._places[name].parent if name in self._places else None
            if parent is not None and name not in found and self._sibling_bytes < _SIBLING_BYTES_MAX:
                found.update(name[:-NUMBER_BYTES] + number for number in parent.values)
                self._sibling_bytes += parent.size_bytes + CELL_BYTES * parent.count if parent.height == 1 else 0
        return {name for name in found if name not in self.pages}

    async def fetch(self, names: Iterable[bytes], read: Read) -> None:
        """Add owner rows, roots, or children of fetched pages.

        Raises:
            Refused: the rows do not fit together.
            TooLarge: too many bytes were fetched.
        """
        wanted = set(names)
        wanted |= {name[: 1 + rows.ID_BYTES] for name in wanted} - self._confirmed
        keys = sorted(RESERVED + name for name in wanted)  # an owner is before its pages
        for start in range(0, len(keys), _READ_ROW_COUNT):
            for key, _time, stored in await read_in_parts(keys[start : start + _READ_ROW_COUNT], read):
                (self._add_owner if len(key) == rows.OWNER_BYTES else self._add_page)(key[len(RESERVED) :], stored)
                self._size_bytes += len(stored or b"")
            if self._size_bytes > _BYTES_MAX:
                raise TooLarge(f"a request may read {_BYTES_MAX:,} bytes of large collections; split it")

    def _add_owner(self, file_id: bytes, stored: bytes | None) -> None:
        (key, head), *others = self._claims[file_id]
        if others or stored != STRING + key:
            raise self._damage(file_id, "its pages are missing or belong to another key")
        self._confirmed.add(file_id)
        for tree in head.trees():
            if tree.root:
                self._expect(head, tree.root, _Place(tree.count))

    def _add_page(self, name: bytes, stored: bytes | None) -> None:
        file_id, place = name[:-NUMBER_BYTES], self._places[name]
        if stored is None:
            raise self._damage(file_id, "a page is missing")
        page = rows.decode_page(stored)
        if page.count != place.element_count or (place.parent is not None and page.height != place.parent.height - 1):
            raise self._damage(file_id, "a page does not match its parent")
        head = self._claims[file_id][0][1]
        for position, count in enumerate(page.counts):
            self._expect(head, page.values[position], _Place(count, page, position))
        self.pages[name] = page

    def _expect(self, head: Head, number: bytes, place: _Place) -> None:
        is_first = self._places.setdefault(head.file.id + number, place) is place
        if not is_first or int.from_bytes(number) >= head.file.next_number:
            raise self._damage(head.file.id, "its pages are not a tree")

    def _damage(self, file_id: bytes, why: str) -> Refused:
        key = printable(self._claims[file_id][0][0])
        return Refused(f"the collection '{key}' is incomplete, because {why}; finish its restore, or delete it")


async def read_in_parts(keys: list[bytes], read: Read) -> list[Row]:
    """Read sorted keys, with several requests if their values are large."""
    try:
        return await read(keys)
    except TooLarge:
        if len(keys) == 1:
            raise
    middle = len(keys) // 2
    return await read_in_parts(keys[:middle], read) + await read_in_parts(keys[middle:], read)
