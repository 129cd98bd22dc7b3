"""A store with the classes of its parts, for code that needs more of them than commands do."""

from abc import abstractmethod
from typing import TYPE_CHECKING, Any, Final

from quorate.node.store.moves import Moves
from quorate.node.store.state.core import StoreCore
from quorate.node.store.state.eviction import Eviction
from quorate.node.store.state.expiry_index import Expiries
from quorate.node.store.state.page_space import PageSpace
from quorate.node.store.state.slices import Slices
from quorate.node.store.state.space import Space

if TYPE_CHECKING:
    from quorate.node.storage import Base

TIDY_KEY_COUNT: Final = 20_000


class StoreParts(StoreCore[Space]):
    """The base class of `KeyValueStore`, which creates the parts."""

    slices: Slices
    expiries: Expiries
    pages: PageSpace
    eviction: Eviction
    moves: Moves

    def discard(self, *tables: dict[bytes, Any]) -> None:
        """Free tables of a sibling; large ones later, in the steps of `tidy`."""
        for table in tables:
            if len(table) > TIDY_KEY_COUNT:
                self.waste.append(table)
            else:
                table.clear()

    @abstractmethod
    def sibling(self, base: "Base") -> "StoreParts":
        """Return a store with the same limits on another base."""
