"""Finds out whether reads depend on entries that are in this node's log but not applied yet, as CRAQ needs."""

from collections.abc import Hashable, Sequence
from typing import Any, Final

from quorate.kernel import Malformed
from quorate.node.replication.applying import stamp_of
from quorate.node.replication.requests import STAMP, StateMachine, Vocabulary
from quorate.protocols.ordering import Entry, Replicator

_PENDING_COUNT_MAX: Final = 64
"""With more entries to apply, all keys count as dirty."""


class DirtyKeys:
    """The keys of a machine's pending entries. An entry is decoded once, and only if a read meets it."""

    def __init__(self, machine: Replicator, state: StateMachine, vocabulary: Vocabulary) -> None:
        self._machine = machine
        self._state = state
        self._vocabulary = vocabulary
        # (Index, epoch) → keys; None: any key.
        self._written: dict[tuple[int, int], set[Hashable] | None] = {}

    def are_clean(self, reads: Sequence[Any]) -> bool:
        """Return whether no pending entry can change the replies to these reads. Complexity: O(reads * entries)."""
        held = self._machine.held_entries()
        count = held[-1].index - self._state.applied_index if held else 0
        if not 0 < count <= _PENDING_COUNT_MAX:
            return count <= 0
        known, self._written = self._written, {}
        expiry_ms = self._state.next_expiry_ms()
        for entry in held[-count:]:
            if stamp_of(entry):
                name = (entry.index, entry.epoch)
                self._written[name] = known[name] if name in known else self._written_by(entry)
                if expiry_ms is not None and expiry_ms <= STAMP.unpack_from(entry.payload)[0]:
                    return False  # its time stamp expires keys that it does not name
        read = self._keys(reads)
        return read is not None and all(keys is not None and read.isdisjoint(keys) for keys in self._written.values())

    def _written_by(self, entry: Entry) -> set[Hashable] | None:
        try:
            return self._keys(self._vocabulary.decode(memoryview(entry.payload)[STAMP.size :]))
        except Malformed:
            return None

    def _keys(self, commands: Sequence[Any]) -> set[Hashable] | None:
        found: set[Hashable] = set()
        for keys in map(self._vocabulary.keys, commands):
            if not keys:
                return None
            found.update(keys)
        return found
