"""Chooses schedules: no fault, every single fault, then pairs. So the first failing schedule is a shortest one."""

import contextlib
import io
import logging
import random
import warnings
from collections.abc import Iterator
from typing import Final

from quorate.kernel import SECOND
from quorate.kernel.errors import UsageError
from quorate.lab.prove.card import Card, Refutation
from quorate.lab.prove.kinds import KINDS
from quorate.lab.prove.source import Scenario, Source
from quorate.lab.prove.trial import INVARIANT, Fault, Trial, describe
from quorate.sim import SimulationError, bury, burying, patched

# A loop must not multiply the runs without limit.
VISIT_COUNT_MAX: Final = 6
RUN_S_MAX: Final = 3_600


def prove(target: str, scenario: Scenario | None = None, *, schedule: str | None = None, pairs: int = 20) -> Card:
    """Try to refute the properties of a function or actor with faults. In a test: `prove("shop.py:book").check()`.

    Args:
        target: File and name.
        scenario: Inputs, stand-ins and invariant; by default `book` in prove_shop.py next to shop.py.
        schedule: Replay only these faults, as a card prints them.
        pairs: How many schedules with two faults to sample, in addition to those that reach new code.

    Raises:
        UsageError: The file or the scenario cannot be loaded.
    """
    if pairs < 0:
        raise UsageError(f"pairs must be at least 0, got {pairs!r}")
    source = Source(target)
    with source.importable():
        search = _Search(target, source, scenario)
        with _quiet(), patched(), burying():
            if schedule is None:
                search.explore(pairs)
            else:
                search.replay(tuple(Fault.from_text(text) for text in schedule.split(",") if text))
    return search.card


@contextlib.contextmanager
def _quiet() -> Iterator[None]:
    """Drop what the code prints and logs about the injected faults."""
    disabled = logging.root.manager.disable
    logging.disable()
    try:
        with contextlib.redirect_stdout(io.StringIO()), warnings.catch_warnings(action="ignore"):
            yield
    finally:
        logging.disable(disabled)


class _Search:
    def __init__(self, target: str, source: Source, scenario: Scenario | None) -> None:
        self._source, self._scenario = source, scenario or source.scenario()
        kind = self._scenario.kind or source.kind
        if kind not in KINDS:
            raise UsageError(f"kind must be one of {', '.join(KINDS)}, got {kind!r}")
        self._kind = KINDS[kind]
        self._calm: Trial | None = None
        self._awaited: set[int] = set()
        self._entered: set[int] = set()
        claims = [*self._kind.properties, *([INVARIANT] if self._scenario.invariant else [])]
        self.card = Card(target, kind, dict.fromkeys(claims, 0), has_own_scenario=scenario is not None)

    def replay(self, schedule: tuple[Fault, ...]) -> None:
        self._run(())
        if schedule:
            self._run(schedule)
        if not any(self.card.tested.values()):
            self.card.obstacle = self.card.obstacle or "this schedule puts no property to the test"

    def explore(self, pair_count: int) -> None:
        card, singles = self.card, self._run(())
        if card.verdict != "held":
            return
        pairs = [(first, second) for first in singles if not card.obstacle for second in self._run((first,))]
        random.Random(1).shuffle(pairs)
        # Error handlers and undo steps run only after a first fault. Each of their points gets its faults too.
        known = {fault[:2] for fault in singles}
        new = {pair[1][:2]: pair for pair in pairs if pair[1][:2] not in known}
        # The request of a paused step may arrive after its undo.
        late = [pair for pair in pairs if (pair[0].name, pair[1].name) == ("pause", "fail")]
        for pair in dict.fromkeys([*late, *new.values(), *pairs[:pair_count]]):
            if card.verdict == "held":
                self._run(pair)
        awaits = [line for line, function in self._source.awaits.items() if function in self._entered]
        card.unreached = [self._source.place(line) for line in sorted(awaits) if line not in self._awaited]
        if card.verdict == "held" and not (singles and card.tested[self._kind.properties[0]]):
            card.obstacle = self._kind.hint

    def _run(self, schedule: tuple[Fault, ...]) -> list[Fault]:
        """Add one run to the card, and return the faults that can follow its schedule."""
        card, trial = self.card, self._kind(self._source, self._scenario, schedule, self._calm)
        self._calm = trial.calm
        try:
            trial.fleet.run(trial.main, timeout_s=RUN_S_MAX)
        except SimulationError as error:
            trial.obstacle = f"the run did not end normally: {describe(error)}"
        finally:
            trial.world.close()
            bury(trial.world)
        text = ",".join(map(str, schedule))
        if len(trial.injected) < len(schedule) and not trial.obstacle:
            trial.obstacle = "a fault was not reached; the code has changed, or is not deterministic"
        if trial.obstacle and not card.obstacle:
            card.obstacle = trial.obstacle + (f" (schedule {text})" if text else "")
        card.run_count += 1
        card.simulated_s += trial.world.now / SECOND
        card.faults.update(fault.name for fault in trial.injected)
        for claim, violation in trial.findings.items():
            card.tested[claim] = card.tested.get(claim, 0) + 1
            if violation:
                card.refuted.setdefault(claim, Refutation(violation, text, trial.story))
        self._awaited |= trial.awaited_lines
        self._entered |= trial.entered_lines
        return [fault for fault in trial.possible if fault.visit <= VISIT_COUNT_MAX]
