"""The pages of one run of commands in ranges: a snapshot, and the rows that the commands have changed."""

from hashlib import blake2b

from quorate.base.common.keys import GARBAGE, PAGE
from quorate.base.datatypes import rows
from quorate.base.datatypes.pages.head import Head
from quorate.base.datatypes.pages.page import Page, PageFile
from quorate.base.datatypes.snapshot import Snapshot
from quorate.node.store.state.machine import KeyValueStore
from quorate.node.store.state.page_space import PageSpace
from quorate.protocols.transactions import RESERVED


def _garbage_row(name: bytes) -> bytes:
    return GARBAGE + name[len(PAGE) :]


class RangePages(PageSpace):
    """Replaces the page space of a store. `table` has only changed rows; reading others may raise MissingRowError."""

    def __init__(self, store: KeyValueStore, snapshot: Snapshot, prefix: bytes, salt: bytes) -> None:
        """`prefix` is that of the keyspace. `salt` is random, and decides the ids of new collections."""
        super().__init__(store)
        self._snapshot = snapshot
        self._key_prefix = prefix
        self._last_id = salt

    @property
    def has_patches(self) -> bool:
        """Never, because clients read the pages of ranges too."""
        return False

    def read(self, name: bytes) -> Page:
        """Return a page that the caller does not change."""
        return super().read(name) if name in self.table else self._snapshot.page(name)

    def change(self, name: bytes) -> Page:
        """Return a page that the caller changes in place."""
        if name not in self.table:
            self._write(name, self._snapshot.page(name).copy())
        return super().change(name)

    def drop_later(self, name: bytes) -> None:
        """Leave an inner page and all pages below it to the leader of their range."""
        self._write(_garbage_row(name), b"")

    def new_file(self) -> PageFile:
        """Return an empty file with a random id."""
        self._last_id = blake2b(self._last_id, digest_size=rows.ID_BYTES).digest()
        file = PageFile(PAGE + self._last_id)
        file.bind(self.for_heads)
        return file

    def own(self, db: int, key: bytes, head: Head) -> None:
        """Record that a collection is now stored under a key."""
        del db  # there is only one
        self._snapshot.require_owner(head.file.id)
        self._write(head.file.id, key[len(self._key_prefix) :])
        if _garbage_row(head.file.id) in self.table:
            self._write(_garbage_row(head.file.id), None)

    def release(self, head: Head) -> None:
        """Record that a collection was removed from its key."""
        self._write(_garbage_row(head.file.id), b"")

    def writes(self) -> dict[bytes, bytes | None]:
        """Return the changed rows. A garbage row that was taken back was never stored."""
        return {
            RESERVED + name: rows.encode(entry)
            for name, entry in self.table.items()
            if entry is not None or name.startswith(PAGE)
        }
