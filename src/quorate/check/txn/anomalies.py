"""Anomalies in a history of transactions, and the isolation levels that they refute."""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final, assert_never

import msgspec

from quorate.check.finding import Finding
from quorate.check.txn.cycles import SEVERITY, explain, find_cycles
from quorate.check.txn.graph import ANTI, NAMES, Graph
from quorate.check.txn.levels import LEVELS, SHAPED, Level, implies, level_named, names_above, shows, strongest_of
from quorate.check.txn.shapes import find_shapes
from quorate.check.txn.transactions import Transaction
from quorate.kernel import errors

_READS: Final = ("r", "rp")
# Anomalies to keep for each name.
_KEPT_MAX: Final = 10
# Anomaly → its special cases, as in Elle.
_CASES: Final = {
    "g1": ("g1a", "incompatible-order", "dirty-update", "g1b", "g1c", "g0", "future-read"),
    "g1a": ("incompatible-order", "dirty-update"),
    "g1c": ("g0", "future-read"),
    "g-single": ("g-single-predicate",),
    "g-nonadjacent": ("g-single", "g-single-predicate", "g-nonadjacent-predicate"),
    "g2-item": ("g-single", "g-nonadjacent", "lost-update"),
    "g2": ("g-single", "g-nonadjacent", "lost-update", "g2-item", "g-single-predicate", "g-nonadjacent-predicate"),
}
_NAMES: Final = sorted({"g1", "write-skew", *SEVERITY, *(name for level in LEVELS for name in level.forbids)})


class Anomaly(msgspec.Struct, frozen=True):
    """One anomaly, with the transactions that show it."""

    name: str
    # Why it is an anomaly, in sentences.
    explanation: str
    transactions: tuple[Transaction, ...]
    # Of a cycle: the kind of dependency from each transaction to the next.
    edges: tuple[str, ...] = ()


class Inference(msgspec.Struct):
    """The dependencies and anomalies inferred from a history, before any level is checked."""

    graph: Graph
    # Name → anomalies that are not cycles.
    anomalies: dict[str, list[Anomaly]]
    # All versions that were read, and their order, are certain, so a level that the graph does not refute holds.
    is_complete: bool = False
    counts: Counter[str] = msgspec.field(default_factory=Counter)

    def note(self, name: str, explanation: str, *transactions: Transaction, edges: tuple[str, ...] = ()) -> None:
        """Add an anomaly. Only the first few of each name are kept."""
        self.counts[name] += 1
        known = self.anomalies.setdefault(name, [])
        if len(known) < _KEPT_MAX:
            known.append(Anomaly(name, explanation, transactions, edges))


class Isolation(msgspec.Struct, frozen=True, kw_only=True):
    """The isolation levels that a history refutes. Inference is incomplete, so other levels may not hold either."""

    # Name → anomalies, the most severe cycles first.
    anomalies: Mapping[str, Sequence[Anomaly]]
    # Name → number found. The search for cycles is limited, so there may be more of them.
    counts: Mapping[str, int]
    refuted: tuple[str, ...]
    not_refuted: tuple[str, ...]
    # Levels that are not refuted, without those that another one implies.
    strongest: tuple[str, ...]
    transaction_count: int
    # Levels that are defined by cycles and not refuted do hold.
    is_complete: bool = False


def judge(inference: Inference, transactions: Sequence[Transaction]) -> Isolation:
    """Check all levels on one graph. Verdicts depend only on its knots; cycles are searched only to explain them.

    Complexity: O(edges) when there is no cycle; else as `find_cycles`.
    """
    graph = inference.graph
    knotted = [node for part in graph.knots(LEVELS[-1].kinds) for node in part]
    found = Inference(graph, {})
    if knotted:
        cycles = find_cycles(graph, knotted)
        for cycle in cycles:
            members = tuple(transactions[member] for member in cycle.members)
            found.note(cycle.name, explain(graph, cycle), *members, edges=tuple(NAMES[kind] for kind in cycle.kinds))
        for name, words, members in find_shapes(graph, knotted, cycles, transactions):
            found.note(name, words, *members)
    anomalies = found.anomalies | inference.anomalies
    readers = dict.fromkeys(number for number in knotted if all(f in _READS for f, _, _ in transactions[number].steps))
    direct = [level for level in LEVELS if _is_refuted(level, graph, knotted, anomalies, readers)]
    refuted = {level.name: None for level in LEVELS if any(implies(level, weaker) for weaker in direct)}
    held = tuple(level.name for level in LEVELS if level.name not in refuted)
    return Isolation(
        anomalies=anomalies,
        counts=found.counts + inference.counts,
        refuted=tuple(refuted),
        not_refuted=held,
        strongest=strongest_of(held),
        transaction_count=len(transactions),
        is_complete=inference.is_complete,
    )


def _is_refuted(
    level: Level,
    graph: Graph,
    knotted: list[int],
    anomalies: Mapping[str, Sequence[Anomaly]],
    readers: dict[int, None],
) -> bool:
    if any(name in anomalies for name in level.forbids):
        return True
    if not knotted:
        return False
    base = level.kinds & ~ANTI
    match level.rule:
        case "acyclic":
            return bool(graph.knots(level.kinds, knotted))
        case "snapshot" | "prefix":
            return bool(graph.hopping_knots(base, level.before_anti or base, knotted))
        case "one-anti":
            return bool(graph.knots(base, knotted)) or graph.closes_with_one_anti(level.before_anti or base, knotted)
        case "atomic":
            # The other part of the rule, no fractured reads, is covered by the anomalies.
            return bool(graph.knots(base, knotted))
        case "updates":
            writers = [number for number in knotted if number not in readers]
            return bool(graph.knots(level.kinds, writers)) or graph.closes_through_one(level.kinds, readers, knotted)
        case _:
            assert_never(level.rule)


def finding_of(isolation: Isolation, level: str) -> Finding:
    """Return the finding for one level: `invalid` if refuted, else `valid` if inference is complete, else `unknown`.

    Args:
        isolation: the result for a whole history.
        level: one of `LEVEL_NAMES`.
    """
    count = isolation.transaction_count
    if level not in isolation.refuted:
        above = [name for name in names_above(level) if name in isolation.not_refuted and name not in SHAPED]
        if isolation.is_complete and above:
            words = "no anomaly refutes it, and all versions that were read are certain"
            return Finding(verdict="valid", model=level, explanation=words, operation_count=count)
        words = "no anomaly refutes it, and no order of the transactions was found that proves it"
        return Finding(verdict="unknown", model=level, explanation=words, operation_count=count)
    judged = level_named(level)
    assert judged is not None, "the level is one of LEVEL_NAMES"
    # If only saturation refutes the level, no anomaly matches it, so show the most severe one.
    names = [name for name in isolation.anomalies if shows(name, judged)] or list(isolation.anomalies)
    return _refutation(isolation, level, names[0])


def find_anomalies(isolation: Isolation, names: Sequence[str]) -> Finding:
    """Return `invalid` if one of some anomalies, or a special case of one, was found; else `valid`.

    Raises:
        UsageError: a name is unknown.
    """
    wanted: list[str] = []
    for name in map(str.lower, names):
        if name not in _NAMES:
            raise errors.UsageError(f"unknown anomaly {name!r}; choose from {', '.join(_NAMES)}")
        wanted += [name, *_CASES.get(name, ())]
    model = f"no {' or '.join(names)}"
    if found := [name for name in isolation.anomalies if name in wanted]:
        return _refutation(isolation, model, found[0])
    count = isolation.transaction_count
    return Finding(verdict="valid", model=model, explanation=f"{model} was found", operation_count=count)


def _refutation(isolation: Isolation, model: str, name: str) -> Finding:
    anomaly = isolation.anomalies[name][0]
    return Finding(
        verdict="invalid",
        model=model,
        explanation=f"{name}: {anomaly.explanation}",
        witness=tuple(transaction.operation for transaction in anomaly.transactions),
        names=tuple(f"T{transaction.number}" for transaction in anomaly.transactions),
        edges=anomaly.edges,
        operation_count=isolation.transaction_count,
    )
