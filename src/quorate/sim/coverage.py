"""What the passing runs of a test have covered, so that a test that proves little is noticed."""

from collections import Counter

from quorate.sim.faults import KINDS, Mix, kind_of
from quorate.sim.simulated_trial import Outcome


class Coverage:
    """Counts the faults that struck and the conditions that were reached."""

    def __init__(self, mix: Mix | None) -> None:
        self._struck = Counter({kind: 0 for kind in KINDS if mix is not None and getattr(mix, kind)})
        self._reached: Counter[str] = Counter()
        self._run_count = 0
        self._calm_count = 0
        self._simulated_ns = 0
        self.needs_exact_times = False

    def add(self, outcome: Outcome) -> None:
        """Count one run."""
        kinds = [kind for item in outcome.faults if (kind := kind_of(item.fault)) in KINDS]
        self._struck.update(kinds)
        self._reached.update(outcome.observer.reached)
        self._run_count += 1
        self._calm_count += not kinds
        self._simulated_ns += outcome.now
        self.needs_exact_times |= outcome.needs_exact_times

    @property
    def has_missed_faults(self) -> bool:
        """Whether faults were requested, and none struck in any run."""
        return bool(self._struck) and self._run_count > 0 and not self._struck.total()

    def __str__(self) -> str:
        parts = [f"{self._run_count:,} runs, {self._simulated_ns / 1e9:,.1f} simulated seconds"]
        if self._struck:
            counts = ", ".join(f"{kind} {count:,}" for kind, count in self._struck.items() if count)
            parts.append(f"{self._struck.total():,} faults struck" + (f" ({counts})" if counts else ""))
            if self._calm_count:
                parts.append(f"{self._calm_count:,} runs ended before their first fault")
        never = [name for name, count in (*self._struck.items(), *self._reached.items()) if not count]
        return "; ".join([*parts, f"never reached: {', '.join(never)}"] if never else parts)
