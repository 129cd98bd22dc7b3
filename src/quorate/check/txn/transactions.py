"""Parse the transactions of a history into numbered transactions with steps and outcomes."""

from collections.abc import Hashable, Iterable
from typing import Final, Literal

import msgspec

from quorate.check.history import BadHistory, Operation, Outcome, freeze, show

# (function, key, value): "r" with the value read (None: unknown, or the initial value of a register), "append", "w".
Step = tuple[str, Hashable, Hashable]
Kind = Literal["list-append", "rw-register"]
IsolationKind = Kind | Literal["closed-predicate"]
_SEQUENCE: Final = (list, tuple)


class Transaction(msgspec.Struct, frozen=True, gc=False):
    """One transaction of a history. Keys and values are frozen."""

    number: int
    process: int
    steps: tuple[Step, ...]
    outcome: Outcome
    call: int
    done: int
    operation: Operation

    @classmethod
    def of(cls, number: int, operation: Operation, steps: tuple[Step, ...]) -> "Transaction":
        """Return the transaction that an operation describes."""
        return cls(number, operation.process, steps, operation.outcome, operation.call, operation.done, operation)

    @property
    def is_committed(self) -> bool:
        """Whether it certainly took effect."""
        return self.outcome == "ok"

    def __str__(self) -> str:
        """Return a description such as `T3 of process 1: read "x" → 2`."""
        words = ", ".join(_say(step, self.outcome) for step in self.steps)
        suffix = {"ok": "", "fail": " (aborted)", "info": " (outcome unknown)"}[self.outcome]
        return f"T{self.number} of process {self.process}: {words}{suffix}"


def _say(step: Step, outcome: Outcome) -> str:
    f, key, value = step
    if f == "r":
        return f"read {show(key)}" + (f" → {show(value)}" if outcome == "ok" else "")
    if f == "rp":
        seen = ", ".join(f"{name}={show(one)}" for name, one in value) if isinstance(value, tuple) else ""
        return f"select {show(key)}" + (f" → {{{seen}}}" if outcome == "ok" else "")
    if f == "delete":
        return f"delete {show(key)}"
    return f"{'write' if f == 'w' else f} {show(value)} to {show(key)}"


def parse(history: Iterable[Operation], kind: Kind) -> list[Transaction]:
    """Return the transactions of a history, in the order of their calls.

    A transaction is an operation `txn` whose value is a list of `["r", key, null]` and `["append", key, v]` (or
    `["w", key, v]`), and whose result is the same list with the values read.

    Raises:
        BadHistory: an operation is not a txn, or a step has another form.

    Complexity: O(size of the history).
    """
    write = "append" if kind == "list-append" else "w"
    found: list[Transaction] = []
    for operation in history:
        if operation.f != "txn":
            raise BadHistory(f"{kind} supports only operations named txn: {operation}")
        raw = operation.result if operation.outcome == "ok" else operation.value
        if operation.outcome == "ok" and raw is None:
            raise BadHistory(f"a transaction that is ok needs a result with the values it read: {operation}")
        if not isinstance(raw, _SEQUENCE):
            raise BadHistory(f"a transaction must be a list of steps: {operation}")
        steps = _parse_steps(raw, write, operation, is_list=kind == "list-append" and operation.outcome == "ok")
        found.append(Transaction.of(len(found), operation, steps))
    return found


def _parse_steps(raw: Iterable[object], write: str, operation: Operation, *, is_list: bool) -> tuple[Step, ...]:
    steps: list[Step] = []
    for step in raw:
        match step:
            case [f, key, value]:
                pass
            case ["r" as f, key]:
                value = None
            case _:
                raise BadHistory(f'a step is ["r" or "{write}", key, value]: {operation}')
        # Integers and strings need no freezing, which saves most calls.
        kind = type(key)
        if kind is not str and kind is not int:
            key = freeze(key)
        if f == write:
            steps.append((f, key, value if type(value) is int else freeze(value)))
        elif f != "r":
            raise BadHistory(f'a step is ["r" or "{write}", key, value]: {operation}')
        elif is_list:
            steps.append((f, key, freeze(value) if type(value) is list else _list_of(value, operation)))
        else:
            steps.append((f, key, value if type(value) is int else freeze(value)))
    return tuple(steps)


def _list_of(value: object, operation: Operation) -> tuple[Hashable, ...]:
    """Return the result of reading a list. Null is the empty list."""
    frozen = () if value is None else freeze(value)
    if type(frozen) is not tuple:
        raise BadHistory(f"the result of reading a list must be a list: {operation}")
    return frozen
