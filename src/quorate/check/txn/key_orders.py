"""The order of versions that follows if each register by itself is known to be sequential or linearizable.

If T1 precedes T2, in its process or in real time, the last version of a key in T1 is not newer than the first in T2.

Source: Elle's options `sequential-keys?` and `linearizable-keys?`.
"""

from collections.abc import Hashable, Mapping, Sequence
from typing import Literal

import msgspec

from quorate.check.graphs import acyclic_order, find_cycle
from quorate.check.history import show
from quorate.check.txn.anomalies import Inference
from quorate.check.txn.graph import RW, WW, Graph
from quorate.check.txn.transactions import Transaction

KeyOrder = Literal["sequential", "linearizable"]


def add_key_orders(
    inference: Inference,
    transactions: Sequence[Transaction],
    writers: Mapping[tuple[Hashable, Hashable], int],
    order: KeyOrder,
) -> None:
    """Add the dependencies that follow, or note versions that are in a cycle. Complexity: O(steps × concurrency)."""
    # Key → committed transaction → the values that it read or wrote.
    touches: dict[Hashable, dict[int, list[Hashable]]] = {}
    readers: dict[tuple[Hashable, Hashable], list[int]] = {}
    for transaction in transactions:
        for f, key, value in transaction.steps if transaction.is_committed else ():
            values = touches.setdefault(key, {}).setdefault(transaction.number, [])
            if f == "r" and not values:
                readers.setdefault((key, value), []).append(transaction.number)
            values.append(value)
    for key, touched in touches.items():
        versions, newer = _versions([transactions[number] for number in touched], list(touched.values()), order)
        if acyclic_order(newer) is None:
            cycle = find_cycle(newer)
            shown = " and ".join(show(versions[place]) for place in cycle)
            numbers = {number for at, place in enumerate(cycle) for number in newer[cycle[at - 1]][place]}
            sentence = f"if keys are {order}, the versions {shown} of {show(key)} are each older than another"
            inference.note("cyclic-versions", sentence, *(transactions[number] for number in sorted(numbers)))
            continue
        for old, row in zip(versions, newer, strict=True):
            for writer in (writers[key, versions[place]] for place in row if (key, versions[place]) in writers):
                inference.graph.add(writers.get((key, old), writer), writer, WW)
                for reader in readers.get((key, old), ()):
                    inference.graph.add(reader, writer, RW)


def _versions(
    transactions: Sequence[Transaction], values: Sequence[Sequence[Hashable]], order: KeyOrder
) -> tuple[list[Hashable], list[dict[int, tuple[int, ...]]]]:
    """Return the versions of one key, and for each the places of newer ones with the transactions that show it."""
    graph = Graph(len(transactions))
    add_order = graph.add_process_order if order == "sequential" else graph.add_realtime_order
    add_order([msgspec.structs.replace(one, number=place) for place, one in enumerate(transactions)])
    places: dict[Hashable, int] = {None: 0}
    ends = [[places.setdefault(value, len(places)) for value in (row[0], row[-1])] for row in values]
    newer: list[dict[int, tuple[int, ...]]] = [{} for _ in places]
    for place, (first, last) in enumerate(ends):
        later = [(last, ends[other][0], other) for other in graph.edges[place]]
        for old, new, other in [(0, first, place), (first, last, place), *later]:
            if old != new:
                newer[old][new] = (transactions[place].number, transactions[other].number)
    return list(places), newer
