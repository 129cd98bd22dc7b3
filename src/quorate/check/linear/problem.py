"""One partition of a history, encoded as integers for both engines.

Certain operations have a call and a completion. Crashed ones, which may never have happened (`done` is `NEVER`), stay
open forever after their call. Crashed operations of equal effect are interchangeable, so they form one *class* with a
list of calls, and a search only counts how many it used. Model steps are computed once for each state and kind.
"""

from collections.abc import Hashable, Iterable, Sequence
from typing import Final

import msgspec

from quorate.check.history import NEVER, Operation, freeze
from quorate.check.models import REFUSED, Model

# Give up on origins if written strings have more distinct lengths than this, or a read has more possible origins.
_LENGTHS_MAX: Final = 64
_ORIGINS_MAX: Final = 8


class Problem:
    """The search problem of one partition.

    Args:
        model: the sequential object.
        operations: in any order. Failed ones are ignored, because they did not happen.
        is_verdict_enough: allow shortcuts after which the blame and the states of an outcome mean nothing.

    Complexity: O(n log n) to build; each (state, kind) pair is stepped once.
    """

    def __init__(self, model: Model, operations: Iterable[Operation], *, is_verdict_enough: bool = False) -> None:
        self.model = model
        self._states: list[Hashable] = [model.initial]
        self._state_ids: dict[Hashable, int] = {model.initial: 0}
        # Kind of operation → its id, the index of a frozen example and of a row of known steps.
        self._kinds: dict[Hashable, int] = {}
        self._examples: list[Operation] = []
        self.rows: list[dict[int, tuple[int, ...]]] = []
        certain: list[tuple[int, int, int, Operation]] = []
        crashed: dict[int, list[int]] = {}
        for operation in operations:
            if operation.outcome == "fail":
                continue
            if operation.done != NEVER:
                certain.append((operation.call, operation.done, self._kind_of(operation), operation))
            elif operation.f not in model.readonly:
                crashed.setdefault(self._kind_of(operation), []).append(operation.call)
        certain.sort(key=lambda row: row[0])
        self.calls: list[int] = [row[0] for row in certain]
        self.dones: list[int] = [row[1] for row in certain]
        # Twice the midpoint of each operation, the most likely moment of its effect.
        self.middles: list[int] = [row[0] + row[1] for row in certain]
        self.kinds: list[int] = [row[2] for row in certain]
        # The operations themselves, for explanations.
        self.operations: list[Operation] = [row[3] for row in certain]
        # The operation never changes the state: it is a read, or its condition failed.
        self.is_read: list[bool] = [
            row[3].f in model.readonly or (row[3].f in model.refusable and freeze(row[3].result) == REFUSED)
            for row in certain
        ]
        # Classes of crashed operations, ordered by first call.
        classes = sorted((min(calls), kind) for kind, calls in crashed.items())
        self.class_kinds: list[int] = [kind for _, kind in classes]
        self.class_calls: list[list[int]] = [sorted(crashed[kind]) for kind in self.class_kinds]
        self._lay_out_counters()
        self.origins = self._find_origins() if any(type(o.result) is str for o in self._examples) else {}
        # A string that a later read contradicts is certainly wrong, unless a crashed put can replace it.
        self.drops_doubtful = is_verdict_enough and model.name == "put-get-append" and not crashed

    def _find_origins(self) -> dict[int, list[int]]:
        """Return, for each read of a string that grows by appends, the writes whose value the string may begin with."""
        writers: dict[str, list[int]] = {}
        for place, operation in enumerate(self.operations):
            if not self.is_read[place] and isinstance(operation.value, str):
                writers.setdefault(operation.value, []).append(place)
        answers = {
            place: o.result
            for place, o in enumerate(self.operations)
            if self.is_read[place] and isinstance(o.result, str)
        }
        lengths = sorted(dict.fromkeys(map(len, writers)))
        if len(lengths) > _LENGTHS_MAX or all(text in writers for text in answers.values()):
            return {}
        found: dict[int, list[int]] = {}
        for place, text in answers.items():
            rows = [writers.get(text[:length], ()) for length in lengths if length <= len(text)]
            if sum(map(len, rows)) <= _ORIGINS_MAX:
                done = self.dones[place]
                found[place] = [writer for row in rows for writer in row if self.calls[writer] < done]
        return found

    def is_lost(self, state: int, read: int) -> bool:
        """Return whether a state holds a string that is not a prefix of a read's result. Complexity: O(length)."""
        held = self._states[state]
        if self.model.name == "kv" and isinstance(held, tuple):
            # The state is (value, version, bound).
            held = held[0]
        return isinstance(held, str) and not str(self.operations[read].result).startswith(held)

    def _lay_out_counters(self) -> None:
        """Pack one counter per class into one integer, with a guard bit above each for comparisons."""
        self.class_shifts: list[int] = []
        self.class_masks: list[int] = []
        self.guards = 0
        shift = 0
        for calls in self.class_calls:
            width = len(calls).bit_length()
            self.class_shifts.append(shift)
            self.class_masks.append((1 << width) - 1)
            self.guards |= 1 << (shift + width)
            shift += width + 1

    @property
    def size(self) -> int:
        """The number of operations that must be ordered."""
        return len(self.calls)

    def step(self, state: int, kind: int) -> tuple[int, ...]:
        """Return the states after an operation of a kind. Complexity: O(1) after the first call."""
        row = self.rows[kind]
        after = row.get(state)
        if after is None:
            states = self.model.follow(self._states[state], self._examples[kind])
            after = row[state] = tuple(map(self._state_id, states)) if states else ()
        return after

    def left_over(self, state: int, used: int) -> tuple[Hashable, list[Operation]]:
        """Return the model state, and the crashed operations that may still take effect."""
        left: list[Operation] = []
        for place, kind in enumerate(self.class_kinds):
            count = (used >> self.class_shifts[place]) & self.class_masks[place]
            left += [self._examples[kind]] * (len(self.class_calls[place]) - count)
        return self._states[state], left

    def describe(self, states: Iterable[int]) -> tuple[str, ...]:
        """Return sorted descriptions of states, without duplicates."""
        return tuple(sorted({self.model.describe(self._states[state]): None for state in states}))

    def _state_id(self, state: Hashable) -> int:
        known = self._state_ids.get(state)
        if known is None:
            known = self._state_ids[state] = len(self._states)
            self._states.append(state)
        return known

    def _kind_of(self, operation: Operation) -> int:
        process = operation.process if self.model.uses_process else 0
        value, result = operation.value, operation.result
        # Integers and None need no freezing, which saves most calls.
        if value is not None and type(value) is not int:
            value = freeze(value)
        if result is not None and type(result) is not int:
            result = freeze(result)
        name = (operation.f, value, operation.outcome, result, process)
        kind = self._kinds.get(name)
        if kind is None:
            self.model.check_function(operation)
            kind = self._kinds[name] = len(self._examples)
            self._examples.append(msgspec.structs.replace(operation, value=value, result=result, process=process))
            self.rows.append({})
        return kind


class Outcome(msgspec.Struct, frozen=True):
    """The result of an engine."""

    is_valid: bool
    # Place in `Problem.operations` of the first result that no order explains; None when valid.
    blame: int | None = None
    # States that were possible just before that result.
    states: Sequence[int] = ()
    # Frontier only, when valid: the possible final (state, crashed operations used).
    ends: Sequence[tuple[int, int]] = ()
