"""Circuit breakers: stop calling a target that mostly fails, then try it with a few calls."""

import threading
from collections.abc import Callable, Hashable
from typing import Any, Literal

from quorate.kernel import TimeSpan
from quorate.resilience.common import Rejected, Window, check_count, check_range, check_seconds

Change = Literal["opened", "closed"]


class Breaker:
    """The rule of a circuit breaker, and one circuit for each target.

    Args:
        share: failures per call within the window at which a circuit opens.
        calls_min: calls within the window below which it never opens.
        window: seconds.
        pause: seconds for which an open circuit refuses all calls.
        trials: calls that are then let through. If all succeed, the circuit closes; if one fails, it opens again.
        key: receives the arguments of a call and returns its target, for example the host. A single circuit for a
            service with many instances would turn one bad instance into an outage. Default: one circuit.
        keys_max: targets that are remembered; the one that was added first is forgotten.
    """

    def __init__(
        self,
        share: float = 0.5,
        *,
        calls_min: int = 20,
        window: TimeSpan = 10.0,
        pause: TimeSpan = 5.0,
        trials: int = 3,
        key: Callable[..., Hashable] | None = None,
        keys_max: int = 1000,
    ) -> None:
        check_range("share", share, 0.001, 1)
        check_count("calls_min", calls_min)
        window = check_seconds("window", window)
        pause = check_seconds("pause", pause)
        check_count("trials", trials)
        check_count("keys_max", keys_max)
        self.share, self.calls_min, self.window, self.pause, self.trials = share, calls_min, window, pause, trials
        self._key, self._keys_max = key, keys_max
        self._single = Circuit(self)
        self._circuits: dict[Hashable, Circuit] = {}
        self._lock = threading.Lock()

    def circuit(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> "Circuit":
        """Return the circuit for the target of a call."""
        if self._key is None:
            return self._single
        key = self._key(*args, **kwargs)
        with self._lock:
            found = self._circuits.get(key)
            if found is None:
                if len(self._circuits) >= self._keys_max:
                    del self._circuits[next(iter(self._circuits))]
                found = self._circuits[key] = Circuit(self)
            return found


class Circuit:
    """The state of the breaker for one target."""

    def __init__(self, rule: Breaker) -> None:
        self._rule = rule
        self._window = Window(rule.window)
        self._lock = threading.Lock()
        # Grows with each change. A call that began before a change says nothing about the state after it.
        self._epoch = 0
        # None: closed. Otherwise all calls are refused before this time, and trials are let through after it.
        self._trials_from: float | None = None
        self._trial_count = 0
        self._success_count = 0

    def enter(self, now: float) -> int:
        """Begin a call; return the epoch, which `leave` needs. Raise Rejected if the circuit is open."""
        epoch = self._epoch
        if self._trials_from is None:
            return epoch  # without the lock: after a change in another thread, the epoch is old and `leave` ignores it
        with self._lock:
            if self._trials_from is not None:
                if now < self._trials_from:
                    raise Rejected("the circuit is open", part="breaker", retry_after=self._trials_from - now)
                if self._trial_count == self._rule.trials:
                    raise Rejected("the circuit is half open", part="breaker")
                self._trial_count += 1
            return self._epoch

    def leave(self, epoch: int, now: float, *, failed: bool | None) -> Change | None:
        """End a call; return how the circuit changed. None for `failed`: cancelled, which says nothing."""
        window = self._window
        if failed is False and epoch == self._epoch and self._trials_from is None and now < window.slice_end:
            window.total += 1
            return None
        with self._lock:
            if epoch != self._epoch:
                return None
            if self._trials_from is None:
                if failed is not None:
                    self._window.count(now)
                if not failed:
                    return None
                self._window.mark(now)
                total, marked = self._window.total, self._window.marked
                is_failing = total >= self._rule.calls_min and marked >= self._rule.share * total
                return self._change(now + self._rule.pause) if is_failing else None
            if failed is None:
                self._trial_count -= 1
                return None
            if failed:
                return self._change(now + self._rule.pause)
            self._success_count += 1
            return self._change(None) if self._success_count == self._rule.trials else None

    def _change(self, trials_from: float | None) -> Change:
        self._epoch += 1
        self._trials_from = trials_from
        self._trial_count = self._success_count = 0
        self._window = Window(self._rule.window)
        return "closed" if trials_from is None else "opened"
