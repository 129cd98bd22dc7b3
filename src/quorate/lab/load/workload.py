"""Generate the clients' operations: reads, writes, compare-and-set and increments over changing keys.

After a limited number of operations, a new key replaces an old one. This keeps the check of each key cheap, although
calls with an unknown outcome remain open forever. Every value is written once, so a read identifies the write it saw.
"""

import random

import msgspec

from quorate.kernel import SECOND


class Intent(msgspec.Struct, frozen=True):
    """One operation to perform."""

    # read, write, cas or increment.
    f: str
    key: str
    # write: the value; cas: (expected, new); increment: 1; read: None.
    value: int | tuple[int, int] | None = None


class Workload:
    """Generates operations. Deterministic except for the values passed to `learn`.

    Args:
        rng: source of randomness.
        key_count: number of keys in use at the same time. Every fourth is a counter.
        operation_count_max: number of operations on a key before a new one replaces it.
    """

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
        place = self._rng.randrange(len(self._active))
        key = self._active[place]
        self._left[key] -= 1
        if self._left[key] == 0:
            self._active[place] = self._new_key()
            self.keys.append(self._active[place])
        return self._intent(key)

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
        key = f"{'counter' if self._made_count % 4 == 0 else 'register'}-{self._made_count}"
        self._left[key] = self._operation_count_max
        return key


class Inserts(Workload):
    """Writes each key once and reads nothing. The final reads then show whether an acknowledged write was lost."""

    def next(self) -> Intent:
        """Return a write of a new key."""
        self.keys.append(f"insert-{len(self.keys)}")
        return Intent("write", self.keys[-1], len(self.keys))


WORKLOADS = {"registers": Workload, "inserts": Inserts}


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
