"""The fixture `quorate_replay`, which searches one request of another test."""

from collections.abc import Sequence

import pytest

from quorate.races.card import Card
from quorate.races.finder.databases import close_idle_connections
from quorate.races.finder.findings import Finding, sightings_of
from quorate.races.finder.plans import SearchPlan, SearchResult, Target, run_plan
from quorate.races.finder.watch import Position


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
        """Race a request of a test, or of one of its fixtures, against itself. See `quorate.races.race`."""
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
