"""The fixture `quorate_replay`, which searches one target in another test."""

from collections.abc import Mapping, Sequence

import msgspec
import pytest

from quorate.kernel.errors import UsageError
from quorate.races.card import Card
from quorate.races.finder.actions import Position, Role, Series
from quorate.races.finder.agenda import Agenda
from quorate.races.finder.databases import close_idle_connections
from quorate.races.finder.findings import Finding, sightings_of
from quorate.races.finder.messages import Message
from quorate.races.finder.plans import SearchPlan, SearchResult, run_plan
from quorate.races.finder.plugin import rerun_command
from quorate.races.finder.targets import Borrowed, Made, Target


class Replays:
    """Runs a test up to one of its requests or calls, in a separate process and database, and returns a card."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config

    def race(
        self,
        test: str,
        *,
        request: int = 0,
        call: int = 0,
        command: int = 0,
        fixture: str = "",
        earlier_request: int = 0,
        earlier_call: int = 0,
        earlier_command: int = 0,
        earlier_fixture: str = "",
        rewind: Sequence[str] = (),
        other_request: Mapping[str, object] | None = None,
        other_role: Role | None = None,
        other_user: int | None = None,
        rival: Mapping[str, object] | None = None,
        switches: int = 1,
        retry_conflicts: bool = True,
        ignore: Sequence[str] = (),
        redis: Sequence[str] = (),
        allow_database: str | Sequence[str] = (),
    ) -> Card:
        """Race a request, call or command of a test, or of one of its fixtures, against itself or against another one.

        `rewind` names the tables that get back the content which they had before the earlier request or call.
        `other_request` has the `method`, `path`, `query`, `headers` and `body` of a request that the same client sends;
        "{2}" in its path stands for the second part of the path of the test's request, and its `copies` take further
        values from that request. With `other_role`, a copy of the user with those columns sends it; with `other_user`,
        the user of that number, from 0, among the other ones of the test. `rival` describes a rival that the search
        makes, as a report prints it. See `quorate.races.race` for the rest.
        """
        target = Target("race", test, _position(request, call, command, fixture), rewound=list(rewind))
        if earlier_request or earlier_call or earlier_command:
            target.earlier = _position(earlier_request, earlier_call, earlier_command, earlier_fixture)
        if other_request is not None:
            if target.earlier is not None:
                raise UsageError("give either other_request or an earlier request or call, got both")
            try:
                target.borrowed = Borrowed(
                    msgspec.convert(other_request, Message), role=other_role or {}, user=other_user
                )
            except msgspec.ValidationError as cause:
                raise UsageError(f"other_request is not a request: {cause}") from None
        if rival is not None:
            if target.is_pair:
                raise UsageError("give either rival or another request, got both")
            try:
                target.made = msgspec.convert(rival, Made)
            except msgspec.ValidationError as cause:
                raise UsageError(f"rival must be as a report prints it: {cause}") from None
        plan = _plan(target, switches, ignore, redis, allow_database)
        return self._card(target, plan._replace(retries_conflicts=retry_conflicts))

    def crash(
        self,
        test: str,
        *,
        request: int = 0,
        call: int = 0,
        fixture: str = "",
        ignore: Sequence[str] = (),
        redis: Sequence[str] = (),
        allow_database: str | Sequence[str] = (),
    ) -> Card:
        """Crash a request or call at each statement."""
        target = Target("crash", test, _position(request, call, 0, fixture))
        return self._card(target, _plan(target, 0, ignore, redis, allow_database))

    def _card(self, target: Target, plan: SearchPlan) -> Card:
        results: list[SearchResult] = []
        close_idle_connections()
        run_plan(rerun_command(self._config), plan, results.append)
        [result] = results
        if sightings := sightings_of(results):
            return Finding(sightings).most_telling.failure.card
        if result.card is None and result.ending.is_verdict:  # the application does not allow the rival
            return Card(target.test, target.kind, {})
        return result.card or Card(target.test, target.kind, {}, obstacle=result.reason)


def _position(request: int, call: int, command: int, fixture: str) -> Position:
    numbers: dict[Series, int] = {"request": request, "call": call, "command": command}
    given = [Position(number, fixture, series) for series, number in numbers.items() if number]
    if len(given) != 1:
        raise UsageError(
            f"give the number of either a request, a call or a command, got {request}, {call} and {command}"
        )
    return given[0]


def _plan(
    target: Target, switches: int, ignore: Sequence[str], redis: Sequence[str], databases: str | Sequence[str]
) -> SearchPlan:
    target.candidates.add("the replay")
    names = [databases] if isinstance(databases, str) else databases
    plan = SearchPlan(Agenda([], [target]), [target.test], [], switches, redis, names)
    return plan._replace(ignore=ignore, needs_one_failure=True)
