"""Checks that a real server behind the simulated network gives the same answers when a seed runs again."""

import warnings
from typing import Final

from quorate.sim.simulated_trial import Outcome, Program, Recipe, Setup, run_trial

# A test whose statements have ever new texts repeats at most this many seeds.
RUN_COUNT_MAX: Final = 5


class NotRepeatable(UserWarning):
    """Two runs of one seed got different answers from a real server, so a failure may not replay."""


def different_answer(program: Program, setup: Setup, recipe: Recipe, first: Outcome) -> str | None:
    """Run a recipe again, if it has used a real server; describe the first statement whose answer differs."""
    if not first.observer.answers:
        return None
    second = run_trial(program, setup, recipe)
    for (statement, answer), (again, other) in zip(first.observer.answers, second.observer.answers, strict=False):
        if statement != again:
            # The program differs, not the server.
            return None
        if answer != other:
            return (
                f"seed {recipe.seed} is not repeatable: in a second run PostgreSQL gave another answer to "
                f"`{statement}`; it depends on the real server, as ids of processes and transactions do"
            )
    return None


class Repeats:
    """Repeats the passing seeds of one test that send a statement for the first time."""

    def __init__(self, program: Program, setup: Setup) -> None:
        self._program, self._setup = program, setup
        self._known: set[str] = set()
        self._run_count = 0

    def check(self, recipe: Recipe, outcome: Outcome) -> None:
        """Warn, once, if an answer differs."""
        statements = {statement for statement, _ in outcome.observer.answers}
        if statements <= self._known or self._run_count >= RUN_COUNT_MAX:
            return
        self._known |= statements
        self._run_count += 1
        if difference := different_answer(self._program, self._setup, recipe, outcome):
            self._run_count = RUN_COUNT_MAX
            warnings.warn(difference, NotRepeatable, stacklevel=2)
