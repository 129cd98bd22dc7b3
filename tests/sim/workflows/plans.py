"""Makes workflows and faults from a seed. A workflow is a list of actions, which `trial.py` interprets."""

import itertools
import random
from dataclasses import dataclass, field

FAULTS = ("kill", "two kills", "postgresql", "cluster", "old worker", "full worker")
PAIRS = [*itertools.combinations(FAULTS, 1), *itertools.combinations(FAULTS, 2)]
FEATURES = ("cancel", "fan-out", "slow fan-out", "child", "signal", "timeout", "patch", "error", "limits")
_FIRST_KINDS = {"fan-out": ["fan"], "slow fan-out": ["fan"], "child": ["child"], "signal": ["wait"], "patch": ["patch"]}
# A step fails; the workflow raises Undo; it has a KeyError; it has a NameError.
ERRORS = ("failure", "undo", "typo", "unknown name")
TIMEOUT_S = 9
RUN_COUNT = 8


@dataclass
class Action:
    # plain, undoable, rows: a step. wait: for a signal. patch: bills once in each version. fan, child: run `parts`.
    # Or sleep, or one of the errors.
    kind: str
    name: str
    seconds: float = 0
    # The first attempt of this step fails.
    is_flaky: bool = False
    parts: list[list["Action"]] = field(default_factory=list)


@dataclass
class Plan:
    id: str
    actions: list[Action]
    has_timeout: bool
    cancel_at: float | None
    # By the name of the wait.
    signal_times: dict[str, float]


@dataclass
class Scenario:
    plans: list[Plan]
    # They follow each other from this time on. A full worker is full all the time.
    faults: tuple[str, ...]
    fault_at: float
    # Whether the steps have limits, which release 0.6.0 lacks.
    has_limits: bool


def walk(actions, child=None):
    """Yield each action, with the name of the child that it is in."""
    for action in actions:
        yield action, child
        for part in action.parts:
            yield from walk(part, action.name if action.kind == "child" else child)


def scenario_of(seed):
    """Return a scenario. Consecutive seeds go through all faults and their pairs, and then through the features.

    Most runs of a scenario have its feature. With all features equally rare, few of them would meet a fault.
    """
    rng = random.Random(seed)
    faults, feature = PAIRS[seed % len(PAIRS)], FEATURES[seed // len(PAIRS) % len(FEATURES)]
    fault_at = rng.uniform(1.5, 4)
    plans = [_Writer(rng, f"run{number}", feature).plan(fault_at) for number in range(RUN_COUNT)]
    return Scenario(plans, tuple(rng.sample(faults, len(faults))), fault_at, has_limits=feature == "limits")


class _Writer:
    def __init__(self, rng, run_id, feature):
        self.rng = rng
        self.run_id = run_id
        self.feature = feature
        self.names = (f"{run_id}-{number}" for number in itertools.count())
        self.sequences = []

    def has(self, feature, share):
        return self.rng.random() < (0.85 if feature == self.feature else share)

    def plan(self, fault_at):
        rng, kinds = self.rng, ["step"] * 4 + ["sleep", "wait", "patch", "fan", "fan", "child"]
        first = [self.action(kind, kinds) for kind in _FIRST_KINDS.get(self.feature, ())]
        actions = self.sequence(rng.randint(2, 3) - len(first), kinds)
        actions[:0] = first
        if self.has("error", 0.2):  # only one, so that the model knows which error ends the run
            place = rng.choice(self.sequences)
            place.insert(rng.randint(1, len(place)), Action(rng.choice(ERRORS), next(self.names)))
        is_cancelled = self.has("cancel", {"slow fan-out": 0.85, "limits": 0.5}.get(self.feature, 0.25))
        cancel_at = rng.choice([fault_at + rng.uniform(1, 3), fault_at + rng.uniform(11, 15), rng.uniform(0, 18)])
        signal_times = {one.name: rng.uniform(1, 10) for one, _ in walk(actions) if one.kind == "wait"}
        return Plan(self.run_id, actions, self.has("timeout", 0.15), cancel_at if is_cancelled else None, signal_times)

    def sequence(self, length, kinds):
        self.sequences.append(actions := [])
        actions += [self.action(self.rng.choice(kinds), kinds) for _ in range(length)]
        return actions

    def action(self, kind, kinds):
        rng, name = self.rng, next(self.names)
        inner = [one for one in kinds if one != kind and (kind, one) != ("child", "wait")]
        if kind == "fan" and self.feature == "fan-out" and rng.random() < 0.6:  # its steps end at the same moment
            seconds, count = rng.uniform(3, 6), rng.randint(3, 6)
            pages = [[Action("rows", next(self.names), seconds)] for _ in range(count)]
            return Action(kind, name, parts=[*pages, [Action("plain", next(self.names), 15)]])
        if kind == "fan":
            return Action(kind, name, parts=[self.sequence(rng.randint(1, 2), inner) for _ in range(rng.randint(2, 4))])
        if kind == "child":
            return Action(kind, name, parts=[self.sequence(rng.randint(1, 3), inner)])
        if kind != "step":
            return Action(kind, name, rng.uniform(2, 8))
        if self.has("slow fan-out", 0.1):
            return Action("plain", name, 12)
        kind = rng.choice(["plain", "undoable", "rows", "rows"])
        return Action(kind, name, rng.choice([0.1, 1, 2, 3]), is_flaky=rng.random() < 0.15)
