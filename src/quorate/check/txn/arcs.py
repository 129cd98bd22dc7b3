"""Dependencies in a compact form, to rule out cycles before building a graph. Most histories have none.

A transaction without predecessors can come first, so it is removed, repeatedly. The remaining transactions contain all
cycles, and only they get a graph with reasons. Real-time order needs no edges here: a call has no real-time predecessor
once all transactions that completed before it are removed, which a walk along the completions detects.

Source: Kahn 1962, "Topological sorting of large networks". The walk instead of real-time edges is our addition: it
costs O(n), and edges cost O(n × concurrency).
"""

from collections.abc import Sequence
from operator import attrgetter
from typing import Final

from quorate.check.history import NEVER
from quorate.check.txn.graph import Graph
from quorate.check.txn.transactions import Transaction

# An arc is target << KIND_BITS | kind, one small integer, because a tuple would need three objects.
KIND_BITS: Final = 3


class Arcs:
    """Dependencies between numbered transactions; `rows[source]` holds arcs, `incoming[target]` counts them.

    Inference updates both fields directly, because this is its inner loop. An arc from a transaction to itself is never
    added.
    """

    def __init__(self, size: int) -> None:
        self.rows: list[list[int]] = [[] for _ in range(size)]
        # One for the real-time order, removed when all earlier completions are removed.
        self.incoming = [1] * size
        # The transactions that `knotted` has removed, in an order that keeps all dependencies.
        self.removed: list[int] = []

    def add(self, source: int, target: int, kind: int) -> None:
        """Add a reason for one transaction to come before another."""
        if source != target:
            self.rows[source].append(target << KIND_BITS | kind)
            self.incoming[target] += 1

    def knotted(self, transactions: Sequence[Transaction]) -> list[int]:
        """Return the transactions that may be on a cycle of any edges; empty if there is no cycle.

        Call it only once, because it consumes the counts.

        Complexity: O(edges + n log n), n transactions.
        """
        alive = [transaction for transaction in transactions if transaction.outcome != "fail"]
        overtaken = _overtaken(alive)
        for source, target in overtaken:
            # These arcs have no kind, because `graph` adds process order again with its own kind.
            self.add(source, target, 0)
        return self._peel(alive)

    def _peel(self, alive: list[Transaction]) -> list[int]:
        rows, incoming = self.rows, self.incoming
        called = sorted(alive, key=attrgetter("call"))
        calls = [transaction.call for transaction in called]
        answered = sorted([t for t in alive if t.outcome == "ok"], key=attrgetter("done"))
        answers = [transaction.number for transaction in answered]
        limits = [transaction.done for transaction in answered]
        # Sentinel: a completion that never comes.
        answers.append(len(rows))
        limits.append(NEVER)
        is_taken = bytearray(len(rows) + 1)
        next_call = next_answer = 0
        call_count = len(called)
        work: list[int] = []
        while True:
            while is_taken[answers[next_answer]]:
                next_answer += 1
            # A call at the same place as a completion overlaps with it.
            limit = limits[next_answer]
            while next_call < call_count and calls[next_call] <= limit:
                number = called[next_call].number
                next_call += 1
                incoming[number] -= 1
                if not incoming[number]:
                    work.append(number)
            if not work:
                return [transaction.number for transaction in alive if not is_taken[transaction.number]]
            while work:
                source = work.pop()
                is_taken[source] = 1
                self.removed.append(source)
                for arc in rows[source]:
                    target = arc >> KIND_BITS
                    incoming[target] -= 1
                    if not incoming[target]:
                        work.append(target)

    def graph(self, transactions: Sequence[Transaction], within: Sequence[int]) -> Graph:
        """Return the graph of some transactions, with the process order and real-time order among them.

        Complexity: O(arcs of these + their number × concurrency).
        """
        graph = Graph(len(transactions))
        inside = dict.fromkeys(within)
        mask = (1 << KIND_BITS) - 1
        for source in within:
            for arc in self.rows[source]:
                if arc & mask and arc >> KIND_BITS in inside:
                    graph.add(source, arc >> KIND_BITS, arc & mask)
        some = [transactions[number] for number in within]
        graph.add_process_order(some)
        graph.add_realtime_order(some)
        return graph


def _overtaken(alive: Sequence[Transaction]) -> list[tuple[int, int]]:
    """Return the pairs in process order that real-time order does not imply, because their calls overlap."""
    last: dict[int, Transaction] = {}
    found: list[tuple[int, int]] = []
    for transaction in alive:
        before = last.get(transaction.process)
        if before is not None and before.done >= transaction.call:
            found.append((before.number, transaction.number))
        if transaction.outcome == "ok":
            last[transaction.process] = transaction
    return found
