"""Check sagas: every run takes all its steps, or a prefix of them and then their undo steps in reverse.

Source: Garcia-Molina and Salem, "Sagas", 1987, section 1.
"""

from collections.abc import Hashable, Sequence
from itertools import groupby

from quorate.check.finding import Finding
from quorate.check.history import BadHistory, Operation, freeze, show
from quorate.check.workloads.answers import few, invalid, unknown, valid, workload


@workload("saga")
def check_saga(operations: list[Operation], *, steps: Sequence[str]) -> Finding:
    """Check the effects of runs: do step, undo step, and end "succeeded", "failed" or "cancelled". The key is the run.

    An effect may be repeated until the next one begins. An effect with the outcome `fail` did not happen; one with
    `info` may have happened. The first step that did not happen may be undone too, because it may have started.

    Complexity: O(n).
    """
    runs: dict[Hashable, list[Operation]] = {}
    for operation in operations:
        if operation.f not in {"do", "undo", "end"}:
            raise BadHistory(f"the functions of a saga are do, undo and end: {operation}")
        if operation.outcome != "fail":
            runs.setdefault(freeze(operation.key), []).append(operation)
    ended = [run for run in runs.values() if any(operation.f == "end" for operation in run)]
    for run in ended:
        if problem := _find_problem(run, list(steps)):
            return invalid(f"run {show(run[0].key)} {problem}.", *run)
    if not runs or len(ended) < len(runs):
        return unknown(f"{len(ended)} of {len(runs)} runs have ended")
    return valid(f"each of {len(runs)} runs took all steps, or undid those that it took in reverse")


def _find_problem(run: list[Operation], steps: list[str]) -> str | None:
    *effects, end = run
    if end.f != "end":
        return "continued after its end"
    seen = [effect for effect, _ in groupby(f"{each.f} {each.value}" for each in effects)]
    certain = {f"{each.f} {each.value}" for each in effects if each.outcome == "ok"}
    do, undo = ([f"{verb} {step}" for step in steps] for verb in ("do", "undo"))
    if end.value == "succeeded":
        allowed, required = [do], do
    else:
        count = sum(effect.startswith("do ") for effect in seen)
        allowed, required = [do[:count] + undo[:last][::-1] for last in (count, count + 1)], undo[:count]
    if seen not in allowed:
        return f"{end.value} after {few(seen)} instead of {few(allowed[0])}"
    missing = [effect for effect in required if effect not in certain]
    return f"{end.value} although {few(missing)} never completed" if missing else None
