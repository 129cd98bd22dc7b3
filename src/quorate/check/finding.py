"""The result of a check: a verdict, the smallest witness found, and an explanation."""

from collections.abc import Callable
from typing import Final, Literal

import msgspec

from quorate.check.history import Operation, Value

Verdict = Literal["valid", "invalid", "unknown"]

# Search steps before a checker gives up. A step takes a few microseconds.
BUDGET_DEFAULT: Final = 5_000_000

WITNESS_LINE_COUNT_MAX: Final = 40


class Finding(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a checker. `unknown` means that the budget was too small; it does not count as a pass."""

    verdict: Verdict
    # The name of the model or checker.
    model: str
    # Why, in sentences.
    explanation: str
    # The key on which the violation was found.
    key: Value = None
    # Operations that violate the model by themselves, in the order of their calls; empty unless invalid.
    witness: tuple[Operation, ...] = ()
    # Of transactions: the name of each operation of the witness, as in the explanation.
    names: tuple[str, ...] = ()
    # Of a cycle: the kind of dependency from each operation of the witness to the next.
    edges: tuple[str, ...] = ()
    # The first operation whose result no order explains.
    blame: Operation | None = None
    # Descriptions of the states that were possible just before that result.
    states: tuple[str, ...] = ()
    # Search steps used.
    budget_spent: int = 0
    operation_count: int = 0
    partition_count: int = 0

    @property
    def is_valid(self) -> bool:
        """Whether this counts as a pass."""
        return self.verdict == "valid"

    def __str__(self) -> str:
        """Return the verdict, the explanation and the witness, one operation per line."""
        return "\n".join([f"{self.verdict}: {self.explanation}", *self.witness_lines(lambda each: f"  {each}")])

    def prefix_of(self, operation: Operation) -> str:
        """Return the name of an operation of the witness, followed by a space; empty if it has no name."""
        return f"{self.names[self.witness.index(operation)]} " if self.names else ""

    def witness_lines(self, describe: Callable[[Operation], str]) -> list[str]:
        """Return one line per operation of the witness; of a long one only the last operations."""
        shown = self.witness[-WITNESS_LINE_COUNT_MAX:]
        left_count = len(self.witness) - len(shown)
        lines = [f"  … {left_count:,} earlier operations"] if left_count else []
        if self.blame is not None and left_count and self.blame not in shown:
            lines.append(describe(self.blame))
        return [*lines, *map(describe, shown)]
