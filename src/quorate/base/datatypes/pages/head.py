"""The head of a paged collection: what is stored under its key."""

from collections.abc import Callable
from typing import ClassVar, Self

import msgspec

from quorate.base.datatypes.pages.page import PageFile, PageStore
from quorate.base.datatypes.pages.tree import Tree

_encode = msgspec.msgpack.Encoder().encode


class Head(msgspec.Struct, array_like=True, dict=True, eq=False):
    """The roots of a collection's trees.

    A subclass has the methods of the whole value that it replaces, so a command does not know which of the two it has.
    It has none for undoing a change: the pages and the head are restored instead.
    """

    is_paged: ClassVar[bool] = True

    file: PageFile

    def __len__(self) -> int:
        raise NotImplementedError

    def trees(self) -> list[Tree]:
        """Return all trees."""
        raise NotImplementedError

    @property
    def size_bytes(self) -> int:
        """The total length of the strings in the collection."""
        raise NotImplementedError

    def bind(self, store: PageStore) -> Self:
        """Set where the pages are."""
        self.file.bind(store)
        for tree in self.trees():
            tree.bind(self.file)
        return self

    def restorer(self) -> Callable[[], None]:
        """Return a function that restores the current state of the head."""
        data, store = _encode(self), self.file.store

        def restore() -> None:
            old = msgspec.msgpack.decode(data, type=type(self))
            for name in self.__struct_fields__:
                setattr(self, name, getattr(old, name))
            self.bind(store)

        return restore

    def copy_to(self, file: PageFile) -> Self:
        """Return a copy that has its pages in an empty file."""
        copy = msgspec.msgpack.decode(_encode(self), type=type(self))
        copy.file, file.next_number = file, self.file.next_number
        for tree in self.trees():
            for number in tree.numbers():
                file.store.create(file.id + number, file.store.read(self.file.id + number).copy())
        return copy.bind(file.store)
