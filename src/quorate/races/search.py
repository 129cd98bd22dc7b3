"""Chooses schedules: no fault, every single fault, then pairs. So the first failing schedule is a shortest one."""

import contextlib
import dataclasses
import functools
import importlib
import io
import logging
import os
import random
import sys
import warnings
from collections.abc import Iterator
from typing import Final

from quorate.kernel import SECOND
from quorate.kernel.errors import UsageError
from quorate.kernel.processes import hooks
from quorate.races.card import INVARIANT, OTHER_SCHEDULES, Card, Refutation
from quorate.races.kinds import KINDS
from quorate.races.points import Points, has_django
from quorate.races.requests import prove_requests
from quorate.races.source import Scenario, Source, call_plain, call_with, describe
from quorate.races.threaded import Threaded
from quorate.races.trial import Fault, Trial
from quorate.sim import SimulationError, bury, burying, patched

# A loop must not multiply the runs without limit.
VISIT_COUNT_MAX: Final = 6
RUN_S_MAX: Final = 3_600
_REQUEST_KINDS: Final = ("race", "crash")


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
        loaded = _load(source, scenario)
        if loaded.kind in _REQUEST_KINDS:
            return _prove_request(target, source, loaded, schedule)
        with _quiet(), Points() as points:
            search = _Search(target, source, loaded, Threaded(points, loaded))
            search.card.has_own_scenario = scenario is not None
            points.enter_context(patched())
            points.enter_context(burying())
            if schedule is None:
                search.explore(pairs)
            else:
                search.replay(tuple(Fault.from_text(text) for text in schedule.split(",") if text))
    return search.card


def _load(source: Source, given: Scenario | None) -> Scenario:
    """Return the scenario with its kind. For a Django project, its setup begins with the migrations."""

    def refuse(_place: str) -> str:
        raise UsageError("a module would connect to the real store during its import; import it inside `setup`")

    def migrate(db: object) -> None:
        importlib.import_module("django.core.management").call_command("migrate", run_syncdb=True, verbosity=0)
        call_plain(scenario.setup or (lambda: None), lambda: db)

    is_django = "DJANGO_SETTINGS_MODULE" in os.environ
    real, hooks.redirect = hooks.redirect, refuse
    try:
        if is_django and not has_django():
            try:
                importlib.import_module("django").setup()
            except Exception as cause:
                raise UsageError(f"DJANGO_SETTINGS_MODULE cannot be loaded: {describe(cause)}") from cause
        scenario = given or source.scenario()
    finally:
        hooks.redirect = real
    kind = scenario.kind or source.kind or ("race" if len(scenario.inputs) > 1 else "crash")
    if kind not in (known := (*_REQUEST_KINDS, *KINDS)):
        raise UsageError(f"kind must be one of {', '.join(known)}, got {kind!r}")
    has_tables = is_django and hasattr(importlib.import_module("django.db").connection, "_join")
    return dataclasses.replace(scenario, kind=kind, setup=migrate if has_tables else scenario.setup)


def _prove_request(target: str, source: Source, scenario: Scenario, schedule: str | None) -> Card:
    if not source.is_plain or source.setup:
        raise UsageError(f"the kind {scenario.kind} needs a plain `def` at the top level of its file")

    def setup(db: object) -> None:
        if vars(module := importlib.import_module(source.module)).get("db") is None:
            vars(module)["db"] = db
        if not source.path.samefile(module.__file__ or ""):
            raise UsageError(f"another module has the name {source.module}: {module.__file__}")
        call_plain(scenario.setup or (lambda: None), lambda: db)

    def request(args: tuple[object, ...], db: object) -> object:
        function = getattr(sys.modules[source.module], source.name)
        if not hasattr(function, "enqueue"):
            return call_with(function, args, db)
        function.enqueue(*args)  # a task of Django
        return None

    requests = [functools.partial(request, one if isinstance(one, tuple) else (one,)) for one in scenario.inputs]
    outside = {name if "." in name else f"{source.module}.{name}": make for name, make in scenario.outside.items()}
    return prove_requests(
        target, requests, dataclasses.replace(scenario, setup=setup, outside=outside), schedule, is_empty=True
    )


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
    def __init__(self, target: str, source: Source, scenario: Scenario, threaded: Threaded) -> None:
        self._source, self._scenario, self._threaded = source, scenario, threaded
        self._kind = KINDS[scenario.kind]
        self._calm: Trial | None = None
        self._awaited: set[int] = set()
        self._entered: set[int] = set()
        claims = [*self._kind.properties, *([INVARIANT] if self._scenario.invariant else [])]
        self.card = Card(target, scenario.kind, dict.fromkeys(claims, 0))

    def replay(self, schedule: tuple[Fault, ...]) -> None:
        self._run(())
        if schedule:
            self._run(schedule)
        if not any(self.card.tested.values()):
            self.card.obstacle = self.card.obstacle or "this schedule puts no property to the test"
        if not self.card.refuted:
            self.card._left_out.append(OTHER_SCHEDULES)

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
        self._calm, self._threaded.trial = trial.calm, trial
        try:
            trial.fleet.run(trial.main, timeout_s=RUN_S_MAX)
        except SimulationError as error:
            trial.obstacle = f"the run did not end normally: {describe(error)}"
        finally:
            self._threaded.trial = None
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
