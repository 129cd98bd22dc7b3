"""Check linearizability while a history is read, in bounded memory.

When no operation on an object is running, its past can be replaced by the states that it may be in, each with the
crashed operations that may still take effect. The frontier engine computes exactly that, so earlier operations can be
discarded. An object that always has a running operation keeps its operations; most objects are idle often.

Two shortcuts apply while a register is only read and written. A crashed write is set aside until a read returns its
value, since it may as well take effect later. And after a write that overlaps no other operation, the state is known
without the frontier.
"""

from collections.abc import Hashable, Iterable
from typing import Final

import msgspec

from quorate.check.finding import BUDGET_DEFAULT, Finding, Verdict
from quorate.check.history import NEVER, Calls, Event, Operation, freeze, parse_event
from quorate.check.linear.frontier import search_frontier
from quorate.check.linear.judge import check
from quorate.check.linear.problem import Problem
from quorate.check.linear.race import run_search
from quorate.check.models import Model, State, model_named

SEGMENT_COUNT: Final = 64
"""Minimum operations of an object to collect before an idle moment is used, because each search has a fixed cost."""

_REGISTERS: Final = ("register", "cas-register", "kv")
_WRITES: Final = frozenset({"write", "put"})
_PLAIN: Final = _WRITES | {"read", "get"}


def check_stream(lines: Iterable[str | bytes], model: Model | str = "kv", *, budget: int = BUDGET_DEFAULT) -> Finding:
    """Check whether a history of JSON lines is linearizable, in one pass that stops at the first violation.

    Args:
        lines: as for `History.from_lines`.
        model: a model, or the name of one.
        budget: search steps for one segment between idle moments.

    Raises:
        BadHistory: with the number of the first faulty line that was read.
        ModelError: a step of the model raised.

    Complexity: time as the frontier's; memory O(operations since each object was last idle + its possible states).
    """
    stream = Stream(model_named(model) if isinstance(model, str) else model, budget=budget)
    event = None
    for number, text in enumerate(lines, start=1):
        if text.strip():
            event = parse_event(text, line=number, before=event)
            finding = stream.feed(event, line=number)
            if finding is not None:
                return finding
    return stream.finish()


class _Object:
    """One independent object: its possible states at the last idle moment, and the operations since."""

    __slots__ = ("operations", "running", "starts", "unseen")

    def __init__(self, initial: State) -> None:
        self.starts: list[tuple[State, list[Operation]]] = [(initial, [])]
        self.operations: list[Operation] = []
        self.running = 0
        # Value → crashed writes of it that were set aside.
        self.unseen: dict[Hashable, list[Operation]] = {}

    def is_plain(self) -> bool:
        """Return whether all operations that may take effect in this segment are reads and writes."""
        crashed = [o for _, left in self.starts for o in left]
        return _PLAIN.issuperset([o.f for o in self.operations + crashed])

    def ends_with_lone_write(self) -> bool:
        """Return whether the last operation is a write that was called after the one before it had completed."""
        last = self.operations[-1]
        return last.f in _WRITES and last.outcome == "ok" and all(o.done < last.call for o in self.operations[-2:-1])

    def select_crashed(self) -> None:
        """Keep in the segment only those crashed operations of a register that it can observe."""
        if not self.is_plain():
            self.operations[:0] = [o for writes in self.unseen.values() for o in writes]
            self.unseen.clear()
            return
        for operation in self.operations:
            if operation.outcome == "info" and operation.f in _WRITES:
                self.unseen.setdefault(freeze(operation.value), []).append(operation)
        certain = [o for o in self.operations if o.outcome == "ok"]
        read = [freeze(o.result) for o in certain if o.f not in _WRITES] if self.unseen else []
        self.operations = [o for value in read for o in self.unseen.pop(value, ())] + certain


class Stream:
    """A checker that takes one event at a time. `held_count_max` is the most operations it has held in memory."""

    def __init__(self, model: Model, *, budget: int = BUDGET_DEFAULT, segment_count: int = SEGMENT_COUNT) -> None:
        self.model = model
        self._segment_count = segment_count
        self.budget = budget
        self.operation_count = 0
        self.held_count_max = 0
        self._held_count = 0
        self._spent = 0
        # With each open call: the operation so far, and its object.
        self._calls = Calls()
        self._objects: dict[Hashable, _Object] = {}

    def feed(self, event: Event, *, line: int) -> Finding | None:
        """Take the next event. Return a finding once the verdict is certain; feed no more events after that.

        Args:
            event: the next event.
            line: its line number, which a finding uses as the place of its operations.

        Raises:
            BadHistory: the event cannot follow the previous ones.
        """
        self._calls.check_index(event, line)
        if isinstance(event.process, str):
            return None
        if event.type == "invoke":
            self._call(event, event.process, line)
            return None
        operation, owner = self._calls.complete(event, event.process, line)
        if event.type != "info":
            result = event.value if event.type == "ok" else None
            operation = msgspec.structs.replace(
                operation, outcome=event.type, result=result, complete_ns=event.time, done=line
            )
        owner.running -= 1
        if operation.outcome != "fail":
            owner.operations.append(operation)
            self._held_count += 1
            self.held_count_max = max(self.held_count_max, self._held_count)
        excess = len(owner.operations) - self._segment_count
        if excess >= 0 and owner.running == 0 and (excess >= self._segment_count // 4 or owner.ends_with_lone_write()):
            # Another object may have failed earlier.
            return None if self._rest(owner) is None else self.finish()
        return None

    def finish(self) -> Finding:
        """Check the remaining operations. Calls that are still open have an unknown outcome."""
        for operation, owner in self._calls.open():
            owner.operations.append(operation)
        findings = [finding for owner in self._objects.values() if (finding := self._decide(owner)) is not None]
        if findings:
            return min(findings, key=lambda finding: NEVER if finding.blame is None else finding.blame.done)
        words = f"{self.operation_count} operations of {len(self._objects)} objects have an order that explains them"
        return self._finding("valid", words)

    def _call(self, event: Event, process: int, line: int) -> None:
        operation = Operation(
            process=process, f=event.f, key=event.key, value=event.value, invoke_ns=event.time, outcome="info",
            call=line, done=NEVER,
        )  # fmt: skip
        name = self.model.partition(operation)
        owner = self._objects.get(name)
        if owner is None:
            owner = self._objects[name] = _Object(self.model.initial)
        owner.running += 1
        self.operation_count += 1
        self._calls.begin(event, process, line, (operation, owner))

    def _rest(self, owner: _Object) -> Finding | None:
        """Replace the operations of an idle object by its possible states."""
        ends: dict[Hashable, tuple[State, list[Operation]]] = {}
        self._held_count -= len(owner.operations)
        is_end_known = False
        if self.model.name in _REGISTERS:
            is_end_known = owner.ends_with_lone_write() and owner.is_plain()
            owner.select_crashed()
        for state, crashed in owner.starts:
            model = msgspec.structs.replace(self.model, initial=state)
            # Crashed operations are at the front of the segment.
            is_simple = is_end_known and not crashed and owner.operations[0].outcome == "ok"
            if is_simple and check(owner.operations, model, budget=self.budget, explain=False).is_valid:
                write = owner.operations[-1]
                (after,) = model.follow(state, msgspec.structs.replace(write, value=freeze(write.value)))
                ends[after, ()] = (after, [])
                continue
            problem = Problem(model, [*_of_old(crashed), *owner.operations])
            outcome, spent = run_search(search_frontier(problem), self.budget)
            self._spent += spent
            if outcome is None:
                return self._finding("unknown", f"the budget of {self.budget} steps was too small for a segment")
            for end, used in outcome.ends:
                after, left = problem.left_over(end, used)
                name = (after, tuple(sorted((o.f, repr(o.value)) for o in left)))
                ends.setdefault(name, (after, left))
        if not ends:
            return self._decide(owner)
        owner.starts, owner.operations = list(ends.values()), []
        return None

    def _decide(self, owner: _Object) -> Finding | None:
        """Check the last segment of an object with all engines. Return None if some initial state explains it."""
        found = None
        if owner.unseen:
            owner.select_crashed()
        for state, crashed in owner.starts:
            model = msgspec.structs.replace(self.model, initial=state)
            found = check([*_of_old(crashed), *owner.operations], model, budget=self.budget)
            self._spent += found.budget_spent
            if found.is_valid:
                return None
            if found.verdict == "unknown":
                break
        assert found is not None, "an object has at least one initial state"
        return msgspec.structs.replace(found, budget_spent=self._spent, operation_count=self.operation_count)

    def _finding(self, verdict: Verdict, words: str) -> Finding:
        return Finding(
            verdict=verdict,
            model=self.model.name,
            explanation=words,
            budget_spent=self._spent,
            operation_count=self.operation_count,
            partition_count=len(self._objects),
        )


def _of_old(crashed: Iterable[Operation]) -> list[Operation]:
    """Return crashed operations with their calls moved before all others."""
    return [msgspec.structs.replace(operation, call=-1, done=NEVER, outcome="info") for operation in crashed]
