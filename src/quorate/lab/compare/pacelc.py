"""PACELC letters, derived from measurements. The rules are printed with the letters.

If there is a Partition, does a design keep Availability or Consistency; Else, does it prefer Latency or Consistency?

Source      Abadi 2012, "Consistency tradeoffs in modern distributed database system design". The paper, like later
            tables of systems, asserts the letters; here they are measured.
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from quorate.lab.compare.results import RunResult

AVAILABLE_SHARE: Final = 0.99

RULES: Final = (
    f"PA: each side served {AVAILABLE_SHARE:.0%} of reads and writes in the last third of every zone partition.",
    "PC: a side was refused service, and no run with a fault (one-way links included) refutes linearizability.",
    "PC with EL: a side was refused service, and no partition refutes sequential consistency or a weaker model.",
    "P-: a side was refused service, and no rule for PC applies: neither A nor C was kept.",
    "EC: no run without a partition (none, slow-link) refutes linearizability.",
    "EL: a run without a partition refutes linearizability: reads did not wait for the newest value.",
    "A letter in brackets: these runs kept both properties; longer runs may show which one the design gives up.",
)


class Letters(msgspec.Struct, frozen=True, kw_only=True):
    """The letters of a design, and the measurements behind them."""

    # PA, PC, P- or P(A); empty if no run had a partition.
    under_partition: str
    # EL or EC; empty if every run had a partition.
    otherwise: str
    # One sentence per reason.
    reasons: tuple[str, ...]

    @property
    def text(self) -> str:
        """The letters in the usual notation, for example PA/EL."""
        return "/".join([part for part in (self.under_partition, self.otherwise) if part]) or "?"


def derive(runs: Sequence[RunResult]) -> Letters:
    """Derive the letters of one design from its runs."""
    partition, why = _under_partition(runs)
    otherwise, why_else = _otherwise(runs)
    return Letters(under_partition=partition, otherwise=otherwise, reasons=(*why, *why_else))


def _under_partition(runs: Sequence[RunResult]) -> tuple[str, list[str]]:
    cut = [run for run in runs if run.plan.fault.is_between_zones]
    if not cut:
        return "", []
    worst = min(
        [
            (service.late_share, word, run.plan.scenario, side.name)
            for run in cut
            for side in run.sides
            for word, service in (("reads", side.reads), ("writes", side.writes))
            if service.late_asked
        ],
        default=(1.0, "reads", "none", "all"),
    )
    share, word, scenario, side = worst
    least = f"lowest availability under partition: {share:.0%} of {word} ({scenario}, {side})"
    harmed = [run for run in runs if run.plan.scenario not in {"none", "slow-link"}]
    refuted = _refuted(harmed)
    is_available = share >= AVAILABLE_SHARE
    # Abadi on PNUTS: PC means that a partition does not reduce consistency below the level of normal operation.
    is_ordered = all(run.judgement.weakest in {"", "linearizable"} for run in harmed if run.plan.fault.cuts)
    if refuted is not None and not is_available and is_ordered and _otherwise(runs)[0] == "EL":
        return "PC", [least, "reads are stale as without a partition, but no partition refutes sequential consistency"]
    if refuted is not None:
        seen = f"linearizability is refuted under {refuted.plan.scenario} (weakest: {refuted.judgement.weakest})"
        return ("PA" if is_available else "P-"), [least, seen]
    return ("P(A)" if is_available else "PC"), [
        least,
        f"linearizability is not refuted in {_runs(harmed)} with faults",
    ]


def _otherwise(runs: Sequence[RunResult]) -> tuple[str, list[str]]:
    calm = [run for run in runs if run.plan.scenario in {"none", "slow-link"}]
    if not calm:
        return "", []
    refuted = _refuted(calm)
    if refuted is not None:
        share = refuted.staleness.share
        return "EL", [f"without partition ({refuted.plan.scenario}) {share:.1%} of reads were stale"]
    return "EC", [f"linearizability is not refuted in {_runs(calm)} without partition"]


def _runs(runs: Sequence[RunResult]) -> str:
    return f"{len(runs)} run{'s' if len(runs) != 1 else ''}"


def _refuted(runs: Sequence[RunResult]) -> RunResult | None:
    return next((run for run in runs if run.judgement.verdicts["linearizable"] == "invalid"), None)
