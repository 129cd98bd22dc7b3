"""Check transactions on registers: the source of each read is certain, and the version order is inferred.

Every value is written to a key once. Three facts are certain: the source of each read (WR); the initial value comes
first; and a transaction that read a version and wrote the key replaced that version or a later one. Then two rules are
applied until nothing new follows, which Elle does not do. If T2 wrote x and must come before T3, which read x from T1,
then T2's version is older than T1's. If T1, whose x was read by T3, must come before T2, which wrote x, then T3 comes
before T2. The rules hold for any serial order, so each serializable level is saturated over its own edges.
Weaker levels are checked on the certain edges.

Source: Kingsbury & Alvaro 2020 (rw-register); the rules as in Biswas & Enea 2019, "On the complexity of checking
transactional consistency", section on saturation.
"""

from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import Final

from quorate.check.collector import collector_paused
from quorate.check.graphs import acyclic_order
from quorate.check.history import Operation, show
from quorate.check.txn.anomalies import Inference, Isolation, judge
from quorate.check.txn.graph import ANTI, RW, WR, WW, Graph
from quorate.check.txn.key_orders import KeyOrder, add_key_orders
from quorate.check.txn.levels import graph_of_level, names_above, strongest_of
from quorate.check.txn.transactions import Transaction, parse

# Saturation costs n² / 64 bit operations. Beyond this many transactions, only certain edges are used.
SATURATION_MAX: Final = 20_000


@collector_paused()
def check_rw_register(history: Iterable[Operation], *, saturate: bool = True) -> Isolation:
    """Return the isolation levels that a history of read-write transactions refutes.

    Args:
        history: transactions of `["r", key, value]` and `["w", key, value]`; null is the initial value.
        saturate: apply the rules until nothing new follows. If false, use only certain edges, in linear time.

    Complexity: O(rounds × edges × n / 64) bit operations with saturation.
    """
    return infer_registers(parse(history, "rw-register"), saturate=saturate)[0]


def infer_registers(
    transactions: Sequence[Transaction], *, saturate: bool = True, keys: KeyOrder | None = None
) -> tuple[Isolation, Callable[[str], Graph]]:
    """Return the refuted levels, and a function from any other level to its dependency graph."""
    inferring = _Inferring(transactions)
    inference = inferring.run()
    if keys is not None:
        add_key_orders(inference, transactions, inferring.writers, keys)
    result = judge(inference, transactions)
    known: dict[str, Graph] = {}
    refuted: dict[str, Isolation] = {}
    for levels in _SATURATED if saturate and len(transactions) <= SATURATION_MAX else ():
        for level in levels:
            if level in result.refuted or any(level in names_above(weaker) for weaker in refuted):
                continue
            known[level], is_possible = inferring.saturated(level)
            if is_possible:
                # A serial order also satisfies snapshot isolation.
                break
            refuted[level] = judge(Inference(known[level], inference.anomalies), transactions)
    return _merged(result, refuted), lambda name: known.get(name) or graph_of_level(inference.graph, name)


# Levels that are saturated: for each order, a serializable level and a snapshot level.
_SATURATED: Final = (
    ("serializable", "snapshot-isolation"),
    ("strong-session-serializable", "strong-session-snapshot-isolation"),
    ("strict-serializable", "strong-snapshot-isolation"),
)


def _merged(plain: Isolation, saturated: dict[str, Isolation]) -> Isolation:
    """Add the levels that only saturation refutes, and all levels that imply them."""
    anomalies, counts = dict(plain.anomalies), plain.counts
    for isolation in saturated.values():
        counts = {**isolation.counts, **counts}
        for name, rows in isolation.anomalies.items():
            anomalies.setdefault(name, rows)
    gone = dict.fromkeys(plain.refuted)
    for level in saturated:
        gone |= dict.fromkeys(names_above(level))
    if "serializable" in saturated:
        # Without predicates, repeatable read forbids the same cycles.
        gone["repeatable-read"] = None
    held = tuple(level for level in plain.not_refuted if level not in gone)
    return Isolation(
        anomalies=anomalies,
        counts=counts,
        refuted=tuple(gone),
        not_refuted=held,
        strongest=strongest_of(held),
        transaction_count=plain.transaction_count,
    )


class _Inferring:
    def __init__(self, transactions: Sequence[Transaction]) -> None:
        self.transactions = transactions
        self.result = Inference(Graph(len(transactions)), {})
        # (key, value) → writer; and values that their own writer replaced → True.
        self.writers: dict[tuple[Hashable, Hashable], int] = {}
        self.is_inner: dict[tuple[Hashable, Hashable], bool] = {}
        # Key → writers that committed or were read. Reads: (reader, key, source or None for the initial value).
        self.writers_of: dict[Hashable, list[int]] = {}
        self.reads: list[tuple[int, Hashable, int | None]] = []

    def run(self) -> Inference:
        for transaction in self.transactions:
            self._note_writes(transaction)
        seen: dict[int, None] = {}
        for transaction in self.transactions:
            if transaction.is_committed:
                self._note_reads(transaction, seen)
        for transaction in self.transactions:
            if transaction.is_committed or transaction.number in seen:
                for key in dict.fromkeys(key for f, key, _ in transaction.steps if f == "w"):
                    self.writers_of.setdefault(key, []).append(transaction.number)
        self._add_certain_edges()
        graph = self.result.graph
        graph.add_process_order(self.transactions)
        graph.add_realtime_order(self.transactions)
        return self.result

    def _note_writes(self, transaction: Transaction) -> None:
        last: dict[Hashable, Hashable] = {}
        for f, key, value in transaction.steps:
            if f != "w":
                continue
            if (key, value) in self.writers or value is None:
                sentence = f"{show(value)} was written to {show(key)} twice, or is the initial value"
                self.result.note("duplicate-elements", sentence, transaction)
            self.writers[key, value] = transaction.number
            if key in last:
                self.is_inner[key, last[key]] = True
            last[key] = value

    def _note_reads(self, transaction: Transaction, seen: dict[int, None]) -> None:
        known: dict[Hashable, Hashable] = {}
        for f, key, value in transaction.steps:
            if f == "w":
                known[key] = value
                continue
            if key in known:
                if known[key] != value:
                    sentence = f"it should have read {show(known[key])} of {show(key)}, by its own earlier steps"
                    self.result.note("internal", sentence, transaction)
                continue
            known[key] = value
            self._keep_read(transaction, key, value, seen)

    def _keep_read(self, reader: Transaction, key: Hashable, value: Hashable, seen: dict[int, None]) -> None:
        note, number = self.result.note, reader.number
        if value is None:
            self.reads.append((number, key, None))
            return
        writer = self.writers.get((key, value))
        if writer is None:
            note("garbage-read", f"T{number} read {show(value)} of {show(key)}, which was never written", reader)
        elif writer == number:
            note("future-read", f"it read {show(value)} of {show(key)} before writing it", reader)
        elif self.transactions[writer].outcome == "fail":
            sentence = f"T{number} read {show(value)} of {show(key)}, which T{writer} wrote and then aborted"
            note("g1a", sentence, self.transactions[writer], reader)
        else:
            if (key, value) in self.is_inner:
                sentence = f"T{number} read {show(value)} of {show(key)}, a write in the middle of T{writer}"
                note("g1b", sentence, self.transactions[writer], reader)
            seen[writer] = None
            self.reads.append((number, key, writer))

    def _add_certain_edges(self) -> None:
        graph = self.result.graph
        writes = {(number, key): None for key, numbers in self.writers_of.items() for number in numbers}
        first: dict[tuple[Hashable, int | None], int] = {}
        for reader, key, source in self.reads:
            if source is None:
                # The initial value precedes all others.
                for writer in self.writers_of.get(key, ()):
                    graph.add(reader, writer, RW)
            else:
                graph.add(source, reader, WR)
            if (reader, key) not in writes:
                continue
            if source is not None:
                graph.add(source, reader, WW)
            other = first.setdefault((key, source), reader)
            if other != reader:
                what = "the initial value" if source is None else f"T{source}'s write"
                sentence = f"T{other} and T{reader} both read {what} of {show(key)} and replaced it"
                self.result.note("lost-update", sentence, self.transactions[other], self.transactions[reader])
        self._find_cyclic_versions(writes)
        for reader, key, read in self.reads:
            # The transaction that replaced the version comes after its readers.
            if read is not None and (key, read) in first:
                graph.add(reader, first[key, read], RW)

    def _find_cyclic_versions(self, writes: dict[tuple[int, Hashable], None]) -> None:
        """Record versions that replaced each other in a cycle. Each writer had read the version that it replaced."""
        before = {(reader, key): source for reader, key, source in self.reads if (reader, key) in writes}
        is_done: dict[tuple[int, Hashable], None] = {}
        for first in before:
            path: dict[tuple[int, Hashable], None] = {}
            at: tuple[int, Hashable] | None = first
            while at is not None and at in before and at not in is_done and at not in path:
                path[at] = None
                source = before[at]
                at = None if source is None else (source, at[1])
            if at is not None and at in path:
                numbers = sorted(number for number, _ in list(path)[list(path).index(at) :])
                words = " and ".join(f"T{number}" for number in numbers)
                sentence = f"{words} replaced each other's writes of {show(at[1])} in a cycle"
                self.result.note("cyclic-versions", sentence, *(self.transactions[number] for number in numbers))
            is_done.update(path)

    def saturated(self, level: str) -> tuple[Graph, bool]:
        """Return the saturated graph of a level, and whether the level is possible: False if there is a cycle."""
        graph = graph_of_level(self.result.graph, level)
        is_snapshot = "snapshot" in level
        # Kinds of an existing edge that make a new one redundant.
        enough = ~ANTI if is_snapshot else -1
        while True:
            after = _descendants(graph.moments() if is_snapshot else graph.edges)
            if after is None:
                return graph, False
            starts = after[::2] if is_snapshot else after
            commits = after[1::2] if is_snapshot else after
            # The bits of the start and commit of transaction t are scale × t and scale × t + commit.
            scale, commit = (2, 1) if is_snapshot else (1, 0)
            edges, is_new = graph.edges, False
            for reader, key, source in self.reads:
                if source is None:
                    continue
                for writer in self.writers_of.get(key, ()):
                    if writer in {source, reader}:
                        continue
                    if commits[writer] >> scale * reader & 1 and not edges[writer].get(source, 0) & enough:
                        graph.add(writer, source, WW)
                        is_new = True
                    if starts[source] >> (scale * writer + commit) & 1 and writer not in edges[reader]:
                        graph.add(reader, writer, RW)
                        is_new = True
            if is_snapshot:
                is_new |= self._order_writers(graph, starts)
            if not is_new:
                return graph, True

    def _order_writers(self, graph: Graph, starts: list[int]) -> bool:
        """Order two writers of a key, which must not overlap, if one starts before the other commits."""
        is_new = False
        for writers in self.writers_of.values():
            for one in writers:
                for other in writers:
                    if (
                        one != other
                        and starts[one] >> (2 * other + 1) & 1
                        and not graph.edges[one].get(other, 0) & ~ANTI
                    ):
                        graph.add(one, other, WW)
                        is_new = True
        return is_new


def _descendants(rows: Sequence[Iterable[int]]) -> list[int] | None:
    """Return for each node the bits of its descendants, or None if there is a cycle."""
    order = acyclic_order(rows)
    if order is None:
        return None
    after = [0] * len(rows)
    for node in reversed(order):
        bits = 0
        for target in rows[node]:
            bits |= after[target] | 1 << target
        after[node] = bits
    return after
