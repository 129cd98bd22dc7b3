"""Check a history against all consistency models at once, strongest first."""

from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from quorate.check.finding import Finding
from quorate.check.history import Operation
from quorate.check.linear import check
from quorate.check.txn import LEVEL_NAMES, IsolationKind, judge_levels
from quorate.check.weak import CAUSAL_MODELS, GUARANTEES, check_causal, check_pram, check_sequential, check_sessions

# Search steps for each model. All models together finish within seconds.
BUDGET_ALL: Final = 200_000

# Model → those that it implies directly.
IMPLIED: Final[Mapping[str, tuple[str, ...]]] = {
    "linearizable": ("sequential",),
    "sequential": ("causal-memory", "causal-convergence"),
    "causal-memory": ("causal", "pram"),
    "causal-convergence": ("causal", "sessions"),
    "causal": (),
    "pram": (),
    "sessions": ("session-pram", "writes-follow-reads"),
    "session-pram": ("read-your-writes", "monotonic-reads", "monotonic-writes"),
}

# Guarantees that are checked together: the version order inferred for one helps to refute the others.
_TOGETHER: Final[Mapping[str, tuple[str, ...]]] = {
    "session-pram": IMPLIED["session-pram"],
    "sessions": GUARANTEES,
}


def refutes(history: Iterable[Operation], *, budget: int = BUDGET_ALL) -> dict[str, Finding]:
    """Return a finding for each consistency model that applies to the history.

    Reads and writes are checked against the models of single operations, transactions against isolation levels.
    `invalid` means refuted. `valid` means not refuted by this history, which proves nothing about the system. `unknown`
    means that the budget was spent. Cheap models are checked first. A model stronger than a refuted one is refuted
    without a search, and a model weaker than one that holds is not searched either.

    Args:
        history: operations named read, write, get, put, or all named txn (the first one may be init, for predicates).
        budget: search steps for each model.

    Complexity: that of the most expensive checker, bounded by the budget.
    """
    operations = tuple(history)
    if operations and all(operation.f in {"txn", "init"} for operation in operations):
        return _judge_transactions(operations, budget)
    found: dict[str, Finding] = {name: check_sessions(operations, [name]) for name in GUARANTEES}
    for model, guarantees in _TOGETHER.items():
        found[model] = _above(found, model) or msgspec.structs.replace(
            check_sessions(operations, guarantees), model=model
        )
    for model in CAUSAL_MODELS[:2]:
        found[model] = check_causal(operations, model, budget=budget)
    if not any(finding.verdict == "invalid" for finding in found.values()):
        # It is checked key by key, which is cheaper than the models it implies. If it holds, they hold too.
        found["linearizable"] = check(operations, "kv", budget=budget)
    if "linearizable" in found and found["linearizable"].verdict == "valid":
        for name in ("sequential", "causal-memory", "pram"):
            found[name] = _below(found["linearizable"], "linearizable", name)
    else:
        found["pram"] = check_pram(operations, budget=budget)
        found["causal-memory"] = _above(found, "causal-memory") or check_causal(
            operations, "causal-memory", budget=budget
        )
        found["sequential"] = _above(found, "sequential") or check_sequential(operations, budget=budget)
        known = found.get("linearizable")
        if known is None or known.verdict == "unknown":
            found["linearizable"] = _above(found, "linearizable") or known or check(operations, "kv", budget=budget)
    for model in reversed(list(IMPLIED)):
        if found[model].verdict != "invalid":
            found[model] = _above(found, model) or found[model]
    _spread_down(found)
    order = [*IMPLIED, *GUARANTEES]
    return {name: found[name] for name in order}


def _above(found: Mapping[str, Finding], model: str) -> Finding | None:
    """Return the refutation that follows from a refuted weaker model, or None."""
    for weaker in IMPLIED[model]:
        if weaker in found and found[weaker].verdict == "invalid":
            sentence = f"{weaker}, which it implies, is refuted: {found[weaker].explanation}"
            return msgspec.structs.replace(found[weaker], model=model, explanation=sentence, budget_spent=0)
    return None


def _spread_down(found: dict[str, Finding]) -> None:
    """Mark undecided models as valid if a stronger one holds."""
    for stronger, weaker_names in IMPLIED.items():
        for weaker in weaker_names:
            if found[stronger].verdict == "valid" and found[weaker].verdict == "unknown":
                found[weaker] = _below(found[stronger], stronger, weaker)


def _below(finding: Finding, stronger: str, weaker: str) -> Finding:
    """Return the finding of a model that follows from a stronger one that holds."""
    return msgspec.structs.replace(
        finding, model=weaker, explanation=f"{stronger} holds and implies it", budget_spent=0
    )


def _judge_transactions(operations: tuple[Operation, ...], budget: int) -> dict[str, Finding]:
    steps = [step[0] for o in operations if isinstance(o.value, list | tuple) for step in o.value if step]
    has_predicates = any(f in steps for f in ("rp", "insert", "delete"))
    kind: IsolationKind = (
        "list-append" if "append" in steps else "closed-predicate" if has_predicates else "rw-register"
    )
    return judge_levels(operations, kind, LEVEL_NAMES[::-1], budget=budget)[1]
