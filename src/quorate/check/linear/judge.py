"""Check the linearizability of a whole history: split it by key, use exact fast paths, and search the rest in turns."""

from collections.abc import Callable, Generator, Hashable, Iterable, Mapping, Sequence
from typing import Final

import msgspec

from quorate.check.finding import BUDGET_DEFAULT, Finding
from quorate.check.history import NEVER, Operation, show, thaw
from quorate.check.linear.layers import judge_append_register, judge_set
from quorate.check.linear.problem import Outcome, Problem
from quorate.check.linear.queues import judge_fifo_queue
from quorate.check.linear.race import race, run_search
from quorate.check.linear.registers import judge_register
from quorate.check.linear.shrink import shrink
from quorate.check.models import Model, model_named

# Search steps for each partition in the first round. Every round doubles them.
_ROUND_STEPS = 4_000
# Exact methods for some models. Each returns None if it does not apply to the history.
_FAST: Final[Mapping[str, Callable[[Sequence[Operation], Hashable], list[Operation] | None]]] = {
    "register": judge_register,
    "cas-register": judge_register,
    "kv": judge_register,
    "append-register": judge_append_register,
    "set": judge_set,
    "fifo-queue": judge_fifo_queue,
}
_STATES_SHOWN_MAX = 5
# Up to this size, a partition is searched again to find the states before the blamed result.
_WHOLE_COUNT_MAX = 5_000


def check(
    history: Iterable[Operation],
    model: Model | str = "kv",
    *,
    budget: int = BUDGET_DEFAULT,
    explain: bool = True,
) -> Finding:
    """Check whether a history is linearizable: each operation takes effect at one moment between call and completion.

    Independent objects (keys) are checked separately, in turns, smallest first. The check ends at the first one that is
    not linearizable. The verdict is exact; it is `unknown` only if the budget runs out.

    Args:
        history: the operations of the clients.
        model: a model, or the name of one.
        budget: search steps for all partitions together. A step takes a few microseconds.
        explain: find a small witness and the operation to blame. Without it, a refutation costs no more than a
            confirmation.

    Raises:
        BadHistory: the model does not support an operation.
        ModelError: a step of the model raised.

    Complexity: O(n log n) for registers with distinct values; else exponential in the concurrency at worst.
    Source: Herlihy & Wing 1990 (the property, and why keys can be checked separately); see each engine for its own.

    Example:
        >>> write = Operation(process=1, f="write", value=1, call=0, done=1)
        >>> read = Operation(process=2, f="read", result=None, call=2, done=3)
        >>> check([write, read], "register").verdict
        'invalid'
    """
    chosen = model_named(model) if isinstance(model, str) else model
    operations = tuple(history)
    groups: dict[Hashable, list[Operation]] = {}
    for operation in operations:
        groups.setdefault(chosen.partition(operation), []).append(operation)
    partitions = sorted(groups.items(), key=lambda item: len(item[1]))
    spent, failed, is_done = _take_turns(chosen, partitions, budget)
    if failed is not None and explain:
        return _invalid(chosen, failed, groups, spent)
    finding = Finding(
        verdict="valid" if is_done else "unknown",
        model=chosen.name,
        explanation=f"{len(operations)} operations on {len(partitions)} objects have an order that explains them",
        budget_spent=spent,
        operation_count=len(operations),
        partition_count=len(partitions),
    )
    if failed is not None:
        key, group, _ = failed
        sentence = f"no order of the {len(group)} operations{_of_key(thaw(key))} explains their results"
        return msgspec.structs.replace(finding, verdict="invalid", explanation=sentence, key=thaw(key))
    if not is_done:
        sentence = f"the budget of {budget} steps was too small to find an order or to rule one out"
        return msgspec.structs.replace(finding, explanation=sentence)
    return finding


_Failed = tuple[Hashable, Sequence[Operation], Sequence[Operation]]


def _take_turns(
    model: Model, partitions: list[tuple[Hashable, list[Operation]]], budget: int
) -> tuple[int, _Failed | None, bool]:
    """Return the steps spent, the first partition that failed with its witness, and whether all partitions finished."""
    spent = 0
    turn = _ROUND_STEPS
    waiting = [(key, group, _judge_partition(model, group)) for key, group in partitions]
    while waiting:
        unfinished = []
        for key, group, search in waiting:
            used = 0
            try:
                while used < turn:
                    if spent > budget:
                        return spent, None, False
                    step_count = next(search)
                    used += step_count
                    spent += step_count
            except StopIteration as stop:
                witness: list[Operation] = stop.value
                if witness:
                    return spent, (key, group, witness), False
                continue
            unfinished.append((key, group, search))
        waiting = unfinished
        turn *= 2
    return spent, None, True


def _judge_partition(model: Model, operations: list[Operation]) -> Generator[int, None, list[Operation]]:
    """Return operations that violate the model, including the one to blame, or an empty list."""
    fast = _FAST.get(model.name)
    if fast is not None:
        # The fast method handles only reads and writes, which use only the value in the state of a key.
        initial = model.initial[0] if model.name == "kv" and isinstance(model.initial, tuple) else model.initial
        witness = fast(operations, initial)
        if witness is not None:
            # This spends no steps, so a history with more operations than the budget is still decided.
            yield 0
            return witness
    problem = Problem(model, operations, is_verdict_enough=True)
    outcome: Outcome = yield from race(problem)
    return [] if outcome.is_valid else operations


def _invalid(model: Model, failed: _Failed, groups: Mapping[Hashable, Sequence[Operation]], spent: int) -> Finding:
    """Find the first result in the whole history that no order explains, and a small witness."""
    # The search that failed took `spent` steps; repeating it costs about as much.
    step_count_max = 4 * spent + 100_000
    key, group, witness = failed
    first = _first_answer(model, group, witness, step_count_max)
    for other, operations in groups.items():
        # Another object may have failed earlier.
        early = _until(operations, first.done - 1)
        witness = [] if operations is group else _contradiction(model, early, step_count_max)
        if witness:
            key, group = other, operations
            first = _first_answer(model, early, witness, step_count_max)
    prefix = _until(group, first.done)
    states: tuple[str, ...] = ()
    if len(prefix) <= _WHOLE_COUNT_MAX:
        outcome, again = run_search(race(problem := Problem(model, prefix)), step_count_max)
        spent += again
        states = () if outcome is None else problem.describe(outcome.states)
    small = shrink(model, _contradiction(model, prefix, step_count_max) or prefix, first)
    is_alone = not states
    if is_alone:
        outcome, _ = run_search(race(problem := Problem(model, small)), 100_000)
        states = () if outcome is None else problem.describe(outcome.states)
    return Finding(
        verdict="invalid",
        model=model.name,
        explanation=_explain(model, key, first, states, len(small), is_alone=is_alone),
        key=thaw(key),
        witness=tuple(small),
        blame=first,
        states=states,
        budget_spent=spent,
        operation_count=sum(map(len, groups.values())),
        partition_count=len(groups),
    )


def _until(operations: Iterable[Operation], place: int) -> list[Operation]:
    """Return the operations called up to a place in the history. Those that completed later are still open.

    One that failed later is left out: it had no effect, and as an open one it could explain a wrong result.
    """
    return [
        o if o.done <= place else msgspec.structs.replace(o, done=NEVER, outcome="info", result=None)
        for o in operations
        if o.done <= place or (o.call <= place and o.outcome != "fail")
    ]


def _contradiction(model: Model, operations: list[Operation], step_count_max: int) -> Sequence[Operation]:
    """Return operations that violate the model; empty if none were found in time."""
    return run_search(_judge_partition(model, operations), step_count_max)[0] or ()


def _first_answer(
    model: Model, group: Sequence[Operation], witness: Sequence[Operation], step_count_max: int
) -> Operation:
    """Return the operation whose completion ends the shortest prefix without a linearization.

    Neither the group nor its witness has a linearization. Complexity: O(log n) checks.
    """
    answers = sorted((o for o in group if o.outcome == "ok"), key=lambda o: o.done)
    places = {o.done: place for place, o in enumerate(answers)}
    low, high = 0, max(places[o.done] for o in witness if o.outcome == "ok")
    # An operation outside the witness may explain it while it is open: a dequeue may still take any element.
    if run_search(_judge_partition(model, _until(group, answers[high].done)), step_count_max)[0] == []:
        low, high = high, len(answers) - 1
    # The engines know the results of running operations, so they may stop slightly too early. Usually they are exact.
    outcome, _ = run_search(race(problem := Problem(model, witness)), step_count_max)
    likely = high if outcome is None or outcome.blame is None else places[problem.operations[outcome.blame].done]
    probes = [likely - 1, likely]
    while low < high:
        middle = probes.pop() if probes and low <= probes[-1] < high else (low + high) // 2
        if _contradiction(model, _until(group, answers[middle].done), step_count_max):
            high = middle
        else:
            low = middle + 1
    return answers[low]


def _explain(
    model: Model, key: Hashable, blame: Operation, states: tuple[str, ...], count: int, *, is_alone: bool
) -> str:
    place = _of_key(key)
    asked = f"{blame.f}" + ("" if blame.value is None else f" {show(blame.value)}")
    done_ms = "" if blame.complete_ns is None else f" at {blame.complete_ns / 1e6:.3f} ms"
    sentence = (
        f"No order of these {count} operations{place} explains that {asked} of process {blame.process}"
        f" (called at {blame.invoke_ns / 1e6:.3f} ms) answered {show(blame.result)}{done_ms}."
    )
    sentences = [sentence]
    if states:
        shown = " or ".join(states[:_STATES_SHOWN_MAX])
        more = f" or {len(states) - _STATES_SHOWN_MAX} others" if len(states) > _STATES_SHOWN_MAX else ""
        when = "After these operations alone" if is_alone else "Just before that result"
        sentences.append(f"{when} the {model.name} could only be: {shown}{more}.")
    return " ".join(sentences)


def _of_key(key: Hashable) -> str:
    return "" if key is None else f" of key {show(key)}"
