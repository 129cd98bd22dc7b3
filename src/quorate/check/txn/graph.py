"""A graph of transactions. An edge means "must come before", and its bits are the reasons."""

from collections import deque
from collections.abc import Sequence
from typing import Final

from quorate.check.graphs import components
from quorate.check.txn.transactions import Transaction

WW: Final = 1
"""The second transaction overwrote a write of the first."""
WR: Final = 2
"""The second transaction read a write of the first."""
RW: Final = 4
"""The second transaction overwrote a version that the first read (anti-dependency)."""
PROCESS: Final = 8
"""The second transaction is a later one of the same process."""
REALTIME: Final = 16
"""The second transaction was called after the first had completed."""

WRP: Final = 32
"""A predicate read of the second transaction depends on a write of the first that changed the matches."""
RWP: Final = 64
"""The second transaction changed the matches of a predicate read of the first."""
ANTI: Final = RW | RWP

NAMES: Final = {WW: "ww", WR: "wr", RW: "rw", PROCESS: "process", REALTIME: "realtime", WRP: "wrp", RWP: "rwp"}


# Transactions whose reachability is computed at once. This bounds the memory of `_closes`.
_PORTION: Final = 4_096


class Graph:
    """Edges between numbered transactions."""

    def __init__(self, size: int) -> None:
        self.size = size
        self.edges: list[dict[int, int]] = [{} for _ in range(size)]
        # (source, target, kind) → explanation of an edge, if inference gives one.
        self.reasons: dict[tuple[int, int, int], str] = {}

    def add(self, source: int, target: int, kind: int) -> None:
        """Add a reason for one transaction to come before another."""
        if source != target:
            row = self.edges[source]
            row[target] = row.get(target, 0) | kind

    def add_process_order(self, transactions: Sequence[Transaction]) -> None:
        """Add the order of each process. A transaction of unknown outcome precedes nothing. Complexity: O(n)."""
        last: dict[int, int] = {}
        for transaction in transactions:
            if transaction.outcome == "fail":
                continue
            if transaction.process in last:
                self.add(last[transaction.process], transaction.number, PROCESS)
            if transaction.outcome == "ok":
                last[transaction.process] = transaction.number

    def add_realtime_order(self, transactions: Sequence[Transaction]) -> None:
        """Add the real-time order, without the edges that others imply.

        Complexity: O(n × concurrency).
        Source: Kingsbury & Alvaro 2020 (Elle), section on real-time edges.
        """
        events: list[tuple[int, bool, int]] = []
        for transaction in transactions:
            if transaction.outcome != "fail":
                events.append((transaction.call, False, transaction.number))
                if transaction.outcome == "ok":
                    events.append((transaction.done, True, transaction.number))
        events.sort()
        # Completed transactions that no other completed one follows.
        newest: dict[int, None] = {}
        before: dict[int, tuple[int, ...]] = {}
        edges = self.edges
        for _, is_done, number in events:
            if not is_done:
                earlier = before[number] = tuple(newest)
                for other in earlier:
                    row = edges[other]
                    row[number] = row.get(number, 0) | REALTIME
            else:
                for other in before[number]:
                    newest.pop(other, None)
                newest[number] = None

    def knots(self, kinds: int, within: Sequence[int] | None = None) -> list[list[int]]:
        """Return the strongly connected components of more than one transaction, over edges of some kinds.

        Complexity: O(edges).
        """
        within = range(self.size) if within is None else within
        free = dict.fromkeys(self._free(kinds, within))
        nodes = dict.fromkeys(node for node in within if node not in free)
        return [part for part in components(nodes, lambda node: self._targets(node, kinds, nodes)) if len(part) > 1]

    def _targets(self, node: int, kinds: int, nodes: dict[int, None]) -> list[int]:
        return [target for target, bits in self.edges[node].items() if bits & kinds and target in nodes]

    def _free(self, kinds: int, within: Sequence[int]) -> list[int]:
        """Return the transactions that are neither on a cycle nor behind one, in topological order."""
        is_all = len(within) == self.size
        inside = dict.fromkeys(within)
        incoming = [0] * self.size
        for node in within:
            for target, bits in self.edges[node].items():
                if bits & kinds and (is_all or target in inside):
                    incoming[target] += 1
        work = [node for node in within if not incoming[node]]
        for node in work:
            for target, bits in self.edges[node].items():
                if bits & kinds and (is_all or target in inside):
                    incoming[target] -= 1
                    if not incoming[target]:
                        work.append(target)
        return work

    def path(self, source: int, target: int, kinds: int, within: dict[int, None]) -> list[int] | None:
        """Return the shortest path over edges of some kinds, both ends included. Complexity: O(edges within)."""
        came: dict[int, int] = {source: source}
        work = deque([source])
        while work:
            node = work.popleft()
            if node == target:
                path = [node]
                while path[-1] != source:
                    path.append(came[path[-1]])
                return path[::-1]
            for after, bits in self.edges[node].items():
                if bits & kinds and after in within and after not in came:
                    came[after] = node
                    work.append(after)
        return None

    def hopping_knots(self, base: int, before_anti: int, within: Sequence[int]) -> list[list[int]]:
        """Return the knots of base edges, some kinds of which may each be followed by one anti-dependency.

        Snapshot isolation forbids them if all base kinds may be followed, prefix consistency if all but WW may.

        Complexity: O(edges of the knot), over two copies of each transaction.
        Source: Cerone & Gotsman 2018, "Analysing snapshot isolation", theorem on dependency graphs.
        """
        inside = dict.fromkeys(within)
        # Node 2t is transaction t. Node 2t + 1 is t reached over an edge that an anti-dependency may follow.
        doubled: dict[int, list[int]] = {}
        for node in within:
            here: list[int] = []
            hop: list[int] = [2 * node]
            for target, bits in self.edges[node].items():
                if target in inside:
                    if bits & before_anti:
                        here.append(2 * target + 1)
                    elif bits & base:
                        here.append(2 * target)
                    if bits & ANTI:
                        hop.append(2 * target)
            doubled[2 * node], doubled[2 * node + 1] = here, hop
        parts = components(doubled, doubled.__getitem__)
        return [list(dict.fromkeys(node // 2 for node in part)) for part in parts if len(part) > 1]

    def moments(self) -> list[list[int]]:
        """Return the successors of each start (2t) and each commit (2t + 1) of a transaction t, under snapshots.

        Complexity: O(edges).
        """
        rows: list[list[int]] = []
        for node, row in enumerate(self.edges):
            rows.append([2 * node + 1, *(2 * target + 1 for target, bits in row.items() if bits & ANTI)])
            rows.append([2 * target for target, bits in row.items() if bits & ~ANTI])
        return rows

    def closes_with_one_anti(self, base: int, within: Sequence[int]) -> bool:
        """Return whether an anti-dependency closes a cycle with base edges, which have no cycle by themselves.

        Complexity: O(edges × n / 64) bit operations, in batches of bounded memory.
        """
        inside = dict.fromkeys(within)
        sources = [node for node in within if any(b & ANTI and t in inside for t, b in self.edges[node].items())]
        return self._closes(sources, ANTI, base, within)

    def closes_through_one(self, kinds: int, readers: dict[int, None], within: Sequence[int]) -> bool:
        """Return whether a cycle contains exactly one of `readers`. The other transactions have no cycle by themselves.

        Complexity: O(edges × n / 64) bit operations, in batches of bounded memory.
        """
        others = [node for node in within if node not in readers]
        return self._closes([node for node in within if node in readers], kinds, kinds, others)

    def _closes(self, starts: Sequence[int], first: int, rest: int, through: Sequence[int]) -> bool:
        """Return whether an edge of the `first` kinds, and then some of the `rest`, lead from a start back to it."""
        order = self._free(rest, through)
        assert len(order) == len(through), "base edges have no cycle"
        for offset in range(0, len(starts), _PORTION):
            bit = {node: 1 << place for place, node in enumerate(starts[offset : offset + _PORTION])}
            # Node → bits of the starts that it reaches.
            reach = dict(bit)
            for node in reversed(order):
                bits = bit.get(node, 0)
                for target, kinds in self.edges[node].items():
                    if kinds & rest and target in reach:
                        bits |= reach[target]
                reach[node] = bits
            for node, own in bit.items():
                if any(kinds & first and reach.get(target, 0) & own for target, kinds in self.edges[node].items()):
                    return True
        return False
