"""Runs interleaved transactions under locks: writes change the data in place, and an abort undoes them."""

import re
from collections.abc import Sequence
from typing import Final, Literal, NamedTuple

from quorate.kernel.errors import UsageError
from quorate.protocols.locking.table import LockTable, Mode

LEVELS: Final = ("read-uncommitted", "read-committed", "serializable")
STEP_COUNT_MAX: Final = 200


class Step(NamedTuple):
    """A request of a transaction."""

    # r: read; w: write; c: commit; a: abort.
    action: str
    transaction: int
    key: str = ""


class Report(NamedTuple):
    """What happened to a step."""

    step: Step
    kind: Literal["done", "waits", "victim"]
    # The version read or written. Writes are numbered from 1; 0 is the initial value.
    version: int = 0
    # The lock that the step acquired and still holds.
    lock: Mode | None = None
    # The transactions for which it waits; of a victim, the cycle.
    others: tuple[int, ...] = ()


def parse_schedule(text: str) -> list[Step]:
    """Return the steps of a schedule such as `r1[x] w2[x] c1 a2`; raise UsageError if it is not valid."""
    steps = []
    for word in text.split():
        if not re.fullmatch(r"[rw][1-9]\[\w+\]|[ca][1-9]", word):
            raise UsageError(f"a step must look like r1[x], w1[x], c1 or a1, with a number from 1 to 9, got {word!r}")
        steps.append(Step(word[0], int(word[1]), word[3:-1]))
    if not 1 <= len(steps) <= STEP_COUNT_MAX:
        raise UsageError(f"a schedule must have between 1 and {STEP_COUNT_MAX} steps, got {len(steps)}")
    for number in sorted({step.transaction for step in steps}):
        if not re.fullmatch("[rw]*[ca]", "".join(step.action for step in steps if step.transaction == number)):
            raise UsageError(f"transaction {number} must end exactly once: make c{number} or a{number} its last step")
    return steps


class Scheduler:
    """Executes each step as soon as its lock is free. A deadlock aborts the youngest transaction of its cycle."""

    def __init__(self, level: str) -> None:
        if level not in LEVELS:
            raise UsageError(f"the level must be one of {', '.join(LEVELS)}, got {level!r}")
        self._level = level
        self._locks = LockTable()
        self._versions: dict[str, int] = {}
        self._write_count = 0
        # Transaction → its steps that have not run yet; the oldest transaction comes first.
        self._queues: dict[int, list[Step]] = {}
        self._undo: dict[int, dict[str, int]] = {}
        self._victims: set[int] = set()
        self._reports: list[Report] = []

    def run(self, steps: Sequence[Step]) -> list[Report]:
        """Submit steps in order, and return what has happened so far. Later steps of a victim are ignored."""
        for step in steps:
            if step.transaction not in self._victims:
                self._queues.setdefault(step.transaction, []).append(step)
            while self._maybe_abort_victim() or any(map(self._maybe_advance, self._queues.values())):
                pass
        return self._reports

    def _maybe_advance(self, queue: list[Step]) -> bool:
        """Run the first step of a queue, or make it wait; return whether anything changed."""
        if not queue:
            return False
        action, transaction, key = step = queue[0]
        if not key:
            self._end(Report(step, "done"))
            return True
        lock, was_waiting = self._missing_lock(step), transaction in self._locks.waiting
        if lock is not None and not self._locks.maybe_acquire(transaction, key, lock):
            if not was_waiting:
                self._reports.append(Report(step, "waits", others=tuple(self._locks.blockers(transaction))))
            return not was_waiting
        if action == "w":
            self._undo.setdefault(transaction, {}).setdefault(key, self._versions.get(key, 0))
            self._write_count += 1
            self._versions[key] = self._write_count
        elif lock is not None and self._level == "read-committed":
            self._locks.release(transaction, key)
            lock = None
        self._reports.append(Report(queue.pop(0), "done", self._versions.get(key, 0), lock))
        return True

    def _missing_lock(self, step: Step) -> Mode | None:
        if step.action == "r" and self._level == "read-uncommitted":
            return None
        mode: Mode = "shared" if step.action == "r" else "exclusive"
        return None if self._locks.holds(step.transaction, step.key, mode) else mode

    def _maybe_abort_victim(self) -> bool:
        if cycle := self._locks.deadlock():
            victim = max(cycle, key=list(self._queues).index)
            self._victims.add(victim)
            self._end(Report(Step("a", victim), "victim", others=cycle))
        return bool(cycle)

    def _end(self, report: Report) -> None:
        action, transaction, _ = report.step
        before = self._undo.pop(transaction, {})
        if action == "a":
            self._versions.update(before)
        self._locks.release_all(transaction)
        self._queues[transaction].clear()
        self._reports.append(report)
