"""The fixture `quorate_replay`, which searches one request of another test."""

from collections.abc import Sequence

import pytest

from quorate.lab.finder.databases import close_idle_connections
from quorate.lab.finder.findings import Finding, sightings_of
from quorate.lab.finder.plans import SearchPlan, SearchResult, Target, run_plan
from quorate.lab.finder.watch import Position
from quorate.lab.prove.card import Card


class Replays:
    """Runs a test up to its request with some number, in a separate process and database, and returns a card."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config

    def race(
        self,
        test: str,
        *,
        request: int,
        fixture: str = "",
        switches: int = 1,
        ignore: Sequence[str] = (),
        redis: Sequence[str] = (),
    ) -> Card:
        """Race a request of a test, or of one of its fixtures, against itself. See `quorate.lab.prove.race`."""
        target = Target(Position(test, request, fixture), "", ("race",))
        return self._card(SearchPlan([target], switches, redis, ignore=ignore))

    def crash(
        self, test: str, *, request: int, fixture: str = "", ignore: Sequence[str] = (), redis: Sequence[str] = ()
    ) -> Card:
        """Crash a request at each statement."""
        target = Target(Position(test, request, fixture), "", ("crash",))
        return self._card(SearchPlan([target], 0, redis, ignore=ignore))

    def _card(self, plan: SearchPlan) -> Card:
        results: list[SearchResult] = []
        close_idle_connections()
        run_plan(self._config, plan._replace(needs_one_failure=True), results)
        [result] = results
        if shown := Finding(sightings_of(results)).first_new(()):
            return shown.failure.card
        return result.card or Card(result.target.position.test, result.kind, {}, obstacle=result.reason)
