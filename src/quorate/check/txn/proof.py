"""Check isolation levels: each is refuted by inference, proved by an order that explains every read, or unknown.

A level that inference does not refute may still not hold. So a level is `valid` only if an order of the transactions,
or of their starts and commits, was found and replayed, for this level or one that implies it. Read uncommitted and read
committed are exceptions: any version order that agrees with the certain facts satisfies them.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import msgspec

from quorate.check.collector import collector_paused
from quorate.check.finding import BUDGET_DEFAULT, Finding
from quorate.check.history import Operation
from quorate.check.txn.anomalies import Isolation, finding_of
from quorate.check.txn.exact import ExactLevel, check_exactly
from quorate.check.txn.exact_snapshots import EXACT_SNAPSHOT_LEVELS
from quorate.check.txn.key_orders import KeyOrder
from quorate.check.txn.levels import names_above, strongest_of
from quorate.check.txn.list_append import infer_lists
from quorate.check.txn.predicates import check_closed_predicate
from quorate.check.txn.rw_register import infer_registers
from quorate.check.txn.schedule import find_schedule
from quorate.check.txn.stated import find_order_fault, find_snapshot_fault
from quorate.check.txn.transactions import IsolationKind, Kind, parse
from quorate.check.txn.weak import WEAK_LEVELS, check_weak

_SERIAL: Final = ("strict-serializable", "strong-session-serializable", "serializable")
_SNAPSHOTS: Final = EXACT_SNAPSHOT_LEVELS[::-1]
_EXACT: Final[tuple[ExactLevel, ...]] = ("strict-serializable", "serializable", *_SNAPSHOTS)


def judge_levels(
    history: Iterable[Operation],
    kind: IsolationKind,
    levels: Sequence[str],
    *,
    budget: int = BUDGET_DEFAULT,
    keys: KeyOrder | None = None,
    search_all: bool = False,
) -> tuple[Isolation, dict[str, Finding]]:
    """Return the isolation of a history, and a finding for each of the given levels.

    Both count a level as refuted if inference or a search has refuted it, or a level that it implies.

    Args:
        history: transactions, as for `check_list_append`, `check_rw_register` or `check_closed_predicate`.
        kind: the type of their steps.
        levels: names from `LEVEL_NAMES`.
        budget: steps of each exact search, the last resort for small histories. A step counts once per transaction.
        keys: what the system is known to guarantee for each register by itself; it orders more versions.
        search_all: also search the levels that were not given, so that the isolation does not depend on `levels`.

    Complexity: that of the inference and of `find_schedule`, then exponential within the budget.
    """
    operations = tuple(history)
    with collector_paused():
        prover = _Prover(operations, kind, budget, keys)
        findings = {level: prover.judge(level) for level in levels}
        if search_all:
            for level in (*_EXACT, "causal"):
                prover.judge(level)
        refutations = prover.refutations()
    held = tuple(level for level in prover.isolation.not_refuted if level not in refutations)
    isolation = msgspec.structs.replace(
        prover.isolation,
        refuted=(*prover.isolation.refuted, *refutations),
        not_refuted=held,
        strongest=strongest_of(held),
    )
    return isolation, {level: refutations.get(level, finding) for level, finding in findings.items()}


class _Prover:
    def __init__(
        self, operations: Sequence[Operation], kind: IsolationKind, budget: int, keys: KeyOrder | None
    ) -> None:
        self.operations = operations
        self.kind = kind
        self.budget = budget
        # Results so far, by level.
        self.has_schedule: dict[str, bool] = {}
        self.searched: dict[str, Finding] = {}
        if kind == "closed-predicate":
            self.isolation = check_closed_predicate(operations)
            return
        self.transactions = parse(operations, kind)
        if kind == "rw-register":
            self.isolation, self.graph_of = infer_registers(self.transactions, keys=keys)
            return
        self.isolation, self.graph_of, numbers = infer_lists(self.transactions)
        # Without a cycle, this order has all committed transactions. It usually saves the search for a schedule.
        order = [self.transactions[number] for number in numbers]
        if not self.isolation.refuted and find_order_fault(order, kind, _SERIAL[0]) is None:
            self.has_schedule[_SERIAL[0]] = True

    def judge(self, name: str) -> Finding:
        if name in self.isolation.refuted:
            return finding_of(self.isolation, name)
        if self.kind != "closed-predicate" and name.endswith(("read-uncommitted", "read-committed")):
            return self._valid(name, "no anomaly that refutes it occurs")
        for stronger, is_proved in self._attempts([a for a in names_above(name) if a not in self.isolation.refuted]):
            if is_proved:
                return self._valid(name, f"an order that is {stronger} explains all reads")
        return finding_of(self.isolation, name)

    def refutations(self) -> dict[str, Finding]:
        """Return a finding for each level that only a search has refuted, directly or through a weaker level."""
        searched = {name: finding for name, finding in self.searched.items() if finding.verdict == "invalid"}
        found = dict(searched)
        for weaker, finding in searched.items():
            sentence = f"{weaker}, which it implies, is refuted: {finding.explanation}"
            for name in names_above(weaker):
                found.setdefault(
                    name, msgspec.structs.replace(finding, model=name, explanation=sentence, budget_spent=0)
                )
        return {name: found[name] for name in self.isolation.not_refuted if name in found}

    def _valid(self, name: str, words: str) -> Finding:
        return Finding(verdict="valid", model=name, explanation=words, operation_count=len(self.operations))

    def _attempts(self, levels: Sequence[str]) -> Iterator[tuple[str, bool]]:
        """Try to prove each of some levels, cheapest methods first. Yield the level and whether it is proved."""
        if self.kind != "closed-predicate":
            for level in (*_SERIAL, *_SNAPSHOTS):
                if level in levels:
                    yield level, self._has_schedule(level, self.kind)
        if self.kind == "rw-register":
            for weak in WEAK_LEVELS:
                if weak in levels:
                    finding = self.searched.get(weak) or check_weak(self.operations, weak)
                    if weak == "causal":
                        # The other checks also require process order, which the levels of the same names do not.
                        self.searched[weak] = finding
                    yield weak, finding.is_valid
        for exact in _EXACT:
            if exact in levels:
                yield exact, self._search(exact)

    def _has_schedule(self, level: str, kind: Kind) -> bool:
        """Return whether a schedule was found. It is replayed, so that the verdict does not depend on the search."""
        if level not in self.has_schedule:
            is_snapshot = level in _SNAPSHOTS
            found = find_schedule(self.graph_of(level), self.transactions, kind, has_snapshots=is_snapshot)
            places = found or {}
            order = [self.transactions[number] for number in sorted(places, key=places.__getitem__)]
            stamps = {self.transactions[number].call: place for number, place in places.items()}
            if is_snapshot:
                fault = find_snapshot_fault(order, stamps, kind, level)
            else:
                fault = find_order_fault(order, kind, level)
            self.has_schedule[level] = found is not None and fault is None
        return self.has_schedule[level]

    def _search(self, level: ExactLevel) -> bool:
        if level not in self.searched:
            # A step takes time in proportion to the number of transactions.
            budget = self.budget // max(1, len(self.operations))
            if self.kind == "closed-predicate" or len(self.operations) <= budget:
                self.searched[level] = check_exactly(self.operations, self.kind, level, budget=budget)
            else:
                self.searched[level] = finding_of(self.isolation, level)
        return self.searched[level].is_valid
