"""Counts the bytes of each bucket and user in this node's copies of a keyspace in ranges, or of a leaderless one.

A meter reads the stored keys once, in steps, and follows the writes from then on. Deleted keys and old versions do not
count. `keyspace_usage.py` adds up the meters of all nodes.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from quorate.kernel import NodeId
from quorate.node.server.database_usage import stated_bytes
from quorate.node.server.leaderless.part import LeaderlessReplica
from quorate.node.server.ranges.part import RangesPart
from quorate.node.store import access, prefix_end, range_calls
from quorate.protocols.transactions import RESERVED, RangeMachine, Span

Tenants = Callable[[bytes], Sequence[str]]
"""Returns the buckets and users for which a key counts."""
Holding = tuple[tuple[NodeId, ...], Counter[str]]
"""The nodes that have copies of some keys, and the bytes of these keys by tenant."""

_BYTES_PER_COST: Final = 8 << 10


class _RangeCount:
    """One copy of a range, in one epoch. `sizes` has exactly the keys before the first unread span."""

    def __init__(self, machine: RangeMachine, spans: Iterable[Span], tenants: Tenants) -> None:
        state = machine.state
        self.sizes = Counter[str]()
        self.unread = [(max(a, state.start), min(b, state.end)) for a, b in spans if a < state.end and state.start < b]
        self._machine, self._bounds, self._tenants = machine, (state.epoch, state.start, state.end), tenants
        machine.versions.on_put = self._on_put

    def is_of(self, machine: RangeMachine) -> bool:
        state = machine.state
        return machine is self._machine and self._bounds == (state.epoch, state.start, state.end)

    def _on_put(self, key: bytes, old: bytes | None, new: bytes | None) -> None:
        if key < (self.unread[0][0] if self.unread else RESERVED):
            self._add(key, old, new)

    def _add(self, key: bytes, old: bytes | None, new: bytes | None) -> None:
        for tenant in self._tenants(key):
            self.sizes[tenant] += _row_bytes(key, new) - _row_bytes(key, old)

    def step(self, budget: int) -> int:
        versions = self._machine.versions
        while self.unread and budget > 0:
            start, end = self.unread.pop(0)
            first, last = versions.extents(start, end)[1]
            for name, data in versions.table.scan(first, last):
                key = name[len(first) - len(start) :]
                if budget <= 0:
                    self.unread.insert(0, (key, end))
                    break
                self._add(key, None, data[8:])
                budget -= 1 + len(data) // _BYTES_PER_COST
            budget -= 1
        return budget


def _row_bytes(key: bytes, stored: bytes | None) -> int:
    if not stored:
        return 0
    if range_calls.rows.is_paged(stored):  # its pages are in other ranges
        return access.counted_bytes(key, range_calls.rows.decode(stored))
    return access.KEY_BYTES + len(key) + len(stored) + stated_bytes(key, stored[1:])


class RangesMeter:
    """The meter of a keyspace in ranges. Only keys with one of the prefixes can have tenants."""

    def __init__(self, part: RangesPart, prefixes: Iterable[bytes], tenants: Tenants) -> None:
        self.part, self._tenants = part, tenants
        self._counts: dict[int, _RangeCount] = {}
        self._spans: list[Span] = []
        for prefix in sorted(prefixes):
            if not self._spans or self._spans[-1][1] <= prefix:
                self._spans.append((prefix, min(prefix_end(prefix) or RESERVED, RESERVED)))

    def step(self, budget: int) -> int:
        """Read about this many keys. Return the rest of the budget, which is positive only if all are counted."""
        old, self._counts = self._counts, {}
        for number, replica in self.part.replicas.items():
            count = old.get(number)
            if count is None or not count.is_of(replica.machine):  # after a split, a merge or a snapshot
                count = _RangeCount(replica.machine, self._spans, self._tenants)
            self._counts[number], budget = count, count.step(budget)
        return budget

    def holdings(self) -> Iterator[Holding]:
        """Yield the result of a step that has just ended."""
        for number, count in self._counts.items():
            yield self.part.replicas[number].copy.applied.configuration.voters, count.sizes

    def close(self) -> None:
        """Stop following the writes."""
        for replica in self.part.replicas.values():
            replica.machine.versions.on_put = None


class CellsMeter:
    """The meter of a leaderless or multi-leader keyspace, with the methods of `RangesMeter`."""

    def __init__(self, part: LeaderlessReplica, tenants: Tenants) -> None:
        self.part, self._tenants = part, tenants
        self._phase = -1
        self._unread: list[bytes] = []
        self._key_bytes: dict[bytes, int] = {}
        self._sizes = defaultdict[tuple[NodeId, ...], Counter[str]](Counter)

    def _count(self, key: bytes) -> None:
        if self.part.machine is not None and (tenants := self._tenants(key)):
            state, old_bytes = self.part.machine.leaderless, self._key_bytes.pop(key, 0)
            if (cell := state.cells.get(key)) and self.part.rule.deleted_at_ms(cell) is None:
                self._key_bytes[key] = access.KEY_BYTES + len(key) + len(cell)
            sizes = self._sizes[tuple(sorted(state.owners.route(key).old_nodes))]
            for tenant in tenants:
                sizes[tenant] += self._key_bytes.get(key, 0) - old_bytes

    def step(self, budget: int) -> int:
        """Read some keys."""
        if self.part.machine is not None and (state := self.part.machine.leaderless).owners.phase != self._phase:
            self._phase, self._unread, self._key_bytes = state.owners.phase, list(state.cells), {}
            self._sizes.clear()
            self.part.on_stored = self._count
        while self._unread and budget > 0:
            self._count(self._unread.pop())
            budget -= 1
        return budget

    def holdings(self) -> Iterator[Holding]:
        """Yield the result of a step that has just ended."""
        yield from self._sizes.items()

    def close(self) -> None:
        """Stop following the writes."""
        self.part.on_stored = None
