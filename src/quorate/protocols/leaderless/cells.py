"""The cells of a node: its copies of keys, and which of them are on disk."""

from collections import deque
from dataclasses import dataclass, field
from typing import Final

from quorate.kernel import hash_key, marks
from quorate.protocols.leaderless.config import LeaderlessConfig
from quorate.protocols.leaderless.outputs import CellChanged
from quorate.protocols.leaderless.records import Stored
from quorate.protocols.leaderless.rules import Rule
from quorate.protocols.leaderless.step import Step
from quorate.protocols.leaderless.tombstones import Tombstones

CELL_FACTOR: Final = 32
"""A cell may hold several values; its maximum size is this multiple of the maximum value size."""


@dataclass
class Cells:
    """The cells of a node.

    Invariants: a changed cell is persisted in the same step, and is unstable until that is durable; a cell only grows,
    until it is purged or its key moves away.
    """

    _config: LeaderlessConfig
    _rule: Rule
    _step: Step
    tombstones: Tombstones
    # Each is valid for the rule. Other parts only read them here.
    by_key: dict[bytes, bytes]
    # Key → ordinal of the Persist with its latest cell, until that is durable.
    unstable: dict[bytes, int] = field(default_factory=dict)
    _unstable_order: deque[tuple[int, bytes]] = field(default_factory=deque)
    # Of all keys and cells.
    size_bytes: int = 0

    def __post_init__(self) -> None:
        """Index the tombstones among the cells on disk."""
        for key, cell in self.by_key.items():
            self.tombstones.track(key, cell)
            self.size_bytes += len(key) + len(cell)

    def get(self, key: bytes) -> bytes:
        """Return the cell of a key; empty if absent."""
        return self.by_key.get(key, b"")

    def accepts(self, key: bytes, cell: bytes) -> bool:
        """Return whether a peer's cell is within the limits; if not, it counts as refused."""
        config = self._config
        if 0 < len(cell) <= CELL_FACTOR * config.value_bytes_max and len(key) <= config.key_bytes_max:
            return True
        self._step.refuse("a cell beyond the limits is refused")
        return False

    def ordinal(self, key: bytes) -> int:
        """Return the ordinal of the Persist that makes a key's cell durable; 0 if it is durable."""
        return self.unstable.get(key, 0)

    def put(self, key: bytes, cell: bytes) -> None:
        """Replace the cell of a key, unless it is the same; an empty cell removes it."""
        before = self.get(key)
        if cell == before:
            return
        if cell:
            self.by_key[key] = cell
        else:
            del self.by_key[key]
        self.size_bytes += len(cell) - len(before) + len(key) * (bool(cell) - bool(before))
        ordinal = self._step.persist(Stored(key, cell))
        self.unstable[key] = ordinal
        self._unstable_order.append((ordinal, key))
        self.tombstones.track(key, cell)
        # Eager: anti-entropy and watchers follow the memory, and lose their state in a crash too.
        self._step.deliver(CellChanged(key, before, cell), eager=True)

    def merge(self, key: bytes, cell: bytes) -> None:
        """Merge a peer's cell into this node's copy; the node is an owner of the key, or will be.

        Raises:
            Malformed: it is not a valid cell of the rule.
        """
        mine = self.get(key)
        merged = self._rule.merge(mine, cell)
        if not mine and self.tombstones.is_outdated(key, merged):
            # Other replicas will purge it too. If it were stored again, it would go back and forth while clocks differ.
            marks.hit("leaderless: a tombstone that was purged here is not taken again")
            return
        self.put(key, merged)

    def purge(self) -> None:
        """Remove the tombstones that are due."""
        for key in self.tombstones.take_due():
            self.put(key, b"")

    def on_persisted(self, count: int) -> None:
        """Handle that all Persists up to `count` are durable."""
        order, unstable = self._unstable_order, self.unstable
        while order and order[0][0] <= count:
            ordinal, key = order.popleft()
            if unstable.get(key) == ordinal:
                del unstable[key]


def digest_of(cell: bytes) -> int:
    """Return the digest of a cell, by which replicas compare their copies; 0 if it is empty."""
    return hash_key(cell) if cell else 0
