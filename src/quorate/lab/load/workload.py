"""Generate the clients' operations: reads, writes, compare-and-set and increments over changing keys.

After a limited number of operations, a new key replaces an old one. This keeps the check of each key cheap, although
calls with an unknown outcome remain open forever. Every value is written once, so a read identifies the write it saw.
"""

import random

import msgspec

from quorate.check import Finding, History, check, txn, workloads
from quorate.kernel import SECOND
from quorate.lab.load.recorder import Step

_LEVEL = "strict-serializable"
_STEP_COUNT_MAX = 4
SET_PREFIX = "set-"


class Intent(msgspec.Struct, frozen=True):
    """One operation to perform."""

    # read, write, cas, increment, txn, add or report.
    f: str
    # Empty for a transaction.
    key: str
    # write and add: the value; cas: (expected, new); increment: 1; read and report: None; txn: its steps.
    value: int | tuple[int, int] | list[Step] | None = None


class Workload:
    """Generates operations. Deterministic except for the values passed to `learn`.

    Args:
        rng: source of randomness.
        key_count: number of keys in use at the same time. Every fourth is a counter.
        operation_count_max: number of operations on a key before a new one replaces it.
    """

    # What `judge` checks.
    guarantee = "linearizable"

    def __init__(self, rng: random.Random, *, key_count: int = 16, operation_count_max: int = 120) -> None:
        assert key_count >= 1, "key_count must be at least 1"
        self._rng = rng
        self._operation_count_max = operation_count_max
        self._made_count = 0
        self._last_value = 0
        self._left: dict[str, int] = {}
        self._known: dict[str, int] = {}
        self._active = [self._new_key() for _ in range(key_count)]
        # All keys ever used, for the final reads.
        self.keys: list[str] = list(self._active)

    def next(self) -> Intent:
        """Return the next operation. Complexity: O(1)."""
        return self._intent(self._next_key())

    @staticmethod
    def final_read(key: str) -> Intent:
        """Return the operation that reads a key after the faults."""
        return Intent("read", key)

    def judge(self, history: History, budget: int) -> Finding:
        """Check a history of these operations, with a limit on the steps of the search."""
        return check(history, "kv", budget=budget)

    def _next_key(self) -> str:
        place = self._rng.randrange(len(self._active))
        key = self._active[place]
        self._left[key] -= 1
        if self._left[key] == 0:
            self._active[place] = self._new_key()
            self.keys.append(self._active[place])
        return key

    def learn(self, key: str, value: int) -> None:
        """Remember an observed value, so that a later compare-and-set can succeed."""
        self._known[key] = value

    def _intent(self, key: str) -> Intent:
        dice = self._rng.random()
        if key.startswith("counter"):
            return Intent("increment", key, 1) if dice < 0.6 else Intent("read", key)
        if dice < 0.4:
            return Intent("read", key)
        self._last_value += 1
        if dice < 0.7 or key not in self._known:
            return Intent("write", key, self._last_value)
        return Intent("cas", key, (self._known[key], self._last_value))

    def _new_key(self) -> str:
        self._made_count += 1
        key = self._name_of(self._made_count)
        self._left[key] = self._operation_count_max
        return key

    def _name_of(self, number: int) -> str:
        return f"{'counter' if number % 4 == 0 else 'register'}-{number}"


class Inserts(Workload):
    """Writes each key once and reads nothing. The final reads then show whether an acknowledged write was lost."""

    def next(self) -> Intent:
        """Return a write of a new key."""
        self.keys.append(f"insert-{len(self.keys)}")
        return Intent("write", self.keys[-1], len(self.keys))


class Transactions(Workload):
    """Transactions of up to four steps, which read lists and append to them (see `check/txn/list_append.py`)."""

    guarantee = "strictly serializable"

    def next(self) -> Intent:
        """Return the next transaction. Its lists are sorted, because a deadlock would look like an outage."""
        keys = sorted(self._next_key() for _ in range(self._rng.randint(1, _STEP_COUNT_MAX)))
        return Intent("txn", "", [self._step(key) for key in keys])

    def _step(self, key: str) -> Step:
        if self._rng.random() < 0.5:
            return "r", key, None
        self._last_value += 1
        return "append", key, self._last_value

    def _name_of(self, number: int) -> str:
        return f"list-{number}"

    @staticmethod
    def final_read(key: str) -> Intent:
        """Return a transaction that only reads one list."""
        return Intent("txn", "", [("r", key, None)])

    def judge(self, history: History, budget: int) -> Finding:
        """Check for strict serializability, and say how many commits are lost."""
        finding = txn.judge_levels(history.operations, "list-append", [_LEVEL], budget=budget)[1][_LEVEL]
        lost_count, commit_count = _count_lost_commits(history)
        sentence = f"{lost_count:,} of {commit_count:,} acknowledged commits are lost"
        return msgspec.structs.replace(finding, explanation=f"{finding.explanation.rstrip('.')}. {sentence}.")


def _count_lost_commits(history: History) -> tuple[int, int]:
    """Return the commits with an append that the last read of its list lacks, and all acknowledged commits."""
    committed = [operation for operation in history.operations if operation.outcome == "ok"]
    last_reads = {
        key: (transaction.call, elements)
        for transaction in committed
        for function, key, elements in transaction.result
        if function == "r"
    }
    lost_count = commit_count = 0
    for transaction in committed:
        appends = [(key, element) for function, key, element in transaction.result if function == "append"]
        if appends:
            commit_count += 1
        for key, element in appends:
            read_at, elements = last_reads.get(key, (0, ()))
            if read_at > transaction.done and element not in elements:
                lost_count += 1
                break
    return lost_count, commit_count


class Reports(Workload):
    """Adds elements to sets on the primary, and reports the sets through the read port."""

    guarantee = "free of stale reports, and of reported elements that are lost"
    _last_key = ""

    def next(self) -> Intent:
        """Return an add or a report. Half of the reports ask for the set of the last add, which is the hardest case."""
        if self._rng.random() < 0.5:
            return Intent(
                "report", self._last_key if self._last_value and self._rng.random() < 0.5 else self._next_key()
            )
        self._last_key, self._last_value = self._next_key(), self._last_value + 1
        return Intent("add", self._last_key, self._last_value)

    def _name_of(self, number: int) -> str:
        return f"{SET_PREFIX}{number}"

    def judge(self, history: History, budget: int) -> Finding:
        """Check the promises of the read port. That needs no search."""
        del budget
        return workloads.check_fresh_reports(history)


WORKLOADS = {"registers": Workload, "inserts": Inserts, "transactions": Transactions, "reports": Reports}


class Bucket:
    """A token bucket: each operation takes one token. The caller provides the time and does the waiting.

    Args:
        rate: tokens per second.
        burst: capacity in tokens.
    """

    def __init__(self, *, rate: float, burst: float = 1.0) -> None:
        assert rate > 0, "rate must be positive"
        self._interval_ns = SECOND / rate
        self._burst_ns = burst * self._interval_ns
        self._next_ns = 0.0

    def take(self, now_ns: int) -> int:
        """Take one token; return the time until it is available, ns. Complexity: O(1)."""
        # Unused tokens beyond the capacity expire, so a stall is not followed by a flood.
        self._next_ns = max(self._next_ns, now_ns - self._burst_ns)
        wait = max(0.0, self._next_ns - now_ns)
        self._next_ns += self._interval_ns
        return round(wait)
