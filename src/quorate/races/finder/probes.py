"""Tells what a request changes when it runs alone, as the requests of a search run."""

import functools
from typing import Any, Final

from quorate.races.card import Card
from quorate.races.finder.actions import NoRival, Send
from quorate.races.interleaving import Plan
from quorate.races.real.access import Login
from quorate.races.requests import _Proof, prove_requests
from quorate.races.source import Scenario


def changed_names(table: str, send: Send, scenario: Scenario, login: Login | None) -> set[str] | None:
    """Return the columns and the keys of JSON that it changes in a table; None if it is refused. Raise NoRival."""
    card = prove_requests("", [send], scenario, None, make_proof=functools.partial(_Probe, table), likely_login=login)
    if card.obstacle:
        raise NoRival(f"another edit cannot be sent: {card.obstacle}")
    return set(card.faults) if card.run_count else None


class _Probe(_Proof):
    """Its card counts a run if the request has committed to the table, and has the names as its faults."""

    _ALONE: Final = Plan(is_serial=True)

    def __init__(self, table: str, *args: Any) -> None:
        super().__init__(*args)
        self._table = table

    def search(self, _plan: Plan | None) -> Card:
        trace, before = self._timed(self._ALONE), self._stage.before
        places = [place for event in trace.events for place in event.point.committed if isinstance(place, tuple)]
        self._card.run_count = int(any(place[1] == self._table for place in places))
        old, new = (
            {field for row in rows if row.subject.lower() == self._table for field in row.fields}
            for rows in (before - trace.outcome, trace.outcome - before)
        )
        self._card.faults.update(path.rpartition(".")[2] for path, _ in new - old)
        return self._card
